//! Prepares a replacement for a lost fleet from a snapshot of its coordinators: loads the fleet's
//! identity, checks that the fleet is really lost, and chooses a name for the new admin.

use std::path::Path;
use std::time::Duration;

use backup::text::escape;
use coordinator_core::State;
use coordinator_snapshot::RestorableSnapshot;
use proto::ca_rotation::FormerRoot;
use proto::env::Env;
use proto::fleet_client::{FleetClient as Client, RetryPolicy};
use proto_types::Code;

use crate::keyring::recovery::LoadedRecoveryKey;
use crate::server::bootstrap::FleetSeed;
use crate::{Error, Result};

/// Default name of the first admin.
pub const DEFAULT_ADMIN_NAME: &str = "admin";
/// Maximum length of a user name before a numeric suffix is added.
const NAME_BYTES_MAX: usize = 50;
/// Time to wait for the old fleet to respond, which allows for a leader election.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Rebuilds the fleet's identity from the snapshot.
pub fn seed(
    found: &RestorableSnapshot,
    snapshot: &Path,
    recovery: &LoadedRecoveryKey,
) -> Result<FleetSeed> {
    let authority = found.state.authority().ok_or_else(|| {
        Error::new(
            Code::InvalidConfig,
            format!(
                "cannot initialize a fleet from the snapshot {}: it contains no CA, because the \
                 original fleet was not initialized with `strongroom fleet init`",
                escape::path(snapshot)
            ),
        )
        .with_remedy(
            "configure the first coordinator like the lost ones, with the same fleet ID and \
             certificates from the same CA, then restore the snapshot",
        )
    })?;
    let names = bundle::read_authority_key_owner(&authority.sealed_root_key)
        .map_err(|error| Error::new(error.code(), error.to_string()))?;
    recovery.check(names.recovery_key, "the snapshot's fleet")?;
    FleetSeed::reopen(
        found.meta.fleet,
        &found.meta.fleet_name,
        &authority.root_certificate,
        &authority.sealed_root_key,
        former_roots(&found.state),
        recovery.secret(),
    )
}

/// Returns the fleet's previous root CAs, oldest first.
pub(crate) fn former_roots(state: &State) -> Vec<FormerRoot> {
    let former = state.former_authorities().map(|row| FormerRoot {
        certificate: row.root_certificate.clone(),
        link: row.link.clone(),
        ended: row.ended,
    });
    former.collect()
}

/// Fails if a quorum of the snapshot's coordinators is still running. A second fleet would take
/// over its agents and lose the backups made since the snapshot.
#[proto::boxed]
pub async fn require_lost(seed: &FleetSeed, found: &RestorableSnapshot, env: &Env) -> Result<()> {
    let addresses = found.addresses();
    if addresses.is_empty() {
        return Ok(());
    }
    let policy = RetryPolicy {
        call_timeout: PROBE_TIMEOUT,
        total_timeout: PROBE_TIMEOUT,
        ..RetryPolicy::default()
    };
    let tls = seed.temporary_viewer_tls(env)?;
    let client = Client::of_fleet(env.clone(), addresses, &tls, seed.id, policy)?;
    let Ok(status) = crate::fleet::listing::brief_status(&client, false).await else {
        return Ok(());
    };
    let reachable = status.nodes.iter().filter(|node| node.reachable);
    let reachable: Vec<String> =
        reachable.map(|node| format!("{} ({})", escape::plain(&node.name), node.address)).collect();
    Err(Error::new(
        Code::Conflict,
        format!(
            "cannot initialize a replacement fleet: the original fleet is not lost, because a \
             quorum of its coordinators is still running. These responded: {}. Nothing was \
             initialized",
            reachable.join(", ")
        ),
    )
    .with_remedy(
        "to replace a single lost coordinator, put one of these addresses in operator.toml and \
         run `strongroom node remove` and `strongroom node token`",
    ))
}

/// Returns an admin name that no user of the lost fleet had, because the snapshot's certificate
/// records for that name would also apply to the new admin. The default name is always skipped,
/// since older fleets do not list their first admin.
pub fn free_name(wanted: Option<&str>, is_known: impl Fn(&str) -> bool) -> String {
    let base = wanted.unwrap_or(DEFAULT_ADMIN_NAME);
    let stem = base[..base.len().min(NAME_BYTES_MAX)].trim_end_matches('-');
    let numbered = (2_u32..).map(|number| format!("{stem}-{number}"));
    let mut names = wanted.map(str::to_owned).into_iter().chain(numbered);
    names.find(|name| !is_known(name)).unwrap_or_else(|| base.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fleet_init_from_snapshot_picks_unused_admin_name() {
        let long = "a".repeat(63);
        let known = ["admin-2", "boss", &*long];
        for (wanted, expected) in [
            (None, "admin-3"),
            (Some("admin"), "admin"),
            (Some("boss"), "boss-2"),
            (Some("ops"), "ops"),
            (Some(&*long), &*format!("{}-2", "a".repeat(50))),
        ] {
            let name = free_name(wanted, |name| known.contains(&name));
            assert_eq!(name, expected, "{wanted:?}");
            assert!(proto_types::check_cluster_name(&name).is_ok(), "{name}");
        }
    }
}

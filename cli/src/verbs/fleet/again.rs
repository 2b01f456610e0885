//! A fleet that is founded again from a snapshot: what it was, whether it is lost at all, and what its new
//! admin may be called.

use std::path::Path;
use std::time::Duration;

use agent::shown;
use coordinator::snapshot_file::Usable;
use proto::fleet_client::{FleetClient as Client, RetryPolicy};
use proto::succession::FormerRoot;
use proto_types::Code;

use crate::context::Context;
use crate::error::{CliError, Result};
use crate::founding::FleetSeed;
use crate::listing;
use crate::recovery::Recovery;

/// What the first admin is called where nobody says otherwise.
pub(super) const ADMIN: &str = "admin";
/// Longest name of an operator, without a number after it.
const NAME_BYTES_MAX: usize = 50;
/// A fleet that runs may be between two leaders; one that is lost is waited for as long.
const PATIENCE: Duration = Duration::from_secs(5);

/// The fleet's identity, from what the snapshot holds.
pub(super) fn seed(found: &Usable, snapshot: &Path, recovery: &Recovery) -> Result<FleetSeed> {
    let authority = found.state.authority().ok_or_else(|| {
        CliError::new(
            Code::InvalidConfig,
            format!(
                "{} contains no CA because its fleet was not initialized with `strongroom fleet \
                 init`",
                shown::path(snapshot)
            ),
        )
        .with_remedy(
            "configure the first coordinator like the lost ones, with the same fleet ID and \
             certificates from the same CA, then restore the snapshot",
        )
    })?;
    let names = bundle::read_authority_names(&authority.sealed_root_key)
        .map_err(|error| CliError::new(error.code(), error.to_string()))?;
    recovery.check(names.recovery_key, "the snapshot's fleet")?;
    let former = found.state.former_authorities().map(|row| FormerRoot {
        certificate: row.root_certificate.clone(),
        link: row.link.clone(),
        ended: row.ended,
    });
    FleetSeed::reopen(
        found.meta.fleet,
        &found.meta.fleet_name,
        &authority.root_certificate,
        &authority.sealed_root_key,
        former.collect(),
        recovery.secret(),
    )
}

/// Refuses while a majority of the snapshot's coordinators is there: a second fleet would take agents away
/// from it, and what they backed up since.
pub(super) async fn require_lost(
    seed: &FleetSeed,
    found: &Usable,
    context: &Context,
) -> Result<()> {
    let addresses = found.addresses();
    if addresses.is_empty() {
        return Ok(());
    }
    let policy =
        RetryPolicy { call_timeout: PATIENCE, total_timeout: PATIENCE, ..RetryPolicy::default() };
    let tls = seed.visitor(&context.env)?;
    let client = Client::of_fleet(context.env.clone(), addresses, &tls, seed.id, policy)?;
    let Ok(status) = listing::brief(&client, false).await else { return Ok(()) };
    let there = status.nodes.iter().filter(|node| node.reachable);
    let there: Vec<String> =
        there.map(|node| format!("{} ({})", shown::plain(&node.name), node.address)).collect();
    Err(CliError::new(
        Code::Conflict,
        format!(
            "the fleet is not lost: a quorum of its coordinators is still running: {}. Nothing \
             was initialized",
            there.join(", ")
        ),
    )
    .with_remedy(
        "to replace a single lost coordinator, put one of these addresses in operator.toml and \
         run `strongroom node remove` and `strongroom node token`; to initialize a second fleet \
         for a test, pass --trial",
    ))
}

/// A name for the new admin that no operator of the lost fleet had: what the snapshot says of that one's
/// certificates would count for his, too. The first admin of an older fleet stands in no list.
pub(super) fn free_name(wanted: Option<&str>, is_known: impl Fn(&str) -> bool) -> String {
    let base = wanted.unwrap_or(ADMIN);
    let stem = base[..base.len().min(NAME_BYTES_MAX)].trim_end_matches('-');
    let numbered = (2_u32..).map(|number| format!("{stem}-{number}"));
    let mut names = wanted.map(str::to_owned).into_iter().chain(numbered);
    names.find(|name| !is_known(name)).unwrap_or_else(|| base.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fleet_init_from_a_snapshot_names_its_admin_as_nobody_was() {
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

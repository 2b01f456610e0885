//! Checks that a fleet can be restored from a coordinator snapshot. The checks run before the
//! upload, which can take hours.

use std::time::Duration;

use coordinator_snapshot::RestorableSnapshot;
use proto::identity::Principal;
use proto::tls::TlsMaterial;
use proto::v1;
use proto_types::{Code, KeyFingerprint};

use crate::{Client, Error, Result};

/// A newly initialized fleet reaches its feature level within seconds.
const LEVEL_DEADLINE: Duration = Duration::from_secs(30);
const LEVEL_PAUSE: Duration = Duration::from_millis(250);

/// Rejects an admin whose certificate would be invalid after the restore, when the snapshot's
/// records for that name take effect.
pub(super) fn require_admin_stays_valid(
    admin: &TlsMaterial,
    found: &RestorableSnapshot,
) -> Result<()> {
    if admin.identity().party.is_sso() {
        let message = "cannot restore a snapshot with an SSO login. Nothing was changed";
        return Err(Error::new(Code::PermissionDenied, message)
            .with_remedy("restore as an admin who enrolled with a token"));
    }
    let Principal::User { name, .. } = &admin.identity().party else { return Ok(()) };
    if found.accepts_user_certificate(name, admin.certificate_metadata().generation) {
        return Ok(());
    }
    Err(Error::new(
        Code::Conflict,
        format!(
            "the snapshot lists the certificates of user {name} as revoked or replaced, so the \
             restore would lock you out. Nothing was changed"
        ),
    )
    .with_remedy(
        "restore as an admin who is not in the snapshot: run `strongroom user add NAME --role \
         admin`, then `strongroom user enroll`; with an external CA, use a certificate with a \
         different name",
    ))
}

/// Checks the fleet's recovery key and waits until it reaches the feature level that the restore
/// needs. Returns its status.
pub(super) async fn require_compatible_fleet(
    client: &Client,
    found: &RestorableSnapshot,
) -> Result<v1::GetStatusResponse> {
    let needed = u32::from(found.state.level().max(proto_types::Level::RUNNING).get());
    let started = client.env().clock.elapsed_millis();
    loop {
        let status = client.brief_status(false).await?;
        if let Some(fleet) = found.state.fleet() {
            let key =
                KeyFingerprint::of_recovery_key(&fleet.recovery.hpke, &fleet.recovery.signing);
            let reported = &status.recovery_key_fingerprint;
            if !reported.is_empty() && reported[..] != key.as_bytes()[..] {
                return Err(Error::new(
                    Code::WrongFleet,
                    "the snapshot's recovery key differs from this fleet's",
                )
                .with_remedy(
                    "initialize the coordinators with `strongroom fleet init --from-snapshot`",
                ));
            }
        }
        if status.level >= needed {
            return Ok(status);
        }
        let waited = client.env().clock.elapsed_millis().saturating_sub(started);
        if u128::from(waited) > LEVEL_DEADLINE.as_millis() {
            return Err(Error::new(
                Code::UnsupportedVersion,
                format!(
                    "the coordinators are too old to restore this snapshot (it requires feature \
                     level {needed}, and they are at level {})",
                    status.level
                ),
            )
            .with_remedy(
                "upgrade every coordinator, and remove `upgrade.level_max` from its config",
            ));
        }
        tokio::time::sleep(LEVEL_PAUSE).await;
    }
}

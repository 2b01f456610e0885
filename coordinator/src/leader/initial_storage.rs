//! Chooses where a new fleet stores its backups: in the bucket, if one is configured.

use coordinator_core::finding_kinds::BUCKET_OCCUPIED;
use coordinator_core::{BundleLocation, Command, FindingHandle, SetBundleLocation, limits};
use proto::ApiError;

use crate::bucket_occupancy::{Installation, cannot_initialize, find_own_data};
use crate::initialization::FIRST_NODE;
use crate::service::ServiceContext;
use coordinator_config::Config;

/// Claims the bucket for a fleet that is about to be initialized. Returns the command that has to
/// follow the initialization.
///
/// # Errors
/// Fails while the bucket belongs to another fleet or is unusable. The fleet must then wait.
pub(crate) async fn prepare(shared: &ServiceContext) -> Result<Option<Command>, ApiError> {
    let config = &shared.config;
    if config.bucket.is_none() || shared.is_for_recovery || is_from_snapshot(config) {
        return Ok(None);
    }
    let installation = match config.host_cluster {
        Some(_) => Installation::Helm,
        None => Installation::Machines(config.file.as_deref()),
    };
    let (locations, own) = (config.locations(), Some(config.fleet.id));
    // Coordinators that kept their configs and lost their disks must run to restore a snapshot.
    if let Some(found) = find_own_data(&locations, own, installation, &shared.env).await? {
        let mut message =
            format!("the coordinators started empty, but this fleet has data in {}", found.url);
        message.truncate(message.floor_char_boundary(limits::FINDING_TEXT_BYTES_MAX));
        return Ok(Some(FindingHandle::of_fleet(&BUCKET_OCCUPIED).raise(message).into()));
    }
    shared.claim_bucket().await.map_err(|error| cannot_initialize(&error, installation))?;
    Ok(Some(Command::SetBundleLocation(SetBundleLocation::Begin { to: BundleLocation::Bucket })))
}

/// Returns whether `fleet init --from-snapshot` wrote the config. A recovery must not depend on
/// the bucket.
fn is_from_snapshot(config: &Config) -> bool {
    let is_from_fleet_init = config.authority.as_ref().is_some_and(|files| files.sealed.is_some());
    is_from_fleet_init && !config.members.contains_key(&FIRST_NODE)
}

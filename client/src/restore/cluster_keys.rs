//! Finds the cluster's current keys for a restore that recreates the agent's key storage. The keys
//! may have been rotated since the restored backup.

use std::sync::Arc;

use backup::OpenedBackup;
use backup::restore::RestorePlan;
use backup::store::BackupSelector;
use bundle::{BundleOrigin, Keyring};
use proto::v1::ReadPurpose;
use proto_types::Code;

use super::RestoreContext;
use crate::backup::find_backup;
use crate::{Error, Result};

/// Provides the parts of a plan that restore the cluster key with the keys of the newest backup.
pub(super) async fn attach_current_keys(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    plan: &mut RestorePlan<'_>,
) {
    let observer = context.session.observer();
    for part in plan.parts_mut().filter(|part| part.restores_cluster_keys()) {
        if context.backup.is_file() {
            observer.warn(
                "the agent's cluster key is restored from this file. If the key has been rotated \
                 since, replace it with the current key before you give the agent a new token",
            );
            continue;
        }
        let keyring = newest_keyring(context, opened).await.inspect_err(|error| {
            observer.warn(&format!(
                "the agent's cluster key is not restored, because the newest backup's keys are \
                 unavailable: {}. Run the restore again with the current cluster key",
                error.cli_message()
            ));
        });
        part.set_cluster_keys(keyring.as_deref().ok());
    }
}

async fn newest_keyring(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
) -> Result<Arc<Keyring>> {
    let cluster = &opened.info().cluster_name;
    let found =
        find_backup(context.session, cluster, BackupSelector::Newest, ReadPurpose::Restore).await?;
    let newest = found.open(context.key, context.session).await?;
    // A coordinator could encrypt keys of its choice for the recovery key, but it cannot include a
    // key of the restored backup.
    let is_successor =
        opened.keyring().keks().any(|(_, kek)| newest.keyring().generation_of(kek).is_some());
    if newest.info().cluster == opened.info().cluster
        && (is_successor || newest.origin() == BundleOrigin::Proven)
    {
        return Ok(newest.keyring().clone());
    }
    Err(Error::new(Code::BadSignature, "its origin is unverified"))
}

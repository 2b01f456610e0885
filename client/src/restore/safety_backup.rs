//! Finds a backup that contains the data that a restore is about to overwrite, so that no safety
//! file is needed.

use backup::OpenedBackup;
use backup::restore::RestorePlan;
use backup::store::BackupSelector;
use proto::v1::ReadPurpose;

use super::RestoreContext;
use crate::backup::{BackupOptions, find_backup, request_backup};

/// Returns the cluster's latest backup, or one that its agent takes now, if it contains that data.
/// With `None`, a safety file is written instead.
pub(super) async fn find_or_take(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    plan: &RestorePlan<'_>,
) -> Option<OpenedBackup> {
    let is_elsewhere = !context.has_coordinators() || context.request.is_other_cluster;
    if is_elsewhere || !plan.needs_backup() {
        return None;
    }
    for made in [false, true] {
        if made {
            let socket = context.request.agent_socket.as_ref()?;
            if let Err(error) =
                request_backup(context.session, socket, BackupOptions::default()).await
            {
                let message = format!(
                    "the agent could not back up the current state ({error:#}); saving it in a safety file instead"
                );
                context.session.observer().warn(&message);
                return None;
            }
        }
        let newest = newest(context, opened).await?;
        if plan.is_kept_in(&newest) {
            return Some(newest);
        }
    }
    None
}

async fn newest(context: &RestoreContext<'_>, opened: &OpenedBackup) -> Option<OpenedBackup> {
    let cluster = &opened.info().cluster_name;
    let found =
        find_backup(context.session, cluster, BackupSelector::Newest, ReadPurpose::Restore).await;
    found.ok()?.open(context.key, context.session).await.ok()
}

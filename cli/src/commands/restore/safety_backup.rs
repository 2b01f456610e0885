//! Finds a backup that contains the data that a restore is about to overwrite, so that no safety
//! file is needed.

use agent::OpenedPoint;
use agent::point_store::PointSelector;
use agent::restore::RestorePlan;
use client::backup::find_in_fleet;
use proto::v1::{BackupNowRequest, ReadPurpose};

use super::{RestoreContext, targets};
use crate::commands::backup::now;

/// Returns the cluster's latest backup, or one that its agent takes now, if it contains that data.
/// With `None`, a safety file is written instead.
pub(super) async fn find_or_take(
    way: &RestoreContext<'_>,
    opened: &OpenedPoint,
    plan: &RestorePlan<'_>,
) -> Option<OpenedPoint> {
    let is_elsewhere = way.arguments.from.is_some() || targets::is_other_cluster(way.arguments);
    if is_elsewhere || !plan.needs_point() {
        return None;
    }
    for made in [false, true] {
        if made {
            let socket = targets::agent_socket(way.arguments)?;
            let request = BackupNowRequest::default();
            if let Err(error) = now::request_backup(socket, request, way.context).await {
                let words = format!(
                    "the agent could not back up the current state ({error}); saving it in a safety file instead"
                );
                way.context.screen.warn(&words);
                return None;
            }
        }
        let newest = newest(way, opened).await?;
        if plan.is_kept_in(&newest) {
            return Some(newest);
        }
        newest.store().end().await;
    }
    None
}

async fn newest(way: &RestoreContext<'_>, opened: &OpenedPoint) -> Option<OpenedPoint> {
    let cluster = &opened.info().cluster_name;
    let found =
        find_in_fleet(&way.context.session, cluster, PointSelector::Newest, ReadPurpose::Restore)
            .await;
    let found = found.ok()?;
    let store = found.store.clone();
    match found.open(way.key, &way.context.session).await {
        Ok(newest) => Some(newest),
        Err(_) => {
            store.end().await;
            None
        }
    }
}

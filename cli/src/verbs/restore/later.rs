//! Finds later backups with items that were created after the restored backup and have since been
//! lost, for targets that request them.

use std::sync::Arc;

use agent::OpenedPoint;
use agent::history::{Wanted, last_before_loss};
use agent::point_store::PointSelector;
use agent::restore::Plan;
use proto::v1::ReadPurpose;

use super::Way;
use crate::error::Result;
use crate::verbs::backup::lost::since;
use crate::verbs::opening::in_fleet;

/// Provides each part of a plan with the later backup that it requests. The caller must release the
/// read leases of the backups in `given`.
pub(super) async fn give(
    way: &Way<'_>,
    opened: &OpenedPoint,
    plan: &mut Plan<'_>,
    given: &mut Vec<Arc<OpenedPoint>>,
) -> Result<()> {
    // An export file contains only one backup.
    for part in plan.parts_mut().filter(|_| way.arguments.from.is_none()) {
        let Some(wanted) = part.wants_later() else { continue };
        if let Some(later) = find(way, opened, &wanted).await? {
            given.push(later.clone());
            part.take_later(later).await?;
        }
    }
    Ok(())
}

async fn find(
    way: &Way<'_>,
    opened: &OpenedPoint,
    wanted: &Wanted,
) -> Result<Option<Arc<OpenedPoint>>> {
    let history = since(opened, way.key, wanted, way.context).await?;
    for (point, why) in &history.unread {
        way.context.screen.warn(&format!("cannot check backup {point} for newer items: {why}"));
    }
    let Some(sequence) = last_before_loss(&history.seen) else { return Ok(None) };
    let (cluster, selector) = (&opened.info().cluster_name, PointSelector::Sequence(sequence));
    let found = in_fleet(way.context, cluster, selector, ReadPurpose::Restore).await?;
    let store = found.store.clone();
    let later = found.open(way.key, way.context).await;
    if later.is_err() {
        store.end().await;
    }
    Ok(Some(Arc::new(later?)))
}

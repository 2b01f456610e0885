//! Finds later backups with items that were created after the restored backup and have since been
//! lost, for targets that request them.

use std::sync::Arc;

use backup::OpenedBackup;
use backup::history::{HistoryItemFilter, last_before_loss};
use backup::restore::RestorePlan;
use backup::store::BackupSelector;
use bundle::BundleOrigin;
use proto::v1::ReadPurpose;
use proto_types::Sequence;

use crate::Result;
use crate::backup::find_backup;
use crate::restore::selection::search::search_newer;
use crate::restore::{RestoreContext, origin};

/// Provides each part of a plan with the later backup that it requests.
pub(crate) async fn attach_later_backups(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    plan: &mut RestorePlan<'_>,
) -> Result<()> {
    // An export file contains only one backup.
    for part in plan.parts_mut().filter(|_| !context.backup.is_file()) {
        let Some(wanted) = part.history_request() else { continue };
        let sequence = match part.chosen_later_backup() {
            None => find(context, opened, &wanted).await?,
            chosen => chosen,
        };
        if let Some(sequence) = sequence {
            part.add_from_later_backup(open(context, opened, sequence).await?).await?;
        }
    }
    Ok(())
}

async fn find(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    wanted: &HistoryItemFilter,
) -> Result<Option<Sequence>> {
    let history = search_newer(opened, context.key, wanted, context.session).await?;
    for (backup, reason) in &history.unread {
        context
            .session
            .observer()
            .warn(&format!("cannot check backup {backup} for newer items: {reason}"));
    }
    Ok(last_before_loss(&history.seen))
}

async fn open(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    sequence: Sequence,
) -> Result<Arc<OpenedBackup>> {
    let (cluster, selector) = (&opened.info().cluster_name, BackupSelector::Sequence(sequence));
    let found = find_backup(context.session, cluster, selector, ReadPurpose::Restore).await?;
    let mut later = found.open(context.key, context.session).await?;
    if later.signer() != opened.signer() && later.origin() != BundleOrigin::Proven {
        origin::confirm(context, &mut later)?;
    }
    Ok(Arc::new(later))
}

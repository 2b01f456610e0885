//! Finds later backups with items that were created after the restored backup and have since been
//! lost, for targets that request them.

use std::sync::Arc;

use backup::OpenedBackup;
use backup::history::{HistoryItemFilter, HistoryReader};
use backup::restore::RestorePlan;
use backup::store::BackupSelector;
use backup::timeline::{ItemHistories, Timeline};
use bundle::BundleOrigin;
use proto::v1::ReadPurpose;
use proto_types::Sequence;
use sources::history::RULES;

use crate::Result;
use crate::backup::find_backup;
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
        if let Some(sequence) = find(context, opened, &wanted).await? {
            part.add_from_later_backup(open(context, opened, sequence).await?).await?;
        }
    }
    Ok(())
}

/// Reads the timeline from `oldest` to the newest backup.
async fn timeline_since(
    context: &RestoreContext<'_>,
    oldest: &OpenedBackup,
    wanted: &HistoryItemFilter,
) -> Result<Timeline> {
    let (repository, info) = (context.session.repository()?, oldest.info());
    let mut backups = repository.backup_infos(&info.cluster_name, Some(info.committed_ms)).await?;
    backups.retain(|it| it.sequence >= info.sequence);
    let heads = repository.heads()?;
    let reader = HistoryReader::with(oldest, vec![context.key.opener()], &heads);
    let (bar, progress) = context.session.manifest_progress();
    let read = backup::timeline::read(&reader, &backups, (wanted, None), &RULES, &progress).await;
    bar.finish();
    let (timeline, unread) = read?;
    for (backup, reason) in unread {
        context
            .session
            .observer()
            .warn(&format!("cannot check backup {backup} for newer items: {reason}"));
    }
    Ok(timeline)
}

/// Returns the newest backup if it has any `wanted` item, or else the one before their last deletion.
async fn find(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    wanted: &HistoryItemFilter,
) -> Result<Option<Sequence>> {
    let timeline = timeline_since(context, opened, wanted).await?;
    let histories = ItemHistories::new(&timeline);
    let place = match histories.runs.values().any(|runs| timeline.is_live(&runs[0])) {
        true => Some(0),
        false => histories
            .events(&histories.lost_versions(&**wanted))
            .first()
            .and_then(|it| it.before(&timeline)),
    };
    Ok(place.map(|it| timeline.backups[it].info.sequence).filter(|it| *it > opened.info().sequence))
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

//! Locates the backup to restore, on the coordinators, in a bucket or in an export file.

use backup::OpenedBackup;
use backup::store::{BackupSelector, RecencyClaim, salvage};
use backup::text::escape::plain;
use jiff::tz::TimeZone;
use proto::v1::ReadPurpose;
use proto_types::{BackupId, Code, LogTime, Sequence};

use super::RestoreContext;
use crate::backup::formats::server_file::ServerFile;
use crate::backup::{
    BackupLocation, LocatedBackup, backup_not_found_at, find_backup, open_export_file,
};
use crate::{Result, datetime};

/// `chosen` replaces the backup that the location selects.
pub(super) async fn find(
    context: &RestoreContext<'_>,
    chosen: Option<Sequence>,
) -> Result<LocatedBackup> {
    let (cluster, selector, at) = match context.backup {
        BackupLocation::File { path, partial } => {
            let Some(kind) = ServerFile::detect(path) else {
                return open_export_file(context.session, path, *partial).await;
            };
            let store =
                kind.open(path, (&context.request.targets, context.key), context.session).await?;
            return Ok(LocatedBackup::without_fleet(store));
        }
        BackupLocation::Fleet { cluster, selector, at } => {
            (cluster, chosen.map_or(*selector, BackupSelector::Sequence), at.as_ref())
        }
    };
    match find_backup(context.session, cluster, selector, ReadPurpose::Restore).await {
        Err(error) if at.is_some() && error.code() == Code::PointNotFound => {
            let error = backup_not_found_at(error, cluster, at);
            Err(match oldest_backup_hint(cluster, context).await {
                Some(first) => error.with_remedy(first),
                None => error,
            })
        }
        found => {
            let mut found = found?;
            warn_if_renumbered(&found, context);
            if context.request.accepts_damage {
                found.store = salvage(found.store).await?;
            }
            Ok(found)
        }
    }
}

/// The cluster has not signed a new number, so the user must know that the backup had another.
fn warn_if_renumbered(found: &LocatedBackup, context: &RestoreContext<'_>) {
    let info = found.store.backup();
    if let Some(original) = info.original_sequence {
        context.session.observer().warn(&format!(
            "{} was taken at {} as backup {original}, and was renumbered to merge two histories",
            plain(&info.id().to_string()),
            datetime::local(info.taken_ms, &TimeZone::system())
        ));
    }
}

/// Returns a remedy that names the cluster's oldest backup, for when the requested time is earlier.
async fn oldest_backup_hint(cluster: &str, context: &RestoreContext<'_>) -> Option<String> {
    let first = context.session.repository().ok()?.backups(cluster).await.ok()?.pop()?;
    let committed = datetime::local(LogTime::from_millis(first.committed_ms), &TimeZone::system());
    let hint =
        context.observer.how_to_select(&BackupId::new(&plain(cluster), first.sequence).to_string());
    Some(format!("the oldest backup was committed at {committed}: {hint}"))
}

/// Returns the point in time by which the backup was selected, if any.
pub(super) fn asked_at(opened: &OpenedBackup) -> Option<String> {
    match opened.store().offered_as() {
        RecencyClaim::At(time) => Some(datetime::rfc3339(time)),
        RecencyClaim::Newest | RecencyClaim::Exactly => None,
    }
}

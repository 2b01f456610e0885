//! Finds out when the Vault and Consul snapshots that a restore reads were taken. A backup that a change
//! in another source triggered reuses the last snapshot, which can be much older than the backup.

use std::collections::BTreeMap;

use backup::OpenedBackup;
use backup::history::items::find;
use backup::restore::{assign_sources, read_pieces};
use backup::text::escape::plain;
use bundle::{Item, ItemKey};
use proto_types::LogTime;
use serde::Serialize;
use source_http::{SnapshotOrigin, is_snapshot};

use super::RestoreContext;
use crate::backup::items::targets::is_server_target;
use crate::datetime;

/// The time of the snapshot from which a source is restored, or of the oldest if there are several.
#[derive(Debug, Clone, Serialize)]
pub struct SnapshotTime {
    pub source: String,
    /// The time by the server's clock, or `None` if it cannot be read.
    pub taken: Option<String>,
    /// The kind of the target that the source is restored to.
    #[serde(skip)]
    pub target: &'static str,
    /// A phrase with the source, the local time and the age.
    #[serde(skip)]
    pub description: String,
}

/// Returns the time for each selected source that has a snapshot.
pub(super) async fn find_all(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
) -> Vec<SnapshotTime> {
    let backups = match &context.versions {
        Some(versions) => versions.server_backups(),
        // A server's own file has the snapshot's time as its own.
        None if opened.info().is_server_file() => Vec::new(),
        None => vec![(opened, &context.options)],
    };
    let (targets, mut times) = (&context.request.targets, BTreeMap::<_, Vec<_>>::new());
    for (backup, options) in backups {
        let assigned = assign_sources(backup.manifest(), options.choice.sources.as_ref(), targets);
        for item in backup.manifest().items.iter().filter(|it| is_server_snapshot(backup, it)) {
            let index = assigned.iter().position(|sources| sources.contains(&item.key.source));
            let target = index.map(|index| targets[index].kind());
            // A server's items come from the snapshot. Other targets get it only as a file.
            let is_read = |kind: &&str| is_server_target(kind) || options.choice.matches_name(item);
            if let Some(target) = target.filter(is_read) {
                let time = read_time(backup, item).await;
                times.entry((item.key.source.clone(), target)).or_default().push(time);
            }
        }
    }
    let (now, zone) = (context.session.env().clock.now(), context.session.time_zone());
    let view = |((source, target), times): ((String, &'static str), Vec<Option<LogTime>>)| {
        // An unknown time sorts first.
        let oldest = times.iter().copied().min().flatten();
        let which = if times.iter().any(|it| *it != oldest) { "oldest " } else { "" };
        let when = oldest.map_or_else(
            || "at an unknown time".to_owned(),
            |time| format!("{}, {} ago", datetime::local(time, zone), datetime::age(time, now)),
        );
        let description = format!("{which}snapshot of {} taken {when}", plain(&source));
        SnapshotTime { source, taken: oldest.map(datetime::rfc3339), target, description }
    };
    times.into_iter().map(view).collect()
}

/// Returns whether an item is a server's snapshot, and not a directory's file of the same name.
fn is_server_snapshot(backup: &OpenedBackup, item: &Item) -> bool {
    let root = || ItemKey { source: item.key.source.clone(), path: Vec::new() };
    is_snapshot(item)
        && find(&backup.manifest().items, &root()).and_then(SnapshotOrigin::of).is_some()
}

/// Reads the time from the snapshot's first chunk. The restore itself reports a chunk that is damaged.
async fn read_time(backup: &OpenedBackup, item: &Item) -> Option<LogTime> {
    let start = read_pieces(backup, item.content.get(..1)?).await.ok()?;
    vault_format::time_taken(&start)
}

//! Finds a Vault snapshot's unseal keys in the cluster's other backups. The keys belong to a generation,
//! and the agent lacks them after a rekey until someone updates its copy.

use std::ops::ControlFlow;
use std::sync::Arc;

use backup::OpenedBackup;
use backup::history::{self, BackupItems, HistoryItemFilter, HistoryReader};
use backup::progress::NoProgress;
use bundle::Item;
use source_http::{KEYS, SnapshotOrigin};

use crate::backup::BackupKey;
use crate::{Result, Session};

/// Returns the key file that best suits the snapshot, and the newest one.
pub(crate) async fn find(
    session: &Session,
    (opened, key): (&OpenedBackup, &BackupKey),
    (source, origin): (&str, &SnapshotOrigin),
    has_keys: bool,
) -> Result<Vec<backup::diff::ItemPlaintext>> {
    let (repository, own) = (session.repository()?, opened.info());
    let since = has_keys.then_some(own.committed_ms);
    let mut backups = repository.backup_infos(&own.cluster_name, since).await?;
    backups.retain(|it| !has_keys || it.sequence > own.sequence);
    let heads = repository.heads()?;
    let reader = HistoryReader::with(opened, vec![key.opener()], &heads);
    let source = source.to_owned();
    let wanted: HistoryItemFilter = Arc::new(move |it: &Item| {
        it.key.source == source && (it.key.path.is_empty() || it.key.path == KEYS.as_bytes())
    });
    let (mut best, mut newest) = (None, None);
    let see = |seen: BackupItems| {
        let other = seen.items.iter().find_map(SnapshotOrigin::of);
        let file = seen.items.iter().find(|it| it.key.path == KEYS.as_bytes());
        let Some((other, file)) = other.zip(file) else { return ControlFlow::Continue(()) };
        let is_same = other.generation == origin.generation;
        // Rotating the root key changes the generation but not the unseal keys, so the next keys may fit too.
        // A snapshot that has its keys needs only those of the live Vault, which may be another one.
        let may_fit = has_keys || other.cluster_id == origin.cluster_id;
        if is_same || seen.info.sequence > own.sequence && may_fit {
            best = Some((seen.info.clone(), file.clone()));
            newest = newest.take().or(best.clone());
        }
        if is_same || has_keys { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    history::walk(&reader, &backups, Some(&wanted), &NoProgress, see).await?;
    let files = Vec::from_iter(best.iter().chain(&newest).map(|(info, item)| (info, item)));
    Ok(reader.contents(&files).await?.into_iter().flatten().collect())
}

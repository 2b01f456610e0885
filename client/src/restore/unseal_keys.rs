//! Finds the Vault unseal keys that a restore needs in the cluster's other backups. The keys belong to a
//! generation, and the agent lacks them after a rekey until someone updates its copy.

use std::ops::ControlFlow;
use std::sync::Arc;

use backup::OpenedBackup;
use backup::history::items::of_source;
use backup::history::{self, BackupItems, HistoryItemFilter, HistoryReader};
use backup::progress::NoProgress;
use bundle::{Completeness, Item};
use source_http::{KEYS, SnapshotOrigin};
use source_vault::restore::OtherKeyFiles;

use super::RestoreContext;
use crate::Result;
use crate::backup::items::targets::has_vault;

/// Adds the keys for a snapshot that has none, and the newest keys, with which a full restore compares the
/// live data. A failure is only a warning, because the user may have passed the keys.
#[proto::boxed]
pub(super) async fn attach(context: &RestoreContext<'_>, opened: OpenedBackup) -> OpenedBackup {
    let (choice, mut files) = (&context.options.choice, OtherKeyFiles::default());
    if context.backup.is_file() || !has_vault(&context.request.targets) {
        return opened;
    }
    for status in &opened.manifest().source_statuses {
        let items = of_source(&opened.manifest().items, &status.source);
        let root = items.first().filter(|it| choice.matches_source(it));
        let Some(origin) = root.and_then(SnapshotOrigin::of) else { continue };
        let Some(generation) = origin.generation.clone() else { continue };
        let has_keys = items.iter().any(|it| it.key.path == KEYS.as_bytes());
        // A complete backup without keys is of a Vault that uses auto-unseal.
        let is_needed = match has_keys {
            true => choice.selects_everything(),
            false => status.state != Completeness::Complete,
        };
        if !is_needed {
            continue;
        }
        match find(context, &opened, (&status.source, &origin), has_keys).await {
            Ok(found) => files.0.extend([(generation, found)]),
            Err(error) => context.session.observer().warn(&format!(
                "cannot search the other backups for unseal keys: {}",
                error.cli_message()
            )),
        }
    }
    let mut keys = opened.external_keys().clone();
    keys.insert(files);
    opened.with_external_keys(keys)
}

/// Returns the key file that best suits the snapshot, and the newest one.
async fn find(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    (source, origin): (&str, &SnapshotOrigin),
    has_keys: bool,
) -> Result<Vec<backup::diff::ItemPlaintext>> {
    let (repository, own) = (context.session.repository()?, opened.info());
    let since = has_keys.then_some(own.committed_ms);
    let mut backups = repository.backup_infos(&own.cluster_name, since).await?;
    backups.retain(|it| !has_keys || it.sequence > own.sequence);
    let heads = repository.heads()?;
    let reader = HistoryReader::with(opened, vec![context.key.opener()], &heads);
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
        if is_same || seen.info.sequence > own.sequence && other.cluster_id == origin.cluster_id {
            best = Some((seen.info.clone(), file.clone()));
            newest = newest.take().or(best.clone());
        }
        if is_same || has_keys { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    history::walk(&reader, &backups, Some(&wanted), &NoProgress, see).await?;
    let files = Vec::from_iter(best.iter().chain(&newest).map(|(info, item)| (info, item)));
    Ok(reader.contents(&files).await?.into_iter().flatten().collect())
}

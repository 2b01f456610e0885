//! Searches the contents of the item versions in a timeline. Each distinct version is read once.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use backup::history::item_comparison::is_key;
use backup::history::{HistoryReader, ItemChangeKind, UnreadBackups};
use backup::items::content_query::{ContentQuery, FieldMatch};
use backup::items::document::{DocumentBody, SecretDisplay};
use backup::opened::BackupReadError;
use backup::timeline::{ItemVersionRun, Timeline};
use bundle::{BlobId, Item, ItemKey, ItemKind, Piece};
use source_http::is_snapshot;

use crate::documents::{matching_fields, read_versions};
use crate::history::TEXT_BYTES_MAX;

/// Maximum content that is held in memory for one cluster.
const BATCH_BYTES: u64 = 8 << 20;

/// Equal for the runs of an item that have the same content.
#[derive(PartialEq, Eq, Hash)]
struct VersionId<'t>(&'t ItemKey, Vec<BlobId>, Option<usize>);

impl<'t> VersionId<'t> {
    fn of(run: &ItemVersionRun<'t>) -> Self {
        let blobs = run.item.content.iter().filter_map(|piece| match piece {
            Piece::Blob { id, .. } => Some(*id),
            Piece::Hole { .. } => None,
        });
        // The value of a record is in the snapshot of its backup.
        Self(
            &run.item.key,
            blobs.collect(),
            (run.item.kind == ItemKind::Record).then_some(run.first),
        )
    }
}

/// The result of a search in one cluster.
#[derive(Default)]
pub struct ContentMatches<'t> {
    fields: HashMap<VersionId<'t>, Vec<FieldMatch>>,
    /// The items with a version that is binary or too large.
    pub skipped: BTreeSet<&'t ItemKey>,
    /// The backups with a version that could not be read.
    pub unread: UnreadBackups,
}

impl<'t> ContentMatches<'t> {
    /// Returns the fields that match in a run.
    pub fn fields(&self, run: &ItemVersionRun<'t>) -> &[FieldMatch] {
        let fields = self.fields.get(&VersionId::of(run));
        fields.filter(|_| run.change != ItemChangeKind::Deleted).map_or(&[], Vec::as_slice)
    }
}

/// Searches the runs of each item. Fails if the coordinators are unreachable.
#[proto::boxed]
pub async fn search<'t>(
    reader: &HistoryReader<'_>,
    timeline: &'t Timeline,
    items: &[&[ItemVersionRun<'t>]],
    query: &ContentQuery,
) -> Result<ContentMatches<'t>, BackupReadError> {
    let (mut found, mut keys) = (ContentMatches::default(), BTreeSet::new());
    // A server's items are read together with the snapshot of their backup.
    let mut batches: BTreeMap<(&str, Option<usize>, u64), Vec<&ItemVersionRun<'t>>> =
        BTreeMap::new();
    let mut runs: Vec<_> = items.iter().copied().flatten().collect();
    keys.extend(runs.iter().filter(|run| is_key(run.item)).map(|run| &run.item.key));
    // The versions of one backup are stored next to each other.
    runs.sort_by_key(|run| std::cmp::Reverse(run.first));
    let mut bytes = 0;
    for run in runs.into_iter().filter(|run| run.change != ItemChangeKind::Deleted) {
        let root = ItemKey { source: run.item.key.source.clone(), path: Vec::new() };
        let is_of_server =
            timeline.beside(run, &root).is_some_and(|it| it.kind == ItemKind::Record);
        let is_searched = match run.item.kind {
            ItemKind::Record => query.secrets == SecretDisplay::Revealed || run.item.size > 0,
            _ => run.item.size > 0 && !(is_of_server && is_snapshot(run.item)),
        };
        if run.item.size > TEXT_BYTES_MAX && is_searched {
            found.skipped.insert(&run.item.key);
        } else if is_searched && found.fields.insert(VersionId::of(run), Vec::new()).is_none() {
            bytes += run.item.size;
            let batch =
                (&*run.item.key.source, is_of_server.then_some(run.first), bytes / BATCH_BYTES);
            batches.entry(batch).or_default().push(run);
        }
    }
    for runs in batches.into_values() {
        let info = |run: &ItemVersionRun<'_>| &timeline.backups[run.first].info;
        let versions: Vec<_> = runs.iter().map(|run| (info(run), run.item)).collect();
        let others = |key: &ItemKey| timeline.beside(runs[0], key);
        let is_key = |item: &Item| keys.contains(&item.key);
        let documents = read_versions(reader, &versions, &others, &is_key, query.secrets).await?;
        let mut bodies = Vec::new();
        for (run, document) in runs.iter().zip(documents) {
            match &document.body {
                DocumentBody::Unavailable(reason) => {
                    found.unread.push((info(run).sequence, reason.clone()));
                }
                DocumentBody::Description(_) if run.item.size > 0 => {
                    found.skipped.insert(&run.item.key);
                }
                _ => {}
            }
            bodies.push((matches!(run.item.kind, ItemKind::Object), document.body));
        }
        let query = query.clone();
        let search = move || {
            let fields = |(is_object, body)| matching_fields(&query, is_object, body);
            bodies.into_iter().map(fields).collect::<Vec<_>>()
        };
        let fields = reader.through.env().blocking("search contents", search).await?;
        found.fields.extend(runs.iter().map(|run| VersionId::of(run)).zip(fields));
    }
    Ok(found)
}

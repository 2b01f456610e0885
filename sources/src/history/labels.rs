//! Finds the Kubernetes objects in backups that match a label selector.

use backup::history::HistoryReader;
use backup::label_selector::LabelSelector;
use backup::opened::BackupReadError;
use backup::restore::RestoreFilter;
use backup::store::BackupInfo;
use bundle::{Item, ItemKind};
use source_kubernetes::ObjectFilter;

/// Bounds the number of decrypted objects in memory.
const OBJECTS_AT_ONCE: usize = 500;

/// Returns the objects among `items` that match, and the unreadable ones, each with the reason.
///
/// Fails if the coordinators are unreachable.
#[proto::boxed]
pub async fn matching_labels<'i>(
    reader: &HistoryReader<'_>,
    mut items: Vec<(&BackupInfo, &'i Item)>,
    selector: &LabelSelector,
) -> Result<Vec<(&'i Item, Option<String>)>, BackupReadError> {
    let filter = ObjectFilter { labels: selector.clone(), ..ObjectFilter::default() };
    items.retain(|(_, item)| item.kind == ItemKind::Object);
    let mut found = Vec::new();
    for batch in items.chunks(OBJECTS_AT_ONCE) {
        for ((_, item), content) in batch.iter().zip(reader.contents(batch).await?) {
            match content {
                Ok(content) if !filter.matches_content(&content) => {}
                content => found.push((*item, content.err())),
            }
        }
    }
    Ok(found)
}

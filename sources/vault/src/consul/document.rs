//! Prepares the KV entries of a Consul snapshot for display. Every value is treated as secret.

use std::collections::BTreeMap;
use std::sync::Arc;

use backup::diff::DiffContext;
use backup::items::document::{DecryptedItem, DocumentRenderer, ItemDocument, SecretDisplay};
use source_http::file_of;
use vault_format::{Product, Snapshot};

use super::keys::{is_kv_entry, path_of};

const SNAPSHOT: &str = file_of(Product::Consul);

pub(super) static RENDERER: DocumentRenderer =
    DocumentRenderer { handles: |item, _| is_kv_entry(item), context_files: &[SNAPSHOT], render };

fn render(
    items: &[DecryptedItem],
    context: &DiffContext,
    secrets: SecretDisplay,
) -> Vec<ItemDocument> {
    let mut found: BTreeMap<_, _> = items.iter().map(|it| (&it.item.key.path, None)).collect();
    let bytes = Arc::new(context.file(SNAPSHOT).unwrap_or_default().to_vec());
    let scanned = Snapshot::check(bytes).and_then(|snapshot| {
        snapshot.consul(&mut |entry| {
            if let Some(slot) = found.get_mut(&path_of(&entry)) {
                *slot = Some(ItemDocument::of_bytes(&entry.value, true, secrets));
            }
        })
    });
    let reason = scanned
        .map_or_else(|error| error.to_string(), |_| "the key is missing from the snapshot".into());
    let documents = items.iter().map(|it| found.remove(&it.item.key.path).flatten());
    documents.map(|it| it.unwrap_or_else(|| ItemDocument::unavailable(&reason))).collect()
}

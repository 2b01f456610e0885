//! Reads items for display or for a search of their contents, with the renderer of each item's source kind.

use backup::diff::DiffContext;
use backup::history::HistoryReader;
use backup::history::item_comparison::is_key;
use backup::history::items::find;
use backup::items::content_query::{ContentQuery, FieldMatch};
use backup::items::document::{
    DecryptedItem, DocumentBody, DocumentRenderer, ItemDocument, SecretDisplay,
};
use backup::items::records::record_summary;
use backup::opened::{BackupReadError, OpenedBackup};
use backup::store::BackupInfo;
use bundle::{Item, ItemKey, ItemKind};
use proto_types::ByteCount;

use crate::KINDS;
use crate::history::{CONTEXT_BYTES_MAX, TEXT_BYTES_MAX};

/// The fallback renderer, for items that no source kind handles.
static FILE_RENDERER: DocumentRenderer = DocumentRenderer {
    handles: |_, _| true,
    context_files: &[],
    render: |items, context, secrets| items.iter().map(|it| file(it, context, secrets)).collect(),
};

fn file(stored: &DecryptedItem, context: &DiffContext, secrets: SecretDisplay) -> ItemDocument {
    let item = &stored.item;
    let description = match item.kind {
        // The files next to a server's snapshot hold its keys.
        ItemKind::File => {
            let is_secret = stored.is_key || context.root.is_some();
            return ItemDocument::of_bytes(&stored.content, is_secret, secrets);
        }
        ItemKind::Directory => "directory".to_owned(),
        ItemKind::Symlink => {
            format!("symbolic link to {}", String::from_utf8_lossy(&item.link_target))
        }
        _ => record_summary(item).unwrap_or_else(|| "item of an unknown kind".to_owned()),
    };
    ItemDocument { body: DocumentBody::Description(description), has_secrets: false }
}

/// Returns the document of each item. The items belong to one source, and must fit in memory.
/// An item that another backup stores as a key is treated as one here too.
#[proto::boxed]
pub async fn read(
    backup: &OpenedBackup,
    items: &[&Item],
    is_key_elsewhere: &dyn Fn(&Item) -> bool,
    secrets: SecretDisplay,
) -> Result<Vec<ItemDocument>, BackupReadError> {
    let items: Vec<_> = items.iter().map(|item| (backup.info(), *item)).collect();
    let others = |key: &ItemKey| find(&backup.manifest().items, key);
    read_versions(&HistoryReader::of(backup), &items, &others, is_key_elsewhere, secrets).await
}

/// Returns the fields of an item's document that match a search.
pub fn matching_fields(
    query: &ContentQuery,
    is_object: bool,
    mut body: DocumentBody,
) -> Vec<FieldMatch> {
    if let (true, DocumentBody::Fields(object)) = (is_object, &mut body) {
        source_kubernetes::make_searchable(object, query.secrets);
    }
    query.fields(&body)
}

/// Like [`read`], for items of several backups. `others` finds an item in the backup of the first.
pub(crate) async fn read_versions<'a>(
    reader: &HistoryReader<'_>,
    items: &[(&BackupInfo, &Item)],
    others: &dyn Fn(&ItemKey) -> Option<&'a Item>,
    is_key_elsewhere: &dyn Fn(&Item) -> bool,
    secrets: SecretDisplay,
) -> Result<Vec<ItemDocument>, BackupReadError> {
    let (backup, Some((info, first))) = (reader.through, items.first()) else {
        return Ok(Vec::new());
    };
    let sibling =
        |path: &str| others(&ItemKey { source: first.key.source.clone(), path: path.into() });
    let root = sibling("").filter(|root| root.kind == ItemKind::Record);
    let mut documents: Vec<_> = items
        .iter()
        .map(|(_, item)| too_large("the item", item, TEXT_BYTES_MAX).map(ItemDocument::unavailable))
        .collect();
    for renderer in KINDS.iter().filter_map(|kind| kind.document_renderer).chain([&FILE_RENDERER]) {
        let is_handled =
            |at: &usize| documents[*at].is_none() && (renderer.handles)(items[*at].1, root);
        let indexes: Vec<usize> = (0..items.len()).filter(is_handled).collect();
        if indexes.is_empty() {
            continue;
        }
        let mut context = DiffContext::new(root, backup.external_keys());
        let mut failure = None;
        for (name, item) in renderer.context_files.iter().filter_map(|it| Some((*it, sibling(it)?)))
        {
            let content = match too_large(name, item, CONTEXT_BYTES_MAX) {
                Some(reason) => Err(reason),
                None => reader.contents(&[(*info, item)]).await?.remove(0),
            };
            match content {
                Ok(content) => context.files.push((name, content)),
                Err(reason) => failure = Some(reason),
            }
        }
        let wanted: Vec<_> = indexes.iter().map(|at| items[*at]).collect();
        let (mut readable, mut decrypted) = (Vec::new(), Vec::new());
        for (at, content) in indexes.into_iter().zip(reader.contents(&wanted).await?) {
            match failure.clone().map_or(content, Err) {
                Ok(content) => {
                    let item = items[at].1.clone();
                    let is_key = is_key_elsewhere(&item) || is_key(&item);
                    readable.push(at);
                    decrypted.push(DecryptedItem { item, content, is_key });
                }
                Err(reason) => documents[at] = Some(ItemDocument::unavailable(reason)),
            }
        }
        let render = move || (renderer.render)(&decrypted, &context, secrets);
        let rendered = backup.env().blocking("format items", render).await?;
        readable.into_iter().zip(rendered).for_each(|(at, it)| documents[at] = Some(it));
    }
    Ok(documents.into_iter().flatten().collect())
}

fn too_large(name: &str, item: &Item, limit: u64) -> Option<String> {
    (item.size > limit).then(|| format!("{name} is larger than {}", ByteCount::new(limit)))
}

//! Reads the items of a backup for display, with the renderer of each item's source kind.

use bundle::{Item, ItemKey, ItemKind};
use point::diff::DiffContext;
use point::history::HistoryReader;
use point::history::item_comparison::is_key;
use point::history::items::find;
use point::items::document::{
    DecryptedItem, DocumentBody, DocumentRenderer, ItemDocument, SecretDisplay,
};
use point::items::records::record_summary;
use point::opened::{OpenedPoint, PointError};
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
    backup: &OpenedPoint,
    items: &[&Item],
    is_key_elsewhere: &dyn Fn(&Item) -> bool,
    secrets: SecretDisplay,
) -> Result<Vec<ItemDocument>, PointError> {
    let sibling = |path: &str| {
        let key = ItemKey { source: items.first()?.key.source.clone(), path: path.into() };
        find(&backup.manifest().items, &key)
    };
    let root = sibling("").filter(|root| root.kind == ItemKind::Record);
    let mut documents: Vec<_> = items
        .iter()
        .map(|item| too_large("the item", item, TEXT_BYTES_MAX).map(ItemDocument::unavailable))
        .collect();
    let reader = HistoryReader::of(backup);
    for renderer in KINDS.iter().filter_map(|kind| kind.document_renderer).chain([&FILE_RENDERER]) {
        let is_handled =
            |at: &usize| documents[*at].is_none() && (renderer.handles)(items[*at], root);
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
                None => reader.contents(&[(backup.info(), item)]).await?.remove(0),
            };
            match content {
                Ok(content) => context.files.push((name, content)),
                Err(reason) => failure = Some(reason),
            }
        }
        let wanted: Vec<_> = indexes.iter().map(|at| (backup.info(), items[*at])).collect();
        let (mut readable, mut decrypted) = (Vec::new(), Vec::new());
        for (at, content) in indexes.into_iter().zip(reader.contents(&wanted).await?) {
            match failure.clone().map_or(content, Err) {
                Ok(content) => {
                    let (item, is_key) =
                        (items[at].clone(), is_key_elsewhere(items[at]) || is_key(items[at]));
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

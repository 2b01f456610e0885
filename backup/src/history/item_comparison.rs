//! Compares an item between two backups, using only their manifests. Performs no I/O.

use bundle::{BlobLocation, Item, ItemKind, Piece};

use crate::items::records::record_summary;
use crate::store::BackupInfo;
use crate::text::stored_text;

/// How an item differs from the earlier backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ItemChangeKind {
    Added,
    /// The content differs.
    Changed,
    /// Only the mode, owner, times, links or extended attributes differ.
    Attributes,
    /// The item is encrypted with different keys, so only its content can show whether it changed.
    Sealed,
    Deleted,
}

/// An item that may differ between two backups.
#[derive(Debug, Clone)]
pub struct ItemPair {
    /// The item in the newer backup, or in the older one if it was deleted.
    pub item: Item,
    /// The item in the older backup, if both have it.
    pub before: Option<Item>,
    /// The kind of change according to the manifests.
    pub change: ItemChangeKind,
}

/// Returns whether equal contents have equal blob IDs in both backups.
pub fn have_same_keys(one: &BackupInfo, other: &BackupInfo) -> bool {
    (one.cluster, one.lineage) == (other.cluster, other.lineage)
}

/// Returns whether any of the item's content is in the key bundle.
pub fn is_key(item: &Item) -> bool {
    item.content
        .iter()
        .any(|piece| matches!(piece, Piece::Blob { location: BlobLocation::Key, .. }))
}

impl ItemPair {
    /// Compares the two items. Returns `None` if they are equal or not selected by `wanted`.
    pub fn of(
        (old, new): (Option<&Item>, Option<&Item>),
        has_same_keys: bool,
        wanted: &dyn Fn(&Item) -> bool,
    ) -> Option<Self> {
        let change = match (old, new) {
            (None, _) => ItemChangeKind::Added,
            (_, None) => ItemChangeKind::Deleted,
            (Some(old), Some(new)) if !old.same_content(new) => {
                let may_be_same = !has_same_keys && old.size == new.size && new.size > 0;
                if may_be_same { ItemChangeKind::Sealed } else { ItemChangeKind::Changed }
            }
            (Some(old), Some(new)) if !old.same_metadata(new) => ItemChangeKind::Attributes,
            _ => return None,
        };
        let item = new.or(old).filter(|item| wanted(item) || old.is_some_and(wanted))?.clone();
        Some(Self { item, before: new.and(old).cloned(), change })
    }

    /// Returns the item in the older and in the newer backup.
    pub fn sides(&self) -> [Option<&Item>; 2] {
        match self.change {
            ItemChangeKind::Deleted => [Some(&self.item), None],
            _ => [self.before.as_ref(), Some(&self.item)],
        }
    }

    /// Describes the differences other than content and time, one per line.
    pub fn attribute_lines(&self) -> Vec<String> {
        let (Some(old), new) = (&self.before, &self.item) else { return Vec::new() };
        let attributes = |item: &Item| {
            [
                ("kind", crate::inspect::item_kind_name(item.kind).to_owned()),
                ("mode", format!("{:04o}", item.mode)),
                ("owner", format!("{}:{}", item.uid, item.gid)),
                ("link", String::from_utf8_lossy(&item.link_target).into_owned()),
                ("hard link", if item.hard_link.is_some() { "yes" } else { "no" }.to_owned()),
                (
                    "description",
                    stored_text::description(&record_summary(item).unwrap_or_default()),
                ),
            ]
        };
        let differing =
            attributes(old).into_iter().zip(attributes(new)).filter(|(old, new)| old != new);
        let mut lines: Vec<String> =
            differing.map(|((name, old), (_, new))| format!("~ {name}: {old} -> {new}")).collect();
        // The extended attributes of a record are its content, and those of an object repeat it.
        if [old, new].iter().all(|it| !matches!(it.kind, ItemKind::Record | ItemKind::Object)) {
            let mut names: Vec<&[u8]> = Vec::new();
            for (one, other) in [(old, new), (new, old)] {
                let own = one.xattrs.iter().filter(|xattr| !other.xattrs.contains(xattr));
                names.extend(own.map(|xattr| &xattr.name[..]));
            }
            names.sort_unstable();
            names.dedup();
            let line = |name| format!("~ extended attribute {}", String::from_utf8_lossy(name));
            lines.extend(names.into_iter().map(line));
        }
        lines
    }
}

//! Reads the attributes of records: backup items that describe one entry, such as a secret, inside
//! a Vault or Consul snapshot or an application's export.

use bundle::{Item, ItemKind};

/// Name of the extended attribute that holds a record's summary.
pub const ABOUT: &str = "about";
/// Name of the extended attribute that holds the fingerprint of a record's entry.
pub const MARK: &str = "mark";
/// Prefix of the summary of an entry that only a full restore can write, such as a transit key.
pub const FULL_RESTORE_ONLY: &str = "full restore only: ";

/// Returns the value of an extended attribute.
pub fn attribute<'i>(item: &'i Item, name: &str) -> Option<&'i [u8]> {
    let found = item.xattrs.iter().find(|xattr| xattr.name == name.as_bytes());
    found.map(|xattr| &xattr.value[..])
}

/// Returns a record's summary, such as its versions, or `None` for other items.
pub fn record_summary(item: &Item) -> Option<String> {
    let about = attribute(item, ABOUT).filter(|_| item.kind == ItemKind::Record)?;
    Some(String::from_utf8_lossy(about).into_owned())
}

/// Returns whether an item is the record of an entry that only a full restore can write.
pub fn needs_full_restore(item: &Item) -> bool {
    item.kind == ItemKind::Record
        && attribute(item, ABOUT).is_some_and(|it| it.starts_with(FULL_RESTORE_ONLY.as_bytes()))
}

/// Returns whether a source, given its items in key order, lists a snapshot without such entries, as
/// older releases do. A complete listing has at least one, which every server has.
pub fn is_partly_listed<'i>(mut items: impl Iterator<Item = &'i Item>) -> bool {
    let has_root = items.next().is_some_and(|root| root.kind == ItemKind::Record);
    let mut records = items.take_while(|_| has_root).filter(|it| it.kind == ItemKind::Record);
    records.next().is_some_and(|first| !needs_full_restore(first))
        && !records.any(needs_full_restore)
}

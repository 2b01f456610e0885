//! Reads the attributes of records: backup items that describe one entry, such as a secret, inside
//! a Vault or Consul snapshot or an application's export.

use bundle::{Item, ItemKind};

/// Name of the extended attribute that holds a record's summary.
pub const ABOUT: &str = "about";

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

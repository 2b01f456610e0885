//! Compares backups: two in full, the changes since a point in time, the versions of one item,
//! or the lifetimes of the items that match a search.

pub(crate) mod changes;
mod changes_report;
pub(crate) mod deleted_namespaces;
pub(crate) mod diff;
pub(crate) mod find;
pub(crate) mod history;

mod scan;
pub(crate) mod undecrypted;
mod versions;

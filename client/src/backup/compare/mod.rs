//! Compares backups: two in full, the changes since a point in time, or the versions of one item.

pub(crate) mod changes;
mod changes_report;
pub(crate) mod deleted_namespaces;
pub(crate) mod diff;
pub(crate) mod history;

//! Tests of change tracking across backups.

mod before_deletion;
pub(crate) mod changes;
mod changes_sources;
mod contents;
mod deleted_files;
mod find;

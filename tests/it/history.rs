//! Tests of change tracking across backups.

pub(crate) mod changes;
mod changes_sources;
mod deleted_files;

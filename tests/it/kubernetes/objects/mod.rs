//! Tests of objects that need special handling in a backup or restore.

mod builtins;
mod custom_resources;
mod finalizers;
mod helm;
mod operators;
mod owned;
mod runs;
mod storage_version;
pub(crate) mod terminating;
mod volume_changes;
mod volume_snapshots;

//! Tests of objects that need special handling in a backup or restore.

mod autoscaled;
mod builtins;
mod custom_resources;
mod every_kind;
mod finalizers;
mod helm;
mod operators;
mod owned;
mod runs;
mod storage_version;
pub(crate) mod terminating;
mod unusual_json;
mod volume_changes;
mod volume_snapshots;

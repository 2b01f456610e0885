//! Tests of coordinator snapshots and disaster recovery.

mod all_lost;
mod fleet_recover;
mod fleet_restore;
mod key_changes;
mod loss;
mod operations;
mod schedule;
mod shared_location;
pub(crate) mod snapshot;

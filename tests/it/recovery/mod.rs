//! Tests of coordinator snapshots and disaster recovery.

mod all_lost;
pub(crate) mod fleet_recover;
mod fleet_restore;
mod forced;
mod key_changes;
mod loss;
mod moves;
mod offline_export;
mod schedule;
mod shared_location;
pub(crate) mod snapshot;

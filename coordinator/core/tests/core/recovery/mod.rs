//! Tests for disaster recovery from a snapshot, a bucket or one surviving coordinator.

mod catalog;
mod fleet_record;
mod fleet_recovery;
pub(crate) mod forced;
pub(crate) mod restore;

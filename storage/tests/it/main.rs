//! Integration tests of the storage crate: openraft's storage suite, crash tests on the simulated
//! disk, corruption at every byte, and the measurements behind decision 0001.

mod bucket;
mod crash;
mod crash_bundles;
mod crash_home;
mod crash_log;
mod crash_node;
mod crash_points;
mod crash_repair;
mod crash_snapshots;
mod damage;
mod fixtures;
mod history;
mod ledger;
mod log_behavior;
mod raft_suite;
mod sled_is_no_log;
mod snapshots;

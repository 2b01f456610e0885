//! Integration tests of the storage crate: openraft's storage suite, crash tests on the simulated
//! disk, and corruption at every byte.

mod bucket;
mod bundle_files;
mod crash;
mod damage;
mod fixtures;
mod history;
mod ledger;
mod log_behavior;
mod log_marks;
mod raft_suite;
mod reserved_disk;
mod snapshots;
mod space;

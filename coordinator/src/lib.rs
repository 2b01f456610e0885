//! The coordinator: a Raft member that stores the state and the encrypted bundles of every backup.
//! It cannot decrypt a bundle, because this crate does not depend on the crate that can.
//!
//! [`run`] is the entry point, which `cli` calls.

mod missing_bundles;
mod active_agent;
pub mod audit;
mod auth;
mod authority;
mod bucket_credentials;
mod certificates;
pub mod config;
mod connections;
mod request_limiter;
pub mod divergence;
mod fatal_error;
mod update_feed;
mod first_admin;
mod generation;
pub mod file_descriptors;
mod heartbeats;
mod bundle_manager;
mod key_maintenance;
mod leader;
mod membership;
pub mod offline;
mod open_storage;
mod gauges;
mod peers;
pub mod policy_file;
mod raft;
pub mod recover;
mod redundancy;
pub mod relocate;
mod retention;
mod revocation;
mod peer_heartbeat;
mod scheduled_snapshots;
mod server;
mod service;
mod silent_agents;
pub mod snapshot_file;
mod ca_rotation;
pub mod telemetry;
mod startup_checks;

pub use coordinator_core::{PROTECTION_LEVEL, finding_kinds};
pub use open_storage::{StorageBackends, AppliedStateObserver};
pub use scheduled_snapshots::{Schedule, SnapshotRepository};
pub use server::{RunError, run, run_on};

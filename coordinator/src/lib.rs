//! The coordinator: a Raft member that stores the state and the encrypted bundles of every backup.
//! It cannot decrypt a bundle, because this crate does not depend on the crate that can.
//!
//! [`run`] is the entry point, which `cli` calls.

mod access_review;
mod active_agent;
mod applied_state;
pub mod audit;
mod audit_store;
mod auth;
mod authority;
mod bucket_credentials;
pub mod bucket_occupancy;
mod bundle_manager;
mod ca_rotation;
mod certificates;
mod connections;
pub mod divergence;
mod errors;
mod external_addresses;
mod fatal_error;
mod feature_levels;
pub mod file_descriptors;
mod first_admin;
mod gauges;
mod generation;
mod heartbeats;
mod initial_policies;
mod initial_storage;
mod initialization;
mod inline_bundles;
mod key_maintenance;
mod leader;
mod membership;
mod missing_bundles;
mod node_status;
pub mod offline;
mod open_storage;
mod outdated_agents;
mod peer_heartbeat;
mod peer_monitor;
mod peers;
mod policy_enforcement;
#[cfg(test)]
mod policy_enforcement_tests;
mod raft;
pub mod recover;
mod redundancy;
pub mod relocate;
mod request_limiter;
mod retention;
mod revocation;
mod scheduled_snapshots;
mod server;
mod service;
mod silent_agents;
mod startup_checks;
mod storage_findings;
mod streams;
pub mod telemetry;
mod update_feed;

pub use applied_state::AppliedStateObserver;
pub use coordinator_config as config;
pub use coordinator_core::{PROTECTION_LEVEL, finding_kinds};
pub use coordinator_policy as policy_file;
pub use coordinator_snapshot as snapshot_file;
pub use open_storage::StorageBackends;
pub use scheduled_snapshots::{NewestSnapshot, SnapshotRepository};
pub use server::{RunError, run, run_on, run_with_control};
pub use service::{FirstAdminState, FleetFacts, LocalControl};

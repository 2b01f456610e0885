//! The coordinator: a Raft member that stores the state and the encrypted bundles of every backup.
//! It cannot decrypt a bundle, because this crate does not depend on the crate that can.
//!
//! [`run`] is the entry point, which `cli` calls.

mod agents;
pub mod audit;
mod auth;
pub mod bucket_occupancy;
mod bundle_manager;
mod errors;
mod initialization;
mod leader;
pub mod maintenance;
mod notifications;
mod peers;
mod raft;
mod scheduled_snapshots;
pub mod server;
mod service;
mod setting_findings;
pub mod state;
mod streams;
pub mod telemetry;

pub use coordinator_config as config;
pub use coordinator_core::finding_kinds;
pub use coordinator_policy as policy_file;
pub use coordinator_snapshot as snapshot_file;
pub use scheduled_snapshots::{NewestSnapshot, SnapshotRepository};
pub use server::open_storage::StorageBackends;
pub use server::{RunError, run, run_on, run_with_control};
pub use service::{FirstAdminState, FleetFacts, LocalControl};
pub use state::applied::AppliedStateObserver;

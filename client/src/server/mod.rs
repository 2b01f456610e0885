//! Sets up, runs and repairs coordinators and agents. Requires the default feature `server`, which
//! links both servers.
//!
//! ```no_run
#![doc = include_str!("../../examples/initialize_fleet.rs")]
//! ```
pub mod admin_recovery;
pub mod agent_enrollment;
pub mod agent_pod;
pub mod agent_rbac;
pub mod bootstrap;
pub mod bootstrap_from_snapshot;
pub mod coordinator_files;
pub mod coordinator_pod;
pub mod fleet_recovery;
pub mod init;
pub mod joining;
pub mod offline_renewal;
pub mod quorum_recovery;
pub mod relocation;
pub mod snapshots;

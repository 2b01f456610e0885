//! Monitors the controllers named in the configuration: Deployments and StatefulSets whose objects
//! are critical to a cluster.
//!
//! Rules without I/O decide whether a controller is running, whether it restarted without its
//! objects, and how resilient it is. Separate submodules talk to the API server and the
//! coordinators.

mod auto_restore;
mod backup_coverage;
pub(crate) mod findings;
pub mod guard;
mod health;
mod history_search;
pub mod internal_state;
pub mod lease;
pub(crate) mod posture;
mod skipped_backups;
mod unfinished;
mod workload;
pub mod workload_lease;
mod workload_watch;

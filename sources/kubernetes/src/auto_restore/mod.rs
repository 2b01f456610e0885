//! Monitors the controllers named in the configuration: Deployments and StatefulSets whose objects
//! are critical to a cluster.
//!
//! Rules without I/O decide whether a controller is running, whether it restarted without its
//! objects, and how resilient it is. Separate submodules talk to the API server and the
//! coordinators.

mod backup_coverage;
pub(crate) mod findings;
mod health;
pub(crate) mod high_availability;
mod history_search;
pub mod internal_state;
pub mod lease;
pub mod monitor;
mod run;
mod skipped_backups;
mod unfinished;
mod workload;
pub mod workload_lease;
mod workload_watch;

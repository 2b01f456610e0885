//! Tests of Kubernetes backup and restore, against real API servers.

mod agent_pod;
pub(crate) mod auto_restore;
pub(crate) mod backup;
mod cluster_key;
mod consequences;
mod diffs;
mod faults;
mod field_managers;
mod lost_cluster;
pub(crate) mod objects;
mod open;
pub(crate) mod restore;
mod restore_requests;
pub(crate) mod shell;

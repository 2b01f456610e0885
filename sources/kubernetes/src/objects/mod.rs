//! Kubernetes objects as backups store them: their names, kinds, normalized form and display.
//! Nothing here contacts an API server.

pub(crate) mod autoscaler;
pub(crate) mod catalog;
pub(crate) mod document;
pub(crate) mod field_owners;
#[cfg(test)]
mod field_owners_tests;
pub(crate) mod generated;
pub(crate) mod json_fields;
pub(crate) mod managed_fields;
pub(crate) mod name;
pub(crate) mod namespace_owner;
pub(crate) mod normalize;
pub(crate) mod object_diff;
pub(crate) mod operator_rules;
pub(crate) mod quantity;
pub(crate) mod references;
pub(crate) mod requirements;
pub(crate) mod rollout;
pub(crate) mod run_detection;
pub(crate) mod stateful_set;
pub(crate) mod terminating;
pub(crate) mod volume_snapshot;
pub(crate) mod yaml_file;

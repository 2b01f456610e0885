//! Tests of retention policies and pruning.

mod policy;
pub(crate) mod pruning;
mod restic;
mod safety;

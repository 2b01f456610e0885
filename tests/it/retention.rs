//! Tests of retention policies and pruning.

pub(crate) mod policy;
pub(crate) mod pruning;
mod restic;
mod safety;

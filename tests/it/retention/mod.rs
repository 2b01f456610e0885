//! Tests of retention policies and pruning.

pub(crate) mod policy;
pub(crate) mod pruning;
mod restic;
pub(crate) mod safety;

//! The pages and their actions. Each handler calls the client, and arranges the result for a template.

pub(crate) mod audit;
pub(crate) mod browse;
pub(crate) mod changes;
pub(crate) mod cluster;
pub(crate) mod findings;
pub(crate) mod fleet;
pub(crate) mod history;
pub(crate) mod pending;
pub(crate) mod report;
pub(crate) mod restore;
pub(crate) mod restore_job;
pub(crate) mod runbook;
pub(crate) mod search;
pub(crate) mod tasks;
pub(crate) mod undo;

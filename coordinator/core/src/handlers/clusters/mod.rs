//! Handlers for clusters, their agents, and the tasks and drills that the agents run.

pub(crate) mod agents;
pub(crate) mod drills;
pub(crate) mod registration;
pub(crate) mod tasks;

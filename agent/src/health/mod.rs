//! Reports the agent's health through metrics, logs, readiness and findings.

pub(crate) mod crashes;
pub(crate) mod disk_monitor;
pub mod findings;
pub(crate) mod readiness;
pub(crate) mod telemetry;

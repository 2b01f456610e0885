//! Integrates the process with its host: signals, logging, limits, file ownership and systemd.

pub(crate) mod child;
pub mod file_ownership;
pub mod log_file;
pub mod open_file_limit;
pub(crate) mod pinned_shell;
pub mod platform;
pub mod reload;
pub mod signals;
pub mod systemd;
pub mod telemetry;

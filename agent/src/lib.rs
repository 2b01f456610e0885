//! The agent daemon of one cluster: its state directory, cluster keys, backup pipeline, schedule
//! and local socket.
//!
//! This crate depends on the protocol and the encrypted bundle format, but never on coordinator
//! internals (invariant L1).

mod access;
mod assignment;
pub mod backup;
mod backup_error;
mod backup_notifier;
mod certificate_reload;
mod cluster_key;
pub mod config;
mod config_reload;
mod disk_monitor;
mod drill;
pub mod finding_kinds;
pub mod findings;
mod guards;
mod heartbeat;
pub mod home;
pub mod identity_secret;
mod key_notices;
mod key_polling;
mod local;
mod on_change;
mod readiness;
mod recent_bundles;
mod requests;
mod run;
mod scheduled;
mod telemetry;
mod upload;

pub use config_reload::ConfigFile;
pub use home::init;
pub use local::SocketError;
pub use run::{AgentError, run, run_in_pod, run_with_reload};
pub use telemetry::METRICS;

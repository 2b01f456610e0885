//! The agent daemon of one cluster: its state directory, cluster keys, backup pipeline, schedule
//! and local socket.
//!
//! This crate depends on the protocol and the encrypted bundle format, but never on coordinator
//! internals (invariant L1).

mod assignment;
pub mod backup;
mod backup_error;
pub mod config;
pub mod finding_kinds;
mod guards;
pub mod health;
mod heartbeat;
pub mod interval;
pub mod keys;
mod local_api;
mod platform;
mod recent_bundles;
mod run;
pub mod state_dir;
mod triggers;
mod upload;

pub use config::reload::ConfigFile;
pub use health::telemetry::METRICS;
pub use local_api::SocketError;
pub use run::{AgentError, run, run_in_pod, run_with_reload};
pub use state_dir::init;

//! The backup agent of one cluster, and the restore logic: sources, cluster keys, backup, restore,
//! export and backup verification.
//!
//! This crate depends on the protocol and the encrypted bundle format, but never on coordinator
//! internals (invariant L1).

pub mod archives;
pub mod backup;
mod beneath;
mod certificate_reload;
mod cluster_key;
pub mod config;
mod disk_monitor;
pub mod escape;
pub mod export;
pub mod finding_kinds;
pub mod findings;
mod guards;
mod heartbeat;
pub mod history;
pub mod home;
pub mod inspect;
mod json_checksum;
mod key_notices;
mod key_polling;
pub mod label_selector;
mod local;
mod on_change;
pub mod opened;
pub mod patterns;
pub mod pin_store;
pub mod point_store;
pub mod progress;
pub mod restore;
mod retry_log;
mod run;
mod scheduled;
pub mod sources;
mod state_files;
pub mod stored_text;
mod suggestions;
mod telemetry;
mod upload;

pub use home::init;
pub use local::SocketError;
pub use opened::{DecryptionKey, OpenedPoint};
pub use run::{AgentError, run};
pub use sources::kubernetes;
pub use suggestions::closest_match;
pub use telemetry::METRICS;

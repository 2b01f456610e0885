//! The backup agent of one cluster, and the restore logic: sources, cluster keys, backup, restore,
//! export and backup verification.
//!
//! This crate depends on the protocol and the encrypted bundle format, but never on coordinator
//! internals (invariant L1).

pub mod archives;
mod heartbeat;
pub mod backup;
mod beneath;
mod json_checksum;
pub mod config;
pub mod export;
pub mod finding_kinds;
pub mod findings;
mod guards;
pub mod pin_store;
pub mod history;
pub mod home;
pub mod inspect;
mod key_notices;
mod key_polling;
pub mod label_selector;
mod local;
mod suggestions;
mod state_files;
mod on_change;
pub mod opened;
mod disk_monitor;
pub mod patterns;
pub mod point_store;
pub mod progress;
mod certificate_reload;
pub mod restore;
mod run;
mod scheduled;
pub mod escape;
pub mod sources;
mod cluster_key;
pub mod stored_text;
mod telemetry;
mod upload;
mod retry_log;

pub use home::init;
pub use local::SocketError;
pub use suggestions::closest_match;
pub use opened::{OpenedPoint, DecryptionKey};
pub use run::{AgentError, run};
pub use sources::kubernetes;
pub use telemetry::METRICS;

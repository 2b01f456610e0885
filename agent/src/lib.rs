//! The backup agent of one cluster, and the restore logic: sources, cluster keys, backup, restore,
//! export and backup verification.
//!
//! This crate depends on the protocol and the encrypted bundle format, but never on coordinator
//! internals (invariant L1).

pub mod archives;
mod attendance;
pub mod backup;
mod beneath;
mod checked_text;
pub mod config;
pub mod export;
pub mod finding_kinds;
pub mod findings;
mod guards;
pub mod heads;
pub mod history;
pub mod home;
pub mod inspect;
mod key_notices;
mod key_orders;
pub mod label_selector;
mod local;
mod meant;
mod notes;
mod on_change;
pub mod opened;
mod own_disk;
pub mod patterns;
pub mod point_store;
pub mod progress;
mod reenrolled;
pub mod restore;
mod run;
mod scheduled;
pub mod shown;
pub mod sources;
mod store_secret;
pub mod stored_text;
mod telemetry;
mod upload;
mod waits;

pub use home::init;
pub use local::SocketError;
pub use meant::meant;
pub use opened::{OpenedPoint, Opener};
pub use run::{AgentError, run};
pub use sources::kubernetes;
pub use telemetry::METRICS;

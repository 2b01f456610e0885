//! The agent daemon of one cluster: its state directory, cluster keys, backup pipeline, schedule
//! and local socket.
//!
//! This crate depends on the protocol and the encrypted bundle format, but never on coordinator
//! internals (invariant L1).

pub mod backup;
mod certificate_reload;
mod cluster_key;
pub mod config;
mod disk_monitor;
pub mod finding_kinds;
pub mod findings;
mod guards;
mod heartbeat;
pub mod home;
mod key_notices;
mod key_polling;
mod local;
mod on_change;
mod run;
mod scheduled;
mod telemetry;
mod upload;

pub use home::init;
pub use local::SocketError;
pub use run::{AgentError, run};
pub use telemetry::METRICS;

// BEGIN TEMPORARY: old paths for `cli` and `client`.
pub use point::{
    DecryptionKey, OpenedPoint, closest_match, escape, export, label_selector, opened, patterns,
    pin_store, point_store, progress, restore, stored_text,
};
pub use source_http as archives;
pub mod history {
    pub use ::sources::history::*;
    pub use point::history::*;
}
pub mod inspect {
    pub use ::sources::history::{ChangedItem, PointDiff, diff};
    pub use point::inspect::*;
}
pub mod kubernetes {
    pub use source_kubernetes::*;
    pub use source_vault::{AppBinding, app_bindings};
}
pub mod sources {
    pub use point::source::*;
    pub use source_directory::{self as directory, DirectorySource, command};
    pub use source_neuvector as neuvector;
    pub use source_vault::{self as vault, consul};

    pub use crate::kubernetes;
}
// END TEMPORARY

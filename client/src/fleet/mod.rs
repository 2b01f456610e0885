//! Monitors and manages a running fleet: its status, clusters, coordinators, policies, findings and
//! reports. The operations are methods of [`Client`](crate::Client).
//!
//! ```no_run
#![doc = include_str!("../../examples/fleet_status.rs")]
//! ```

pub mod checklist;
pub mod cluster_detail;
pub mod clusters;
pub mod discovery;
pub mod erasure;
pub mod findings;
pub mod listing;
pub mod lookup;
pub mod nodes;
pub mod notifications;
pub mod pending;
pub mod policies;
pub mod protection;
pub mod report;
mod settings;
pub mod status;
pub mod tasks;
pub mod timeline;
pub mod verdict;
pub mod volumes;

pub use self::settings::{BundleLocationView, ConfirmedView, TimePreview};

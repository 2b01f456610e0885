//! Monitors and manages a running fleet: its status, clusters, coordinators, policies, findings and
//! reports. The operations are methods of [`Client`](crate::Client).
//!
//! ```no_run
#![doc = include_str!("../examples/fleet_status.rs")]
//! ```

mod settings;

pub use self::settings::{BundleLocationView, ConfirmedView, TimePreview};

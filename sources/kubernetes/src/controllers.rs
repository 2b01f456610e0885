//! Monitors the controllers named in the configuration: Deployments and StatefulSets whose objects
//! are critical to a cluster.
//!
//! Rules without I/O decide whether a controller is running, whether it restarted without its
//! objects, and how resilient it is. Separate submodules talk to the API server and the
//! coordinators.

mod auto_restore;
mod backup_coverage;
pub(crate) mod config;
pub(crate) mod findings;
pub mod guard;
pub mod health;
mod history_search;
pub mod internal_state;
pub mod lease;
pub(crate) mod posture;
mod unfinished;
pub mod vendor;
mod workload;
mod workload_watch;

use point::patterns::Patterns;

use super::name::ObjectName;

/// When the agent restores a controller's objects automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AutoRestore {
    /// Never. A finding describes the manual steps.
    #[default]
    Never,
    /// When the controller is running again and its objects are missing.
    OnEmpty,
}

/// A monitored controller and its objects.
#[derive(Debug, Clone)]
pub struct MonitoredController {
    /// The label used in findings. Coordinators can read it, so it is not an object name.
    pub name: String,
    /// The Deployment or StatefulSet.
    pub workload: ObjectName,
    /// The objects that make up the controller's state.
    pub objects: Patterns,
    /// The subset of `objects` that a fresh installation creates, according to the vendor's
    /// documentation.
    pub defaults: Patterns,
    /// The ConfigMap that initializes the controller.
    pub init_config: Option<ObjectName>,
    /// The Secret that decrypts the controller's data.
    pub key_secret: Option<ObjectName>,
    /// Whether the objects are restored automatically.
    pub auto_restore: AutoRestore,
}

impl MonitoredController {
    /// Returns whether the object belongs to the controller and would not be recreated by a fresh
    /// installation.
    pub fn owns(&self, path: &[u8]) -> bool {
        self.objects.matches(path) && !self.defaults.matches(path)
    }
}

//! Describes a monitored controller: its workload, its objects, and whether they are present.

use backup::patterns::Patterns;

use crate::objects::name::ObjectName;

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

/// The presence of a controller's objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectPresence {
    /// The objects could not all be read. This is not the same as empty.
    Unknown,
    /// Only a fresh installation's defaults exist.
    Empty,
    /// At least one object exists that a fresh installation does not create.
    Held,
}

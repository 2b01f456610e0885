//! Controllers that a policy names: Deployments and StatefulSets whose objects a cluster cannot do
//! without. Whether one runs, whether it came back without its objects, and how well it would
//! survive is decided here by pure rules; `follow`, `lease` and `restoring` talk to the API server,
//! `recall` to the fleet.

pub(crate) mod config;
mod follow;
pub(crate) mod guard;
mod holding;
pub(crate) mod lease;
pub(crate) mod own;
pub(crate) mod posture;
mod recall;
mod restoring;
pub(crate) mod standing;
pub(crate) mod told;
mod unfinished;
pub(crate) mod vendor;
mod workload;

use super::name::ObjectName;
use crate::patterns::Patterns;

/// When the agent restores a controller's objects by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AutoRestore {
    /// Never: a finding says what to do.
    #[default]
    Never,
    /// When it came back and its objects are gone.
    OnEmpty,
}

/// A controller and what belongs to it.
#[derive(Debug, Clone)]
pub struct Controller {
    /// Its label in findings, which coordinators read: no object's name.
    pub name: String,
    /// The Deployment or StatefulSet.
    pub workload: ObjectName,
    /// Objects without which it is not what it was.
    pub objects: Patterns,
    /// Those of them that a fresh installation makes by itself, as its vendor documents.
    pub defaults: Patterns,
    /// The ConfigMap that it is set up from.
    pub init_config: Option<ObjectName>,
    /// The Secret that opens its data.
    pub key_secret: Option<ObjectName>,
    /// Whether its objects are restored without a person.
    pub auto_restore: AutoRestore,
}

impl Controller {
    /// Whether an object is one that only people, or a backup, can bring back.
    pub(crate) fn owns(&self, path: &[u8]) -> bool {
        self.objects.matches(path) && !self.defaults.matches(path)
    }
}

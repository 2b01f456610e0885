//! Commands that raise and clear findings, the problems and notices that `status` lists.

use proto_types::{Sequence, Severity};

use crate::model::{FindingKey, Loss};

/// See [`crate::Command::RaiseFinding`]. A finding that is raised again keeps its `since`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaiseFinding {
    pub key: FindingKey,
    pub severity: Severity,
    /// Description of the problem. Never names an item, because coordinators hold no plaintext
    /// (K1).
    pub message: String,
    /// Suggested fix.
    pub remedy: String,
    /// Backups of the cluster to hold while the finding is open, in addition to those it holds already.
    pub held: Vec<Sequence>,
    /// Required exactly if the key has a loss ID.
    pub loss: Option<Loss>,
}

impl RaiseFinding {
    /// Replaces the kind's default remedy with a more specific one.
    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }
}

/// See [`crate::Command::ClearFinding`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClearFinding {
    pub key: FindingKey,
}

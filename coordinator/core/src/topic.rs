//! How coordinators speak of a finding: by its kind, which says how bad it is and what helps, and by whose it is.

use proto_types::{ClusterId, FindingKind, NodeId, Sequence, Severity};

use crate::command::{ClearFinding, Command, RaiseFinding};
use crate::rows::{Finding, FindingKey, Scope};
use crate::state::State;

/// What a finding is about. It is raised and cleared by this.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    kind: &'static FindingKind,
    key: FindingKey,
}

impl Topic {
    /// One of this kind.
    #[must_use]
    pub fn new(kind: &'static FindingKind, scope: Scope, subject: impl ToString) -> Self {
        let (name, subject) = (kind.name.to_owned(), subject.to_string());
        Self { kind, key: FindingKey { scope, kind: name, subject } }
    }

    /// The only one of its kind that the fleet can have.
    #[must_use]
    pub fn of_fleet(kind: &'static FindingKind) -> Self {
        Self::new(kind, Scope::Fleet, "")
    }

    /// The only one of its kind that a coordinator can have.
    #[must_use]
    pub fn of_node(kind: &'static FindingKind, node: NodeId) -> Self {
        Self::new(kind, Scope::Node(node), "")
    }

    /// The only one of its kind that a cluster can have.
    #[must_use]
    pub fn of_cluster(kind: &'static FindingKind, cluster: ClusterId) -> Self {
        Self::new(kind, Scope::Cluster(cluster), "")
    }

    /// By what the state knows it.
    #[must_use]
    pub const fn key(&self) -> &FindingKey {
        &self.key
    }

    /// The finding, where it stands.
    #[must_use]
    pub fn standing<'s>(&self, state: &'s State) -> Option<&'s Finding> {
        state.findings.get(&self.key).map(AsRef::as_ref)
    }

    /// Raises it, as bad and with the remedy that its kind has.
    #[must_use]
    pub fn raise(&self, message: impl Into<String>) -> RaiseFinding {
        RaiseFinding {
            key: self.key.clone(),
            severity: self.kind.severity,
            message: message.into(),
            remedy: self.kind.remedy.to_owned(),
            held: Vec::new(),
        }
    }

    /// Raises it where it may be worse than usual, or less bad.
    #[must_use]
    pub fn raise_as(&self, severity: Severity, message: impl Into<String>) -> RaiseFinding {
        debug_assert!(self.kind.can_be(severity), "{} is never {severity:?}", self.kind.name);
        RaiseFinding { severity, ..self.raise(message) }
    }

    /// Clears it.
    #[must_use]
    pub fn clear(&self) -> Command {
        Command::ClearFinding(ClearFinding { key: self.key.clone() })
    }

    /// What has to be proposed so that it stands while it is due, and no longer. What stands keeps its words.
    #[must_use]
    pub fn settle(&self, state: &State, due: Option<RaiseFinding>) -> Option<Command> {
        match (due, self.standing(state)) {
            (Some(finding), None) => Some(finding.into()),
            (None, Some(_)) => Some(self.clear()),
            (Some(_), Some(_)) | (None, None) => None,
        }
    }
}

impl RaiseFinding {
    /// The same with advice that knows more than that of its kind.
    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    /// The same finding, holding these backups while it is open.
    pub(crate) fn holding(self, held: Vec<Sequence>) -> Self {
        Self { held, ..self }
    }
}

impl From<RaiseFinding> for Command {
    fn from(finding: RaiseFinding) -> Self {
        Self::RaiseFinding(finding)
    }
}

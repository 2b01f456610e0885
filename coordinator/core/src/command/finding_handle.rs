//! Builds the commands that raise and clear one finding (a problem or notice that `status` lists).
//! A finding is identified by its scope, its subject and its kind, which defines the severity and
//! remedy.

use std::collections::BTreeMap;

use proto_types::{ClusterId, FindingKind, NodeId, Severity};

use super::findings::{ClearFinding, RaiseFinding};
use super::table::Command;
use crate::model::{Finding, FindingKey, FindingScope};
use crate::state::State;

/// Identifies one finding, and builds the commands to raise and clear it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FindingHandle {
    kind: &'static FindingKind,
    key: FindingKey,
}

impl FindingHandle {
    pub fn new(kind: &'static FindingKind, scope: FindingScope, subject: impl ToString) -> Self {
        let (name, subject) = (kind.name.to_owned(), subject.to_string());
        Self { kind, key: FindingKey { scope, kind: name, subject, loss: 0 } }
    }

    /// Creates a handle for a fleet finding without a subject.
    pub fn of_fleet(kind: &'static FindingKind) -> Self {
        Self::new(kind, FindingScope::Fleet, "")
    }

    /// Creates a handle for a coordinator finding without a subject.
    pub fn of_node(kind: &'static FindingKind, node: NodeId) -> Self {
        Self::new(kind, FindingScope::Node(node), "")
    }

    /// Creates a handle for a cluster finding without a subject.
    pub fn of_cluster(kind: &'static FindingKind, cluster: ClusterId) -> Self {
        Self::new(kind, FindingScope::Cluster(cluster), "")
    }

    /// Returns the finding's key in the state.
    pub const fn key(&self) -> &FindingKey {
        &self.key
    }

    /// Returns the finding if it is open.
    pub fn open_finding<'s>(&self, state: &'s State) -> Option<&'s Finding> {
        state.findings.get(&self.key).map(AsRef::as_ref)
    }

    /// Builds the command that raises the finding, with its kind's severity and remedy.
    pub fn raise(&self, message: impl Into<String>) -> RaiseFinding {
        RaiseFinding {
            key: self.key.clone(),
            severity: self.kind.severity,
            message: message.into(),
            remedy: self.kind.remedy.to_owned(),
            held: Vec::new(),
            loss: None,
        }
    }

    /// Builds the command that raises the finding with another severity, which its kind must allow.
    pub fn raise_as(&self, severity: Severity, message: impl Into<String>) -> RaiseFinding {
        debug_assert!(
            self.kind.allows_severity(severity),
            "{} is never {severity:?}",
            self.kind.name
        );
        RaiseFinding { severity, ..self.raise(message) }
    }

    /// Builds the command that clears the finding.
    pub fn clear(&self) -> Command {
        Command::ClearFinding(ClearFinding { key: self.key.clone() })
    }

    /// Returns the command, if any, that makes the finding open exactly while `due` is set. An open
    /// finding keeps its text. An accepted one stays closed, and its acceptance ends with its cause.
    pub fn reconcile(&self, state: &State, due: Option<RaiseFinding>) -> Option<Command> {
        let is_known =
            self.open_finding(state).is_some() || state.accepted_findings.contains(&self.key);
        match (due, is_known) {
            (Some(finding), false) => Some(finding.into()),
            (None, true) => Some(self.clear()),
            (Some(_), true) | (None, false) => None,
        }
    }

    /// Reconciles all fleet findings of a kind whose subject identifies its condition. `due` has the
    /// subject and message of each current condition. A user who clears one accepts no other.
    pub fn reconcile_all(
        kind: &'static FindingKind,
        state: &State,
        due: impl IntoIterator<Item = (String, String)>,
    ) -> Vec<Command> {
        let mut all: BTreeMap<String, Option<String>> =
            Self::known_subjects(kind, state).map(|subject| (subject.to_owned(), None)).collect();
        all.extend(due.into_iter().map(|(subject, message)| (subject, Some(message))));
        let commands = all.into_iter().filter_map(|(subject, message)| {
            let handle = Self::new(kind, FindingScope::Fleet, subject);
            match (handle.open_finding(state), message) {
                (Some(open), Some(message)) if open.message != message => {
                    Some(handle.raise(message).into())
                }
                (_, message) => handle.reconcile(state, message.map(|it| handle.raise(it))),
            }
        });
        let mut commands: Vec<Command> = commands.collect();
        // A condition that replaces another leaves no moment without a finding.
        commands.sort_by_key(|command| matches!(command, Command::ClearFinding(_)));
        commands
    }

    /// Returns the subjects of the open and the accepted fleet findings of a kind.
    pub fn known_subjects<'s>(
        kind: &'static FindingKind,
        state: &'s State,
    ) -> impl Iterator<Item = &'s str> {
        let open = state.findings_of(FindingScope::Fleet).map(|(key, _)| key);
        let known = open.chain(&state.accepted_findings).filter(|key| key.kind == kind.name);
        known.map(|key| key.subject.as_str())
    }
}

impl From<RaiseFinding> for Command {
    fn from(finding: RaiseFinding) -> Self {
        Self::RaiseFinding(finding)
    }
}

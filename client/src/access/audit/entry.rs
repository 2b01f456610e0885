//! Audit log entries in their JSON form, from which the hash chain can be recomputed.

use coordinator_core::{Actor, AuditEntry, AuditHead, AuditSender, AuditSubject, UserRole};
use proto::v1;
use proto_types::{LogIndex, LogTime, NodeId, Sequence};
use serde::{Deserialize, Serialize};

use crate::backup::non_empty_hex;
use crate::datetime::format_millis;

/// A position in the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditPositionView {
    /// The entry number, or 0 for the position before the first entry.
    pub number: u64,
    /// Hex-encoded chain hash of this entry and all earlier entries.
    pub hash: String,
}

impl From<AuditHead> for AuditPositionView {
    fn from(head: AuditHead) -> Self {
        Self { number: head.number, hash: hex::encode(head.hash) }
    }
}

impl From<&v1::AuditPlace> for AuditPositionView {
    fn from(place: &v1::AuditPlace) -> Self {
        Self { number: place.number, hash: hex::encode(&place.hash) }
    }
}

/// The principal that requested an action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ActorView {
    /// `operator`, `agent`, `coordinator`, `token` or `console`.
    pub kind: String,
    /// The name of a user, or the ID of any other actor.
    pub name: String,
    /// The role, if the actor is a user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// SHA-256 hash of the certificate that authenticated the actor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_sha256: Option<String>,
    /// The coordinator that authenticated the actor.
    pub via_node_id: u64,
    /// Current name of an agent's cluster. Omitted from exports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

/// The target of an audit event.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubjectView {
    /// ID of the affected cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Current name of the cluster. Omitted from exports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Sequence number of the affected backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// ID of the affected coordinator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<u64>,
    /// Further details that identify the target.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
}

/// An audit log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EntryView {
    /// Consecutive entry number, starting at 1.
    pub number: u64,
    /// Log time, RFC 3339.
    pub time: String,
    /// Log time in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Index of the Raft log entry that produced this entry.
    pub log_index: u64,
    pub actor: ActorView,
    /// Stable identifier of the action.
    pub act: String,
    pub subject: SubjectView,
    /// `accepted` or `refused`.
    pub outcome: String,
    /// The error code, if the request was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// Number of identical rejections that this entry represents.
    pub count: u64,
    /// Chain hash of this entry and all earlier entries.
    pub hash: String,
}

impl EntryView {
    /// Converts a protocol message, including its cluster names.
    pub fn of(entry: &v1::AuditEntry) -> Self {
        let actor = entry.actor.clone().unwrap_or_default();
        Self {
            number: entry.number,
            time: format_millis(entry.time_ms),
            time_ms: entry.time_ms,
            log_index: entry.log_index,
            actor: ActorView {
                kind: actor.kind,
                name: actor.name,
                role: non_empty(&actor.role),
                certificate_sha256: non_empty_hex(&actor.certificate_sha256),
                via_node_id: actor.via,
                cluster: non_empty(&actor.cluster_name),
            },
            act: entry.act.clone(),
            subject: SubjectView {
                cluster_id: non_empty_hex(&entry.cluster_id),
                cluster: non_empty(&entry.cluster_name),
                sequence: entry.sequence,
                node_id: entry.node_id,
                text: entry.text.clone(),
            },
            outcome: if entry.refusal.is_empty() { ACCEPTED } else { REFUSED }.to_owned(),
            code: non_empty(&entry.refusal),
            count: entry.count,
            hash: hex::encode(&entry.hash),
        }
    }

    /// Converts an entry that was read from a file.
    pub fn of_entry(entry: &AuditEntry, hash: [u8; 32]) -> Self {
        let role = match &entry.sender.actor {
            Actor::User { role, .. } => Some(role.as_str().to_owned()),
            _ => None,
        };
        Self {
            number: entry.number,
            time: format_millis(entry.time.as_millis()),
            time_ms: entry.time.as_millis(),
            log_index: entry.index.get(),
            actor: ActorView {
                kind: entry.sender.actor.kind().to_owned(),
                name: entry.sender.actor.name(),
                role,
                certificate_sha256: entry.sender.certificate.map(hex::encode),
                via_node_id: entry.sender.via.get(),
                cluster: None,
            },
            act: entry.act.clone(),
            subject: SubjectView {
                cluster_id: entry.subject.cluster.map(|cluster| cluster.to_string()),
                cluster: None,
                sequence: entry.subject.sequence.map(Sequence::get),
                node_id: entry.subject.node.map(NodeId::get),
                text: entry.subject.text.clone(),
            },
            outcome: if entry.is_refused() { REFUSED } else { ACCEPTED }.to_owned(),
            code: non_empty(&entry.refusal),
            count: entry.count,
            hash: hex::encode(hash),
        }
    }

    /// Removes the cluster names, which are not part of the hashed entry.
    #[must_use]
    pub fn without_names(mut self) -> Self {
        self.actor.cluster = None;
        self.subject.cluster = None;
        self
    }

    /// Reconstructs the audit entry, or returns `None` if the fields are invalid or inconsistent.
    pub fn entry(&self) -> Option<AuditEntry> {
        let node = || self.actor.name.parse().ok().map(NodeId::new);
        let actor = match &*self.actor.kind {
            "operator" => Actor::User {
                name: self.actor.name.clone(),
                role: UserRole::ALL
                    .into_iter()
                    .find(|role| Some(role.as_str()) == self.actor.role.as_deref())?,
            },
            "agent" => Actor::Agent(self.actor.name.parse().ok()?),
            "coordinator" => Actor::Coordinator(node()?),
            "token" => Actor::Token(hex::decode(&self.actor.name).ok()?.try_into().ok()?),
            "console" => Actor::Console(node()?),
            _ => return None,
        };
        let certificate = match &self.actor.certificate_sha256 {
            Some(text) => Some(hex::decode(text).ok()?.try_into().ok()?),
            None => None,
        };
        let cluster = match &self.subject.cluster_id {
            Some(text) => Some(text.parse().ok()?),
            None => None,
        };
        let entry = AuditEntry {
            number: self.number,
            time: LogTime::from_millis(self.time_ms),
            index: LogIndex::new(self.log_index),
            sender: AuditSender { actor, certificate, via: NodeId::new(self.actor.via_node_id) },
            act: self.act.clone(),
            subject: AuditSubject {
                cluster,
                sequence: self.subject.sequence.map(Sequence::new),
                node: self.subject.node_id.map(NodeId::new),
                text: self.subject.text.clone(),
            },
            refusal: self.code.clone().unwrap_or_default(),
            count: self.count,
        };
        // Require every field to match the entry's canonical representation.
        let hash = hex::decode(&self.hash).ok()?.try_into().ok()?;
        (Self::of_entry(&entry, hash) == *self).then_some(entry)
    }
}

const ACCEPTED: &str = "accepted";

const REFUSED: &str = "refused";

pub fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

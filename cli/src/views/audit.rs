//! Audit log entries in their printed and exported form.
//!
//! Exports are verified from these fields, so every exported field must be part of the entry's hash
//! or derived from hashed data.

use client::datetime;
use coordinator::audit::{Actor, AuditEntry, AuditHead, AuditSender, AuditSubject, OperatorRole};
use jiff::SignedDuration;
use jiff::tz::TimeZone;
use proto::v1;
use proto_types::{LogIndex, LogTime, NodeId, Sequence};
use serde::{Deserialize, Serialize};

use super::id;
use crate::output::{TextTable, is_wide};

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

const ACCEPTED: &str = "accepted";
const REFUSED: &str = "refused";

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl EntryView {
    /// Converts a protocol message, including its cluster names.
    pub fn of(entry: &v1::AuditEntry) -> Self {
        let actor = entry.actor.clone().unwrap_or_default();
        Self {
            number: entry.number,
            time: super::time(entry.time_ms),
            time_ms: entry.time_ms,
            log_index: entry.log_index,
            actor: ActorView {
                kind: actor.kind,
                name: actor.name,
                role: non_empty(&actor.role),
                certificate_sha256: id(&actor.certificate_sha256),
                via_node_id: actor.via,
                cluster: non_empty(&actor.cluster_name),
            },
            act: entry.act.clone(),
            subject: SubjectView {
                cluster_id: id(&entry.cluster_id),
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
            Actor::Operator { role, .. } => Some(role.as_str().to_owned()),
            _ => None,
        };
        Self {
            number: entry.number,
            time: super::time(entry.time.as_millis()),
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
            "operator" => Actor::Operator {
                name: self.actor.name.clone(),
                role: [OperatorRole::Viewer, OperatorRole::Operator, OperatorRole::Admin]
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

    fn actor_label(&self) -> String {
        let actor = &self.actor;
        match (&actor.role, &actor.cluster) {
            (Some(role), _) => format!("{role} {}", actor.name),
            (None, Some(cluster)) => format!("{} {cluster}", actor.kind),
            (None, None) => format!("{} {}", actor.kind, actor.name),
        }
    }

    fn subject_label(&self, zone: &TimeZone) -> String {
        let subject = &self.subject;
        let cluster = subject.cluster.as_ref().or(subject.cluster_id.as_ref());
        let mut parts = Vec::new();
        match (cluster, subject.sequence) {
            (Some(cluster), Some(sequence)) => parts.push(format!("{cluster}@{sequence}")),
            (Some(cluster), None) => parts.push(cluster.clone()),
            (None, Some(sequence)) => parts.push(format!("@{sequence}")),
            (None, None) => {}
        }
        parts.extend(subject.node_id.map(|node| format!("node {node}")));
        parts.extend(non_empty(&display_text(&self.act, &subject.text, zone, is_wide())));
        if parts.is_empty() { "-".to_owned() } else { parts.join(" ") }
    }

    fn result(&self) -> String {
        match (&self.code, self.count) {
            (None, _) => self.outcome.clone(),
            (Some(code), 1) => format!("refused {code}"),
            (Some(code), count) => format!("refused {code} {count} times"),
        }
    }
}

/// Rewords an event's stored description for tables. The stored text is part of the hash chain, so
/// JSON and exports keep it. Epochs and hashes are shown only if `wide` is set.
fn display_text(action: &str, text: &str, zone: &TimeZone, wide: bool) -> String {
    let millis = |prefix: &str, suffix: &str| -> Option<u64> {
        text.strip_prefix(prefix)?.strip_suffix(suffix)?.parse().ok()
    };
    let duration = |millis: u64| {
        format!("{:#}", SignedDuration::from_millis(i64::try_from(millis).unwrap_or(i64::MAX)))
    };
    let replace_prefix =
        |old: &str, new: &str| text.strip_prefix(old).map(|rest| format!("{new}{rest}"));
    let reworded = match action {
        "open-agent-session" | "begin-restore" if !wide => Some(String::new()),
        "finish-restore" if !wide => text.split(',').next().map(str::to_owned),
        "finish-restore" => Some(text.replace("audit log before", "previous audit log")),
        "hold-point" => millis("until ", " ms")
            .map(|until| format!("until {}", datetime::local(LogTime::from_millis(until), zone))),
        "remove-points" => Some(text.replacen(" point", " backup", 1)),
        "end-voter-change" if text == "made" => Some("completed".to_owned()),
        "end-voter-change" if text == "given up" => Some("canceled".to_owned()),
        "raise-level" => replace_prefix("level ", "feature level "),
        "rotate-authority" | "end-authority" => replace_prefix("authority ", "CA "),
        "revoke" => replace_prefix("operator ", "user "),
        "replace-wraps" => replace_prefix("of key bundle ", "key bundle "),
        "begin-key-lineage" => Some(text.replace(" under ", ", signing key ")),
        "order-key-rotation" | "record-key-rotation" => Some(
            text.replace("kek", "cluster key")
                .replace("dek", "data key")
                .replace("order", "rotation"),
        ),
        "request-act" => millis("wait ", " ms and no longer")
            .map(|delay| format!("shorten the delay to {}", duration(delay))),
        "set-act-delay" => millis("wait ", " ms").map(|delay| format!("delay {}", duration(delay))),
        "approve-act" | "cancel-act" | "perform-act" | "acknowledge-erasure" => {
            replace_prefix("act ", "change ")
        }
        "apply-policy" | "label-cluster" => {
            Some(text.replacen("withdraws act ", "replaces change ", 1).replacen(
                "waits as act ",
                "pending as change ",
                1,
            ))
        }
        _ => None,
    };
    reworded.unwrap_or_else(|| text.to_owned())
}

/// Renders audit entries as a table.
pub fn entry_rows(entries: &[EntryView], zone: &TimeZone) -> String {
    let mut rows =
        TextTable::new(&["NUMBER", "TIME", "ACTOR", "VIA", "ACTION", "SUBJECT", "OUTCOME"])
            .wide_only(&["VIA"]);
    for entry in entries {
        rows.push([
            entry.number.to_string(),
            datetime::local(LogTime::from_millis(entry.time_ms), zone),
            entry.actor_label(),
            format!("node {}", entry.actor.via_node_id),
            entry.act.clone(),
            entry.subject_label(zone),
            entry.result(),
        ]);
    }
    rows.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_descriptions_are_reworded_for_tables() {
        for (action, stored, expected) in [
            ("hold-point", "until 1700000000123 ms", "until 2023-11-14 22:13:20"),
            ("hold-point", "until then", "until then"),
            ("remove-points", "2 points: 1-2", "2 backups: 1-2"),
            ("approve-act", "act 7", "change 7"),
            ("set-act-delay", "wait 86400000 ms", "delay 24h"),
            ("apply-policy", "waits as act 7; all", "pending as change 7; all"),
            ("register-cluster", "made", "made"),
            ("open-agent-session", "epoch 3", ""),
        ] {
            assert_eq!(display_text(action, stored, &TimeZone::UTC, false), expected);
        }
        assert_eq!(display_text("open-agent-session", "epoch 3", &TimeZone::UTC, true), "epoch 3");
    }

    fn sample() -> EntryView {
        let entry = AuditEntry {
            number: 7,
            time: LogTime::from_millis(1_700_000_000_123),
            index: LogIndex::new(40),
            sender: AuditSender {
                actor: Actor::Operator { name: "ann".to_owned(), role: OperatorRole::Viewer },
                certificate: Some([0xce; 32]),
                via: NodeId::new(2),
            },
            act: "get-status".to_owned(),
            subject: AuditSubject {
                sequence: Some(Sequence::new(4)),
                ..AuditSubject::text("text")
            },
            refusal: "PERMISSION_DENIED".to_owned(),
            count: 3,
        };
        EntryView::of_entry(&entry, [9; 32])
    }

    #[test]
    fn audit_entry_round_trips_and_rejects_inconsistent_fields() {
        let view = sample();
        let entry = view.entry().expect("it says one");
        assert_eq!(EntryView::of_entry(&entry, [9; 32]), view);
        let text = serde_json::to_string(&view).unwrap();
        assert_eq!(serde_json::from_str::<EntryView>(&text).unwrap(), view);
        // Each change makes a field invalid or inconsistent with the hashed fields.
        let spoilt: [fn(&mut EntryView); 7] = [
            |view| view.time = "2026-11-21T14:05:30.000Z".to_owned(),
            |view| view.outcome = "accepted".to_owned(),
            |view| view.actor.cluster = Some("harbour".to_owned()),
            |view| view.subject.cluster = Some("harbour".to_owned()),
            |view| view.actor.kind = "king".to_owned(),
            |view| view.actor.role = None,
            |view| view.code = Some(String::new()),
        ];
        for (at, spoil) in spoilt.into_iter().enumerate() {
            let mut bad = sample();
            spoil(&mut bad);
            assert_eq!(bad.entry(), None, "{at}");
        }
    }

    #[test]
    fn audit_rows_show_actor_action_and_outcome() {
        let text = entry_rows(&[sample()], &TimeZone::UTC);
        let line = text.lines().nth(1).unwrap();
        for part in ["7 ", "2023-11-14 22:13:20", "viewer ann", "get-status", "@4 text"] {
            assert!(line.contains(part), "{part}: {line}");
        }
        assert!(line.ends_with("refused PERMISSION_DENIED 3 times"), "{line}");
    }
}

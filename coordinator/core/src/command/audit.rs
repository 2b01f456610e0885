//! Defines how each command appears in the audit log (its action name and subject), and the command
//! that records actions that have no command of their own.
//!
//! Action names are stored permanently in audit entries and must never be renamed.

use proto_types::ClusterId;

use super::keys::KeysCommand;
use crate::model::{AuditSubject, FindingKey, FindingScope, Outcome, PrincipalId};
use crate::state::State;

/// Describes how a command is recorded in the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditRule {
    /// The stable action name.
    pub word: &'static str,
    /// The condition under which the command is recorded.
    pub when: AuditCondition,
}

/// Determines whether an accepted command is recorded. A rejected command is always recorded unless
/// a coordinator sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditCondition {
    /// Recorded regardless of the sender.
    Always,
    /// Recorded unless a coordinator sent it.
    ByOthers,
    /// Recorded only if rejected. Used for internal bookkeeping, and for steps of an action that
    /// has its own entry.
    Refused,
}

pub(crate) const fn always(word: &'static str) -> Option<AuditRule> {
    Some(AuditRule { word, when: AuditCondition::Always })
}

pub(crate) const fn by_others(word: &'static str) -> Option<AuditRule> {
    Some(AuditRule { word, when: AuditCondition::ByOthers })
}

pub(crate) const fn if_refused(word: &'static str) -> Option<AuditRule> {
    Some(AuditRule { word, when: AuditCondition::Refused })
}

pub(crate) const fn keys_rule(command: &KeysCommand) -> Option<AuditRule> {
    match command {
        KeysCommand::RotateRecovery(_) => always("rotate-recovery-key"),
        KeysCommand::ReplaceWraps(_) => always("replace-wraps"),
        KeysCommand::FinishRotation => always("finish-recovery-key-rotation"),
        KeysCommand::BeginLineage(_) => always("begin-key-lineage"),
        KeysCommand::ApproveLineage(_) => always("approve-key-lineage"),
        KeysCommand::OrderKeys(_) => always("order-key-rotation"),
        KeysCommand::RecordKeys(_) => always("record-key-rotation"),
        KeysCommand::AttestShare(_) => always("attest-share"),
        KeysCommand::AcknowledgeErasure(_) => always("acknowledge-erasure"),
        KeysCommand::SucceedAuthority(_) => always("rotate-authority"),
        // Every entry from a principal already records the certificate that it presented.
        KeysCommand::ShowAuthority(_) => if_refused("show-authority"),
        KeysCommand::EndAuthority { .. } => always("end-authority"),
    }
}

pub(crate) fn keys_subject(state: &State, command: &KeysCommand) -> AuditSubject {
    match command {
        KeysCommand::RotateRecovery(command) => {
            AuditSubject::text(&format!("to {}", command.successor.fingerprint()))
        }
        KeysCommand::ReplaceWraps(command) => {
            let subject = AuditSubject::cluster(command.cluster);
            subject.with_text(&format!("of key bundle {}", command.key_bundle.short()))
        }
        KeysCommand::FinishRotation => {
            let key = state.fleet().map(|fleet| fleet.recovery.fingerprint().to_string());
            AuditSubject::text(&format!("to {}", key.unwrap_or_default()))
        }
        KeysCommand::BeginLineage(command) => AuditSubject::cluster(command.cluster).with_text(
            &format!("lineage {} under {}", command.lineage, command.signing_key.fingerprint()),
        ),
        KeysCommand::ApproveLineage(command) => AuditSubject::cluster(command.cluster)
            .with_text(&command.signing_key.fingerprint().to_string()),
        KeysCommand::OrderKeys(command) => {
            let which = match (command.kek, command.dek) {
                (true, true) => "kek and dek",
                (true, false) => "kek",
                (false, _) => "dek",
            };
            AuditSubject::cluster(command.cluster).with_text(which)
        }
        KeysCommand::RecordKeys(command) => AuditSubject::cluster(command.cluster)
            .with_text(&format!("kek order {}, dek order {}", command.kek, command.dek)),
        KeysCommand::AttestShare(command) => AuditSubject::text(&format!(
            "share {} of set {}",
            command.index,
            hex::encode(command.set)
        )),
        KeysCommand::AcknowledgeErasure(command) => {
            let erasure = state.erasures.get(&command.change_id);
            let subject = cluster_subject(erasure.map(|row| row.cluster));
            AuditSubject { node: Some(command.node), ..subject }
                .with_text(&format!("act {}", command.change_id))
        }
        KeysCommand::SucceedAuthority(_) | KeysCommand::EndAuthority { .. } => {
            AuditSubject::text(&format!("authority {}", state.authority_number()))
        }
        KeysCommand::ShowAuthority(shown) => principal_subject(shown),
    }
}

/// Formats the outcome of a retention change, followed by its details. The caller truncates the
/// text.
pub(crate) fn retention_set(outcome: &Outcome, parts: impl Iterator<Item = String>) -> String {
    let mut text = String::new();
    if let Outcome::RetentionSet { change_id, withdrawn } = outcome {
        text.extend(withdrawn.map(|change_id| format!("withdraws act {change_id}; ")));
        text.extend(change_id.map(|change_id| format!("waits as act {change_id}; ")));
    }
    text + &parts.collect::<Vec<_>>().join(" ")
}

pub(crate) fn cluster_subject(cluster: Option<ClusterId>) -> AuditSubject {
    AuditSubject { cluster, ..AuditSubject::default() }
}

pub(crate) fn added_node_subject(outcome: &Outcome) -> AuditSubject {
    match outcome {
        Outcome::NodeAdded { node } => AuditSubject::node(*node),
        _ => AuditSubject::default(),
    }
}

pub(crate) fn finding_subject(key: &FindingKey) -> AuditSubject {
    let of = match key.scope {
        FindingScope::Fleet => AuditSubject::default(),
        FindingScope::Node(node) => AuditSubject::node(node),
        FindingScope::Cluster(cluster) => AuditSubject::cluster(cluster),
    };
    of.with_text(&key.kind)
}

pub(crate) fn principal_subject(party: &PrincipalId) -> AuditSubject {
    match party {
        PrincipalId::Coordinator(node) => AuditSubject::node(*node),
        PrincipalId::Agent(cluster) => AuditSubject::cluster(*cluster),
        PrincipalId::User(name) => AuditSubject::text(&format!("operator {name}")),
    }
}

/// Formats a prefix of a token's hash that is long enough to distinguish tokens.
pub(crate) fn token_label(hash: &[u8; 32]) -> String {
    format!("token {}", hex::encode(&hash[..8]))
}

/// See [`crate::Command::RecordEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordEvent {
    /// The stable action name, consisting of lowercase letters and hyphens.
    pub action: String,
    pub subject: AuditSubject,
    /// The error code, or empty if the action was accepted.
    pub refusal: String,
    /// Number of identical rejections since the last recorded one. Must be 1 for an accepted
    /// action.
    pub count: u64,
}

/// Returns the subject of a command that finishes a restore.
pub(super) fn restored_subject(outcome: &Outcome) -> AuditSubject {
    match outcome {
        Outcome::Restored { generation } => AuditSubject::text(&format!("generation {generation}")),
        _ => AuditSubject::default(),
    }
}

//! Maps each command to its audit action name, recording policy and subject.
//!
//! Action names are stored permanently in audit entries and must never be renamed.

use proto_types::ClusterId;

use super::AuditSubject;
use crate::command::{Command, SetBundleHome};
use crate::enrollment::{EnrollGrant, PrincipalId};
use crate::keys::KeysCommand;
use crate::outcome::Outcome;
use crate::pending_changes::DelayedAct;
use crate::rows::{BundleHome, FindingKey, FindingScope, ReadPurpose};
use crate::state::State;

/// Describes how a command is recorded in the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Act {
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

impl Command {
    /// Returns how the command is audited. Every new command needs an entry here.
    ///
    /// Returns `None` for the command that carries its own action name.
    pub const fn act(&self) -> Option<Act> {
        use AuditCondition::{Always, ByOthers, Refused};
        let (word, when) = match self {
            Self::RecordAct(_) => return None,
            Self::InitFleet(_) => ("init-fleet", Always),
            Self::RegisterCluster(_) => ("register-cluster", Always),
            Self::AcquireEpoch(_) => ("open-agent-session", Always),
            Self::OpenUpload(_) => ("open-upload", Refused),
            Self::RenewLease(_) => ("renew-lease", Refused),
            Self::EndUpload(_) => ("end-upload", Refused),
            Self::CommitPoint(_) => ("commit-point", Always),
            Self::OpenReadLease(_) => ("open-read-lease", Always),
            Self::EndReadLease(_) => ("end-read-lease", Refused),
            Self::ExpireLeases(_) => ("expire-leases", Refused),
            Self::ExpireSessions(_) => ("expire-sessions", Refused),
            Self::RecordHolders(_) => ("record-holders", Refused),
            Self::RaiseFinding(_) => ("raise-finding", Refused),
            // An agent clears only findings that it raised, but a user may clear one that others
            // still need to see.
            Self::ClearFinding(_) => ("clear-finding", ByOthers),
            Self::AddNode(_) => ("add-node", Always),
            Self::BeginChange(_) => ("change-voters", Always),
            Self::SealChange(_) => ("seal-voter-change", Refused),
            Self::EndChange(_) => ("end-voter-change", Always),
            Self::RemoveNode(_) => ("remove-node", Always),
            // A snapshot download is recorded before its first byte is sent, not when it completes.
            Self::SealSnapshot(_) => ("seal-snapshot", Refused),
            Self::RecordManualSnapshot(_) => ("record-manual-snapshot", Refused),
            Self::BeginRestore(_) => ("begin-restore", Always),
            Self::RestorePiece(_) => ("send-state", Refused),
            Self::FinishRestore(_) => ("finish-restore", Always),
            Self::AbandonRestore(_) => ("abandon-restore", Always),
            Self::RecoverByForce(_) => ("recover-by-force", Always),
            Self::MoveNode(_) => ("move-node", Always),
            Self::SetBundleHome(SetBundleHome::Begin { .. }) => ("set-bundle-home", Always),
            Self::SetBundleHome(SetBundleHome::Settle { .. }) => ("settle-bundle-home", Always),
            Self::AnnounceObject(_) => ("announce-object", Refused),
            Self::RecordObjects(_) => ("record-objects", Refused),
            // A failed snapshot is retried repeatedly and is reported as a finding instead.
            Self::RecordSnapshot(command) if command.snapshot.is_good() => {
                ("save-scheduled-snapshot", Always)
            }
            Self::RecordSnapshot(_) => ("save-scheduled-snapshot", Refused),
            Self::SetAuthority(_) => ("set-authority", Always),
            Self::CreateJoinToken(_) => ("create-join-token", Always),
            Self::RedeemJoinToken(_) => ("redeem-join-token", Always),
            Self::RaiseLevel(_) => ("raise-level", Always),
            Self::FreezeTime(_) => ("freeze-time", Always),
            Self::ConfirmTime(_) => ("confirm-time", Always),
            Self::Keys(command) => match **command {
                KeysCommand::RotateRecovery(_) => ("rotate-recovery-key", Always),
                KeysCommand::ReplaceWraps(_) => ("replace-wraps", Always),
                KeysCommand::FinishRotation => ("finish-recovery-key-rotation", Always),
                KeysCommand::BeginLineage(_) => ("begin-key-lineage", Always),
                KeysCommand::ApproveLineage(_) => ("approve-key-lineage", Always),
                KeysCommand::OrderKeys(_) => ("order-key-rotation", Always),
                KeysCommand::RecordKeys(_) => ("record-key-rotation", Always),
                KeysCommand::AttestShare(_) => ("attest-share", Always),
                KeysCommand::AcknowledgeErasure(_) => ("acknowledge-erasure", Always),
                KeysCommand::SucceedAuthority(_) => ("rotate-authority", Always),
                // Every entry from a principal already records the certificate that it presented.
                KeysCommand::ShowAuthority(_) => ("show-authority", Refused),
                KeysCommand::EndAuthority { .. } => ("end-authority", Always),
            },
            Self::CreateEnrolToken(_) => ("create-enrol-token", Always),
            Self::RedeemEnrolToken(_) => ("enrol", Always),
            Self::RecordCertificate(_) => ("renew-certificate", Always),
            Self::RevokeParty(_) => ("revoke", Always),
            Self::DecideEnrolment(command) if command.approve => ("approve-enrolment", Always),
            Self::DecideEnrolment(_) => ("reject-enrolment", Always),
            Self::RequestAct(_) => ("request-act", Always),
            Self::DecideAct(command) if command.approve => ("approve-act", Always),
            Self::DecideAct(_) => ("cancel-act", Always),
            Self::PerformAct(_) => ("perform-act", Always),
            Self::SetActDelay(_) => ("set-act-delay", Always),
            Self::HoldPoint(_) => ("hold-point", Always),
            Self::SetPolicies(_) => ("apply-policy", Always),
            Self::SetLabels(_) => ("label-cluster", Always),
            Self::RemovePoints(_) => ("remove-points", Always),
            Self::RecordAgent(_) => ("record-agent", Refused),
        };
        Some(Act { word, when })
    }
}

/// Returns the audit subject of a command. It contains only names that the fleet assigns, never a
/// path or an item name (K1).
pub(super) fn subject(state: &State, command: &Command, outcome: &Outcome) -> AuditSubject {
    match command {
        Command::RecordAct(command) => command.subject.clone(),
        Command::InitFleet(command) => AuditSubject::text(&command.name),
        Command::RegisterCluster(command) => {
            let cluster = match outcome {
                Outcome::ClusterRegistered { cluster } => Some(*cluster),
                _ => None,
            };
            AuditSubject { cluster, ..AuditSubject::text(&command.name) }
        }
        Command::AcquireEpoch(command) => {
            let subject = AuditSubject::cluster(command.cluster);
            match outcome {
                Outcome::EpochAcquired { epoch, .. } => {
                    subject.with_text(&format!("epoch {epoch}"))
                }
                _ => subject,
            }
        }
        Command::OpenUpload(command) => AuditSubject::cluster(command.cluster),
        Command::RenewLease(command) => cluster_subject(state.lease_cluster(&command.lease)),
        Command::EndUpload(command) => cluster_subject(state.lease_cluster(&command.lease)),
        Command::CommitPoint(command) => AuditSubject {
            sequence: Some(command.sequence),
            ..AuditSubject::cluster(command.cluster)
        },
        Command::OpenReadLease(command) => {
            let purpose = match command.purpose {
                ReadPurpose::Restore => "restore",
                ReadPurpose::Export => "export",
                ReadPurpose::Drill => "drill",
                ReadPurpose::Snapshot => "snapshot",
            };
            let sequence = Some(command.sequence);
            AuditSubject { sequence, ..AuditSubject::cluster(command.cluster) }.with_text(purpose)
        }
        Command::EndReadLease(command) => cluster_subject(state.lease_cluster(&command.lease)),
        Command::RaiseFinding(command) => finding(&command.key),
        Command::ClearFinding(command) => match outcome {
            // Include the subject only if the finding existed. Otherwise it is arbitrary client
            // input.
            Outcome::FindingCleared { existed: true } if !command.key.subject.is_empty() => {
                let key = &command.key;
                finding(key).with_text(&format!("{} {}", key.kind, key.subject))
            }
            _ => finding(&command.key),
        },
        Command::AddNode(command) => added_node_subject(outcome).with_text(&command.name),
        Command::BeginChange(command) => {
            let voters: Vec<String> = command.voters.iter().map(ToString::to_string).collect();
            let subject = AuditSubject { node: command.remove, ..AuditSubject::default() };
            subject.with_text(&format!("voters {}", voters.join(",")))
        }
        Command::EndChange(_) => match outcome {
            Outcome::ChangeEnded { done: true } => AuditSubject::text("made"),
            _ => AuditSubject::text("given up"),
        },
        Command::RemoveNode(command) => AuditSubject::node(command.node),
        Command::BeginRestore(command) => {
            AuditSubject::text(&format!("state {}", hex::encode(command.state_sha256)))
        }
        Command::FinishRestore(_) => match outcome {
            Outcome::Restored { generation } => {
                AuditSubject::text(&format!("generation {generation}"))
            }
            _ => AuditSubject::default(),
        },
        Command::RecoverByForce(command) => AuditSubject::node(command.node),
        Command::MoveNode(command) => AuditSubject::node(command.node).with_text(&command.address),
        Command::SetBundleHome(SetBundleHome::Begin { to }) => AuditSubject::text(match to {
            BundleHome::Disks => "disks",
            BundleHome::Bucket => "bucket",
        }),
        Command::RecordSnapshot(command) => AuditSubject::text(&command.snapshot.name),
        Command::CreateJoinToken(command) => {
            AuditSubject::text(&format!("{} for {}", token(&command.token), command.name))
        }
        Command::RedeemJoinToken(command) => {
            added_node_subject(outcome).with_text(&token(&command.token))
        }
        Command::RaiseLevel(command) => AuditSubject::text(&format!("level {}", command.to)),
        Command::FreezeTime(command) => {
            AuditSubject::text(&format!("clocks off by {} ms", command.jump.by_ms))
        }
        Command::Keys(command) => keys(state, command),
        Command::CreateEnrolToken(command) => {
            let text = match &command.grant {
                EnrollGrant::Cluster { name, .. } => format!("cluster {name}"),
                EnrollGrant::Operator { name, role, .. } => format!("{} {name}", role.as_str()),
                EnrollGrant::Clusters { .. } => format!("{} clusters", command.count),
            };
            AuditSubject::text(&format!("{} for {text}", token(&command.token)))
        }
        Command::RedeemEnrolToken(command) => {
            let cluster = match outcome {
                Outcome::Enrolled { cluster, .. } => *cluster,
                Outcome::EnrolmentPending { cluster } => Some(*cluster),
                _ => None,
            };
            cluster_subject(cluster).with_text(&token(&command.token))
        }
        Command::RecordCertificate(command) => principal_subject(&command.party),
        Command::RevokeParty(command) => principal_subject(&command.party),
        Command::DecideEnrolment(command) => AuditSubject::cluster(command.cluster),
        Command::RequestAct(command) => match &command.what {
            DelayedAct::DeleteCluster { cluster } => {
                AuditSubject::cluster(*cluster).with_text("delete the cluster")
            }
            DelayedAct::ShortenDelay { delay_ms } => {
                AuditSubject::text(&format!("wait {delay_ms} ms and no longer"))
            }
            DelayedAct::SetPolicies { .. } | DelayedAct::SetLabels { .. } => {
                AuditSubject::default()
            }
        },
        Command::DecideAct(command) => AuditSubject::text(&format!("act {}", command.act)),
        Command::PerformAct(command) => AuditSubject::text(&format!("act {}", command.act)),
        Command::SetActDelay(command) => {
            AuditSubject::text(&format!("wait {} ms", command.delay_ms))
        }
        Command::HoldPoint(command) => AuditSubject {
            sequence: Some(command.sequence),
            ..AuditSubject::cluster(command.cluster)
        }
        .with_text(&format!("until {} ms", command.until.as_millis())),
        Command::SetPolicies(command) => {
            let policies = command.policies.list.iter();
            let policies = policies.map(|policy| format!("{} ({})", policy.name, policy.keep));
            AuditSubject::text(&retention_set(outcome, policies))
        }
        Command::SetLabels(command) => {
            let set = command.set.iter().map(|(key, value)| format!("{key}={value}"));
            let all = set.chain(command.remove.iter().map(|key| format!("{key}-")));
            AuditSubject::cluster(command.cluster).with_text(&retention_set(outcome, all))
        }
        Command::RemovePoints(command) => AuditSubject::cluster(command.cluster),
        Command::RecordAgent(command) => AuditSubject::cluster(command.cluster),
        Command::RecordHolders(_)
        | Command::RecordObjects(_)
        | Command::AnnounceObject(_)
        | Command::ExpireLeases(_)
        | Command::ExpireSessions(_)
        | Command::SealChange(_)
        | Command::SealSnapshot(_)
        | Command::RecordManualSnapshot(_)
        | Command::RestorePiece(_)
        | Command::AbandonRestore(_)
        | Command::SetBundleHome(SetBundleHome::Settle { .. })
        | Command::SetAuthority(_)
        | Command::ConfirmTime(_) => AuditSubject::default(),
    }
}

fn keys(state: &State, command: &KeysCommand) -> AuditSubject {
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
            let erasure = state.erasures.get(&command.act);
            let subject = cluster_subject(erasure.map(|row| row.cluster));
            AuditSubject { node: Some(command.node), ..subject }
                .with_text(&format!("act {}", command.act))
        }
        KeysCommand::SucceedAuthority(_) | KeysCommand::EndAuthority { .. } => {
            AuditSubject::text(&format!("authority {}", state.authority_number()))
        }
        KeysCommand::ShowAuthority(shown) => principal_subject(shown),
    }
}

/// Formats the outcome of a retention change, followed by its details. The caller truncates the
/// text.
fn retention_set(outcome: &Outcome, parts: impl Iterator<Item = String>) -> String {
    let mut text = String::new();
    if let Outcome::RetentionSet { act, withdrawn } = outcome {
        text.extend(withdrawn.map(|act| format!("withdraws act {act}; ")));
        text.extend(act.map(|act| format!("waits as act {act}; ")));
    }
    text + &parts.collect::<Vec<_>>().join(" ")
}

fn cluster_subject(cluster: Option<ClusterId>) -> AuditSubject {
    AuditSubject { cluster, ..AuditSubject::default() }
}

fn added_node_subject(outcome: &Outcome) -> AuditSubject {
    match outcome {
        Outcome::NodeAdded { node } => AuditSubject::node(*node),
        _ => AuditSubject::default(),
    }
}

fn finding(key: &FindingKey) -> AuditSubject {
    let of = match key.scope {
        FindingScope::Fleet => AuditSubject::default(),
        FindingScope::Node(node) => AuditSubject::node(node),
        FindingScope::Cluster(cluster) => AuditSubject::cluster(cluster),
    };
    of.with_text(&key.kind)
}

fn principal_subject(party: &PrincipalId) -> AuditSubject {
    match party {
        PrincipalId::Coordinator(node) => AuditSubject::node(*node),
        PrincipalId::Agent(cluster) => AuditSubject::cluster(*cluster),
        PrincipalId::Operator(name) => AuditSubject::text(&format!("operator {name}")),
    }
}

/// Formats a prefix of a token's hash that is long enough to distinguish tokens.
fn token(hash: &[u8; 32]) -> String {
    format!("token {}", hex::encode(&hash[..8]))
}

//! The table of replicated commands. Each entry declares one [`Command`] variant and its
//! properties:
//!
//! | Property | Meaning |
//! |---|---|
//! | `wire` | The protobuf type, the wire struct (relative to `codec`) and the tag in a log entry |
//! | `name` | The name in logs and metric labels |
//! | `level` | The feature level of the release that introduces the command |
//! | `audit` | The audit action name, and when the command is recorded |
//! | `subject` | The audit subject: only names that the fleet assigns, never a path or an item name (K1) |
//!
//! Tags, levels, action names and subjects are stored. Never change a released one or reuse a tag.

use proto_types::{Level, LogIndex};

use super::audit::{
    AuditRule, added_node_subject, always, by_others, cluster_subject, finding_subject, if_refused,
    keys_rule, keys_subject, principal_subject, restored_subject, retention_set, token_label,
};
use crate::levels::{
    ACCESS_LEVEL, AUTOMATION_LEVEL, BUCKET_CHECKS_LEVEL, CATALOG_LEVEL, CLUSTER_UIDS_LEVEL,
    LOSS_LEVEL, MANAGEMENT_LEVEL, NOTIFICATIONS_LEVEL, PROTECTION_LEVEL, RECOVERY_LEVEL,
    RETENTION_LEVEL, SSO_LEVEL, TOKEN_MANAGEMENT_LEVEL, UNREADABLE_LEVEL,
};
use crate::model::{
    AuditSubject, BundleLocation, EnrollGrant, Outcome, PendingChange, ReadPurpose,
};
use crate::state::State;
// The table refers to the payload type of every command.
#[allow(clippy::wildcard_imports)]
use super::*;

/// Generates [`Command`], its methods and the `with_wire_commands` macro from the table. The first
/// line of the table names the variables that its expressions may use. Most expressions do not use
/// the payload, so `let _` marks it as used.
macro_rules! commands {
    (
        |$command:ident, $state:ident, $outcome:ident|
        $(
            $(#[$doc:meta])*
            $variant:ident($payload:ty) {
                wire: $kind:ident $wire:ty = $tag:tt,
                name: $name:expr,
                level: $level:expr,
                audit: $audit:expr,
                subject: $subject:expr,
            }
        )*
    ) => {
        /// A change to the replicated state.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Command {
            $($(#[$doc])* $variant($payload),)*
        }

        impl Command {
            /// Returns the command's name, for logs and metric labels.
            pub const fn name(&self) -> &'static str {
                match self { $(Self::$variant($command) => { let _ = $command; $name })* }
            }

            /// Returns the feature level that is required to apply the command.
            pub fn level(&self) -> Level {
                match self { $(Self::$variant($command) => { let _ = $command; $level })* }
            }

            /// Returns how the command is audited, or `None` if it carries its own action name.
            pub fn audit_rule(&self) -> Option<AuditRule> {
                match self { $(Self::$variant($command) => { let _ = $command; $audit })* }
            }

            /// Returns the subject of the command's audit entry.
            pub(crate) fn audit_subject(&self, $state: &State, $outcome: &Outcome) -> AuditSubject {
                match self { $(Self::$variant($command) => { let _ = $command; $subject })* }
            }
        }

        /// Passes each command's `wire` property to a macro of the codec.
        macro_rules! with_wire_commands {
            ($callback:ident) => { $callback! { $($variant: $kind $wire = $tag,)* } };
        }
        pub(crate) use with_wire_commands;
    };
}

commands! {
    |command, state, outcome|

    /// Creates the fleet. The first command of every log.
    InitFleet(InitFleet) {
        wire: message commands::WireInitFleet = 16,
        name: "init_fleet",
        level: Level::new(1),
        audit: always("init-fleet"),
        subject: AuditSubject::text(&command.name),
    }

    /// Adds a workload cluster.
    RegisterCluster(RegisterCluster) {
        wire: message commands::WireRegisterCluster = 17,
        name: "register_cluster",
        level: Level::new(1),
        audit: always("register-cluster"),
        subject: {
            let cluster = match outcome {
                Outcome::ClusterRegistered { cluster } => Some(*cluster),
                _ => None,
            };
            AuditSubject { cluster, ..AuditSubject::text(&command.name) }
        },
    }

    /// Makes an agent instance the only one that may commit backups for its cluster.
    AcquireEpoch(AcquireEpoch) {
        wire: message commands::WireAcquireEpoch = 18,
        name: "acquire_epoch",
        level: Level::new(1),
        audit: always("open-agent-session"),
        subject: {
            let subject = AuditSubject::cluster(command.cluster);
            match outcome {
                Outcome::EpochAcquired { epoch, .. } => {
                    subject.with_text(&format!("epoch {epoch}"))
                }
                _ => subject,
            }
        },
    }

    /// Starts an upload.
    OpenUpload(OpenUpload) {
        wire: message commands::WireOpenUpload = 19,
        name: "open_upload",
        level: Level::new(1),
        audit: if_refused("open-upload"),
        subject: AuditSubject::cluster(command.cluster),
    }

    /// Extends an upload or read lease.
    RenewLease(RenewLease) {
        wire: bytes Vec<u8> = 20,
        name: "renew_lease",
        level: Level::new(1),
        audit: if_refused("renew-lease"),
        subject: cluster_subject(state.lease_cluster(&command.lease)),
    }

    /// Ends an upload without committing it.
    EndUpload(EndUpload) {
        wire: message commands::WireEndUpload = 21,
        name: "end_upload",
        level: Level::new(1),
        audit: if_refused("end-upload"),
        subject: cluster_subject(state.lease_cluster(&command.lease)),
    }

    /// Commits a backup.
    CommitBackup(Box<CommitBackup>) {
        wire: message commit::WireCommitBackup = 22,
        name: "commit_point",
        level: match command.origin {
            Some(_) => MANAGEMENT_LEVEL,
            None => Level::new(if command.has_inline_bundles() { 2 } else { 1 }),
        },
        audit: always("commit-point"),
        subject: AuditSubject {
            sequence: Some(command.sequence),
            ..AuditSubject::cluster(command.cluster)
        },
    }

    /// Pins a backup while it is being read.
    OpenReadLease(OpenReadLease) {
        wire: message commands::WireOpenReadLease = 23,
        name: "open_read_lease",
        level: if command.purpose == ReadPurpose::Read { MANAGEMENT_LEVEL } else { Level::new(1) },
        audit: always("open-read-lease"),
        subject: {
            let purpose = match command.purpose {
                ReadPurpose::Restore => "restore",
                ReadPurpose::Export => "export",
                ReadPurpose::Drill => "drill",
                ReadPurpose::Snapshot => "snapshot",
                ReadPurpose::Read => "read",
            };
            let sequence = Some(command.sequence);
            AuditSubject { sequence, ..AuditSubject::cluster(command.cluster) }.with_text(purpose)
        },
    }

    /// Releases a read lease.
    EndReadLease(EndReadLease) {
        wire: bytes Vec<u8> = 24,
        name: "end_read_lease",
        level: Level::new(1),
        audit: if_refused("end-read-lease"),
        subject: cluster_subject(state.lease_cluster(&command.lease)),
    }

    /// Ends expired leases. Proposed by the leader, because a lease ends only through a log entry.
    ExpireLeases(ExpireLeases) {
        wire: bytes Vec<u8> = 25,
        name: "expire_leases",
        level: Level::new(1),
        audit: if_refused("expire-leases"),
        subject: AuditSubject::default(),
    }

    /// Removes sessions that have been idle for [`crate::limits::SESSION_IDLE_MS`].
    ExpireSessions(ExpireSessions) {
        wire: bytes Vec<u8> = 26,
        name: "expire_sessions",
        level: Level::new(1),
        audit: if_refused("expire-sessions"),
        subject: AuditSubject::default(),
    }

    /// Records the bundles that a node found present or missing on its disk.
    RecordHolders(RecordHolders) {
        wire: message commands::WireRecordHolders = 27,
        name: "record_holders",
        level: Level::new(1),
        audit: if_refused("record-holders"),
        subject: AuditSubject::default(),
    }

    /// Opens or updates a finding.
    RaiseFinding(RaiseFinding) {
        wire: message commands::WireRaiseFinding = 28,
        name: "raise_finding",
        level: match (command.key.loss != 0 || command.loss.is_some(), command.held.is_empty()) {
            (true, _) => LOSS_LEVEL,
            (false, false) => PROTECTION_LEVEL,
            (false, true) => Level::new(1),
        },
        audit: if_refused("raise-finding"),
        subject: finding_subject(&command.key),
    }

    /// Closes a finding.
    ClearFinding(ClearFinding) {
        wire: message commands::WireFindingKey = 29,
        name: "clear_finding",
        level: if command.key.loss == 0 { Level::new(1) } else { LOSS_LEVEL },
        // An agent clears only findings that it raised, but a user may clear one that others
        // still need to see.
        audit: by_others("clear-finding"),
        subject: match outcome {
            Outcome::FindingCleared { existed: true } if command.key.loss != 0 => {
                let key = &command.key;
                finding_subject(key).with_text(&format!("{} loss {}", key.kind, key.loss))
            }
            // Include the subject only if the finding existed. Otherwise it is arbitrary client
            // input.
            Outcome::FindingCleared { existed: true } if !command.key.subject.is_empty() => {
                let key = &command.key;
                finding_subject(key).with_text(&format!("{} {}", key.kind, key.subject))
            }
            _ => finding_subject(&command.key),
        },
    }

    /// Admits a coordinator and assigns its ID.
    AddNode(AddNode) {
        wire: message commands::WireAddNode = 30,
        name: "add_node",
        level: Level::new(1),
        audit: always("add-node"),
        subject: added_node_subject(outcome).with_text(&command.name),
    }

    /// Starts a change to the set of voters.
    BeginVoterChange(BeginVoterChange) {
        wire: message commands::WireBeginChange = 31,
        name: "begin_change",
        level: Level::new(1),
        audit: always("change-voters"),
        subject: {
            let voters: Vec<String> = command.voters.iter().map(ToString::to_string).collect();
            let subject = AuditSubject { node: command.remove, ..AuditSubject::default() };
            subject.with_text(&format!("voters {}", voters.join(",")))
        },
    }

    /// Allows the Raft membership change to proceed once every required bundle is on a quorum of
    /// the new voters. The leader retries it until it is accepted.
    LockVoterChange(VoterChangeRef) {
        wire: message commands::WireVoterChangeRef = 32,
        name: "seal_change",
        level: Level::new(1),
        audit: if_refused("seal-voter-change"),
        subject: AuditSubject::default(),
    }

    /// Ends the voter change. Proposed by the leader once Raft has the new voters, or by an admin
    /// to cancel a change that is not yet locked.
    EndVoterChange(VoterChangeRef) {
        wire: message commands::WireVoterChangeRef = 33,
        name: "end_change",
        level: Level::new(1),
        audit: always("end-voter-change"),
        subject: match outcome {
            Outcome::VoterChangeEnded { done: true } => AuditSubject::text("made"),
            _ => AuditSubject::text("given up"),
        },
    }

    /// Removes a non-voting coordinator.
    RemoveNode(RemoveNode) {
        wire: uint64 u64 = 34,
        name: "remove_node",
        level: Level::new(1),
        audit: always("remove-node"),
        subject: AuditSubject::node(command.node),
    }

    /// Proves that the leader did not change while a snapshot was read from it (S1). Only that
    /// leader appends it, in the same term, after the last byte. It does not modify the state.
    SealSnapshot(SealSnapshot) {
        wire: bytes Vec<u8> = 35,
        name: "seal_snapshot",
        level: Level::new(1),
        // A snapshot download is recorded before its first byte is sent, not when it completes.
        audit: if_refused("seal-snapshot"),
        subject: AuditSubject::default(),
    }

    /// Starts restoring a coordinator snapshot into an empty fleet.
    BeginRestore(BeginRestore) {
        wire: message commands::WireBeginRestore = 40,
        name: "begin_restore",
        level: Level::new(2),
        audit: always("begin-restore"),
        subject: AuditSubject::text(&format!("state {}", hex::encode(command.state_sha256))),
    }

    /// Adds the next chunk of the snapshot's state.
    RestorePiece(RestorePiece) {
        wire: message commands::WireRestorePiece = 41,
        name: "restore_piece",
        level: Level::new(2),
        audit: if_refused("send-state"),
        subject: AuditSubject::default(),
    }

    /// Activates the restored state.
    FinishRestore(FinishRestore) {
        wire: bytes Vec<u8> = 42,
        name: "finish_restore",
        level: Level::new(2),
        audit: always("finish-restore"),
        subject: restored_subject(outcome),
    }

    /// Activates the restored state as the generation that was claimed in the bucket.
    FinishRecovery(FinishRecovery) {
        wire: message commands::WireFinishRecovery = 192,
        name: "finish_restore",
        level: RECOVERY_LEVEL,
        audit: always("finish-restore"),
        subject: restored_subject(outcome),
    }

    /// Cancels the snapshot restore.
    AbandonRestore(AbandonRestore) {
        wire: bytes Vec<u8> = 43,
        name: "abandon_restore",
        level: Level::new(2),
        audit: always("abandon-restore"),
        subject: AuditSubject::default(),
    }

    /// Makes a node the only voter after the quorum is permanently lost.
    ///
    /// Never proposed through Raft. It is written directly to the stopped node's log, after the
    /// corresponding membership entry.
    RecoverByForce(Box<RecoverByForce>) {
        wire: message commands::WireRecoverByForce = 52,
        name: "recover_by_force",
        level: Level::new(2),
        audit: always("recover-by-force"),
        subject: AuditSubject::node(command.node),
    }

    /// Changes a coordinator's address.
    MoveNode(MoveNode) {
        wire: message commands::WireMoveNode = 53,
        name: "move_node",
        level: Level::new(2),
        audit: always("move-node"),
        subject: AuditSubject::node(command.node).with_text(&command.address),
    }

    /// Starts or completes a migration of bundles between the coordinators' disks and the bucket.
    SetBundleLocation(SetBundleLocation) {
        wire: message bucket::WireSetLocation = 44,
        name: "set_bundle_home",
        level: Level::new(2),
        audit: match command {
            SetBundleLocation::Begin { .. } => always("set-bundle-home"),
            SetBundleLocation::Settle { .. } => always("settle-bundle-home"),
        },
        subject: match command {
            SetBundleLocation::Begin { to: BundleLocation::Disks } => AuditSubject::text("disks"),
            SetBundleLocation::Begin { to: BundleLocation::Bucket } => AuditSubject::text("bucket"),
            SetBundleLocation::Settle { .. } => AuditSubject::default(),
        },
    }

    /// Registers a bucket object before its first byte is written.
    AnnounceObject(AnnounceObject) {
        wire: message commands::WireAnnounceObject = 45,
        name: "announce_object",
        level: Level::new(2),
        audit: if_refused("announce-object"),
        subject: AuditSubject::default(),
    }

    /// Records the objects that the leader copied to the bucket, found missing or deleted.
    RecordObjects(RecordObjects) {
        wire: message bucket::WireRecordObjects = 46,
        name: "record_objects",
        level: Level::new(2),
        audit: if_refused("record-objects"),
        subject: AuditSubject::default(),
    }

    /// Records which bucket objects cannot be read, and which can be read again.
    RecordReadability(RecordReadability) {
        wire: message commands::WireRecordReadability = 191,
        name: "record_readability",
        level: UNREADABLE_LEVEL,
        audit: if_refused("record-readability"),
        subject: AuditSubject::default(),
    }

    /// Records until when Object Lock protects the backups in the bucket.
    RecordLocks(RecordLocks) {
        wire: message commands::WireRecordLocks = 220,
        name: "record_locks",
        level: BUCKET_CHECKS_LEVEL,
        audit: if_refused("record-locks"),
        subject: AuditSubject::default(),
    }

    /// Records the result of a scheduled snapshot.
    RecordSnapshot(Box<RecordSnapshot>) {
        wire: message bucket::WireSnapshot = 47,
        name: "record_snapshot",
        level: Level::new(2),
        // A failed snapshot is retried repeatedly and is reported as a finding instead.
        audit: if command.snapshot.is_good() {
            always("save-scheduled-snapshot")
        } else {
            if_refused("save-scheduled-snapshot")
        },
        subject: AuditSubject::text(&command.snapshot.name),
    }

    /// Records that a user saved a snapshot of the state at this log index.
    RecordManualSnapshot(LogIndex) {
        wire: uint64 u64 = 126,
        name: "record_manual_snapshot",
        level: CATALOG_LEVEL,
        audit: if_refused("record-manual-snapshot"),
        subject: AuditSubject::default(),
    }

    /// Records the fleet's CA. It can be set only once.
    SetAuthority(SetAuthority) {
        wire: message commands::WireSetAuthority = 36,
        name: "set_authority",
        level: Level::new(2),
        audit: always("set-authority"),
        subject: AuditSubject::default(),
    }

    /// Creates a one-time token with which a coordinator can join.
    CreateJoinToken(CreateJoinToken) {
        wire: message commands::WireCreateJoinToken = 37,
        name: "create_join_token",
        level: Level::new(2),
        audit: always("create-join-token"),
        subject: {
            AuditSubject::text(&format!("{} for {}", token_label(&command.token), command.name))
        },
    }

    /// Admits the coordinator for which a join token was created.
    RedeemJoinToken(RedeemJoinToken) {
        wire: message commands::WireRedeemJoinToken = 38,
        name: "redeem_join_token",
        level: Level::new(2),
        audit: always("redeem-join-token"),
        subject: added_node_subject(outcome).with_text(&token_label(&command.token)),
    }

    /// Raises the active feature level once every member supports it. Proposed by the leader.
    RaiseLevel(RaiseLevel) {
        wire: uint64 u64 = 48,
        name: "raise_level",
        // Later log entries may need the new level.
        level: command.to,
        audit: always("raise-level"),
        subject: AuditSubject::text(&format!("level {}", command.to)),
    }

    /// Records a clock jump (T1). Nothing expires until an admin confirms the time. Proposed by the
    /// leader.
    FreezeTime(FreezeTime) {
        wire: message commands::WireClockJump = 49,
        name: "freeze_time",
        level: Level::new(2),
        audit: always("freeze-time"),
        subject: AuditSubject::text(&format!("clocks off by {} ms", command.jump.by_ms)),
    }

    /// Records an admin's confirmation that the clocks are correct. The entry's time is the median
    /// of the clocks.
    ConfirmTime(ConfirmTime) {
        wire: message commands::WireConfirmTime = 50,
        name: "confirm_time",
        level: Level::new(2),
        audit: always("confirm-time"),
        subject: AuditSubject::default(),
    }

    /// Records an audit event for an action that has no command, or for a request that was rejected
    /// before it became a command.
    RecordEvent(Box<RecordEvent>) {
        wire: message audit::WireRecordEvent = 60,
        name: "record_act",
        level: Level::new(2),
        audit: None,
        subject: command.subject.clone(),
    }

    /// A key management command, such as a rotation or a share attestation.
    Keys(Box<KeysCommand>) {
        wire: message keys::WireKeys = 75,
        name: command.name(),
        level: Level::new(if command.requires_level_3() { 3 } else { 2 }),
        audit: keys_rule(command),
        subject: keys_subject(state, command),
    }

    /// Creates an enrollment token for agents or a user.
    CreateEnrollToken(Box<CreateEnrollToken>) {
        wire: message enrollment::WireCreateEnrollToken = 63,
        name: "create_enrol_token",
        level: if command.grant.is_for_automation() {
            AUTOMATION_LEVEL
        } else if command.grant.is_auto_approved() {
            TOKEN_MANAGEMENT_LEVEL
        } else {
            Level::new(2)
        },
        audit: always("create-enrol-token"),
        subject: {
            let text = match &command.grant {
                EnrollGrant::Cluster { name, .. } => format!("cluster {name}"),
                EnrollGrant::User { name, role, .. } => format!("{} {name}", role.as_str()),
                EnrollGrant::Clusters { auto_approve: true, .. } => {
                    format!("{} clusters, approved automatically", command.count)
                }
                EnrollGrant::Clusters { .. } => format!("{} clusters", command.count),
            };
            AuditSubject::text(&format!("{} for {text}", token_label(&command.token)))
        },
    }

    /// Enrolls the token's holder, or queues the enrollment for approval.
    RedeemEnrollToken(Box<RedeemEnrollToken>) {
        wire: message commands::WireRedeemEnrollToken = 64,
        name: "redeem_enrol_token",
        level: Level::new(2),
        audit: always("enrol"),
        subject: {
            let cluster = match outcome {
                Outcome::Enrolled { cluster, .. } => *cluster,
                Outcome::EnrollmentPending { cluster } => Some(*cluster),
                _ => None,
            };
            cluster_subject(cluster).with_text(&token_label(&command.token))
        },
    }

    /// Prevents further use of an enrollment token. Earlier enrollments are not affected.
    RevokeEnrollToken(RevokeEnrollToken) {
        wire: message enrollment::WireRevokeEnrollToken = 127,
        name: "revoke_enrol_token",
        level: TOKEN_MANAGEMENT_LEVEL,
        audit: always("revoke-enrol-token"),
        subject: AuditSubject::text(&token_label(&command.token)),
    }

    /// Records the renewal of a principal's still valid certificate.
    RecordCertificate(RecordCertificate) {
        wire: message enrollment::WireRecordCertificate = 65,
        name: "record_certificate",
        level: Level::new(2),
        audit: always("renew-certificate"),
        subject: principal_subject(&command.party),
    }

    /// Revokes all certificates of a principal.
    RevokeParty(RevokeParty) {
        wire: message enrollment::WirePrincipal = 66,
        name: "revoke_party",
        level: Level::new(2),
        audit: always("revoke"),
        subject: principal_subject(&command.party),
    }

    /// Records the login of an SSO user, and sets the user's role and cluster limit.
    SsoLogin(Box<SsoLogin>) {
        wire: message sso::WireSsoLogin = 210,
        name: "sso_login",
        level: SSO_LEVEL,
        audit: always("sso-login"),
        subject: AuditSubject::text(&match &command.limit {
            Some(limit) => format!("{} limited to {limit}", command.identity),
            None => command.identity.clone(),
        }),
    }

    /// Ends an SSO user's sessions, deletes the personal key, and lets a revoked user log in again.
    ResetSsoUser(ResetSsoUser) {
        wire: message sso::WireResetSsoUser = 211,
        name: "reset_sso_user",
        level: SSO_LEVEL,
        audit: always("reset-sso-user"),
        subject: AuditSubject::text(&format!("user {}", command.user)),
    }

    /// Approves or rejects a pending agent enrollment.
    DecideEnrollment(DecideEnrollment) {
        wire: message enrollment::WireDecideEnrollment = 67,
        name: "decide_enrolment",
        level: Level::new(2),
        audit: always(if command.approve { "approve-enrolment" } else { "reject-enrolment" }),
        subject: AuditSubject::cluster(command.cluster),
    }

    /// Creates a pending change, which needs a second admin's approval and a delay.
    RequestChange(RequestChange) {
        wire: message retention::WirePendingChange = 68,
        name: "request_act",
        level: Level::new(2),
        audit: always("request-act"),
        subject: match &command.what {
            PendingChange::DeleteCluster { cluster } => {
                AuditSubject::cluster(*cluster).with_text("delete the cluster")
            }
            PendingChange::ShortenDelay { delay_ms } => {
                AuditSubject::text(&format!("wait {delay_ms} ms and no longer"))
            }
            PendingChange::SetPolicies { .. } | PendingChange::SetLabels { .. } => {
                AuditSubject::default()
            }
        },
    }

    /// Approves or cancels a pending change.
    DecideChange(DecideChange) {
        wire: message commands::WireDecideChange = 69,
        name: "decide_act",
        level: Level::new(2),
        audit: always(if command.approve { "approve-act" } else { "cancel-act" }),
        subject: AuditSubject::text(&format!("act {}", command.change_id)),
    }

    /// Executes a pending change that is due. Proposed by the leader.
    PerformChange(PerformChange) {
        wire: uint64 u64 = 70,
        name: "perform_act",
        level: Level::new(2),
        audit: always("perform-act"),
        subject: AuditSubject::text(&format!("act {}", command.change_id)),
    }

    /// Increases the delay for pending changes.
    SetChangeDelay(SetChangeDelay) {
        wire: message retention::WireSetDelay = 71,
        name: "set_act_delay",
        level: Level::new(2),
        audit: always("set-act-delay"),
        subject: AuditSubject::text(&format!("wait {} ms", command.delay_ms)),
    }

    /// Protects a backup from deletion until a date.
    HoldBackup(HoldBackup) {
        wire: message commands::WireHold = 110,
        name: "hold_point",
        level: Level::new(3),
        audit: always("hold-point"),
        subject: AuditSubject {
            sequence: Some(command.sequence),
            ..AuditSubject::cluster(command.cluster)
        }
        .with_text(&format!("until {} ms", command.until.as_millis())),
    }

    /// Sets the sender's own releasable hold on a backup, or releases it if the time is zero.
    SetReleasableHold(HoldBackup) {
        wire: message commands::WireHold = 230,
        name: "set_releasable_hold",
        level: AUTOMATION_LEVEL,
        audit: always(if command.until.as_millis() == 0 { "release-hold" } else { "hold-releasably" }),
        subject: AuditSubject {
            sequence: Some(command.sequence),
            ..AuditSubject::cluster(command.cluster)
        }
        .with_text(&match command.until.as_millis() {
            0 => String::new(),
            until => format!("until {until} ms, releasable"),
        }),
    }

    /// Replaces the retention policies. If a cluster would keep fewer backups, this creates a
    /// pending change.
    SetPolicies(SetPolicies) {
        wire: message retention::WirePolicies = 120,
        name: "set_policies",
        level: match command.policies.list.iter().all(|policy| policy.protection.is_empty()) {
            true => RETENTION_LEVEL,
            false => MANAGEMENT_LEVEL,
        },
        audit: always("apply-policy"),
        subject: {
            let policies = command.policies.list.iter();
            let policies = policies.map(|policy| {
                let rules = format!("{}{}", policy.keep, policy.protection);
                format!("{} ({})", policy.name, rules.trim_start_matches(", "))
            });
            AuditSubject::text(&retention_set(outcome, policies))
        },
    }

    /// Changes a cluster's labels. If the cluster would keep fewer backups, this creates a pending
    /// change.
    SetLabels(Box<SetLabels>) {
        wire: message retention::WireLabels = 121,
        name: "set_labels",
        level: RETENTION_LEVEL,
        audit: always("label-cluster"),
        subject: {
            let set = command.set.iter().map(|(key, value)| format!("{key}={value}"));
            let all = set.chain(command.remove.iter().map(|key| format!("{key}-")));
            AuditSubject::cluster(command.cluster).with_text(&retention_set(outcome, all))
        },
    }

    /// Prunes backups that no policy or hold keeps. Proposed by the leader.
    RemoveBackups(RemoveBackups) {
        wire: message retention::WireRemoveBackups = 122,
        name: "remove_points",
        level: if command.verified.is_empty() { RETENTION_LEVEL } else { PROTECTION_LEVEL },
        audit: always("remove-points"),
        subject: AuditSubject::cluster(command.cluster),
    }

    /// Records the version of a cluster's agent.
    RecordAgent(RecordAgent) {
        wire: message commands::WireRecordAgent = 123,
        name: "record_agent",
        level: PROTECTION_LEVEL,
        audit: if_refused("record-agent"),
        subject: AuditSubject::cluster(command.cluster),
    }

    /// Records the Kubernetes clusters that a cluster's agent backs up, so that drills refuse them.
    RecordClusterUids(RecordClusterUids) {
        wire: message commands::WireRecordClusterUids = 190,
        name: "record_cluster_uids",
        level: CLUSTER_UIDS_LEVEL,
        audit: if_refused("record-cluster-uids"),
        subject: AuditSubject::cluster(command.cluster),
    }

    /// Sets the receivers for which notification events are queued. Proposed by the leader.
    SetReceivers(SetReceivers) {
        wire: message notifications::WireSetReceivers = 193,
        name: "set_receivers",
        level: NOTIFICATIONS_LEVEL,
        audit: if_refused("set-receivers"),
        subject: AuditSubject::default(),
    }

    /// Queues an event for each verdict that differs from the recorded one. Proposed by the leader.
    RecordVerdicts(RecordVerdicts) {
        wire: message notifications::WireRecordVerdicts = 194,
        name: "record_verdicts",
        level: match command.verdicts.iter().all(|verdict| verdict.reasons.is_empty()) {
            true => NOTIFICATIONS_LEVEL,
            false => LOSS_LEVEL,
        },
        audit: if_refused("record-verdicts"),
        subject: AuditSubject::default(),
    }

    /// Advances a receiver's position in the queue. Proposed by the leader.
    RecordDelivery(RecordDelivery) {
        wire: message notifications::WireRecordDelivery = 195,
        name: "record_delivery",
        level: NOTIFICATIONS_LEVEL,
        audit: if_refused("record-delivery"),
        subject: AuditSubject::default(),
    }

    /// Records the schedules that a cluster's agent follows.
    RecordSchedules(RecordSchedules) {
        wire: message tasks::WireRecordSchedules = 130,
        name: "record_schedules",
        level: MANAGEMENT_LEVEL,
        audit: if_refused("record-schedules"),
        subject: AuditSubject::cluster(command.cluster),
    }

    /// Asks the agents of the selected clusters for a backup or a drill.
    CreateTask(CreateTask) {
        wire: message tasks::WireCreateTask = 131,
        name: "create_task",
        level: MANAGEMENT_LEVEL,
        audit: always("create-task"),
        subject: match command.clusters.as_slice() {
            [cluster] => AuditSubject::cluster(*cluster),
            _ => AuditSubject::default(),
        },
    }

    /// Starts, renews or fails an agent's run of a task.
    UpdateTask(UpdateTask) {
        wire: message tasks::WireUpdateTask = 132,
        name: "update_task",
        level: MANAGEMENT_LEVEL,
        audit: if command.error.is_empty() { if_refused("start-task") } else { always("fail-task") },
        subject: AuditSubject::cluster(command.cluster)
            .with_text(format!("task {} {}", command.task, command.error).trim_end()),
    }

    /// Cancels the runs of a task that have not started.
    CancelTask(TaskRef) {
        wire: message tasks::WireTaskRef = 133,
        name: "cancel_task",
        level: MANAGEMENT_LEVEL,
        audit: always("cancel-task"),
        subject: AuditSubject::text(&format!("task {}", command.task)),
    }

    /// Ends the runs of a task whose agents have been offline for too long. Proposed by the leader.
    ExpireTask(TaskRef) {
        wire: message tasks::WireTaskRef = 134,
        name: "expire_task",
        level: MANAGEMENT_LEVEL,
        audit: always("expire-task"),
        subject: AuditSubject::text(&format!("task {}", command.task)),
    }

    /// Records the signed result of a drill.
    RecordDrill(Box<RecordDrill>) {
        wire: message tasks::WireRecordDrill = 135,
        name: "record_drill",
        level: MANAGEMENT_LEVEL,
        audit: always("record-drill"),
        subject: {
            let result = &command.result;
            let verdict = if result.has_passed() { "passed" } else { &result.error };
            let (depth, items, ms) = (result.depth.as_str(), result.items, result.duration_ms);
            AuditSubject { sequence: Some(result.sequence), ..AuditSubject::cluster(command.cluster) }
                .with_text(&format!("{depth}, {items} items, {ms} ms: {verdict}"))
        },
    }

    /// Stores the sender's public key, so that a signer can grant access to it.
    RegisterPersonalKey(RegisterPersonalKey) {
        wire: message access::WireRegisterPersonalKey = 140,
        name: "register_personal_key",
        level: ACCESS_LEVEL,
        audit: always("register-personal-key"),
        subject: AuditSubject::text(&format!("fingerprint {}", command.key.fingerprint())),
    }

    /// Appends a signed entry to the access log, or starts a new log.
    AppendAccessEntry(AppendAccessEntry) {
        wire: message access::WireAppendAccessEntry = 141,
        name: "append_access_entry",
        level: ACCESS_LEVEL,
        audit: always(command.action()),
        subject: AuditSubject::default(),
    }

    /// Stores an agent's key package, its acknowledgement of the access log, or both.
    PublishReadKeys(PublishReadKeys) {
        wire: message access::WirePublishReadKeys = 142,
        name: "publish_read_keys",
        level: ACCESS_LEVEL,
        audit: if_refused("publish-read-keys"),
        subject: AuditSubject::cluster(command.cluster),
    }

    /// Stores a user's key package for one reader.
    ShareReadKeys(ShareReadKeys) {
        wire: message access::WireShareReadKeys = 143,
        name: "share_read_keys",
        level: ACCESS_LEVEL,
        audit: always("share-read-keys"),
        subject: AuditSubject::cluster(command.cluster)
            .with_text(&format!("fingerprint {}", command.envelope.reader)),
    }

    /// Limits a user to the clusters that a label selector matches, or removes the limit.
    SetClusterLimit(SetClusterLimit) {
        wire: message access::WireSetClusterLimit = 144,
        name: "set_cluster_limit",
        level: ACCESS_LEVEL,
        audit: always("set-cluster-limit"),
        subject: AuditSubject::text(&match &command.limit {
            Some(limit) => format!("user {} limited to {limit}", command.user),
            None => format!("user {} unlimited", command.user),
        }),
    }
}

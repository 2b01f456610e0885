//! Why a command was refused. A refusal is an outcome, never an error of the state machine
//! (invariant R3): every node comes to the same one and the log goes on.

use std::fmt;

use crate::dropped::BundlePrefix;
use proto_types::{
    BundleId, ClusterId, Code, DekId, Epoch, FleetId, LeaseId, Level, LogIndex, NodeId, Sequence,
    SessionId,
};

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Nothing works before `InitFleet`.
    #[error("the fleet is not initialized: run `strongroom fleet init` first")]
    FleetMissing,
    /// The fleet is there already, and another one.
    #[error(
        "these coordinators already belong to fleet {name} ({fleet}): use empty data directories \
         for a new fleet"
    )]
    FleetExists {
        /// The fleet that is there.
        fleet: FleetId,
        /// Its name.
        name: String,
    },
    /// A field of the command breaks its rule.
    #[error("invalid {field}: {}", field.rule())]
    InvalidField {
        /// Which.
        field: Field,
    },
    /// A bound is reached.
    #[error("{limit} would be {have}, but the limit is {max}: {}", limit.remedy())]
    LimitReached {
        /// Which.
        limit: Limit,
        /// How many it would be.
        have: u64,
        /// How many it may be.
        max: u64,
    },
    /// The cluster id is taken by a cluster with other properties.
    #[error(
        "cluster ID {cluster} is already registered with different properties: generate a new ID"
    )]
    ClusterExists {
        /// The id.
        cluster: ClusterId,
    },
    /// The name is taken.
    #[error("the name {name} already belongs to cluster {cluster}: choose another name")]
    ClusterNameTaken {
        /// The name.
        name: String,
        /// Whose it is.
        cluster: ClusterId,
    },
    /// The Kubernetes cluster is registered already.
    #[error(
        "the Kubernetes cluster with kube-system UID {uid} is already registered as cluster \
         {cluster}: enroll the agent under that cluster's name"
    )]
    KubeSystemUidTaken {
        /// The UID.
        uid: String,
        /// As which cluster.
        cluster: ClusterId,
    },
    /// No such cluster.
    #[error("cluster {cluster} is not registered: register it, or check the ID")]
    ClusterUnknown {
        /// The id.
        cluster: ClusterId,
    },
    /// No such recovery point.
    #[error(
        "cluster {cluster} has no backup {sequence}: run `strongroom backup list` to see its \
         backups"
    )]
    PointUnknown {
        /// Whose.
        cluster: ClusterId,
        /// Which.
        sequence: Sequence,
    },
    /// Another agent is active (E1), or this one never acquired an epoch.
    #[error(
        "this agent can no longer commit backups of cluster {cluster}: another agent is active \
         (it has epoch {current}, and this one has epoch {offered}); stop one of them"
    )]
    StaleEpoch {
        /// Whose.
        cluster: ClusterId,
        /// The epoch in the command.
        offered: Epoch,
        /// The epoch that may commit.
        current: Epoch,
    },
    /// The point does not follow the cluster's head.
    #[error(
        "backup {offered} of cluster {cluster} is not based on the cluster's newest backup, \
         {head}: fetch the newest backup, then back up again"
    )]
    StaleHead {
        /// Whose.
        cluster: ClusterId,
        /// The new point that was offered.
        offered: Sequence,
        /// The head.
        head: Sequence,
    },
    /// The parent that was named is the head's number, but not its manifest.
    #[error(
        "the new backup of cluster {cluster} is based on a copy of backup {head} that differs \
         from the committed one: fetch that backup again, and find out which coordinator served \
         the wrong copy"
    )]
    ParentManifestDiffers {
        /// Whose.
        cluster: ClusterId,
        /// The head.
        head: Sequence,
    },
    /// The lease is over or never was.
    #[error("the upload or download has expired or does not exist (lease {lease}): start it again")]
    LeaseGone {
        /// The lease.
        lease: LeaseId,
    },
    /// The lease id is taken.
    #[error(
        "cannot start the upload or download, because another one already uses its lease ID \
         ({lease}): retry with a new random ID"
    )]
    LeaseExists {
        /// The lease.
        lease: LeaseId,
    },
    /// The lease belongs to another upload.
    #[error(
        "the upload (lease {lease}) was started for another cluster, agent instance or parent \
         backup: start a new upload"
    )]
    LeaseOfAnother {
        /// The lease.
        lease: LeaseId,
    },
    /// A commit of new content without an upload lease.
    #[error(
        "cannot commit a backup with new content without an upload lease: start an upload first"
    )]
    LeaseRequired,
    /// A commit that carries its bundles, where they cannot come by the log now.
    #[error(
        "a commit request cannot contain the backup's data while coordinators are being added or \
         removed, or while bundles are stored in a bucket: upload this backup's bundles first, \
         then commit"
    )]
    UploadFirst,
    /// The session's result is not kept any more, so that nobody can tell if it is a repeat.
    #[error(
        "the result of request {number} in session {session} is no longer cached, or the session \
         has expired: check whether the request took effect, then continue in a new session"
    )]
    SessionExpired {
        /// The session.
        session: SessionId,
        /// The request's number.
        number: u64,
    },
    /// A statement that nothing changed, where there is nothing before.
    #[error(
        "the first backup of cluster {cluster} cannot be marked as unchanged: send a full manifest"
    )]
    FirstPointUnchanged {
        /// Whose.
        cluster: ClusterId,
    },
    /// The signature of an unchanged point does not fit (K3).
    #[error(
        "backup {sequence} of cluster {cluster} is marked as unchanged, but its signature does \
         not match the cluster's newest backup: sign it again with the cluster's signing key"
    )]
    BadStatement {
        /// Whose.
        cluster: ClusterId,
        /// Which.
        sequence: Sequence,
    },
    /// A header that cannot be read or is not signed by the cluster (K3).
    #[error("invalid header in bundle {bundle}: {problem}")]
    HeaderRefused {
        /// The bundle.
        bundle: BundleId,
        /// What is wrong.
        problem: HeaderProblem,
    },
    /// A signed header that says something else than the commit (K3).
    #[error(
        "the {field} in the header of bundle {bundle} does not match this commit: create the \
         bundle again for this backup"
    )]
    HeaderMismatch {
        /// The bundle.
        bundle: BundleId,
        /// Which field.
        field: HeaderField,
    },
    /// A bundle is named twice, or is kept already.
    #[error("duplicate bundle {bundle}: list each added or dropped bundle only once")]
    BundleRepeated {
        /// The bundle.
        bundle: BundleId,
    },
    /// A dropped bundle that the parent does not need.
    #[error(
        "cannot drop the bundle with prefix {prefix}: the prefix must match exactly one bundle of \
         the parent backup"
    )]
    DroppedUnknown {
        /// How its id begins.
        prefix: BundlePrefix,
    },
    /// A bundle of the point that is neither added nor inherited.
    #[error(
        "the backup is missing its {role} (bundle {bundle}): upload the bundle, or keep it from \
         the parent backup"
    )]
    RoleMissing {
        /// What it is for.
        role: Role,
        /// The bundle; zero when none was named.
        bundle: BundleId,
    },
    /// A bundle in a role that it cannot play.
    #[error("bundle {bundle} cannot be the backup's {role}: {}", role.rule())]
    RoleWrong {
        /// What it should be for.
        role: Role,
        /// The bundle.
        bundle: BundleId,
    },
    /// A manifest, key bundle or wraps that nothing in the point refers to.
    #[error(
        "bundle {bundle} is not used by the backup: remove it from the backup's list of bundles"
    )]
    Surplus {
        /// The bundle.
        bundle: BundleId,
    },
    /// The key bundle lacks keys (B4).
    #[error(
        "key bundle {key_bundle} lacks {missing} keys that the backup's bundles are encrypted \
         with, starting with {first}: commit a key bundle that contains all keys"
    )]
    KeysMissing {
        /// The key bundle.
        key_bundle: BundleId,
        /// How many it lacks.
        missing: u64,
        /// One of them.
        first: DekId,
    },
    /// A needed bundle is not on a majority (B1).
    #[error(
        "bundle {bundle} is stored on only {have} of the {need} coordinators needed for a quorum: \
         upload it again, or wait for it to be repaired"
    )]
    BundleNotDurable {
        /// The bundle.
        bundle: BundleId,
        /// Voters that have it.
        have: u64,
        /// Voters that must have it.
        need: u64,
    },
    /// No such coordinator was admitted.
    #[error(
        "unknown coordinator {node}: add it first, or check the ID with `strongroom node list`"
    )]
    NodeUnknown {
        /// The node.
        node: NodeId,
    },
    /// A removed coordinator does not come back.
    #[error(
        "coordinator {node} was removed from the fleet, and its ID cannot be reused: add it as a \
         new coordinator"
    )]
    NodeWasRemoved {
        /// The node.
        node: NodeId,
    },
    /// The name is taken.
    #[error("the name {name} already belongs to coordinator {node}: choose another name")]
    NodeNameTaken {
        /// The name.
        name: String,
        /// Whose it is.
        node: NodeId,
    },
    /// A voter cannot be taken away just so.
    #[error(
        "coordinator {node} is a voting member, or is about to become one: remove it with \
         `strongroom node remove` first"
    )]
    NodeVotes {
        /// The node.
        node: NodeId,
    },
    /// Another change of voters is not over.
    #[error(
        "another membership change is in progress (a coordinator is being added or removed): wait \
         until `strongroom node list` shows that it has finished"
    )]
    ChangeUnderWay,
    /// More than one voter at once, or none left.
    #[error(
        "a membership change must add or remove exactly one voting coordinator, and cannot remove \
         the last voter"
    )]
    ChangeNotOneStep,
    /// There is nothing to seal or to end.
    #[error("no matching membership change is in progress: start one first")]
    NoChange,
    /// A snapshot that this fleet cannot take.
    #[error("cannot restore the snapshot: {problem}; {}", problem.remedy())]
    RestoreRefused {
        /// Why.
        problem: RestoreProblem,
    },
    /// Another snapshot is being restored.
    #[error(
        "another snapshot is being restored ({restore}): wait for it to finish, or cancel it with \
         `strongroom snapshot restore --abandon`"
    )]
    RestoreUnderWay {
        /// Its name.
        restore: LeaseId,
    },
    /// The fleet was restored since the agent's session began.
    #[error(
        "the agent session of cluster {cluster} expired when the fleet was restored from a \
         snapshot: open a new session"
    )]
    SessionEnded {
        /// Whose.
        cluster: ClusterId,
    },
    /// A forced recovery of a node that does not vote alone.
    #[error(
        "cannot force a recovery because coordinator {node} is not the only voter: remove the \
         other coordinators with `strongroom node remove`"
    )]
    NotTheOnlyVoter {
        /// The node.
        node: NodeId,
    },
    /// The address is taken.
    #[error(
        "the address {address} already belongs to coordinator {node}: choose another address, or \
         change that coordinator's address first"
    )]
    NodeAddressTaken {
        /// The address.
        address: String,
        /// Whose it is.
        node: NodeId,
    },
    /// Not every bundle is where they are to be.
    #[error(
        "the bundle migration is not finished ({missing} remaining): wait, and check `strongroom \
         fleet bundles status`"
    )]
    HomeNotReady {
        /// How many.
        missing: u64,
    },
    /// The move that was meant is not the one under way.
    #[error(
        "another request changed the bundle storage location at the same time: check `strongroom \
         fleet bundles status` again"
    )]
    HomeChanged,
    /// Nothing goes to a bucket.
    #[error(
        "this fleet stores bundles on the coordinators' disks, not in a bucket: upload them to a \
         coordinator"
    )]
    BundlesOnDisks,
    /// An object that nobody announced.
    #[error(
        "the coordinators have no record that this upload put bundle {bundle} in the bucket: \
         upload it again"
    )]
    ObjectUnknown {
        /// The bundle.
        bundle: BundleId,
    },
    /// A token that is used, over, or never was: nobody is told which.
    #[error("the join token is not valid: create a new one with `strongroom node token`")]
    JoinTokenRefused,
    /// The fleet has another certificate authority.
    #[error("the fleet already has a different CA: initialize a new fleet to use a new CA")]
    AuthorityExists,
    /// Certificates of this fleet come from elsewhere.
    #[error(
        "the fleet has no built-in CA: issue the coordinators' certificates manually, and add the \
         coordinators with `strongroom node add`"
    )]
    AuthorityMissing,
    /// A coordinator with an older program could not apply it.
    #[error(
        "some coordinators are too old for this operation (it needs feature level {needed}, and \
         the fleet is at level {active}): upgrade every coordinator; `strongroom status` shows \
         which ones are outdated"
    )]
    LevelTooLow {
        /// What it needs.
        needed: Level,
        /// What the fleet has.
        active: Level,
    },
    /// Nothing ends by time.
    #[error(
        "time is frozen for expiry and pruning because the coordinators' clocks jumped: correct \
         the clocks, then run `strongroom fleet confirm-time`"
    )]
    TimeFrozen,
    /// A command about keys.
    #[error("{problem}: {}", problem.remedy())]
    KeysRefused {
        /// Why.
        problem: KeysProblem,
    },
    /// The enrolment token is unknown, over, used up or withdrawn, which nobody is told apart.
    #[error("the token is not valid: ask an admin for a new one")]
    EnrolTokenRefused,
    /// The cluster is known by another signing key.
    #[error(
        "cluster {cluster} is registered with a different signing key: enroll with the directory \
         that contains its keys, or recover them with `strongroom key recover`"
    )]
    SigningKeyDiffers {
        /// The cluster.
        cluster: ClusterId,
    },
    /// The certificate was revoked, or another one has taken its place.
    #[error("the certificate was revoked or replaced: enroll again with a new token")]
    CertificateVoid,
    /// Nobody revokes what he acts with.
    #[error("you cannot revoke your own certificate: ask another admin")]
    OwnCertificate,
    /// Somebody of that name is enrolled.
    #[error("{name} is already enrolled: pass --again to replace its certificate")]
    AlreadyEnrolled {
        /// The name.
        name: String,
    },
    /// Nobody of that name is enrolled.
    #[error("{name} is not enrolled: omit --again, or correct the name")]
    NotEnrolled {
        /// The name.
        name: String,
    },
    /// No agent waits under this id.
    #[error(
        "no agent is waiting for approval as {cluster}: run `strongroom cluster pending` to list \
         waiting agents"
    )]
    NobodyWaits {
        /// The id.
        cluster: ClusterId,
    },
    /// No act of this number waits.
    #[error(
        "pending change {act} does not exist: run `strongroom pending list` to list pending \
         changes"
    )]
    ActUnknown {
        /// Its number.
        act: LogIndex,
    },
    /// One admin alone cannot do this.
    #[error(
        "this change must be requested by one admin and approved by another: ask another admin"
    )]
    SecondAdminNeeded,
    /// The act has to wait longer.
    #[error(
        "pending change {act} is not due: it needs another admin's approval, and then its delay \
         must pass"
    )]
    ActNotDue {
        /// Its number.
        act: LogIndex,
    },
    /// Something that would go is in use.
    #[error(
        "pending change {act} is blocked because a backup that it would delete is being read: it \
         is retried automatically"
    )]
    ActBlocked {
        /// Its number.
        act: LogIndex,
    },
    /// Nobody deletes what is held.
    #[error(
        "backups of this cluster are protected from deletion by a hold: `strongroom backup holds` \
         shows when each hold expires, or which finding to clear"
    )]
    HoldStands,
}

impl Refusal {
    /// Whether it is about the request's session, so that the command was not looked at.
    pub(crate) const fn is_of_session(&self) -> bool {
        matches!(
            self,
            Self::SessionExpired { .. }
                | Self::LimitReached { limit: Limit::Sessions, .. }
                | Self::InvalidField { field: Field::RequestNumber }
        )
    }

    /// The stable code.
    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::FleetMissing => Code::Unavailable,
            Self::FleetExists { .. } => Code::WrongFleet,
            Self::InvalidField { .. }
            | Self::FirstPointUnchanged { .. }
            | Self::LeaseRequired
            | Self::BundleRepeated { .. }
            | Self::DroppedUnknown { .. }
            | Self::Surplus { .. } => Code::InvalidArgument,
            Self::UploadFirst => Code::UploadFirst,
            Self::LimitReached { limit, .. } => limit.code(),
            Self::ClusterExists { .. }
            | Self::ClusterNameTaken { .. }
            | Self::KubeSystemUidTaken { .. }
            | Self::LeaseExists { .. } => Code::AlreadyExists,
            Self::ClusterUnknown { .. } => Code::ClusterNotFound,
            Self::PointUnknown { .. } => Code::PointNotFound,
            Self::StaleEpoch { .. } => Code::StaleEpoch,
            Self::StaleHead { .. } => Code::StaleHead,
            Self::ParentManifestDiffers { .. } => Code::StaleHead,
            Self::LeaseGone { .. } | Self::LeaseOfAnother { .. } => Code::LeaseGone,
            Self::SessionExpired { .. } => Code::SessionExpired,
            Self::BadStatement { .. } => Code::BadSignature,
            Self::HeaderRefused { problem, .. } => problem.code(),
            Self::HeaderMismatch { field, .. } => field.code(),
            Self::RoleMissing { role, .. } | Self::RoleWrong { role, .. } => role.code(),
            Self::KeysMissing { .. } => Code::KeyBundleIncomplete,
            Self::BundleNotDurable { .. } => Code::BundleNotDurable,
            Self::NodeUnknown { .. } | Self::ChangeNotOneStep => Code::InvalidArgument,
            Self::NodeNameTaken { .. } | Self::NodeAddressTaken { .. } => Code::AlreadyExists,
            Self::NodeWasRemoved { .. }
            | Self::NodeVotes { .. }
            | Self::ChangeUnderWay
            | Self::AuthorityExists
            | Self::AuthorityMissing
            | Self::NoChange
            | Self::RestoreUnderWay { .. }
            | Self::HomeNotReady { .. }
            | Self::HomeChanged
            | Self::BundlesOnDisks => Code::Conflict,
            Self::RestoreRefused { problem } => problem.code(),
            Self::SessionEnded { .. } => Code::SessionExpired,
            Self::NotTheOnlyVoter { .. } => Code::Conflict,
            Self::ObjectUnknown { .. } => Code::BundleNotDurable,
            Self::JoinTokenRefused => Code::PermissionDenied,
            Self::LevelTooLow { .. } => Code::LevelTooLow,
            Self::TimeFrozen => Code::TimeFrozen,
            Self::KeysRefused { problem } => problem.code(),
            Self::EnrolTokenRefused => Code::PermissionDenied,
            Self::SigningKeyDiffers { .. } => Code::WrongKey,
            Self::CertificateVoid => Code::Unauthenticated,
            Self::OwnCertificate
            | Self::ActNotDue { .. }
            | Self::ActBlocked { .. }
            | Self::HoldStands => Code::Conflict,
            Self::SecondAdminNeeded => Code::PermissionDenied,
            Self::AlreadyEnrolled { .. } => Code::AlreadyExists,
            Self::NotEnrolled { .. } | Self::NobodyWaits { .. } | Self::ActUnknown { .. } => {
                Code::NothingMatches
            }
        }
    }
}

/// Numbered words, so that the codec and the texts cannot drift apart. Numbers are never reused.
macro_rules! words {
    (
        $(#[$doc:meta])* $name:ident {
            $( $(#[$vdoc:meta])* $variant:ident = $tag:literal, $text:literal, $rule:literal, $code:ident; )*
        }
        second $second:ident: $(#[$sdoc:meta])*
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name { $( $(#[$vdoc])* $variant, )* }

        impl $name {
            /// All of them, for tests and documentation.
            pub const ALL: &'static [Self] = &[ $( Self::$variant, )* ];
            /// The number in encoded outcomes.
            #[must_use]
            pub(crate) const fn to_tag(self) -> u32 {
                match self { $( Self::$variant => $tag, )* }
            }
            /// The word of a number.
            #[must_use]
            pub(crate) const fn from_tag(tag: u32) -> Option<Self> {
                match tag { $( $tag => Some(Self::$variant), )* _ => None }
            }
            $(#[$sdoc])*
            #[must_use]
            pub const fn $second(self) -> &'static str {
                match self { $( Self::$variant => $rule, )* }
            }
            /// The stable code of a refusal for this.
            #[must_use]
            pub const fn code(self) -> Code {
                match self { $( Self::$variant => Code::$code, )* }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $( Self::$variant => $text, )* })
            }
        }
    };
}

words! {
    /// Fields of commands that have a rule of their own.
    Field {
        /// Of a fleet.
        FleetName = 1, "fleet name", "use 1 to 63 lower-case letters, digits and hyphens", InvalidArgument;
        /// Of a cluster.
        ClusterName = 2, "cluster name", "use 1 to 63 lower-case letters, digits and hyphens", InvalidArgument;
        /// Labels of a cluster.
        Labels = 3, "labels", "use at most 32 labels, with non-empty keys and 2048 bytes in total", InvalidArgument;
        /// UID of a namespace.
        KubeSystemUid = 4, "kube-system UID", "use 1 to 64 letters, digits and hyphens", InvalidArgument;
        /// Public key of a cluster or fleet.
        PublicKey = 5, "public key", "the key is all zeros; send a valid key", InvalidArgument;
        /// Time to live of a lease.
        Ttl = 6, "lease TTL", "use at least 1 ms, and at most one day for an upload or one week for a read", InvalidArgument;
        /// Number of a request in its session.
        RequestNumber = 7, "request number", "numbers start at 1", InvalidArgument;
        /// Number of a point.
        Sequence = 8, "backup sequence number", "numbers start at 1", InvalidArgument;
        /// Proofs of a point.
        Proofs = 9, "list of source statuses", "list each source once, with a name of 1 to 32 lower-case letters, digits and hyphens, and a reason of at most 200 bytes", InvalidArgument;
        /// Holders of a bundle, or of several.
        Holders = 10, "list of replicas", "list each coordinator or bundle once, as either present or absent", InvalidArgument;
        /// Kind of a finding.
        FindingKind = 11, "finding kind", "use 1 to 64 lower-case letters, digits and hyphens", InvalidArgument;
        /// Subject of a finding.
        FindingSubject = 12, "finding subject", "use at most 256 bytes without control characters", InvalidArgument;
        /// Message or remedy of a finding.
        FindingText = 13, "finding text", "use 1 to 1024 bytes each for the message and the remedy", InvalidArgument;
        /// Size of a bundle.
        BundleSize = 14, "bundle size", "send the length of the stored file", InvalidArgument;
        /// Of a coordinator.
        NodeName = 15, "coordinator name", "use 1 to 63 lower-case letters, digits and hyphens", InvalidArgument;
        /// Of a coordinator.
        NodeAddress = 16, "coordinator address", "use the HOST:PORT at which other hosts reach it", InvalidArgument;
        /// Of a restored state.
        RestoreSize = 24, "size of the restored state", "use 1 byte to 4 GiB", InvalidArgument;
        /// Of a restored state.
        RestorePiece = 25, "chunk of the restored state", "send chunks of 1 to 12288 bytes in order, up to the declared size", InvalidArgument;
        /// Record of a snapshot.
        Snapshot = 32, "snapshot record", "set the target, the name and either a digest or an error, each within its length limit", InvalidArgument;
        /// Certificate or sealed key of the fleet's root.
        Authority = 40, "fleet CA", "send the certificate and encrypted key that `fleet init` created", InvalidArgument;
        /// Time to live of a join token.
        JoinTtl = 41, "token TTL", "use a duration from one second to one day", InvalidArgument;
        /// Bytes of a bundle in a commit.
        Carried = 70, "inline bundle", "the file must match its digest and length; send either all or none of a backup's bundles inline, without a lease or replicas", InvalidArgument;
        /// An act to record.
        Act = 48, "audit event", "set the actor, an action of lower-case letters and hyphens, and an error code if the request was refused", InvalidArgument;
        /// Which key an operator wants changed, or an agent changed.
        KeyOrder = 59, "key rotation request", "select the cluster key or the data key, and refer only to requests that exist", InvalidArgument;
        /// Number of a share, of how many.
        Share = 60, "share number, threshold or total", "send the values that the share contains", InvalidArgument;
        /// Time to live of an enrolment token.
        EnrolTtl = 49, "token TTL", "use a duration from one second to 92 days", InvalidArgument;
        /// Of an operator.
        OperatorName = 50, "user name", "use 1 to 63 lower-case letters, digits and hyphens", InvalidArgument;
        /// Agents that a token may enrol.
        EnrolCount = 51, "number of agents for the token", "use 1 to 10000, or 1 if the token is for a named cluster or user", InvalidArgument;
        /// How long acts wait that need a second admin.
        ActDelay = 52, "delay for pending changes", "use at most 92 days, and at least one day if `pending delay --floor` is set; a shorter delay than the current one must be requested as a pending change", InvalidArgument;
        /// When a hold ends.
        HoldUntil = 110, "hold expiry", "use a time within the next ten years", InvalidArgument;
        /// The version number of an agent.
        AgentVersion = 123, "agent version", "use 1 to 64 printable ASCII characters", InvalidArgument;
        /// Policies of a fleet.
        Policies = 120, "set of policies", "run `strongroom policy check` for details", InvalidArgument;
        /// An act that is asked for by a command of its own.
        RetentionAct = 121, "pending change", "set the policies or labels directly; a pending change is created if one is needed", InvalidArgument;
    }
    second rule: /** What a valid one looks like. */
}

words! {
    /// Bounds on how much there may be.
    Limit {
        /// Upload leases of a cluster.
        Uploads = 1, "the number of open uploads for the cluster", "finish one, or wait until they expire", ResourceExhausted;
        /// Read leases of a cluster.
        Reads = 2, "the number of open reads for the cluster", "finish one, or wait until they expire", ResourceExhausted;
        /// Sessions.
        Sessions = 3, "the number of client sessions", "reuse sessions, or wait until some expire", ResourceExhausted;
        /// Config bundles that a point needs.
        ConfigBundles = 4, "the number of config bundles in the backup", "take a full backup with `strongroom backup now --full`", TooLarge;
        /// Bundles added by a commit.
        Added = 5, "the number of bundles the commit adds", "use fewer, larger bundles", TooLarge;
        /// Bundles dropped by a commit.
        Dropped = 6, "the number of bundles the commit drops", "drop the rest with the next backup", TooLarge;
        /// Bytes of a commit.
        CommitBytes = 7, "the size of the commit in bytes", "drop fewer bundles at once", TooLarge;
        /// Sources of a point.
        Proofs = 8, "the number of sources in the backup", "use fewer sources", TooLarge;
        /// Holders named for a bundle.
        Holders = 9, "the number of replicas of a bundle", "list only voters", TooLarge;
        /// Bundles in a report of holders.
        RecordedHolders = 10, "the number of bundles in one report", "send several reports", TooLarge;
        /// Leases or sessions in an expiry.
        Expired = 11, "the number of IDs in one expiry command", "send several commands", TooLarge;
        /// Findings of one scope.
        Findings = 12, "the number of findings for one cluster, one coordinator or the fleet", "clear some first", LimitReached;
        /// Nodes of the fleet.
        Nodes = 13, "the number of coordinators", "remove one first", LimitReached;
        /// Coordinators that a restored snapshot names.
        RestoreNodes = 22, "the number of coordinators in the snapshot", "check that the snapshot is valid", TooLarge;
        /// Voters.
        Voters = 14, "the number of voters", "remove a coordinator first; more voters slow down every write and add little safety", LimitReached;
        /// Objects of one upload.
        Objects = 23, "the number of objects in the upload", "start a new upload", TooLarge;
        /// Bytes of the bundles that a commit carries.
        Carried = 70, "the size of the commit's inline bundles in bytes", "upload them first", TooLarge;
        /// Join tokens.
        JoinTokens = 40, "the number of join tokens", "wait until some expire", LimitReached;
        /// Enrolment tokens.
        EnrolTokens = 49, "the number of enrollment tokens", "wait until some expire", LimitReached;
        /// Agents that wait for approval.
        Waiting = 50, "the number of agents waiting for approval", "approve or reject some first", LimitReached;
        /// Acts that wait.
        ActsWaiting = 51, "the number of pending changes", "cancel some first", LimitReached;
        /// Runs of points in a removal.
        Removed = 120, "the number of backup ranges in one prune command", "send several commands", TooLarge;
        /// Points that are held.
        Holds = 110, "the number of held backups in this cluster", "hold fewer backups", LimitReached;
    }
    second remedy: /** What to do about it. */
}

words! {
    /// Why a snapshot cannot be restored.
    RestoreProblem {
        /// The fleet has clusters.
        NotEmpty = 1, "this fleet already has clusters, and a restore never overwrites them", "restore into an empty fleet", Conflict;
        /// Of another fleet.
        OtherFleet = 2, "it belongs to another fleet, and its contents are encrypted for that fleet", "initialize the coordinators with `strongroom fleet init --from-snapshot`", WrongFleet;
        /// The fleet has another name.
        OtherName = 3, "its fleet name differs from this fleet's", "check that it is the right snapshot, then pass --force", WrongFleet;
        /// Not all of it came.
        Incomplete = 4, "the upload of its state is incomplete", "send the remaining chunks", InvalidArgument;
        /// Its bytes are not those announced, or no state.
        Damaged = 5, "its state is damaged", "use another copy", Damaged;
        /// Of a newer program.
        Newer = 6, "its state was written by a newer version of strongroom", "upgrade the coordinators first", UnsupportedVersion;
        /// Sealed to another key.
        OtherRecoveryKey = 7, "its recovery key differs from this fleet's", "initialize the coordinators with the snapshot's recovery key", WrongFleet;
        /// Its agents and operators have certificates of another root.
        OtherAuthority = 8, "its agents and users trust a different CA than this fleet's", "initialize the coordinators with `strongroom fleet init --from-snapshot`", WrongFleet;
    }
    second remedy: /** What to do about it. */
}

words! {
    /// Why a command about keys was refused.
    KeysProblem {
        /// One at a time.
        RotationUnderWay = 1, "the previous recovery key is still in use", "finish that rotation first; `strongroom key status` shows what remains", Conflict;
        /// Anybody could offer a key.
        NotSignedByFormer = 2, "the new recovery key is not signed by the current one", "rotate with the shares of the fleet's current recovery key", BadSignature;
        /// Somebody reads one of the points.
        WrapsInUse = 3, "cannot re-encrypt these keys while a restore or an export is reading a backup that uses them", "try again when it has finished", Busy;
        /// No such key bundle.
        WrapsUnknown = 4, "no backup of the cluster uses this key bundle", "list the remaining key bundles again", InvalidArgument;
        /// Not everything is renewed.
        WrapsLeft = 5, "some key bundles are still encrypted with the previous recovery key", "re-encrypt them first; `strongroom key status` shows the affected clusters", Conflict;
        /// Another lineage was begun meanwhile.
        LineageNotNext = 6, "the cluster's keys were replaced after this request was prepared", "open a new session to get the cluster's current lineage", StaleHead;
        /// The agent does not hold the key.
        LineageNotSigned = 7, "the request to start a new key lineage has an invalid signature", "sign it with the new signing key", BadSignature;
        /// Not the key that waits.
        OtherSigningKey = 8, "the cluster's signing key does not match the given key", "compare the fingerprint with the output of `strongroom agent keys`", WrongKey;
        /// Of another recovery key.
        OtherRecoveryKey = 9, "the share does not belong to the fleet's recovery key", "pass a share and the recovery.pub of the fleet's recovery key", WrongKey;
        /// More than anybody needs.
        TooMany = 10, "the limit on key records has been reached", "this does not happen in normal use, so check the audit log for the cause", LimitReached;
        /// One at a time.
        AuthorityOverlaps = 110, "the previous CA is still trusted", "finish that rotation first; `strongroom fleet authority status` shows who still depends on it", Conflict;
        /// They would not reach each other.
        CoordinatorsLeft = 111, "a coordinator has no certificate from the new CA yet", "wait until it has one, or remove the coordinator if it is permanently down", Conflict;
        /// They would be let in no more.
        PartiesLeft = 112, "some agents or users have no certificate from the new CA yet", "check `strongroom fleet authority status`; any that have not migrated will need a new token", Conflict;
    }
    second remedy: /** What to do about it. */
}

words! {
    /// Why a header cannot be accepted at all.
    HeaderProblem {
        /// It cannot be read.
        Malformed = 1, "it cannot be parsed; create the bundle again", "malformed", Damaged;
        /// It is newer than the coordinators.
        Unsupported = 2, "its format or cipher suite is newer than these coordinators support; upgrade them first", "unsupported", UnsupportedVersion;
        /// The signature does not fit.
        BadSignature = 3, "its signature is invalid; sign it with the cluster's signing key", "bad_signature", BadSignature;
        /// Somebody else signed.
        WrongSigner = 4, "it is not signed by the cluster's registered signing key", "wrong_signer", BadSignature;
    }
    second as_str: /** The word for programs. */
}

words! {
    /// Fields of a signed header that a commit compares.
    HeaderField {
        /// The fleet it was sealed for.
        Fleet = 1, "fleet", "fleet", WrongFleet;
        /// The cluster it was sealed for.
        Cluster = 2, "cluster", "cluster", WrongCluster;
        /// The lineage of keys.
        Lineage = 3, "lineage", "lineage", StaleHead;
        /// The point it was sealed for.
        Sequence = 4, "sequence", "sequence", StaleHead;
        /// The agent's epoch.
        Epoch = 5, "epoch", "epoch", StaleEpoch;
        /// Length of the file.
        Bytes = 6, "length", "bytes", DigestMismatch;
        /// The manifest or key bundle before, or the key bundle that wraps open.
        Predecessor = 7, "predecessor", "predecessor", Rollback;
        /// The recovery key it is sealed to.
        RecoveryKey = 8, "recovery key", "recovery_key", WrongKey;
    }
    second as_str: /** The word for programs. */
}

words! {
    /// What a bundle is for in a point.
    Role {
        /// The manifest.
        Manifest = 1, "manifest", "it must be a manifest added by this commit", InvalidArgument;
        /// The full manifest under a delta.
        Base = 2, "base manifest", "it must be a full manifest of this cluster that the backup references", InvalidArgument;
        /// The key bundle.
        KeyBundle = 3, "key bundle", "it must be a key bundle of this cluster", KeyBundleIncomplete;
        /// The wraps.
        Wraps = 4, "wrapped keys", "they must be the wrapped keys of the backup's key bundle", KeyBundleIncomplete;
    }
    second rule: /** What a bundle in this role must be. */
}

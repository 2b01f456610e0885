//! The limits that `apply` enforces on commands.
//!
//! They keep a commit's Raft entry under 4 KiB and the state within a coordinator's memory.
//! Changing a released limit changes the outcomes of `apply`, and so requires a new request
//! version.

/// Maximum number of cached results per session. A retry of an older request is rejected.
pub const SESSION_RESULTS_MAX: usize = 64;
/// Idle time after which a session may be removed. It is far longer than any client retries a
/// request.
pub const SESSION_IDLE_MS: u64 = 24 * 60 * 60 * 1000;

/// Largest difference between two times that still count as agreeing (T1): five minutes.
pub const CLOCK_TOLERANCE_MS: u64 = 5 * 60 * 1000;
/// Maximum number of sessions. With one day of idle time, this allows a new client every 1.3
/// seconds.
pub const SESSIONS_MAX: usize = 65_536;

/// Maximum upload lease duration without a renewal: one day.
pub const UPLOAD_TTL_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// Maximum read lease duration without a renewal: one week, to allow for slow manual restores.
pub const READ_TTL_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;
/// Maximum number of upload leases per cluster. The active agent needs one. The rest allow for
/// unexpired leases of crashed agents.
pub const UPLOADS_PER_CLUSTER_MAX: usize = 8;
/// Maximum number of read leases per cluster.
pub const READS_PER_CLUSTER_MAX: usize = 64;

/// Maximum number of config bundles per backup. This is twice the count at which agents repack.
pub const CONFIG_BUNDLES_MAX: usize = 128;
/// Maximum number of bundles that a commit adds: five config bundles, a manifest, a key bundle and
/// a wrapped keys file.
pub const ADDED_MAX: usize = 8;
/// Maximum number of bundles that a commit drops, which equals the maximum that a backup can
/// require.
pub const DROPPED_MAX: usize = CONFIG_BUNDLES_MAX + 4;
/// Maximum number of holders that a commit lists for a bundle.
pub const HOLDERS_MAX: usize = 16;
/// Maximum number of sources per backup.
pub const SOURCE_STATUSES_MAX: usize = 16;
/// Maximum length of a source name.
pub const SOURCE_BYTES_MAX: usize = 32;
/// Maximum length of the reason for a source's backup status.
pub const REASON_BYTES_MAX: usize = 200;
/// Maximum size of a commit's log entry, as estimated by `CommitBackup::entry_bytes`.
pub const COMMIT_BYTES_MAX: u64 = 4096;
pub use proto_types::INLINE_BYTES_MAX;

/// Maximum number of labels per cluster.
pub const LABELS_MAX: usize = 32;
/// Maximum total length of a cluster's label keys and values.
pub const LABEL_BYTES_MAX: usize = 2048;
/// Maximum length of a `kube-system` namespace UID. Kubernetes UIDs have 36 bytes.
pub const KUBE_SYSTEM_UID_BYTES_MAX: usize = 64;
/// Maximum number of further `kube-system` UIDs of a cluster. The oldest is dropped.
pub const OTHER_UIDS_MAX: usize = 64;

/// Maximum number of present and absent bundle IDs in one `RecordHolders`, which is 3.5 KiB of IDs.
pub const RECORDED_HOLDERS_MAX: usize = 112;
/// Maximum number of objects that an upload announces: twice the number that its commit may add.
pub const OBJECTS_PER_UPLOAD_MAX: usize = 2 * ADDED_MAX;
/// Maximum length of a scheduled snapshot's target and name.
pub const SNAPSHOT_NAME_BYTES_MAX: usize = 512;
/// Maximum length of a scheduled snapshot's error message.
pub const SNAPSHOT_PROBLEM_BYTES_MAX: usize = 600;
/// Maximum number of leases or sessions in one expiry command, which is 2 KiB of IDs.
pub const EXPIRED_MAX: usize = 128;

/// Maximum number of admitted coordinators.
pub const NODES_MAX: usize = 32;
/// Maximum number of voting coordinators.
pub const VOTERS_MAX: usize = 15;
/// Maximum length of a coordinator's address: a 253-byte DNS name and a port.
pub const NODE_ADDRESS_BYTES_MAX: usize = 259;

/// Maximum size of one chunk of a restored state. With its tags, it fits in a log entry.
pub const RESTORE_PIECE_BYTES_MAX: usize = 12 << 10;
/// Maximum size of a restored state, enough for several million backups.
pub const RESTORE_BYTES_MAX: u64 = 4 << 30;
/// Maximum number of coordinators in a restored snapshot.
pub const RESTORE_NODES_MAX: usize = 256;
/// Highest generation that can be claimed, so that the numbers in object names cannot overflow.
pub const CLAIMED_GENERATION_MAX: u32 = 1_000_000;
/// Maximum size of the root CA certificate.
pub const AUTHORITY_CERTIFICATE_BYTES_MAX: usize = 2048;
/// Maximum size of the root CA's encrypted private key.
pub const AUTHORITY_KEY_BYTES_MAX: usize = 1024;
/// Maximum number of stored join tokens, used or not. It is far more than the coordinators that
/// join in an hour.
pub const JOIN_TOKENS_MAX: usize = 64;
/// Maximum lifetime of a join token: one day.
pub const JOIN_TOKEN_TTL_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Number of entries in a closed audit log segment. The state holds at most this many, at about 200
/// bytes each.
pub const AUDIT_SEGMENT_ENTRIES: usize = 1024;
/// Maximum size of an encoded audit entry, about twice the size of its text fields.
pub const AUDIT_ENTRY_BYTES_MAX: usize = 1024;
/// Maximum length of an audit action name.
pub const AUDIT_ACTION_BYTES_MAX: usize = 40;
/// Maximum length of an error code in the audit log.
pub const AUDIT_CODE_BYTES_MAX: usize = 40;
/// Maximum length of an audit subject's text. It fits a finding's kind and most of its subject.
pub const AUDIT_TEXT_BYTES_MAX: usize = 200;
/// Window in which rejections with the same actor, action and code are aggregated into one entry.
pub const AUDIT_REFUSAL_MS: u64 = 60_000;
/// Maximum number of rejection aggregates. When it is reached, the oldest is written immediately.
pub const AUDIT_PENDING_MAX: usize = 128;

/// Maximum number of findings per scope (a cluster, a node or the fleet).
pub const FINDINGS_PER_SCOPE_MAX: usize = 256;
/// Maximum length of a finding's kind.
pub const FINDING_KIND_BYTES_MAX: usize = 64;
/// Maximum length of a finding's subject.
pub const FINDING_SUBJECT_BYTES_MAX: usize = 256;
/// Maximum length of a finding's message, and of its remedy.
pub const FINDING_TEXT_BYTES_MAX: usize = 1024;
/// Maximum number of notification receivers.
pub const RECEIVERS_MAX: usize = 16;
/// Maximum length of a receiver's name.
pub const RECEIVER_NAME_BYTES_MAX: usize = 63;
/// Maximum number of queued notification events: enough for a finding and a verdict of 2,000
/// clusters to open and clear.
pub const NOTIFICATION_EVENTS_MAX: u64 = 10_000;
/// Maximum number of verdicts in one log entry.
pub const VERDICTS_PER_COMMAND_MAX: usize = 100;

/// Maximum number of stored enrollment tokens, used or not. This bounds the size of an enrollment
/// batch.
pub const ENROLL_TOKENS_MAX: usize = 4096;
/// Maximum lifetime of an enrollment token: 92 days.
pub const ENROLL_TOKEN_TTL_MS_MAX: u64 = 92 * 24 * 60 * 60 * 1000;
/// Maximum number of agents that one token can enroll.
pub const ENROLL_COUNT_MAX: u32 = 10_000;
/// Maximum number of pending enrollments, including rejected ones.
pub const PENDING_ENROLLMENTS_MAX: usize = 4096;
/// Time that an approved agent has to collect its certificate, even if its token expires sooner:
/// one week.
pub const ENROLL_APPROVED_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// Default delay for pending changes: three days.
pub const CHANGE_DELAY_MS: u64 = 72 * 60 * 60 * 1000;
/// Minimum delay for pending changes, if the fleet has enabled the minimum: one day.
pub const CHANGE_DELAY_FLOOR_MS: u64 = 24 * 60 * 60 * 1000;
/// Maximum delay for pending changes: 92 days.
pub const CHANGE_DELAY_MS_MAX: u64 = 92 * 24 * 60 * 60 * 1000;
/// Maximum number of pending changes.
pub const PENDING_CHANGES_MAX: usize = 64;

/// Maximum duration of a hold from its creation or extension: ten years. A mistyped hold cannot be
/// shortened.
pub const HOLD_MS_MAX: u64 = 10 * 366 * 24 * 60 * 60 * 1000;
/// Maximum number of holds per cluster.
pub const HOLDS_PER_CLUSTER_MAX: usize = 1024;
/// Maximum number of erasure records for deleted clusters.
pub const ERASURES_MAX: usize = 4096;

/// Maximum number of retention policies. With their selectors and time zone, they form one log
/// entry of at most 15 KiB.
pub const POLICIES_MAX: usize = 48;
/// Maximum length of a policy name, a policy file name and a time zone name.
pub const POLICY_TEXT_BYTES_MAX: usize = 63;
/// Maximum total size of all policy selectors, as measured by `Selector::bytes`.
pub const SELECTOR_BYTES_MAX: usize = 4096;
/// Maximum number of offset transitions in a time zone: two per year for eighty years, with
/// headroom for zones that have four.
pub const ZONE_CHANGES_MAX: usize = 400;
/// Maximum number of backup ranges in one prune command.
pub const REMOVED_RUNS_MAX: usize = 128;
/// Maximum number of backups that one log entry prunes. Commits are blocked while it is applied.
pub const REMOVED_BACKUPS_MAX: usize = 4096;
/// Maximum number of withdrawn pending changes that still keep backups.
pub const WITHDRAWN_MAX: usize = 64;
/// Maximum number of ranges of verified backups in one prune command.
pub const VERIFIED_RUNS_MAX: usize = 512;
/// Maximum number of backups that one command adds to a finding's holds. Below feature level 10, it
/// also limits their total.
pub const HELD_PER_FINDING_MAX: usize = 64;
/// Number of a cluster's significant losses, and of its routine ones, at which records are merged.
pub const LOSSES_MAX: usize = 64;
pub const ROUTINE_LOSSES_MAX: usize = 16;
/// How long a significant loss keeps its holds after its items have returned: 30 days.
pub const LOSS_HOLD_MS: u64 = 30 * 24 * 60 * 60 * 1000;
/// How long a routine loss keeps its holds: seven days.
pub const ROUTINE_LOSS_HOLD_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// Maximum size of a loss's encrypted scope.
pub const LOSS_SCOPE_BYTES_MAX: usize = 4096;
/// Maximum number of recorded reasons in one verdict.
pub const VERDICT_REASONS_MAX: usize = 64;
/// Maximum length of an agent's version number.
pub const AGENT_VERSION_BYTES_MAX: usize = 64;

/// Maximum length of a cron pattern, and of the name of its time zone.
pub const SCHEDULE_BYTES_MAX: usize = 63;
/// Maximum number of schedules that policies give one cluster: those of the active and pending files.
pub const SCHEDULES_MAX: usize = 2 * POLICIES_MAX;
/// Maximum number of tasks. The oldest ended tasks are dropped.
pub const TASKS_MAX: usize = 1000;
/// Maximum number of runs in all tasks.
pub const TASK_RUNS_MAX: usize = 20_000;
/// Maximum number of pending and running runs of one cluster.
pub const OPEN_RUNS_PER_CLUSTER_MAX: usize = 8;
/// Maximum number of clusters that a task selects by ID.
pub const TASK_CLUSTERS_NAMED_MAX: usize = 256;
/// The range of a task's TTL.
pub const TASK_TTL_MS: std::ops::RangeInclusive<u64> = 10_000..=24 * 60 * 60 * 1000;
/// The default TTL of a task.
pub const TASK_TTL_MS_DEFAULT: u64 = 5 * 60 * 1000;
/// Maximum number of drill records per cluster. The audit log has all of them.
pub const DRILLS_MAX: usize = 16;
/// Maximum size of the user certificate in a drill record.
pub const DRILL_CERTIFICATE_BYTES_MAX: usize = 4096;
/// Maximum size of the signature in a drill record.
pub const DRILL_SIGNATURE_BYTES_MAX: usize = 1024;
/// Maximum number of recorded backup gaps per cluster.
pub const BACKUP_GAPS_MAX: usize = 32;

/// Maximum number of entries in the access log. A reset starts a new log.
pub const ACCESS_ENTRIES_MAX: usize = 65_536;
/// Maximum number of users with a grant, and of envelopes in a key package.
pub const GRANTS_MAX: usize = 1024;
/// Maximum size of an encoded cluster set: the most leaves, each with a 63-byte name.
pub const CLUSTER_SET_BYTES_MAX: usize = 3 + proto_types::access::LEAVES_MAX * (16 + 32 + 2 + 63);
/// Maximum size of the log entry of any access command that `apply` accepts.
pub const ACCESS_COMMAND_BYTES_MAX: usize = 1 << 20;
/// Maximum size of an agent's acknowledgement.
pub const ACKNOWLEDGEMENT_BYTES_MAX: usize = 256;
/// Maximum size of the encrypted keys in a key package.
pub const PACKAGE_BYTES_MAX: usize = 256 << 10;
/// Maximum number of packages from a cluster's agent, which has one per key lineage.
pub const AGENT_PACKAGES_MAX: usize = 64;
/// Maximum number of users who share a cluster's keys with the same reader.
pub const SHARED_PACKAGES_MAX: usize = 16;
/// Maximum total size of the keys from a cluster's agent, and of those shared with one reader.
pub const PACKAGES_BYTES_MAX: usize = 1 << 20;
/// Maximum number of personal keys, and of cluster limits.
pub const USER_ROWS_MAX: usize = 16_384;
/// Maximum number of SSO users. It leaves half of [`USER_ROWS_MAX`] to other users.
pub const SSO_USERS_MAX: usize = 8192;
/// Maximum number of one SSO user's ID tokens that are remembered to prevent their replay.
pub const SSO_RECENT_LOGINS_MAX: usize = 16;
/// Maximum length of an SSO user's identity at the provider.
pub const SSO_IDENTITY_BYTES_MAX: usize = 100;
/// How long after its issue time an ID token is accepted: ten minutes, and one for clock skew.
pub const SSO_TOKEN_AGE_MS_MAX: u64 = 11 * 60 * 1000;
/// Maximum lifetime of an SSO user's certificate.
pub const SSO_LIFETIME_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// Maximum number of terms in a cluster limit.
pub const CLUSTER_LIMIT_TERMS_MAX: usize = 32;
/// Maximum length of a cluster limit's text.
pub const CLUSTER_LIMIT_BYTES_MAX: usize = 1024;

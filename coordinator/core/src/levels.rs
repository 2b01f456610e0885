//! Constants for the feature levels (versions of the replicated state) at which the rules of the
//! state machine change. They apply to logs and states from older releases, because a running fleet
//! is at [`Level::RUNNING`] or above.

use proto_types::Level;

/// From this feature level, backup rows are encoded independently of their parents, so backups can
/// be pruned.
pub const RETENTION_LEVEL: Level = Level::new(7);

/// From this level on, pruning requires verified backups, and open findings hold backups.
pub const PROTECTION_LEVEL: Level = Level::new(8);

/// From this level on, backups follow the clocks while log time is frozen, and wrong times can be
/// corrected.
pub(crate) const TIME_CORRECTION_LEVEL: Level = Level::new(9);

/// The feature level at which the catalog is written and snapshots protect pruned objects.
pub const CATALOG_LEVEL: Level = Level::new(8);

/// From this level on, reusable enrollment tokens can approve clusters automatically, and tokens can
/// be revoked.
pub(crate) const TOKEN_MANAGEMENT_LEVEL: Level = Level::new(8);

/// From this level on, replaced wrapped keys and previous recovery keys are tracked until a newer
/// coordinator snapshot exists.
pub(crate) const SNAPSHOT_KEYS_LEVEL: Level = Level::new(9);

/// From this level on, policies set schedules, RPOs and drills, and agents run tasks.
pub(crate) const MANAGEMENT_LEVEL: Level = Level::new(8);

/// From this level on, backup coverage excludes empty backups, and records cleared failures and gaps.
pub(crate) const VERDICT_LEVEL: Level = Level::new(9);

/// From this level on, the state has the access log, personal keys and cluster limits.
pub(crate) const ACCESS_LEVEL: Level = Level::new(8);

/// From this level on, a backup can have another number than the one that its cluster signed.
pub(crate) const RENUMBERING_LEVEL: Level = Level::new(9);

/// From this level on, a snapshot restore or a forced recovery requires a review of the grants.
pub(crate) const ACCESS_REVIEW_LEVEL: Level = Level::new(9);

/// From this level on, the catalog has a fleet record, and a restore claims the bucket.
pub const RECOVERY_LEVEL: Level = Level::new(9);

/// From this level on, users can log in through an OIDC provider, and their names are reserved.
pub(crate) const SSO_LEVEL: Level = Level::new(9);

/// From this level on, only the agent's drill of the newest backup counts for a policy.
pub(crate) const POLICY_DRILL_LEVEL: Level = Level::new(9);

/// From this level on, a cluster's row lists every `kube-system` UID that its agent has reported.
pub(crate) const CLUSTER_UIDS_LEVEL: Level = Level::new(9);

/// From this level on, the state records the bucket objects that cannot be read.
pub(crate) const UNREADABLE_LEVEL: Level = Level::new(9);

/// From this level on, a new key lineage holds the last backup of the previous one.
pub(crate) const LINEAGE_HOLD_LEVEL: Level = Level::new(9);

/// From this level on, approving a signing key makes the finding for its lineage informational.
pub(crate) const APPROVED_LINEAGE_LEVEL: Level = Level::new(9);

/// From this level on, the state queues events for the receivers of notifications.
pub(crate) const NOTIFICATIONS_LEVEL: Level = Level::new(9);

/// From this level on, the state remembers the warnings that a user has accepted.
pub(crate) const ACCEPTED_FINDINGS_LEVEL: Level = Level::new(9);

/// From this level on, each loss is a record of its own, and every material change is notified.
pub(crate) const LOSS_LEVEL: Level = Level::new(10);

/// From this level on, the leader extends Object Lock, and findings report the state of the catalog.
pub(crate) const BUCKET_CHECKS_LEVEL: Level = Level::new(10);

/// From this level on, a token records its creator and ends with that user's access, and findings
/// report grants that do not match their user.
pub(crate) const OFFBOARDING_LEVEL: Level = Level::new(10);

/// From this level on, clearing a loss releases only its own hold, and a routine loss that becomes
/// significant counts toward the limit of those.
pub(crate) const SEPARATE_HOLDS_LEVEL: Level = Level::new(11);

/// From this level on, the finding for a new key lineage stays critical if that lineage lacks data.
pub(crate) const LINEAGE_LOSS_LEVEL: Level = Level::new(11);

/// From this level on, a restored fleet refuses the certificates of users who enrolled after its
/// state was saved.
pub(crate) const LOST_ENROLLMENT_LEVEL: Level = Level::new(11);

/// From this level on, a snapshot restore keeps the objects in a bucket that it could not claim.
pub(crate) const KEPT_BUCKET_LEVEL: Level = Level::new(11);

/// From this level on, a cluster records the sequence numbers that it skipped after a recovery.
pub(crate) const SKIPPED_NUMBERS_LEVEL: Level = Level::new(11);

/// From this level on, a coordinator that acts on behalf of an agent never fences that agent.
pub(crate) const STAND_IN_LEVEL: Level = Level::new(11);

/// From this level on, there are the automation role and releasable holds, and a session remembers
/// which request each result belongs to.
pub(crate) const AUTOMATION_LEVEL: Level = Level::new(11);

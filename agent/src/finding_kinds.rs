//! What an agent tells people whatever it backs up. Each kind of source has a table of its own in its room.

pub mod source;

proto_types::finding_kinds! {
    /// The disk of an agent's host is full. Its cluster is not backed up until there is room. The points
    /// before are there.
    AGENT_DISK_FULL = "agent-disk-full", Critical, ByItself,
        "make room on the disk of its state_dir, or move that to a larger one; this finding ends by itself: \
         docs/operations/disk-full.md";
    /// No backup of a cluster has succeeded for five minutes, though the fleet and the sources answer. What
    /// changes there is not backed up.
    BACKUP_FAILING = "backup-failing", Critical, ByItself,
        "the agent's log says why; a full disk under its state_dir is a common reason";
    /// The fleet offered an agent an older newest point than it had acknowledged, or another one. Points
    /// are lost, or a coordinator withholds them.
    HEAD_ROLLED_BACK = "head-rolled-back", Critical, ByPerson,
        "if the coordinators were not put back to an older state on purpose, compare what each of them answers (an \
         operator.toml can name one alone); `strongroom finding clear` when it is explained";
    /// One coordinator acknowledged a point to an agent, and another one said that it is not there. One of the two lies
    /// or is broken. Unless a third one had it, the agent made the backup anew at the one that lacked it.
    POINT_DISPUTED = "point-disputed", Critical, ByPerson,
        "compare `strongroom backup list` of each coordinator (an operator.toml can name one alone), and see \
         docs/operations/authority.md for one that is in the wrong hands; then `strongroom finding clear`";
    /// An agent cannot open the points before with the keys that it has, and began anew with a full backup.
    /// Older points open with a copy of the old KEK, or with the recovery key.
    KEY_LINEAGE_BEGUN = "key-lineage-begun", Critical, ByPerson,
        "if you have the old KEK (kek.key), keep it with the date; prove that the recovery key opens an older \
         point (`strongroom key verify`), then `strongroom finding clear`";
    /// The newest proved point of a cluster is older than two days, or than `stale_after_hours` of its
    /// agent. Newer points may be there, and none of them is proved complete, or was made by reading every source.
    POINTS_TOO_OLD = "points-too-old", Warning, ByItself,
        "see why backups fail or are not proved: `strongroom backup list --cluster NAME` and the agent's log; a [backups] \
         schedule proves an unchanged cluster, too";
    /// After its first backup an agent makes none by itself: it has no schedule, and follows no cluster's
    /// changes. Or it follows them, and has a source that only a schedule reads again.
    BACKUPS_NOT_SCHEDULED = "backups-not-scheduled", Warning, ByItself,
        "add [backups] with schedule = \"30 2 * * *\" to agent.toml and start the agent again; schedule = \"never\" where \
         something else calls `strongroom backup now`";
    /// A cluster's KEK was missing, and its agent made a new one. It opens every point from now
    /// on, and older ones by way of the newest.
    STORE_SECRET_CREATED = "store-secret-created", Warning, ByPerson,
        "keep a copy of the KEK (kek.key) outside the cluster, then `strongroom finding clear`";
    /// A cluster's KEK was cut short or damaged, and its agent made a new one. What was there is
    /// kept as `kek.unusable.N`.
    STORE_SECRET_REPLACED = "store-secret-replaced", Warning, ByPerson,
        "keep a copy of the KEK (kek.key) outside the cluster, look at the disk that it was on, then \
         `strongroom finding clear`";
    /// Somebody else than its agent changed a cluster's KEK. The new one is used from now on.
    STORE_SECRET_CHANGED = "store-secret-changed", Warning, ByPerson,
        "if nobody here changed it, find out who did; keep a copy of the new one, then `strongroom finding clear`";
    /// A cluster's `signing.key` was missing, and its agent took it out of the newest point again.
    SIGNING_KEY_FOUND = "signing-key-found", Info, ByPerson,
        "find out who removed it, then `strongroom finding clear`";
}

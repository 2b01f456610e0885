//! The kinds of findings that coordinators raise, with their severities and suggested fixes.
//!
//! Findings raised by `apply` become part of the replicated state, so all releases must write the
//! same bytes. Their severity must not change, and their stored text is defined next to the rule
//! that raises them.

proto_types::finding_kinds! {
    /// Some backup data is missing from every coordinator. The backups that the finding lists
    /// cannot be fully restored. All other backups are unaffected, and the next backup of each
    /// affected cluster is a full backup.
    BUNDLES_ABSENT = "bundles-absent", Critical or Warning "after you clear it", ByItself,
        "run `strongroom node list`, and start any coordinators that are down. Then run \
         `strongroom backup now --all`. A versioned bucket may still have deleted or overwritten \
         objects; see docs/lost-coordinators.md#damaged-bucket. Otherwise, lost data can be \
         restored only from an export (`strongroom restore --from FILE --to DIR`). To accept the loss, run \
         `strongroom finding clear`";
    /// The bucket has some of a cluster's objects, but does not return their content. A lifecycle
    /// rule has archived them, or reads have kept failing while the rest of the bucket worked. The
    /// backups that the finding lists cannot be restored until the objects are readable. The next
    /// backup does not use them.
    BUNDLES_UNREADABLE = "bundles-unreadable", Critical, ByItself,
        "remove any lifecycle rule that archives objects, and move the archived objects back to \
         a storage class that allows immediate reads. If none are archived, find the bucket's \
         error in the coordinators' logs. Then run `strongroom backup now --cluster NAME`; see \
         docs/buckets.md";
    /// A coordinator has no disk space for new backups. Backups continue while a quorum of
    /// coordinators has space. Restores still work, and no data is lost.
    DISK_FULL = "disk-full", Critical, ByItself,
        "free up space on the disk that holds data_dir, or move data_dir to a larger disk; if \
         space is available, check for free inodes (`df -i`); see docs/troubleshooting.md#a-disk-is-full";
    /// The coordinators' clocks jumped, so the current time cannot be trusted. Backups and restores
    /// continue. Until an admin confirms the time, no backup is pruned, holds do not expire, and
    /// pending changes do not take effect.
    CLOCK_JUMPED = "clock-jumped", Critical, ByItself,
        "check the clocks of these coordinators (`strongroom status` shows each offset) and \
         correct them, then run `strongroom fleet confirm-time` to accept the current time";
    /// The coordinators' clocks are behind the newest timestamp in their replicated state. This
    /// happens when a wrong time was confirmed and the clocks are then corrected. The timestamps of
    /// new backups do not advance, and nothing expires.
    CLOCK_BEHIND = "clock-behind", Critical, ByItself,
        "compare the coordinators' clocks with the real time, and correct them if they are wrong. \
         If they are correct, run `strongroom fleet confirm-time` to set log time back";
    /// A coordinator cannot access the bucket that stores the fleet's backups. It can neither store
    /// nor serve backups. Coordinators that can reach the bucket are unaffected.
    BUCKET_UNREACHABLE = "bucket-unreachable", Critical or Warning "if no backup depends on the \
        bucket", ByItself,
        "check [bucket] in the coordinator's config, the credentials and the network. If \
         objects were deleted or overwritten, see docs/lost-coordinators.md#damaged-bucket. If the \
         bucket was permanently emptied, run `strongroom fleet bundles --to bucket` to \
         reinitialize it. The coordinators then report which backups lost data. If you then want to use local disks instead, run `strongroom fleet bundles \
         --to disks`";
    /// A coordinator sees a different bucket or network share than most of the others. It accepts
    /// no backups until it sees the same storage.
    BUCKET_DIFFERS = "bucket-differs", Critical or Warning "if no backup depends on the bucket", ByItself,
        "use the same [bucket] settings on all coordinators. If the bucket is a network file \
         system, mount the same one on every coordinator, not a copy. This finding clears \
         automatically";
    /// The bucket has backups that the coordinators do not know. All their disks were
    /// rolled back or a snapshot was restored without the catalog. Until you recover those backups,
    /// no object is deleted from the bucket, the affected clusters are not pruned, and a request
    /// for the newest backup fails if the bucket has a newer one. Backups continue.
    CATALOG_AHEAD = "catalog-ahead", Critical, ByItself,
        "run `strongroom snapshot save FILE --include-bundles`, and restore that snapshot on new \
         coordinators with the same [bucket] section, which keeps the backups of both histories; \
         see docs/lost-coordinators.md#diverged-histories. To give up the unknown backups instead, delete \
         the catalog directory that this finding names from the bucket";
    /// The bucket's catalog lacks the cluster's newest backup, or cannot be read. If the
    /// coordinators were lost, a restore from the bucket would find only older backups, or none.
    CATALOG_BEHIND = "catalog-behind", Critical or Info "for the first minute", ByItself,
        "check that the bucket has space, and that the coordinators can read and write catalog/ in it";
    /// The coordinators started with empty disks, but the bucket has this fleet's backups. They
    /// cannot be listed or restored through the coordinators until you recover the fleet.
    BUCKET_OCCUPIED = "bucket-occupied", Critical, Either,
        "if data_dir is wrong or not mounted, stop the coordinators and correct that. Otherwise, \
         stop them, and run `strongroom fleet recover --from URL --dir DIR` \
         with a new directory; see \
         docs/lost-coordinators.md#recover-from-the-bucket. To start an empty fleet instead, \
         set another prefix in bucket.url, and run `strongroom finding clear`";
    /// A newer fleet has claimed this fleet's bucket. These coordinators were replaced by a recovery
    /// or a snapshot restore. They refuse backups, issue no certificates, and delete nothing from
    /// the bucket.
    FLEET_SUPERSEDED = "fleet-superseded", Critical, ByItself,
        "check that the new fleet runs and has all backups. Then stop these coordinators and erase \
         their disks. If the recovery was started by mistake and has not finished, stop the new \
         coordinator, and delete the claim that this finding names from the bucket; see docs/lost-coordinators.md#recover-from-the-bucket";
    /// The fleet record in the bucket is out of date. A recovery from the bucket would undo later
    /// revocations and policy changes, and may need the previous recovery key. Pruned objects are
    /// not deleted until the record is written.
    FLEET_RECORD_OUTDATED = "fleet-record-outdated", Warning, ByItself,
        "check that the coordinators can write to the bucket, and keep any previous key shares. If \
         this finding names changes that the coordinators have lost, repeat them, or give them up \
         by deleting catalog/fleet/ from the bucket; see docs/lost-coordinators.md#diverged-histories";
    /// A coordinator found a damaged or missing bundle (a file of backup data), and no other
    /// coordinator had an intact copy. Backups that need this bundle cannot be fully restored until
    /// it is repaired.
    BUNDLE_DAMAGED = "bundle-damaged", Critical, ByItself,
        "start the coordinators that are down (`strongroom node list`), then run `strongroom node \
         scrub`. With a versioned bucket, put the object back; see docs/lost-coordinators.md#damaged-bucket. \
         If the finding persists, restore the affected backups from an export or with `restore --partial`, and take a \
         new full backup (`strongroom backup now --full` where the agent runs). To accept the loss, \
         clear the finding bundles-absent";
    /// An agent is rejected because its cluster is not registered, so that cluster is not being
    /// backed up. This happens when the coordinators are restored from a snapshot that is older
    /// than the cluster's enrollment.
    CLUSTER_UNKNOWN = "cluster-unknown", Critical, ByPerson,
        "enroll the cluster again (`strongroom cluster enroll NAME`, then the command that it \
         prints), then clear this finding";
    /// A cluster's agent is older than 0.5.0, which is unsupported. The coordinators still accept its
    /// backups, but it may overlook a loss of data, or fail to read its own keys after a grant.
    AGENT_TOO_OLD = "agent-too-old", Critical or Warning "if the agent is from release 0.4.0",
        ByItself,
        "upgrade the agent; see docs/operations/upgrade.md";
    /// A cluster's agent has not stored a backup for two days (the default of
    /// `findings.agent_silent_after_hours`). Changes since then are not backed up. Earlier backups
    /// are unaffected.
    AGENT_SILENT = "agent-silent", Warning or Critical "after three times that long (six days by \
        default)", ByItself,
        "check that the agent is running and can reach a coordinator, and read its log; if the \
         agent is healthy and the cluster rarely changes, set a backup schedule or raise \
         findings.agent_silent_after_hours on the coordinators; if the cluster no longer exists, \
         run `strongroom cluster revoke NAME`";
    /// A cluster's agent has sent no heartbeat for five minutes. Continuous backup has stopped.
    /// Earlier backups are unaffected.
    AGENT_OFFLINE = "agent-offline", Warning, ByItself,
        "start the agent, or check its log and its connection to the coordinators. If the cluster \
         no longer exists, run `strongroom cluster revoke NAME`";
    /// An agent has cleared a finding about lost data, usually because the items have returned. The backup
    /// from before the loss stays held for 30 days.
    LOSS_ENDED = "loss-ended", Info, Either,
        "no action is needed. To release the backup now, run `strongroom finding clear`";
    /// A source has had no complete backup for longer than the RPO (recovery point objective) in
    /// its cluster's policies. Damaged and emptied backups do not count. If you lost the source
    /// now, you would lose more changes than the policy allows.
    RPO_MISSED = "rpo-missed", Critical, ByItself,
        "run `strongroom cluster show NAME` to check the agent, its schedules and the other \
         findings, then run `strongroom backup now --cluster NAME`";
    /// A drill of a cluster failed, so that backup may not be restorable. The subject is
    /// `validate` for a drill by the agent, and `restore` for a restore into a scratch cluster.
    /// It clears when the same or a newer backup passes such a drill with at least the same depth.
    /// If the agent's drill of the newest backup failed, only another drill of the newest backup
    /// clears it.
    DRILL_FAILED = "drill-failed", Critical, ByItself,
        "read the output of the drill or the agent's log, fix the cause, and repeat the drill";
    /// The agent's drill of a cluster's newest backup has not passed within the interval that the
    /// policies set. Drills of older backups and restores into a scratch cluster do not count.
    DRILL_OVERDUE = "drill-overdue", Warning, ByItself,
        "run `strongroom drill --cluster NAME` to see why; upgrade the agent if its version does \
         not support drills";
    /// No scheduled snapshot of the coordinators' state has succeeded for two days
    /// (`snapshots.stale_after_hours`). That state is their index of clusters and backups. New
    /// backups are still stored, but if you lost all coordinators now, you could restore only what
    /// the last successful snapshot contains.
    SNAPSHOT_STALE = "snapshot-stale", Critical, ByItself,
        "run `strongroom snapshot status` to see the error, then check [snapshots] in the \
         coordinators' configs, the credentials and the free space at the target; snapshots are \
         retried automatically, and the next successful one clears this finding";
    /// Scheduled coordinator snapshots have stopped, because the leader's config has no `[snapshots]`
    /// section. If you lose all coordinators, you can restore only what the last snapshot contains.
    SNAPSHOT_UNSCHEDULED = "snapshot-unscheduled", Critical, ByItself,
        "add a [snapshots] section to every coordinator's config, then restart the coordinators. \
         If you do not want scheduled snapshots, set `schedule = \"never\"` in that section";
    /// Quorum was lost, and one coordinator was forced to become the only voter. Data that only the
    /// other coordinators had is lost. The finding reports how many backups cannot be fully
    /// restored.
    RECOVERED_BY_FORCE = "recovered-by-force", Critical, ByPerson,
        "wipe the removed coordinators, which must never rejoin; add new ones until there are \
         three voters (`strongroom node token NEW_NAME --address HOST:PORT`); back up every cluster, \
         then clear this finding; see docs/lost-coordinators.md#quorum-loss";
    /// Someone gained admin access with the recovery key and control of the coordinators. This is
    /// expected only if one of your admins ran `strongroom login --shares` or `strongroom user recover`.
    ADMIN_RECOVERED = "admin-recovered", Critical, ByPerson,
        "if this was not authorized, run `strongroom user revoke NAME`, then rotate the CA \
         and the recovery key (`strongroom fleet authority rotate`, `strongroom key rotate --out \
         DIR`); otherwise, clear this finding";
    /// A cluster's agent is using a new signing key and reports that the previous key was lost. Its
    /// backups are stored, but are marked incomplete until an admin approves the key, because the
    /// agent could be an impostor.
    KEY_LINEAGE_UNAPPROVED = "key-lineage-unapproved", Critical, ByItself,
        "if no key was lost, run `strongroom cluster revoke NAME`. Otherwise, have a signer run \
         `strongroom cluster approve-lineage NAME` with a kubeconfig for the cluster. For an agent \
         on a host, add `--fingerprint` with the output of `strongroom agent keys --dir DIR` \
         there. See docs/keys.md#manage-cluster-keys";
    /// An audit log file was modified on a coordinator's disk. It was replaced with an intact copy
    /// from another coordinator. The cause can be a failing disk or tampering.
    AUDIT_SEGMENT_DAMAGED = "audit-segment-damaged", Critical, ByPerson,
        "compare the modified file, which `strongroom finding list` names, with another \
         coordinator's copy. Find out who wrote to this coordinator's disk, or replace the \
         disk. When `strongroom audit verify` passes, clear this finding";
    /// Some audit events are missing from every reachable coordinator. Backups are unaffected.
    AUDIT_INCOMPLETE = "audit-incomplete", Critical or Warning "after you clear it", ByItself,
        "start the other coordinators. If none has the missing events, look for a coordinator \
         snapshot or audit export that does. Check that file with `strongroom audit verify \
         FILE`. To accept the loss, run `strongroom finding clear`";
    /// A cluster's newest backup is empty, or has fewer than half of the items of a recent one. Only
    /// coordinators up to 0.5.0 raise this finding. The last good backup is held (protected from
    /// pruning) until you clear it.
    CLUSTER_MASS_DELETION = "cluster-mass-deletion", Warning, ByPerson,
        "if the deletion was not intended, restore the held backup with `strongroom restore \
         --backup ID`; then run `strongroom finding clear` to release it";
    /// A coordinator has been unreachable for five minutes, or for the configured threshold. The
    /// fleet keeps working while it has a quorum.
    COORDINATOR_SILENT = "coordinator-silent", Warning, ByItself,
        "check that the coordinator is running and that the others can reach its address, and \
         read its log; if its host or volume is permanently lost, replace the coordinator; see docs/coordinators.md#replace-a-coordinator";
    /// A coordinator started with less data than it had acknowledged, for example after its disk
    /// was rolled back. The other coordinators were unreachable at the time, so the rollback was
    /// detected only later. The coordinator copies the missing data from the others
    /// automatically. Backups can be lost only if the disks of a quorum of coordinators were
    /// rolled back.
    DISK_SET_BACK = "disk-set-back", Warning, ByPerson,
        "find out who rolled back the disk, check with `strongroom backup list` that the newest \
         backups exist, then run `strongroom finding clear`. In future, replace a coordinator \
         instead of starting it from an old copy of its disk; see \
         docs/coordinators.md#replace-a-coordinator";
    /// The fleet has fewer than three voting coordinators. If one of them fails, backups and
    /// restores through the coordinators stop.
    FEW_VOTERS = "few-voters", Warning, ByItself,
        "add coordinators until there are at least three: run `strongroom node token NEW_NAME \
         --address HOST:PORT`, start each one, then run `strongroom node promote NEW_NAME`. To \
         disable this finding, set findings.few_voters_after_seconds = 0 on all coordinators";
    /// A bucket is configured, but backups are stored only on the coordinators' disks. If you lose
    /// those disks, you cannot recover the backups from the bucket.
    BUCKET_UNUSED = "bucket-unused", Warning, Either,
        "run `strongroom fleet bundles --to bucket`. To keep the backups on the disks, run \
         `strongroom finding clear`";
    /// The leader cannot copy the audit log to the bucket. A recovery from the bucket would lose the
    /// newer events.
    AUDIT_BEHIND = "audit-behind", Warning, ByItself,
        "check that the coordinators can list, read and write the objects below audit/ in the bucket";
    /// The leader cannot extend the bucket's Object Lock. New backups reuse old objects, so once
    /// their locks expire, an intruder can permanently destroy even the newest backup.
    BUCKET_LOCK_FAILING = "bucket-lock-failing", Warning, ByItself,
        "check the bucket's default retention and the coordinators' permissions; see \
         docs/buckets.md. To retry now, run `strongroom node scrub`";
    /// The bucket has Object Lock, but its settings or the coordinators' weaken it. The subject names
    /// the weakness, and clearing the finding accepts only that one. If you change the default
    /// retention from governance to compliance mode, existing versions keep their mode.
    BUCKET_LOCK_WEAK = "bucket-lock-weak", Warning, Either,
        "set bucket.lock_days on every coordinator, and give the bucket a default retention of at \
         least that many days, in compliance mode and without an event hold. Convert any versions \
         in governance mode, as docs/buckets.md describes. Then run `strongroom node scrub`. To \
         accept the risk, run `strongroom finding clear`";
    /// The fleet used a setting before it was recovered, but the new coordinators do not have it.
    /// Neither the bucket nor a snapshot stores settings.
    SETTING_LOST = "setting-lost", Warning, Either,
        "add the setting to the config of every coordinator or to the Helm values, and restart the \
         coordinators. If you no longer need it, run `strongroom finding clear`";
    /// The fleet was recovered to a state from before a rotation of its CA. It accepts the
    /// certificates of the replaced CA again, including stolen ones.
    CA_ROTATION_UNDONE = "ca-rotation-undone", Warning, Either,
        "revoke the users and clusters whose credentials may be stolen. Then run `strongroom \
         fleet authority rotate --shares`, unless a rotation is under way, and `strongroom fleet \
         authority end`. To keep the replaced CA, run `strongroom finding clear`";
    /// The object store ignores conditional writes. Backups work, but two recoveries that run at
    /// the same time can both claim the bucket, and then delete each other's backups.
    BUCKET_OVERWRITES = "bucket-overwrites", Warning, Either,
        "use a store that enforces conditional writes; see docs/buckets.md. To accept the risk, \
         run `strongroom finding clear`";
    /// The only copies of a cluster's backups are inside that cluster. The coordinators run in it,
    /// and use no bucket outside it. If you lose the cluster, you lose its backups too.
    BACKUPS_INSIDE_CLUSTER = "backups-inside-cluster", Warning, Either,
        "set the Helm value bucket.url to a bucket outside the cluster, then run `strongroom fleet \
         bundles --to bucket`; see docs/buckets.md. To accept the risk, run `strongroom finding \
         clear`";
    /// At the recent growth rate, a coordinator's disk will run out of space or inodes within four
    /// weeks. Everything keeps working until then.
    DISK_FILLING = "disk-filling", Warning, ByItself,
        "check what is using the disk (`df -h`, `df -i`); then set a retention policy that prunes \
         old backups (`strongroom policy diff default`), use a larger disk, or move the bundles \
         to a bucket; see docs/troubleshooting.md#a-disk-is-full";
    /// The coordinators' intermediate CA expires within a year. When it does, all certificates in the fleet
    /// expire with it, and no client can authenticate.
    AUTHORITY_EXPIRES = "authority-expires", Warning or Critical "after it expires", ByItself,
        "run `strongroom fleet authority rotate --keep-root` with the recovery key; if the CA has \
         already expired, run `strongroom fleet renew --config FILE` on each coordinator's host";
    /// A certificate was not renewed automatically and is close to expiry. After it expires, its
    /// owner cannot authenticate: an agent cannot back up, and a coordinator is disconnected.
    CERTIFICATE_EXPIRES = "certificate-expires",
        Warning or Critical "after it expires" or Info "for a user other than the last admin", ByItself,
        "run any command as the user who owns the certificate, or start that agent or coordinator. If \
         it is already running, check its log for warnings. If the certificate has already \
         expired, see docs/troubleshooting.md#certificates-have-expired";
    /// Two agents are running from copies of the same state directory. One backs up the cluster,
    /// and the other is blocked.
    AGENT_COPIED = "agent-copied", Warning, ByItself,
        "stop the duplicate agent; if you need both, enroll one of them as a separate cluster, in \
         a new directory (`strongroom cluster enroll NEW_NAME`)";
    /// A scheduled snapshot of the coordinators' state failed. It is retried after five minutes.
    SNAPSHOT_FAILED = "snapshot-failed", Warning, ByItself,
        "check [snapshots] in the coordinators' configs, the credentials and the free space at \
         the target; snapshots are retried automatically, and the next successful one clears this \
         finding";
    /// The coordinators returned to an earlier state, which undid any later revocations. Until an
    /// admin has reviewed the users and grants, no user can add a grant or a signer, or pass on keys.
    /// Backups, restores and revocations are unaffected.
    ACCESS_UNREVIEWED = "access-unreviewed", Warning, ByPerson,
        "check the users and grants in `strongroom access list`, and repeat any revocations that \
         were undone; then have an admin run `strongroom access list --confirm` to clear the \
         finding access-unreviewed";
    /// A user can decrypt more than their login allows. The user was revoked, has replaced their key,
    /// has not signed in through SSO for 90 days, or has a grant for clusters outside their cluster
    /// limit. With read access to the bucket, the grant works without a login.
    GRANT_MISMATCH = "grant-mismatch", Warning, ByItself,
        "have a signer run `strongroom access list`, which prints the command that corrects it. Until \
         then, no cluster is added to this grant";
    /// A grant lacks a cluster that matches its selector, or the new signing key of one of its
    /// clusters. The user's personal key does not decrypt that cluster's new backups.
    GRANT_UNSIGNED = "grant-unsigned", Warning, ByItself,
        "have a signer run `strongroom access sync`";
    /// The recovery key was rotated, but the newest coordinator snapshot predates the end of the
    /// rotation. If you lose all coordinators now, you may need the previous key's shares.
    SNAPSHOT_NEEDS_PREVIOUS_KEY = "snapshot-needs-previous-key", Warning, ByItself,
        "keep the previous shares until this finding clears. Without a snapshot schedule, run \
         `strongroom snapshot save FILE --include-bundles`; with one, run `strongroom snapshot \
         status` to see why it fails. Older snapshots and exports always need the previous shares";
    /// The location of the scheduled coordinator snapshots also contains snapshots of another fleet.
    /// They are never pruned. If you reinstalled lost coordinators with empty disks, this is a new
    /// fleet, and you need those snapshots to recover your backups.
    SNAPSHOT_OTHER_FLEET = "snapshot-other-fleet", Warning, ByItself,
        "if this fleet was meant to replace lost coordinators, stop it, download the lost \
         fleet's snapshot with `strongroom snapshot fetch lost.snapshot --config FILE`, and restore that. \
         Otherwise, give each fleet its own `snapshots.to`, or move the other fleet's snapshots \
         away; see docs/lost-coordinators.md#recover-from-a-snapshot";
    /// The fleet was restored from a snapshot. Changes committed after the snapshot was saved are
    /// missing. That includes revocations of users, clusters and grants, and reduced roles and
    /// cluster limits.
    RESTORED = "restored", Warning, ByPerson,
        "check `strongroom user list`, `strongroom cluster list` and `strongroom access list`, and \
         repeat any revocations that were undone; make sure that no coordinator of the old fleet is still running, back up every cluster, \
         check `strongroom backup list`, then clear this finding; pruning is paused until you do; \
         see docs/lost-coordinators.md#recover-from-a-snapshot";
    /// Too few people have confirmed in the last 180 days that they still have their share of the
    /// recovery key. If the unconfirmed shares are lost, you cannot decrypt the backups of a
    /// cluster that has lost its cluster key.
    RECOVERY_SHARES_NOT_ATTESTED = "recovery-shares-not-attested", Warning, ByItself,
        "ask every share holder to run `strongroom key attest SHARE --recovery-pub FILE` with the \
         recovery.pub that came with the shares. If shares were lost, run `strongroom key rotate \
         --out DIR` while enough remain to reconstruct the key (three by default)";
    /// A destructive change is pending: it still needs a second admin's approval, or its delay
    /// has not passed yet.
    /// Examples are deleting a cluster with all of its backups, and changing a policy or label so
    /// that fewer backups are kept.
    CHANGE_PENDING = "act-waits", Warning, ByItself,
        "review the change with `strongroom pending list`; to approve it, have another admin run \
         `strongroom pending approve ID`; to cancel it, run `strongroom pending cancel ID`";
    /// A deleted cluster's keys may still be on the disks of some coordinators.
    KEYS_NOT_ERASED = "keys-not-erased", Warning, ByItself,
        "start those coordinators, or remove them from the fleet and destroy their disks; \
         `strongroom cluster erased` shows the status of each";
    /// The CA was rotated and all certificates have migrated, but the previous CA is still trusted.
    /// Until you retire the previous CA, its key can still issue valid certificates.
    AUTHORITY_OVERLAPS = "authority-overlaps", Warning, ByItself,
        "stop trusting the previous CA with `strongroom fleet authority end`";
    /// For five minutes, the leader has failed to reach a notification receiver or the heartbeat
    /// URL. It keeps the receiver's events and retries.
    NOTIFICATION_FAILING = "notification-failing", Warning, ByItself,
        "check the receiver, its URL and the coordinators' network access, then run `strongroom \
         fleet test-notifications`; see docs/status.md#set-up-notifications";
    /// A notification receiver was missing from the leader's config for ten minutes. It gets no
    /// more events, and its undelivered events were discarded.
    NOTIFICATION_RECEIVER_REMOVED = "notification-receiver-removed", Warning, Either,
        "if you removed the receiver on purpose, clear this finding. Otherwise, give all \
         coordinators the same [[notify]] sections, and restart them";
    /// A coordinator is close to its connection limit. It rejects connections above the limit.
    CONNECTIONS_SCARCE = "connections-scarce", Warning, ByItself,
        "check which clients hold the connections (`ss -tn` on the coordinator's host). Raise \
         limits.connections_max in the coordinator's config. If its log has the event \
         few_files, also raise the hard limit on open files. Then restart the coordinator. \
         This finding clears automatically";
    /// Writes to one coordinator's disk take many times longer than on another coordinator. Backups
    /// slow down when that coordinator is needed for a quorum.
    DISK_SLOW = "disk-slow", Warning, ByItself,
        "check the disk's health and whether other processes are using it; this finding clears \
         automatically";
    /// One coordinator's clock is skewed. This has no effect while most clocks are correct.
    CLOCK_SKEWED = "clock-skewed", Warning, ByItself,
        "correct the coordinator's clock and synchronize it with NTP; this finding clears \
         automatically";
    /// A coordinator found a damaged Raft snapshot at startup. It recovered from the previous
    /// snapshot and the log, so no data is lost. The disk may be failing.
    SNAPSHOT_DAMAGED = "snapshot-damaged", Warning, ByPerson,
        "check this coordinator's disk and kernel log, replace the disk if it shows more errors, then \
         clear this finding";
    /// The coordinators' state (their index of clusters and backups) is larger than 3 GiB. Above
    /// 4 GiB, you can no longer save coordinator snapshots, which you need for disaster recovery.
    STATE_LARGE = "state-large", Warning, ByItself,
        "shrink the state by deleting clusters that you no longer need, and enroll new clusters \
         in a separate fleet";
}

/// The subject of [`GRANT_UNSIGNED`] while a grant lacks a cluster's new signing key.
pub const NEW_SIGNING_KEY: &str = "new-signing-key";

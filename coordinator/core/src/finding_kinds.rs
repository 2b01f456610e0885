//! What coordinators tell people, and what helps. What `apply` raises becomes part of the replicated state, and
//! coordinators of several versions have to write the same: its severity stays, and its words stand beside the rule.

proto_types::finding_kinds! {
    /// Some backed-up data is on no coordinator any more. The points that the finding names cannot be
    /// restored in full. All others can, and the next backup of their clusters is a full one.
    BUNDLES_ABSENT = "bundles-absent", Critical, ByItself,
        "start the coordinators that are down (`strongroom node list`); what is lost for good comes back from an exported \
         file alone (`strongroom restore --from FILE`); let every cluster back up (`strongroom backup now` on its agent's \
         host)";
    /// A coordinator has no room for more backups. They go on while a majority of the coordinators has
    /// room. Restores work, and nothing is lost.
    DISK_FULL = "disk-full", Critical, ByItself,
        "make room on the disk of its data_dir, or move it to a larger one; where bytes are free, look for free inodes \
         (`df -i`): docs/operations/disk-full.md";
    /// The clocks of the coordinators jumped, and nobody knows which are right. Backups and restores go
    /// on. Nothing ends by time until an admin says that the clocks are right: no hold, no lease.
    CLOCK_JUMPED = "clock-jumped", Critical, ByItself,
        "look at the clocks of these coordinators (`strongroom status` shows by how much each is off) and correct what is \
         wrong; once they are right, `strongroom fleet confirm-time` lets time go on from what they say";
    /// A coordinator cannot use the bucket in which the fleet keeps its backups. It can neither take
    /// backups nor give them. The others can, as long as they reach it.
    BUCKET_UNREACHABLE = "bucket-unreachable", Critical or Warning "where only what nobody needs is left there", ByItself,
        "look at [bucket] in its config, the credentials and the network; without the bucket this node can neither take \
         bundles nor give them. Where the bucket was emptied for good: `strongroom fleet bundles --to bucket` marks it \
         anew, so that the fleet sees what is lost, and then `strongroom fleet bundles --to disks` gives it up";
    /// A coordinator sees another bucket or share than most others. It takes no backups until it sees the
    /// same.
    BUCKET_DIFFERS = "bucket-differs", Critical or Warning "where only what nobody needs is left there", ByItself,
        "mount the same share on every coordinator, no copy of it, and give all the same [bucket]; until most see the same \
         place as this node, it takes no bundles and does not say what the bucket holds. This finding ends by itself";
    /// A coordinator found a damaged or missing copy of backed-up data, and no other coordinator had a
    /// good one. While that is so, points that need it cannot be restored in full.
    BUNDLE_DAMAGED = "bundle-damaged", Critical, ByItself,
        "start the coordinators that are down (`strongroom node list`), then `strongroom node scrub`; if it stays, restore \
         the points that need it from an export, or take a new full backup (`strongroom backup now --full` on the agent's \
         host)";
    /// An agent is refused, because the fleet does not know its cluster. That cluster is not backed up. It
    /// enrolled after the snapshot that the fleet was restored from.
    CLUSTER_UNKNOWN = "cluster-unknown", Critical, ByPerson,
        "enrol the cluster again (`strongroom cluster enroll NAME`, then `strongroom agent enroll` on that host), then \
         clear this finding";
    /// Nothing has come from a cluster's agent for two days, or as long as the coordinators' config says.
    /// What has changed there since is not backed up. The points before are there.
    AGENT_SILENT = "agent-silent", Warning or Critical "after three times as long", ByItself,
        "look whether the agent runs and reaches a coordinator, and into its log; one that backs up less often needs a \
         schedule, or the coordinators a longer findings.agent_silent_after_hours; if the cluster is gone for good, \
         `strongroom cluster revoke NAME`";
    /// No scheduled snapshot was good for two days, or as long as the config says. If all coordinators
    /// were lost now, the fleet would come back as it was then. Backups are not concerned.
    SNAPSHOT_STALE = "snapshot-stale", Critical, ByItself,
        "`strongroom snapshot status` says what failed; look at [snapshots] in the coordinators' configs, at the \
         credentials and the room there; it is tried again by itself, and the finding goes with the next good one";
    /// Snapshots were saved by schedule, and the coordinator that leads has no schedule any more. If all
    /// coordinators were lost, the fleet would come back as the last snapshot has it.
    SNAPSHOT_UNSCHEDULED = "snapshot-unscheduled", Critical, ByItself,
        "write [snapshots] into the config of every coordinator, as it was, and restart them; where there are to be none, \
         write it with `schedule = \"never\"`";
    /// A majority of the coordinators was lost, and one was made the only voter by force. What only the
    /// others had is lost: the finding says how many points do not restore in full.
    RECOVERED_BY_FORCE = "recovered-by-force", Critical, ByPerson,
        "wipe the removed coordinators, which must not come back; add new ones until three vote (`strongroom node token \
         NAME --address HOST:PORT`); have every agent back up, then clear this finding: \
         docs/operations/majority-lost.md";
    /// Somebody became an admin by the recovery key and the files of a coordinator. No other admin let
    /// him in.
    ADMIN_RECOVERED = "admin-recovered", Critical, ByPerson,
        "if nobody of you did that, say `strongroom operator revoke NAME`, and change the certificate authority and the \
         recovery key (`strongroom fleet authority rotate`, `strongroom key rotate`); else clear this finding";
    /// A cluster's agent signs with a new key, and says that the one before is lost. Its points are kept,
    /// and none counts as proved until an admin has approved the key. It may be somebody else.
    KEY_LINEAGE_UNAPPROVED = "key-lineage-unapproved", Critical, ByItself,
        "compare the fingerprint with what `strongroom agent keys --dir STATE_DIR` prints on the cluster, then `strongroom \
         cluster approve-lineage NAME --fingerprint HEX`; if nobody lost a key, `strongroom cluster revoke NAME`: \
         docs/operations/store-secret.md";
    /// A file of the audit log was changed on a coordinator's disk. A good one was taken from another
    /// coordinator. A failing disk does that, and so does somebody who hides what he did.
    AUDIT_SEGMENT_DAMAGED = "audit-segment-damaged", Critical, ByPerson,
        "compare the file that was put aside with another coordinator's; find out who wrote to this node's disk, or \
         replace the disk; see that `strongroom audit verify` is good, then clear the finding";
    /// Entries of the audit log are on none of the coordinators that answer. Backups are not concerned.
    AUDIT_INCOMPLETE = "audit-incomplete", Critical, ByItself,
        "start the other coordinators; if none has them, they may be in a saved snapshot or an export, which `strongroom \
         audit verify FILE` checks. The finding ends by itself";
    /// A cluster's newest backup is empty, or has fewer than half of the items of a recent one. The
    /// coordinators check this for agents that are too old to detect mass deletion. The last good backup
    /// is held until you clear the finding.
    CLUSTER_MASS_DELETION = "cluster-mass-deletion", Warning, ByPerson,
        "if the deletion was not intended, restore the held backup with `strongroom restore --point`; then run `strongroom \
         finding clear` to release it";
    /// A coordinator has not answered for five minutes, or as long as the config says. The fleet goes on
    /// while a majority answers.
    COORDINATOR_SILENT = "coordinator-silent", Warning, ByItself,
        "look whether it runs (`systemctl status strongroom-coordinator` on its host) and the others reach its address, and \
         into its log; if its host is gone for good, let another join: docs/operations/one-disk-lost.md";
    /// A coordinator started with less than it had acknowledged, as after a snapshot of its disk was put back. Nobody
    /// who knew answered it then. It is brought up to date. Had a majority been set back, points would be lost.
    DISK_SET_BACK = "disk-set-back", Warning, ByPerson,
        "find out who put the disk back, and see with `strongroom backup list` that the newest points are there; next time \
         let it join as a new node (docs/operations/one-disk-lost.md); then `strongroom finding clear`";
    /// Fewer than three coordinators vote. When one of them is lost, nothing is backed up or restored
    /// through the fleet.
    FEW_VOTERS = "few-voters", Warning, ByItself,
        "let others join, three coordinators at least: `strongroom node token NAME --address HOST:PORT`, and once each runs \
         `strongroom node promote NAME`; where so few are meant, findings.few_voters_after_seconds = 0 on all \
         coordinators";
    /// A coordinator's disk will have no bytes or no inodes left within four weeks, if it goes on as in
    /// the last days. All works until then.
    DISK_FILLING = "disk-filling", Warning, ByItself,
        "see what grows there (`df -h`, `df -i`); a policy by which old points go (`strongroom policy diff default`), a \
         larger disk or a bucket for the bundles helps: docs/operations/disk-full.md";
    /// The coordinators' certificate authority ends within a year. With it end all certificates of the
    /// fleet, and nobody is let in any more.
    AUTHORITY_EXPIRES = "authority-expires", Warning or Critical "after its end", ByItself,
        "`strongroom fleet authority rotate --keep-root` with the recovery key; after its end `strongroom fleet renew` on \
         each coordinator's host";
    /// A certificate should have renewed itself, and has not. After its end nobody lets its owner in: an
    /// agent backs nothing up then, and a coordinator is cut off.
    CERTIFICATE_EXPIRES = "certificate-expires",
        Warning or Critical "after its end" or Info "where it is an operator's", ByItself,
        "start the program that it belongs to, and look into its log for warnings; after its end: \
         docs/operations/certificates-ended.md";
    /// Two agents run from copies of one directory. One backs the cluster up, the other is held back.
    AGENT_COPIED = "agent-copied", Warning, ByItself,
        "stop the one that should not be; if both are wanted, enrol one of them as a cluster of its own, in a new directory \
         (`strongroom cluster enroll NAME`)";
    /// A scheduled snapshot of the fleet's state was not saved. It is tried again after five minutes.
    SNAPSHOT_FAILED = "snapshot-failed", Warning, ByItself,
        "look at [snapshots] in the coordinators' configs, at the credentials and the room there; it is tried again by \
         itself, and the finding goes with the next good one";
    /// The fleet was restored from a snapshot. What was committed after it was saved is not here.
    RESTORED = "restored", Warning, ByPerson,
        "make sure that no coordinator of the old fleet runs any more, let every cluster back up, look at `strongroom \
         backup list`, then clear this finding; until then no point goes by a policy: docs/operations/all-lost.md";
    /// Too few holders have shown their share of the recovery key in the last 180 days. If the others are
    /// lost, nobody can open the backups of a cluster that is gone with its keys.
    RECOVERY_SHARES_NOT_ATTESTED = "recovery-shares-not-attested", Warning, ByItself,
        "ask every holder for `strongroom key attest SHARE --recovery-pub FILE`, with the recovery.pub that came with the \
         shares; if fewer than needed still have theirs, `strongroom key rotate` while you can";
    /// Somebody asked for something that one admin alone cannot do, as the deletion of a cluster with all
    /// its points. So is a policy or a label by which clusters keep less. It waits for another admin, and then for its time.
    ACT_WAITS = "act-waits", Warning, ByItself,
        "`strongroom pending list` says what it is; if that is wanted, another admin says `strongroom pending approve \
         NUMBER`; if not, `strongroom pending cancel NUMBER`";
    /// A deleted cluster's keys may still be on the disks of some coordinators.
    KEYS_NOT_ERASED = "keys-not-erased", Warning, ByItself,
        "start those coordinators, or remove them from the fleet and destroy their disks; `strongroom cluster erased` shows \
         what each said";
    /// The certificate authority was changed, everybody has moved on, and the one before still counts.
    /// Whoever stole it is let in until it is ended.
    AUTHORITY_OVERLAPS = "authority-overlaps", Warning, ByItself,
        "end it with `strongroom fleet authority end`";
    /// A coordinator has nearly as many connections as it takes. It closes those that come after.
    CONNECTIONS_SCARCE = "connections-scarce", Warning, ByItself,
        "look who holds them (`ss -tn` on its host); raise limits.connections_max in its config, and the hard limit of open \
         files where its log has the event few_files, then start it again; this finding ends by itself";
    /// A coordinator's disk takes many times as long for a write as another one's. Backups get slower
    /// where it is needed for a majority.
    DISK_SLOW = "disk-slow", Warning, ByItself,
        "look at what else uses the disk, and at its health; this finding ends by itself";
    /// One coordinator's clock is off. That has no effect while most clocks are right.
    CLOCK_SKEWED = "clock-skewed", Warning, ByItself,
        "correct its clock, and let it follow a time server; this finding ends by itself";
    /// The coordinators' clocks are behind the fleet's time, as after they were ahead. New points get no
    /// later time and nothing ends by time until they have caught up.
    CLOCK_BEHIND = "clock-behind", Warning, ByItself,
        "compare the coordinators' clocks with the real time; if they were ahead once and are right now, nothing needs to \
         be done but to wait";
    /// A coordinator found a snapshot of its state damaged when it started. It went on with the one before
    /// and the log, and nothing is lost. A disk that rots once rots again.
    SNAPSHOT_DAMAGED = "snapshot-damaged", Warning, ByPerson,
        "look at this node's disk and kernel log, replace the disk if it shows more errors, then clear the finding";
    /// The coordinators' state is nearly as large as a snapshot can hold. Beyond that none can be saved.
    STATE_LARGE = "state-large", Warning, ByItself,
        "begin another fleet for new clusters, and delete those that are not needed any more";
}

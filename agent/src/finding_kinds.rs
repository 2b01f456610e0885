//! Finding kinds that an agent raises regardless of its sources. Each source kind defines its own
//! findings in its module.

proto_types::finding_kinds! {
    /// The disk on an agent's host is full. The cluster is not backed up until you free space. Existing
    /// backups are unaffected.
    AGENT_DISK_FULL = "agent-disk-full", Critical, ByItself,
        "free space on the disk that holds the agent's state_dir, or move state_dir to a larger \
         disk. The finding clears automatically. See docs/troubleshooting.md#a-disk-is-full";
    /// An agent's `agent.toml` has changed, but cannot be applied. It is invalid, names an unusable
    /// file or address, or changes a setting that needs a restart. The agent keeps running with its previous
    /// configuration, and may fail to start with the new one.
    AGENT_CONFIG_REJECTED = "agent-config-rejected", Warning, ByItself,
        "find the cause in the agent's log (config_refused), and correct agent.toml. If the cause \
         is outside the file, fix it and send SIGHUP to the agent. The \
         finding clears automatically";
    /// A cluster's backups have failed for five minutes, although the coordinators and sources are
    /// reachable. An agent that keeps dying during its backups raises it too. New changes are not
    /// backed up.
    BACKUP_FAILING = "backup-failing", Critical, ByItself,
        "check the agent's log for the cause, such as a full bucket or a full disk under state_dir. \
         Then run `strongroom backup now --cluster NAME`";
    /// The coordinators' newest backup of a cluster is not the one that they last acknowledged
    /// to its agent. Backups were lost, or a coordinator is faulty or compromised.
    HEAD_ROLLED_BACK = "head-rolled-back", Critical, ByPerson,
        "this is expected if you restored the coordinators to an older state. Otherwise, edit \
         operator.toml to keep only one address, and run `strongroom backup list`. Repeat for \
         each coordinator and compare the results. When you know the cause, run \
         `strongroom finding clear`";
    /// One coordinator acknowledged a backup, but another did not have it. One of the two is faulty or
    /// compromised. The agent treats the backup as stored only if a third coordinator confirms
    /// it. Otherwise, the agent sends the backup again.
    BACKUP_DISPUTED = "point-disputed", Critical, ByPerson,
        "edit operator.toml to keep only one address, and run `strongroom backup list`. Repeat \
         for each coordinator and compare the results. If one is compromised, see \
         docs/keys.md#rotate-the-ca. Then run `strongroom finding clear`";
    /// The coordinators' access log lacks changes that a cluster's agent has applied, so the agent
    /// rejects it. This is expected after you restore the coordinators to an older state. Backups
    /// continue, but the agent applies no new grants or revocations.
    ACCESS_LOG_REJECTED = "access-log-rejected", Warning, ByItself,
        "note the grants in `strongroom access list`, start a new log with `strongroom access init \
         --reset --shares`, and grant access again to the users who should have it. If you did not \
         restore the coordinators, they may be compromised; see docs/keys.md#rotate-the-ca";
    /// A cluster's latest complete backup is older than the agent's `stale_after_hours` (two days by
    /// default). Newer backups may exist, but each is incomplete or covers only some sources.
    BACKUPS_TOO_OLD = "points-too-old", Warning, ByItself,
        "check `strongroom backup list --cluster NAME` and the agent's log for failed or \
         incomplete backups. To back up a cluster even when nothing changes, set a schedule under \
         [backups] in agent.toml";
    /// An agent has no schedule, so at least one source may be backed up only once. Without a schedule,
    /// only changes in a watched Kubernetes cluster and the `interval` of a source trigger backups.
    /// This agent watches no cluster, or has a source that is not backed up when the cluster changes.
    BACKUPS_NOT_SCHEDULED = "backups-not-scheduled", Warning, ByItself,
        "add [backups] with schedule = \"30 2 * * *\" to agent.toml. If an \
         external scheduler runs `strongroom backup now`, silence this finding with schedule = \
         \"never\"";
    /// A Vault, Consul or NeuVector source is read less often than its `interval` asks. The message
    /// names the cause: the budget for load or storage, failed reads, or a missing retention policy.
    /// Scheduled backups continue.
    INTERVAL_STRETCHED = "interval-stretched", Info, ByItself,
        "for failed reads, check the agent's log. For a missing policy, run `strongroom policy \
         default`. To choose the frequency yourself, set the source's interval in agent.toml to a \
         duration such as \"30m\", or to \"never\"";
    /// A cluster key was missing, and the agent created a new one. The new cluster key decrypts all
    /// new backups. It also decrypts older backups: the agent still had the keys that encrypt
    /// their data, and saved those keys under the new cluster key.
    STORE_SECRET_CREATED = "store-secret-created", Warning, ByPerson,
        "store a copy of the cluster key (kek.key) outside the cluster, then run `strongroom \
         finding clear`";
    /// A cluster key was truncated or damaged, and the agent created a new one. The old file is kept as
    /// `kek.unusable.N`.
    STORE_SECRET_REPLACED = "store-secret-replaced", Warning, ByPerson,
        "store a copy of the cluster key (kek.key) outside the cluster. Check the agent's disk \
         for errors, then run `strongroom finding clear`";
    /// A cluster key was changed outside the agent. The agent now uses the new key.
    STORE_SECRET_CHANGED = "store-secret-changed", Warning, ByPerson,
        "if the change was unexpected, find out who made it. Store a copy of the new key, then \
         run `strongroom finding clear`";
    /// A cluster's `signing.key` was missing, and the agent recovered it from the latest backup.
    SIGNING_KEY_FOUND = "signing-key-found", Info, ByPerson,
        "find out who removed signing.key, then run `strongroom finding clear`";
}

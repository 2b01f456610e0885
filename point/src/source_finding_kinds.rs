//! Finding kinds that apply to every kind of source. The subject is the source's name in
//! `agent.toml`.

proto_types::finding_kinds! {
    /// A source is unreachable. Backups keep its data from the last successful read.
    OUT_OF_REACH = "source-out-of-reach", Critical, ByItself,
        "check that the source exists and that the agent has permission to read it. See the \
         agent's log for the error";
    /// Vault, Consul or NeuVector rejected the agent's token or API key. The credential has expired or
    /// lacks permissions, or NeuVector has lost its configuration.
    TOKEN_REFUSED = "source-token-refused", Critical, ByItself,
        "give the agent a token with the policy in docs/vault.md or docs/consul.md, or a \
         NeuVector API key with the reader role, then run `strongroom backup now --config \
         agent.toml`. If NeuVector is empty, see docs/operations/neuvector-lost.md";
    /// The agent discarded four consecutive Vault or Consul snapshots. They were truncated, damaged
    /// or stalled, or the server lost its leadership during the transfer. Vault sends truncated
    /// snapshots with status 200 when its seal is not working.
    SNAPSHOT_SPOILT = "source-snapshot-spoilt", Critical, ByItself,
        "see the agent's log for why each snapshot was discarded. Check the server's log for seal \
         errors and leader elections, and check the limits of any proxy in between";
    /// The agent timed out waiting for Vault or Consul to become ready. The server is sealed or has no
    /// leader, or its VaultServer is not `Ready`. If a leader responds anyway, the agent takes its
    /// snapshot.
    NOT_READY = "source-not-ready", Warning, ByItself,
        "run `vault status` or `kubectl describe vaultserver` to find the cause. If no server \
         recovers, see docs/operations/vault-lost.md";
    /// Some items in a source could not be read. Backups keep their previous versions, if any, and are
    /// incomplete.
    UNREADABLE = "source-unreadable", Critical, ByItself,
        "skipped.txt in the agent's state_dir lists each item, and the cause for a Kubernetes kind; for a file, give the \
         agent's user read permission";
    /// A source returned less data than expected, or its command failed. Backups keep the previous version,
    /// if any, and are incomplete.
    INCOMPLETE = "source-incomplete", Critical, ByItself,
        "fix the error shown in the agent's log, then run `strongroom backup now --config agent.toml`";
    /// The backed-up application, such as an old NeuVector, encrypts values with a publicly
    /// known, hard-coded key. They are safe in
    /// backups, but effectively plaintext in the source.
    FIXED_KEY = "source-fixed-key", Critical, ByPerson,
        "upgrade that application to a version that generates its own key, let it re-encrypt its data, \
         then run `strongroom finding clear`. Rotate the affected secrets if others could have \
         read them";
    /// The items that are backed up as keys (see `keys` in `agent.toml`) exceed the limit of 64 MiB
    /// per cluster. Items that do not fit are still backed up: they are encrypted with the ordinary
    /// data, and are restored like other items. Every backup reads them again.
    KEYS_TOO_LARGE = "source-keys-too-large", Warning, ByItself,
        "restrict `keys` in agent.toml to items that decrypt other data. skipped.txt in the \
         agent's state_dir lists the keys that did not fit";
    /// A large share of a source's items was deleted, at once or over several days. For a source
    /// that backs up a command's output, the output shrank by half. The last backup before the
    /// loss is held until you clear the finding.
    MASS_DELETION = "source-mass-deletion", Warning, ByPerson,
        "compare the held backup with the newest one using `strongroom backup diff`. If the deletion was not intended, \
         restore the held backup with `strongroom restore --point ID`. When you no longer need \
         that backup, run `strongroom finding clear`";
    /// A large share of a source's items was overwritten with unrelated content, at once or over several days.
    /// Ransomware causes this. The last backup before the loss is held until you clear the finding.
    MASS_OVERWRITE = "source-mass-overwrite", Warning, ByPerson,
        "compare the held backup with the newest one using `strongroom backup diff`. If the change was not intended, \
         restore the held backup with `strongroom restore --point ID`. When you no longer need \
         that backup, run `strongroom finding clear`";
    /// A source is empty, or lost more than half of its items (five items or more). For a source
    /// with only a few files, the finding is also raised when they are all replaced by fewer or
    /// much smaller files. An unmounted volume can cause this.
    /// The last backup before the loss is held.
    EMPTIED = "source-emptied", Warning, Either,
        "if this was not intended, check for an unmounted volume, or restore the backup named in \
         the finding with `strongroom restore --point ID`. If it was intended, run `strongroom \
         finding clear`. Clearing the finding allows that backup to be pruned";
    /// A directory or namespace still exists but lost all of its items, and it had at least five. The last
    /// backup before the loss is held.
    PART_EMPTIED = "source-part-emptied", Warning, Either,
        "see the agent's log for the name. If this was not intended, check for an unmounted \
         volume, or restore the backup named in the finding with `strongroom restore --point ID`. \
         If it was intended, run `strongroom finding clear`. Clearing the finding allows that \
         backup to be pruned";
    /// A source lost most of its bytes because a large file is now almost empty, as after a failed dump.
    /// The last backup before the loss is held.
    FILES_EMPTIED = "source-files-emptied", Warning, Either,
        "see the agent's log for the file name. If this was not intended, recreate the file, or \
         restore the backup named in the finding with `strongroom restore --point ID`. If it was \
         intended, run `strongroom finding clear`. Clearing the finding allows that backup to be \
         pruned";
    /// A source lost all of its keys, or more than half of them (five keys or more). Keys are items that
    /// decrypt other data, such as Vault's unseal keys or the items that `keys` in `agent.toml`
    /// selects. The last backup before the loss is held.
    KEYS_GONE = "source-keys-gone", Warning, Either,
        "if this was not intended, check the source's `keys` in agent.toml, or restore the backup \
         named in the finding with `strongroom restore --point ID`. If it was intended, run \
         `strongroom finding clear`. Clearing the finding allows that backup to be pruned";
    /// A source was removed from `agent.toml`. Its data remains in older backups, and the last
    /// of those is protected from pruning while this finding is open.
    DROPPED = "source-dropped", Warning, Either,
        "if this was not intended, add the source back to agent.toml. If you removed or renamed \
         it on purpose, run `strongroom finding clear`. Clearing the finding allows that backup \
         to be pruned";
    /// A source now points to a different cluster, for example because its kubeconfig's current context
    /// changed. New backups contain the new cluster. The last backup of the original cluster is held.
    OTHER_CLUSTER = "source-other-cluster", Critical, Either,
        "point agent.toml at the right cluster. With a kubeconfig, set `context`, or the agent \
         uses the current context. If the cluster was rebuilt, run `strongroom finding clear`. \
         Clearing the finding allows that backup to be pruned";
    /// A source has been empty since its first backup.
    EMPTY = "source-empty", Warning, Either,
        "check for an unmounted volume, and check `path` and the patterns in agent.toml. If the \
         source should be empty, run `strongroom finding clear`";
    /// Files changed each time they were read. Their latest copies may be inconsistent, and the backup is
    /// incomplete.
    CHANGED_WHILE_READ = "source-changed-while-read", Warning, ByItself,
        "back up when the files are not being written, or exclude them. skipped.txt in the \
         agent's state_dir lists them";
    /// A pattern in `agent.toml` that selects items or keys matches nothing. The intended items are not
    /// backed up, or are not treated as keys.
    PATTERN_UNMATCHED = "source-pattern-unmatched", Warning, ByItself,
        "correct or remove the pattern in agent.toml. The agent's log and skipped.txt in its \
         state_dir list it";
    /// A pattern in `exclude` or `status`, or a wildcard pattern in `keys`, matches nothing. It may be a precaution.
    PATTERN_UNUSED = "source-pattern-unused", Info, ByItself,
        "correct or remove the pattern in agent.toml. The agent's log and skipped.txt in its \
         state_dir list it";
}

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
         agent.toml`. If NeuVector is empty, see docs/neuvector.md#restore-a-lost-neuvector";
    /// The agent discarded four consecutive Vault or Consul snapshots. They were truncated, damaged
    /// or stalled, or the server lost its leadership during the transfer. If Vault's seal
    /// mechanism (such as its KMS) fails, Vault sends a truncated snapshot but still returns
    /// HTTP 200.
    SNAPSHOT_SPOILT = "source-snapshot-spoilt", Critical, ByItself,
        "see the agent's log for why each snapshot was discarded. Check the server's log for seal \
         errors and leader elections, and check the limits of any proxy in between";
    /// The agent timed out waiting for Vault or Consul to become ready. The server is sealed or has no
    /// leader, or its VaultServer is not `Ready`. The agent still tries to take a snapshot,
    /// which succeeds only if a leader responds. NeuVector is not ready while an import is running,
    /// and after a controller died during an import.
    NOT_READY = "source-not-ready", Warning, ByItself,
        "see the agent's log for the cause. If no Vault server recovers, see \
         docs/vault.md#restore-a-lost-vault. If a NeuVector import does not finish, repeat it, or run \
         `strongroom restore --cluster NAME --backup NUMBER --to-neuvector` with the number of the \
         last complete backup";
    /// Some items in a source could not be read. New backups are marked incomplete. They contain
    /// the last readable version of each item, if there is one.
    UNREADABLE = "source-unreadable", Critical, ByItself,
        "see skipped.txt in the agent's state_dir for the items. For Kubernetes resources, it \
         also gives the cause. Make unreadable files readable by the user that runs the agent";
    /// A source returned less data than expected, or its command failed. New backups are marked
    /// incomplete. They contain the previously backed-up data, if there is any.
    INCOMPLETE = "source-incomplete", Critical, ByItself,
        "fix the error shown in the agent's log, then run `strongroom backup now --config agent.toml`";
    /// The backed-up application, such as an old NeuVector, encrypts values with a publicly
    /// known, hard-coded key. Backups protect these values, but anyone who can read the
    /// application's own data can decrypt them.
    FIXED_KEY = "source-fixed-key", Critical, ByPerson,
        "upgrade that application to a version that generates its own key, let it re-encrypt its data, \
         then run `strongroom finding clear`. Rotate the affected secrets if others could have \
         read them";
    /// The items that `keys` in `agent.toml` marks as encryption keys exceed the limit of 64 MiB
    /// per cluster. Items that do not fit are still backed up: they are encrypted with the ordinary
    /// data, and are restored like other items. Backups can take longer, because the agent reads
    /// these items every time, even if they are unchanged.
    KEYS_TOO_LARGE = "source-keys-too-large", Warning, ByItself,
        "restrict `keys` in agent.toml to items that decrypt other data. skipped.txt in the \
         agent's state_dir lists the keys that did not fit";
    /// Items were deleted in a way that suggests an accident. They are a large share of a source, or
    /// match a rule for Kubernetes, which the message names: a namespace, a CRD, a workload, a key,
    /// an object that a workload requires, or most of a kind. This finding is also raised if a Vault
    /// secrets engine or auth method with data is disabled, or if the output of a `command` source
    /// shrinks by half. Each loss is a finding of its own. It holds the last good backup (protects
    /// it from pruning) until you clear it, or for 30 days after the items match that backup again.
    /// The cluster stays protected.
    MASS_DELETION = "source-mass-deletion", Warning or Info "once the items match the backup again, \
        or if the loss is routine", ByPerson,
        "`strongroom finding list` prints two commands with the loss's ID. If the loss was not \
         intended, run the one that restores it. Otherwise, run the one that clears it";
    /// Many of a source's items were truncated or overwritten, at once or over several days. Their
    /// new content is unrelated to the old, or the same in all of them. Ransomware can cause this.
    /// This finding is also raised if a key, or a Secret or ConfigMap that a workload requires, is
    /// blanked. Each loss is a finding of its own. It holds the last good backup until you clear it,
    /// or for 30 days after the items match that backup again.
    MASS_OVERWRITE = "source-mass-overwrite", Warning or Info "once the items match the backup \
        again, or if the loss is routine", ByPerson,
        "`strongroom finding list` prints two commands with the loss's ID. If the loss was not \
         intended, run the one that restores it. Otherwise, run the one that clears it";
    /// A source is empty, or lost more than half of its items. A partial loss counts only if at
    /// least five items are gone. A small source also counts as emptied if all of its files were
    /// replaced and much less data or fewer files remain. An unmounted volume can cause this.
    /// The last backup before the loss is protected from pruning while this finding is active.
    EMPTIED = "source-emptied", Warning, Either,
        "if this was not intended, check for an unmounted volume, or run `strongroom restore --backup ID`. If it was intended, run `strongroom \
         finding clear`. Clearing the finding allows that backup to be pruned";
    /// A directory that had five or more items is now empty. The
    /// last backup before the loss is protected from pruning while this finding is active.
    PART_EMPTIED = "source-part-emptied", Warning, Either,
        "the agent's log names the directory. If this was not intended, check for an unmounted \
         volume, or run `strongroom restore --backup ID`. \
         If it was intended, run `strongroom finding clear`. Clearing the finding allows that \
         backup to be pruned";
    /// A source lost most of its bytes because a large file is now almost empty, as after a failed dump.
    /// The last backup before the loss is protected from pruning while this finding is active.
    FILES_EMPTIED = "source-files-emptied", Warning, Either,
        "see the agent's log for the file name. If this was not intended, recreate the file, or \
         run `strongroom restore --backup ID`. If it was \
         intended, run `strongroom finding clear`. Clearing the finding allows that backup to be \
         pruned";
    /// A source lost all or most of its encryption keys. Examples are Vault's unseal keys and
    /// the items that `keys` in `agent.toml` selects. A partial loss counts only if at least
    /// five keys are gone. The last backup before the loss is protected from pruning while this finding is
    /// active.
    KEYS_GONE = "source-keys-gone", Warning, Either,
        "if this was not intended, check the source's `keys` in agent.toml, or run `strongroom restore --backup ID`. If it was intended, run \
         `strongroom finding clear`. Clearing the finding allows that backup to be pruned";
    /// A source was removed from `agent.toml`. Its data remains in older backups, and the last
    /// of those is protected from pruning while this finding is active.
    DROPPED = "source-dropped", Warning, Either,
        "if this was not intended, add the source back to agent.toml. If you removed or renamed \
         it on purpose, run `strongroom finding clear`. Clearing the finding allows that backup \
         to be pruned";
    /// A source now points to a different cluster. For example, its kubeconfig's current context
    /// changed, or Vault was initialized again. New backups contain the new cluster. The last
    /// backup of the original cluster is protected from pruning while this finding is active.
    OTHER_CLUSTER = "source-other-cluster", Critical, Either,
        "point agent.toml at the right cluster. If you use a kubeconfig, set `context`; without \
         it, the agent follows the current context. If the cluster was rebuilt, run \
         `strongroom finding clear`. The original cluster's last backup can then be pruned";
    /// A source has been empty since its first backup.
    EMPTY = "source-empty", Warning, Either,
        "check for an unmounted volume, and check `path` and the patterns in agent.toml. If the \
         source should be empty, run `strongroom finding clear`";
    /// Some files were modified while the agent was reading them, on every attempt. Their latest copies may be inconsistent, and the backup is
    /// incomplete.
    CHANGED_WHILE_READ = "source-changed-while-read", Warning, ByItself,
        "back up when the files are not being written, or exclude them. skipped.txt in the \
         agent's state_dir lists them";
    /// A pattern in `agent.toml` that selects items or keys matches nothing. The intended items are not
    /// backed up, or are not treated as keys.
    PATTERN_UNMATCHED = "source-pattern-unmatched", Warning, ByItself,
        "correct or remove the pattern in agent.toml. The agent's log and skipped.txt in its \
         state_dir list it";
    /// A pattern in `agent.toml` matches nothing. It is in a source's `exclude` or `status`
    /// setting, or is a wildcard in its `keys` setting. You can ignore this finding if the
    /// pattern is meant for items that do not exist yet.
    PATTERN_UNUSED = "source-pattern-unused", Info, ByItself,
        "correct or remove the pattern in agent.toml. The agent's log and skipped.txt in its \
         state_dir list it";
}

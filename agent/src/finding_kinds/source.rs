//! What is told of a source, whatever its kind. The subject is its name in `agent.toml`.

proto_types::finding_kinds! {
    /// A source cannot be reached. Points hold what it had when it last could.
    OUT_OF_REACH = "source-out-of-reach", Critical, ByItself,
        "see that it is there, and that the agent's account may open it; the agent's log says what failed";
    /// A Vault, Consul or NeuVector does not take the agent's token or API key. It has ended or may not do enough, or
    /// NeuVector has lost its configuration.
    TOKEN_REFUSED = "source-token-refused", Critical, ByItself,
        "give it a token with the policy of docs/vault.md or docs/consul.md, or a reader's key of NeuVector, then \
         `strongroom backup now --config agent.toml`; for a NeuVector that is empty: docs/operations/neuvector-lost.md";
    /// Four snapshots in a row were thrown away. They were cut short, damaged, stalled, or of a server that did not lead from
    /// their first byte to their last. Vault sends cut ones with status 200 when its seal does not work.
    SNAPSHOT_SPOILT = "source-snapshot-spoilt", Critical, ByItself,
        "the agent's log says what was wrong with each; see the server's log for its seal and for elections, and the \
         limits of proxies between them";
    /// A Vault or Consul was waited for, and is sealed or has no leader; or its VaultServer is not `Ready`. Where a
    /// leader answers all the same, its snapshot is taken.
    NOT_READY = "source-not-ready", Warning, ByItself,
        "`vault status` or `kubectl describe vaultserver` says why; where none of its servers comes back: \
         docs/operations/vault-lost.md";
    /// Something in a source could not be read. Points have it as the one before did, if that had it, and
    /// are not proved complete.
    UNREADABLE = "source-unreadable", Critical, ByItself,
        "skipped.txt in the agent's state_dir lists each item, and the cause for a Kubernetes kind; for a file, give the \
         agent's user read permission";
    /// A source gave less than it should, or its program failed. Points have what the one before had, if that
    /// had it, and are not proved complete.
    INCOMPLETE = "source-incomplete", Critical, ByItself,
        "the agent's log says what failed: mend it, then `strongroom backup now --config agent.toml`";
    /// A source holds values sealed under a vendor's fixed key, which everybody knows. They are safe in the
    /// backups, and as good as clear text where they come from.
    FIXED_KEY = "source-fixed-key", Critical, ByPerson,
        "upgrade the vendor's product to a version with a key of its own, let it seal its data anew, then `strongroom \
         finding clear`; change what was sealed so, if others could read it";
    /// The keys of a cluster are more than the 64 MiB that a key bundle takes. What is beyond is sealed and padded in the
    /// config bundle, and comes back as all else. It is read anew with every backup.
    KEYS_TOO_LARGE = "source-keys-too-large", Warning, ByItself,
        "narrow `keys` in agent.toml to what opens other data; skipped.txt in the agent's state_dir names what has no room";
    /// A large share of a source's items was deleted, at once or over several days. For a command, its output shrank
    /// by half. The last backup before the loss is held until you clear the finding.
    MASS_DELETION = "source-mass-deletion", Warning, ByPerson,
        "compare the held backup with the newest one using `strongroom backup diff`. If the deletion was not intended, \
         restore the held backup with `strongroom restore --point ID`. Then release it with `strongroom finding clear`";
    /// A large share of a source's items was overwritten with unrelated content, at once or over several days.
    /// Ransomware causes this. The last backup before the loss is held until you clear the finding.
    MASS_OVERWRITE = "source-mass-overwrite", Warning, ByPerson,
        "compare the held backup with the newest one using `strongroom backup diff`. If the change was not intended, \
         restore the held backup with `strongroom restore --point ID`. Then release it with `strongroom finding clear`";
    /// A source has nothing left, or lost most of what it had: more than half, and five items at least. Or
    /// none of its few files is left, and there is less instead. An unmounted volume looks like that. The
    /// last full point is held.
    EMPTIED = "source-emptied", Warning, Either,
        "if nobody meant that, look for a volume that is not mounted, or restore with --point and the number that the \
         finding names; if it was meant, `strongroom finding clear`. Until then the point is held";
    /// A directory or namespace of a source is still there, and lost all that it had, five items or more.
    /// The last full point is held.
    PART_EMPTIED = "source-part-emptied", Warning, Either,
        "the agent's log names it; if nobody meant that, look for a volume that is not mounted, or restore with --point and \
         the number that the finding names; if it was meant, `strongroom finding clear`. Until then the point is held";
    /// A source lost most of its bytes: a large file is there with next to nothing in it, as after a dump
    /// that failed. The last full point is held.
    FILES_EMPTIED = "source-files-emptied", Warning, Either,
        "the agent's log names it; if nobody meant that, make the file again, or restore it with --point and the number that \
         the finding names; if it was meant, `strongroom finding clear`. Until then the point is held";
    /// A source has no keys left, or lost most of them: more than half of what goes into the key bundle, and
    /// five at least. The last full point is held.
    KEYS_GONE = "source-keys-gone", Warning, Either,
        "if nobody meant that, look at `keys` of the source in agent.toml, or restore with --point and the number that the \
         finding names; if it was meant, `strongroom finding clear`. Until then the point is held";
    /// `agent.toml` has no source of that name any more. What it had is in older points, and the last one is
    /// held.
    DROPPED = "source-dropped", Warning, Either,
        "put it back into agent.toml if nobody meant that; if it was meant, or has another name now, `strongroom finding \
         clear`. Until then the point is held";
    /// A source is another cluster than before, as when somebody chose another context in its kubeconfig.
    /// Every further point is of the other one. The last point of the first one is held.
    OTHER_CLUSTER = "source-other-cluster", Critical, Either,
        "have agent.toml lead to the right one: with a kubeconfig name its `context`, or it goes on to whatever is chosen \
         there; if the cluster was built anew, `strongroom finding clear`. Until then the point is held";
    /// A source has had nothing to back up from its first point on.
    EMPTY = "source-empty", Warning, Either,
        "look for a volume that is not mounted, and at `path` and the patterns in agent.toml; if it is meant to be empty, \
         `strongroom finding clear`";
    /// Files changed each time they were read. Their newest copies may mix two states, and the point is not
    /// proved complete.
    CHANGED_WHILE_READ = "source-changed-while-read", Warning, ByItself,
        "back up when nobody writes, or exclude them; skipped.txt in the agent's state_dir names them";
    /// A pattern in `agent.toml` that says what to take, or names keys, matches nothing. What it was meant
    /// for is not backed up, or not as a key.
    PATTERN_UNMATCHED = "source-pattern-unmatched", Warning, ByItself,
        "correct it in agent.toml, or remove it; the agent's log and skipped.txt in its state_dir name it";
    /// A pattern in `exclude` or `status`, or a wildcard pattern in `keys`, matches nothing. It may be a precaution.
    PATTERN_UNUSED = "source-pattern-unused", Info, ByItself,
        "correct it in agent.toml, or remove it; the agent's log and skipped.txt in its state_dir name it";
}

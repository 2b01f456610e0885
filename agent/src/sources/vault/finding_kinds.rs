//! What is told of a Vault alone. The subject is its source's name in `agent.toml`.

proto_types::finding_kinds! {
    /// The unseal keys that the agent finds do not open Vault's snapshot. The snapshot is kept, and its point has
    /// failed. At its next restart Vault itself may stay sealed.
    KEYS_WRONG = "source-vault-keys-wrong", Critical, ByItself,
        "after a rekey, put the new unseal keys where the unsealer keeps them, or into `keys_file`; `strongroom vault \
         verify` tries keys on a snapshot, and the agent's log says which generation is wanted";
    /// The right unseal keys do not open all of Vault's snapshot: its storage is damaged. The snapshot is kept, and its
    /// point has failed.
    DAMAGED = "source-vault-damaged", Critical, ByItself,
        "hold the newest proved point (`strongroom backup hold`), and see Vault's log and its disks";
    /// Vault keeps its data neither in Raft nor in Consul, as with `backend: postgresql`, and has no snapshots. It is
    /// not backed up.
    BACKEND = "source-vault-backend", Critical, ByItself,
        "dump its database by a source of the kind `command`, and name its unseal Secret in `keys` of the Kubernetes \
         source; or move it to Raft with `vault operator migrate`";
    /// The AppBinding is a `RemoteRelay`: it leads to the Vault of another cluster, which is not backed up from here.
    RELAY = "source-vault-relay", Warning, ByItself,
        "remove the source from this agent.toml, and add it to the agent of the cluster that runs that Vault";
    /// Vault is sealed by a key service (auto-unseal), or has namespaces with seals of their own. Its snapshot is whole;
    /// nobody here can prove that it opens, and without that key it never does.
    SEAL_UNREADABLE = "source-vault-seal-unreadable", Warning, ByItself,
        "see that the key service keeps its key through whatever this cluster does not survive (`strongroom backup show` \
         names it), and restore into a spare Vault now and then";
    /// The agent cannot read Vault's unseal keys. None are named, the unsealer keeps them in a cloud's key store, or
    /// their Secret is missing or forbidden. The snapshot is whole, and not proved to open.
    KEYS_OUT_OF_REACH = "source-vault-keys-out-of-reach", Warning, ByItself,
        "name a file with them as `keys_file`, or grant what `strongroom agent rbac` prints; the agent's log says what \
         failed";
    /// The VaultServer has `terminationPolicy: WipeOut`, and no point has its unseal keys. Who deletes it deletes the
    /// only copy of them, and no snapshot opens again.
    KEYS_AT_RISK = "source-vault-keys-at-risk", Critical, ByItself,
        "set terminationPolicy to DoNotTerminate or Halt, and let the agent read the keys";
    /// The token that takes snapshots may not restore one, as with the sample policy of KubeVault's pages. A restore
    /// needs another token, or the root token if the point has it.
    CANNOT_RESTORE = "source-vault-cannot-restore", Warning, ByItself,
        "add `update` on sys/storage/raft/snapshot and sys/storage/raft/snapshot-force to its policy: docs/vault.md";
    /// The VaultServer has `terminationPolicy: WipeOut`. Who deletes it deletes its unseal keys, and then the points
    /// have the only copy.
    WIPE_OUT = "source-vault-wipe-out", Info, ByItself,
        "set terminationPolicy to DoNotTerminate or Halt";
}

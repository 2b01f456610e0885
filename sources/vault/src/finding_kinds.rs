//! Finding kinds specific to Vault. Their subject is the source name in `agent.toml`.

proto_types::finding_kinds! {
    /// The unseal keys available to the agent do not decrypt the Vault snapshot. The snapshot is
    /// stored, but the backup is marked as failed. Vault itself may stay sealed after its next
    /// restart.
    KEYS_WRONG = "source-vault-keys-wrong", Critical, ByItself,
        "after a rekey, save the new unseal keys where the agent reads them: in KubeVault's \
         unseal key Secret, or in the file that `keys_file` in agent.toml names. \
         To test keys against a snapshot, run `strongroom vault verify FILE --keys FILE`. The agent's log \
         identifies the set of unseal keys that the snapshot needs";
    /// Vault's cluster ID has changed, and the agent's token or unseal keys no longer work.
    REPLACED = "source-vault-replaced", Critical, ByItself,
        "if Vault lost its data, keep the agent's token and keys, and follow docs/vault.md#restore-a-lost-vault. \
         If you have already restored or replaced Vault, give the agent the token and keys that are valid now";
    /// The unseal keys are correct, but part of the Vault snapshot cannot be decrypted, so Vault's
    /// storage is damaged. The backup is marked as failed, but it has the snapshot and the keys, and
    /// its intact entries can be restored.
    DAMAGED = "source-vault-damaged", Critical, ByItself,
        "protect the newest complete backup with `strongroom backup hold NAME@NUMBER --until 90d`. \
         With a key, `strongroom backup show NAME` lists the damaged entries: restore them from that \
         backup, destroy damaged KV versions, and check Vault's log and disks";
    /// Vault's storage has a damaged entry that Vault reads when a node becomes active. The running
    /// server works until then, and a full restore of this backup is refused. OpenBao 2.6 and 2.7
    /// damage `core/shamir-kek` when the unseal keys of a namespace are rotated.
    CANNOT_RESTART = "source-vault-cannot-restart", Critical, ByItself,
        "do not restart any node. With a key, `strongroom backup show NAME` names the entry. For \
         core/shamir-kek, rotate the root's unseal keys now: run `bao operator rotate-keys -init \
         -key-shares=N -key-threshold=T` with the numbers in `bao status`, and then `bao operator \
         rotate-keys` once per key. Then replace the old root keys where the agent reads them. For another entry, \
         follow \"Damaged entries\" in docs/vault.md";
    /// The agent's unseal keys no longer decrypt an OpenBao namespace that has its own seal. The snapshot
    /// is intact, but the backup lacks that namespace's current keys, so it is incomplete.
    NAMESPACE_KEYS_WRONG = "source-vault-namespace-keys-wrong", Warning, ByItself,
        "replace the namespace's keys in `keys_file` with its current ones, and keep the other keys \
         and the root token there. If the backup should not have them, remove the old ones";
    /// Vault has revoked the root token that is stored with its unseal keys. After a restore into
    /// new nodes, that token does not give access, and Vault 2 refuses `generate-root` without a
    /// token by default.
    ROOT_TOKEN_REVOKED = "source-vault-root-token-revoked", Warning, ByItself,
        "put a valid root token into `keys_file` or the unsealer's Secret. If you keep no root token \
         on purpose, remove the revoked one there, and rehearse \"Regaining access\" in \
         docs/vault.md#regaining-access";
    /// Earlier backups have a valid root token, but the keys that the agent now reads come without one.
    /// This happens if you replace `keys_file` with the output of `vault operator rekey`. Without a root
    /// token, you need another way to log in to a restored Vault.
    ROOT_TOKEN_LOST = "source-vault-root-token-lost", Warning, ByItself,
        "put the root token back into `keys_file` or the unsealer's Secret; keys.json in an earlier \
         backup has it. If you keep no root token on purpose, revoke all of them, and rehearse \
         \"Regaining access\" in docs/vault.md#regaining-access";
    /// The backup contains no Vault token, because the agent logs in and the unseal keys come without
    /// a root token. To verify and use a restored Vault, you need another way to log in.
    NO_TOKEN = "source-vault-no-token", Info, ByItself,
        "add a root token to `keys_file`, or rehearse \"Regaining access\" in \
         docs/vault.md#regaining-access";
    /// Vault is not backed up, because its storage backend does not support snapshots. Snapshots
    /// need the Raft backend, or a Consul backend that a KubeVault AppBinding names.
    BACKEND = "source-vault-backend", Critical, ByItself,
        "in agent.toml, replace this source with a `consul` source for Vault's Consul, or a `command` source that dumps its database. To back up the unseal \
         keys too, add their Secret to the `keys` setting of the Kubernetes source. Alternatively, migrate to Raft with `vault operator migrate`";
    /// This agent does not back up a Vault, because that Vault runs in another cluster. The
    /// source's KubeVault AppBinding is of type `RemoteRelay`: it only forwards requests to the
    /// other cluster.
    RELAY = "source-vault-relay", Warning, ByItself,
        "remove the source from this agent.toml, and add it to the agent in the cluster that \
         runs the Vault";
    /// Vault uses auto-unseal, or some Vault namespaces have their own seals. The snapshot is intact
    /// and the backup is complete, but the agent did not check that it can be decrypted. Without
    /// the seal key, the snapshot cannot be restored.
    SEAL_UNREADABLE = "source-vault-seal-unreadable", Info, ByItself,
        "make sure that the KMS key would survive the loss of this cluster (`strongroom backup \
         show NAME` identifies the key), and regularly test a restore into a spare Vault that cannot reach your databases or clouds";
    /// The agent cannot read Vault's unseal keys. No keys are configured, the unsealer stores them
    /// in a cloud key store, or their Secret is missing or not readable. The snapshot is intact,
    /// but its decryption was not checked.
    KEYS_OUT_OF_REACH = "source-vault-keys-out-of-reach", Warning, ByItself,
        "set `keys_file` to a file with the unseal keys, or apply the permissions that \
         `strongroom agent rbac --config agent.toml` prints. The agent's log shows the cause";
    /// The seal key could not decrypt the snapshot, which is otherwise intact. The key service is
    /// unreachable, denies access or has another key.
    SEAL_FAILED = "source-vault-seal-failed", Warning, ByItself,
        "check the seal setting and its credentials, and that the seal key still exists. The \
         agent's log shows the cause";
    /// The VaultServer has `terminationPolicy: WipeOut`, and no backup contains its unseal keys.
    /// Deleting the VaultServer deletes the only copy of the keys, after which no snapshot can be
    /// decrypted.
    KEYS_AT_RISK = "source-vault-keys-at-risk", Critical, ByItself,
        "set terminationPolicy to DoNotTerminate or Halt, and give the agent access to the \
         unseal keys";
    /// The token that takes Vault snapshots lacks permission to restore them. KubeVault's sample
    /// policy has this limitation. To restore, use a token that has this permission. If the
    /// backup contains Vault's root token, you can use that one.
    CANNOT_RESTORE = "source-vault-cannot-restore", Warning, ByItself,
        "add `update` on sys/storage/raft/snapshot and sys/storage/raft/snapshot-force to the \
         token's policy; see docs/vault.md";
    /// The static token that takes Vault snapshots expires in less than seven days. After that,
    /// Vault is no longer backed up.
    TOKEN_EXPIRING = "source-vault-token-expiring", Warning, ByItself,
        "replace the token with a periodic one, or set `auth` in agent.toml to log in by \
         Kubernetes auth or AppRole; see docs/vault.md. The agent's log shows the remaining time";
    /// The VaultServer has `terminationPolicy: WipeOut`. Deleting it also deletes its unseal keys,
    /// leaving only the copies in backups.
    WIPE_OUT = "source-vault-wipe-out", Info, ByItself,
        "set terminationPolicy to DoNotTerminate or Halt";
}

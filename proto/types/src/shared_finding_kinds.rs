//! Finding kinds that both agents and coordinators raise.

crate::finding_kinds! {
    /// The fleet was recovered to a state from before a rotation of its recovery key, so the retired
    /// key is current again. Its shares may be lost, or in the wrong hands. Agents that know the
    /// newer key make no backups.
    RECOVERY_KEY_RETIRED = "recovery-key-retired", Critical, Either,
        "repeat the rotation with `strongroom fleet recover --finish --recovery-pub FILE --shares`. \
         Pass the newer key's recovery.pub, and the retired key's shares. If you did not recover \
         the fleet, check the agent's recovery.pub, or suspect the coordinators. If the newer \
         key's shares are lost, see docs/lost-coordinators.md#finish-the-recovery, and run `strongroom finding clear`";
    /// An agent no longer had the keys of its earlier backups, so it created new keys and took a
    /// full backup. To decrypt the earlier backups, you need the recovery key or the old cluster
    /// key. The last backup before the key was lost is held (protected from pruning) until you clear
    /// the finding.
    KEY_LINEAGE_BEGUN = "key-lineage-begun", Critical or Info "after an admin approves the agent's new signing key, unless a source or most items are missing", ByPerson,
        "check that the cluster's data is intact, because it could not be compared with the held \
         backup. If you have the old cluster key (kek.key), keep it: it decrypts backups from before this \
         finding. To check that the recovery key decrypts one of those backups, export it and \
         run `strongroom key verify --file FILE --shares`. Then run `strongroom \
         finding clear`";
}

//! Queries on the access log, personal keys and key packages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto_types::access::{AccessLogState, ClusterSet, MembershipProof, PersonalPublicKey};
use proto_types::{AccessHash, ClusterId, KeyFingerprint};

use crate::model::{AccessState, KeyPackage};
use crate::state::State;

/// The cluster sets of the current grants, by key fingerprint. Several users can have the same key.
pub(crate) struct ReaderIndex(BTreeMap<KeyFingerprint, Vec<Arc<ClusterSet>>>);

impl ReaderIndex {
    pub(crate) fn of(access: &AccessState) -> Self {
        let mut readers = BTreeMap::<_, Vec<_>>::new();
        for grant in access.log.grants.values() {
            let sets = readers.entry(grant.key.fingerprint()).or_default();
            sets.extend(access.sets.get(&grant.clusters).cloned());
        }
        Self(readers)
    }

    /// Returns whether a current grant gives this key access to the cluster.
    pub(crate) fn allows(&self, reader: &KeyFingerprint, cluster: ClusterId) -> bool {
        self.0.get(reader).into_iter().flatten().any(|set| !set.leaves_of(cluster).is_empty())
    }
}

impl State {
    /// Returns the head of the access log, and the current signers and grants.
    pub fn access_log(&self) -> &AccessLogState {
        &self.access.log
    }

    /// Returns the encoded entries after the given one, or all entries if the log does not contain
    /// it.
    pub fn access_entries_after(
        &self,
        index: u64,
        hash: AccessHash,
    ) -> impl Iterator<Item = &Arc<[u8]>> {
        let entries = &self.access.entries;
        let known = usize::try_from(index).ok().filter(|index| {
            let entry = index.checked_sub(1).and_then(|position| entries.get(position));
            entry.is_some_and(|entry| entry.hash == hash)
        });
        (known.unwrap_or(0)..entries.len()).map(|position| &entries[position].bytes)
    }

    /// Returns a set that a current grant uses.
    pub fn cluster_set(&self, root: &AccessHash) -> Option<&ClusterSet> {
        self.access.sets.get(root).map(AsRef::as_ref)
    }

    /// Returns a proof for each of the cluster's leaves in each set that a current grant uses.
    pub fn membership_proofs(&self, cluster: ClusterId) -> impl Iterator<Item = MembershipProof> {
        self.access.sets.values().flat_map(move |set| set.proofs(cluster))
    }

    /// Returns the cluster's packages that the key of the user's current grant decrypts, each with
    /// only that envelope. The agent's packages come first, oldest lineage first.
    pub fn key_packages(&self, cluster: &ClusterId, user: &str) -> Vec<KeyPackage> {
        let Some(grant) = self.access.log.grants.get(user) else { return Vec::new() };
        let reader = grant.key.fingerprint();
        let packages = self.packages_of(cluster).filter_map(|package| {
            let envelopes = vec![*package.envelope(&reader)?];
            Some(KeyPackage { keys: package.keys.clone(), envelopes })
        });
        packages.collect()
    }

    /// Returns the fingerprints of the keys that have an envelope for the cluster.
    pub fn key_holders(&self, cluster: &ClusterId) -> BTreeSet<KeyFingerprint> {
        let envelopes = self.packages_of(cluster).flat_map(|package| &package.envelopes);
        envelopes.map(|envelope| envelope.reader).collect()
    }

    /// Returns the last acknowledgement of the cluster's agent, which is empty if there is none.
    pub fn access_acknowledgement(&self, cluster: &ClusterId) -> &[u8] {
        self.access.clusters.get(cluster).map_or(&[], |row| &row.acknowledgement)
    }

    /// Returns the registered public keys, ordered by user name. Revoked users have none.
    pub fn personal_keys(&self) -> impl Iterator<Item = (&String, &PersonalPublicKey)> {
        self.personal_keys.iter()
    }

    fn packages_of(&self, cluster: &ClusterId) -> impl Iterator<Item = &Arc<KeyPackage>> + use<'_> {
        self.access.clusters.get(cluster).into_iter().flat_map(|row| row.packages.values())
    }
}

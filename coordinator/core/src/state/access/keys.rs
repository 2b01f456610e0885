//! Queries on key rotations, on clusters that started over with new keys (lineages), and on the
//! recovery key shares that were confirmed to still exist (attestations).

use std::collections::BTreeMap;

use proto_types::{BundleId, BundleKind, ClusterId, LogTime};

use crate::model::{
    BundleFacts, Fleet, FormerRecoveryKeyRow, KeyOrders, Lineage, RecoveryPublicKey, SHARES_MAX,
    ShareAttestation,
};
use crate::state::State;

/// Time after which a share that has not been attested counts as lost: 180 days.
pub const ATTESTATION_VALIDITY_MS: u64 = 180 * 24 * 60 * 60 * 1000;

/// A summary of recent share attestations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttestationSummary {
    /// Number of shares attested in the last 180 days, in the set that is closest to its threshold.
    pub holders: usize,
    /// Number of shares needed to reconstruct the key, or 0 if no share was ever attested.
    pub threshold: u8,
    /// Whether too few shares are attested and the key is at least 180 days old.
    pub is_overdue: bool,
}

impl State {
    /// Returns a cluster's key rotation counters.
    pub fn key_orders(&self, cluster: &ClusterId) -> KeyOrders {
        self.keys.orders.get(cluster).copied().unwrap_or_default()
    }

    /// Returns the former recovery keys, oldest first.
    pub fn former_recovery_keys(&self) -> impl Iterator<Item = &FormerRecoveryKeyRow> {
        self.keys.former.iter().map(AsRef::as_ref)
    }

    /// Returns the share attestations for the current recovery key, by set and index.
    pub fn attestations(&self) -> impl Iterator<Item = (&([u8; 5], u8), &ShareAttestation)> {
        self.keys.attests.iter()
    }

    /// Returns a cluster's signing key history, if it has started a new lineage.
    pub fn lineage_of(&self, cluster: &ClusterId) -> Option<&Lineage> {
        self.keys.lineages.get(cluster).map(AsRef::as_ref)
    }

    /// Summarizes the share attestations as of `now`.
    pub fn attestation_summary(&self, now: LogTime) -> AttestationSummary {
        let made = self.keys.former.last().map(|former| former.since);
        let made = made.or_else(|| self.fleet().map(|fleet| fleet.created)).unwrap_or_default();
        let mut best = AttestationSummary { holders: 0, threshold: 0, is_overdue: false };
        let mut sets: BTreeMap<[u8; 5], (usize, u8)> = BTreeMap::new();
        for ((set, _), row) in &self.keys.attests {
            let of = sets.entry(*set).or_insert((0, row.threshold));
            of.0 += usize::from(now.millis_since(row.at) < ATTESTATION_VALIDITY_MS);
        }
        // Choose the set that is closest to reconstructing the key.
        let key = |(holders, threshold): (usize, u8)| {
            (holders + usize::from(SHARES_MAX)).saturating_sub(usize::from(threshold))
        };
        if let Some((holders, threshold)) = sets.into_values().max_by_key(|of| key(*of)) {
            (best.holders, best.threshold) = (holders, threshold);
        }
        let enough = best.threshold > 0 && best.holders >= usize::from(best.threshold);
        best.is_overdue = !enough && now.millis_since(made) >= ATTESTATION_VALIDITY_MS;
        best
    }

    /// Returns the wrapped keys that are still encrypted with a former recovery key, with their
    /// metadata.
    pub fn outdated_wraps(&self) -> impl Iterator<Item = (&BundleId, &BundleFacts)> {
        let newest = current_key_generation(self);
        self.bundles
            .iter()
            .filter(move |(_, row)| {
                row.facts.kind == BundleKind::Wraps && row.facts.recovery < newest
            })
            .map(|(id, row)| (id, row.facts.as_ref()))
    }

    /// Returns whether a recovery key rotation is in progress.
    pub fn is_rotating(&self) -> bool {
        self.keys.former.last().is_some_and(|former| !former.finished)
    }

    /// Returns the cluster's key bundles whose wrapped keys are encrypted with a former recovery
    /// key. Each appears once, with the oldest backup that needs it, in backup order.
    pub fn key_bundles_to_rewrap(
        &self,
        cluster: &ClusterId,
    ) -> Vec<(BundleId, proto_types::Sequence)> {
        let newest = current_key_generation(self);
        let mut found: Vec<(BundleId, proto_types::Sequence)> = Vec::new();
        for backup in self.backups(cluster) {
            let needs_rewrap =
                self.bundle(&backup.wraps).is_some_and(|row| row.facts.recovery < newest);
            if needs_rewrap && !found.iter().any(|(id, _)| *id == backup.key_bundle) {
                found.push((backup.key_bundle, backup.sequence));
            }
        }
        found
    }
}

/// Returns the generation of a recovery key, which is the number of keys before it. Returns `None`
/// if new bundles may not be encrypted with this key.
pub(crate) fn recovery_key_generation(
    state: &State,
    fleet: &Fleet,
    named: proto_types::KeyFingerprint,
) -> Option<u32> {
    let of = |key: &RecoveryPublicKey| key.fingerprint() == named;
    if of(&fleet.recovery) {
        return Some(current_key_generation(state));
    }
    // Accept the previous key until the rotation completes, because an agent may not know the new
    // key yet.
    let last = state.keys.former.last().filter(|former| !former.finished && of(&former.key));
    last.map(|_| current_key_generation(state) - 1)
}

/// Returns the generation of the fleet's current recovery key.
pub(crate) fn current_key_generation(state: &State) -> u32 {
    u32::try_from(state.keys.former.len()).unwrap_or(u32::MAX)
}

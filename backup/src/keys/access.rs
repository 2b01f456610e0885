//! Fetches the access log, and tracks what it means for one cluster's agent (decision 0037).

use std::collections::BTreeSet;

use bundle::{KeyPackage, Keyring, ReadKey, RecoveryPublic};
use bytes::Bytes;
use proto::fleet_client::FleetClient;
use proto::v1::access_client::AccessClient;
use proto::{ApiError, v1};
use proto_types::access::{
    AccessChange, AccessError, AccessLogState, ClusterLeaf, ClusterPrefix, LogPosition,
    MembershipProof, PersonalPublicKey, SignedEntry, TrustAnchors,
};
use proto_types::{AccessHash, FleetId, KeyFingerprint, SigningPublicKey};
use serde::{Deserialize, Serialize};

/// Limits the log to about 256 MiB, so that the coordinators cannot exhaust the caller's memory.
const PAGES_MAX: usize = 256;

/// Converts an error for callers that report gRPC errors.
pub fn api_error(error: AccessError) -> ApiError {
    ApiError::new(error.code(), error.to_string())
}

/// A response from the coordinators. None of it is verified yet.
#[derive(Default)]
pub struct FetchedLog {
    /// The entries after the requested position, or the entire log if it lacks that position.
    pub entries: Vec<SignedEntry>,
    /// The hash of the log's last entry, or `None` if there is no log.
    pub head: Option<AccessHash>,
    /// The proofs for the requested cluster, each with the root of its set.
    pub proofs: Vec<(AccessHash, ClusterLeaf)>,
    /// The cluster's key packages for the calling user.
    pub packages: Vec<KeyPackage>,
}

impl FetchedLog {
    /// Fetches the log to its end. An agent passes an empty `cluster`, and gets its own proofs.
    #[proto::boxed]
    pub async fn fetch(
        client: &FleetClient,
        mut after: Option<LogPosition>,
        cluster: &str,
    ) -> Result<Self, ApiError> {
        let mut entries = Vec::new();
        for _ in 0..PAGES_MAX {
            let request = v1::GetAccessLogRequest {
                after_index: after.map_or(0, |after| after.index),
                after_hash: after.map(|it| it.hash.as_bytes().to_vec().into()).unwrap_or_default(),
                cluster: cluster.to_owned(),
            };
            let call = |channel| {
                let request = request.clone();
                async move { AccessClient::new(channel).get_access_log(request).await }
            };
            let page = client.call("reading the access log", call).await?;
            for bytes in &page.entries {
                let entry = SignedEntry::decode(bytes).map_err(api_error)?;
                // The log can be reset between two pages.
                if entry.entry().index == 1 {
                    entries.clear();
                }
                after = Some(entry.position());
                entries.push(entry);
            }
            let head = AccessHash::from_slice(&page.head_hash).ok();
            if page.entries.is_empty() || head == after.map(|after| after.hash) {
                let proofs = page.proofs.iter().filter_map(|it| MembershipProof::decode(it).ok());
                let proofs = proofs.map(|proof| (proof.root(), proof.leaf)).collect();
                let packages = page.packages.iter().map(package_from_wire).collect();
                return Ok(Self { entries, head, proofs, packages });
            }
        }
        Err(api_error(AccessError::Malformed))
    }

    /// Returns the proven leaves of the set with this root.
    pub fn leaves_in(&self, root: AccessHash) -> impl Iterator<Item = &ClusterLeaf> {
        self.proofs.iter().filter(move |(of, _)| *of == root).map(|(_, leaf)| leaf)
    }
}

fn package_from_wire(package: &v1::KeyPackage) -> KeyPackage {
    let envelope = |envelope: &v1::KeyEnvelope| {
        Some((KeyFingerprint::from_slice(&envelope.reader).ok()?, envelope.ciphertext.to_vec()))
    };
    let envelopes = package.envelopes.iter().filter_map(envelope).collect();
    KeyPackage { keys: package.keys.to_vec(), envelopes }
}

/// Converts a key package for a request.
pub fn package_to_wire(package: KeyPackage) -> v1::KeyPackage {
    let envelope = |(reader, ciphertext): (KeyFingerprint, Vec<u8>)| v1::KeyEnvelope {
        reader: Bytes::copy_from_slice(reader.as_bytes()),
        ciphertext: ciphertext.into(),
    };
    let envelopes = package.envelopes.into_iter().map(envelope).collect();
    v1::KeyPackage { keys: package.keys.into(), envelopes }
}

/// An agent's verified view of the access log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessFollower {
    /// Has only the grants that include the agent's cluster.
    log: AccessLogState,
    /// The cluster's signing key when those grants were checked.
    signing_key: Option<SigningPublicKey>,
    /// The latest entry after which someone who may have the cluster's keys lost access.
    revoked_at: Option<LogPosition>,
}

impl AccessFollower {
    /// Returns the last applied entry.
    pub const fn head(&self) -> Option<LogPosition> {
        self.log.head
    }

    /// Returns the keys of the cluster's readers.
    pub fn readers(&self) -> impl Iterator<Item = &PersonalPublicKey> {
        self.log.grants.values().map(|grant| &grant.key)
    }

    /// Returns the readers who may get these keys. Fails if a key is newer than this state, which
    /// may then lack a revocation because it was restored from a copy.
    pub fn readers_for(&self, keys: &[ReadKey]) -> Result<Vec<&PersonalPublicKey>, AccessError> {
        match keys.iter().filter_map(ReadKey::created_at).find(|at| self.is_before(at)) {
            Some(created) => Err(AccessError::Rollback(created.index)),
            None => Ok(self.readers().collect()),
        }
    }

    fn is_before(&self, position: &LogPosition) -> bool {
        self.head().is_none_or(|head| position.is_after(&head))
    }

    /// Returns whether the next key bundle needs a new read key and data key.
    pub fn is_rotation_due(&self, keyring: Option<&Keyring>) -> bool {
        match newest_read_key(keyring) {
            Some(created) => self.revoked_at.is_some_and(|at| at.is_after(&created)),
            None => !self.log.grants.is_empty() || self.revoked_at.is_some(),
        }
    }

    /// Verifies and applies new entries. `keyring` is that of the newest backup, if there is one.
    pub fn advance(
        &self,
        fetched: &FetchedLog,
        (fleet, recovery): (FleetId, &RecoveryPublic),
        cluster: &ClusterLeaf,
        keyring: Option<&Keyring>,
    ) -> Result<Self, AccessError> {
        // The keyring protects against a replay if this state was lost or restored from a copy.
        let created = newest_read_key(keyring);
        let checkpoint = created.filter(|at| self.is_before(at));
        let recovery_keys = [SigningPublicKey::from_bytes(recovery.signing)];
        let trust = TrustAnchors { fleet, recovery_keys: &recovery_keys, checkpoint };
        let mut log = self.log.advance(&fetched.entries, &trust)?;
        if let Some(head) = log.head.filter(|head| Some(head.hash) != fetched.head) {
            return Err(AccessError::Rollback(head.index));
        }

        let mut proven: BTreeSet<AccessHash> =
            fetched.proofs.iter().filter(|(_, leaf)| leaf == cluster).map(|it| it.0).collect();
        if self.signing_key == Some(cluster.signing_key) {
            proven.extend(self.log.grants.values().map(|grant| grant.clusters));
        }
        log.grants.retain(|_, grant| proven.contains(&grant.clusters));
        log.grants.values_mut().for_each(|grant| grant.selectors.clear());

        // Readers and share holders also pass on keys, to users that this agent may never have seen
        // as readers. A removed signer can add such users by forking the log.
        let (mut revoked_at, mut signers) = (self.revoked_at, &self.log.signers);
        for signed in &fetched.entries {
            let is_revocation = match &signed.entry().change {
                AccessChange::Grant { revoked, .. } => {
                    revoked.contains(&ClusterPrefix::of(cluster.id))
                }
                AccessChange::Signers(next) => {
                    let before = std::mem::replace(&mut signers, next);
                    let has_removed = before.values().any(|key| next.values().all(|it| it != key));
                    created.is_some() && (has_removed || signed.entry().index == 1)
                }
            };
            if is_revocation {
                revoked_at = Some(signed.position());
            }
        }
        if self.readers().any(|key| log.grants.values().all(|grant| grant.key != *key)) {
            revoked_at = log.head;
        }
        Ok(Self { log, signing_key: Some(cluster.signing_key), revoked_at })
    }
}

/// Returns the log entry at which the keyring's current read key was created.
pub fn newest_read_key(keyring: Option<&Keyring>) -> Option<LogPosition> {
    keyring?.read_keys().last()?.created_at()
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;

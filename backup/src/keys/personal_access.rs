//! A user's personal key, with the read keys that were shared with it.

use std::collections::HashMap;
use std::io::Cursor;
use std::sync::{Arc, Mutex};

use bundle::{BundleExpectation, KeyBundle, OpenError, PersonalKey, ReadKey, RecoveryPublic};
use proto_types::{ClusterId, HeaderError, SigningPublicKey, lock};

use crate::store::BackupInfo;

/// A user's access to one cluster.
#[derive(Default)]
pub struct ClusterGrant {
    /// The cluster's signing keys according to the user's verified grant.
    pub signers: Vec<SigningPublicKey>,
    /// The read keys from all of the user's key packages.
    pub read_keys: Vec<ReadKey>,
}

/// Decrypts the backups of the clusters whose grants have been added.
pub struct PersonalAccess {
    pub(crate) key: PersonalKey,
    /// The recovery key that also decrypts this user's safety files.
    pub(crate) recovery: RecoveryPublic,
    grants: Mutex<HashMap<ClusterId, Arc<ClusterGrant>>>,
}

impl PersonalAccess {
    /// Starts without any grant.
    pub fn new(key: PersonalKey, recovery: RecoveryPublic) -> Self {
        Self { key, recovery, grants: Mutex::default() }
    }

    /// Returns the personal key.
    pub const fn key(&self) -> &PersonalKey {
        &self.key
    }

    /// Adds or replaces the grant for a cluster.
    pub fn set_grant(&self, cluster: ClusterId, grant: ClusterGrant) {
        lock(&self.grants).insert(cluster, grant.into());
    }

    /// Decrypts a key bundle through its reader record. Anyone can encrypt to a personal key, so
    /// both files must be signed with a key in the grant (invariant K4).
    pub(crate) fn open_key_bundle(
        &self,
        info: &BackupInfo,
        (wraps, key_bundle): (&[u8], &[u8]),
        expect: &BundleExpectation,
    ) -> Result<KeyBundle, OpenError> {
        let grants = lock(&self.grants);
        let grant = grants.get(&info.cluster).cloned().unwrap_or_default();
        drop(grants);
        let granted = grant.signers.first().ok_or(OpenError::NoReadKey)?;
        let (header, _) = bundle::read_header(&mut Cursor::new(key_bundle), expect)?;
        let signer = header.header().signer;
        if !grant.signers.contains(&signer) {
            let (found, expected) = (signer.fingerprint(), granted.fingerprint());
            return Err(HeaderError::WrongSigner { found, expected }.into());
        }
        let expect = expect.signed_by(signer);
        let record = bundle::read_reader_record(wraps, &expect.with_id(info.wraps))?;
        record.open_key_bundle(key_bundle, &grant.read_keys, &expect.with_id(info.key_bundle))
    }
}

#[cfg(test)]
#[path = "personal_access_tests.rs"]
mod tests;

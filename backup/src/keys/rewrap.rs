//! Replaces the wrapped keys of a stored key bundle, for a new recovery key or to add a reader
//! record. No backup data is moved, and the key bundle does not change (invariant B3).

use bundle::{
    BundleExpectation, BundleIdentity, KeyBundle, OpenError, OpenedWraps, ReadKey, ReaderRecord,
    RecoveryPublic, RecoverySecret, SealError,
};
use bytes::Bytes;
use proto::fleet_client::FleetClient;
use proto::v1::keys_client::KeysClient;
use proto::{ApiError, v1};
use proto_types::BundleKind;

use crate::store::{BackupInfo, BackupStore, StoreError, read_small};

/// The encrypted key files of one backup.
pub struct StoredKeys {
    /// The backup's metadata.
    pub info: BackupInfo,
    /// The wrapped keys file.
    pub wraps: Vec<u8>,
    key_bundle: Vec<u8>,
}

impl StoredKeys {
    /// Downloads both files and releases the read lease, because a file that is being read cannot
    /// be replaced.
    #[proto::boxed]
    pub async fn download(store: &dyn BackupStore) -> Result<Self, StoreError> {
        let info = store.backup().clone();
        let wraps = read_small(store, info.wraps, BundleKind::Wraps).await?;
        let key_bundle = read_small(store, info.key_bundle, BundleKind::Key).await?;
        if let Some(lease) = store.lease() {
            lease.release_and_wait().await;
        }
        Ok(Self { info, wraps, key_bundle })
    }

    /// Returns the fleet, cluster and ID that the wrapped keys must have.
    pub fn expect_wraps(&self) -> BundleExpectation {
        BundleExpectation::of(self.info.fleet, self.info.cluster).with_id(self.info.wraps)
    }

    /// Decrypts the key bundle.
    pub fn open(&self, wraps: OpenedWraps) -> Result<OpenedKeys, OpenError> {
        let expect = self.expect_wraps().with_id(self.info.key_bundle);
        let keys = bundle::open_key_bundle(&self.key_bundle, &wraps.content_key, &expect)?;
        Ok(OpenedKeys { wraps, keys })
    }

    /// Decrypts the wrapped keys and the key bundle with the recovery key.
    pub fn open_with_recovery(&self, recovery: &RecoverySecret) -> Result<OpenedKeys, OpenError> {
        self.open(bundle::open_wraps_with_recovery(&self.wraps, recovery, &self.expect_wraps())?)
    }
}

/// The decrypted key files of one backup.
pub struct OpenedKeys {
    pub wraps: OpenedWraps,
    pub keys: KeyBundle,
}

impl OpenedKeys {
    /// Returns whether one of these keys decrypts the existing reader record.
    pub fn is_readable_with(&self, read_keys: &[ReadKey]) -> bool {
        self.wraps.reader_record.as_ref().is_some_and(|it| it.find_key(read_keys).is_some())
    }

    /// Uploads new wrapped keys for `recovery`. With `read_key`, they get a new reader record.
    /// Otherwise they keep the existing one. An agent passes an empty `cluster`.
    #[proto::boxed]
    pub async fn replace_wraps(
        &self,
        (client, cluster): (&FleetClient, &str),
        recovery: &RecoveryPublic,
        read_key: Option<&ReadKey>,
    ) -> Result<(), ApiError> {
        let wraps = self.encrypt(client, recovery, read_key);
        let request = v1::ReplaceWrapsRequest {
            write_id: Some(client.next_write_id()),
            cluster_name: cluster.to_owned(),
            key_bundle_id: Bytes::copy_from_slice(self.keys.file.id.as_bytes()),
            wraps: wraps.map_err(|error| ApiError::new(error.code(), error.to_string()))?.into(),
        };
        let call = |channel| {
            let request = request.clone();
            async move { KeysClient::new(channel).replace_wraps(request).await }
        };
        client.call("replacing the wrapped keys", call).await.map(drop)
    }

    fn encrypt(
        &self,
        client: &FleetClient,
        recovery: &RecoveryPublic,
        read_key: Option<&ReadKey>,
    ) -> Result<Vec<u8>, SealError> {
        let (KeyBundle { file, keyring, secrets }, key) = (&self.keys, &self.wraps.content_key);
        let (header, random) = (file.header.header(), &*client.env().random);
        let identity = BundleIdentity {
            fleet: header.fleet,
            cluster: header.cluster,
            lineage: header.lineage,
            sequence: header.sequence,
            epoch: header.epoch,
            created: client.env().clock.now(),
        };
        let record = match read_key {
            Some(read_key) => {
                ReaderRecord::encrypt(read_key, (file.id, key), keyring, secrets, random)?
            }
            None => self.wraps.reader_record.clone(),
        };
        let wraps =
            bundle::encrypt_wraps(Vec::new(), keyring, key, file.id, &identity, recovery, random)?;
        Ok(bundle::add_reader_record(wraps, record.as_ref(), keyring)?.1)
    }
}

//! Rewraps the cluster's older key bundles for a new recovery key after it is rotated. No backup
//! data is moved, and the key bundles do not change.

use backup::encrypt::EncryptError;
use backup::keys::rewrap::{OpenedKeys, StoredKeys};
use backup::store::{BackupSelector, FleetBackupStore};
use bundle::{BundleExpectation, Kek, OpenError};
use proto::v1::keys_client::KeysClient;
use proto::v1::{self, ReadPurpose};
use proto_types::{Code, Sequence};

use super::Engine;
use crate::backup::{BackupError, open_error};

impl Engine {
    /// Rewraps all key bundles that need it. Failures are retried after the next backup.
    pub(super) async fn rewrap_keys(&mut self) {
        let pending = match self.list_pending_rewraps().await {
            Ok(pending) => pending,
            Err(error) => {
                tracing::warn!(%error, "cannot list the keys that need rewrapping");
                return;
            }
        };
        let mut is_left = false;
        for key_bundle in &pending {
            let Err(error) = self.rewrap_one(key_bundle).await else {
                tracing::info!(sequence = key_bundle.sequence, "wraps_renewed");
                continue;
            };
            tracing::warn!(
                code = %error.code(),
                %error,
                sequence = key_bundle.sequence,
                "cannot rewrap keys for the new recovery key"
            );
            is_left = true;
            // A reader can hold the bundles indefinitely. Stop, so that backups do not wait for
            // each remaining one.
            if error.code() == Code::Busy {
                break;
            }
        }
        if !pending.is_empty() {
            // The newest backup's wrapped keys may have been replaced.
            self.forget_previous();
        }
        self.has_pending_rewraps = is_left;
    }

    async fn list_pending_rewraps(&self) -> Result<Vec<v1::OwedKeyBundle>, BackupError> {
        let response = self
            .client
            .call("listing the keys that need rewrapping", |channel| async move {
                KeysClient::new(channel).get_key_status(v1::GetKeyStatusRequest::default()).await
            })
            .await?;
        Ok(response.owed.into_iter().flat_map(|keys| keys.key_bundles).collect())
    }

    async fn rewrap_one(&self, pending: &v1::OwedKeyBundle) -> Result<(), BackupError> {
        let keys = self.open_stored_keys(pending.sequence).await?;
        Ok(keys.replace_wraps((&self.client, ""), &self.recovery, None).await?)
    }

    /// Downloads and decrypts the key files of an older backup.
    pub(super) async fn open_stored_keys(&self, sequence: u64) -> Result<OpenedKeys, BackupError> {
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        let selector = BackupSelector::Sequence(Sequence::new(sequence));
        let (client, name) = (self.client.clone(), &self.config.cluster);
        let store = FleetBackupStore::open(client, name, selector, ReadPurpose::Restore).await?;
        let stored = StoredKeys::download(&store).await?;
        let expect = BundleExpectation::of(session.fleet, session.cluster);
        let wraps = self.open_older(&stored.wraps, &expect.with_id(stored.info.wraps))?;
        stored.open(wraps).map_err(open_error("an older key bundle"))
    }

    /// Decrypts an older backup's wrapped keys with a current KEK or a former one from the newest
    /// keyring.
    fn open_older(
        &self,
        wraps: &[u8],
        expect: &BundleExpectation,
    ) -> Result<bundle::OpenedWraps, BackupError> {
        let what = "the wrapped keys of an older backup";
        let first = match self.state_dir.store_secret().open_wraps(wraps, expect) {
            Err(error @ OpenError::WrongKek(_)) => error,
            result => return result.map_err(open_error(what)),
        };
        let keks: Vec<&Kek> = match self.newest_keyring() {
            Some(keyring) => keyring.keks().map(|(_, kek)| kek).collect(),
            None => Vec::new(),
        };
        for kek in keks.into_iter().rev() {
            match bundle::open_wraps_with_kek(wraps, kek, expect) {
                Err(OpenError::WrongKek(_)) => {}
                result => return result.map_err(open_error(what)),
            }
        }
        Err(open_error(what)(first))
    }
}

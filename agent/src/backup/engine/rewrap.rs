//! Rewraps the cluster's older key bundles for a new recovery key after it is rotated. No backup
//! data is moved, and the key bundles do not change.

use bundle::{BundleExpectation, BundleIdentity, Kek, OpenError};
use bytes::Bytes;
use point::encrypt::EncryptError;
use point::point_store::{FleetPointStore, PointSelector, PointStore, read_small};
use proto::v1::keys_client::KeysClient;
use proto::v1::{self, ReadPurpose};
use proto_types::{BundleKind, Code, Sequence};

use super::Engine;
use crate::backup::{BackupError, opening};

impl Engine {
    /// Rewraps all key bundles that need it. Failures are retried after the next backup.
    pub(super) async fn rewrap_keys(&mut self) {
        let owed = match self.list_pending_rewraps().await {
            Ok(owed) => owed,
            Err(error) => {
                tracing::warn!(%error, "cannot list the keys that need rewrapping");
                return;
            }
        };
        let mut is_left = false;
        for key_bundle in &owed {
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
        if !owed.is_empty() {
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
        Ok(response.owed.into_iter().flat_map(|owed| owed.key_bundles).collect())
    }

    async fn rewrap_one(&self, owed: &v1::OwedKeyBundle) -> Result<(), BackupError> {
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        let selector = PointSelector::Sequence(Sequence::new(owed.sequence));
        let (client, name) = (self.client.clone(), &self.config.cluster);
        let store = FleetPointStore::open(client, name, selector, ReadPurpose::Restore).await?;
        let info = store.point().clone();
        let wraps = read_small(&store, info.wraps, BundleKind::Wraps).await;
        let keys = read_small(&store, info.key_bundle, BundleKind::Key).await;
        // Release the read lease first, because a file that is being read cannot be replaced.
        store.end().await;
        let (wraps, keys) = (wraps?, keys?);
        let expect = BundleExpectation::of(session.fleet, session.cluster);
        let opened = self.open_older(&wraps, &expect.with_id(info.wraps))?;
        let keys =
            bundle::open_key_bundle(&keys, &opened.content_key, &expect.with_id(info.key_bundle))
                .map_err(opening("an older key bundle"))?;
        let header = keys.file.header.header();
        let identity = BundleIdentity {
            fleet: session.fleet,
            cluster: session.cluster,
            lineage: header.lineage,
            sequence: header.sequence,
            epoch: session.epoch,
            created: self.env.clock.now(),
        };
        let (_, bytes) = bundle::seal_wraps(
            Vec::new(),
            &keys.keyring,
            &opened.content_key,
            info.key_bundle,
            &identity,
            &self.recovery,
            &*self.env.random,
        )?;
        let request = v1::ReplaceWrapsRequest {
            write_id: Some(self.client.next_write_id()),
            cluster_name: String::new(),
            key_bundle_id: Bytes::copy_from_slice(info.key_bundle.as_bytes()),
            wraps: bytes.into(),
        };
        self.client
            .call("rewrapping keys", |channel| {
                let request = request.clone();
                async move { KeysClient::new(channel).replace_wraps(request).await }
            })
            .await?;
        Ok(())
    }

    /// Decrypts an older backup's wrapped keys with a current KEK or a former one from the newest
    /// keyring.
    fn open_older(
        &self,
        wraps: &[u8],
        expect: &BundleExpectation,
    ) -> Result<bundle::OpenedWraps, BackupError> {
        let what = "the wrapped keys of an older backup";
        let first = match self.home.store_secret().open_wraps(wraps, expect) {
            Err(error @ OpenError::WrongKek(_)) => error,
            result => return result.map_err(opening(what)),
        };
        let keks: Vec<&Kek> = match self.newest_keyring() {
            Some(keyring) => keyring.keks().map(|(_, kek)| kek).collect(),
            None => Vec::new(),
        };
        for kek in keks.into_iter().rev() {
            match bundle::open_wraps_with_kek(wraps, kek, expect) {
                Err(OpenError::WrongKek(_)) => {}
                result => return result.map_err(opening(what)),
            }
        }
        Err(opening(what)(first))
    }
}

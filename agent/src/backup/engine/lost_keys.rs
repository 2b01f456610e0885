//! Recovery from lost keys.
//!
//! A lost signing key is recovered from the newest key bundle. If the KEK of the newest backup is
//! unknown, or the coordinators were restored without that backup's files, the cluster starts a new
//! lineage: a full backup with new keys that succeeds the undecryptable one.

use std::collections::BTreeSet;

use backup::encrypt::EncryptError;
use bundle::{BundleExpectation, OpenError, PreviousRecoveryKey, RecoveryPublic};
use bytes::Bytes;
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto::v1::keys_client::KeysClient;
use proto_types::{BundleId, BundleKind, Code, FleetId, LineageStatement, SigningPublicKey};

use super::Engine;
use super::keys::UndecryptableParent;
use crate::backup::previous::{BackupHead, PreviousBackup};
use crate::backup::{BackupError, open_error};
use crate::keys::notices::KeyNotice;

fn is_wrong_kek(error: &BackupError) -> bool {
    matches!(error, BackupError::Open { source, .. } if matches!(**source, OpenError::WrongKek(_)))
}

/// Returns whether the coordinators were restored without the bundles needed to decrypt this
/// backup. An old disk may still supply them, but backups do not wait for that.
fn is_absent(error: &BackupError, backup: &v1::Point) -> bool {
    backup.absent_bundles > 0 && error.code() == Code::BundleNotFound
}

/// Returns the bundles that a backup needs, as listed by the coordinators.
pub(super) fn listed_bundles(backup: &v1::Point) -> Result<BTreeSet<BundleId>, BackupError> {
    let ids = backup.bundles.iter().map(|info| BundleId::from_slice(&info.bundle_id));
    ids.collect::<Result<_, _>>()
        .map_err(|_| BackupError::Answer("bundle list for the latest backup"))
}

impl Engine {
    /// Decrypts the newest backup, or starts a new lineage after it.
    pub(super) async fn open_or_start_lineage(
        &mut self,
        head: Option<&v1::Point>,
    ) -> Result<Option<PreviousBackup>, BackupError> {
        let session = self.session.as_mut().ok_or(EncryptError::Lost)?;
        session.undecryptable_parent = None;
        let (lineage, registered) = (session.lineage, session.signer);
        let ours = self.state_dir.signing_key().public();
        let Some(backup) = head else {
            if registered != ours {
                self.begin_lineage().await?;
            }
            return Ok(None);
        };
        if registered != ours && backup.lineage != lineage {
            // The lost key has signed no backup from which it could be recovered.
            self.begin_lineage().await?;
        } else if registered != ours {
            match self.recover_signing_key(backup, &registered).await {
                Ok(()) => {}
                Err(error) if is_wrong_kek(&error) => self.begin_lineage().await?,
                Err(error) => return Err(error),
            }
        } else if backup.lineage == lineage {
            match self.open_previous(backup).await {
                Ok(previous) => return Ok(Some(previous)),
                Err(error) if is_wrong_kek(&error) => self.begin_lineage().await?,
                // Missing files are reported as `bundles-absent`, and do not mean that keys were
                // lost.
                Err(error) if is_absent(&error, backup) => {
                    match self.opens_newest_intact_backup().await? {
                        true => self.register_lineage().await?,
                        false => self.begin_lineage().await?,
                    }
                }
                Err(error) => return Err(error),
            }
        }
        // The backup may be decryptable now that the signing key is recovered.
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        if backup.lineage == session.lineage {
            return self.open_previous(backup).await.map(Some);
        }
        let undecryptable_parent = UndecryptableParent {
            head: BackupHead::from_wire(backup)?,
            needs: listed_bundles(backup)?,
        };
        let session = self.session.as_mut().ok_or(EncryptError::Lost)?;
        session.undecryptable_parent = Some(undecryptable_parent);
        Ok(None)
    }

    /// Recovers the cluster's signing key from its newest key bundle.
    async fn recover_signing_key(
        &self,
        backup: &v1::Point,
        registered: &SigningPublicKey,
    ) -> Result<(), BackupError> {
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        let bundle_loader = self.bundle_loader(session);
        let head = BackupHead::from_wire(backup)?;
        let expect = BundleExpectation::of(session.fleet, session.cluster).signed_by(*registered);
        let wraps = bundle_loader.load_encrypted(&head, head.wraps, BundleKind::Wraps).await?;
        let wraps = self
            .state_dir
            .store_secret()
            .open_wraps(&wraps, &expect.with_id(head.wraps))
            .map_err(open_error("the wrapped keys of the previous backup"))?;
        let keys = bundle_loader.load_encrypted(&head, head.key_bundle, BundleKind::Key).await?;
        let keys =
            bundle::open_key_bundle(&keys, &wraps.content_key, &expect.with_id(head.key_bundle))
                .map_err(open_error("the key bundle of the previous backup"))?;
        let found = keys.keyring.signing_key()?;
        if found.public() != *registered {
            let registered = registered.fingerprint();
            return Err(BackupError::OtherSigningKey {
                registered,
                ours: found.public().fingerprint(),
            });
        }
        self.state_dir.add_notice(KeyNotice::SigningKeyFound)?;
        self.state_dir.install_recovered_signing_key(found)?;
        tracing::warn!("signing_key_found");
        Ok(())
    }

    /// Returns whether the cluster key decrypts the newest backup that has all its bundles, or
    /// `true` if there is none.
    async fn opens_newest_intact_backup(&self) -> Result<bool, BackupError> {
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        let cluster_name = self.config.cluster.clone();
        let mut request = v1::ListPointsRequest { cluster_name, ..Default::default() };
        let head = loop {
            let listing = self.client.call("looking for an intact backup", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).list_points(request).await }
            });
            let page = listing.await?;
            if let Some(backup) = page.points.iter().find(|backup| backup.absent_bundles == 0) {
                break BackupHead::from_wire(backup)?;
            }
            if page.next_page_token.is_empty() {
                return Ok(true);
            }
            request.page_token = page.next_page_token;
        };
        let wraps = self
            .bundle_loader(session)
            .load_encrypted(&head, head.wraps, BundleKind::Wraps)
            .await?;
        let expect = BundleExpectation::of(session.fleet, session.cluster).with_id(head.wraps);
        Ok(self.state_dir.store_secret().open_wraps(&wraps, &expect).is_ok())
    }

    /// Begins a new lineage after a loss of keys, and raises a finding for it.
    async fn begin_lineage(&mut self) -> Result<(), BackupError> {
        // For a new signing key, the coordinators raise the finding. Raising it again would undo an
        // approval, which lowers its severity.
        if !self.state_dir.signing_key_is_new() {
            self.state_dir.add_notice(KeyNotice::LineageBegun)?;
        }
        self.register_lineage().await
    }

    /// Registers the cluster's next lineage with the coordinators.
    async fn register_lineage(&mut self) -> Result<(), BackupError> {
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        let key = self.state_dir.signing_key();
        let statement = LineageStatement {
            fleet: session.fleet,
            cluster: session.cluster,
            lineage: session.lineage + 1,
            signing_key: key.public(),
        };
        let request = v1::BeginLineageRequest {
            write_id: Some(self.client.next_write_id()),
            epoch: session.epoch.get(),
            lineage: statement.lineage,
            signing_key: Bytes::copy_from_slice(key.public().as_bytes()),
            signature: Bytes::copy_from_slice(&key.sign_lineage(&statement)),
        };
        let response = self
            .client
            .call("starting a new key lineage", |channel| {
                let request = request.clone();
                async move { KeysClient::new(channel).begin_lineage(request).await }
            })
            .await?;
        if self.state_dir.signing_key_is_new() {
            self.state_dir.promote_signing_key()?;
        }
        tracing::warn!(
            lineage = response.lineage,
            approved = response.approved,
            signing_key = %key.public().fingerprint(),
            "key_lineage_begun"
        );
        let session = self.session.as_mut().ok_or(EncryptError::Lost)?;
        session.lineage = response.lineage;
        session.signer = key.public();
        Ok(())
    }

    /// Accepts the fleet's recovery key if it is the pinned key, or a chain of signatures leads to
    /// it from the pinned key (invariant K3).
    pub(super) fn follow_recovery(
        &mut self,
        fleet: FleetId,
        found: RecoveryPublic,
        former: &[v1::FormerRecoveryKey],
    ) -> Result<(), BackupError> {
        self.known_generation = u32::try_from(former.len()).unwrap_or(u32::MAX);
        if found == self.recovery {
            return Ok(());
        }
        let other = || BackupError::OtherRecoveryKey {
            pinned: self.recovery.fingerprint(),
            found: found.fingerprint(),
        };
        let half = |bytes: &[u8]| <[u8; 32]>::try_from(bytes).map_err(|_| other());
        let steps = former
            .iter()
            .map(|row| {
                Ok(PreviousRecoveryKey {
                    key: RecoveryPublic { hpke: half(&row.hpke)?, signing: half(&row.signing)? },
                    signature: row.signature[..].try_into().map_err(|_| other())?,
                })
            })
            .collect::<Result<Vec<_>, BackupError>>()?;
        if !self.recovery.leads_to(fleet, &steps, &found) {
            return Err(other());
        }
        self.state_dir.save_recovery_successor(&self.configured_recovery, &found)?;
        tracing::warn!(
            before = %self.recovery.fingerprint(),
            now = %found.fingerprint(),
            "recovery_key_followed"
        );
        self.recovery = found;
        Ok(())
    }
}

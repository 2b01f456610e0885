//! Key handling for a backup: selects the keyring, and performs key rotation before and after the
//! run. Rotation requests arrive with the session and with each acknowledgement.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use backup::encrypt::EncryptError;
use backup::keys::access::newest_read_key;
use bundle::Keyring;
use bytes::Bytes;
use proto::v1;
use proto::v1::keys_client::KeysClient;
use proto_types::BundleId;

use super::Engine;
use super::run::BackupRun;
use crate::backup::BackupError;
use crate::backup::previous::{BackupHead, PreviousBackup};

/// The key rotation requests for this cluster that the agent has received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct KeyRotationRequests {
    pub(super) orders: v1::KeyOrders,
    /// Number of recovery keys that preceded the fleet's current one.
    pub(super) generation: u32,
    /// The KEK and data key requests that the running backup fulfills. Requests that arrive with
    /// its acknowledgement apply to the next backup.
    planned: (u64, u64),
    /// The requests fulfilled by an acknowledged backup, whether or not that has been reported.
    fulfilled: (u64, u64),
}

impl KeyRotationRequests {
    /// Returns whether the running backup must rotate the KEK.
    const fn kek(&self) -> bool {
        self.planned.0 > self.orders.kek_done && self.planned.0 > self.fulfilled.0
    }
    /// Returns whether the running backup must rotate the data key.
    const fn dek(&self) -> bool {
        self.planned.1 > self.orders.dek_done && self.planned.1 > self.fulfilled.1
    }
    /// Returns whether there are requests that no backup has fulfilled.
    const fn has_pending(&self) -> bool {
        let kek = self.orders.kek > self.orders.kek_done && self.orders.kek > self.fulfilled.0;
        let dek = self.orders.dek > self.orders.dek_done && self.orders.dek > self.fulfilled.1;
        kek || dek
    }
    const fn is_reported(&self) -> bool {
        self.fulfilled.0 <= self.orders.kek_done && self.fulfilled.1 <= self.orders.dek_done
    }
}

/// The newest backup, when its keys are lost. The next backup still succeeds it, but shares nothing
/// with it.
pub(super) struct UndecryptableParent {
    pub(super) head: BackupHead,
    pub(super) needs: BTreeSet<BundleId>,
}

impl Engine {
    pub(super) fn with_key_requests<T>(
        &self,
        work: impl FnOnce(&mut KeyRotationRequests) -> T,
    ) -> T {
        work(&mut self.wanted.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records the key requests from a coordinator's response.
    pub(super) fn record_key_requests(&self, orders: Option<v1::KeyOrders>, generation: u32) {
        self.with_key_requests(|wanted| {
            wanted.orders = orders.unwrap_or_default();
            wanted.generation = wanted.generation.max(generation);
        });
    }

    /// Returns whether a key change is pending that should not wait for the next backup.
    pub(super) fn is_key_change_pending(&self) -> bool {
        // If the cluster key changed during the commit, the backup still needs the previous key.
        let is_changed = self.state_dir.store_secret().is_unchanged().is_ok_and(|same| !same);
        is_changed
            || self.with_key_requests(|wanted| {
                wanted.has_pending() || wanted.generation > self.known_generation
            })
    }

    /// Drops the session if there is a newer recovery key. The next session response has the key
    /// and its signer.
    pub(super) fn refresh_recovery_key(&mut self) {
        if self.with_key_requests(|wanted| wanted.generation) > self.known_generation {
            (self.session, self.synced) = (None, false);
        }
    }

    /// Polls the coordinators for key change requests and checks the cluster key. Returns whether a
    /// backup is needed to apply a change, which is always `false` before the first session.
    #[proto::boxed]
    pub async fn poll_key_requests(&mut self) -> Result<bool, BackupError> {
        let Some(session) = &self.session else { return Ok(false) };
        let cluster = session.cluster;
        let found = self
            .client
            .call("checking for key change requests", |channel| async move {
                let request = v1::GetKeyStatusRequest::default();
                KeysClient::new(channel).get_key_status(request).await
            })
            .await?;
        let is_ours = |keys: &&v1::ClusterKeys| {
            keys.cluster.as_ref().is_some_and(|row| row.cluster_id == cluster.as_bytes()[..])
        };
        let Some(ours) = found.clusters.iter().find(is_ours) else { return Ok(false) };
        self.record_key_requests(
            ours.orders,
            u32::try_from(found.former.len()).unwrap_or(u32::MAX),
        );
        let wanted = self.is_key_change_pending();
        if wanted {
            self.refresh_recovery_key();
        }
        Ok(wanted)
    }

    /// Runs before a backup. Detects a lost or manually replaced cluster key, and prepares a
    /// requested new one, which is durable before anything is encrypted with it.
    pub(super) fn prepare_keys(&self) -> Result<(), BackupError> {
        let random = &*self.env.random;
        if let Some(change) = self.state_dir.check_kek(random)? {
            tracing::warn!(?change, "store_secret_changed");
        }
        let new_kek = self.with_key_requests(|wanted| {
            wanted.planned = (wanted.orders.kek, wanted.orders.dek);
            wanted.kek()
        });
        if new_kek {
            self.state_dir.store_secret().prepare(random)?;
        }
        Ok(())
    }

    /// Runs after an acknowledged backup. Installs its KEK and reports the fulfilled requests.
    pub(super) async fn commit_key_changes(&mut self) -> Result<(), BackupError> {
        let Some(previous) = &self.previous else { return Ok(()) };
        self.state_dir.store_secret().promote_if_acknowledged(&previous.keyring)?;
        let done = self.with_key_requests(|wanted| {
            wanted.fulfilled = wanted.planned;
            (!wanted.is_reported()).then_some(wanted.fulfilled)
        });
        let Some((kek, dek)) = done else { return Ok(()) };
        let request = v1::RecordKeysRequest {
            write_id: Some(self.client.next_write_id()),
            epoch: self.status.epoch,
            kek,
            dek,
        };
        let result = self
            .client
            .call("reporting a key change", |channel| {
                let request = request.clone();
                async move { KeysClient::new(channel).record_keys(request).await }
            })
            .await;
        match result {
            Ok(_) => {
                tracing::info!(kek, dek, "keys_changed");
                self.with_key_requests(|wanted| {
                    wanted.orders.kek_done = wanted.orders.kek_done.max(kek);
                    wanted.orders.dek_done = wanted.orders.dek_done.max(dek);
                });
            }
            // The next backup reports it again.
            Err(error) => tracing::warn!(%error, "cannot report a key change to the coordinators"),
        }
        Ok(())
    }
}

impl BackupRun<'_> {
    /// Returns the newest backup, which is the parent of the next one.
    pub(super) fn parent<'a>(
        &'a self,
        previous: Option<&'a PreviousBackup>,
    ) -> Option<&'a BackupHead> {
        let undecryptable_parent = self.session.undecryptable_parent.as_ref();
        previous
            .map(|previous| &previous.head)
            .or_else(|| undecryptable_parent.map(|undecryptable_parent| &undecryptable_parent.head))
    }

    /// Returns the bundles that the newest backup needs.
    pub(super) fn parent_needs<'a>(
        &'a self,
        previous: Option<&'a PreviousBackup>,
    ) -> Option<&'a BTreeSet<BundleId>> {
        let undecryptable_parent = self.session.undecryptable_parent.as_ref();
        previous.map(|previous| &previous.needs).or_else(|| {
            undecryptable_parent.map(|undecryptable_parent| &undecryptable_parent.needs)
        })
    }

    /// Enforces invariant B4: the KEK that wraps the keys must be the one currently stored, even if
    /// it was replaced during the backup.
    pub(super) fn require_same_kek(&self) -> Result<(), BackupError> {
        if self.engine.state_dir.store_secret().is_unchanged()? {
            Ok(())
        } else {
            Err(BackupError::KekChanged)
        }
    }

    /// Returns whether a new key bundle is needed even if no item changed.
    pub(super) fn keys_due(&self, previous: &PreviousBackup) -> bool {
        let wrapping_kek = self.engine.state_dir.store_secret().wrapping_kek();
        previous.keyring.generation_of(&wrapping_kek) != Some(previous.keyring.kek_generation())
            || previous.recovery != self.engine.recovery.fingerprint()
            || self.engine.with_key_requests(|wanted| wanted.dek())
            || self.engine.is_read_key_due(Some(&previous.keyring))
    }

    /// Returns the keyring to encrypt with, and whether it changed and so requires a new key
    /// bundle.
    pub(super) fn keyring(
        &self,
        previous: Option<&mut PreviousBackup>,
    ) -> Result<(Arc<Keyring>, bool), BackupError> {
        let engine = self.engine;
        let random = &*engine.env.random;
        let wrapping_kek = engine.state_dir.store_secret().wrapping_kek();
        let Some(previous) = previous else {
            let signing = engine.state_dir.signing_key();
            let lineage = self.session.lineage;
            let mut keyring =
                Keyring::create(lineage, &wrapping_kek, &signing, self.started, random);
            if engine.is_read_key_due(None) {
                self.add_read_key(&mut keyring)?;
            }
            return Ok((Arc::new(keyring), true));
        };
        let ordered = engine.with_key_requests(|wanted| wanted.dek());
        let is_read_key_due = engine.is_read_key_due(Some(&previous.keyring));
        let new_dek = ordered || is_read_key_due || previous.keyring.dek_due(self.started);
        if !new_dek && !self.keys_due(previous) {
            return Ok((previous.keyring.clone(), false));
        }
        let mut needed = previous.current.key_needs().deks;
        needed.extend(&previous.base.deks);
        // A drill or an automatic restore may be using the current keyring.
        let mut keyring = previous.keyring.duplicate();
        let before = keyring.kek_generation();
        let generation = keyring.add_kek(&wrapping_kek);
        // Anyone who has a replaced KEK or recovery key can decrypt the current read key.
        let is_exposed =
            ordered || generation != before || previous.recovery != engine.recovery.fingerprint();
        if is_read_key_due || is_exposed && !keyring.read_keys().is_empty() {
            self.add_read_key(&mut keyring)?;
        }
        if new_dek {
            keyring.retain_deks(&needed);
            keyring.add_dek(self.started, random)?;
            tracing::info!(ordered, "switched to a new data key");
        }
        tracing::info!(
            kek_generation = generation.get(),
            "writing a new key bundle for this backup"
        );
        previous.keyring = Arc::new(keyring);
        Ok((previous.keyring.clone(), true))
    }

    fn add_read_key(&self, keyring: &mut Keyring) -> Result<(), BackupError> {
        let (head, newest) = (self.engine.access.follower().head(), newest_read_key(Some(keyring)));
        // The log's state can be lost, or older than the keyring.
        let latest = head.into_iter().chain(newest).max_by_key(|at| (at.epoch, at.index));
        Ok(keyring.add_read_key(latest.ok_or(EncryptError::Lost)?, &*self.engine.env.random)?)
    }

    /// Publishes a new read key before the commit that needs it, so that readers can decrypt the
    /// backup even if the cluster is lost right afterwards. A failure does not stop the backup.
    pub(super) async fn publish_new_read_key(&self, keyring: &Keyring, known: usize) {
        if keyring.read_keys().len() > known
            && let Err(error) =
                self.engine.publish_read_keys(keyring.read_keys(), Bytes::new()).await
        {
            tracing::warn!(%error, "cannot share the new read key; retrying after the backup");
        }
    }
}

//! Applies the access log: shares the read keys with the cluster's readers, adds reader records to
//! older key bundles, and acknowledges each change (decision 0037).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use backup::encrypt::EncryptError;
use backup::files::json_checksum::{append_checksum, is_intact};
use backup::files::state_files::versioned_path;
use backup::keys::access::{AccessFollower, FetchedLog, api_error, package_to_wire};
use backup::source::findings::{clear, raise};
use bundle::{KeyPackage, Keyring, ReadKey, ReadKeyId};
use bytes::Bytes;
use proto::v1;
use proto::v1::access_client::AccessClient;
use proto::v1::catalog_client::CatalogClient;
use proto_types::access::{AccessError, Acknowledgement, ClusterLeaf, LogPosition};
use proto_types::{AccessHash, Code};
use serde::{Deserialize, Serialize};

use super::Engine;
use crate::backup::BackupError;
use crate::finding_kinds::ACCESS_LOG_REJECTED;

const FILE: &str = "access.json";
const VERSION: u32 = 1;
/// Number of older key bundles that one step handles. Backups can run between steps.
const BACKFILL_BATCH: usize = 16;

/// The contents of `access.json`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct SavedAccess {
    version: u32,
    follower: AccessFollower,
    /// The keyring's first read key, once all older key bundles have a reader record.
    backfilled: Option<ReadKeyId>,
}

/// The acknowledgement that the coordinators have: the agent's epoch, the statement, and the newest
/// read key in its package.
type Published = (u64, Acknowledgement, Option<ReadKeyId>);

/// Identifies the contents of a key package: the agent's epoch, the log entry that determined the
/// readers, and the newest read key.
type PackageVersion = (u64, Option<LogPosition>, Option<ReadKeyId>);

/// The agent's progress in applying the access log.
pub(super) struct AccessState {
    path: PathBuf,
    saved: SavedAccess,
    published: Option<Published>,
    /// The package that the coordinators are known to have.
    package: Mutex<Option<PackageVersion>>,
    /// One backup for each key bundle that the backfill has yet to check, or `None` before it starts.
    unchecked: Option<Vec<u64>>,
    /// The agent's epoch in which the coordinators are known to have no finding about a rejected log.
    accepted_in: Option<u64>,
}

impl AccessState {
    /// Loads the state. If it is missing or damaged, the log is verified again from its start.
    pub(super) fn load(state_dir: &Path) -> Self {
        let path = versioned_path(state_dir, FILE, VERSION);
        let json = std::fs::read(&path).ok().filter(|json| is_intact(json));
        let saved = json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        let package = Mutex::default();
        Self { path, saved, published: None, package, unchecked: None, accepted_in: None }
    }

    fn replace_package(&self, version: Option<PackageVersion>) -> Option<PackageVersion> {
        let mut package = self.package.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut package, version)
    }

    pub(super) const fn follower(&self) -> &AccessFollower {
        &self.saved.follower
    }
}

/// Returns the view of the access log that an agent would start with in this directory.
pub fn saved_access_log(state_dir: &Path) -> AccessFollower {
    AccessState::load(state_dir).saved.follower
}

/// The work that is left after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessWork {
    /// The log is applied and acknowledged.
    None,
    /// A backup must commit new keys first.
    Backup,
    /// More key bundles need a reader record.
    Backfill,
}

impl Engine {
    /// Takes the next step towards applying the log that ends with `head`. Sends no request if there
    /// is nothing to do.
    #[proto::boxed]
    pub async fn apply_access_log(&mut self, head: AccessHash) -> Result<AccessWork, BackupError> {
        let is_new = self.access.follower().head().is_none_or(|known| known.hash != head);
        self.ensure_session().await?;
        if is_new {
            self.advance_access_log().await?;
        }
        if self.access.accepted_in != Some(self.status.epoch) {
            self.report_rejection(None).await?;
        }
        if self.is_read_key_due(self.newest_keyring().map(|keyring| &**keyring)) {
            return Ok(AccessWork::Backup);
        }
        // Readers get the keys for new backups without waiting for the backfill.
        self.acknowledge_access().await?;
        if !self.is_backfilling() {
            // Verifying the log can reveal a new recovery key before the poll for key requests does.
            let recovery = self.recovery.fingerprint();
            let is_rewrap_due = self.previous.as_ref().is_some_and(|it| it.recovery != recovery);
            return Ok(if is_rewrap_due { AccessWork::Backup } else { AccessWork::None });
        }
        self.backfill_reader_records().await?;
        Ok(AccessWork::Backfill)
    }

    pub(super) fn is_read_key_due(&self, keyring: Option<&Keyring>) -> bool {
        self.access.follower().is_rotation_due(keyring)
    }

    async fn advance_access_log(&mut self) -> Result<(), BackupError> {
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        let cluster = ClusterLeaf {
            id: session.cluster,
            signing_key: self.state_dir.signing_key().public(),
            name: self.config.cluster.clone(),
        };
        let known = self.access.follower();
        let fetched = FetchedLog::fetch(&self.client, known.head(), "").await?;
        let keyring = self.newest_keyring().map(|keyring| &**keyring);
        let follower =
            match known.advance(&fetched, (session.fleet, &self.recovery), &cluster, keyring) {
                Ok(follower) => follower,
                Err(error) => {
                    // The entry may be signed with a recovery key that this agent has yet to learn.
                    if error.code() == Code::BadSignature {
                        self.poll_key_requests().await?;
                    }
                    if let (AccessError::Rollback(_), Some(head)) = (&error, fetched.head) {
                        self.report_rejection(Some(head)).await?;
                    }
                    return Err(api_error(error).into());
                }
            };
        if follower.readers().ne(known.readers()) {
            tracing::info!(readers = follower.readers().count(), "the cluster's readers changed");
        }
        self.save_access(SavedAccess { follower, ..self.access.saved.clone() }).await
    }

    /// Raises the finding for the log that ends with `rejected`, and clears those for other logs.
    async fn report_rejection(&mut self, rejected: Option<AccessHash>) -> Result<(), BackupError> {
        self.access.accepted_in = None;
        if rejected.is_some() {
            // The coordinators have lost the acknowledgement and the package too.
            self.access.published = None;
            self.access.replace_package(None);
        }
        let (findings, subject) = (self.findings(), rejected.map(|head| head.short()));
        let report = async {
            let mut open = findings.list_open().await?;
            open.retain(|finding| finding.kind == ACCESS_LOG_REJECTED.name);
            let message = "the agent rejects the coordinators' access log, which lacks grants or \
                           revocations that it has applied";
            let is_new = |subject: &&String| open.iter().all(|it| it.subject != **subject);
            let new = subject.iter().filter(is_new);
            let raised: Vec<_> = new.map(|it| raise(&ACCESS_LOG_REJECTED, it, message)).collect();
            open.retain(|finding| Some(&finding.subject) != subject.as_ref());
            let cleared: Vec<_> = open.into_iter().map(|it| clear(it.kind, it.subject)).collect();
            if raised.is_empty() && cleared.is_empty() {
                return Ok(());
            }
            findings.send(raised, cleared).await
        };
        let result: Result<(), proto::ApiError> = report.await;
        match result {
            Ok(()) => self.access.accepted_in = rejected.is_none().then_some(self.status.epoch),
            // The caller opens a new session, as is necessary after a snapshot restore.
            Err(error) if error.code() == Code::SessionExpired => return Err(error.into()),
            Err(error) => tracing::warn!(%error, "cannot report the state of the access log"),
        }
        Ok(())
    }

    /// Makes the state durable, and only then uses it.
    async fn save_access(&mut self, saved: SavedAccess) -> Result<(), BackupError> {
        let saved = SavedAccess { version: VERSION, ..saved };
        if saved == self.access.saved {
            return Ok(());
        }
        let (path, json) = (self.access.path.clone(), serde_json::to_vec(&saved));
        let write =
            move || backup::files::replace(&path, &append_checksum(json.unwrap_or_default()));
        self.env.blocking("save the access state", write).await??;
        self.mirror().save().await?;
        self.access.saved = saved;
        Ok(())
    }

    fn read_keys(&self) -> &[ReadKey] {
        self.newest_keyring().map_or(&[], |keyring| keyring.read_keys())
    }

    fn is_backfilling(&self) -> bool {
        let first = self.read_keys().first().map(ReadKey::id);
        self.access.follower().readers().next().is_some() && self.access.saved.backfilled != first
    }

    /// Publishes the read keys and the acknowledgement, unless the coordinators have both.
    async fn acknowledge_access(&mut self) -> Result<(), BackupError> {
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        let Some(position) = self.access.follower().head() else { return Ok(()) };
        let statement = Acknowledgement { position, is_backfilling: self.is_backfilling() };
        let newest = self.read_keys().last().map(ReadKey::id);
        let published = Some((session.epoch.get(), statement, newest));
        if self.access.published != published {
            let owner = (session.fleet, session.cluster);
            let signed = self.state_dir.signing_key().sign_acknowledgement(owner, &statement);
            self.publish_read_keys(self.read_keys(), signed.into()).await?;
            self.access.published = published;
        }
        Ok(())
    }

    /// Stores a key package for the current readers, with an optional acknowledgement.
    pub(super) async fn publish_read_keys(
        &self,
        keys: &[ReadKey],
        acknowledgement: Bytes,
    ) -> Result<(), BackupError> {
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        let readers = self.access.follower().readers_for(keys).map_err(api_error)?;
        let owner = (session.fleet, session.cluster);
        let (head, newest) = (self.access.follower().head(), keys.last().map(ReadKey::id));
        let version = Some((session.epoch.get(), head, newest));
        // Encrypting for every reader is expensive, so a stored package is not sent again.
        let package = (self.access.replace_package(None) != version)
            .then(|| KeyPackage::encrypt(keys, readers, owner, &*self.env.random))
            .transpose()?;
        let package = package.filter(|it| !it.envelopes.is_empty()).map(package_to_wire);
        if package.is_none() && acknowledgement.is_empty() {
            return Ok(());
        }
        let request = v1::PublishReadKeysRequest {
            write_id: Some(self.client.next_write_id()),
            epoch: session.epoch.get(),
            lineage: session.lineage,
            package,
            acknowledgement,
        };
        let call = |channel| {
            let request = request.clone();
            async move { AccessClient::new(channel).publish_read_keys(request).await }
        };
        self.client.call("sharing the read keys", call).await?;
        self.access.replace_package(version);
        Ok(())
    }

    /// Adds reader records to one batch of older key bundles, newest first.
    async fn backfill_reader_records(&mut self) -> Result<(), BackupError> {
        let mut unchecked = match self.access.unchecked.take() {
            Some(unchecked) => unchecked,
            None => self.list_older_key_bundles().await?,
        };
        for _ in 0..BACKFILL_BATCH {
            let Some(sequence) = unchecked.pop() else { break };
            match self.add_reader_record(sequence).await {
                Ok(()) => {}
                // Trying again cannot help, and must not hold up the other key bundles.
                Err(error)
                    if matches!(error, BackupError::Open { .. })
                        || error.code() == Code::BundleNotFound =>
                {
                    tracing::warn!(%error, sequence, "personal keys cannot decrypt this backup");
                }
                // The next attempt lists the backups again, because this one may have been pruned.
                Err(error) => return Err(error),
            }
        }
        if !unchecked.is_empty() {
            self.access.unchecked = Some(unchecked);
            return Ok(());
        }
        let backfilled = self.read_keys().first().map(ReadKey::id);
        self.save_access(SavedAccess { backfilled, ..self.access.saved.clone() }).await
    }

    async fn add_reader_record(&self, sequence: u64) -> Result<(), BackupError> {
        let keys = self.open_stored_keys(sequence).await?;
        if keys.is_readable_with(self.read_keys()) {
            return Ok(());
        }
        let newest = self.read_keys().last();
        Ok(keys.replace_wraps((&self.client, ""), &self.recovery, newest).await?)
    }

    /// Returns one backup for each key bundle of this lineage except the newest, oldest first.
    async fn list_older_key_bundles(&self) -> Result<Vec<u64>, BackupError> {
        let previous = self.previous.as_ref().ok_or(EncryptError::Lost)?;
        let cluster_name = self.config.cluster.clone();
        let mut request = v1::ListPointsRequest { cluster_name, ..Default::default() };
        let mut by_key_bundle = BTreeMap::new();
        loop {
            let call = |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).list_points(request).await }
            };
            let page = self.client.call("listing the older backups", call).await?;
            for backup in page.points.iter().filter(|it| it.lineage == previous.keyring.lineage()) {
                by_key_bundle.entry(backup.key_bundle_id.to_vec()).or_insert(backup.sequence);
            }
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        by_key_bundle.remove(&previous.head.key_bundle.as_bytes()[..]);
        let mut sequences: Vec<u64> = by_key_bundle.into_values().collect();
        sequences.sort_unstable();
        Ok(sequences)
    }
}

//! Commits a new backup. Local state is updated only after the coordinators acknowledge the commit.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use backup::encrypt::EncryptError;
use backup::progress::{Phase, ProgressEvent};
use backup::source::EntryVersion;
use bundle::{Keyring, Manifest, SourceReading};
use bytes::Bytes;
use proto::v1::backup_client::BackupClient;
use proto::{ApiError, v1};
use proto_types::{BackupStatement, BundleId, Code, Sequence};

use super::BackupOrigin;
use super::backup_upload::BackupUpload;
use super::confirmation::CommittedBackup;
use super::run::{BackupRun, BackupRunOutcome, CacheUpdate};
use crate::backup::BackupError;
use crate::backup::changes::ItemListChanges;
use crate::backup::files::{self, PreparedBackup};
use crate::backup::findings::SourceIssueCounts;
use crate::backup::loss::{CommittedChange, ItemDiff};
use crate::backup::previous::PreviousBackup;
use crate::backup::version_cache::ItemNameHash;
use crate::recent_bundles::RECENT_BUNDLE_BYTES_MAX;
use crate::state_dir::StateDir;
use crate::upload::{AgentUploadLease, UploadFile};

impl BackupRun<'_> {
    /// Commits a backup whose bundles are uploaded, or are small enough to be sent inline.
    pub(super) async fn commit_prepared(
        &self,
        upload: &BackupUpload<'_>,
        made: &PreparedBackup,
        previous: Option<&PreviousBackup>,
    ) -> Result<v1::Point, BackupError> {
        if !upload.has_lease() {
            match self.commit_inline(made, previous).await {
                Err(BackupError::Api(error)) if error.code() == Code::UploadFirst => {
                    tracing::debug!(%error, "uploading the backup separately before committing it");
                }
                done => return done,
            }
            upload.keep_lease_during(Box::pin(upload.send(&made.uploads))).await?;
        }
        let result = self.commit_changed(made, previous, &upload.uploader().await?.lease).await;
        if result.is_err() {
            upload.end_lease().await;
        }
        result
    }

    async fn commit_changed(
        &self,
        made: &PreparedBackup,
        previous: Option<&PreviousBackup>,
        lease: &AgentUploadLease,
    ) -> Result<v1::Point, BackupError> {
        let mut small = made.uploads.clone();
        small.retain(|file| file.encrypted.bytes <= RECENT_BUNDLE_BYTES_MAX);
        // The bundles are already uploaded, so loss detection can download them instead.
        if let Err(error) = self.load_into_recent_bundles(&small).await {
            tracing::debug!(%error, "cannot keep the uploaded bundles in memory");
        }
        let changed = changed(made, self.parent_needs(previous), Vec::new());
        self.commit_content(lease.id.clone(), made, previous, changed).await
    }

    /// Commits with the bundles inline, in a single call.
    async fn commit_inline(
        &self,
        made: &PreparedBackup,
        previous: Option<&PreviousBackup>,
    ) -> Result<v1::Point, BackupError> {
        let inline = self.load_into_recent_bundles(&made.uploads).await?;
        let changed = changed(made, self.parent_needs(previous), inline);
        self.commit_content(Bytes::new(), made, previous, changed).await
    }

    /// Reads files from the spool, keeps them in memory for loss detection, and returns them.
    async fn load_into_recent_bundles(
        &self,
        files: &[UploadFile],
    ) -> Result<Vec<Bytes>, BackupError> {
        let paths: Vec<PathBuf> = files.iter().map(|file| file.path.clone()).collect();
        let read = self.engine.env.blocking("read the spool", move || {
            paths
                .iter()
                .map(|path| std::fs::read(path).map(Bytes::from))
                .collect::<Result<Vec<_>, _>>()
        });
        let contents: Vec<Bytes> = read.await?.map_err(|error: std::io::Error| {
            ApiError::new(Code::LocalIo, format!("cannot read the spool: {error}"))
        })?;
        for (file, bytes) in files.iter().zip(&contents) {
            self.engine.state_dir.recent_bundles.insert(file.id(), bytes.clone());
        }
        Ok(contents)
    }

    async fn commit_content(
        &self,
        lease_id: Bytes,
        made: &PreparedBackup,
        previous: Option<&PreviousBackup>,
        changed: v1::ChangedPoint,
    ) -> Result<v1::Point, BackupError> {
        self.require_same_kek()?;
        self.commit(
            lease_id,
            made.identity.sequence,
            previous,
            v1::commit_point_request::Content::Changed(changed),
            files::wire_source_statuses(&made.backup.source_statuses),
            made.backup.totals,
        )
        .await
    }

    pub(super) async fn commit_unchanged(
        &self,
        known: &PreviousBackup,
    ) -> Result<v1::Point, BackupError> {
        let statement = BackupStatement {
            fleet: self.session.fleet,
            cluster: self.session.cluster,
            lineage: self.session.lineage,
            sequence: self.next_sequence(Some(known)),
            epoch: self.session.epoch,
            taken: self.started,
            manifest: known.head.manifest,
            key_bundle: known.head.key_bundle,
        };
        let signature = known.keyring.signing_key()?.sign_statement(&statement);
        let content = v1::UnchangedPoint { signature: Bytes::copy_from_slice(&signature) };
        self.commit(
            Bytes::new(),
            statement.sequence,
            Some(known),
            v1::commit_point_request::Content::Unchanged(content),
            files::wire_source_statuses(&known.current.source_statuses),
            known.current.totals,
        )
        .await
    }

    async fn commit(
        &self,
        lease_id: Bytes,
        sequence: Sequence,
        previous: Option<&PreviousBackup>,
        content: v1::commit_point_request::Content,
        source_statuses: Vec<v1::SourceProof>,
        totals: bundle::ManifestTotals,
    ) -> Result<v1::Point, BackupError> {
        self.progress
            .on(ProgressEvent { items: totals.items, ..ProgressEvent::begin(Phase::Committing) });
        let parent = self.parent(previous).map(|h| Bytes::copy_from_slice(h.manifest.as_bytes()));
        let manifest = match &content {
            v1::commit_point_request::Content::Changed(changed) => changed.manifest_id.clone(),
            v1::commit_point_request::Content::Unchanged(_) => parent.clone().unwrap_or_default(),
        };
        let (requested, tasks) = match &self.request.origin {
            // Like requested backups, frequent reads must not displace those that `last` keeps.
            BackupOrigin::Own => (self.request.is_interval, Vec::new()),
            // A task is done only when every source has been read.
            BackupOrigin::Requested { .. } if self.request.skips_prefetched => (true, Vec::new()),
            BackupOrigin::Requested { tasks } => (true, tasks.clone()),
        };
        let request = v1::CommitPointRequest {
            requested,
            tasks,
            skipped_sources: self.skipped_sources.get().cloned().unwrap_or_default(),
            kube_system_uids: self.kube_system_uids.get().cloned().unwrap_or_default(),
            write_id: Some(self.engine.client.next_write_id()),
            epoch: self.session.epoch.get(),
            lease_id,
            sequence: sequence.get(),
            parent_manifest_id: parent.unwrap_or_default(),
            taken_ms: self.started.as_millis(),
            content: Some(content),
            proofs: source_statuses,
            items: totals.items,
            logical_bytes: totals.bytes,
        };
        let (response, by) = self
            .engine
            .client
            .call_any("committing the backup", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).commit_point(request).await }
            })
            .await?;
        self.engine
            .confirm(&CommittedBackup { sequence, manifest, epoch: self.session.epoch }, &by)
            .await?;
        self.engine.record_key_requests(response.key_orders, response.recovery_generation);
        self.engine.client.update_members(response.coordinators).await;
        let backup = response.point.ok_or(BackupError::Answer("committed backup"))?;
        if backup.sequence != sequence.get() {
            return Err(BackupError::Answer("sequence number for the committed backup"));
        }
        Ok(backup)
    }

    /// Updates local state after an unchanged backup is acknowledged. `changes` has only new
    /// versions, which are still worth caching.
    pub(super) fn acknowledge_unchanged(
        &self,
        previous: Option<PreviousBackup>,
        changes: ItemListChanges,
        readings: Vec<SourceReading>,
        backup: v1::Point,
        source_issues: SourceIssueCounts,
    ) -> Result<BackupRunOutcome, BackupError> {
        let mut previous = previous.ok_or(EncryptError::Lost)?;
        previous.head.sequence = Sequence::new(backup.sequence);
        previous.readings = readings;
        let notes = changes.cache_updates(&previous.current.items);
        for (place, hint) in changes.hints {
            previous.hints[place as usize] = hint;
        }
        let manifest = previous.head.manifest;
        let keep: Option<CacheUpdate> = match notes.is_empty() {
            true => None,
            false => Some(Box::new(self.version_cache_writer(Some(manifest), manifest, notes))),
        };
        Ok(BackupRunOutcome {
            backup,
            previous,
            source_issues,
            has_missed: false,
            read_failures: Vec::new(),
            keep,
            change: None,
        })
    }

    /// Updates local state after a backup is acknowledged.
    pub(super) fn acknowledge(
        &self,
        made: PreparedBackup,
        keyring: Arc<Keyring>,
        old: Option<PreviousBackup>,
        backup: v1::Point,
        source_issues: SourceIssueCounts,
    ) -> BackupRunOutcome {
        let mut head = made.head;
        head.sequence = Sequence::new(backup.sequence);
        let kept = [head.manifest, head.key_bundle, head.wraps, made.base.id];
        let sent: Vec<(PathBuf, BundleId)> =
            made.uploads.iter().map(|file| (file.path.clone(), file.id())).collect();
        let since = old.as_ref().map(|old| old.head.manifest);
        let before = old.as_ref().map(|old| old.head.clone());
        let (mut items, mut hints) =
            old.map(|old| (Arc::unwrap_or_clone(old.current).items, old.hints)).unwrap_or_default();
        let changes = Arc::unwrap_or_clone(made.changes);
        let notes = changes.cache_updates(&items);
        let gone = changes.gone.iter().map(|place| &items[*place as usize]);
        let change = before.map(|before| CommittedChange {
            before,
            diff: ItemDiff::between(gone, &changes.items),
        });
        changes.apply(&mut items, &mut hints);
        let previous = PreviousBackup {
            head,
            keyring,
            recovery: self.engine.recovery.fingerprint(),
            base: made.base,
            readings: made.backup.readings.clone(),
            current: Arc::new(Manifest { items, ..made.backup }),
            hints,
            needs: made.needs,
            is_absent: false,
        };
        let remember = self.version_cache_writer(since, previous.head.manifest, notes);
        let state_dir = self.engine.state_dir.clone();
        let keep = move || {
            if let Err(error) = cache_bundles(&state_dir, &sent, &kept) {
                tracing::warn!(%error, "cannot cache the encrypted bundles; they will be downloaded when needed");
            }
            remember();
        };
        BackupRunOutcome {
            backup,
            previous,
            source_issues,
            has_missed: false,
            read_failures: Vec::new(),
            keep: Some(Box::new(keep)),
            change,
        }
    }

    /// Returns a closure that writes the version cache updates and the ID of the manifest to which
    /// they now belong.
    fn version_cache_writer(
        &self,
        since: Option<BundleId>,
        manifest: BundleId,
        notes: Vec<(ItemNameHash, Option<EntryVersion>)>,
    ) -> impl FnOnce() + Send + 'static {
        let hints = self.engine.hints.clone();
        move || {
            if let Err(error) = hints.update(since, manifest, notes) {
                tracing::warn!(%error, "cannot write the cache");
            }
        }
    }
}

/// Moves the `kept` bundles from the spool into the local cache, and deletes all other cached
/// bundles.
fn cache_bundles(
    state_dir: &StateDir,
    sent: &[(PathBuf, BundleId)],
    kept: &[BundleId],
) -> Result<(), std::io::Error> {
    for (path, id) in sent.iter().filter(|(_, id)| kept.contains(id)) {
        std::fs::rename(path, state_dir.bundle(*id))?;
    }
    for found in std::fs::read_dir(state_dir.bundles())? {
        let found = found?;
        if !kept.iter().any(|id| found.file_name() == id.to_string().as_str()) {
            std::fs::remove_file(found.path())?;
        }
    }
    Ok(())
}

/// Lists the bundles that a backup adds and drops. `carried` has the contents of all added bundles,
/// or is empty.
fn changed(
    made: &PreparedBackup,
    parent_needs: Option<&BTreeSet<BundleId>>,
    carried: Vec<Bytes>,
) -> v1::ChangedPoint {
    let bytes = |id: &BundleId| Bytes::copy_from_slice(id.as_bytes());
    v1::ChangedPoint {
        added: made.uploads.iter().map(|file| bytes(&file.encrypted.id)).collect(),
        dropped: parent_needs
            .map(|needs| needs.difference(&made.needs).map(bytes).collect())
            .unwrap_or_default(),
        manifest_id: bytes(&made.head.manifest),
        key_bundle_id: bytes(&made.head.key_bundle),
        wraps_id: bytes(&made.head.wraps),
        carried,
    }
}

//! Uploads a new backup's bundles and commits the backup, under a lease that keeps the coordinators
//! from deleting uncommitted uploads. Local state is updated only after they acknowledge the
//! commit.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bundle::{Keyring, Manifest};
use bytes::Bytes;
use point::encrypt::EncryptError;
use point::progress::{Phase, Progress, ProgressEvent};
use point::source::EntryVersion;
use proto::v1::backup_client::BackupClient;
use proto::{ApiError, v1};
use proto_types::{BundleId, Code, PointStatement, Sequence};

use super::BackupOrigin;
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
use crate::upload::{AgentUploadLease, BandwidthLimiter, UploadFile, Uploader};

/// Lease duration, which is how long the uploads of a crashed agent stay pinned. A running agent
/// renews its lease.
const LEASE_MILLIS: u64 = 10 * 60 * 1000;

impl BackupRun<'_> {
    /// Uploads the new bundles and commits them. The config bundle holds most of the data, so its
    /// upload starts while the small files are built. A small backup is sent inline in the commit
    /// request.
    pub(super) async fn upload_and_commit(
        &self,
        config: Option<UploadFile>,
        making: impl Future<Output = Result<PreparedBackup, BackupError>> + Send,
        previous: Option<&PreviousBackup>,
    ) -> Result<(PreparedBackup, v1::Point), BackupError> {
        let limit = match self.request.limit_bytes_per_second {
            0 => self.engine.config.upload.limit_bytes_per_second,
            limit => limit,
        };
        let inline_max = self.engine.config.upload.carry_bytes_max;
        let is_inline = |files: &[UploadFile]| {
            limit == 0 && files.iter().map(|file| file.encrypted.bytes).sum::<u64>() <= inline_max
        };
        let config = Vec::from_iter(config);
        if !is_inline(&config) {
            return self.upload_then_commit(config, making, previous, limit).await;
        }
        let made = making.await?;
        if is_inline(&made.uploads) {
            match self.commit_inline(&made, previous).await {
                Err(BackupError::Api(error))
                    if matches!(error.code(), Code::UploadFirst | Code::LevelTooLow) =>
                {
                    tracing::debug!(%error, "uploading the backup separately before committing it");
                }
                done => return Ok((made, done?)),
            }
        }
        self.upload_then_commit(Vec::new(), std::future::ready(Ok(made)), previous, limit).await
    }

    /// Uploads `ahead` immediately and the remaining files as soon as they are built, then commits.
    async fn upload_then_commit(
        &self,
        ahead: Vec<UploadFile>,
        making: impl Future<Output = Result<PreparedBackup, BackupError>> + Send,
        previous: Option<&PreviousBackup>,
        limit: u64,
    ) -> Result<(PreparedBackup, v1::Point), BackupError> {
        let (lease, renew_every) = self.open_lease(previous).await?;
        let uploader = Uploader {
            client: self.engine.client.clone(),
            lease: lease.clone(),
            limiter: BandwidthLimiter::new(limit, self.engine.env.clock.clone()),
            waits: self.engine.uploads.clone(),
        };
        let sent = UploadProgress::new(&*self.progress);
        let uploading = async {
            let making = async {
                let made = making.await?;
                let is_ahead = |file: &&UploadFile| ahead.iter().any(|sent| sent.id() == file.id());
                let others = made.uploads.iter().filter(|file| !is_ahead(file));
                upload(&uploader, others, &sent).await?;
                Ok(made)
            };
            let ((), made) = futures::try_join!(upload(&uploader, ahead.iter(), &sent), making)?;
            Ok::<_, BackupError>(made)
        };
        let result = async {
            let made = tokio::select! {
                uploaded = uploading => uploaded?,
                ended = self.renew_lease_loop(&lease, renew_every) => return Err(ended),
            };
            let point = self.commit_changed(&made, previous, &lease).await?;
            Ok((made, point))
        }
        .await;
        if result.is_err() {
            self.end_lease(&lease).await;
        }
        result
    }

    async fn open_lease(
        &self,
        previous: Option<&PreviousBackup>,
    ) -> Result<(AgentUploadLease, Duration), BackupError> {
        let request = v1::OpenUploadRequest {
            write_id: Some(self.engine.client.next_write_id()),
            epoch: self.session.epoch.get(),
            parent_sequence: self.parent(previous).map_or(0, |head| head.sequence.get()),
            ttl_ms: LEASE_MILLIS,
        };
        let response = self
            .engine
            .client
            .call("starting the upload", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).open_upload(request).await }
            })
            .await?;
        let lease = AgentUploadLease { id: response.lease_id, log_index: response.log_index };
        // The lease survives two failed renewals.
        Ok((lease, Duration::from_millis(response.ttl_ms / 3)))
    }

    /// Renews the lease until the future is dropped. Returns only on a non-retryable error.
    async fn renew_lease_loop(
        &self,
        lease: &AgentUploadLease,
        renew_every: Duration,
    ) -> BackupError {
        loop {
            tokio::time::sleep(renew_every).await;
            let request = v1::RenewUploadRequest {
                write_id: Some(self.engine.client.next_write_id()),
                lease_id: lease.id.clone(),
            };
            let renewed = self
                .engine
                .client
                .call("renewing the upload lease", |channel| {
                    let request = request.clone();
                    async move { BackupClient::new(channel).renew_upload(request).await }
                })
                .await;
            match renewed {
                Ok(_) => {}
                // The next renewal or the commit reveals whether the lease was lost.
                Err(error) if error.is_retryable() => {
                    tracing::warn!(%error, "cannot renew the upload lease");
                }
                Err(error) => return error.into(),
            }
        }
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
            files::wire_proofs(&made.point.proofs),
            made.point.totals,
        )
        .await
    }

    pub(super) async fn commit_unchanged(
        &self,
        known: &PreviousBackup,
    ) -> Result<v1::Point, BackupError> {
        let statement = PointStatement {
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
            files::wire_proofs(&known.current.proofs),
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
        proofs: Vec<v1::SourceProof>,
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
            BackupOrigin::Own => (false, Vec::new()),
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
            proofs,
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
        self.session.update_level(response.level);
        self.engine.record_key_requests(response.key_orders, response.recovery_generation);
        self.engine.client.update_members(response.coordinators).await;
        let point = response.point.ok_or(BackupError::Answer("committed backup"))?;
        if point.sequence != sequence.get() {
            return Err(BackupError::Answer("sequence number for the committed backup"));
        }
        Ok(point)
    }

    /// Releases the lease so that the uploaded bundles can be garbage-collected. Otherwise the
    /// lease expires.
    async fn end_lease(&self, lease: &AgentUploadLease) {
        let request = v1::EndUploadRequest {
            write_id: Some(self.engine.client.next_write_id()),
            lease_id: lease.id.clone(),
            failed: true,
        };
        let ended = self
            .engine
            .client
            .call("releasing the upload lease", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).end_upload(request).await }
            })
            .await;
        if let Err(error) = ended {
            tracing::debug!(%error, "cannot release the upload lease");
        }
    }

    /// Updates local state after an unchanged backup is acknowledged. `changes` has only new
    /// versions, which are still worth caching.
    pub(super) fn acknowledge_unchanged(
        &self,
        previous: Option<PreviousBackup>,
        changes: ItemListChanges,
        point: v1::Point,
        source_issues: SourceIssueCounts,
    ) -> Result<BackupRunOutcome, BackupError> {
        let mut previous = previous.ok_or(EncryptError::Lost)?;
        previous.head.sequence = Sequence::new(point.sequence);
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
            point,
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
        point: v1::Point,
        source_issues: SourceIssueCounts,
    ) -> BackupRunOutcome {
        let mut head = made.head;
        head.sequence = Sequence::new(point.sequence);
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
            current: Arc::new(Manifest { items, ..made.point }),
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
            point,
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

/// Tracks the upload progress across a backup's files.
struct UploadProgress<'a> {
    progress: &'a dyn Progress,
    bytes: AtomicU64,
    bytes_total: AtomicU64,
}

impl<'a> UploadProgress<'a> {
    const fn new(progress: &'a dyn Progress) -> Self {
        Self { progress, bytes: AtomicU64::new(0), bytes_total: AtomicU64::new(0) }
    }

    /// Records that a file's offset moved from `before` to `now`. It moves backward if the upload
    /// resumes from an earlier offset.
    fn moved(&self, before: u64, now: u64) {
        let relaxed = Ordering::Relaxed;
        let change = now.wrapping_sub(before);
        self.progress.on(ProgressEvent {
            bytes_done: self.bytes.fetch_add(change, relaxed).wrapping_add(change),
            bytes_total: self.bytes_total.load(relaxed),
            ..ProgressEvent::begin(Phase::Uploading)
        });
    }
}

/// Uploads files concurrently. A backup has up to four: config bundle, key bundle, wrapped keys and
/// manifest.
async fn upload(
    uploader: &Uploader,
    files: impl Iterator<Item = &UploadFile> + Clone,
    sent: &UploadProgress<'_>,
) -> Result<(), BackupError> {
    let bytes = files.clone().map(|file| file.encrypted.bytes).sum();
    sent.bytes_total.fetch_add(bytes, Ordering::Relaxed);
    let uploads = files.map(|file| async move {
        let at = AtomicU64::new(0);
        let moved = |bytes| sent.moved(at.swap(bytes, Ordering::Relaxed), bytes);
        uploader.upload(file, &moved).await
    });
    futures::future::try_join_all(uploads).await?;
    Ok(())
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

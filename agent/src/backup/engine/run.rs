//! The steps of one backup, in order: list, compare, choose the manifest type, read and encrypt,
//! build the small files, upload and commit. The last steps are in `files`, `backup_upload` and
//! `commit`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use backup::encrypt::known_blobs::KnownBlobs;
use backup::encrypt::{self, BundleSplit, EncryptError, EncryptInput, SourceReadList};
use backup::progress::{Phase, Progress, ProgressEvent};
use backup::source::{
    MemorySource, Source, SourceConfig, SourceError, SourceIssue, SourceIssues as Paths,
    SourceOpenContext,
};
use bundle::{BundleIdentity, Keyring, SourceReading};
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{BundleId, LogTime, Sequence};
use tokio_util::sync::CancellationToken;

use super::backup_upload::BackupUpload;
use super::session::AgentSession;
use super::{BackupRequest, Engine, prefetch};
use crate::backup::BackupError;
use crate::backup::assemble::{self, SourceSurvey};
use crate::backup::changes::ItemListChanges;
use crate::backup::decide::{self, DeltaStats, FullReason, SplitLimits};
use crate::backup::files::{self, BackupFileBuilder, PreparedBackup};
use crate::backup::findings::{self, SourceIssueCounts};
use crate::backup::loss::CommittedChange;
use crate::backup::previous::PreviousBackup;
use crate::backup::readings;
use crate::upload::UploadFile;

/// One backup run.
pub(super) struct BackupRun<'a> {
    pub(super) engine: &'a Engine,
    pub(super) session: &'a AgentSession,
    pub(super) request: BackupRequest,
    pub(super) progress: Arc<dyn Progress>,
    pub(super) spool: PathBuf,
    pub(super) started: LogTime,
    /// The sources that are as in the previous backup, because this run does not read them.
    pub(super) skipped_sources: OnceLock<Vec<String>>,
    /// Identifies the Kubernetes clusters that this run has listed.
    pub(super) kube_system_uids: OnceLock<Vec<String>>,
}

/// A source, its comparison with the previous backup and its listing issues, or the reason why it
/// cannot be read.
type SurveyResult = Result<(Arc<dyn Source>, SourceSurvey, Paths), SourceError>;

/// Closes the sources however the backup ends, including cancellation during a read.
struct SourceCloseGuard(Vec<Arc<dyn Source>>);

impl Drop for SourceCloseGuard {
    fn drop(&mut self) {
        self.0.iter().for_each(|source| source.close());
    }
}

/// The result of reading the items that may have changed.
enum ReadOutcome {
    /// Only the item versions changed, and those are worth caching.
    Unchanged(Box<ItemListChanges>, Vec<SourceReading>),
    Changed(Box<PreparedBackup>),
}

/// The result of a successful backup run.
pub(super) struct BackupRunOutcome {
    /// The acknowledged backup.
    pub(super) backup: v1::Point,
    /// The decrypted state of that backup, which the next run builds on.
    pub(super) previous: PreviousBackup,
    /// Issues that occurred.
    pub(super) source_issues: SourceIssueCounts,
    /// Whether the backup missed an item that existed throughout the run.
    pub(super) has_missed: bool,
    /// Why sources could not be read, for local output only (invariant K1).
    pub(super) read_failures: Vec<String>,
    /// The pending cache update, or `None` if the local cache is current.
    pub(super) keep: Option<CacheUpdate>,
    /// `None` for an unchanged backup, and for one without a readable predecessor.
    pub(super) change: Option<CommittedChange>,
}

/// Caches the encrypted files and item versions locally. Without them, the next backup downloads
/// and reads more. Blocking, and must run before the spool is deleted.
pub(super) type CacheUpdate = Box<dyn FnOnce() + Send>;

impl BackupRun<'_> {
    /// Counts issues for the findings, and lists their paths in a local file.
    fn record_issues(
        &self,
        source_issues: &mut SourceIssueCounts,
        source: &str,
        found: &[(SourceIssue, Vec<u8>)],
    ) -> Result<(), BackupError> {
        if found.is_empty() {
            return Ok(());
        }
        findings::count(source_issues, source, found);
        let state_dir = &self.engine.state_dir;
        state_dir.add_skipped(&findings::lines(source, found))?;
        let (patterns, items): (Vec<_>, Vec<_>) =
            found.iter().partition(|(issue, _)| issue.is_config_issue());
        if !items.is_empty() {
            tracing::warn!(
                source,
                count = items.len(),
                list = %state_dir.skipped().display(),
                "some items were not backed up correctly; see the list file"
            );
        }
        // Change-triggered backups can run seconds apart, so they do not repeat this warning.
        for (_, pattern) in patterns.into_iter().filter(|_| !self.request.changes_only) {
            let pattern = backup::text::escape::plain(&String::from_utf8_lossy(pattern));
            tracing::warn!(source, pattern, "a pattern in the config matches nothing");
        }
        Ok(())
    }

    /// Adds the reasons why sources could not be read to `skipped.txt`, and returns them for `backup now`.
    fn record_read_failures(
        &self,
        sources: &[Arc<dyn Source>],
    ) -> Result<Vec<String>, BackupError> {
        let mut failures = Vec::new();
        for source in sources {
            let Some(reason) = source.read_failure() else { continue };
            let (name, kind) = (source.name(), SourceIssue::INCOMPLETE.details().finding.name);
            self.engine.state_dir.add_skipped(&format!("{name}\t{kind}\t{reason}\n"))?;
            failures.push(format!("{name}: {reason}"));
        }
        Ok(failures)
    }

    /// Runs the backup from listing to acknowledgement.
    pub(super) async fn run(
        &self,
        previous: Option<PreviousBackup>,
    ) -> Result<BackupRunOutcome, BackupError> {
        self.progress.on(ProgressEvent::begin(Phase::Scanning));
        self.engine.state_dir.clear_skipped()?;
        let (mut source_issues, mut surveys) = (SourceIssueCounts::new(), Vec::new());
        let (mut sources, mut errors) = (Vec::new(), Vec::new());
        let previous = previous.map(Arc::new);
        for surveyed in self.survey(previous.clone()).await? {
            match surveyed {
                Ok((source, survey, found)) => {
                    self.record_issues(&mut source_issues, source.name(), &found)?;
                    if survey.is_as_last {
                        self.carry_over_issues(&mut source_issues, &survey.source);
                    }
                    surveys.push(survey);
                    sources.push(source);
                }
                Err(error) => {
                    surveys.push(self.carry_over(
                        &error,
                        &mut source_issues,
                        previous.as_deref(),
                    )?);
                    let nothing = MemorySource::new(error.source_name(), BTreeMap::new());
                    sources.push(Arc::new(nothing) as Arc<dyn Source>);
                    errors.push(error);
                }
            }
        }
        let skipped = surveys.iter().filter(|survey| survey.is_as_last && !survey.is_failed);
        self.skipped_sources.get_or_init(|| skipped.map(|it| it.source.clone()).collect());
        let uids = sources.iter().flat_map(|source| source.cluster_identities());
        self.kube_system_uids.get_or_init(|| uids.map(str::to_owned).collect());
        let _closer = SourceCloseGuard(sources.clone());
        let previous =
            previous.map(|p| Arc::into_inner(p).ok_or(EncryptError::Lost)).transpose()?;
        if errors.len() == sources.len() {
            return Err(BackupError::Sources(errors));
        }
        let readings = self.readings(&surveys, previous.as_ref());
        if let Some(known) = &previous
            && !self.request.full
            && !self.keys_due(known)
            && assemble::is_unchanged(&surveys, known)
            && files::source_statuses(&surveys, &source_issues) == known.current.source_statuses
            && readings::allow_statement(&surveys, &readings, known, self.started)
        {
            let backup = self.commit_unchanged(known).await?;
            return self.acknowledge_unchanged(
                previous,
                ItemListChanges::default(),
                readings,
                backup,
                source_issues,
            );
        }
        // Boxed, because most backups do not get here and every enclosing future would grow by its
        // size.
        Box::pin(self.back_up_changes(sources, surveys, source_issues, previous)).await
    }

    fn readings(
        &self,
        surveys: &[SourceSurvey],
        previous: Option<&PreviousBackup>,
    ) -> Vec<SourceReading> {
        readings::of(surveys, previous, |source| self.engine.followers.contains_key(source))
    }

    /// Copies the previously reported issues of a source that is carried over.
    fn carry_over_issues(&self, source_issues: &mut SourceIssueCounts, source: &str) {
        let reported = self.engine.reported.iter().flat_map(|(reported, _)| reported);
        let of_source = reported.filter(|((of, _), _)| of == source);
        source_issues.extend(of_source.map(|(issue, count)| (issue.clone(), *count)));
    }

    /// Lists every source and compares it with the previous backup. A failure of one source does
    /// not affect the others.
    async fn survey(
        &self,
        previous: Option<Arc<PreviousBackup>>,
    ) -> Result<Vec<SurveyResult>, BackupError> {
        let config = &self.engine.config;
        let (configs, state_dir) = (config.sources.clone(), config.state_dir.clone());
        let (followers, changes_only) = (self.engine.followers.clone(), self.request.changes_only);
        let (started, spool) = (self.started, self.spool.clone());
        let (progress, over) = (Arc::downgrade(&self.progress), CancellationToken::new());
        let _ends = over.clone().drop_guard();
        let is_partial = self.request.changes_only || self.request.is_follow_up;
        let (is_reported, skips_prefetched) =
            (self.engine.reported.is_some(), self.request.skips_prefetched);
        let is_interval = self.request.is_interval && !self.request.is_follow_up;
        let prefetched = (!is_partial || is_interval).then(|| self.engine.prefetched.clone());
        let survey = move |config: &SourceConfig| {
            let previous = previous.as_deref();
            let follower = followers.get(&config.name);
            let opening = SourceOpenContext {
                state_dir: &state_dir,
                sources: &configs,
                items: previous.map_or(&[][..], |previous| &previous.current.items),
                metadata: assemble::metadata_of(previous, &config.name),
                follower: follower.filter(|_| changes_only).cloned(),
                is_partial,
                progress: &progress,
                over: &over,
                started,
                spool: &spool,
            };
            let opened = prefetched.as_ref().and_then(|all| all.take(&config.name, previous));
            let is_deferred =
                skips_prefetched && config.settings.is_prefetched() && opened.is_none();
            let is_skipped = match is_interval {
                true => opened.is_none() && follower.is_none_or(|follower| follower.is_stale()),
                false => (is_partial || is_deferred) && config.settings.is_costly(),
            };
            if is_skipped
                && is_reported
                && !config.settings.has_changed_keys(&config.name, &opening)
                && let Some(survey) =
                    previous.and_then(|p| SourceSurvey::of_skipped(&config.name, p))
            {
                let nothing = MemorySource::new(&config.name, BTreeMap::new());
                return Ok((Arc::new(nothing) as Arc<dyn Source>, survey, Vec::new()));
            }
            let is_retry = is_partial && config.settings.is_prefetched() && {
                let mut source_statuses =
                    previous.iter().flat_map(|previous| &previous.current.source_statuses);
                source_statuses.any(|status| {
                    status.source == config.name && !findings::was_read(&status.state)
                })
            };
            let manifest = previous.map_or(BundleId::ZERO, |previous| previous.head.manifest);
            let same_until = follower.map_or(LogTime::ZERO, |it| it.begin_reading(manifest));
            let began = opened.as_ref().map_or(started, |(_, began)| *began);
            let source = match opened {
                Some((opened, _)) => opened?,
                None if is_deferred || is_retry => prefetch::open_briefly(config, &opening)?,
                None => config.settings.open(&config.name, &opening)?,
            };
            let mut survey = SourceSurvey::begin(&config.name, previous);
            let listing = source.list(&mut |entry| survey.add(entry, previous))?;
            survey.carry_over(&listing.unknown, |path| source.selects(path), previous);
            survey.metadata = listing.metadata;
            survey.reading.read_ms = listing.outdated_since.unwrap_or(began).min(began);
            survey.reading.same_until_ms = same_until.min(survey.reading.read_ms);
            survey.reading.add_unread(listing.unknown.into_roots());
            Ok((source, survey, listing.source_issues))
        };
        let all = config.sources.clone();
        let surveying = move || all.iter().map(survey).collect();
        Ok(self.engine.env.blocking("list sources", surveying).await?)
    }

    /// Records why a source cannot be read, and carries over its items from the previous backup.
    fn carry_over(
        &self,
        error: &SourceError,
        source_issues: &mut SourceIssueCounts,
        previous: Option<&PreviousBackup>,
    ) -> Result<SourceSurvey, BackupError> {
        let source = error.source_name();
        tracing::warn!(source, code = %error.code(), %error, "source is unreachable");
        let found: Paths = error.issues().map(|of| (of, error.to_string().into_bytes())).collect();
        self.record_issues(source_issues, source, &found)?;
        Ok(SourceSurvey::of_unreachable(source, previous))
    }

    async fn back_up_changes(
        &self,
        sources: Vec<Arc<dyn Source>>,
        mut surveys: Vec<SourceSurvey>,
        mut source_issues: SourceIssueCounts,
        mut previous: Option<PreviousBackup>,
    ) -> Result<BackupRunOutcome, BackupError> {
        backup::files::make_directory(&self.spool)?;
        let full = self.decide(&surveys, previous.as_ref());
        let repacked = self.choose_repacked(&mut surveys, previous.as_ref(), full).await?;
        let read_keys = previous.as_ref().map_or(0, |known| known.keyring.read_keys().len());
        let (keyring, rotated) = self.keyring(previous.as_mut())?;
        self.publish_new_read_key(&keyring, read_keys).await;
        // The previous key bundle may be missing too.
        let rotated = rotated || previous.as_ref().is_some_and(|previous| previous.is_absent);
        let identity = self.identity(previous.as_ref());
        let known = match &previous {
            Some(previous) if !self.request.full => {
                KnownBlobs::of(previous.current.clone(), &repacked)
            }
            _ => KnownBlobs::default(),
        };
        let entries = surveys.iter_mut().map(SourceSurvey::take_entries);
        let to_read: Vec<SourceReadList> = sources.iter().cloned().zip(entries).collect();
        let bytes_total: u64 =
            to_read.iter().flat_map(|(_, entries)| entries).map(|entry| entry.size).sum();
        let kept = assemble::kept_secret_bytes(&surveys, previous.as_ref());
        let bundles_max = self.new_bundles_max(previous.as_ref(), &repacked, &keyring);
        let bundle_bytes =
            bytes_total.div_ceil(bundles_max as u64).max(self.engine.config.upload.split_bytes_min);
        let (sender, full_bundles) = tokio::sync::mpsc::unbounded_channel();
        let input = EncryptInput {
            env: self.engine.env.clone(),
            keyring: keyring.clone(),
            identity,
            known: Arc::new(known),
            spool: self.spool.join("config"),
            split: Some(BundleSplit { bundle_bytes, bundles_max, full_bundles: sender }),
            progress: self.progress.clone(),
            bytes_total,
            secret_bytes_left: Some(encrypt::SECRET_BYTES_MAX.saturating_sub(kept)),
        };
        let (known, full) = (previous.as_ref(), full.is_some());
        let upload = BackupUpload::new(self, known);
        let (mut has_missed, mut read_failures) = (false, Vec::new());
        let preparing = async {
            // The job owns `input`, so `full_bundles` ends with it.
            let encrypting = move || encrypt::encrypt(&input, to_read);
            let mut output = self.engine.env.blocking("read and encrypt", encrypting).await??;
            let lost_one = |survey: &SourceSurvey| SourceError::stopped_responding(&survey.source);
            let results = output.collectors.iter().zip(&output.source_issues);
            for ((survey, (collector, found)), lost) in
                surveys.iter_mut().zip(results).zip(&output.lost)
            {
                if *lost {
                    *survey = self.carry_over(&lost_one(survey), &mut source_issues, known)?;
                } else {
                    self.record_issues(&mut source_issues, &survey.source, found)?;
                    survey.note_unread(collector, found);
                }
            }
            read_failures = self.record_read_failures(&sources)?;
            if surveys.iter().all(|survey| survey.is_failed) {
                return Err(BackupError::Sources(surveys.iter().map(lost_one).collect()));
            }
            has_missed =
                self.verify_sources(&sources, &mut surveys, &mut source_issues, known).await?;
            let changes = assemble::assemble(&surveys, &mut output, known);
            let source_statuses = files::source_statuses(&surveys, &source_issues);
            let readings = self.readings(&surveys, known);
            if let Some(known) = known
                && !self.request.full
                && !rotated
                && changes.is_same_list()
                && source_statuses == known.current.source_statuses
                && readings::allow_statement(&surveys, &readings, known, self.started)
            {
                return Ok(ReadOutcome::Unchanged(Box::new(changes), readings));
            }
            let files = BackupFileBuilder {
                env: &self.engine.env,
                bundle_loader: self.engine.bundle_loader(self.session),
                recovery: &self.engine.recovery,
                keyring: &keyring,
                identity,
                parent: self.parent(known),
                spool: &self.spool,
            };
            let secrets = std::mem::take(&mut output.secrets);
            let has_full_bundles = output.bundles.len() > 1;
            let last_id = output.bundles.last().map(|(encrypted, _)| encrypted.id);
            let mut config = Vec::new();
            for (encrypted, path) in std::mem::take(&mut output.bundles) {
                // No item refers to data read from a source that later became unreachable. If such
                // a bundle is already uploaded, it is deleted when the lease ends.
                if changes.needs(encrypted.id) {
                    config.push(UploadFile { path, encrypted });
                }
            }
            let last = config.last().filter(|file| Some(file.id()) == last_id).cloned();
            let metadata = files::metadata(&surveys);
            // Free these before the upload, which may be slow, because they are large with very
            // many items.
            drop((output, surveys));
            let making = files.make(
                config,
                secrets,
                changes,
                source_statuses,
                metadata,
                readings,
                known,
                full,
                rotated,
            );
            let made = upload.send_rest(last, has_full_bundles, Box::pin(making)).await?;
            Ok(ReadOutcome::Changed(Box::new(made)))
        };
        let prepared = upload.send_during(full_bundles, Box::pin(preparing)).await?;
        match prepared {
            ReadOutcome::Unchanged(changes, readings) => {
                upload.end_lease().await;
                let backup = self.commit_unchanged(known.ok_or(EncryptError::Lost)?).await?;
                let outcome = self.acknowledge_unchanged(
                    previous,
                    *changes,
                    readings,
                    backup,
                    source_issues,
                )?;
                Ok(BackupRunOutcome { read_failures, ..outcome })
            }
            ReadOutcome::Changed(made) => {
                let backup = self.commit_prepared(&upload, &made, known).await?;
                let outcome = self.acknowledge(*made, keyring, previous, backup, source_issues);
                Ok(BackupRunOutcome { has_missed, read_failures, ..outcome })
            }
        }
    }

    /// Returns the number of config bundles that this backup may add.
    fn new_bundles_max(
        &self,
        previous: Option<&PreviousBackup>,
        repacked: &BTreeSet<BundleId>,
        keyring: &Keyring,
    ) -> usize {
        let client = &self.engine.client;
        let older = previous.map(PreviousBackup::config_bundles).unwrap_or_default();
        decide::new_bundles_max(SplitLimits {
            kept_bundles: older.difference(repacked).count(),
            parent_bundles: self.parent_needs(previous).map_or(0, BTreeSet::len),
            sources: self.engine.config.sources.len(),
            data_keys: keyring.dek_ids().len(),
            coordinators: client.configured_addresses().len() + client.discovered_addresses().len(),
        })
    }

    /// Has each source verify the data that was read. Returns whether a follow-up backup is needed.
    async fn verify_sources(
        &self,
        sources: &[Arc<dyn Source>],
        surveys: &mut [SourceSurvey],
        source_issues: &mut SourceIssueCounts,
        previous: Option<&PreviousBackup>,
    ) -> Result<bool, BackupError> {
        let mut needs_another_backup = false;
        for (source, survey) in sources.iter().zip(surveys).filter(|(_, s)| !s.is_failed) {
            let source = source.clone();
            let proving =
                self.engine.env.blocking("verify a source", move || source.check_complete());
            match proving.await? {
                Ok(status) => {
                    self.record_issues(source_issues, &survey.source, &status.source_issues)?;
                    needs_another_backup |= status.needs_another_backup;
                }
                Err(error) => *survey = self.carry_over(&error, source_issues, previous)?,
            }
        }
        Ok(needs_another_backup)
    }

    fn decide(
        &self,
        surveys: &[SourceSurvey],
        previous: Option<&PreviousBackup>,
    ) -> Option<FullReason> {
        let sources = &self.engine.config.sources;
        // A snapshot can burden only the backups of another source.
        let snapshots =
            sources.iter().filter(|it| sources.len() > 1 && it.settings.is_prefetched());
        let snapshots: Vec<&str> = snapshots.map(|it| it.name.as_str()).collect();
        let shape = previous.map(|previous| DeltaStats {
            snapshots: assemble::snapshot_stats(surveys, &snapshots, previous),
            base_items: previous.base.items,
            delta_items: assemble::delta_items(surveys, previous),
            backups_since_base: previous
                .head
                .sequence
                .next()
                .get()
                .saturating_sub(previous.base.sequence.get()),
            bundles: previous.config_bundles().len() + 1,
            is_changed: !assemble::is_probably_unchanged(surveys, previous),
        });
        let reason = decide::full_manifest_reason(shape, self.request.full);
        if let Some(reason) = reason {
            tracing::info!(reason = reason.as_str(), "writing a full manifest for this backup");
        }
        reason
    }

    /// Selects the bundles that a full manifest repacks, and marks their items for rereading.
    async fn choose_repacked(
        &self,
        surveys: &mut [SourceSurvey],
        previous: Option<&PreviousBackup>,
        full: Option<FullReason>,
    ) -> Result<BTreeSet<BundleId>, BackupError> {
        let (Some(previous), Some(_)) = (previous, full) else { return Ok(BTreeSet::new()) };
        if self.request.full {
            surveys.iter_mut().for_each(|survey| survey.read_all(previous));
            return Ok(previous.config_bundles());
        }
        let sizes = self.bundle_sizes(previous).await?;
        let mut usages = assemble::usages(surveys, &previous.current.items, &sizes);
        let pinned = assemble::bundles_of_unread(surveys, &previous.current.items);
        usages.retain(|usage| !pinned.contains(&usage.bundle));
        let repacked = decide::repack(&usages, !pinned.is_empty());
        for survey in surveys {
            survey.read_again(previous, &repacked);
        }
        Ok(repacked)
    }

    /// Returns the stored sizes of the config bundles that the previous backup needs.
    async fn bundle_sizes(
        &self,
        previous: &PreviousBackup,
    ) -> Result<BTreeMap<BundleId, u64>, BackupError> {
        let needed = previous.config_bundles();
        let sizes = |bundles: &[v1::BundleInfo]| -> BTreeMap<BundleId, u64> {
            let sizes = bundles.iter().filter_map(|info| {
                let id = BundleId::from_slice(&info.bundle_id).ok()?;
                needed.contains(&id).then_some((id, info.bytes))
            });
            sizes.collect()
        };
        let known = sizes(&self.engine.acknowledged_bundles);
        if known.len() == needed.len() {
            return Ok(known);
        }
        let request = v1::GetPointRequest {
            cluster_name: self.engine.config.cluster.clone(),
            which: Some(v1::get_point_request::Which::Sequence(previous.head.sequence.get())),
            stale: false,
        };
        let response = self
            .engine
            .client
            .call("listing the previous backup's bundles", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).get_point(request).await }
            })
            .await?;
        Ok(sizes(&response.point.ok_or(BackupError::Answer("previous backup"))?.bundles))
    }

    /// Returns the sequence number of the next backup.
    pub(super) fn next_sequence(&self, previous: Option<&PreviousBackup>) -> Sequence {
        let next = previous.map_or(Sequence::new(1), |previous| previous.head.sequence.next());
        next.max(self.session.next_sequence)
    }

    fn identity(&self, previous: Option<&PreviousBackup>) -> BundleIdentity {
        BundleIdentity {
            fleet: self.session.fleet,
            cluster: self.session.cluster,
            lineage: self.session.lineage,
            sequence: self.next_sequence(previous),
            epoch: self.session.epoch,
            created: self.started,
        }
    }
}

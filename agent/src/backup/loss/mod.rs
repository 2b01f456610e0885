//! Detects lost data by comparing each backup with the one before it: mass deletion, mass overwrite
//! and emptied sources. A finding then holds the last backup before the loss.
//!
//! The results are cached in `losses.json`. If that file is missing or out of date, the comparisons
//! are repeated on the stored backups.

mod ages;

mod content_counts;
mod detection;
mod diff;
mod emptied;
mod evidence;
mod incident;
mod ledger;
mod legacy;
mod reader;
mod report;
mod review;
mod rotation;
mod threshold;
mod transition;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backup::encrypt::EncryptError;
use backup::files::state_files::versioned_path;
use backup::source::SourceKind;
use backup::source::loss::{Comparison, FILE_RULES, HEAD_BYTES};
use bundle::{Keyring, Manifest};
use futures::future::try_join_all;
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::Code;
use serde::{Deserialize, Serialize};
use sources::history::is_undecrypted;
use tokio::sync::Notify;

use super::BackupError;
use super::findings_client::FindingsClient;
use super::previous::{BackupHead, BundleLoader, PreviousBackup};
use crate::config::Config;
use diff::{Sample, SampleResult, of_source};
use ledger::SourceLedger;
use reader::{BackupReader, list_backups};
use review::RequirementCache;
use transition::{BackupTransition, ItemHasher, SourceTransition};

pub(super) use diff::ItemDiff;

const FILE: &str = "losses.json";
const LEGACY_FILE: &str = "emptied.json";
const VERSION: u32 = 1;
/// A replay compares this many of the newest backups, and one per day before them.
const REPLAY_NEWEST: usize = 16;
const DAY_MILLIS: u64 = 86_400_000;
/// Number of samples that are read concurrently, however large they are.
const CONCURRENT_SAMPLES_MIN: usize = 4;
/// The same for small samples. Each takes two of the 128 requests that a coordinator allows.
const CONCURRENT_SAMPLES_MAX: usize = 32;
/// Total size up to which more than the minimum number of samples are read concurrently.
const CONCURRENT_SAMPLE_BYTES: u64 = 16 << 20;
/// Maximum size of the compression dictionaries of a document's two versions.
const DICTIONARY_BYTES: u64 = 1 << 20;
/// Larger documents are not compared.
const DOCUMENT_BYTES_MAX: usize = 4 << 20;
/// A check that takes longer continues after the next backup.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);

/// The content of `losses.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct LossLedger {
    version: u32,
    /// The newest backup that is recorded, and its manifest ID.
    sequence: u64,
    manifest: String,
    /// Losses detected in backups before this one were reported by an earlier installation.
    reported_before: u64,
    /// Whether that installation was of a release that did not detect mass loss.
    #[serde(default)]
    is_upgrade: bool,
    /// The highest ID that a loss has had.
    #[serde(default)]
    last_id: u64,
    sources: BTreeMap<String, SourceLedger>,
}

/// The kind of each configured source.
type SourceKinds<'a> = BTreeMap<&'a str, Option<&'static SourceKind>>;

/// The changes of a source that is decrypted again, since the last backup that listed its items.
struct ResumedSource {
    from: u64,
    diff: ItemDiff,
    /// The backups in between, newest first.
    undecrypted: Vec<u64>,
}

type ResumedSources = BTreeMap<String, ResumedSource>;

impl LossLedger {
    /// Returns whether an earlier installation may have made this backup. A new ledger starts at the
    /// newest backup, and does not replay a cluster's first one.
    fn may_be_inherited(&self, sequence: u64) -> bool {
        sequence <= self.reported_before.max(1)
    }

    fn record(
        &mut self,
        step: &BackupTransition<'_>,
        kinds: &SourceKinds<'_>,
        resumed: &ResumedSources,
    ) {
        for status in &step.current.source_statuses {
            self.sources.entry(status.source.clone()).or_default();
        }
        self.sources.retain(|source, ledger| {
            let kind = kinds.get(source.as_str()).copied().flatten();
            match resumed.get(source) {
                Some(ResumedSource { from, diff, undecrypted }) => {
                    let step = BackupTransition {
                        from: *from,
                        diff: Some(diff),
                        samples: &[],
                        checked_ms: 0,
                        ..*step
                    };
                    ledger.record_across_undecrypted(
                        &SourceTransition::new(&step, source, kind),
                        undecrypted,
                    );
                }
                None => ledger.record(&SourceTransition::new(step, source, kind)),
            }
            kinds.contains_key(source.as_str()) || !ledger.is_unused()
        });
    }
}

/// The state of loss detection.
#[derive(Debug)]
pub(super) struct LossDetector {
    path: PathBuf,
    /// The file of an older release, which is deleted once the ledger is saved with its content.
    imported: Option<PathBuf>,
    ledger: LossLedger,
    is_saved: bool,
    /// Whether the agent runs in a pod.
    is_mirrored: bool,
    /// Whether this process has seen the ledger's newest backup, of which not everything is saved.
    is_primed: bool,
    /// When the open findings were last fetched, in elapsed milliseconds.
    refreshed_millis: Option<u64>,
    /// See [`BackupTransition::checked_ms`].
    checked_ms: u64,
    /// The newest backup's commit time, and the elapsed milliseconds at which this process saw it.
    newest_seen: (u64, u64),
    requirements: RequirementCache,
    /// Notified when a loss is waiting for confirmation.
    pub(super) has_suspects: Arc<Notify>,
}

impl LossDetector {
    /// Loads the ledger. `is_mirrored` says whether the directory is a copy of a pod's identity
    /// Secret, which omits a large ledger.
    pub(super) fn load(directory: &Path, is_mirrored: bool) -> Self {
        let [path, legacy] =
            [FILE, LEGACY_FILE].map(|name| versioned_path(directory, name, VERSION));
        let bytes = std::fs::read(&path).ok();
        let ledger = bytes.as_ref().and_then(|it| serde_json::from_slice::<LossLedger>(it).ok());
        let ledger = ledger.filter(|ledger| ledger.version == VERSION).unwrap_or_default();
        let mut ledger = LossLedger { version: VERSION, ..ledger };
        let imported = std::fs::read(&legacy).ok().and_then(|it| legacy::import(&it, &mut ledger));
        let imported = imported.map(|()| legacy);
        ledger.is_upgrade |= imported.is_some() && bytes.is_none() && !is_mirrored;
        let is_saved = imported.is_none();
        Self {
            path,
            imported,
            ledger,
            is_saved,
            is_mirrored,
            is_primed: false,
            refreshed_millis: None,
            checked_ms: 0,
            newest_seen: (0, 0),
            requirements: RequirementCache::default(),
            has_suspects: Arc::default(),
        }
    }

    /// Returns the time until the next unconfirmed loss is to be decided, if there is one.
    pub(super) fn confirmation_delay(&self, env: &Env) -> Option<Duration> {
        let due_ms =
            self.ledger.sources.values().filter_map(SourceLedger::confirmation_due_ms).min()?;
        Some(Duration::from_millis(due_ms.saturating_sub(self.now_ms(env))))
    }

    /// Estimates the coordinators' time without relying on this host's date.
    fn now_ms(&self, env: &Env) -> u64 {
        let (committed_ms, elapsed) = self.newest_seen;
        committed_ms + env.clock.elapsed_millis().saturating_sub(elapsed)
    }

    fn is_at(&self, head: &BackupHead) -> bool {
        self.is_primed && self.ledger.manifest == head.manifest.to_string()
    }

    fn advance(&mut self, head: &BackupHead) {
        self.is_saved &= self.is_at(head);
        self.is_primed = true;
        self.ledger.sequence = head.sequence.get();
        self.ledger.manifest = head.manifest.to_string();
    }

    fn reset(&mut self) {
        self.ledger.sources.values_mut().for_each(SourceLedger::reset);
    }
}

/// The difference between a backup that was just committed and its predecessor.
pub(super) struct CommittedChange {
    pub(super) before: BackupHead,
    pub(super) diff: ItemDiff,
}

/// Returns `None` for an error that a retry would not fix, such as a pruned or damaged backup.
fn skip_unreadable<T>(result: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
    match result {
        Err(error) if !error.code().is_retryable() => {
            tracing::warn!(%error, "loss detection skips data that it cannot read");
            Ok(None)
        }
        result => result.map(Some),
    }
}

async fn with_timeout(
    check: impl Future<Output = Result<(), BackupError>>,
) -> Result<(), BackupError> {
    let timed_out = |_| Err(ApiError::new(Code::DeadlineExceeded, "timed out").into());
    tokio::time::timeout(CHECK_TIMEOUT, check).await.unwrap_or_else(timed_out)
}

/// Chooses the backups to replay from a list that is sorted newest first. Those that are `held` are
/// always among them. Returns them oldest first.
fn backups_to_replay(
    listed: Vec<v1::Point>,
    held: &BTreeSet<u64>,
    start_ms: u64,
) -> Vec<v1::Point> {
    let mut chosen: Vec<v1::Point> = Vec::new();
    let oldest = listed.len().saturating_sub(1);
    for (index, backup) in listed.into_iter().enumerate() {
        let is_chosen = chosen.last().is_none_or(|newer| {
            let is_due = chosen.len() < REPLAY_NEWEST
                || index == oldest
                || backup.committed_ms / DAY_MILLIS != newer.committed_ms / DAY_MILLIS;
            is_due && backup.manifest_id != newer.manifest_id && newer.committed_ms >= start_ms
        });
        if is_chosen || held.contains(&backup.sequence) {
            chosen.push(backup);
        }
    }
    chosen.reverse();
    chosen
}

/// One check for lost data, with the parts of the engine that it needs.
pub(super) struct LossCheck<'a> {
    pub(super) loss: &'a mut LossDetector,
    pub(super) config: &'a Config,
    pub(super) env: &'a Env,
    pub(super) findings: FindingsClient,
    /// `None` before the first session.
    pub(super) loader: Option<BundleLoader<'a>>,
    /// The newest backup, if it is loaded.
    pub(super) previous: Option<&'a PreviousBackup>,
}

impl LossCheck<'_> {
    /// Records the newest backup and reports any loss. A failure is retried with the next backup.
    pub(super) async fn run(&mut self, newest: &v1::Point, change: Option<CommittedChange>) {
        if self.loss.newest_seen.0 != newest.committed_ms {
            self.loss.newest_seen = (newest.committed_ms, self.env.clock.elapsed_millis());
        }
        if let Err(error) = with_timeout(Box::pin(self.update_ledger(newest, change))).await {
            tracing::warn!(%error, "cannot check for lost data; retrying with the next backup");
        }
        self.review().await;
        if self.loss.confirmation_delay(self.env).is_some() {
            self.loss.has_suspects.notify_one();
        }
    }

    /// Decides the losses that are waiting, and reports all changes. Returns whether the report succeeded.
    pub(super) async fn review(&mut self) -> bool {
        if let Err(error) = with_timeout(Box::pin(self.review_objects())).await {
            tracing::warn!(%error, "cannot check the lost objects; retrying later");
        }
        self.save_ledger().await;
        let reported = Box::pin(self.report_incidents()).await;
        if let Err(error) = &reported {
            tracing::warn!(%error, "cannot report lost data; retrying later");
        }
        self.save_ledger().await;
        reported.is_ok()
    }

    async fn update_ledger(
        &mut self,
        newest: &v1::Point,
        change: Option<CommittedChange>,
    ) -> Result<(), BackupError> {
        let Some(PreviousBackup { head, current, .. }) = self.previous else { return Ok(()) };
        let (head, manifest) = (head.clone(), current.clone());
        let is_recorded = self.loss.is_at(&head);
        for ledger in self.loss.ledger.sources.values_mut() {
            self.loss.is_saved &= !ledger.drop_finished(newest.committed_ms);
        }
        // A finding that was cleared must not cover new losses.
        self.refresh_incidents(!is_recorded).await?;
        match change.filter(|change| self.loss.is_at(&change.before)) {
            _ if is_recorded => {}
            Some(change) => {
                self.record(Some(change), (newest, newest.committed_ms), &manifest).await?
            }
            None if newest.sequence == 1 => {
                self.loss.reset();
                self.record(None, (newest, 0), &manifest).await?;
            }
            None if self.loss.ledger.manifest == head.manifest.to_string() => {
                self.record(None, (newest, 0), &manifest).await?;
            }
            None => self.replay(newest, manifest).await?,
        }
        self.loss.advance(&head);
        let age_ms = self.env.clock.now().as_millis().saturating_sub(newest.committed_ms);
        if age_ms <= transition::PROMPT_MILLIS {
            self.loss.checked_ms = newest.committed_ms;
        }
        Ok(())
    }

    /// Records the stored backups that the ledger lacks, as after a crash or a reinstallation.
    async fn replay(
        &mut self,
        newest: &v1::Point,
        newest_manifest: Arc<Manifest>,
    ) -> Result<(), BackupError> {
        if !(1..newest.sequence).contains(&self.loss.ledger.sequence) {
            self.loss.reset();
            self.loss.ledger.sequence = 0;
            // The earlier installation may have stopped before it reported its last backup.
            self.loss.ledger.reported_before = newest.sequence + u64::from(newest.unchanged);
        }
        let recorded = self.loss.ledger.sequence;
        let open = self.findings.list_open().await?;
        let losses = || open.iter().filter(|it| it.loss.as_ref().is_none_or(|loss| !loss.routine));
        let ends = losses().filter_map(|it| Some(it.loss.as_ref()?.end_point)).filter(|it| *it > 0);
        let held: BTreeSet<u64> =
            losses().flat_map(|it| &it.held_points).copied().chain(ends).collect();
        let start_ms =
            newest.committed_ms.saturating_sub(self.config.loss_detection.window_millis());
        let is_last = |it: &v1::Point| {
            it.sequence <= recorded
                || it.committed_ms < start_ms
                    && held.first().is_none_or(|held| it.sequence <= *held)
        };
        let mut listed = list_backups(self.loader()?, is_last).await?;
        listed.retain(|it| it.lineage == newest.lineage && it.sequence <= newest.sequence);
        let mut before: Option<(BackupHead, Arc<Manifest>)> = None;
        let mut previous = (0, 0);
        for backup in backups_to_replay(listed, &held, start_ms) {
            let after = BackupHead::from_wire(&backup)?;
            let manifest = if backup.sequence == newest.sequence {
                Some(newest_manifest.clone())
            } else {
                self.read_manifest(&after).await?
            };
            let Some(manifest) = manifest else { continue };
            let change = before.replace((after, manifest.clone())).map(|(before, earlier)| {
                CommittedChange {
                    before,
                    diff: ItemDiff::between(earlier.items.iter(), &manifest.items),
                }
            });
            let (sequence, ms) =
                std::mem::replace(&mut previous, (backup.sequence, backup.committed_ms));
            let appeared_ms =
                if sequence + 1 == backup.sequence { backup.committed_ms } else { ms };
            self.record(change, (&backup, appeared_ms), &manifest).await?;
            if backup.sequence < self.loss.ledger.reported_before {
                self.loss.adopt(backup.committed_ms, &open);
            }
        }
        self.loss.ledger.is_upgrade = false;
        Ok(())
    }

    async fn read_manifest(&self, head: &BackupHead) -> Result<Option<Arc<Manifest>>, BackupError> {
        let loader = self.loader()?;
        let keyring = self.keyring()?;
        let manifest = BackupReader::new(loader, head.clone(), keyring).manifest().await;
        Ok(skip_unreadable(manifest)?.map(Arc::new))
    }

    /// Compares the sources that `backup` has decrypted again with the last kept backup that did.
    async fn resumed_sources(
        &self,
        backup: &v1::Point,
        current: &Manifest,
    ) -> Result<ResumedSources, BackupError> {
        let mut resumed = ResumedSources::new();
        for (source, ledger) in &self.loss.ledger.sources {
            let items = of_source(current, source);
            let is_resumed = !items.is_empty() && !is_undecrypted(items.iter());
            let last = ledger.before_undecrypted.filter(|it| is_resumed && *it < backup.sequence);
            let Some(last) = last else { continue };
            let listed = list_backups(self.loader()?, |it| it.sequence <= last).await?;
            let Some(earlier) =
                listed.iter().find(|it| it.sequence <= last && it.lineage == backup.lineage)
            else {
                continue;
            };
            let manifest = self.read_manifest(&BackupHead::from_wire(earlier)?).await?;
            let old = manifest.as_ref().map(|it| of_source(it, source));
            if let Some(old) = old.filter(|old| !is_undecrypted(old.iter())) {
                let between = earlier.sequence + 1..backup.sequence;
                let undecrypted = Vec::from_iter(
                    listed.iter().map(|it| it.sequence).filter(|it| between.contains(it)),
                );
                let (from, diff) = (earlier.sequence, ItemDiff::between(old.iter(), items));
                resumed.insert(source.clone(), ResumedSource { from, diff, undecrypted });
            }
        }
        Ok(resumed)
    }

    fn loader(&self) -> Result<&BundleLoader<'_>, EncryptError> {
        self.loader.as_ref().ok_or(EncryptError::Lost)
    }

    fn keyring(&self) -> Result<&Arc<Keyring>, EncryptError> {
        self.previous.map(|previous| &previous.keyring).ok_or(EncryptError::Lost)
    }

    fn hasher(&self) -> Result<ItemHasher, EncryptError> {
        Ok(ItemHasher(*self.keyring()?.blob_id(b"strongroom loss detection").as_bytes()))
    }

    /// Compares the content of changed items, and then updates the ledger in one uninterruptible
    /// step. Without `change`, the backup starts a series of comparisons.
    async fn record(
        &mut self,
        change: Option<CommittedChange>,
        (backup, appeared_ms): (&v1::Point, u64),
        current: &Manifest,
    ) -> Result<(), BackupError> {
        let (config, keyring, after) =
            (self.config, self.keyring()?, BackupHead::from_wire(backup)?);
        let kinds: SourceKinds<'_> =
            config.sources.iter().map(|it| (it.name.as_str(), it.kind)).collect();
        let (mut results, mut suspects) = (Vec::new(), BTreeMap::new());
        if let Some(CommittedChange { before, diff }) = &change {
            let mut samples = Vec::new();
            for (source, kind) in &kinds {
                if !config.loss_detection.skip_sources.iter().any(|skipped| skipped == source) {
                    samples.extend(diff.samples(
                        source,
                        kind.map_or(&FILE_RULES, |it| &it.loss),
                        current,
                    ));
                }
            }
            let loader = self.loader()?;
            let readers =
                [before, &after].map(|head| BackupReader::new(loader, head.clone(), keyring));
            for batch in samples.chunks(sample_concurrency(&samples)) {
                let comparisons: Vec<_> =
                    batch.iter().map(|it| compare_sample(&readers, it)).collect();
                results.extend(try_join_all(comparisons).await?.into_iter().flatten());
            }
            suspects = self.find_suspects(&readers, (diff, &results), current).await?;
        }
        let resumed = match change {
            Some(_) => self.resumed_sources(backup, current).await?,
            None => ResumedSources::new(),
        };
        let from = change
            .as_ref()
            .map_or(backup.sequence.saturating_sub(1), |it| it.before.sequence.get());
        let watched = config.sources.iter().filter(|it| it.settings.is_watched());
        let watched: Vec<&str> = watched.map(|it| it.name.as_str()).collect();
        let step = BackupTransition {
            config: &config.loss_detection,
            hasher: self.hasher()?,
            from,
            to: backup.sequence,
            at_ms: backup.committed_ms,
            appeared_ms,
            checked_ms: self.loss.checked_ms,
            diff: change.as_ref().map(|change| &change.diff),
            samples: &results,
            suspects: &suspects,
            current,
            watched: &watched,
            is_reinstalled: self.loss.is_mirrored && self.loss.ledger.may_be_inherited(from),
        };
        self.loss.ledger.record(&step, &kinds, &resumed);
        self.loss.advance(&after);
        Ok(())
    }

    /// Writes the ledger without waiting for the disk: one that a power failure damages is rebuilt.
    async fn save_ledger(&mut self) {
        if self.loss.is_saved {
            return;
        }
        let (path, imported) = (self.loss.path.clone(), self.loss.imported.clone());
        let bytes = serde_json::to_vec(&self.loss.ledger).unwrap_or_default();
        let write = move || {
            let mut file = proto::atomic_file::begin(&path)?;
            file.write_all(&bytes)?;
            let file = file.persist(&path)?;
            imported.map_or(Ok(()), |old| file.sync_all().map(|()| _ = std::fs::remove_file(old)))
        };
        let written = self.env.blocking("save the loss ledger", write).await;
        match written.map_err(std::io::Error::other).flatten() {
            Ok(()) => (self.loss.is_saved, self.loss.imported) = (true, None),
            Err(error) => tracing::warn!(%error, "cannot save {FILE}"),
        }
    }
}

/// Returns how many samples to read concurrently, based on the largest one.
fn sample_concurrency(samples: &[Sample<'_>]) -> usize {
    let sizes = samples.iter().map(|sample| {
        let is_document = matches!(sample.comparison, Comparison::Document(_));
        let dictionaries = if is_document { DICTIONARY_BYTES } else { 0 };
        sample.old.size.saturating_add(sample.new.size).saturating_add(dictionaries)
    });
    let count = CONCURRENT_SAMPLE_BYTES / sizes.fold(1, u64::max);
    let count = usize::try_from(count).unwrap_or(CONCURRENT_SAMPLES_MAX);
    count.clamp(CONCURRENT_SAMPLES_MIN, CONCURRENT_SAMPLES_MAX)
}

async fn compare_sample(
    [before, after]: &[BackupReader<'_>; 2],
    sample: &Sample<'_>,
) -> Result<Option<SampleResult>, BackupError> {
    let is_document = matches!(sample.comparison, Comparison::Document(_));
    let length = if is_document { DOCUMENT_BYTES_MAX } else { HEAD_BYTES };
    let contents =
        futures::try_join!(before.content(sample.old, length), after.content(sample.new, length));
    Ok(skip_unreadable(contents)?.and_then(|(old, new)| sample.compare(&old, &new)))
}

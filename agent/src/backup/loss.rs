//! Detects mass deletion and mass overwrite by comparing each backup with the one before it. The
//! results are cached in `losses.json`. If that file is missing or out of date, the comparisons are
//! repeated on the stored backups.

mod diff;
mod ledger;
mod reader;
mod report;
mod rotation;
mod threshold;

use std::collections::{BTreeMap, HashMap};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bundle::{Keyring, Manifest};
use futures::future::try_join_all;
use point::encrypt::EncryptError;
use point::source::loss::{Comparison, Damage, FILE_RULES, HEAD_BYTES, compare};
use point::source::{SourceConfig, SourceKind};
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::Code;
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::emptied::EmptiedSourceDetector;
use super::findings_client::FindingsClient;
use super::previous::{BackupHead, BundleLoader, PreviousBackup};
use crate::config::Config;
use diff::Sample;
use ledger::{SourceLedger, SourceTransition};
use reader::{BackupReader, list_backups};

pub(super) use diff::ItemDiff;

const FILE: &str = "losses.json";
const VERSION: u32 = 1;
/// A replay compares this many of the newest backups, and one per day before them.
const REPLAY_NEWEST: usize = 16;
const DAY_MILLIS: u64 = 86_400_000;
/// Number of samples that are read concurrently.
const SAMPLES_AT_ONCE: usize = 4;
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
    sources: BTreeMap<String, SourceLedger>,
}

/// The state of loss detection.
#[derive(Debug)]
pub(super) struct LossDetector {
    path: PathBuf,
    ledger: LossLedger,
    is_saved: bool,
    /// Whether the state directory is from a release that did not detect mass loss.
    is_upgrade: bool,
    /// When the open findings were last fetched, in elapsed milliseconds.
    refreshed_millis: Option<u64>,
}

impl LossDetector {
    /// Loads the ledger. `has_run` says whether an agent has made backups from this directory.
    pub(super) fn load(directory: &Path, has_run: bool) -> Self {
        let path = point::state_files::versioned_path(directory, FILE, VERSION);
        let bytes = std::fs::read(&path).ok();
        let is_upgrade = has_run && bytes.is_none();
        let ledger = bytes.and_then(|bytes| serde_json::from_slice::<LossLedger>(&bytes).ok());
        let ledger = ledger.filter(|ledger| ledger.version == VERSION).unwrap_or_default();
        let ledger = LossLedger { version: VERSION, ..ledger };
        Self { path, ledger, is_saved: true, is_upgrade, refreshed_millis: None }
    }

    /// Returns, for each source whose last step was part of a mass deletion, the backup and item
    /// count from before the deletion.
    pub(super) fn before_deletions(&self) -> BTreeMap<String, (u64, u64)> {
        let sources = self.ledger.sources.iter();
        sources
            .filter_map(|(name, source)| Some((name.clone(), source.before_deletion()?)))
            .collect()
    }

    fn is_at(&self, head: &BackupHead) -> bool {
        self.ledger.manifest == head.manifest.to_string()
    }

    fn advance(&mut self, head: &BackupHead) {
        self.is_saved &= self.is_at(head);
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

/// A backup to record, with its difference from an earlier one.
struct Transition {
    before: BackupHead,
    after: BackupHead,
    at_ms: u64,
    diff: ItemDiff,
    manifest: Arc<Manifest>,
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

/// Chooses the backups to replay from a list that is sorted newest first. Returns them oldest first.
fn backups_to_replay(mut listed: Vec<v1::Point>) -> Vec<v1::Point> {
    listed.dedup_by(|older, newer| older.manifest_id == newer.manifest_id);
    let oldest = listed.pop();
    let mut older = listed.split_off(listed.len().min(REPLAY_NEWEST));
    older.dedup_by_key(|point| point.committed_ms / DAY_MILLIS);
    listed.into_iter().chain(older).chain(oldest).rev().collect()
}

/// One check for mass loss, with the parts of the engine that it needs.
pub(super) struct LossCheck<'a> {
    pub(super) loss: &'a mut LossDetector,
    /// A replay seeds this detector with the second-newest backup.
    pub(super) emptied: &'a mut EmptiedSourceDetector,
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
        let check = Box::pin(self.update_ledger(newest, change));
        let timed_out = |_| Err(ApiError::new(Code::DeadlineExceeded, "timed out").into());
        let updated = tokio::time::timeout(CHECK_TIMEOUT, check).await.unwrap_or_else(timed_out);
        if let Err(error) = updated {
            tracing::warn!(%error, "cannot check for mass loss; retrying with the next backup");
        }
        self.save_ledger().await;
        if let Err(error) = Box::pin(self.report_incidents()).await {
            tracing::warn!(%error, "cannot report a mass loss; retrying with the next backup");
        }
        self.save_ledger().await;
    }

    async fn update_ledger(
        &mut self,
        newest: &v1::Point,
        change: Option<CommittedChange>,
    ) -> Result<(), BackupError> {
        let Some(PreviousBackup { head, current, .. }) = self.previous else { return Ok(()) };
        let (head, manifest) = (head.clone(), current.clone());
        let is_recorded = self.loss.is_at(&head);
        // A finding that was cleared must not cover new losses.
        self.refresh_incidents(!is_recorded).await?;
        match change.filter(|change| self.loss.is_at(&change.before)) {
            _ if is_recorded => {}
            Some(CommittedChange { before, diff }) => {
                let (after, at_ms) = (head.clone(), newest.committed_ms);
                self.record(Transition { before, after, at_ms, diff, manifest }).await?;
            }
            None if newest.sequence == 1 => self.loss.reset(),
            None => self.replay(newest, manifest).await?,
        }
        self.loss.advance(&head);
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
            let unreported = newest.sequence + u64::from(newest.unchanged);
            self.loss.ledger.reported_before = if self.loss.is_upgrade { 0 } else { unreported };
        }
        let recorded = self.loss.ledger.sequence;
        let window_start =
            newest.committed_ms.saturating_sub(self.config.loss_detection.window_millis());
        let is_last = |it: &v1::Point| it.sequence <= recorded || it.committed_ms < window_start;
        let mut listed = list_backups(self.loader()?, is_last).await?;
        listed.retain(|it| it.lineage == newest.lineage && it.sequence <= newest.sequence);
        let open = self.findings.list_open().await?.unwrap_or_default();
        let mut before: Option<(BackupHead, Arc<Manifest>)> = None;
        for point in backups_to_replay(listed) {
            let after = BackupHead::from_wire(&point)?;
            let manifest = if point.sequence == newest.sequence {
                Some(newest_manifest.clone())
            } else {
                self.read_manifest(&after).await?
            };
            let Some(manifest) = manifest else { continue };
            let Some((before, earlier)) = before.replace((after.clone(), manifest.clone())) else {
                continue;
            };
            if point.sequence == newest.sequence && !newest.unchanged {
                self.emptied.seed(&before, &earlier, self.env.clock.now().as_millis());
            }
            let diff = ItemDiff::between(earlier.items.iter(), &manifest.items);
            drop(earlier);
            let at_ms = point.committed_ms;
            self.record(Transition { before, after, at_ms, diff, manifest }).await?;
            if point.sequence < self.loss.ledger.reported_before {
                self.loss.adopt(&open);
            }
        }
        Ok(())
    }

    async fn read_manifest(&self, head: &BackupHead) -> Result<Option<Arc<Manifest>>, BackupError> {
        let loader = self.loader()?;
        let keyring = self.keyring()?;
        let manifest = BackupReader::new(loader, head.clone(), keyring).manifest().await;
        Ok(skip_unreadable(manifest)?.map(Arc::new))
    }

    fn loader(&self) -> Result<&BundleLoader<'_>, EncryptError> {
        self.loader.as_ref().ok_or(EncryptError::Lost)
    }

    fn keyring(&self) -> Result<&Arc<Keyring>, EncryptError> {
        self.previous.map(|previous| &previous.keyring).ok_or(EncryptError::Lost)
    }

    fn checked_sources(&self) -> impl Iterator<Item = &SourceConfig> {
        let skipped = &self.config.loss_detection.skip_sources;
        self.config.sources.iter().filter(|source| !skipped.contains(&source.name))
    }

    /// Compares the content of changed items, and then updates the ledger in one uninterruptible step.
    async fn record(&mut self, transition: Transition) -> Result<(), BackupError> {
        let Transition { before, after, at_ms, diff, manifest } = transition;
        let keyring = self.keyring()?;
        let hash_key = *keyring.blob_id(b"strongroom loss detection").as_bytes();
        let sources: Vec<(String, Option<&'static SourceKind>)> =
            self.checked_sources().map(|source| (source.name.clone(), source.kind)).collect();
        let rules = |kind: Option<&'static SourceKind>| kind.map_or(&FILE_RULES, |kind| &kind.loss);
        let mut samples = Vec::new();
        for (source, kind) in &sources {
            samples.extend(diff.samples(source, rules(*kind).comparison, &manifest));
        }
        let loader = self.loader()?;
        let readers = [before, after].map(|head| BackupReader::new(loader, head, keyring));
        let mut damage = HashMap::new();
        for batch in samples.chunks(SAMPLES_AT_ONCE) {
            let comparisons: Vec<_> = batch.iter().map(|it| compare_sample(&readers, it)).collect();
            for (sample, found) in batch.iter().zip(try_join_all(comparisons).await?) {
                damage.extend(sample.represents.iter().filter_map(|index| Some((*index, found?))));
            }
        }
        let [before, after] = readers.map(|reader| reader.head().clone());
        for (source, kind) in &sources {
            self.loss.ledger.sources.entry(source.clone()).or_default().record(&SourceTransition {
                source,
                rules: rules(*kind),
                identity: kind.and_then(|kind| kind.identity),
                config: &self.config.loss_detection,
                hash_key,
                from: before.sequence.get(),
                to: after.sequence.get(),
                at_ms,
                diff: &diff,
                damage: &damage,
                current: &manifest,
            });
        }
        self.loss.ledger.sources.retain(|name, ledger| {
            !ledger.incidents.is_empty() || sources.iter().any(|(source, _)| source == name)
        });
        self.loss.advance(&after);
        Ok(())
    }

    /// Writes the ledger without waiting for the disk: one that a power failure damages is rebuilt.
    async fn save_ledger(&mut self) {
        if self.loss.is_saved {
            return;
        }
        let path = self.loss.path.clone();
        let bytes = serde_json::to_vec(&self.loss.ledger).unwrap_or_default();
        let write = move || {
            let partial = path.with_extension("partial");
            let _ = std::fs::remove_file(&partial);
            let mut file = point::files::create_private(&partial).map_err(std::io::Error::other)?;
            file.write_all(&bytes).and_then(|()| std::fs::rename(&partial, &path))
        };
        let written = self.env.blocking("save the loss ledger", write).await;
        match written.map_err(std::io::Error::other).flatten() {
            Ok(()) => self.loss.is_saved = true,
            Err(error) => tracing::warn!(%error, "cannot save {FILE}"),
        }
    }
}

async fn compare_sample(
    [before, after]: &[BackupReader<'_>; 2],
    sample: &Sample<'_>,
) -> Result<Option<Damage>, BackupError> {
    let (length, compare) = match sample.comparison {
        Comparison::Document(compare) => (DOCUMENT_BYTES_MAX, compare),
        _ => (HEAD_BYTES, compare as fn(&[u8], &[u8]) -> _),
    };
    let contents =
        futures::try_join!(before.content(sample.old, length), after.content(sample.new, length));
    Ok(skip_unreadable(contents)?.and_then(|(old, new)| compare(&old, &new)))
}

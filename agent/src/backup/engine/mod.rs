//! The backup engine, which runs one backup at a time and holds the state between backups.
//!
//! In-memory state is restored only after an acknowledgement. Any error discards it, and the next
//! backup starts by asking the coordinators for the newest backup.
//!
//! A backup starts in `retry`, which repeats attempts. Each attempt needs a `session`, takes the
//! steps in `run`, `backup_upload` and `commit`, and ends with `report` and `cache`.

mod access;
mod backup_upload;
mod cache;
mod commit;
mod confirmation;
mod keys;
mod lost_keys;
mod prefetch;
mod report;
mod retry;
mod rewrap;
mod run;
mod session;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use backup::encrypt::EncryptError;
use backup::keys::pin_store::KnownHeads;
use backup::progress::{Phase, Progress, ProgressEvent};
use backup::retry_log::RetryLog;
use backup::source::{AgentBackupAccess, ChangeWatchers, ObservedBackup};
use bundle::RecoveryPublic;
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, LogTime, MAX_DEK_IDS};
use tokio::sync::oneshot;

use super::ack_journal::AckJournal;
use super::config_digests::SourceConfigDigests;
use super::findings::{self, DetectedRollback, SourceIssueCounts};
use super::loss::LossDetector;
use super::previous::PreviousBackup;
use super::version_cache::VersionCache;
use super::{BackupError, decide};
use crate::backup::notifier::BackupNotifier;
use crate::config::Config;
use crate::health::crashes::CrashCounter;
use crate::keys::identity_secret::StateMirror;
use crate::state_dir::StateDir;
use access::AccessState;
pub use access::{AccessWork, saved_access_log};
use cache::clear_spool;
use confirmation::ConfirmationTracker;
use keys::KeyRotationRequests;
use prefetch::PrefetchedSources;
use run::{BackupRun, BackupRunOutcome};
use session::AgentSession;

/// Options for one backup.
#[derive(Debug, Clone, Default)]
pub struct BackupRequest {
    pub origin: BackupOrigin,
    /// Upload limit in bytes per second. 0 uses the agent's configured limit.
    pub limit_bytes_per_second: u64,
    /// Write a full manifest and re-encrypt all data.
    pub full: bool,
    /// For watched sources, use the reported changes instead of listing again.
    pub changes_only: bool,
    /// The backup immediately follows another, so expensive sources were just read.
    pub is_follow_up: bool,
    /// Do not wait for snapshots that are still being prefetched.
    pub skips_prefetched: bool,
    /// A source's interval is due. Only prefetched snapshots and working watches are read. Requires
    /// `changes_only`.
    pub is_interval: bool,
}

/// The initiator of a backup.
#[derive(Debug, Clone, Default)]
pub enum BackupOrigin {
    /// The agent or a user on its host.
    #[default]
    Own,
    /// The coordinators, through a policy's schedule or these tasks.
    Requested { tasks: Vec<u64> },
}

/// A snapshot of the engine's status.
#[derive(Debug, Clone, Default)]
pub struct EngineStatus {
    /// The agent's epoch, or 0 before the first session.
    pub epoch: u64,
    /// Sequence number of the newest acknowledged backup that this agent knows.
    pub head_sequence: u64,
    /// The cluster ID, or `None` before the first session.
    pub cluster: Option<ClusterId>,
    /// Per-source summary of the omissions in the last backup. Empty if it was complete. Contains
    /// no paths.
    pub incomplete: String,
    /// Why sources could not be read in the last backup. Never sent to a coordinator (invariant K1).
    pub read_failures: Vec<String>,
    /// Whether there is no backup, the newest one lacks a source, or a source's settings in
    /// `agent.toml` have changed since.
    pub lacks_a_source: bool,
    /// Whether several coordinators are configured but no two have confirmed the last backup.
    pub is_unconfirmed: bool,
    /// When each source of the newest backup was read, if that is known.
    pub read_times: BTreeMap<String, LogTime>,
    /// The sources that the last backup did not try to read.
    pub skipped_sources: Vec<String>,
}

/// Runs the backups of one cluster.
pub struct Engine {
    config: Config,
    env: Env,
    state_dir: Arc<StateDir>,
    client: Arc<FleetClient>,
    /// The pinned recovery key: the configured one or a successor.
    recovery: RecoveryPublic,
    configured_recovery: RecoveryPublic,
    hints: Arc<VersionCache>,
    /// Watchers of the sources that report their changes.
    followers: ChangeWatchers,
    /// Snapshots that were taken for the next backup.
    prefetched: PrefetchedSources,
    /// Notifies subscribers of new backups.
    backups: Arc<BackupNotifier>,
    /// Kept across errors, because reopening the session would fence off a newer agent.
    session: Option<AgentSession>,
    /// Whether `previous` is known to match the coordinators' newest backup. It is `false` while a
    /// backup runs.
    synced: bool,
    /// The newest backup that was decrypted or acknowledged. `None` before the first backup, or if
    /// it must be fetched from the coordinators.
    previous: Option<PreviousBackup>,
    /// The wrapped keys of the backup on which the last run was based.
    parent_wraps: Option<proto_types::BundleId>,
    /// The bundles of the last acknowledged backup, with their sizes.
    acknowledged_bundles: Vec<v1::BundleInfo>,
    /// Key changes requested by users.
    wanted: Mutex<KeyRotationRequests>,
    /// The cluster's readers, and the progress of sharing keys with them.
    access: AccessState,
    /// Number of recovery keys that preceded the pinned one.
    known_generation: u32,
    /// Whether older key bundles may still be wrapped for a former recovery key.
    has_pending_rewraps: bool,
    /// The findings last reported to the coordinators, or `None` if unknown.
    reported: Option<(SourceIssueCounts, Option<DetectedRollback>)>,
    /// Unreported findings that a later backup would not detect again.
    unreported: SourceIssueCounts,
    pub(crate) crashes: Arc<CrashCounter>,
    /// Whether the finding about crashes may be open. An agent with another directory may have raised it.
    may_have_crash_finding: bool,
    loss: LossDetector,
    /// The current source settings, and those with which the last backups were made.
    tables: SourceConfigDigests,
    /// Records the newest backup that the coordinators acknowledged to this agent.
    ack_journal: AckJournal,
    /// Completes when the local cache has been updated with the last backup.
    keeping: Option<oneshot::Receiver<()>>,
    rolled_back: Option<DetectedRollback>,
    /// Confirmations of acknowledged backups by other coordinators.
    confirmations: ConfirmationTracker,
    runs: u64,
    /// Whether the last backup missed an item that existed throughout it.
    has_missed: bool,
    /// Tracks uploads that the coordinators are not accepting.
    uploads: RetryLog,
    status: EngineStatus,
}

/// Sorts the sources in the order of a manifest, and creates their watchers.
fn prepare_sources(mut config: Config, env: &Env) -> (Config, ChangeWatchers) {
    config.sources.sort_by(|a, b| a.name.cmp(&b.name));
    let followers = config
        .sources
        .iter()
        .filter_map(|source| Some((source.name.clone(), source.settings.change_watcher(env)?)));
    let followers = followers.collect();
    (config, followers)
}

impl Engine {
    /// Creates an engine for an opened state directory.
    ///
    /// Fails if the cache directory is not writable or the record of the newest backup is damaged.
    pub fn new(
        config: Config,
        env: Env,
        state_dir: StateDir,
        client: Arc<FleetClient>,
        recovery: RecoveryPublic,
    ) -> Result<Self, BackupError> {
        let configured_recovery = recovery;
        let recovery = state_dir.pinned_recovery(configured_recovery)?;
        let hints = VersionCache::open(&state_dir.version_cache_path()).map_err(|error| {
            ApiError::new(Code::LocalIo, format!("cannot open the agent's cache: {error}"))
        })?;
        let ack_journal = AckJournal::new(env.clone(), KnownHeads::load(&state_dir.heads())?);
        let (config, followers) = prepare_sources(config, &env);
        let loss = LossDetector::load(&config.state_dir, state_dir.mirror().0.is_some());
        let tables = SourceConfigDigests::load(&config.state_dir, &config.sources);
        let uploads = RetryLog::new("upload", env.clock.clone());
        Ok(Self {
            uploads,
            access: AccessState::load(&config.state_dir),
            crashes: Arc::new(CrashCounter::load(&config.state_dir)),
            may_have_crash_finding: false,
            parent_wraps: None,
            backups: Arc::default(),
            config,
            env,
            state_dir: Arc::new(state_dir),
            client,
            recovery,
            configured_recovery,
            wanted: Mutex::default(),
            known_generation: 0,
            has_pending_rewraps: false,
            hints: Arc::new(hints),
            followers,
            prefetched: PrefetchedSources::default(),
            session: None,
            synced: false,
            previous: None,
            acknowledged_bundles: Vec::new(),
            reported: None,
            unreported: SourceIssueCounts::new(),
            loss,
            tables,
            ack_journal,
            keeping: None,
            rolled_back: None,
            confirmations: ConfirmationTracker::default(),
            runs: 0,
            has_missed: false,
            status: EngineStatus::default(),
        })
    }

    /// Switches to another configuration of the same cluster and directory, with new watchers and a
    /// new notifier. The session stays, because opening another would fence off a newer agent.
    pub(crate) fn reconfigure(&mut self, config: Config, client: Arc<FleetClient>) {
        (self.config, self.followers) = prepare_sources(config, &self.env);
        self.client = client;
        self.backups = Arc::default();
        self.tables.set_sources(&self.config.sources);
        // Announce the newest backup again, and clear the findings of removed sources.
        (self.synced, self.reported) = (false, None);
    }

    /// Returns the coordinator client.
    pub(crate) const fn client(&self) -> &Arc<FleetClient> {
        &self.client
    }

    pub(crate) fn mirror(&self) -> &StateMirror {
        self.state_dir.mirror()
    }

    /// Returns the directory in which backups are encrypted.
    pub(crate) fn state_dir(&self) -> &Path {
        &self.config.state_dir
    }

    /// Returns the watchers of the sources that report their changes.
    pub(crate) const fn followers(&self) -> &ChangeWatchers {
        &self.followers
    }

    /// Returns the notifier for new backups.
    pub(crate) const fn backups(&self) -> &Arc<BackupNotifier> {
        &self.backups
    }

    pub fn status(&self) -> EngineStatus {
        let (lacks_a_source, is_unconfirmed) = (self.lacks_a_source(), self.is_unconfirmed());
        let readings = self.previous.iter().flat_map(|previous| &previous.readings);
        let readings = readings.filter(|reading| reading.read_ms > LogTime::ZERO);
        let read_times = readings.map(|it| (it.source.clone(), it.read_ms)).collect();
        EngineStatus { lacks_a_source, is_unconfirmed, read_times, ..self.status.clone() }
    }

    /// Returns whether the newest backup lacks a source. Returns `false` if that backup exists but
    /// is not loaded.
    fn lacks_a_source(&self) -> bool {
        let Some(previous) = &self.previous else {
            return self.session.is_some() && self.status.head_sequence == 0;
        };
        let sources = self.config.sources.iter().map(|source| source.name.as_str());
        decide::lacks_a_source(sources, &previous.current.source_statuses)
            || self.tables.are_changed()
    }

    /// Returns the credentials for decrypting the agent's own backups, or `None` until there is a
    /// session and a backup.
    pub fn access(&self) -> Option<AgentBackupAccess> {
        Some(AgentBackupAccess {
            client: self.client.clone(),
            cluster: self.session.as_ref()?.cluster,
            cluster_name: self.config.cluster.clone(),
            epoch: self.session.as_ref()?.epoch,
            instance: self.state_dir.instance(),
            keyring: self.previous.as_ref()?.keyring.clone(),
            heads: self.ack_journal.heads(),
        })
    }

    /// Returns the cluster's current signing key.
    pub(crate) fn signing_key(&self) -> Arc<bundle::SigningKey> {
        self.state_dir.signing_key()
    }

    /// Announces the newest backup to subscribers.
    fn announce_backup(&self, committed_ms: u64, is_partial: bool) {
        if let Some(previous) = &self.previous {
            let (sequence, manifest) = (previous.head.sequence, previous.current.clone());
            let committed = LogTime::from_millis(committed_ms);
            self.backups.add(ObservedBackup { sequence, committed, manifest, is_partial });
        }
    }

    /// Shuts down gracefully, flushing deferred writes.
    #[proto::boxed]
    pub async fn close(&mut self) {
        self.wait_for_caching().await;
        self.ack_journal.close().await;
    }

    /// Returns the keyring of the newest backup.
    fn newest_keyring(&self) -> Option<&Arc<bundle::Keyring>> {
        self.previous.as_ref().map(|previous| &previous.keyring)
    }

    async fn run_once(
        &mut self,
        mut request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        self.prepare_keys()?;
        self.ensure_session().await?;
        // Opening the session may have delivered a key change request.
        self.prepare_keys()?;
        // An incremental backup cannot build on data that is no longer stored.
        request.full |= self.previous.as_ref().is_some_and(|previous| previous.is_absent);
        // Each revocation adds a data key, and a key bundle holds only so many.
        request.full |= self.newest_keyring().is_some_and(|keyring| {
            self.is_read_key_due(Some(keyring)) && keyring.dek_ids().len() >= MAX_DEK_IDS / 3 * 2
        });
        // Distrust the cached state until an acknowledgement arrives. This also covers cancellation
        // of this future.
        self.synced = false;
        let previous = self.previous.take();
        self.parent_wraps = previous.as_ref().map(|previous| previous.head.wraps);
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        self.runs += 1;
        let spool = self.state_dir.spool(&format!("backup-{}", self.runs));
        let is_partial = (request.changes_only || request.skips_prefetched)
            && self.reported.is_some()
            && self.config.sources.iter().any(|source| source.settings.is_costly());
        let run = BackupRun {
            engine: self,
            session,
            request,
            progress: progress.clone(),
            spool: spool.clone(),
            started: self.env.clock.now(),
            skipped_sources: std::sync::OnceLock::new(),
            kube_system_uids: std::sync::OnceLock::new(),
        };
        let outcome = match run.run(previous).await {
            Ok(outcome) => outcome,
            Err(error) => {
                clear_spool(&spool);
                if let BackupError::Sources(errors) = &error {
                    self.report(findings::of_errors(errors)).await;
                }
                return Err(error);
            }
        };
        let items = outcome.backup.items;
        let skipped = run.skipped_sources.get().cloned().unwrap_or_default();
        let is_partial = if run.request.is_interval { !skipped.is_empty() } else { is_partial };
        let backup = self.finish_backup(outcome, spool, skipped, is_partial).await?;
        progress.on(ProgressEvent { items, ..ProgressEvent::begin(Phase::Done) });
        Ok(backup)
    }

    /// Handles an acknowledged backup: reports findings, and updates the local cache in the
    /// background.
    async fn finish_backup(
        &mut self,
        outcome: BackupRunOutcome,
        spool: PathBuf,
        skipped: Vec<String>,
        is_partial: bool,
    ) -> Result<v1::Point, BackupError> {
        let BackupRunOutcome {
            backup,
            previous,
            source_issues,
            has_missed,
            read_failures,
            keep,
            change,
        } = outcome;
        self.has_missed = has_missed;
        self.acknowledged_bundles.clone_from(&backup.bundles);
        self.status.head_sequence = backup.sequence;
        self.status.incomplete = findings::incomplete(&source_issues);
        self.status.read_failures = read_failures;
        let mut attempted = previous.current.source_statuses.clone();
        attempted.retain(|status| !skipped.contains(&status.source));
        self.status.skipped_sources = skipped;
        self.tables.record(&attempted, &self.env).await;
        for status in &attempted {
            if let Some(follower) = self.followers.get(&status.source)
                && findings::was_read(&status.state)
            {
                follower.end_reading(previous.head.manifest);
            }
        }
        self.previous = Some(previous);
        self.announce_backup(backup.committed_ms, is_partial);
        if let Some(session) = &mut self.session {
            session.undecryptable_parent = None;
        }
        match keep {
            Some(keep) => self.start_caching(keep, spool),
            // The common case: there is no spool, or nothing in it is needed.
            None => clear_spool(&spool),
        }
        let settled = self.commit_key_changes().await;
        self.record_head().await;
        self.report(source_issues).await;
        self.check_for_loss(&backup, change).await;
        // The source that kills the agent may be one that this backup has skipped.
        if !is_partial {
            self.clear_crashes().await;
        }
        self.synced = true;
        settled?;
        Ok(backup)
    }
}

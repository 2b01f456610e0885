//! The backup engine, which runs one backup at a time and manages the coordinator session, the
//! newest backup and reporting.
//!
//! In-memory state is restored only after an acknowledgement. Any error discards it, and the next
//! backup starts by asking the coordinators for the newest backup. The steps of a single backup are
//! in `run`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};

use bundle::RecoveryPublic;
use bytes::Bytes;
use point::encrypt::EncryptError;
use point::opened::check_head;
use point::pin_store::KnownHeads;
use point::point_store::{PointInfo, RecencyClaim};
use point::progress::{Phase, Progress, ProgressEvent};
use point::retry_log::RetryLog;
use point::source::{AgentBackupAccess, ChangeWatchers, ObservedPoint};
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::v1::backup_client::BackupClient;
use proto::v1::catalog_client::CatalogClient;
use proto::{ApiError, v1};
use proto_types::{
    BundleFormat, ClusterId, Code, Epoch, FleetId, Level, LogTime, Sequence, SigningPublicKey,
};
use tokio::sync::oneshot;

use super::ack_journal::AckJournal;
use super::config_digests::SourceConfigDigests;
use super::confirmation::ConfirmationTracker;
use super::emptied::EmptiedSourceDetector;
use super::findings::{self, DetectedRollback, SourceIssueCounts};
use super::keys::{KeyRotationRequests, UndecryptableParent};
use super::loss::LossDetector;
use super::lost_keys::listed_bundles;
use super::previous::{BackupHead, BundleLoader, PreviousBackup};
use super::run::{BackupRun, BackupRunOutcome, CacheUpdate};
use super::version_cache::VersionCache;
use super::{BackupError, decide, opening};
use crate::backup_notifier::BackupNotifier;
use crate::config::Config;
use crate::home::AgentHome;

/// Maximum number of immediate follow-up backups when items are renamed during a backup.
const FOLLOW_UP_BACKUPS_MAX: usize = 3;

/// Options for one backup.
#[derive(Debug, Clone, Copy, Default)]
pub struct BackupRequest {
    /// Upload limit in bytes per second. 0 uses the agent's configured limit.
    pub limit_bytes_per_second: u64,
    /// Write a full manifest and re-encrypt all data.
    pub full: bool,
    /// For watched sources, use the reported changes instead of listing again.
    pub changes_only: bool,
    /// The backup immediately follows another, so expensive sources were just read.
    pub is_sequel: bool,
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
}

/// Session parameters that the coordinators returned when they made this agent the active one.
pub(super) struct AgentSession {
    pub(super) fleet: FleetId,
    pub(super) cluster: ClusterId,
    pub(super) lineage: u32,
    /// The cluster's registered signing key.
    pub(super) signer: SigningPublicKey,
    /// The newest backup, if this agent cannot decrypt it.
    pub(super) blind: Option<UndecryptableParent>,
    pub(super) epoch: Epoch,
    /// The fleet's feature level.
    level: AtomicU16,
    /// Lower bound for the next sequence number. Restoring the coordinators leaves a gap.
    pub(super) next_sequence: Sequence,
}

impl AgentSession {
    /// Stores the feature level reported by a coordinator. It rises after the last coordinator is
    /// upgraded.
    pub(super) fn update_level(&self, level: u32) {
        // 0 means that the coordinator did not report a level.
        if let Ok(level @ 1..) = u16::try_from(level) {
            self.level.store(level, Ordering::Relaxed);
        }
    }

    /// Returns a loader for the bundles of this session's cluster.
    pub(super) fn loader<'a>(
        &self,
        home: &'a AgentHome,
        client: &'a Arc<FleetClient>,
        cluster_name: &'a str,
    ) -> BundleLoader<'a> {
        BundleLoader { home, client, cluster_name, fleet: self.fleet, cluster: self.cluster }
    }

    /// Returns the format for config bundles: the newest that the whole fleet can read.
    pub(super) fn format(&self) -> BundleFormat {
        BundleFormat::of_level(Level::new(self.level.load(Ordering::Relaxed)))
    }
}

/// Runs the backups of one cluster.
pub struct Engine {
    pub(super) config: Config,
    pub(super) env: Env,
    pub(super) home: Arc<AgentHome>,
    pub(super) client: Arc<FleetClient>,
    /// The pinned recovery key: the configured one or a successor.
    pub(super) recovery: RecoveryPublic,
    pub(super) configured_recovery: RecoveryPublic,
    pub(super) hints: Arc<VersionCache>,
    /// Watchers of the sources that report their changes.
    pub(super) followers: ChangeWatchers,
    /// Notifies subscribers of new backups.
    points: Arc<BackupNotifier>,
    /// Kept across errors, because reopening the session would fence off a newer agent.
    pub(super) session: Option<AgentSession>,
    /// Whether `previous` is known to match the coordinators' newest backup. It is `false` while a
    /// backup runs.
    pub(super) synced: bool,
    /// The newest backup that was decrypted or acknowledged. `None` before the first backup, or if
    /// it must be fetched from the coordinators.
    pub(super) previous: Option<PreviousBackup>,
    /// Key changes requested by users.
    pub(super) wanted: Mutex<KeyRotationRequests>,
    /// Number of recovery keys that preceded the pinned one.
    pub(super) known_generation: u32,
    /// Whether older key bundles may still be wrapped for a former recovery key.
    pub(super) owes_wraps: bool,
    /// The findings last reported to the coordinators, or `None` if unknown.
    pub(super) reported: Option<(SourceIssueCounts, Option<DetectedRollback>)>,
    /// Unreported findings that a later backup would not detect again.
    pub(super) untold: SourceIssueCounts,
    /// Detects emptied sources.
    pub(super) emptied: EmptiedSourceDetector,
    pub(super) loss: LossDetector,
    /// The current source settings, and those with which the last backups were made.
    tables: SourceConfigDigests,
    /// Records the newest backup that the coordinators acknowledged to this agent.
    notebook: AckJournal,
    /// Completes when the local cache has been updated with the last backup.
    keeping: Option<oneshot::Receiver<()>>,
    pub(super) rolled_back: Option<DetectedRollback>,
    /// Confirmations of acknowledged backups by other coordinators.
    pub(super) opinions: ConfirmationTracker,
    runs: u64,
    /// Whether the last backup missed an item that existed throughout it.
    has_missed: bool,
    /// Tracks uploads that the coordinators are not accepting.
    pub(super) uploads: RetryLog,
    pub(super) status: EngineStatus,
}

impl Engine {
    /// Creates an engine for an opened home directory.
    ///
    /// Fails if the cache directory is not writable or the record of the newest backup is damaged.
    pub fn new(
        config: Config,
        env: Env,
        home: AgentHome,
        client: Arc<FleetClient>,
        recovery: RecoveryPublic,
    ) -> Result<Self, BackupError> {
        let configured_recovery = recovery;
        let recovery = home.pinned_recovery(configured_recovery)?;
        let hints = VersionCache::open(&home.version_cache_path()).map_err(|error| {
            ApiError::new(Code::LocalIo, format!("cannot open the agent's cache: {error}"))
        })?;
        let notebook = AckJournal::new(env.clone(), KnownHeads::load(&home.heads())?);
        let mut config = config;
        // Manifests are sorted by source.
        config.sources.sort_by(|a, b| a.name.cmp(&b.name));
        let followers = config.sources.iter().filter_map(|source| {
            Some((source.name.clone(), source.settings.change_watcher(&env)?))
        });
        let followers = followers.collect();
        let emptied = EmptiedSourceDetector::load(&config.state_dir, &config.sources);
        let loss = LossDetector::load(&config.state_dir, !emptied.is_new());
        let tables = SourceConfigDigests::load(&config.state_dir, &config.sources);
        let uploads = RetryLog::new("upload", env.clock.clone());
        Ok(Self {
            uploads,
            points: Arc::default(),
            config,
            env,
            home: Arc::new(home),
            client,
            recovery,
            configured_recovery,
            wanted: Mutex::default(),
            known_generation: 0,
            owes_wraps: false,
            hints: Arc::new(hints),
            followers,
            session: None,
            synced: false,
            previous: None,
            reported: None,
            untold: SourceIssueCounts::new(),
            emptied,
            loss,
            tables,
            notebook,
            keeping: None,
            rolled_back: None,
            opinions: ConfirmationTracker::default(),
            runs: 0,
            has_missed: false,
            status: EngineStatus::default(),
        })
    }

    /// Returns the coordinator client.
    pub(crate) const fn client(&self) -> &Arc<FleetClient> {
        &self.client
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
    pub(crate) const fn points(&self) -> &Arc<BackupNotifier> {
        &self.points
    }

    pub fn status(&self) -> EngineStatus {
        let (lacks_a_source, is_unconfirmed) = (self.lacks_a_source(), self.is_unconfirmed());
        EngineStatus { lacks_a_source, is_unconfirmed, ..self.status.clone() }
    }

    /// Returns whether the newest backup lacks a source. Returns `false` if that backup exists but
    /// is not loaded.
    fn lacks_a_source(&self) -> bool {
        let Some(previous) = &self.previous else {
            return self.session.is_some() && self.status.head_sequence == 0;
        };
        let sources = self.config.sources.iter().map(|source| source.name.as_str());
        decide::lacks_a_source(sources, &previous.current.proofs) || self.tables.are_changed()
    }

    /// Returns the credentials for decrypting the agent's own backups, or `None` until there is a
    /// session and a backup.
    pub(crate) fn access(&self) -> Option<AgentBackupAccess> {
        Some(AgentBackupAccess {
            client: self.client.clone(),
            cluster_name: self.config.cluster.clone(),
            epoch: self.session.as_ref()?.epoch,
            instance: self.home.instance(),
            keyring: self.previous.as_ref()?.keyring.clone(),
            heads: self.notebook.heads(),
        })
    }

    /// Announces the newest backup to subscribers.
    fn announce_point(&self, committed_ms: u64, is_partial: bool) {
        if let Some(previous) = &self.previous {
            let (sequence, manifest) = (previous.head.sequence, previous.current.clone());
            let committed = LogTime::from_millis(committed_ms);
            self.points.add(ObservedPoint { sequence, committed, manifest, is_partial });
        }
    }

    /// Makes this agent its cluster's active instance, if it is not already, and loads the newest
    /// backup.
    ///
    /// Fails if the coordinators are unreachable or refuse, or if their keys differ from the pinned
    /// ones.
    pub async fn ensure_session(&mut self) -> Result<(), BackupError> {
        self.wait_for_caching().await;
        if self.synced {
            return Ok(());
        }
        let head = match self.session {
            None => self.open_session().await?,
            Some(_) => self.newest_point().await?,
        };
        self.status.head_sequence = head.as_ref().map_or(0, |head| head.sequence);
        let opened = self.open_or_start_lineage(head.as_ref()).await;
        self.report_key_notices().await;
        self.previous = opened?;
        if let Some(previous) = &self.previous {
            self.home.store_secret().promote_if_acknowledged(&previous.keyring)?;
        }
        self.announce_point(head.as_ref().map_or(0, |head| head.committed_ms), false);
        self.detect_rollback();
        // An agent may have stopped between a commit and its report.
        if let Some(head) = &head {
            self.check_for_mass_loss(head, None).await;
            self.check_for_emptied_sources();
            if self.emptied.has_unreported_loss() {
                self.report_emptied_sources().await;
            }
        }
        self.synced = true;
        Ok(())
    }

    /// Detects whether the coordinators have lost or are withholding backups that they acknowledged
    /// to this agent (invariant K3). A rollback needs investigation, but backups continue so that
    /// the cluster stays protected.
    fn detect_rollback(&mut self) {
        let Some(session) = &self.session else { return };
        let Some(seen) = self.notebook.newest_acknowledged(session.cluster) else { return };
        let offered = self.previous.as_ref().map(PreviousBackup::seen);
        // A backup that cannot be decrypted is unverified, but it does exist.
        let blind = session.blind.as_ref().map(|blind| blind.head.sequence);
        let rolled_back = match offered {
            None if blind.is_some_and(|head| head >= seen.sequence) => false,
            None => true,
            Some(offered) => check_head(Some(seen), offered, RecencyClaim::Newest).is_err(),
        };
        if rolled_back {
            let offered = offered.map_or(Sequence::new(0), |offered| offered.sequence);
            tracing::error!(
                code = %Code::Rollback,
                acknowledged = seen.sequence.get(),
                offered = offered.get(),
                "the latest backup that the coordinators report is not the one they acknowledged"
            );
            self.rolled_back = Some(DetectedRollback { acknowledged: seen.sequence, offered });
        }
    }

    /// Records an acknowledged backup for later rollback detection.
    async fn record_head(&mut self) {
        let (Some(session), Some(previous)) = (&self.session, &self.previous) else { return };
        let (fleet, cluster, seen) = (session.fleet, session.cluster, previous.seen());
        self.notebook.record(fleet, cluster, &self.config.cluster, seen).await;
    }

    /// Shuts down gracefully, flushing deferred writes.
    pub async fn close(&mut self) {
        self.wait_for_caching().await;
        self.notebook.close().await;
    }

    /// Opens the session and returns the newest backup.
    async fn open_session(&mut self) -> Result<Option<v1::Point>, BackupError> {
        let response = match self.request_session().await {
            // After many failed writes, coordinators that received none of them treat new writes as
            // stale.
            Err(error) if error.code() == Code::SessionExpired => {
                self.client.new_session();
                self.request_session().await?
            }
            asked => asked?,
        };
        let session = self.check_session(&response)?;
        self.record_key_requests(response.key_orders, 0);
        self.client.update_members(response.coordinators).await;
        self.owes_wraps = !response.key_bundles_owed.is_empty();
        // Open findings may predate this agent, so report everything again if there are any.
        self.reported = response.without_findings.then(Default::default);
        self.status.epoch = session.epoch.get();
        self.status.cluster = Some(session.cluster);
        tracing::info!(epoch = self.status.epoch, "session_opened");
        self.session = Some(session);
        Ok(response.head)
    }

    async fn request_session(&self) -> Result<v1::OpenAgentSessionResponse, ApiError> {
        let request = v1::OpenAgentSessionRequest {
            write_id: Some(self.client.next_write_id()),
            instance_id: Bytes::copy_from_slice(self.home.instance().as_bytes()),
            agent: Some(crate::heartbeat::version()),
        };
        let opening = self.client.call("opening the agent's session", |channel| {
            let request = request.clone();
            async move { BackupClient::new(channel).open_agent_session(request).await }
        });
        opening.await
    }

    /// Fetches the newest backup, after a run whose outcome is unknown.
    async fn newest_point(&mut self) -> Result<Option<v1::Point>, BackupError> {
        let request = v1::GetPointRequest {
            cluster_name: self.config.cluster.clone(),
            which: Some(v1::get_point_request::Which::Newest(true)),
            stale: false,
        };
        let asked = self
            .client
            .call("fetching the latest backup", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).get_point(request).await }
            })
            .await;
        match asked {
            Ok(response) => {
                // The next sequence number jumps ahead after coordinators were lost.
                if let (Some(session), Some(cluster)) = (&mut self.session, &response.cluster) {
                    session.next_sequence = Sequence::new(cluster.next_sequence.max(1));
                }
                Ok(response.point)
            }
            // There is no backup to fence off, and the session response has the next sequence
            // number.
            Err(error) if error.code() == Code::PointNotFound => self.open_session().await,
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn open_previous(
        &self,
        point: &v1::Point,
    ) -> Result<PreviousBackup, BackupError> {
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        let info = PointInfo::from_wire(session.fleet, point.clone())?;
        let mut previous = self.shelf(session).open(BackupHead::from_wire(point)?).await?;
        info.check_manifest(previous.current.sequence, &self.home.signing_key().public())
            .map_err(opening("cannot verify the previous backup"))?;
        let (hints, current) = (self.hints.clone(), previous.current.clone());
        let key = previous.head.manifest;
        let loaded =
            self.env.blocking("load hints", move || hints.load(key, &current.items)).await?;
        let listed = listed_bundles(point)?;
        let is_short = !previous.needs.is_subset(&listed);
        if is_short {
            tracing::warn!(
                "the previous backup does not list all bundles that it needs; encrypting all data again"
            );
        }
        previous.is_absent = point.absent_bundles > 0 || is_short;
        // The next commit is relative to the bundles that the coordinators list.
        previous.needs = listed;
        previous.hints = loaded.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot use the cache; reading all data again");
            vec![None; previous.current.items.len()]
        });
        Ok(previous)
    }

    fn check_session(
        &mut self,
        response: &v1::OpenAgentSessionResponse,
    ) -> Result<AgentSession, BackupError> {
        let cluster = response.cluster.as_ref().ok_or(BackupError::Answer("cluster"))?;
        if cluster.name != self.config.cluster {
            return Err(BackupError::OtherCluster {
                expected: self.config.cluster.clone(),
                found: cluster.name.clone(),
            });
        }
        let ours = self.home.signing_key().public();
        let signer = SigningPublicKey::from_slice(&cluster.signing_key)
            .map_err(|_| BackupError::Answer("signing key"))?;
        if signer == ours {
            if self.home.signing_key_is_new() {
                // The new key was registered before a crash.
                self.home.promote_signing_key()?;
            }
        } else if !self.home.signing_key_is_new() {
            let (registered, ours) = (signer.fingerprint(), ours.fingerprint());
            return Err(BackupError::OtherSigningKey { registered, ours });
        }
        let half = |bytes: &[u8]| {
            <[u8; 32]>::try_from(bytes).map_err(|_| BackupError::Answer("recovery key"))
        };
        let found = RecoveryPublic {
            hpke: half(&response.recovery_hpke)?,
            signing: half(&response.recovery_signing)?,
        };
        self.follow_recovery(self.client.fleet(), found, &response.former_recovery_keys)?;
        let fleet = FleetId::from_slice(&response.fleet_id);
        let id = ClusterId::from_slice(&cluster.cluster_id);
        let session = AgentSession {
            fleet: fleet.map_err(|_| BackupError::Answer("fleet ID"))?,
            cluster: id.map_err(|_| BackupError::Answer("cluster ID"))?,
            lineage: cluster.lineage,
            signer,
            blind: None,
            epoch: Epoch::new(response.epoch),
            level: AtomicU16::new(Level::OLDEST.get()),
            next_sequence: Sequence::new(cluster.next_sequence.max(1)),
        };
        session.update_level(response.level);
        Ok(session)
    }

    pub(super) fn shelf<'a>(&'a self, session: &AgentSession) -> BundleLoader<'a> {
        session.loader(&self.home, &self.client, &self.config.cluster)
    }

    /// Runs one backup and returns it once it is acknowledged.
    ///
    /// `STALE_EPOCH` is permanent: a newer agent of the cluster is active.
    pub async fn run(
        &mut self,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        let mut point = self.run_confirmed(request, progress.clone()).await?;
        // An item was renamed during the backup. The next backup finds it under its new name.
        for _ in 0..FOLLOW_UP_BACKUPS_MAX {
            if !std::mem::take(&mut self.has_missed) {
                break;
            }
            match self
                .run_confirmed(
                    BackupRequest { full: false, is_sequel: true, ..request },
                    progress.clone(),
                )
                .await
            {
                Ok(whole) => point = whole,
                Err(error) => {
                    tracing::warn!(%error, "cannot back up renamed items; retrying with the next backup")
                }
            }
        }
        // An acknowledgement can carry key change requests. Apply them immediately.
        if self.is_key_change_pending() {
            self.refresh_recovery_key();
            match self
                .run_confirmed(BackupRequest { full: false, is_sequel: true, ..request }, progress)
                .await
            {
                Ok(with_keys) => point = with_keys,
                Err(error) => {
                    tracing::warn!(%error, "cannot apply the requested key change; retrying later")
                }
            }
        }
        if self.owes_wraps {
            self.rewrap_keys().await;
        }
        Ok(point)
    }

    /// Discards the cached newest backup, so that the next run fetches it.
    pub(super) fn forget_previous(&mut self) {
        self.previous = None;
        self.synced = false;
    }

    /// Returns the keyring of the newest backup.
    pub(super) fn newest_keyring(&self) -> Option<&Arc<bundle::Keyring>> {
        self.previous.as_ref().map(|previous| &previous.keyring)
    }

    /// Runs one backup. If a second coordinator denies the result, retries once at that
    /// coordinator.
    async fn run_confirmed(
        &mut self,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        let mut first_at: Option<String> = None;
        loop {
            let result = self.run_with_retry(request, progress.clone()).await;
            let is_denied = matches!(result, Err(BackupError::Denied { .. }));
            if is_denied {
                self.drop_unconfirmed_session();
            }
            if self.session.is_some() && (is_denied || result.is_ok()) {
                self.report_dispute().await;
            }
            match (&result, &first_at) {
                (Err(BackupError::Denied { by, .. }), None) => first_at = Some(by.clone()),
                // Switch back. Otherwise a coordinator that denies a backup and then rejects every
                // request would capture the agent permanently.
                (Err(_), Some(first)) if !is_denied => {
                    self.client.prefer(first);
                    return result;
                }
                _ => return result,
            }
        }
    }

    /// Runs one backup, and retries once after a recoverable error.
    async fn run_with_retry(
        &mut self,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        match self.run_once(request, progress.clone()).await {
            // The coordinators were restored from a snapshot and do not know this session. No newer
            // agent has replaced this one, so it opens a new session.
            Err(error) if error.code() == Code::SessionExpired => {
                tracing::warn!(%error, "the agent's session expired; opening a new session");
                self.session = None;
                self.synced = false;
                self.client.new_session();
                self.run_once(request, progress).await
            }
            // The lease expired because renewals did not get through, or a clock was changed.
            Err(error) if error.code() == Code::LeaseGone => {
                tracing::warn!(%error, "restarting the upload");
                self.run_once(request, progress).await
            }
            // The retry rereads the cluster key and uses the current one.
            Err(error @ BackupError::KekChanged) => {
                tracing::warn!(%error, "retrying the backup");
                self.run_once(request, progress).await
            }
            // The agent's view of the newest backup is stale, because coordinators were lost or an
            // acknowledgement did not arrive. The retry resynchronizes. Coordinators that were
            // rolled back may not have the previous backup at all.
            Err(error) if matches!(error.code(), Code::StaleHead | Code::PointNotFound) => {
                tracing::warn!(%error, "resynchronizing with the coordinators and retrying the backup");
                self.run_once(request, progress).await
            }
            Err(error @ BackupError::Denied { .. }) => Err(error),
            Err(error) if error.code().is_retryable() && !request.full => {
                // The commit may have waited for bundles that are permanently lost. Ask the
                // coordinators.
                let known = self.ensure_session().await;
                let is_absent = self.previous.as_ref().is_some_and(|previous| previous.is_absent);
                if known.is_ok() && is_absent {
                    self.run_once(request, progress).await
                } else {
                    Err(error)
                }
            }
            result => result,
        }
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
        // Distrust the cached state until an acknowledgement arrives. This also covers cancellation
        // of this future.
        self.synced = false;
        self.check_for_emptied_sources();
        let previous = self.previous.take();
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        self.runs += 1;
        let spool = self.home.spool(&format!("backup-{}", self.runs));
        let is_partial = request.changes_only
            && self.reported.is_some()
            && self.config.sources.iter().any(|source| source.settings.is_costly());
        let run = BackupRun {
            engine: self,
            session,
            request,
            progress: progress.clone(),
            spool: spool.clone(),
            started: self.env.clock.now(),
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
        let items = outcome.point.items;
        let point = self.finish_backup(outcome, spool, is_partial).await?;
        progress.on(ProgressEvent { items, ..ProgressEvent::begin(Phase::Done) });
        Ok(point)
    }

    /// Handles an acknowledged backup: reports findings, and updates the local cache in the
    /// background.
    async fn finish_backup(
        &mut self,
        outcome: BackupRunOutcome,
        spool: PathBuf,
        is_partial: bool,
    ) -> Result<v1::Point, BackupError> {
        let BackupRunOutcome { point, previous, troubles, has_missed, read_failures, keep, change } =
            outcome;
        self.has_missed = has_missed;
        self.status.head_sequence = point.sequence;
        self.status.incomplete = findings::incomplete(&troubles);
        self.status.read_failures = read_failures;
        self.tables.record(&previous.current.proofs, &self.env).await;
        self.previous = Some(previous);
        self.announce_point(point.committed_ms, is_partial);
        if let Some(session) = &mut self.session {
            session.blind = None;
        }
        match keep {
            Some(keep) => self.start_caching(keep, spool),
            // The common case: there is no spool, or nothing in it is needed.
            None => clear_spool(&spool),
        }
        let settled = self.commit_key_changes().await;
        self.record_head().await;
        self.report(troubles).await;
        self.check_for_mass_loss(&point, change).await;
        self.check_for_emptied_sources();
        self.report_emptied_sources().await;
        self.synced = true;
        settled?;
        Ok(point)
    }

    /// Starts caching the uploaded bundles in the background. [`Self::wait_for_caching`] waits for completion.
    fn start_caching(&mut self, keep: CacheUpdate, spool: PathBuf) {
        let (env, home) = (self.env.clone(), self.home.clone());
        let (ended, kept) = oneshot::channel();
        self.keeping = Some(kept);
        let keeping = async move {
            if let Err(error) = env.blocking("cache uploaded bundles", keep).await {
                tracing::warn!(%error, "cannot update the cache; the next backup will download and read more data");
            }
            let clearing = move || {
                clear_spool(&spool);
                // Hold the home directory's lock until now, because another agent's spools could
                // have the same names.
                drop(home);
            };
            if let Err(error) = env.blocking("clear the spool", clearing).await {
                tracing::warn!(%error, "cannot clear the spool");
            }
            let _ = ended.send(());
        };
        self.env.spawn.task("keep-sent", Box::pin(keeping));
    }

    /// Waits until the local cache has been updated with the last backup.
    pub async fn wait_for_caching(&mut self) {
        if let Some(kept) = &mut self.keeping {
            // An error means that the task ended without signaling.
            let _ = kept.await;
            self.keeping = None;
        }
    }
}

const SPOOL_TRIES: usize = 10;

fn clear_spool(spool: &Path) {
    let mut cleared = std::fs::remove_dir_all(spool);
    for _ in 0..SPOOL_TRIES {
        match &cleared {
            // A write that was in flight when the backup failed created another file.
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                cleared = std::fs::remove_dir_all(spool);
            }
            _ => break,
        }
    }
    // An unchanged backup has no spool.
    if let Err(error) = cleared
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot clear the spool");
    }
}

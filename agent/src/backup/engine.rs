//! One backup after the other: the session with the fleet, the newest point, and what people are
//! told. State is put back only after an acknowledgement; any error drops it, and the next backup
//! begins by asking the fleet where it stands. The steps of one backup are in `run`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};

use bundle::RecoveryPublic;
use bytes::Bytes;
use proto::ApiError;
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::v1;
use proto::v1::backup_client::BackupClient;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{
    BundleFormat, ClusterId, Code, Epoch, FleetId, Level, LogTime, Sequence, SessionId,
    SigningPublicKey,
};
use tokio::sync::oneshot;

use super::decide;
use super::emptied::Watch;
use super::findings::{self, RolledBack, Troubles};
use super::hints::Hints;
use super::keys::{Blind, Wanted};
use super::loss::LossDetector;
use super::lost_keys::listed_bundles;
use super::notebook::Notebook;
use super::previous::{Head, Previous, Shelf};
use super::run::{Keep, Outcome, Run};
use super::second_opinion::Opinions;
use super::tables::Tables;
use super::{BackupError, opening};
use crate::config::Config;
use crate::guards::Points;
use crate::heads::KnownHeads;
use crate::home::Home;
use crate::opened::check_head;
use crate::point_store::{Offered, PointInfo};
use crate::progress::{Phase, Progress, ProgressEvent};
use crate::sources::{Followers, SeenPoint};
use crate::waits::Waits;

/// Backups that follow one at once, while things are renamed under it.
const AGAIN_MAX: usize = 3;

/// What is asked of a backup.
#[derive(Debug, Clone, Copy, Default)]
pub struct BackupRequest {
    /// Bytes per second; 0: as the agent is configured.
    pub limit_bytes_per_second: u64,
    /// A full manifest and fresh sealed bytes.
    pub full: bool,
    /// Sources that are followed are not asked: what they told is enough.
    pub changes_only: bool,
    /// It follows one at once: what is costly to read was just read.
    pub is_sequel: bool,
}

/// Where an engine stands, for whoever asks.
#[derive(Debug, Clone, Default)]
pub struct EngineStatus {
    /// The agent's epoch; 0 before the first session.
    pub epoch: u64,
    /// The newest acknowledged point known here.
    pub head_sequence: u64,
    /// The cluster's id; `None` before the first session.
    pub cluster: Option<ClusterId>,
    /// What the last backup could not take, by source; empty: it is whole. No paths.
    pub incomplete: String,
    /// Why sources could not be read in the last backup. Never sent to a coordinator (invariant K1).
    pub read_failures: Vec<String>,
    /// Whether the newest point was made without some source, or by what `agent.toml` no longer says of it, or there
    /// is no point.
    pub lacks_a_source: bool,
    /// Whether the config names several coordinators, and no two of them said that they have the last point.
    pub is_unconfirmed: bool,
}

/// What the fleet said when it made this agent the active one.
pub(super) struct Session {
    pub(super) fleet: FleetId,
    pub(super) cluster: ClusterId,
    pub(super) lineage: u32,
    /// The key that the cluster is registered with.
    pub(super) signer: SigningPublicKey,
    /// The newest point, where nobody here can open it.
    pub(super) blind: Option<Blind>,
    pub(super) epoch: Epoch,
    /// What the whole fleet can read.
    level: AtomicU16,
    /// The next point's number is at least this: after a restore of the fleet there is a gap.
    pub(super) next_sequence: Sequence,
}

impl Session {
    /// Takes over what a coordinator says of the fleet's level, which rises when the last one was upgraded.
    pub(super) fn hear_level(&self, level: u32) {
        // 0: one that did not say.
        if let Ok(level @ 1..) = u16::try_from(level) {
            self.level.store(level, Ordering::Relaxed);
        }
    }

    /// What config bundles are written in: the newest that the whole fleet reads.
    pub(super) fn format(&self) -> BundleFormat {
        BundleFormat::of_level(Level::new(self.level.load(Ordering::Relaxed)))
    }
}

/// What the agent needs to open its own points and to prove that it is the active one.
pub(crate) struct Access {
    pub(crate) client: Arc<FleetClient>,
    pub(crate) cluster_name: String,
    pub(crate) epoch: Epoch,
    pub(crate) instance: SessionId,
    pub(crate) keyring: Arc<bundle::Keyring>,
    pub(crate) heads: KnownHeads,
}

/// Makes backups of one cluster.
pub struct Engine {
    pub(super) config: Config,
    pub(super) env: Env,
    pub(super) home: Arc<Home>,
    pub(super) client: Arc<FleetClient>,
    /// The pinned recovery key: the configured one, or one that followed it.
    pub(super) recovery: RecoveryPublic,
    pub(super) configured_recovery: RecoveryPublic,
    pub(super) hints: Arc<Hints>,
    /// Of sources that tell of their changes.
    pub(super) followers: Followers,
    /// Who hears of new points.
    points: Arc<Points>,
    /// Kept through errors: opening it again would fence off a newer agent.
    pub(super) session: Option<Session>,
    /// Whether `previous` is known to be where the fleet stands; false from the beginning of a backup
    /// to its end.
    pub(super) synced: bool,
    /// The newest point that was opened or acknowledged; `None` before the first, and where
    /// the fleet has to be asked for it.
    pub(super) previous: Option<Previous>,
    /// What operators want of the keys.
    pub(super) wanted: Mutex<Wanted>,
    /// How many recovery keys came before the pinned one.
    pub(super) known_generation: u32,
    /// Whether older key bundles may be sealed to a former recovery key.
    pub(super) owes_wraps: bool,
    /// What the fleet has of these findings; `None`: unknown.
    pub(super) reported: Option<(Troubles, Option<RolledBack>)>,
    /// Findings that the fleet did not hear of, and that no other backup finds again.
    pub(super) untold: Troubles,
    /// Which sources lost what they had.
    pub(super) emptied: Watch,
    pub(super) loss: LossDetector,
    /// What the config says of the sources, and said when points were made.
    tables: Tables,
    /// The newest point that the fleet acknowledged to this agent.
    notebook: Notebook,
    /// Ends when this machine has what it keeps of the last backup.
    keeping: Option<oneshot::Receiver<()>>,
    pub(super) rolled_back: Option<RolledBack>,
    /// What other coordinators said of acknowledged points.
    pub(super) opinions: Opinions,
    runs: u64,
    /// Whether the last point lacks something that was there all the time.
    has_missed: bool,
    /// Uploads that the fleet does not take.
    pub(super) uploads: Waits,
    pub(super) status: EngineStatus,
}

impl Engine {
    /// An engine over an opened home.
    ///
    /// # Errors
    /// When the cache directory cannot be written, or what was noted of the newest point is
    /// damaged.
    pub fn new(
        config: Config,
        env: Env,
        home: Home,
        client: Arc<FleetClient>,
        recovery: RecoveryPublic,
    ) -> Result<Self, BackupError> {
        let configured_recovery = recovery;
        let recovery = home.pinned_recovery(configured_recovery)?;
        let hints = Hints::open(&home.hints()).map_err(|error| {
            ApiError::new(Code::LocalIo, format!("cannot open the agent's cache: {error}"))
        })?;
        let notebook = Notebook::new(env.clone(), KnownHeads::load(&home.heads())?);
        let mut config = config;
        // Manifests are sorted by source.
        config.sources.sort_by(|a, b| a.name.cmp(&b.name));
        let followers = config
            .sources
            .iter()
            .filter_map(|source| Some((source.name.clone(), source.settings.follower(&env)?)));
        let followers = followers.collect();
        let emptied = Watch::load(&config.state_dir, &config.sources);
        let loss = LossDetector::load(&config.state_dir, !emptied.is_new());
        let tables = Tables::load(&config.state_dir, &config.sources);
        let uploads = Waits::new("upload", env.clock.clone());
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
            untold: Troubles::new(),
            emptied,
            loss,
            tables,
            notebook,
            keeping: None,
            rolled_back: None,
            opinions: Opinions::default(),
            runs: 0,
            has_missed: false,
            status: EngineStatus::default(),
        })
    }

    /// What it asks the fleet by.
    pub(crate) const fn client(&self) -> &Arc<FleetClient> {
        &self.client
    }

    /// Where backups are sealed.
    pub(crate) fn state_dir(&self) -> &Path {
        &self.config.state_dir
    }

    /// Of sources that tell of their changes.
    pub(crate) const fn followers(&self) -> &Followers {
        &self.followers
    }

    /// Who hears of new points.
    pub(crate) const fn points(&self) -> &Arc<Points> {
        &self.points
    }

    /// Where it stands.
    #[must_use]
    pub fn status(&self) -> EngineStatus {
        let (lacks_a_source, is_unconfirmed) = (self.lacks_a_source(), self.is_unconfirmed());
        EngineStatus { lacks_a_source, is_unconfirmed, ..self.status.clone() }
    }

    /// Where the newest point is not open here, nobody knows, and it says no.
    fn lacks_a_source(&self) -> bool {
        let Some(previous) = &self.previous else {
            return self.session.is_some() && self.status.head_sequence == 0;
        };
        let sources = self.config.sources.iter().map(|source| source.name.as_str());
        decide::lacks_a_source(sources, &previous.current.proofs) || self.tables.are_changed()
    }

    /// What the agent needs to open its own points and to prove that it is the active one; `None`
    /// before the first session and the first point.
    pub(crate) fn access(&self) -> Option<Access> {
        Some(Access {
            client: self.client.clone(),
            cluster_name: self.config.cluster.clone(),
            epoch: self.session.as_ref()?.epoch,
            instance: self.home.instance(),
            keyring: self.previous.as_ref()?.keyring.clone(),
            heads: self.notebook.heads(),
        })
    }

    /// Tells whoever hears of new points of the newest.
    fn tell_point(&self, committed_ms: u64, is_partial: bool) {
        if let Some(previous) = &self.previous {
            let (sequence, manifest) = (previous.head.sequence, previous.current.clone());
            let committed = LogTime::from_millis(committed_ms);
            self.points.add(SeenPoint { sequence, committed, manifest, is_partial });
        }
    }

    /// Makes this agent the active one of its cluster, unless it is already, and finds out where
    /// the fleet stands.
    ///
    /// # Errors
    /// When the fleet does not answer or refuses, or its keys are not those pinned here.
    pub async fn ensure_session(&mut self) -> Result<(), BackupError> {
        self.kept().await;
        if self.synced {
            return Ok(());
        }
        let head = match self.session {
            None => self.open_session().await?,
            Some(_) => self.newest_point().await?,
        };
        self.status.head_sequence = head.as_ref().map_or(0, |head| head.sequence);
        let opened = self.open_or_begin_anew(head.as_ref()).await;
        self.report_key_notices().await;
        self.previous = opened?;
        if let Some(previous) = &self.previous {
            self.home.store_secret().settle(&previous.keyring)?;
        }
        self.tell_point(head.as_ref().map_or(0, |head| head.committed_ms), false);
        self.note_rollback();
        // An agent may have stopped between a commit and its report.
        if let Some(head) = &head {
            self.check_for_loss(head, None).await;
            self.look_for_losses();
            if self.emptied.has_unreported_loss() {
                self.tell_losses().await;
            }
        }
        self.synced = true;
        Ok(())
    }

    /// Whether the fleet lost or withholds points that it acknowledged to this agent (invariant
    /// K3). Backups go on all the same: they are what protects; a person has to look into it.
    fn note_rollback(&mut self) {
        let Some(session) = &self.session else { return };
        let Some(seen) = self.notebook.seen(session.cluster) else { return };
        let offered = self.previous.as_ref().map(Previous::seen);
        // What cannot be opened is not believed, but it is there.
        let blind = session.blind.as_ref().map(|blind| blind.head.sequence);
        let rolled_back = match offered {
            None if blind.is_some_and(|head| head >= seen.sequence) => false,
            None => true,
            Some(offered) => check_head(Some(seen), offered, Offered::Newest).is_err(),
        };
        if rolled_back {
            let offered = offered.map_or(Sequence::new(0), |offered| offered.sequence);
            tracing::error!(
                code = %Code::Rollback,
                acknowledged = seen.sequence.get(),
                offered = offered.get(),
                "the latest backup that the coordinators report is not the one they acknowledged"
            );
            self.rolled_back = Some(RolledBack { acknowledged: seen.sequence, offered });
        }
    }

    /// Remembers an acknowledged point, to tell an older state from it later.
    async fn note_head(&mut self) {
        let (Some(session), Some(previous)) = (&self.session, &self.previous) else { return };
        let (fleet, cluster, seen) = (session.fleet, session.cluster, previous.seen());
        self.notebook.note(fleet, cluster, &self.config.cluster, seen).await;
    }

    /// Ends it well: what was to be noted a little later is noted now.
    pub async fn close(&mut self) {
        self.kept().await;
        self.notebook.close().await;
    }

    /// Opens the session; returns the newest point.
    async fn open_session(&mut self) -> Result<Option<v1::Point>, BackupError> {
        let response = match self.ask_for_session().await {
            // So many writes were tried in vain that a fleet which heard of none takes them for old ones.
            Err(error) if error.code() == Code::SessionExpired => {
                self.client.new_session();
                self.ask_for_session().await?
            }
            asked => asked?,
        };
        let session = self.check_session(&response)?;
        self.note_wanted(response.key_orders, 0);
        self.client.hear(response.coordinators).await;
        self.owes_wraps = !response.key_bundles_owed.is_empty();
        // Where some stand, they may be from before this agent's time, and all is told anew.
        self.reported = response.without_findings.then(Default::default);
        self.status.epoch = session.epoch.get();
        self.status.cluster = Some(session.cluster);
        tracing::info!(epoch = self.status.epoch, "session_opened");
        self.session = Some(session);
        Ok(response.head)
    }

    async fn ask_for_session(&self) -> Result<v1::OpenAgentSessionResponse, ApiError> {
        let request = v1::OpenAgentSessionRequest {
            write_id: Some(self.client.next_write_id()),
            instance_id: Bytes::copy_from_slice(self.home.instance().as_bytes()),
            agent: Some(crate::attendance::version()),
        };
        let opening = self.client.call("opening the agent's session", |channel| {
            let request = request.clone();
            async move { BackupClient::new(channel).open_agent_session(request).await }
        });
        opening.await
    }

    /// Where the fleet stands after a backup whose end is not known.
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
                // It moves on when coordinators were lost.
                if let (Some(session), Some(cluster)) = (&mut self.session, &response.cluster) {
                    session.next_sequence = Sequence::new(cluster.next_sequence.max(1));
                }
                Ok(response.point)
            }
            // Nothing to be fenced off: the session's answer tells the number.
            Err(error) if error.code() == Code::PointNotFound => self.open_session().await,
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn open_previous(&self, point: &v1::Point) -> Result<Previous, BackupError> {
        let session = self.session.as_ref().ok_or(BackupError::Lost)?;
        let info = PointInfo::from_wire(session.fleet, point.clone())?;
        let mut previous = self.shelf(session).open(Head::from_wire(point)?).await?;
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
        // What follows is told as a change of what the fleet has.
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
    ) -> Result<Session, BackupError> {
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
                // Told before a crash.
                self.home.keep_signing_key()?;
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
        let session = Session {
            fleet: fleet.map_err(|_| BackupError::Answer("fleet ID"))?,
            cluster: id.map_err(|_| BackupError::Answer("cluster ID"))?,
            lineage: cluster.lineage,
            signer,
            blind: None,
            epoch: Epoch::new(response.epoch),
            level: AtomicU16::new(Level::OLDEST.get()),
            next_sequence: Sequence::new(cluster.next_sequence.max(1)),
        };
        session.hear_level(response.level);
        Ok(session)
    }

    pub(super) fn shelf<'a>(&'a self, session: &Session) -> Shelf<'a> {
        Shelf {
            home: &self.home,
            client: &self.client,
            cluster_name: &self.config.cluster,
            fleet: session.fleet,
            cluster: session.cluster,
        }
    }

    /// Makes one backup; returns the acknowledged point.
    ///
    /// # Errors
    /// Whatever kept it from being acknowledged. `STALE_EPOCH` is final: a newer agent of the
    /// cluster is active.
    pub async fn run(
        &mut self,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        let mut point = self.run_believed(request, progress.clone()).await?;
        // It has another name now, under which the next point finds it.
        for _ in 0..AGAIN_MAX {
            if !std::mem::take(&mut self.has_missed) {
                break;
            }
            match self
                .run_believed(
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
        // An acknowledgement may tell what operators want of the keys: it is done at once.
        if self.keys_wanted() {
            self.ask_for_recovery();
            match self
                .run_believed(BackupRequest { full: false, is_sequel: true, ..request }, progress)
                .await
            {
                Ok(with_keys) => point = with_keys,
                Err(error) => {
                    tracing::warn!(%error, "cannot apply the requested key change; retrying later")
                }
            }
        }
        if self.owes_wraps {
            self.renew_wraps().await;
        }
        Ok(point)
    }

    /// What is known of the newest point may not be so any more: the next backup asks.
    pub(super) fn forget_previous(&mut self) {
        self.previous = None;
        self.synced = false;
    }

    /// The keys of the newest point.
    pub(super) fn newest_keyring(&self) -> Option<&Arc<bundle::Keyring>> {
        self.previous.as_ref().map(|previous| &previous.keyring)
    }

    /// One backup, once more at the coordinator that denied its point.
    async fn run_believed(
        &mut self,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        let mut first_at: Option<String> = None;
        loop {
            let result = self.run_mended(request, progress.clone()).await;
            let is_denied = matches!(result, Err(BackupError::Denied { .. }));
            if is_denied {
                self.doubt_session();
            }
            if self.session.is_some() && (is_denied || result.is_ok()) {
                self.tell_dispute().await;
            }
            match (&result, &first_at) {
                (Err(BackupError::Denied { by, .. }), None) => first_at = Some(by.clone()),
                // Or one that denies and then refuses all would have drawn the agent away for good.
                (Err(_), Some(first)) if !is_denied => {
                    self.client.turn_to(first);
                    return result;
                }
                _ => return result,
            }
        }
    }

    /// One backup, once more where what was in the way is known to be gone.
    async fn run_mended(
        &mut self,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        match self.run_once(request, progress.clone()).await {
            // The fleet was restored from a snapshot and does not know this session: no newer agent
            // took its place, so this one goes on with a new one.
            Err(error) if error.code() == Code::SessionExpired => {
                tracing::warn!(%error, "the agent's session expired; opening a new session");
                self.session = None;
                self.synced = false;
                self.client.new_session();
                self.run_once(request, progress).await
            }
            // The backup took longer than a lease lasts without a word, or a clock was set.
            Err(error) if error.code() == Code::LeaseGone => {
                tracing::warn!(%error, "restarting the upload");
                self.run_once(request, progress).await
            }
            // It is looked at again, and what is there now is used.
            Err(error @ BackupError::KekChanged) => {
                tracing::warn!(%error, "retrying the backup");
                self.run_once(request, progress).await
            }
            // The fleet stands elsewhere than this agent thought: after it lost coordinators, or when
            // an acknowledgement did not arrive. It asks, and goes on from there.
            // Coordinators that were rolled back may not have the previous backup at all.
            Err(error) if matches!(error.code(), Code::StaleHead | Code::PointNotFound) => {
                tracing::warn!(%error, "resynchronizing with the coordinators and retrying the backup");
                self.run_once(request, progress).await
            }
            Err(error @ BackupError::Denied { .. }) => Err(error),
            Err(error) if error.code().is_retryable() && !request.full => {
                // What a commit waited for in vain may be gone for ever: the fleet knows.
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
        // An order that came with the session.
        self.prepare_keys()?;
        // On bytes that are nowhere nothing can be built.
        request.full |= self.previous.as_ref().is_some_and(|previous| previous.is_absent);
        // Until an acknowledgement, nothing of it is believed any more: also when this future is
        // dropped half way.
        self.synced = false;
        self.look_for_losses();
        let previous = self.previous.take();
        let session = self.session.as_ref().ok_or(BackupError::Lost)?;
        self.runs += 1;
        let spool = self.home.spool(&format!("backup-{}", self.runs));
        let is_partial = request.changes_only
            && self.reported.is_some()
            && self.config.sources.iter().any(|source| source.settings.is_costly());
        let run = Run {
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
                clear(&spool);
                if let BackupError::Sources(errors) = &error {
                    self.report(findings::of_errors(errors)).await;
                }
                return Err(error);
            }
        };
        let items = outcome.point.items;
        let point = self.take_over(outcome, spool, is_partial).await?;
        progress.on(ProgressEvent { items, ..ProgressEvent::begin(Phase::Done) });
        Ok(point)
    }

    /// After the acknowledgement: the fleet hears what was found, and nobody waits while this machine
    /// keeps what it needs for the next backup.
    async fn take_over(
        &mut self,
        outcome: Outcome,
        spool: PathBuf,
        is_partial: bool,
    ) -> Result<v1::Point, BackupError> {
        let Outcome { point, previous, troubles, has_missed, read_failures, keep, change } =
            outcome;
        self.has_missed = has_missed;
        self.status.head_sequence = point.sequence;
        self.status.incomplete = findings::incomplete(&troubles);
        self.status.read_failures = read_failures;
        self.tables.note(&previous.current.proofs, &self.env).await;
        self.previous = Some(previous);
        self.tell_point(point.committed_ms, is_partial);
        if let Some(session) = &mut self.session {
            session.blind = None;
        }
        match keep {
            Some(keep) => self.keep(keep, spool),
            // Most points: there is no spool, or nothing in it that is needed.
            None => clear(&spool),
        }
        let settled = self.settle_keys().await;
        self.note_head().await;
        self.report(troubles).await;
        self.check_for_loss(&point, change).await;
        self.look_for_losses();
        self.tell_losses().await;
        self.synced = true;
        settled?;
        Ok(point)
    }

    /// Begins to keep what was sent; [`Self::kept`] waits for its end.
    fn keep(&mut self, keep: Keep, spool: PathBuf) {
        let (env, home) = (self.env.clone(), self.home.clone());
        let (ended, kept) = oneshot::channel();
        self.keeping = Some(kept);
        let keeping = async move {
            if let Err(error) = env.blocking("cache uploaded bundles", keep).await {
                tracing::warn!(%error, "cannot update the cache; the next backup will download and read more data");
            }
            let clearing = move || {
                clear(&spool);
                // Its lock is held until then: another agent's spools may have the same names.
                drop(home);
            };
            if let Err(error) = env.blocking("clear the spool", clearing).await {
                tracing::warn!(%error, "cannot clear the spool");
            }
            let _ = ended.send(());
        };
        self.env.spawn.task("keep-sent", Box::pin(keeping));
    }

    /// Waits until this machine has what it keeps of the last backup.
    pub async fn kept(&mut self) {
        if let Some(kept) = &mut self.keeping {
            // An error is that it ended without a word.
            let _ = kept.await;
            self.keeping = None;
        }
    }
}

const SPOOL_TRIES: usize = 10;

fn clear(spool: &Path) {
    let mut cleared = std::fs::remove_dir_all(spool);
    for _ in 0..SPOOL_TRIES {
        match &cleared {
            // What was being written when the backup failed came in between.
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                cleared = std::fs::remove_dir_all(spool);
            }
            _ => break,
        }
    }
    // A point that is a statement needs none.
    if let Err(error) = cleared
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot clear the spool");
    }
}

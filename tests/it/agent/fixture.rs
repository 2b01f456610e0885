//! Test fixture that combines an agent's engine, a coordinator and a user's client. Both clients
//! connect through a proxy that counts their calls and can inject faults.
//!
//! Tests that run commands, use a Unix socket, write an export or verify whole bundles cannot be
//! simulated, because these operations block outside of `Env`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use agent::backup::{BackupError, BackupRequest, Engine};
use agent::config::Config;
use agent::state_dir::StateDir;
use backup::keys::pin_store::KnownHeads;
use backup::patterns::Patterns;
use backup::progress::NoProgress;
use backup::restore::{
    ConflictPolicy, PlanTotals, PlannedItemView, RestoreError, RestoreOptions, RestorePlan,
    RestoreRun, RestoreTarget,
};
use backup::store::{BackupSelector, FleetBackupStore, SharedStore};
use backup::{DecryptionKey, OpenedBackup};
use bytes::Bytes;
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::identity::{Principal, Role};
use proto::v1::keys_client::KeysClient;
use proto::v1::{self, ReadPurpose};
use proto_types::env::{Clock, SystemClock};
use proto_types::{BundleId, ClusterId, LogTime, NodeId};
use source_directory::restore::DirectoryTarget;
use tests::faults::malicious_coordinator::MaliciousCoordinator;
use tests::{Fleet, TestPrincipal};

pub(crate) const CLUSTER_NAME: &str = "prod-eu";

/// A clock whose wall time a test can advance.
struct AdjustableClock {
    base: Arc<dyn Clock>,
    ahead_ms: AtomicU64,
}

impl Clock for AdjustableClock {
    fn now(&self) -> LogTime {
        self.base.now().plus_millis(self.ahead_ms.load(Ordering::Relaxed))
    }
    fn elapsed_millis(&self) -> u64 {
        self.base.elapsed_millis()
    }
}

pub(crate) struct AgentFixture {
    pub(crate) engine: Option<Engine>,
    pub(crate) temp: tempfile::TempDir,
    pub(crate) env: Env,
    pub(crate) fleet: Fleet,
    pub(crate) proxy: MaliciousCoordinator,
    pub(crate) cluster: ClusterId,
    pub(crate) agent: TestPrincipal,
    pub(crate) admin: TestPrincipal,
    pub(crate) keys: &'static [&'static str],
    /// Additional TOML tables for the agent's configuration.
    pub(crate) tables: &'static str,
    /// The proxy's address for the user.
    user_address: String,
    clock: Arc<AdjustableClock>,
}

impl AgentFixture {
    /// Starts a coordinator and the agent of a registered cluster, with an empty source directory.
    pub(crate) async fn begin() -> Self {
        Self::with_keys(&["secrets/**"]).await
    }

    pub(crate) async fn with_keys(keys: &'static [&'static str]) -> Self {
        Self::in_fleet(Fleet::start_single().await, keys).await
    }

    /// Uses a running fleet. The proxy forwards to its first coordinator.
    pub(crate) async fn in_fleet(fleet: Fleet, keys: &'static [&'static str]) -> Self {
        let temp = tempfile::tempdir().unwrap();
        let clock = Arc::new(AdjustableClock { base: tests::env().clock, ahead_ms: 0.into() });
        let env = Env { clock: clock.clone(), ..tests::env() };
        std::fs::create_dir(temp.path().join("source")).unwrap();
        let recovery = &fleet.recovery;
        std::fs::write(temp.path().join("recovery.key"), recovery.to_text().as_bytes()).unwrap();
        std::fs::write(temp.path().join("recovery.pub"), recovery.public().to_text()).unwrap();
        let report = agent::init(&temp.path().join("state"), &*env.random).unwrap();
        let (admin, address) = (fleet.user(Role::Admin), fleet.address(1));
        let request = v1::RegisterClusterRequest {
            write_id: Some(admin.write_id()),
            name: CLUSTER_NAME.to_owned(),
            signing_key: Bytes::copy_from_slice(report.signing_public.as_bytes()),
            ..Default::default()
        };
        let response = admin.fleet(&address).register_cluster(request).await.unwrap().into_inner();
        let cluster = ClusterId::from_slice(&response.cluster.unwrap().cluster_id).unwrap();
        let agent = TestPrincipal::from_files(&fleet.pki.issue("agent", Principal::Agent(cluster)));
        let certificate = fleet.pki.issue("proxy", Principal::Coordinator(NodeId::new(1)));
        let mut proxy = MaliciousCoordinator::start(&certificate, &address, &agent).await;
        let user_address = proxy.listen(&certificate, &address, &admin).await;
        let (engine, tables) = (None, "");
        let mut story = Self {
            engine,
            temp,
            env,
            fleet,
            proxy,
            cluster,
            agent,
            admin,
            keys,
            tables,
            user_address,
            clock,
        };
        story.reset_proxy();
        story.start_agent();
        story
    }

    /// Removes the proxy's faults and lies. It still hides the coordinator's address, so that the
    /// agent cannot bypass it.
    pub(crate) fn reset_proxy(&self) {
        self.proxy.reset();
        self.rewrite_session(|session| session.coordinators.clear());
        self.proxy
            .rewrite("CommitPoint", |it: &mut v1::CommitPointResponse| it.coordinators.clear());
        self.proxy.rewrite("Attend", |it: &mut v1::AttendResponse| it.coordinators.clear());
    }

    pub(crate) fn rewrite_session(
        &self,
        change: impl Fn(&mut v1::OpenAgentSessionResponse) + Send + 'static,
    ) {
        self.proxy.rewrite("OpenAgentSession", change);
    }

    /// Falsifies a backup's catalog entry for both the agent and the user.
    pub(crate) fn rewrite_backup(
        &self,
        sequence: u64,
        change: impl Fn(&mut v1::Point) + Clone + Send + 'static,
    ) {
        let rewrite = move |backup: &mut Option<v1::Point>| {
            backup.iter_mut().filter(|backup| backup.sequence == sequence).for_each(&change);
        };
        let rewrite_head = rewrite.clone();
        self.rewrite_session(move |session| rewrite_head(&mut session.head));
        let rewrite_opened = rewrite.clone();
        self.proxy.rewrite("OpenBackup", move |it: &mut v1::OpenBackupResponse| {
            it.backup.iter_mut().for_each(|found| rewrite_opened(&mut found.point));
        });
        self.proxy.rewrite("GetPoint", move |it: &mut v1::GetPointResponse| rewrite(&mut it.point));
    }

    /// Falsifies the duration of all later read leases.
    pub(crate) fn rewrite_read_leases(&self, ttl_ms: u64) {
        self.proxy.rewrite("OpenBackup", move |it: &mut v1::OpenBackupResponse| {
            it.lease.iter_mut().for_each(|lease| lease.ttl_ms = ttl_ms);
        });
        self.proxy
            .rewrite("OpenReadLease", move |it: &mut v1::OpenReadLeaseResponse| it.ttl_ms = ttl_ms);
    }

    /// Serves a forged bundle, and returns its catalog entry.
    pub(crate) fn serve_forged(&self, kind: &str, file: Vec<u8>) -> v1::BundleInfo {
        let bundle_id = Bytes::copy_from_slice(BundleId::of(&file).as_bytes());
        let bytes = file.len() as u64;
        self.proxy.serve_bundle(bundle_id.clone(), file);
        v1::BundleInfo { bundle_id, kind: kind.to_owned(), bytes, ..Default::default() }
    }

    /// Returns the number of calls of each method since the traffic was last taken.
    pub(crate) fn take_calls(&self) -> BTreeMap<String, usize> {
        let traffic = self.proxy.take_traffic().into_iter();
        traffic.map(|(method, traffic)| (method, traffic.calls)).collect()
    }

    /// Returns the cluster's open findings by kind and subject.
    pub(crate) async fn findings(&self) -> BTreeMap<(String, String), v1::Finding> {
        let request =
            v1::ListFindingsRequest { cluster: CLUSTER_NAME.into(), ..Default::default() };
        let response = self.admin.fleet(&self.fleet.address(1)).list_findings(request).await;
        let findings = response.unwrap().into_inner().findings.into_iter();
        findings.map(|it| ((it.kind.clone(), it.subject.clone()), it)).collect()
    }

    /// Returns the committed backups, newest first.
    pub(crate) async fn backups(&self) -> Vec<v1::Point> {
        let request =
            v1::ListPointsRequest { cluster_name: CLUSTER_NAME.into(), ..Default::default() };
        let response = self.admin.catalog(&self.fleet.address(1)).list_points(request).await;
        response.unwrap().into_inner().points
    }

    /// Returns a backup's real catalog entry, including its bundles.
    pub(crate) async fn catalog_entry(&self, sequence: u64) -> v1::Point {
        let which = Some(v1::get_point_request::Which::Sequence(sequence));
        let request =
            v1::GetPointRequest { cluster_name: CLUSTER_NAME.into(), which, stale: false };
        let response = self.admin.catalog(&self.fleet.address(1)).get_point(request).await;
        response.unwrap().into_inner().point.unwrap()
    }

    /// Returns the real content of a bundle.
    pub(crate) async fn bundle_file(&self, id: &[u8]) -> Vec<u8> {
        let id = BundleId::from_slice(id).unwrap();
        tests::protocol::raw_cluster::read_bundle(&self.admin, &self.fleet.address(1), id)
            .await
            .unwrap()
    }

    /// Returns the cluster's epoch and key rotation requests.
    pub(crate) async fn key_status(&self) -> v1::ClusterKeys {
        let response = self.keys_client().get_key_status(v1::GetKeyStatusRequest::default()).await;
        response.unwrap().into_inner().clusters.remove(0)
    }

    pub(crate) fn keys_client(&self) -> KeysClient<tonic::transport::Channel> {
        KeysClient::new(self.admin.channel(&self.fleet.address(1)))
    }

    /// Makes another agent of the cluster the active one, and returns its epoch.
    pub(crate) async fn activate_other_agent(&self) -> u64 {
        let request = v1::OpenAgentSessionRequest {
            write_id: Some(self.agent.write_id()),
            instance_id: vec![1; 16].into(),
            agent: Some(tests::protocol::raw_cluster::agent_version()),
        };
        let response = self.agent.backup(&self.fleet.address(1)).open_agent_session(request).await;
        response.unwrap().into_inner().epoch
    }

    pub(crate) fn advance_clock_days(&self, days: u64) {
        self.advance_clock_hours(days * 24);
    }

    pub(crate) fn advance_clock_hours(&self, hours: u64) {
        self.clock.ahead_ms.fetch_add(hours * 3_600_000, Ordering::Relaxed);
    }

    /// Advances the agent's clock until the timestamps of all existing files are old enough to be
    /// trusted for change detection.
    pub(crate) fn age_files(&self) {
        let behind_ms =
            (SystemClock.now().as_millis() + 100).saturating_sub(self.clock.now().as_millis());
        self.clock.ahead_ms.fetch_add(behind_ms, Ordering::Relaxed);
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.temp.path().join(name)
    }
    pub(crate) fn source(&self) -> PathBuf {
        self.path("source")
    }

    pub(crate) fn config(&self) -> Config {
        let tls = self.agent.files();
        let text = format!(
            "cluster = {CLUSTER_NAME:?}\ncoordinators = {:?}\nstate_dir = \"state\"\n\
             recovery_key = \"recovery.pub\"\n[tls]\nca = {:?}\ncertificate = {:?}\nkey = {:?}\n\
             [backups]\nschedule = \"never\"\n[[sources]]\nkind = \"directory\"\npath = \"source\"\nkeys = {:?}\n{}",
            [self.proxy.address()],
            tls.ca,
            tls.certificate,
            tls.key,
            self.keys,
            self.tables
        );
        Config::parse(&self.path("agent.toml"), &text).unwrap()
    }

    pub(crate) fn client(
        &self,
        principal: &TestPrincipal,
        addresses: Vec<String>,
    ) -> Arc<FleetClient> {
        let tls = principal.files().load().unwrap();
        FleetClient::new(self.env.clone(), addresses, &tls, RetryPolicy::default()).unwrap()
    }

    /// Starts the agent, or restarts it as after a crash.
    pub(crate) fn start_agent(&mut self) {
        self.start_agent_with(self.config());
    }

    pub(crate) fn start_agent_with(&mut self, config: Config) {
        self.engine = None;
        let state_dir = StateDir::open(&self.path("state"), &*self.env.random).unwrap();
        let recovery = backup::files::load_recovery_public(&self.path("recovery.pub")).unwrap();
        let client = self.client(&self.agent, config.coordinators.clone());
        let engine = Engine::new(config, self.env.clone(), state_dir, client, recovery);
        self.engine = Some(engine.unwrap());
    }

    pub(crate) async fn try_backup(&mut self, full: bool) -> Result<v1::Point, BackupError> {
        let request = BackupRequest { full, ..BackupRequest::default() };
        let engine = self.engine.as_mut().unwrap();
        let done = engine.run(request, Arc::new(NoProgress)).await;
        // Wait for pending writes, because tests inspect and reopen the agent's directory.
        engine.wait_for_caching().await;
        done
    }

    pub(crate) async fn backup(&mut self) -> v1::Point {
        self.try_backup(false).await.unwrap()
    }

    pub(crate) async fn store(&self, selector: BackupSelector) -> SharedStore {
        let client = self.client(&self.admin, vec![self.user_address.clone()]);
        let store = FleetBackupStore::open(client, CLUSTER_NAME, selector, ReadPurpose::Restore);
        Arc::new(store.await.unwrap())
    }

    pub(crate) fn kek(&self) -> DecryptionKey {
        DecryptionKey::from_kek_file(&self.path("state/kek.key")).unwrap()
    }
    pub(crate) fn recovery(&self) -> DecryptionKey {
        DecryptionKey::from_recovery_file(&self.path("recovery.key")).unwrap()
    }

    pub(crate) async fn open(&self, sequence: u64) -> OpenedBackup {
        let selector = BackupSelector::Sequence(proto_types::Sequence::new(sequence));
        let store = self.store(selector).await;
        OpenedBackup::open(store, &self.kek(), &mut KnownHeads::in_memory(), &self.env)
            .await
            .unwrap()
    }

    pub(crate) async fn restore(&self, sequence: u64, to: &Path) -> TestRestoreSummary {
        let backup = self.open(sequence).await;
        let summary = restore(&backup, &options(to)).await.unwrap();
        // The release must not appear among the calls of the caller's next step.
        let lease = backup.store().lease().unwrap().clone();
        drop(backup);
        tests::wait::until_true("the lease is released", async || lease.is_released()).await;
        summary
    }
}

/// Options for a restore into a directory.
#[derive(Clone)]
pub(crate) struct TestRestoreOptions {
    pub(crate) to: PathBuf,
    pub(crate) request: RestoreOptions,
}

impl TestRestoreOptions {
    pub(crate) fn on_conflict(&self, on_conflict: ConflictPolicy) -> Self {
        Self { request: RestoreOptions { on_conflict, ..self.request.clone() }, ..self.clone() }
    }

    pub(crate) fn with_patterns(&self, include: &[&str], exclude: &[&str]) -> Self {
        let mut options = self.clone();
        options.request.choice.include = Patterns::new(include).unwrap();
        options.request.choice.exclude = Patterns::new(exclude).unwrap();
        options
    }
}

/// Result of a restore whose verification succeeded.
#[derive(Debug)]
pub(crate) struct TestRestoreSummary {
    pub(crate) totals: PlanTotals,
    pub(crate) compared: u64,
    pub(crate) bytes_written: u64,
    pub(crate) safety_file: Option<PathBuf>,
    /// Whether owners were restored.
    pub(crate) owners: bool,
}

pub(crate) fn options(to: &Path) -> TestRestoreOptions {
    TestRestoreOptions { to: to.to_owned(), request: RestoreOptions::default() }
}

pub(crate) async fn plan<'p>(
    backup: &'p OpenedBackup,
    options: &TestRestoreOptions,
) -> RestorePlan<'p> {
    let directory = DirectoryTarget { to: options.to.clone() };
    RestorePlan::of(vec![Box::new(directory.plan_files(backup, &options.request).await.unwrap())])
}

pub(crate) fn lines<'a>(plan: &'a RestorePlan<'_>) -> Vec<PlannedItemView<'a>> {
    plan.parts().flat_map(|part| part.planned()).collect()
}

pub(crate) fn run() -> RestoreRun<'static> {
    RestoreRun::with_progress(Arc::new(NoProgress))
}

pub(crate) async fn restore(
    backup: &OpenedBackup,
    options: &TestRestoreOptions,
) -> Result<TestRestoreSummary, RestoreError> {
    let targets: [Box<dyn RestoreTarget>; 1] =
        [Box::new(DirectoryTarget { to: options.to.clone() })];
    let mut plan = RestorePlan::make(backup, &options.request, &targets).await?;
    let report = plan.execute(&run()).await?.remove(0);
    assert_eq!(report.problem(), None, "{report:?}");
    Ok(TestRestoreSummary {
        totals: PlanTotals::of(lines(&plan)),
        compared: report.compared,
        bytes_written: report.bytes_written,
        safety_file: report.safety_file().map(Path::to_owned),
        owners: report.details["owners"] == true,
    })
}

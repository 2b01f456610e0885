//! Test fixture that combines an agent, fake coordinators and a user's client.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use agent::backup::{BackupError, BackupRequest, Engine};
use agent::config::Config;
use agent::home::AgentHome;
use bundle::RecoverySecret;
use point::patterns::Patterns;
use point::pin_store::KnownHeads;
use point::point_store::{FleetPointStore, PointSelector, SharedStore};
use point::progress::NoProgress;
use point::restore::{
    ConflictPolicy, PlanTotals, PlannedItemView, RestoreError, RestoreOptions, RestorePlan,
    RestoreRun, RestoreTarget,
};
use point::{DecryptionKey, OpenedPoint};
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::v1::{self, ReadPurpose};
use source_directory::restore::DirectoryTarget;

use crate::fleet::{CLUSTER_NAME, FakeFleet, quick_retries};

pub(crate) struct AgentFixture {
    pub(crate) temp: tempfile::TempDir,
    pub(crate) env: Env,
    pub(crate) fleet: FakeFleet,
    pub(crate) keys: &'static [&'static str],
    /// Additional TOML tables for the agent's configuration.
    pub(crate) tables: &'static str,
    pub(crate) engine: Option<Engine>,
}

impl AgentFixture {
    /// Starts three fake coordinators and the agent of a registered cluster, with an empty source
    /// directory.
    pub(crate) async fn begin() -> Self {
        Self::with_keys(&["secrets/**"]).await
    }

    pub(crate) async fn with_keys(keys: &'static [&'static str]) -> Self {
        let temp = tempfile::tempdir().unwrap();
        let env = Env::system();
        let fleet = FakeFleet::start(3).await;
        std::fs::create_dir(temp.path().join("source")).unwrap();
        let recovery = RecoverySecret::generate(&*env.random);
        std::fs::write(temp.path().join("recovery.key"), recovery.to_text().as_bytes()).unwrap();
        std::fs::write(temp.path().join("recovery.pub"), recovery.public().to_text()).unwrap();
        let report = agent::init(&temp.path().join("state"), &*env.random).unwrap();
        {
            let mut state = fleet.lock();
            state.signing_key = report.signing_public.as_bytes().to_vec();
            state.recovery = Some(recovery.public());
        }
        let mut story = Self { temp, env, fleet, keys, tables: "", engine: None };
        story.start_agent();
        story
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.temp.path().join(name)
    }
    pub(crate) fn source(&self) -> PathBuf {
        self.path("source")
    }

    pub(crate) fn config(&self) -> Config {
        let tls = self.fleet.tls("agent");
        let text = format!(
            "cluster = {CLUSTER_NAME:?}\ncoordinators = {:?}\nstate_dir = \"state\"\n\
             recovery_key = \"recovery.pub\"\n[tls]\nca = {:?}\ncertificate = {:?}\nkey = {:?}\n\
             [backups]\nschedule = \"never\"\n[[sources]]\nkind = \"directory\"\npath = \"source\"\nkeys = {:?}\n{}",
            self.fleet.addresses, tls.ca, tls.certificate, tls.key, self.keys, self.tables
        );
        Config::parse(&self.path("agent.toml"), &text).unwrap()
    }

    pub(crate) fn agent_client(&self) -> Arc<FleetClient> {
        let tls = self.fleet.tls("agent").load().unwrap();
        FleetClient::new(self.env.clone(), self.fleet.addresses.clone(), &tls, quick_retries())
            .unwrap()
    }

    /// Starts the agent, or restarts it as after a crash.
    pub(crate) fn start_agent(&mut self) {
        self.start_agent_with(self.config());
    }

    pub(crate) fn start_agent_with(&mut self, config: Config) {
        self.engine = None;
        let home = AgentHome::open(&self.path("state"), &*self.env.random).unwrap();
        let recovery = point::files::load_recovery_public(&self.path("recovery.pub")).unwrap();
        let client = self.agent_client();
        let engine = Engine::new(config, self.env.clone(), home, client, recovery);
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

    pub(crate) async fn store(&self, selector: PointSelector) -> SharedStore {
        let client = self.fleet.operator(&self.env);
        let store = FleetPointStore::open(client, CLUSTER_NAME, selector, ReadPurpose::Restore);
        Arc::new(store.await.unwrap())
    }

    pub(crate) fn kek(&self) -> DecryptionKey {
        DecryptionKey::from_kek_file(&self.path("state/kek.key")).unwrap()
    }
    pub(crate) fn recovery(&self) -> DecryptionKey {
        DecryptionKey::from_recovery_file(&self.path("recovery.key")).unwrap()
    }

    pub(crate) async fn open(&self, sequence: u64) -> OpenedPoint {
        let selector = PointSelector::Sequence(proto_types::Sequence::new(sequence));
        let store = self.store(selector).await;
        OpenedPoint::open(store, &self.kek(), &mut KnownHeads::in_memory(), &self.env)
            .await
            .unwrap()
    }

    pub(crate) async fn restore(&self, sequence: u64, to: &Path) -> TestRestoreSummary {
        let point = self.open(sequence).await;
        restore(&point, &options(to)).await.unwrap()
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
    point: &'p OpenedPoint,
    options: &TestRestoreOptions,
) -> RestorePlan<'p> {
    let directory = DirectoryTarget { to: options.to.clone() };
    RestorePlan::of(vec![Box::new(directory.plan_files(point, &options.request).await.unwrap())])
}

pub(crate) fn lines<'a>(plan: &'a RestorePlan<'_>) -> Vec<PlannedItemView<'a>> {
    plan.parts().flat_map(|part| part.planned()).collect()
}

pub(crate) fn run() -> RestoreRun<'static> {
    RestoreRun::with_progress(Arc::new(NoProgress))
}

pub(crate) async fn restore(
    point: &OpenedPoint,
    options: &TestRestoreOptions,
) -> Result<TestRestoreSummary, RestoreError> {
    let targets: [Box<dyn RestoreTarget>; 1] =
        [Box::new(DirectoryTarget { to: options.to.clone() })];
    let mut plan = RestorePlan::make(point, &options.request, &targets).await?;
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

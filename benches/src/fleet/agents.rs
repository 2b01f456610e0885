//! Runs real agents in the benchmark process. Each backs up a directory with one 1 KiB file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use agent::backup::{AccessWork, BackupRequest, Engine};
use agent::config::Config;
use agent::state_dir::StateDir;
use anyhow::{Context, Result};
use backup::progress::NoProgress;
use futures::{StreamExt, TryStreamExt, stream};
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::v1;
use proto_types::env::SystemRandom;
use proto_types::{AccessHash, ClusterId};

use super::rates::DurableWriter;
use crate::process::interrupt;
use crate::progress::print_progress;
use crate::strongroom::{BenchFleet, directory_source};

/// Size of the file in bytes.
pub(super) const ITEM_BYTES: usize = 1024;
/// The key and value of every cluster's label.
pub(super) const LABEL: (&str, &str) = ("env", "prod");
/// Number of clusters that are set up at a time.
pub(super) const CONCURRENT_SETUPS: usize = 32;

/// Returns the name of the cluster with this number.
pub(super) fn name(number: usize) -> String {
    format!("cluster-{number}")
}

/// Registers clusters, and creates their keys, certificates and configuration. Each lists the
/// coordinators in a rotated order to spread the load.
pub(super) async fn enroll(fleet: &BenchFleet, numbers: std::ops::Range<usize>) -> Result<()> {
    print_progress(&format!("enrolling {} clusters", numbers.len()));
    let user = fleet.client(fleet.addresses())?;
    let enrolling = stream::iter(numbers).map(|number| enroll_one(fleet, &user, number));
    enrolling.buffer_unordered(CONCURRENT_SETUPS).try_collect().await
}

async fn enroll_one(fleet: &BenchFleet, user: &FleetClient, number: usize) -> Result<()> {
    interrupt::check()?;
    let name = name(number);
    let directory = fleet.agent_directory(&name);
    let source = directory.join("source");
    std::fs::create_dir_all(&source)?;
    let made = agent::init(&directory, &SystemRandom)?;
    // Concurrent writes cannot share a write session, because they may arrive out of order.
    let session_id = fastrand::u128(..).to_le_bytes().to_vec().into();
    let write_id = v1::WriteId { session_id, sequence: 1 };
    let request = v1::RegisterClusterRequest {
        write_id: Some(write_id),
        name: name.clone(),
        signing_key: made.signing_public.as_bytes().to_vec().into(),
        labels: [(LABEL.0.to_owned(), LABEL.1.to_owned())].into(),
        ..Default::default()
    };
    let registered =
        user
            .call("registering a cluster", |channel| {
                let request = request.clone();
                async move {
                    v1::fleet_client::FleetClient::new(channel).register_cluster(request).await
                }
            })
            .await?;
    let cluster = registered.cluster.context("registration returned no cluster")?;
    let id = ClusterId::from_slice(&cluster.cluster_id)?.to_string();
    let mut coordinators = fleet.addresses();
    let first = number % coordinators.len();
    coordinators.rotate_left(first);
    let socket = Path::new("unused.sock");
    let sources = directory_source(&source);
    fleet.configure(&directory, &id, &name, &sources, socket, &coordinators)
}

/// An agent's configuration, state directory and client.
pub(super) struct BenchAgentParts {
    pub(super) config: Config,
    pub(super) state_dir: StateDir,
    pub(super) client: Arc<FleetClient>,
}

/// Opens an agent created by [`enroll`]. If `first` is set, that coordinator is tried first.
pub(super) fn open(
    fleet: &BenchFleet,
    number: usize,
    first: Option<&str>,
) -> Result<BenchAgentParts> {
    let directory = fleet.agent_directory(&name(number));
    let mut config = Config::load(&directory.join("agent.toml"))?;
    if let Some(first) = first {
        config.coordinators.sort_by_key(|address| address != first);
    }
    let state_dir = StateDir::open(&config.state_dir, &SystemRandom)?;
    let tls = config.tls.load()?;
    let policy = RetryPolicy::default();
    let client = FleetClient::new(Env::system(), config.coordinators.clone(), &tls, policy)?;
    Ok(BenchAgentParts { config, state_dir, client })
}

/// An agent that runs backups in a loop.
pub(super) struct BackupWriter {
    engine: Engine,
    client: Arc<FleetClient>,
    file: PathBuf,
    /// Whether the file changes before each backup.
    changes: bool,
}

impl BackupWriter {
    /// Starts an agent, opens its session and makes its first backup.
    pub(super) async fn start(
        fleet: &BenchFleet,
        number: usize,
        first: Option<&str>,
    ) -> Result<Self> {
        let BenchAgentParts { config, state_dir, client } = open(fleet, number, first)?;
        let file = fleet.agent_directory(&name(number)).join("source/item");
        let recovery = backup::files::load_recovery_public(&config.recovery_key)?;
        let engine = Engine::new(config, Env::system(), state_dir, client.clone(), recovery)?;
        let mut agent = Self { engine, client, file, changes: true };
        agent.write().await?;
        // The cache update holds the directory's lock, which must be free once the agent is dropped.
        agent.engine.wait_for_caching().await;
        Ok(agent)
    }

    /// Returns the agent's client.
    pub(super) fn client(&self) -> Arc<FleetClient> {
        self.client.clone()
    }

    /// Applies the access log that ends with `head`, as `agent/src/run/access.rs` does.
    pub(super) async fn apply_access_log(&mut self, head: AccessHash) -> Result<()> {
        loop {
            match self.engine.apply_access_log(head).await? {
                AccessWork::None => return Ok(()),
                AccessWork::Backup => self.write().await?,
                AccessWork::Backfill => {}
            }
        }
    }

    /// Sets whether the file changes before each backup.
    pub(super) fn changing(mut self, changes: bool) -> Self {
        self.changes = changes;
        self
    }
}

impl DurableWriter for BackupWriter {
    async fn write(&mut self) -> Result<()> {
        if self.changes {
            let mut item = [0; ITEM_BYTES];
            fastrand::fill(&mut item);
            std::fs::write(&self.file, item)?;
        }
        self.engine.run(BackupRequest::default(), Arc::new(NoProgress)).await?;
        Ok(())
    }
}

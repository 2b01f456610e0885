//! The two clusters in which the month runs: objects in memory, and a real control plane.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use backup::source::{
    Entry, EntryAttributes, EntryMetadata, EntryReader, PieceData, ReadError, Source, SourceCheck,
    SourceConfig, SourceError, SourceListing, StorageClass,
};
use bundle::{ItemKind, Xattr};
use proto_types::lock;
use serde_json::json;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, KubeServer, skip, text};

use super::{AGENT_SETTINGS, Objects, is_in, manifest, value_of};
use crate::agent::fixture::{AgentFixture, CLUSTER_NAME};

/// A cluster with its agent and coordinator.
pub(super) trait Cluster {
    fn name(&self) -> &str;
    fn cli(&self) -> Cli;
    fn kek(&self) -> PathBuf;
    async fn put(&mut self, path: &str, value: &str);
    async fn delete(&mut self, path: &str);
    async fn delete_namespace(&mut self, name: &str);
    async fn objects(&self) -> Objects;
    async fn back_up(&mut self) -> u64;
    /// Restarts the coordinator and the agent with their clocks this far ahead.
    async fn set_clocks_ahead(&mut self, hours: u64);
    /// Runs a restore command that selects `objects`.
    async fn restore(&mut self, arguments: &[&str], objects: &Objects);
}

async fn restart_ahead(fleet: &mut Fleet, hours: u64) {
    fleet.stop_all().await;
    fleet.node_mut(1).set_clock_ahead(hours);
    fleet.start_and_wait().await;
}

/// Objects, and the path of the one that is terminating.
#[derive(Default)]
struct MemorySource(Mutex<(Objects, String)>);

/// An object's unread content, and whether it is terminating.
struct ObjectReader(Option<Vec<u8>>, bool);

impl Source for MemorySource {
    fn name(&self) -> &str {
        "kubernetes"
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError> {
        let paths: Vec<String> = lock(&self.0).0.keys().cloned().collect();
        for path in paths {
            found(Entry {
                place: if path.contains("/Secret/") {
                    StorageClass::Secret
                } else {
                    StorageClass::Config
                },
                path: path.into(),
                kind: ItemKind::Object,
                size: 0,
                attributes: EntryAttributes::PRIVATE,
                version: None,
                atomic_group: None,
            });
        }
        Ok(SourceListing::default())
    }

    fn read(&self, entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError> {
        let (state, path) = (lock(&self.0), str::from_utf8(&entry.path).unwrap());
        let (mut object, is_terminating) = (manifest(path, &state.0[path]), state.1 == path);
        if is_terminating {
            object["metadata"]["deletionTimestamp"] = json!("2027-01-01T00:00:00Z");
        }
        Ok(Box::new(ObjectReader(Some(object.to_string().into_bytes()), is_terminating)))
    }

    fn check_complete(&self) -> Result<SourceCheck, SourceError> {
        Ok(SourceCheck::default())
    }
}

impl EntryReader for ObjectReader {
    fn next_piece(&mut self) -> Result<Option<PieceData>, ReadError> {
        Ok(self.0.take().map(|bytes| PieceData::Bytes(bytes.into())))
    }

    fn finish(&mut self) -> Result<EntryMetadata, ReadError> {
        let marker = Xattr { name: b"user.strongroom.terminating".to_vec(), value: Vec::new() };
        Ok(EntryMetadata {
            xattrs: Vec::from_iter(self.1.then_some(marker)),
            ..EntryMetadata::of(None)
        })
    }
}

pub(super) struct SimulatedCluster {
    fixture: AgentFixture,
    source: Arc<MemorySource>,
    hours: u64,
}

impl SimulatedCluster {
    pub(super) async fn start(fleet: Fleet) -> Self {
        let mut fixture = AgentFixture::in_fleet(fleet, &[]).await;
        fixture.tables = AGENT_SETTINGS;
        let mut cluster = Self { fixture, source: Arc::default(), hours: 0 };
        cluster.start_agent();
        cluster
    }

    fn start_agent(&mut self) {
        let (mut config, kind) = (self.fixture.config(), Some(&source_kubernetes::KIND));
        config.sources =
            vec![SourceConfig { kind, ..SourceConfig::from_open_source(self.source.clone()) }];
        self.fixture.start_agent_with(config);
    }
}

impl Cluster for SimulatedCluster {
    fn name(&self) -> &str {
        CLUSTER_NAME
    }

    fn cli(&self) -> Cli {
        self.fixture.fleet.admin_cli()
    }

    fn kek(&self) -> PathBuf {
        self.fixture.path("state/kek.key")
    }

    async fn put(&mut self, path: &str, value: &str) {
        lock(&self.source.0).0.insert(path.to_owned(), value.to_owned());
    }

    async fn delete(&mut self, path: &str) {
        lock(&self.source.0).0.remove(path);
    }

    /// Deletes in steps, as the namespace controller does, and backs up after each.
    async fn delete_namespace(&mut self, name: &str) {
        lock(&self.source.0).1 = format!("core/Namespace/{name}");
        self.back_up().await;
        lock(&self.source.0).0.retain(|path, _| !(is_in(path, name) && path.contains("/Secret/")));
        self.back_up().await;
        let mut state = lock(&self.source.0);
        state.0.retain(|path, _| !is_in(path, name));
        state.1.clear();
    }

    async fn objects(&self) -> Objects {
        lock(&self.source.0).0.clone()
    }

    async fn back_up(&mut self) -> u64 {
        // A simulated backup takes no time, in which the leader could notify or prune.
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        self.fixture.backup().await.sequence
    }

    async fn set_clocks_ahead(&mut self, hours: u64) {
        restart_ahead(&mut self.fixture.fleet, hours).await;
        self.fixture.advance_clock_hours(hours - std::mem::replace(&mut self.hours, hours));
        self.start_agent();
    }

    async fn restore(&mut self, _: &[&str], objects: &Objects) {
        lock(&self.source.0).0.extend(objects.clone());
    }
}

/// An API server with a controller manager, and an agent that watches it.
pub(super) struct RealCluster {
    /// `None` until the first backup, which must have the applications.
    agent: Option<Agent>,
    server: KubeServer,
    fleet: Fleet,
}

/// Returns the URL path of an object, or of all objects of a kind.
fn url(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').collect();
    let root =
        if parts[0] == "core" { "/api/v1".to_owned() } else { format!("/apis/{}/v1", parts[0]) };
    let plural = format!("{}s", parts[1].to_lowercase());
    match parts[2..] {
        [namespace, name] => format!("{root}/namespaces/{namespace}/{plural}/{name}"),
        [name] => format!("{root}/{plural}/{name}"),
        _ => format!("{root}/{plural}"),
    }
}

impl RealCluster {
    pub(super) async fn start(test: &str, fleet: Fleet) -> Option<Self> {
        skip::faketime().map_err(|reason| skip::skip(test, &reason)).ok()?;
        let mut server = KubeServer::start(test, &fleet.scratch("server")).await?;
        server.start_controllers();
        Some(Self { agent: None, server, fleet })
    }
}

impl Cluster for RealCluster {
    fn name(&self) -> &str {
        "harbour"
    }

    fn cli(&self) -> Cli {
        self.fleet.admin_cli()
    }

    fn kek(&self) -> PathBuf {
        self.agent.as_ref().unwrap().kek()
    }

    async fn put(&mut self, path: &str, value: &str) {
        self.server.apply(&url(path), &manifest(path, value)).await;
    }

    async fn delete(&mut self, path: &str) {
        self.server.delete(&format!("{}?propagationPolicy=Background", url(path))).await;
    }

    async fn delete_namespace(&mut self, name: &str) {
        let url = url(&format!("core/Namespace/{name}"));
        self.server.delete(&url).await;
        until_true("the namespace is gone", async || !self.server.has(&url).await).await;
    }

    async fn objects(&self) -> Objects {
        let mut objects = Objects::new();
        for kind in ["core/Namespace", "core/ConfigMap", "core/Secret", "apps/Deployment"] {
            for mut object in self.server.get(&url(kind)).await["items"].as_array().unwrap().clone()
            {
                object["kind"] = json!(kind.split('/').nth(1));
                let names =
                    ["namespace", "name"].iter().filter_map(|it| object["metadata"][it].as_str());
                let path = format!("{kind}/{}", names.collect::<Vec<_>>().join("/"));
                objects.extend(value_of(&object).map(|value| (path, value)));
            }
        }
        objects
    }

    async fn back_up(&mut self) -> u64 {
        if self.agent.is_none() {
            let kubeconfig = self.server.kubeconfig("admin");
            let tables = format!(
                "{AGENT_SETTINGS}[[sources]]\nkind = \"kubernetes\"\nkubeconfig = {kubeconfig:?}\n"
            );
            let directory = self.fleet.scratch("unused");
            self.agent =
                Some(Agent::enroll_with(&self.fleet, "harbour", &directory, &tables).await);
        }
        self.agent.as_ref().unwrap().backup().await
    }

    async fn set_clocks_ahead(&mut self, hours: u64) {
        let agent = self.agent.as_mut().unwrap();
        agent.stop().await;
        restart_ahead(&mut self.fleet, hours).await;
        agent.set_clock_ahead(hours);
        agent.start().await;
    }

    async fn restore(&mut self, arguments: &[&str], _: &Objects) {
        let (kek, kubeconfig) = (self.kek(), self.server.kubeconfig("admin"));
        let safety = self.fleet.scratch("safety");
        let local =
            ["--kek", text(&kek), "--kubeconfig", text(&kubeconfig), "--safety-dir", text(&safety)];
        self.cli().json(&[arguments, &local].concat()).await;
    }
}

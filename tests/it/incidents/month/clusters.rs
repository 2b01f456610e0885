//! A cluster whose objects are in memory, with its agent and coordinator.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use backup::source::{
    Entry, EntryAttributes, EntryMetadata, EntryReader, PieceData, ReadError, Source, SourceCheck,
    SourceConfig, SourceError, SourceListing, StorageClass,
};
use bundle::{ItemKind, Xattr};
use proto_types::lock;
use serde_json::json;
use tests::{Cli, Fleet};

use super::{AGENT_SETTINGS, Objects, is_in, manifest};
use crate::agent::fixture::AgentFixture;

pub(super) async fn restart_ahead(fleet: &mut Fleet, hours: u64) {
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
    /// The commit time and the objects of each backup, oldest first.
    pub(super) history: Vec<(u64, Objects)>,
}

impl SimulatedCluster {
    pub(super) async fn start(fleet: Fleet) -> Self {
        let mut fixture = AgentFixture::in_fleet(fleet, &[]).await;
        fixture.tables = AGENT_SETTINGS;
        let mut cluster = Self { fixture, source: Arc::default(), hours: 0, history: Vec::new() };
        cluster.start_agent();
        cluster
    }

    fn start_agent(&mut self) {
        let (mut config, kind) = (self.fixture.config(), Some(&source_kubernetes::KIND));
        config.sources =
            vec![SourceConfig { kind, ..SourceConfig::from_open_source(self.source.clone()) }];
        self.fixture.start_agent_with(config);
    }
    pub(super) fn cli(&self) -> Cli {
        self.fixture.fleet.admin_cli()
    }

    pub(super) fn kek(&self) -> PathBuf {
        self.fixture.path("state/kek.key")
    }

    pub(super) fn put(&self, path: &str, value: &str) {
        lock(&self.source.0).0.insert(path.to_owned(), value.to_owned());
    }

    pub(super) fn delete(&self, path: &str) {
        lock(&self.source.0).0.remove(path);
    }

    /// Deletes in steps, as the namespace controller does, and backs up after each.
    pub(super) async fn delete_namespace(&mut self, name: &str) {
        lock(&self.source.0).1 = format!("core/Namespace/{name}");
        self.back_up().await;
        lock(&self.source.0).0.retain(|path, _| !(is_in(path, name) && path.contains("/Secret/")));
        self.back_up().await;
        let mut state = lock(&self.source.0);
        state.0.retain(|path, _| !is_in(path, name));
        state.1.clear();
    }

    /// Returns the objects whose deletion has not begun.
    pub(super) fn objects(&self) -> Objects {
        let (mut objects, terminating) = lock(&self.source.0).clone();
        objects.retain(|path, _| {
            terminating.is_empty() || !is_in(path, terminating.rsplit('/').next().unwrap())
        });
        objects
    }

    pub(super) async fn back_up(&mut self) -> u64 {
        // A simulated backup takes no time, in which the leader could notify or prune.
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        let backup = self.fixture.backup().await;
        self.history.push((backup.committed_ms, self.objects()));
        backup.sequence
    }

    /// Restarts the coordinator and the agent with their clocks this far ahead.
    pub(super) async fn set_clocks_ahead(&mut self, hours: u64) {
        restart_ahead(&mut self.fixture.fleet, hours).await;
        self.fixture.advance_clock_hours(hours - std::mem::replace(&mut self.hours, hours));
        self.start_agent();
    }
}

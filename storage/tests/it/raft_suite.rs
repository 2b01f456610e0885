//! Runs openraft's storage suite against this log with a minimal state machine. The coordinator
//! runs it again with the real one.

use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{OptionalSend, RaftSnapshotBuilder, StorageError};
use proto_types::{FleetId, NodeId};
use storage::data_dir::{DataDir, DataDirIdentity};
use storage::disk::{Disk, RealDisk};
use storage::log::LogOptions;
use storage::raft::log_store::RaftLogStore;
use storage::raft::types::{
    EntryPayload, LogId, Outcome, SnapshotMeta, StoredMembership, TypeConfig,
};
use storage::snapshots::{SnapshotStore, StoredSnapshot};
use storage::spawn::Driver;
use storage_testing::disk::SimDisk;

/// A state machine that tracks only the last applied log ID and the membership.
struct MinimalStateMachine {
    last: Option<LogId>,
    membership: StoredMembership,
    snapshots: SnapshotStore,
}

struct MinimalSnapshotBuilder {
    meta: SnapshotMeta,
    snapshots: SnapshotStore,
}

impl RaftSnapshotBuilder<TypeConfig> for MinimalSnapshotBuilder {
    type SnapshotData = StoredSnapshot;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        let mut writer = self.snapshots.writer(&self.meta).map_err(io::Error::other)?;
        writer.write(b"state").map_err(io::Error::other)?;
        let snapshot = writer.finish(None).map_err(io::Error::other)?;
        self.snapshots.publish(&snapshot).map_err(io::Error::other)?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot })
    }
}

type SnapshotOf = openraft::alias::SnapshotOf<TypeConfig, StoredSnapshot>;

impl RaftStateMachine<TypeConfig> for MinimalStateMachine {
    type SnapshotData = StoredSnapshot;
    type SnapshotBuilder = MinimalSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.last = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
            }
            if let Some(responder) = responder {
                responder.send(Outcome::default());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> MinimalSnapshotBuilder {
        let meta =
            SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() };
        MinimalSnapshotBuilder { meta, snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: StoredSnapshot,
    ) -> Result<(), io::Error> {
        self.snapshots.publish(&snapshot).map_err(io::Error::other)?;
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf>, io::Error> {
        let newest = self.snapshots.newest();
        Ok(newest.map(|snapshot| Snapshot { meta: snapshot.meta().clone(), snapshot }))
    }
}

/// The configuration for one run of the suite.
struct SuiteConfig {
    is_real: bool,
    driver: Driver,
    options: LogOptions,
}

impl StoreBuilder<TypeConfig, RaftLogStore, MinimalStateMachine, Option<tempfile::TempDir>>
    for SuiteConfig
{
    async fn build(
        &self,
    ) -> Result<
        (Option<tempfile::TempDir>, RaftLogStore, MinimalStateMachine),
        StorageError<TypeConfig>,
    > {
        let directory = self.is_real.then(|| tempfile::tempdir().unwrap());
        let disk: Arc<dyn Disk> =
            if self.is_real { Arc::new(RealDisk) } else { Arc::new(SimDisk::new()) };
        let path = directory.as_ref().map_or("/home".into(), |d| d.path().join("home"));
        let identity =
            DataDirIdentity { fleet: FleetId::from_bytes([7; 16]), node: NodeId::new(1) };
        let data_dir = DataDir::create(disk, &path, identity).unwrap();
        let log = RaftLogStore::open(&data_dir, self.options, self.driver.clone()).unwrap();
        let (snapshots, damaged) = SnapshotStore::open(&data_dir, log.bounds()).unwrap();
        assert!(damaged.is_empty());
        let machine =
            MinimalStateMachine { last: None, membership: StoredMembership::default(), snapshots };
        Ok((directory, log, machine))
    }
}

fn run(on: SuiteConfig) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(Suite::test_all(on)).unwrap();
}

#[test]
fn log_passes_openraft_suite_on_real_disk() {
    run(SuiteConfig { is_real: true, driver: Driver::threads(), options: LogOptions::default() });
}

#[test]
fn log_passes_openraft_suite_on_simulated_disk() {
    // With tiny segments and no cache, every read goes to disk and ranges span segments.
    let options = LogOptions { segment_bytes: 512, cache_bytes: 0, ..LogOptions::default() };
    run(SuiteConfig { is_real: false, driver: Driver::Inline, options });
}

//! Runs openraft's storage test suite against the real log, snapshot files and state machine.

use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::testing::log::{StoreBuilder, Suite};
use proto::env::Env;
use proto_types::{FleetId, Level, NodeId};
use storage::bundles::{BundleOptions, FileBundleStore};
use storage::data_dir::{DataDir, DataDirIdentity};
use storage::disk::RealDisk;
use storage::log::LogOptions;
use storage::raft::log_store::RaftLogStore;
use storage::raft::types::TypeConfig as C;
use storage::snapshots::SnapshotStore;
use storage::spawn::Driver;
use storage_testing::ledger::MemoryLedger;
use tempfile::TempDir;

use super::StateMachine;
use crate::state::inline_bundles::InlineBundleWriter;

struct SuiteStoreBuilder;

impl StoreBuilder<C, RaftLogStore, StateMachine, TempDir> for SuiteStoreBuilder {
    async fn build(
        &self,
    ) -> Result<(TempDir, RaftLogStore, StateMachine), openraft::StorageError<C>> {
        let directory = TempDir::new().expect("a temporary directory");
        let identity =
            DataDirIdentity { fleet: FleetId::from_bytes([1; 16]), node: NodeId::new(1) };
        let data_dir =
            DataDir::open_or_create(Arc::new(RealDisk), &directory.path().join("data"), identity)
                .expect("a new data directory");
        let log = RaftLogStore::open(&data_dir, LogOptions::default(), Driver::threads())
            .expect("a new log");
        let (snapshots, _) =
            SnapshotStore::open(&data_dir, log.bounds()).expect("no snapshots yet");
        let store =
            FileBundleStore::open(&data_dir, BundleOptions::default()).expect("no bundles yet");
        let ledger = Arc::new(MemoryLedger::new());
        let inline = InlineBundleWriter::new(Env::system(), Arc::new(store), ledger);
        let mut machine = StateMachine::new(
            Env::system(),
            snapshots,
            data_dir,
            Level::NEWEST,
            inline,
            log.clone(),
        );
        machine.applied_state().await.expect("an empty state");
        Ok((directory, log, machine))
    }
}

#[test]
fn raft_storage_passes_openrafts_own_suite() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(Suite::test_all(SuiteStoreBuilder)).expect("the suite passes");
}

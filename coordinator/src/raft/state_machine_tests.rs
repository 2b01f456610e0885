//! Tests that inline bundles reach stable storage before their log entries are deleted.

use std::path::Path;

use coordinator_core::{AddedBundle, ChangedContent, CommitBackup, CommitContent, Request};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::{RaftLogReader, RaftLogStorageExt};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use proto_types::{ClusterId, Epoch, FleetId, LogTime, Sequence};
use storage::bundles::{BundleOptions, BundleStore, FileBundleStore};
use storage::data_dir::DataDirIdentity;
use storage::log::LogOptions;
use storage::raft::types::{Command as EntryBytes, Entry, Member, Vote, log_id};
use storage::spawn::Driver;
use storage_testing::bundles::{BundleFault, BundleOperation, FaultyBundleStore};
use storage_testing::disk::{CrashLoss, SimDisk};
use storage_testing::ledger::MemoryLedger;

use super::*;

const NO_RESERVE: BundleOptions = BundleOptions { reserve_bytes: 0 };

fn data_dir(disk: &SimDisk) -> DataDir {
    let identity = DataDirIdentity { fleet: FleetId::from_bytes([1; 16]), node: NodeId::new(1) };
    DataDir::open_or_create(Arc::new(disk.clone()), Path::new("/home"), identity).unwrap()
}

fn machine(disk: &SimDisk) -> StateMachine {
    let data_dir = data_dir(disk);
    let log = RaftLogStore::open(&data_dir, LogOptions::default(), Driver::Inline).unwrap();
    let (snapshots, _) = SnapshotStore::open(&data_dir, log.bounds()).unwrap();
    let store = Arc::new(FileBundleStore::open(&data_dir, NO_RESERVE).unwrap());
    let inline = InlineBundleWriter::new(Env::system(), store, Arc::new(MemoryLedger::new()));
    StateMachine::new(Env::system(), snapshots, data_dir, Level::NEWEST, inline, log)
}

fn held_after_a_power_cut(disk: &SimDisk, id: BundleId) -> bool {
    disk.crash(CrashLoss::Unsynced);
    let store = FileBundleStore::open(&data_dir(disk), NO_RESERVE).unwrap();
    store.contains(&id).unwrap() && store.verify(&id).is_ok()
}

fn bundle() -> (BundleId, Vec<u8>) {
    let bytes = vec![7; 3_000];
    (BundleId::of(&bytes), bytes)
}

fn commit(id: BundleId, carried: Vec<u8>) -> EntryBytes {
    let added = AddedBundle {
        id,
        bytes: carried.len() as u64,
        header: Vec::new(),
        signature: [0; 64],
        holders: Vec::new(),
        in_bucket: false,
        carried,
    };
    let content = ChangedContent {
        added: vec![added],
        dropped: std::iter::empty().collect(),
        manifest: id,
        key_bundle: id,
        wraps: id,
    };
    let commit = CommitBackup {
        origin: None,
        cluster: ClusterId::from_bytes([2; 16]),
        epoch: Epoch::new(1),
        lease: None,
        sequence: Sequence::new(1),
        parent_manifest: BundleId::ZERO,
        taken: LogTime::ZERO,
        content: CommitContent::Changed(content),
        source_statuses: Vec::new(),
        items: 0,
        logical_bytes: 0,
    };
    let command = Command::CommitBackup(Box::new(commit));
    let request = Request { session: None, digest: 0, time: LogTime::ZERO, sender: None, command };
    EntryBytes::new(codec::encode_request(&request))
}

#[tokio::test]
async fn invariant_b1_snapshot_syncs_inline_bundles_first() {
    for with_snapshot in [false, true] {
        let disk = SimDisk::new();
        let mut machine = machine(&disk);
        let (id, bytes) = bundle();
        drop(machine.skipped_entry_saver.put(vec![(id, bytes)], false).await.unwrap());
        machine.last_applied = Some(log_id(1, 1, 4));
        if with_snapshot {
            let mut builder = machine.get_snapshot_builder().await;
            builder.build_snapshot().await.unwrap();
        }
        drop(machine);
        // Without a snapshot, the log still has the bundle, so it is not synced.
        assert_eq!(held_after_a_power_cut(&disk, id), with_snapshot);
    }
}

#[tokio::test]
async fn invariant_b1_leader_snapshot_keeps_skipped_bundles() {
    let disk = SimDisk::new();
    let mut machine = machine(&disk);
    let (id, bytes) = bundle();
    let entry = |index, payload| Entry { log_id: log_id(1, 1, index), payload };
    let entries = [
        entry(0, EntryPayload::Blank),
        entry(1, EntryPayload::Normal(commit(id, bytes))),
        entry(2, EntryPayload::Blank),
    ];
    machine.skipped_entry_saver.log.blocking_append(entries).await.unwrap();
    drop(machine.skipped_entry_saver.save_bundles(1, log_id(2, 2, 9)).await.unwrap());
    drop(machine);
    assert!(held_after_a_power_cut(&disk, id));
}

/// A network in which every peer is unreachable.
struct UnreachableNetwork;

impl RaftNetworkFactory<C> for UnreachableNetwork {
    type Network = Self;

    async fn new_client(&mut self, _: u64, _: &Member) -> Self {
        Self
    }
}

fn unreachable_error() -> RPCError<C> {
    RPCError::Unreachable(Unreachable::new(&io::Error::other("nobody is there")))
}

impl RaftNetworkV2<C> for UnreachableNetwork {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<C>,
        _: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        Err(unreachable_error())
    }

    async fn vote(
        &mut self,
        _: VoteRequest<C>,
        _: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        Err(unreachable_error())
    }

    async fn full_snapshot(
        &mut self,
        _: Vote,
        _: SnapshotOf<C, SnapshotData>,
        _: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        Err(StreamingError::Unreachable(Unreachable::new(&io::Error::other("nobody is there"))))
    }
}

/// Returns a snapshot from the leader of term 2 that covers entry 1 and has a different entry 2.
fn conflicting_snapshot() -> (Vote, SnapshotMeta, SnapshotData) {
    let theirs = machine(&SimDisk::new());
    let meta = SnapshotMeta { last_log_id: Some(log_id(2, 2, 2)), ..SnapshotMeta::default() };
    let data = SnapshotData::write(&theirs.snapshots, &meta, &theirs.state).unwrap();
    (Vote { committed: true, ..Vote::new(2, 2) }, meta, data)
}

/// Returns a node that has a bundle only in its log, in entry 1 of 2.
async fn with_log(
    disk: &SimDisk,
) -> (openraft::Raft<C, StateMachine>, SkippedEntrySaver, BundleId) {
    let ours = machine(disk);
    let (id, bytes) = bundle();
    let entry = |index, payload| Entry { log_id: log_id(1, 1, index), payload };
    let entries = [
        entry(0, EntryPayload::Blank),
        entry(1, EntryPayload::Normal(commit(id, bytes))),
        entry(2, EntryPayload::Blank),
    ];
    let skipped_entry_saver = ours.skipped_entry_saver();
    let mut log = skipped_entry_saver.log.clone();
    log.blocking_append(entries).await.unwrap();
    let settings = Arc::new(openraft::Config { enable_elect: false, ..Default::default() });
    let raft =
        openraft::Raft::new(1, settings, UnreachableNetwork, log.clone(), ours).await.unwrap();
    (raft, skipped_entry_saver, id)
}

/// openraft deletes the conflicting entries before it installs the snapshot.
#[tokio::test]
async fn invariant_b1_conflicting_snapshot_loses_no_bundle() {
    let disk = SimDisk::new();
    let (raft, mut skipped_entry_saver, id) = with_log(&disk).await;
    let (vote, meta, data) = conflicting_snapshot();
    skipped_entry_saver.install(&raft, 0, vote, meta, data).await.unwrap().unwrap();
    assert_eq!(skipped_entry_saver.log.try_get_log_entries(..).await.unwrap(), []);
    raft.shutdown().await.unwrap();
    drop((raft, skipped_entry_saver));
    assert!(held_after_a_power_cut(&disk, id));
}

#[tokio::test]
async fn invariant_r3_failure_saving_skipped_bundles_stops_node() {
    let (raft, mut skipped_entry_saver, _) = with_log(&SimDisk::new()).await;
    let files = FileBundleStore::open(&data_dir(&SimDisk::new()), NO_RESERVE).unwrap();
    let store = Arc::new(FaultyBundleStore::new(Arc::new(files)));
    skipped_entry_saver.inline =
        InlineBundleWriter::new(Env::system(), store.clone(), Arc::new(MemoryLedger::new()));
    store.inject(BundleFault::Error(BundleOperation::Finish));
    let (vote, meta, data) = conflicting_snapshot();
    assert!(skipped_entry_saver.install(&raft, 0, vote, meta, data).await.is_err());
    assert!(raft.metrics().borrow_watched().running_state.is_err());
    assert_eq!(skipped_entry_saver.log.try_get_log_entries(..).await.unwrap().len(), 3);
}

#[test]
fn invariant_r3_failed_sync_leaves_bundles_unsynced() {
    for is_synced in [false, true] {
        let disk = SimDisk::new();
        let files = FileBundleStore::open(&data_dir(&disk), NO_RESERVE).unwrap();
        let store = Arc::new(FaultyBundleStore::new(Arc::new(files)));
        let inline =
            InlineBundleWriter::new(Env::system(), store.clone(), Arc::new(MemoryLedger::new()));
        let (id, bytes) = bundle();
        let arriving = inline.put(&[(id, bytes.clone())]).unwrap();
        // A bundle written both by `apply` and for a snapshot stays protected until both guards are
        // dropped.
        drop(inline.put(&[(id, bytes)]).unwrap());
        assert_eq!(inline.unpublished(), [id].into());
        drop(arriving);
        assert!(inline.unpublished().is_empty());
        store.inject(BundleFault::Error(BundleOperation::Finish));
        // Unrelated bundles trigger no sync, so nothing fails.
        inline.sync_for(&[BundleId::ZERO]).unwrap();
        inline.sync_for(&[id]).unwrap_err();
        if is_synced {
            inline.sync_for(&[id]).unwrap();
            // No sync happens when nothing is unsynced.
            store.inject(BundleFault::Error(BundleOperation::Finish));
            inline.sync().unwrap();
        }
        drop((inline, store));
        assert_eq!(held_after_a_power_cut(&disk, id), is_synced);
    }
}

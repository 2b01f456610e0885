//! Crash tests for snapshot files, with power cuts and dropped syncs. A published snapshot stays
//! intact and remains the newest until the next one is published.

use std::io::ErrorKind;

use storage::raft::log_store::LogBounds;
use storage::raft::types::{SnapshotMeta, log_id};
use storage::snapshots::{SnapshotError, SnapshotStore, StoredSnapshot};
use storage_testing::disk::{CrashLoss, DiskOperation, SimDisk};

use crate::crash::{
    Scenario, SyncRequirement, assert_every_sync_is_required, crash_at_every_operation,
};
use crate::fixtures::data_dir;

/// Publishes several snapshots, and kills the process during one of them.
pub(crate) struct SnapshotScenario(KillPoint);

pub(crate) fn snapshot_scenario() -> SnapshotScenario {
    SnapshotScenario(KillPoint::BeforeSync)
}

/// The point between the rename and the directory sync at which the process is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KillPoint {
    /// Before the directory sync.
    BeforeSync,
    /// After the directory sync failed, so that the kernel will not persist the name, and before
    /// the file is removed. The same sync fails at the next startup.
    AfterFailedSync,
}

#[derive(Default)]
pub(crate) struct AcknowledgedSnapshots {
    /// Last index of the newest published snapshot. `maybe` is that of the one being published.
    newest: Option<u64>,
    maybe: Option<u64>,
}

pub(crate) fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta { last_log_id: Some(log_id(1, 1, index)), ..SnapshotMeta::default() }
}

pub(crate) fn content(index: u64) -> Vec<u8> {
    (0..700 + index as usize).map(|i| (i as u64 * index) as u8).collect()
}

pub(crate) fn build(store: &SnapshotStore, index: u64) -> Result<StoredSnapshot, SnapshotError> {
    let mut writer = store.writer(&meta(index))?;
    for piece in content(index).chunks(100) {
        writer.write(piece)?;
    }
    writer.finish(None)
}

/// Returns the bounds of a log that is purged up to `index`, as it is right after publishing.
pub(crate) fn purged(index: Option<u64>) -> LogBounds {
    let id = index.map(|index| log_id(1, 1, index));
    LogBounds { purged: id, last: id }
}

impl Scenario for SnapshotScenario {
    type Acknowledged = AcknowledgedSnapshots;

    fn run(&self, disk: &SimDisk, acknowledged: &mut AcknowledgedSnapshots) -> Result<(), String> {
        let mut dir = data_dir(disk).map_err(|e| e.to_string())?;
        disk.label("open");
        let mut store = SnapshotStore::open(&dir, purged(None)).map_err(|e| e.to_string())?.0;
        disk.label("work");
        for index in [10, 20, 30, 40, 50] {
            acknowledged.maybe = Some(index);
            let is_killed = index == 40;
            if is_killed {
                disk.label("killed");
                match self.0 {
                    KillPoint::BeforeSync => {
                        disk.kill_at(DiskOperation::SyncDir, "/home/snapshots")
                    }
                    KillPoint::AfterFailedSync => {
                        disk.fail_path(
                            DiskOperation::SyncDir,
                            "/home/snapshots",
                            ErrorKind::Other,
                            1,
                        );
                        disk.kill_at(DiskOperation::Remove, "/home/snapshots");
                    }
                }
            }
            let built = build(&store, index).map_err(|e| e.to_string())?;
            let published = store.publish(&built);
            if is_killed && published.is_err() {
                // The process was killed after the rename. The next one sees the file and purges
                // the log.
                drop((built, store, dir));
                disk.crash(CrashLoss::Nothing);
                if self.0 == KillPoint::AfterFailedSync {
                    disk.fail_path(DiskOperation::SyncDir, "/home/snapshots", ErrorKind::Other, 1);
                    let dir = data_dir(disk).map_err(|e| e.to_string())?;
                    if SnapshotStore::open(&dir, purged(acknowledged.newest)).is_ok() {
                        return Err("opened although a sync failed".to_owned());
                    }
                    drop(dir);
                    disk.crash(CrashLoss::Nothing);
                }
                dir = data_dir(disk).map_err(|e| e.to_string())?;
                disk.label("open");
                store = SnapshotStore::open(&dir, purged(acknowledged.newest))
                    .map_err(|e| e.to_string())?
                    .0;
                disk.label("work");
                acknowledged.newest = store.newest().and_then(|s| s.last_index());
            } else {
                published.map_err(|e| e.to_string())?;
                acknowledged.newest = Some(index);
            }
            acknowledged.maybe = None;
        }
        Ok(())
    }

    fn check(&self, disk: &SimDisk, acknowledged: &AcknowledgedSnapshots) -> Result<(), String> {
        let dir = data_dir(disk).map_err(|e| e.to_string())?;
        let (store, damaged) =
            SnapshotStore::open(&dir, purged(acknowledged.newest)).map_err(|e| e.to_string())?;
        if !damaged.is_empty() {
            return Err(format!("a half-written file got a name: {damaged:?}"));
        }
        let newest = store.newest();
        let index = newest.as_ref().and_then(StoredSnapshot::last_index);
        if index != acknowledged.newest && (index.is_none() || index != acknowledged.maybe) {
            return Err(format!("expected {:?}, found {index:?}", acknowledged.newest));
        }
        if let (Some(newest), Some(index)) = (newest, index) {
            let found = newest.read(0, usize::MAX).map_err(|e| e.to_string())?;
            if found != content(index) {
                return Err(format!("the content of {index} is another"));
            }
        }
        Ok(())
    }
}

#[test]
fn snapshots_survive_a_power_cut_at_every_operation() {
    crash_at_every_operation(&SnapshotScenario(KillPoint::BeforeSync));
}

#[test]
fn snapshots_are_renamed_again_after_failed_sync() {
    // The next startup continues from the file whose name could not be synced.
    let (disk, story) = (SimDisk::new(), SnapshotScenario(KillPoint::AfterFailedSync));
    story.run(&disk, &mut AcknowledgedSnapshots::default()).unwrap();
    assert!(
        disk.files()
            .iter()
            .any(|path| path.to_string_lossy().contains(&format!("{:016x}.snap", 40)))
    );
    crash_at_every_operation(&story);
}

#[test]
fn snapshots_every_sync_is_required() {
    assert_every_sync_is_required(&SnapshotScenario(KillPoint::BeforeSync), |sync, _| {
        match sync.during {
            _ if !sync.path.starts_with("/home/snapshots") => {
                SyncRequirement::Excused("the home's and the log's, which have suites of their own")
            }
            "open" => SyncRequirement::Once("the directory at open"),
            _ => SyncRequirement::Always,
        }
    });
}

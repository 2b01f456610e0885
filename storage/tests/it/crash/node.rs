//! Crash tests for the log and snapshots together, as a coordinator uses them. The log is purged
//! after a snapshot, and a snapshot from the leader replaces missing entries. After any power cut,
//! the two still hold all acknowledged state.

use std::sync::Arc;

use openraft::storage::RaftLogStorage;
use proto_types::LogTime;
use storage::data_dir::DataDir;
use storage::disk::ReservedDisk;
use storage::raft::log_marks::{AcknowledgedMark, read_marks, write_marks};
use storage::raft::log_store::RaftLogStore;
use storage::raft::types::log_id;
use storage::snapshots::{SnapshotStore, StoredSnapshot};
use storage::space::{SpaceSample, read_samples, write_samples};
use storage_testing::disk::SimDisk;

use crate::crash::snapshots::build;
use crate::crash::{Scenario, crash_at_every_operation};
use crate::fixtures::{LogModel, append, content_of, data_dir, open_log, wait};

pub(crate) struct NodeScenario;

/// Index of the last acknowledged entry, in the log or in a snapshot.
#[derive(Default)]
pub(crate) struct AcknowledgedIndex(Option<u64>);

fn error_text(error: &dyn std::error::Error) -> String {
    error.to_string()
}

fn open(disk: &SimDisk) -> Result<(DataDir, RaftLogStore, SnapshotStore), String> {
    let dir = data_dir(disk).map_err(|e| error_text(&e))?;
    let log = open_log(&dir).map_err(|e| error_text(&e))?;
    let (snapshots, damaged) =
        SnapshotStore::open(&dir, log.bounds()).map_err(|e| error_text(&e))?;
    if damaged.is_empty() {
        Ok((dir, log, snapshots))
    } else {
        Err(format!("a half-written snapshot got a name: {damaged:?}"))
    }
}

fn append_range(
    log: &mut RaftLogStore,
    from: u64,
    to: u64,
    acknowledged: &mut AcknowledgedIndex,
) -> Result<(), String> {
    for index in from..=to {
        let entry = (log_id(1, 1, index), vec![index as u8; 60]);
        wait(append(log, &[entry])).map_err(|e| error_text(&e))?;
        acknowledged.0 = Some(index);
    }
    Ok(())
}

fn snapshot_and_purge(
    log: &mut RaftLogStore,
    snapshots: &SnapshotStore,
    index: u64,
) -> Result<(), String> {
    let built = build(snapshots, index).map_err(|e| error_text(&e))?;
    snapshots.publish(&built).map_err(|e| error_text(&e))?;
    wait(log.purge(log_id(1, 1, index))).map_err(|e| error_text(&e))
}

/// Writes the disk space reserve, free space samples and peer acknowledgment marks. A power cut may
/// lose any of them.
fn write_auxiliary_files(disk: &SimDisk, dir: &DataDir) -> std::io::Result<()> {
    let room = ReservedDisk::new(Arc::new(disk.clone()), dir.path(), 64);
    room.replenish(0)?;
    if !room.release_one() {
        return Err(std::io::Error::other("nothing was held"));
    }
    let at = LogTime::from_millis(1);
    let sample = SpaceSample { at, free_bytes: 9, free_files: None };
    write_samples(&room, dir.path(), &[sample])?;
    write_marks(
        &room,
        dir.path(),
        &[(proto_types::NodeId::new(2), AcknowledgedMark::default())].into(),
    )?;
    read_marks(&room, dir.path())?;
    read_samples(&room, dir.path()).map(drop)
}

impl Scenario for NodeScenario {
    type Acknowledged = AcknowledgedIndex;

    fn run(&self, disk: &SimDisk, acknowledged: &mut AcknowledgedIndex) -> Result<(), String> {
        let (dir, mut log, snapshots) = open(disk)?;
        write_auxiliary_files(disk, &dir).map_err(|e| error_text(&e))?;
        append_range(&mut log, 0, 5, acknowledged)?;
        snapshot_and_purge(&mut log, &snapshots, 3)?;
        append_range(&mut log, 6, 9, acknowledged)?;
        snapshot_and_purge(&mut log, &snapshots, 9)?;
        drop((dir, log, snapshots));
        let (_dir, mut log, snapshots) = open(disk)?;
        // After a long outage, the leader has purged the next entries and sends a snapshot.
        snapshot_and_purge(&mut log, &snapshots, 40)?;
        acknowledged.0 = Some(40);
        append_range(&mut log, 41, 44, acknowledged)
    }

    fn check(&self, disk: &SimDisk, acknowledged: &AcknowledgedIndex) -> Result<(), String> {
        let (_dir, log, snapshots) = open(disk)?;
        let covered = snapshots.newest().as_ref().and_then(StoredSnapshot::last_index);
        let LogModel { entries, .. } = content_of(&log).map_err(|e| error_text(&e))?;
        let next = covered.map_or(0, |index| index + 1);
        if entries.first().is_some_and(|(id, _)| id.index > next) {
            return Err(format!("a gap between the snapshot of {covered:?} and {entries:?}"));
        }
        for (id, bytes) in &entries {
            if *bytes != vec![id.index as u8; 60] {
                return Err(format!("entry {} is another", id.index));
            }
        }
        let reaches = covered.max(entries.last().map(|(id, _)| id.index));
        if reaches < acknowledged.0 {
            return Err(format!("{:?} was acknowledged, and {reaches:?} is there", acknowledged.0));
        }
        Ok(())
    }
}

#[test]
fn invariant_r2_snapshot_and_log_survive_power_cuts() {
    crash_at_every_operation(&NodeScenario);
}

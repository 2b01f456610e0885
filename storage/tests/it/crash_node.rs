//! Crash tests for the log and snapshots together, as a coordinator uses them. The log is purged
//! after a snapshot, and a snapshot from the leader replaces missing entries. After any power cut,
//! the two still hold all acknowledged state.

use std::sync::Arc;

use openraft::storage::RaftLogStorage;
use proto_types::LogTime;
use storage::acknowledged::{Mark, read_marks, write_marks};
use storage::disk::ReservedDisk;
use storage::disk::sim::SimDisk;
use storage::home::DataDir;
use storage::raft_log::RaftLogStore;
use storage::raft_types::log_id;
use storage::snapshots::{SnapshotStore, StoredSnapshot};
use storage::space::{SpaceSample, read_samples, write_samples};

use crate::crash::{Scenario, at_every_operation};
use crate::crash_snapshots::build;
use crate::world::{Content, append, content_of, home, open_log, wait};

pub(crate) struct NodeStory;

/// Index of the last acknowledged entry, in the log or in a snapshot.
#[derive(Default)]
pub(crate) struct Acknowledged(Option<u64>);

fn words(error: &dyn std::error::Error) -> String {
    error.to_string()
}

fn open(disk: &SimDisk) -> Result<(DataDir, RaftLogStore, SnapshotStore), String> {
    let dir = home(disk).map_err(|e| words(&e))?;
    let log = open_log(&dir).map_err(|e| words(&e))?;
    let (snapshots, damaged) = SnapshotStore::open(&dir, log.bounds()).map_err(|e| words(&e))?;
    if damaged.is_empty() {
        Ok((dir, log, snapshots))
    } else {
        Err(format!("a half-written snapshot got a name: {damaged:?}"))
    }
}

fn grow(log: &mut RaftLogStore, from: u64, to: u64, told: &mut Acknowledged) -> Result<(), String> {
    for index in from..=to {
        let entry = (log_id(1, 1, index), vec![index as u8; 60]);
        wait(append(log, &[entry])).map_err(|e| words(&e))?;
        told.0 = Some(index);
    }
    Ok(())
}

fn cover(log: &mut RaftLogStore, snapshots: &SnapshotStore, index: u64) -> Result<(), String> {
    let built = build(snapshots, index).map_err(|e| words(&e))?;
    snapshots.publish(&built).map_err(|e| words(&e))?;
    wait(log.purge(log_id(1, 1, index))).map_err(|e| words(&e))
}

/// Writes the disk space reserve, free space samples and peer acknowledgment marks. A power cut may
/// lose any of them.
fn keep_room(disk: &SimDisk, dir: &DataDir) -> std::io::Result<()> {
    let room = ReservedDisk::new(Arc::new(disk.clone()), dir.path(), 64);
    room.hold(0)?;
    if !room.give() {
        return Err(std::io::Error::other("nothing was held"));
    }
    let at = LogTime::from_millis(1);
    let sample = SpaceSample { at, free_bytes: 9, free_files: None };
    write_samples(&room, dir.path(), &[sample])?;
    write_marks(&room, dir.path(), &[(proto_types::NodeId::new(2), Mark::default())].into())?;
    read_marks(&room, dir.path())?;
    read_samples(&room, dir.path()).map(drop)
}

impl Scenario for NodeStory {
    type Acknowledged = Acknowledged;

    fn run(&self, disk: &SimDisk, told: &mut Acknowledged) -> Result<(), String> {
        let (dir, mut log, snapshots) = open(disk)?;
        keep_room(disk, &dir).map_err(|e| words(&e))?;
        grow(&mut log, 0, 5, told)?;
        cover(&mut log, &snapshots, 3)?;
        grow(&mut log, 6, 9, told)?;
        cover(&mut log, &snapshots, 9)?;
        drop((dir, log, snapshots));
        let (_dir, mut log, snapshots) = open(disk)?;
        // After a long outage, the leader has purged the next entries and sends a snapshot.
        cover(&mut log, &snapshots, 40)?;
        told.0 = Some(40);
        grow(&mut log, 41, 44, told)
    }

    fn check(&self, disk: &SimDisk, told: &Acknowledged) -> Result<(), String> {
        let (_dir, log, snapshots) = open(disk)?;
        let covered = snapshots.newest().as_ref().and_then(StoredSnapshot::last_index);
        let Content { entries, .. } = content_of(&log).map_err(|e| words(&e))?;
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
        if reaches < told.0 {
            return Err(format!("{:?} was acknowledged, and {reaches:?} is there", told.0));
        }
        Ok(())
    }
}

#[test]
fn invariant_r2_snapshot_and_log_make_the_whole_state_after_a_power_cut_at_every_operation() {
    at_every_operation(&NodeStory);
}

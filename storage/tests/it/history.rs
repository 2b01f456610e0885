//! Tests that committed Raft log entries are never truncated, and that the files that record a log
//! summary (`HISTORY`) and a divergence from the leader (`DIVERGED`) survive power cuts.

use std::path::Path;

use openraft::storage::RaftLogStorage;
use storage::raft::history::{
    clear_divergence, mark_diverged, read_divergence, read_summary, write_summary,
};
use storage::raft::types::log_id;
use storage_testing::disk::SimDisk;

use crate::crash::{Scenario, crash_at_every_operation};
use crate::fixtures::{LogModel, LogStep, data_dir, open_log, wait};

#[test]
fn invariant_r5_committed_entries_are_never_truncated() {
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    let mut log = open_log(&dir).unwrap();
    LogStep::Append(1, 5, 10).perform(&mut log, &LogModel::default()).unwrap();
    let last = log.bounds().last.unwrap();
    let id = |back| log_id(1, last.leader_id.node_id, last.index - back);
    wait(log.save_committed(Some(id(2)))).unwrap();
    wait(log.close()).unwrap();
    drop(log);

    let mut log = open_log(&dir).unwrap();
    for kept in [None, Some(id(3))] {
        wait(log.truncate_after(kept)).unwrap_err();
        assert_eq!(log.bounds().last, Some(last));
    }
    wait(log.truncate_after(Some(id(2)))).unwrap();
    assert_eq!(log.bounds().last, Some(id(2)));
}

#[test]
fn damaged_history_summary_is_ignored() {
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    write_summary(&dir, b"summary").unwrap();
    disk.flip_bit(Path::new("/home/HISTORY"), 3, 1).unwrap();
    assert_eq!(read_summary(&dir).unwrap(), None);
}

pub(crate) struct HistoryScenario;

/// The acknowledged content of the files. A field is `None` before its first write, and
/// `is_diverged` also while it is being cleared.
#[derive(Default)]
pub(crate) struct AcknowledgedHistory {
    summary_version: Option<u8>,
    is_diverged: Option<bool>,
}

impl Scenario for HistoryScenario {
    type Acknowledged = AcknowledgedHistory;

    fn run(&self, disk: &SimDisk, acknowledged: &mut AcknowledgedHistory) -> Result<(), String> {
        let dir = data_dir(disk).map_err(|e| e.to_string())?;
        for version in [1, 2] {
            write_summary(&dir, &[version; 200]).map_err(|e| e.to_string())?;
            acknowledged.summary_version = Some(version);
        }
        mark_diverged(&dir, "reason").map_err(|e| e.to_string())?;
        acknowledged.is_diverged = Some(true);
        write_summary(&dir, &[3; 200]).map_err(|e| e.to_string())?;
        acknowledged.is_diverged = None;
        clear_divergence(&dir).map_err(|e| e.to_string())?;
        acknowledged.is_diverged = Some(false);
        Ok(())
    }

    fn check(&self, disk: &SimDisk, acknowledged: &AcknowledgedHistory) -> Result<(), String> {
        let dir = data_dir(disk).map_err(|e| e.to_string())?;
        let version = read_summary(&dir).map_err(|e| e.to_string())?.map(|bytes| bytes[0]);
        let is_diverged = read_divergence(&dir).map_err(|e| e.to_string())?.is_some();
        let is_kept = version >= acknowledged.summary_version
            && acknowledged.is_diverged.is_none_or(|expected| expected == is_diverged);
        is_kept.then_some(()).ok_or(format!("summary {version:?}, diverged {is_diverged}"))
    }
}

#[test]
fn invariant_r5_history_files_survive_power_cuts() {
    crash_at_every_operation(&HistoryScenario);
}

//! Crash tests for creating and opening the data directory, with power cuts and dropped syncs.

use proto_types::{Code, Level};
use storage::data_dir::DataDir;
use storage_testing::disk::{CrashLoss, SimDisk};

use crate::crash::{
    Scenario, SyncRequirement, assert_every_sync_is_required, crash_at_every_operation,
};
use crate::fixtures::{
    DATA_DIR, LogStep, as_dyn_disk, data_dir, data_dir_path, identity, open_log, reopen,
};

/// One process creates the directory. The next opens it and immediately acknowledges a vote.
pub(crate) struct DataDirScenario;

#[derive(Default)]
pub(crate) struct AcknowledgedDataDir {
    is_made: bool,
    has_voted: bool,
}

impl Scenario for DataDirScenario {
    type Acknowledged = AcknowledgedDataDir;

    fn run(&self, disk: &SimDisk, acknowledged: &mut AcknowledgedDataDir) -> Result<(), String> {
        let made = DataDir::create(as_dyn_disk(disk), data_dir_path(), identity());
        acknowledged.is_made = made.is_ok();
        drop(made.map_err(|e| e.to_string())?);
        disk.crash(CrashLoss::Nothing);
        let dir = data_dir(disk).map_err(|e| e.to_string())?;
        let mut log = open_log(&dir).map_err(|e| e.to_string())?;
        LogStep::Vote(1).perform(&mut log, &Default::default())?;
        acknowledged.has_voted = true;
        Ok(())
    }

    fn check(&self, disk: &SimDisk, acknowledged: &AcknowledgedDataDir) -> Result<(), String> {
        let exists = DataDir::is_initialized(disk, data_dir_path()).map_err(|e| e.to_string())?;
        if acknowledged.is_made && !exists {
            return Err(format!("{DATA_DIR} is gone"));
        }
        let found = reopen(disk)?;
        if acknowledged.has_voted && found.vote.is_none() {
            return Err("the vote is gone".to_owned());
        }
        Ok(())
    }
}

/// Classifies the syncs made while creating a data directory. In order, they are: `/`, the `HOME`
/// file, `/home`, `/home` with its subdirectories, three for the log, the `HOME` file, and `/home`.
/// Each open then syncs `/home` once.
pub(crate) fn data_dir_sync_requirement(number: usize) -> SyncRequirement {
    match number {
        0 | 1 | 7 | 8 => SyncRequirement::Always,
        2 | 3 => SyncRequirement::Excused(
            "keeps a file system from persisting names in another order: HOME `initialising`, the \
             parts, HOME `ready`; the simulated one persists a directory's names together",
        ),
        _ => SyncRequirement::Excused(
            "matters after a kill while the home is made: \
             data_dir_kill_before_last_sync_keeps_later_votes",
        ),
    }
}

#[test]
fn data_dir_survives_a_power_cut_at_every_operation() {
    crash_at_every_operation(&DataDirScenario);
}

#[test]
fn data_dir_every_sync_is_required() {
    assert_every_sync_is_required(&DataDirScenario, |sync, number| {
        if sync.path.starts_with("/home/log") {
            return SyncRequirement::Excused("the log has a suite of its own");
        }
        data_dir_sync_requirement(number)
    });
}

/// A level 2 build raises the feature level. After any crash, that build can reopen the directory.
/// A level 1 build can open it only if the level is still 1, and never after the raise was
/// acknowledged.
pub(crate) struct RaiseLevelScenario;

impl Scenario for RaiseLevelScenario {
    type Acknowledged = bool;

    fn run(&self, disk: &SimDisk, raised: &mut bool) -> Result<(), String> {
        let dir = data_dir(disk).map_err(|e| e.to_string())?;
        dir.raise_level(Level::new(2)).map_err(|e| e.to_string())?;
        *raised = true;
        Ok(())
    }

    fn check(&self, disk: &SimDisk, raised: &bool) -> Result<(), String> {
        let older = DataDir::open_or_create_at(
            as_dyn_disk(disk),
            data_dir_path(),
            identity(),
            Level::new(1),
        );
        let level = check_level(older.map(|dir| dir.level()), disk)?;
        if *raised && level != Level::new(2) {
            return Err(format!("the level fell back to {level}"));
        }
        Ok(())
    }
}

/// Returns the level that the newer build sees, after checking that the older build respected it.
fn check_level(
    older: Result<Level, storage::data_dir::DataDirError>,
    disk: &SimDisk,
) -> Result<Level, String> {
    let level = data_dir(disk).map_err(|e| e.to_string())?.level();
    match older {
        Ok(_) if level == Level::new(1) => Ok(level),
        Err(error) if level == Level::new(2) && error.code() == Code::UnsupportedVersion => {
            Ok(level)
        }
        other => Err(format!("level {level}, and an older program: {other:?}")),
    }
}

#[test]
fn data_dir_raised_level_survives_any_power_cut() {
    crash_at_every_operation(&RaiseLevelScenario);
}

#[test]
fn data_dir_kill_before_last_sync_keeps_later_votes() {
    // Count the operations needed to create the directory, then kill the process before the last
    // one: the directory sync that makes `ready` durable. The next process still sees `ready`.
    let measured = SimDisk::new();
    drop(data_dir(&measured).unwrap());
    let last = measured.operations();

    let disk = SimDisk::new();
    disk.fail_from(last);
    DataDir::create(as_dyn_disk(&disk), data_dir_path(), identity()).unwrap_err();
    disk.crash(CrashLoss::Nothing);
    assert!(DataDir::is_initialized(&disk, data_dir_path()).unwrap(), "`ready` is visible");

    let dir = data_dir(&disk).unwrap();
    let mut log = open_log(&dir).unwrap();
    LogStep::Vote(5).perform(&mut log, &Default::default()).unwrap();
    drop((log, dir));
    disk.crash(CrashLoss::Unsynced);
    assert_eq!(reopen(&disk).unwrap().vote.unwrap().leader_id.term, 5);
}

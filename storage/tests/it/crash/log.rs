//! Crash tests for the Raft log. Acknowledged records survive any power cut, and dropping any sync
//! of the log or marker is detected.

use std::path::Path;

use storage::data_dir::DataDir;
use storage::disk::Disk;
use storage::raft::log_store::RaftLogStore;
use storage_testing::disk::{CrashLoss, DiskOperation, SimDisk};

use crate::crash::data_dir::data_dir_sync_requirement;
use crate::crash::{
    Scenario, SyncRequirement, assert_every_sync_is_required, crash_at_every_operation,
};
use crate::fixtures::{
    LogModel, LogStep, SyncFailure, content_of, data_dir, data_dir_path, open_log, reopen, segments,
};

/// Votes, appends, truncations and purges across several segments, with restarts. Processes are
/// killed at the two points where data is visible but not yet durable.
const LOG_STEPS: &[LogStep] = &[
    LogStep::Vote(1),
    LogStep::Append(1, 2, 20),
    LogStep::Append(1, 1, 200),
    LogStep::Settle,
    LogStep::Append(1, 3, 30),
    LogStep::Vote(2),
    LogStep::TruncateFrom(4),
    LogStep::Append(2, 2, 60),
    LogStep::Reopen,
    LogStep::Append(2, 1, 100),
    LogStep::KillBeforeSync(2),
    LogStep::Append(2, 1, 150),
    LogStep::PurgeTo(4),
    LogStep::Append(2, 1, 300),
    LogStep::Settle,
    LogStep::Append(2, 1, 250),
    LogStep::KillBeforeDirSync(2),
    LogStep::Append(2, 1, 20),
    LogStep::PurgeTo(9),
    LogStep::Append(3, 2, 300),
    LogStep::Append(3, 1, 300),
    LogStep::KillBeforeSync(3),
    LogStep::Append(3, 1, 20),
    // An atomic batch of a vote and entries at a segment boundary.
    LogStep::Whole(4, 3),
    LogStep::Append(4, 1, 20),
    // In the middle of a segment, only the marker written at the next startup records that this
    // must exist.
    LogStep::KillBeforeSync(4),
];

/// Fails each kind of sync once while there is data to lose: a segment's tail, a segment's name, a
/// vote, and the marker's record of the first segment.
const FAILING_SYNC_STEPS: &[LogStep] = &[
    LogStep::Vote(1),
    LogStep::Append(1, 2, 20),
    LogStep::FailSync(SyncFailure::Append(1)),
    LogStep::Append(1, 1, 30),
    LogStep::FailSync(SyncFailure::Vote(2)),
    LogStep::FailSync(SyncFailure::VoteMarker(3)),
    LogStep::Append(3, 1, 250),
    LogStep::FailSync(SyncFailure::Directory(3)),
    LogStep::Append(3, 1, 300),
    LogStep::FailSync(SyncFailure::Append(3)),
    LogStep::Append(3, 2, 200),
    LogStep::Append(3, 1, 20),
    LogStep::FailSync(SyncFailure::PurgeMarker(6)),
    LogStep::Append(4, 1, 40),
    LogStep::Settle,
    LogStep::FailSync(SyncFailure::Append(4)),
];

/// A scenario made of log steps.
pub(crate) struct LogScenario(Vec<LogStep>);

pub(crate) fn log_scenario() -> LogScenario {
    LogScenario(LOG_STEPS.to_vec())
}

#[derive(Default)]
pub(crate) struct AcknowledgedLog {
    /// Whether the data directory was ever fully created.
    is_made: bool,
    content: LogModel,
    /// The content if the step in progress completes.
    maybe: Option<LogModel>,
    /// Whether the marker is up to date, in which case any loss must be detected.
    is_settled: bool,
    /// Number of steps in which a failed sync terminated the process.
    failed_syncs: usize,
}

impl Scenario for LogScenario {
    type Acknowledged = AcknowledgedLog;

    fn run(&self, disk: &SimDisk, acknowledged: &mut AcknowledgedLog) -> Result<(), String> {
        let (mut dir, mut log) = open(disk, &mut acknowledged.is_made)?;
        acknowledged.is_settled = true;
        for step in &self.0 {
            let before = acknowledged.content.clone();
            acknowledged.maybe = Some(step.after(&before));
            match step {
                LogStep::KillBeforeSync(_) => disk.kill_at(DiskOperation::SyncFile, ".wal"),
                LogStep::KillBeforeDirSync(_) => disk.kill_at(DiskOperation::SyncDir, "/home/log"),
                LogStep::FailSync(failing) => {
                    let (operation, path) = failing.fault();
                    disk.fail_path(operation, path, std::io::ErrorKind::Other, 1);
                }
                _ => {}
            }
            let is_ended = matches!(
                step,
                LogStep::KillBeforeSync(_) | LogStep::KillBeforeDirSync(_) | LogStep::FailSync(_)
            );
            if is_ended {
                disk.label("killed");
            }
            let performed = step.perform(&mut log, &before);
            disk.clear_faults();
            let is_killed = is_ended && performed.is_err() && !is_power_cut(disk);
            if is_killed {
                drop(log);
                drop(dir);
                disk.crash(CrashLoss::Nothing);
                if matches!(step, LogStep::FailSync(_)) {
                    acknowledged.failed_syncs += 1;
                    fail_to_open(disk, acknowledged)?;
                }
                (dir, log) = open(disk, &mut acknowledged.is_made)?;
                // The node acts on the content that it sees now, so that content must persist.
                let found = content_of(&log).map_err(|e| e.to_string())?;
                if found != before && found != step.after(&before) {
                    return Err(format!("after {step:?}: {found:?}"));
                }
                acknowledged.content = found;
            } else {
                performed?;
                disk.label("work");
                acknowledged.content = step.after(&before);
            }
            acknowledged.maybe = None;
            acknowledged.is_settled = matches!(
                step,
                LogStep::Settle | LogStep::Reopen | LogStep::Vote(_) | LogStep::Whole(..)
            ) || is_killed;
            if matches!(step, LogStep::Reopen) {
                drop(log);
                drop(dir);
                (dir, log) = open(disk, &mut acknowledged.is_made)?;
            }
        }
        Ok(())
    }

    fn check(&self, disk: &SimDisk, acknowledged: &AcknowledgedLog) -> Result<(), String> {
        if acknowledged.is_made
            && let Some(last) = segments(disk).last()
        {
            let without = disk.fork();
            without.remove(last).map_err(|e| e.to_string())?;
            refuses_or_keeps(&without, acknowledged, "without its last segment")?;
            if acknowledged.is_settled {
                let flipped = disk.fork();
                flip_last_byte(&flipped, last)?;
                refuses_or_keeps(&flipped, acknowledged, "with its last byte flipped")?;
            }
        }
        if acknowledged.is_made && !DataDir::is_initialized(disk, data_dir_path()).unwrap_or(false)
        {
            return Err("the data directory is gone".to_owned());
        }
        let found = reopen(disk)?;
        if found != acknowledged.content && Some(&found) != acknowledged.maybe.as_ref() {
            return Err(format!("expected {:?}, found {found:?}", acknowledged.content));
        }
        // The log remains usable: a new append survives the next power cut.
        let dir = data_dir(disk).map_err(|e| e.to_string())?;
        let mut log = open_log(&dir).map_err(|e| e.to_string())?;
        let step = LogStep::Append(9, 1, 40);
        step.perform(&mut log, &found)?;
        drop((log, dir));
        disk.crash(CrashLoss::Unsynced);
        let again = reopen(disk)?;
        if again != step.after(&found) {
            return Err(format!(
                "after going on: expected {:?}, found {again:?}",
                step.after(&found)
            ));
        }
        Ok(())
    }
}

fn open(disk: &SimDisk, is_made: &mut bool) -> Result<(DataDir, RaftLogStore), String> {
    disk.label("home");
    let dir = data_dir(disk).map_err(|e| e.to_string())?;
    *is_made = true;
    disk.label("open");
    let log = open_log(&dir).map_err(|e| e.to_string())?;
    disk.label("work");
    Ok((dir, log))
}

/// Runs startups whose own syncs fail, if they get that far. Data that such a startup rewrote is
/// lost too, and the next startup must not trust it.
fn fail_to_open(disk: &SimDisk, acknowledged: &mut AcknowledgedLog) -> Result<(), String> {
    for path in [".wal", "MARKER"] {
        disk.fail_path(DiskOperation::SyncFile, path, std::io::ErrorKind::Other, 1);
        let opened = open(disk, &mut acknowledged.is_made);
        if let Err(problem) = opened
            && is_power_cut(disk)
        {
            return Err(problem);
        }
        disk.crash(CrashLoss::Nothing);
    }
    Ok(())
}

/// Returns whether the harness has cut the power, as opposed to only killing the process.
fn is_power_cut(disk: &SimDisk) -> bool {
    disk.exists(Path::new("/")).is_err_and(|error| error.to_string().contains("power cut"))
}

fn refuses_or_keeps(
    disk: &SimDisk,
    acknowledged: &AcknowledgedLog,
    how: &str,
) -> Result<(), String> {
    match reopen(disk) {
        Err(_) => Ok(()),
        Ok(found) if found == acknowledged.content => Ok(()),
        Ok(found) if Some(&found) == acknowledged.maybe.as_ref() => Ok(()),
        Ok(found) => Err(format!("{how} it opened in silence with {found:?}")),
    }
}

fn flip_last_byte(disk: &SimDisk, path: &Path) -> Result<(), String> {
    let content = disk.content(path).map_err(|e| e.to_string())?;
    // A frame ends with zero padding, so its last nonzero byte is always inside it.
    let last = content.iter().rposition(|b| *b != 0).unwrap_or(0);
    disk.flip_bit(path, last as u64, 0).map_err(|e| e.to_string())
}

#[test]
fn invariant_r2_log_survives_any_power_cut() {
    crash_at_every_operation(&LogScenario(LOG_STEPS.to_vec()));
}

#[test]
fn invariant_r2_data_is_rewritten_after_failed_sync() {
    // Every fault must fire, or the scenario tests nothing.
    let mut acknowledged = AcknowledgedLog::default();
    LogScenario(FAILING_SYNC_STEPS.to_vec()).run(&SimDisk::new(), &mut acknowledged).unwrap();
    let failing =
        FAILING_SYNC_STEPS.iter().filter(|step| matches!(step, LogStep::FailSync(_))).count();
    assert_eq!(acknowledged.failed_syncs, failing);
    crash_at_every_operation(&LogScenario(FAILING_SYNC_STEPS.to_vec()));
}

#[test]
fn invariant_r2_lost_tail_truncation_is_repeated() {
    let disk = SimDisk::new();
    let mut is_made = false;
    let (dir, mut log) = open(&disk, &mut is_made).unwrap();
    let first = LogStep::Append(1, 1, 20);
    first.perform(&mut log, &LogModel::default()).unwrap();
    let before = first.after(&LogModel::default());
    disk.kill_at(DiskOperation::SyncFile, ".wal");
    LogStep::Append(1, 1, 200).perform(&mut log, &before).unwrap_err();
    drop((log, dir));
    disk.crash(CrashLoss::TornLastWrite { kept_bytes: 200 });

    disk.fail_path(DiskOperation::SyncFile, ".wal", std::io::ErrorKind::Other, 1);
    assert!(open(&disk, &mut is_made).is_err());
    disk.crash(CrashLoss::Nothing);
    let (dir, mut log) = open(&disk, &mut is_made).unwrap();
    // This append rotates the segment, so any remains of the torn frame would follow the end frame.
    let second = LogStep::Append(1, 1, 500);
    second.perform(&mut log, &before).unwrap();
    drop((log, dir));
    disk.crash(CrashLoss::Unsynced);
    assert_eq!(reopen(&disk).unwrap(), second.after(&before));
}

#[test]
fn invariant_r2_every_log_sync_is_required() {
    assert_every_sync_is_required(&LogScenario(LOG_STEPS.to_vec()), |sync, number| {
        let name = sync.path.file_name().unwrap_or_default().to_string_lossy();
        match (sync.during, &*name) {
            ("home", _) if sync.path.starts_with("/home/log") => SyncRequirement::Always,
            ("home", _) => data_dir_sync_requirement(number),
            // Only after a kill does an open find data that is visible but not yet durable.
            ("open", "MARKER") => SyncRequirement::Once("the marker at open"),
            ("open", _) => SyncRequirement::Once("the last segment at open"),
            (_, "NEXT.tmp") => SyncRequirement::Excused(
                "zeros that nobody reads, synced so that the sync of the header has less to do",
            ),
            ("killed", _) => SyncRequirement::Excused("made up for by the open that follows"),
            // For the atomic batch at a segment boundary, the marker is synced again after the
            // frame, before the vote is acknowledged.
            ("work", "MARKER") if number == 105 => SyncRequirement::Excused(
                "nothing is acknowledged between this sync and the vote's own",
            ),
            _ => SyncRequirement::Always,
        }
    });
}

/// Builds a valid sequence of steps from random choices.
fn random_steps(choices: &[(u8, u16)]) -> Vec<LogStep> {
    let mut content = LogModel::default();
    let mut steps = Vec::new();
    for (kind, number) in choices {
        let first = content.entries.first().map_or(0, |(id, _)| id.index);
        let count = content.entries.len() as u64;
        let inside = first + u64::from(*number) % count.max(1);
        let term = steps.len() as u64 + 1;
        // `Whole` commits entries, and the log refuses to truncate those.
        let has_committed = steps.iter().any(|step| matches!(step, LogStep::Whole(..)));
        let step = match kind % 15 {
            0 => LogStep::Vote(term),
            1 if count > 0 && !has_committed => LogStep::TruncateFrom(inside),
            2 if count > 0 => LogStep::PurgeTo(inside),
            3 => LogStep::Settle,
            4 => LogStep::Reopen,
            5 => LogStep::KillBeforeSync(term),
            6 => LogStep::KillBeforeDirSync(term),
            7 => LogStep::FailSync(SyncFailure::Append(term)),
            8 => LogStep::FailSync(SyncFailure::Directory(term)),
            9 => LogStep::FailSync(SyncFailure::Vote(term)),
            10 => LogStep::FailSync(SyncFailure::VoteMarker(term)),
            11 if count > 0 => LogStep::FailSync(SyncFailure::PurgeMarker(inside)),
            12 => LogStep::Whole(term, u64::from(number % 4) + 1),
            _ => LogStep::Append(term, u64::from(number % 4) + 1, usize::from(number % 300)),
        };
        content = step.after(&content);
        steps.push(step);
    }
    steps
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig { cases: 300, ..Default::default() })]

    #[test]
    fn invariant_r2_random_log_history_survives_power_cut(
        choices in proptest::collection::vec(proptest::prelude::any::<(u8, u16)>(), 1..40),
        cut_at in 1..400_u64,
        loss in 0..crate::crash::LOSSES.len(),
    ) {
        let scenario = LogScenario(random_steps(&choices));
        let result = crate::crash::cut(&scenario, cut_at, crate::crash::LOSSES[loss], None);
        proptest::prop_assert!(result.is_ok(), "{:?}: {result:?}", scenario.0);
    }
}

//! One round of the coordinator snapshot consistency test: saves a snapshot, injects a fault during
//! the save, and checks the result.

use std::fmt;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use coordinator::snapshot_file;
use proto::identity::Role;
use proto::v1;
use proto_types::{ClusterId, Sequence};
use tokio::process::Child;

use super::check::{Canary, SaveInterval, SnapshotCanaries, check};
use super::plan::{CanaryFault, CanaryRoundPlan};
use super::truncate_violations;
use super::writers::CanaryWriters;
use crate::cli::Cli;
use crate::fleet::{Fleet, NODES};
use crate::protocol::client::GrpcResultExt;
use crate::wait::until_true;

/// Long enough for eight attempts through new leaders.
const SAVE_DEADLINE: Duration = Duration::from_secs(180);

/// Environment of a round.
pub(super) struct CanaryRoundSetup {
    /// Directory for the snapshot files.
    pub(super) directory: PathBuf,
    /// Bytes of encrypted data stored on the coordinators.
    pub(super) filler: usize,
}

/// Outcome of a round.
pub(super) struct CanaryRoundOutcome {
    /// Exit code of `snapshot save`, or `None` if it was killed.
    pub(super) exit: Option<i32>,
    /// Number of times that the save restarted.
    pub(super) retries: u64,
    /// Last line of standard error, reported if the save failed.
    pub(super) last_stderr_line: String,
    /// The valid snapshot file, if any.
    pub(super) found: Option<(SnapshotCanaries, SaveInterval)>,
    /// Violations found.
    pub(super) wrong: Vec<String>,
}

impl fmt::Display for CanaryRoundOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.exit, &self.found) {
            (Some(0), _) if self.retries == 0 => f.write_str("good")?,
            (Some(0), _) => write!(f, "good after {} new beginnings", self.retries)?,
            (Some(code), _) => write!(f, "no snapshot, exit {code}: {}", self.last_stderr_line)?,
            (None, Some(_)) => f.write_str("killed when it was good already")?,
            (None, None) => f.write_str("killed, no good file")?,
        }
        self.wrong.iter().try_for_each(|what| write!(f, "\n  WRONG: {what}"))
    }
}

/// Saves a snapshot while injecting the planned fault. All coordinators are running again on
/// return.
pub(super) async fn run(
    fleet: &mut Fleet,
    writers: &CanaryWriters,
    plan: CanaryRoundPlan,
    range: &CanaryRoundSetup,
) -> CanaryRoundOutcome {
    let leader = fleet.leader().await;
    let others = Fleet::others(leader);
    if plan.happening == CanaryFault::OldLeaderAsked {
        fleet.node_mut(leader).pause();
        wait_for_new_leader(fleet, leader).await;
        let before = writers.acknowledged();
        until_true("the new leader has acknowledged", async || writers.acknowledged() > before)
            .await;
    }
    let asked = match plan.happening {
        CanaryFault::OldLeaderAsked => leader,
        _ => [leader, others[0], others[1]][plan.via],
    };
    let out = range.directory.join("canary.snapshot");
    let limit = range.filler as u64 * 1000 / plan.save_ms;
    let mut command = tokio::process::Command::from(save_command(fleet, asked, &out, limit));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let began = Instant::now();
    let mut child = command.spawn().expect("the saver starts");
    let moment = Duration::from_millis(plan.save_ms * u64::from(plan.moment) / 1000);
    // This sleep is not synchronization. It is the planned random delay before the fault.
    tokio::time::sleep(moment).await;
    inject_fault(fleet, plan, leader, &mut child).await;
    // The output is small enough to fit in the pipe buffer.
    let output = tokio::time::timeout(SAVE_DEADLINE, child.wait_with_output()).await;
    let output = output.expect("saving ends").expect("it ran");
    let ended = Instant::now();
    recover_fleet(fleet).await;

    let save = SaveInterval { began, ended };
    let answer: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let mut result = CanaryRoundOutcome {
        exit: output.status.code(),
        retries: answer["retries"].as_u64().unwrap_or_default(),
        last_stderr_line: String::from_utf8_lossy(&output.stderr)
            .lines()
            .last()
            .unwrap_or("")
            .to_owned(),
        found: None,
        wrong: Vec::new(),
    };
    for path in files(&range.directory) {
        inspect_saved_file(&path, &out, save, &writers.canaries(), &mut result).await;
        std::fs::remove_file(&path).expect("an own file can be removed");
    }
    if result.exit == Some(0) && result.found.is_none() {
        result.wrong.push("saved, it says, and there is no good file".to_owned());
    }
    result
}

fn save_command(fleet: &Fleet, asked: u64, out: &Path, limit: u64) -> std::process::Command {
    let mut addresses = fleet.addresses();
    // The chosen node goes first. The others are used for retries.
    addresses.sort_by_key(|address| *address != fleet.address(asked));
    let operator = fleet.user(Role::Operator);
    let cli = Cli::for_fleet(&fleet.scratch("saver"), &addresses, operator.files());
    let (out, limit) = (out.display().to_string(), limit.to_string());
    cli.command(&["snapshot", "save", &out, "--include-bundles", "--limit-rate", &limit])
}

async fn wait_for_new_leader(fleet: &Fleet, old: u64) {
    let viewer = fleet.user(Role::Viewer);
    let address = fleet.address(Fleet::others(old)[0]);
    until_true("another leads", async || {
        let request = v1::GetStatusRequest { stale: true, brief: false };
        let status = viewer.fleet(&address).get_status(request).await.answer();
        status.is_ok_and(|status| status.leader_id != old && status.leader_id != 0)
    })
    .await;
}

async fn inject_fault(fleet: &mut Fleet, plan: CanaryRoundPlan, leader: u64, saver: &mut Child) {
    let others = Fleet::others(leader);
    let pause = Duration::from_millis(plan.pause_ms);
    let paused: &[u64] = match plan.happening {
        CanaryFault::OldLeaderAsked => {
            fleet.node_mut(leader).resume();
            return;
        }
        CanaryFault::LeaderPaused => &[leader],
        CanaryFault::LeaderCutOff => &others,
        CanaryFault::FollowerPaused => &others[plan.whom..=plan.whom],
        CanaryFault::LeaderKilled => return fleet.node_mut(leader).kill(),
        CanaryFault::FollowerKilled => return fleet.node_mut(others[plan.whom]).kill(),
        CanaryFault::LeaderMoved => return transfer_leadership(fleet, &[others[plan.whom]]).await,
        CanaryFault::LeaderMovedAndBack => {
            return transfer_leadership(fleet, &[others[plan.whom], leader]).await;
        }
        CanaryFault::SaverKilled => {
            // The process may have exited already.
            let _ = saver.start_kill();
            return;
        }
        CanaryFault::Nothing => return,
    };
    for node in paused {
        fleet.node_mut(*node).pause();
    }
    tokio::time::sleep(pause).await;
    for node in paused {
        fleet.node_mut(*node).resume();
    }
}

/// Transfers leadership to each of `nodes` in turn. Failed transfers are irrelevant here and are
/// ignored.
async fn transfer_leadership(fleet: &Fleet, nodes: &[u64]) {
    let admin = fleet.admin_cli();
    for node in nodes {
        let _ = admin.run(&["node", "transfer-leader", &node.to_string()]).await;
    }
}

/// Resumes or restarts all nodes and waits until they agree on a leader.
async fn recover_fleet(fleet: &mut Fleet) {
    for node in NODES {
        if fleet.node(node).is_running() {
            fleet.node_mut(node).resume();
        }
    }
    fleet.start_and_wait().await;
    fleet.leader().await;
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("the directory is there");
    entries.map(|entry| entry.expect("an entry").path()).collect()
}

/// Inspects a file that the save left behind and records any violations.
async fn inspect_saved_file(
    path: &Path,
    out: &Path,
    save: SaveInterval,
    canaries: &[Canary],
    result: &mut CanaryRoundOutcome,
) {
    let name = path.display();
    let opened = File::open(path).expect("the file can be read");
    let ids: Vec<ClusterId> = canaries.iter().map(|canary| canary.cluster).collect();
    let inspected = tokio::task::spawn_blocking(move || {
        snapshot_file::inspect(BufReader::new(opened)).map(|file| extract_canaries(&file, &ids))
    });
    match inspected.await.expect("the inspection ends") {
        Ok(file) => {
            result.wrong.extend(truncate_violations(check(&file, &save, canaries)));
            result.found = Some((file, save));
        }
        Err(error) if path == out => {
            result.wrong.push(format!("{name} has its final name, and is not good: {error}"));
        }
        Err(_) => {}
    }
    if result.exit.is_some() && path != out {
        result.wrong.push(format!("{name} was left behind"));
    }
    if result.exit.is_some_and(|code| code != 0) && path == out {
        result.wrong.push(format!("{name} is there, and the saver said that it failed"));
    }
}

/// Extracts the writers' backups from a valid snapshot file.
fn extract_canaries(
    file: &snapshot_file::SnapshotInspection,
    clusters: &[ClusterId],
) -> SnapshotCanaries {
    let mut found =
        SnapshotCanaries { index: file.summary.meta.index, ..SnapshotCanaries::default() };
    for id in clusters {
        if found.heads.contains_key(id) {
            continue;
        }
        let mut next = 1;
        for backup in file.state.backups(id) {
            if backup.sequence != Sequence::new(next) {
                found
                    .wrong
                    .push(format!("point {next} of {id} is missing before {}", backup.sequence));
            }
            next = backup.sequence.get() + 1;
            if backup.index.get() > file.summary.meta.index {
                let index = backup.index;
                found.wrong.push(format!("point {} of {id} stands at {index}", backup.sequence));
            }
        }
        found.heads.insert(*id, next - 1);
    }
    found
}

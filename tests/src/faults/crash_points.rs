//! Crash-point tests on real processes: kills a program before each of its durable steps (a sync or
//! a change to a directory entry) in turn, and checks the result.
//!
//! The simulated disk does this for a coordinator's storage. This module does it for the whole
//! product as shipped (`docs/proof.md`).

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use proto_types::BundleId;
use storage_testing::steps;

use crate::faults::strace::{TracedExit, TracedProcess, TracedStep};
use crate::host::tree::{Tree, assert_same};
use crate::wait::until_true;
use crate::{Agent, Cli, Fleet, TestFleetSettings, text};

/// Counts how often a program was killed before each step.
#[derive(Debug, Clone, Default)]
pub struct CrashPointTally {
    /// Human-readable name of the program.
    pub program: String,
    /// Number of durable steps that the program performs.
    pub steps: u64,
    /// Number of killed runs, keyed by the step that was about to run.
    pub killed: BTreeMap<String, u64>,
}

impl CrashPointTally {
    fn new(program: &str) -> Self {
        Self { program: program.to_owned(), ..Self::default() }
    }

    /// Returns the total number of killed runs.
    pub fn runs(&self) -> u64 {
        self.killed.values().sum()
    }
}

/// Formats the tallies as a table for `docs/proof.md`.
pub fn table(tallies: &[CrashPointTally]) -> String {
    let mut text =
        "| program | durable steps | killed before | lost |\n|---|---|---|---|\n".to_owned();
    for tally in tallies {
        let _ = writeln!(text, "| {} | {} | {} | 0 |", tally.program, tally.steps, tally.runs());
    }
    text
}

/// Returns a step's label in a tally, without the random parts of file names.
fn step_label(step: &TracedStep) -> String {
    let verb = format!("{:?}", step.action);
    let name = step.path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_random = |part: &&str| part.len() > 12 && part.bytes().all(|b| b.is_ascii_hexdigit());
    let parts: Vec<&str> = name.split(['-', '.']).filter(|part| !is_random(part)).collect();
    format!("{verb} {}", parts.join("."))
}

/// Runs a program repeatedly from the state that `prepare` sets up, killing it before a later
/// durable step each time, until a run completes. `every` is the stride between steps.
async fn at_each_step(
    program: &str,
    log: &Path,
    every: usize,
    mut prepare: impl AsyncFnMut() -> Command,
    mut check: impl AsyncFnMut(Option<&TracedStep>),
) -> CrashPointTally {
    let mut tally = CrashPointTally::new(program);
    for last in (0_u64..).step_by(every) {
        let command = prepare().await;
        let mut seen = 0;
        let traced = TracedProcess::start(program, &command, log);
        let ended = traced
            .kill_before(Box::new(|_| {
                seen += 1;
                seen > last
            }))
            .await;
        match ended {
            TracedExit::Before(step) => {
                *tally.killed.entry(step_label(&step)).or_default() += 1;
                check(Some(&step)).await;
            }
            TracedExit::Alone(status) => {
                let log_text = std::fs::read_to_string(log).unwrap_or_default();
                assert!(status.success(), "{program} ended with {status}: {log_text}");
                tally.steps = seen;
                check(None).await;
                return tally;
            }
        }
    }
    unreachable!("counting has no end")
}

/// Crash-tests a restore into a directory. After any crash, every file under its final name must be
/// intact, and rerunning the command with overwriting enabled must complete the restore.
pub async fn restore(agent: &Agent, scratch: &Path, every: usize) -> CrashPointTally {
    let expected = Tree::read(&agent.source);
    let (to, safety) = (scratch.join("restored"), scratch.join("safety"));
    let kek = agent.kek();
    let arguments =
        ["restore", "--cluster", &agent.cluster, "--kek", text(&kek), "--to", text(&to)];
    at_each_step(
        "restore into a directory",
        &scratch.join("restore.log"),
        every,
        async || {
            let _ = std::fs::remove_dir_all(&to);
            agent.cli.command(&arguments)
        },
        async |killed: Option<&TracedStep>| {
            if killed.is_none() {
                return assert_same(&expected, &Tree::read(&to));
            }
            for entry in walkdir::WalkDir::new(&to).into_iter().filter_map(Result::ok) {
                let inside = entry.path().strip_prefix(&to).expect("below it");
                if text(inside).contains(".strongroom-") {
                    // As documented, unfinished files have names of this form.
                    std::fs::remove_file(entry.path()).expect("removed");
                } else if entry.file_type().is_file() {
                    let found = std::fs::read(entry.path()).expect("read");
                    let whole =
                        std::fs::read(agent.source.join(inside)).expect("it is of the source");
                    assert_eq!(found, whole, "half of {} before {killed:?}", inside.display());
                }
            }
            std::fs::create_dir_all(&safety).expect("made");
            let again = ["--on-conflict", "overwrite", "--safety-dir", text(&safety)];
            agent.cli.run(&[&arguments[..], &again].concat()).await.success().json();
            assert_same(&expected, &Tree::read(&to));
        },
    )
    .await
}

/// Crash-tests an agent during a backup. After a restart it must resume, never reuse a sequence
/// number, and produce a newest backup that matches the source.
pub async fn backup(fleet: &Fleet, agent: &mut Agent, every: usize) -> CrashPointTally {
    let scratch = fleet.scratch("killed-agent");
    let mut tally = CrashPointTally::new("agent, during a backup");
    let mut newest = agent.backup().await;
    for last in (0_u64..).step_by(every) {
        std::fs::write(agent.source.join("changing"), format!("{last}\n")).expect("written");
        agent.kill();
        let traced =
            TracedProcess::start("agent", &agent.run_command(), &scratch.join("agent.log"));
        let mut begun = 0;
        let killing = tokio::spawn(traced.kill_before(Box::new(move |_| {
            begun += 1;
            begun > last
        })));
        // The agent may be killed before it accepts the request, while it handles it, or not at
        // all.
        let mut acknowledged = None;
        while !killing.is_finished() {
            let done = agent.try_backup().await;
            if done.exit == 0 {
                acknowledged = done.json()["sequence"].as_u64();
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        // The agent saves its state for the next backup after it has responded.
        let spool = agent.directory().join("spool");
        let is_kept = || std::fs::read_dir(&spool).is_ok_and(|mut left| left.next().is_none());
        until_true("the spool is cleared", async || killing.is_finished() || is_kept()).await;
        let killed = if killing.is_finished() {
            match killing.await.expect("it is watched") {
                TracedExit::Before(step) => Some(step),
                TracedExit::Alone(status) => panic!("the agent ended with {status}"),
            }
        } else {
            // The backup finished in fewer steps, so all steps have been tested.
            killing.abort();
            match killing.await {
                Ok(TracedExit::Before(step)) => Some(step),
                Ok(TracedExit::Alone(_)) | Err(_) => None,
            }
        };
        newest = newest.max(acknowledged.unwrap_or(0));
        // strace can exit before the agent does. The old agent's socket would then be mistaken for
        // the next agent's.
        let (socket, lock) = (agent.directory().join("agent.sock"), agent.directory().join("lock"));
        until_true("the traced agent has exited", async || {
            let is_unlocked = std::fs::File::open(&lock)
                .is_ok_and(|file| file.try_lock().is_ok() && file.unlock().is_ok());
            is_unlocked && std::os::unix::net::UnixStream::connect(&socket).is_err()
        })
        .await;
        agent.start().await;
        let next = agent.backup().await;
        assert!(next >= newest, "{next} after {newest}, killed before {killed:?}");
        newest = next;
        let to = scratch.join(format!("restored-{last}"));
        agent.restore(&[], &to).await.success().json();
        assert_same(&Tree::read(&agent.source), &Tree::read(&to));
        match killed {
            Some(step) => *tally.killed.entry(step_label(&step)).or_default() += 1,
            None => {
                tally.steps = last;
                return tally;
            }
        }
    }
    unreachable!("counting has no end")
}

/// Crash-tests `coordinator recover`. It must be atomic, and rerunning it must complete the
/// recovery.
pub async fn recover(every: usize) -> CrashPointTally {
    let mut fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("a"), "kept").expect("written");
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    fleet.caught_up(1).await;
    for id in crate::fleet::NODES {
        fleet.node_mut(id).kill();
    }
    let (data, kept) = (fleet.node(1).data().to_owned(), fleet.scratch("kept").join("data"));
    copy_tree(&data, &kept);
    let config = fleet.node(1).config();
    let arguments = ["coordinator", "recover", "--force-single", "--config", text(&config)];
    let arguments = [&arguments[..], &["--yes-i-lost-the-others", "coordinator-1"]].concat();
    let log = fleet.scratch("logs").join("recover.log");
    let tally = at_each_step(
        "coordinator recover",
        &log,
        every,
        async || {
            std::fs::remove_dir_all(&data).expect("removed");
            copy_tree(&kept, &data);
            Cli::without_user().command(&arguments)
        },
        async |_: Option<&TracedStep>| {
            let done = Cli::without_user().run(&arguments).await.success().json();
            assert_eq!(done["node_id"], 1, "{done}");
        },
    )
    .await;
    fleet.start_node(1).await;
    let backups = fleet.admin_cli().json(&["backup", "list"]).await;
    assert!(backups.to_string().contains("harbour"), "{backups}");
    tally
}

/// Copies a directory recursively, preserving file attributes.
pub fn copy_tree(from: &Path, to: &Path) {
    let done = Command::new("cp").arg("-a").arg(from).arg(to).status();
    assert!(done.expect("cp runs").success());
}

/// Crash points of a running coordinator: a step name from [`steps`], and the occurrence of that
/// step before which it is killed.
pub const COORDINATOR_CRASH_POINTS: [(&str, usize); 24] = [
    ("sync segment", 1),
    ("rename upload to bundle", 1),
    ("rename snapshot.tmp to snapshot", 1),
    ("sync marker", 1),
    ("sync segment", 5),
    ("sync marker", 3),
    ("sync file system", 1),
    ("sync file system", 2),
    ("sync directory data", 1),
    ("rename snapshot to snapshot", 1),
    ("sync directory snapshots", 1),
    ("sync directory snapshots", 2),
    ("sync snapshot.tmp", 1),
    ("remove snapshot", 1),
    ("sync upload", 1),
    ("sync upload", 4),
    ("rename upload to bundle", 4),
    ("make directory of bundles", 1),
    ("sync directory of bundles", 1),
    ("sync directory of bundles", 4),
    ("sync directory bundles", 1),
    ("rename put bundle to bundle", 1),
    ("rename put bundle to bundle", 3),
    ("sync next segment", 1),
];

/// Kills one coordinator repeatedly while backups continue. After each restart it must have all
/// acknowledged data, only intact bundles, and no partial file under a final name.
pub async fn coordinator(steps: &[(&str, usize)]) -> CrashPointTally {
    let settings = TestFleetSettings {
        snapshot_every_entries: 12,
        snapshot_keep_entries: 2,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("small"), "0").expect("written");
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    let mut newest = agent.backup().await;
    let mut tally = CrashPointTally::new("coordinator, of three");
    for (number, (name, count)) in steps.iter().enumerate() {
        fleet.node_mut(3).kill();
        if name.ends_with("next segment") {
            // A node preallocates this file only if an earlier process has not.
            let _ = std::fs::remove_file(fleet.node(3).data().join("log/NEXT.tmp"));
        }
        let log = fleet.scratch("killed").join(format!("node-3-{number}.log"));
        let traced = TracedProcess::start("coordinator-3", &fleet.node(3).command(), &log);
        let (wanted, mut left) = ((*name).to_owned(), *count);
        let killing = tokio::spawn(traced.kill_before(Box::new(move |step| {
            left -= usize::from(step.name() == wanted);
            left == 0
        })));
        let mut round = 0_u64;
        while !killing.is_finished() {
            round += 1;
            // Alternate between a backup that is sent inline through the Raft log and one that is
            // uploaded.
            let bytes = if round.is_multiple_of(2) { 30 } else { 30_000 };
            std::fs::write(source.join("small"), noise(bytes, number as u64 * 1000 + round))
                .expect("written");
            newest = agent.backup().await;
        }
        match killing.await.expect("it is watched") {
            TracedExit::Before(step) => *tally.killed.entry(step.name()).or_default() += 1,
            TracedExit::Alone(status) => {
                let log_text = std::fs::read_to_string(&log).unwrap_or_default();
                panic!("node 3 ended with {status} before {name:?}: {log_text}")
            }
        }
        fleet.start_node(3).await;
        fleet.caught_up(3).await;
        assert_all_bundles_intact(&fleet, 3, &format!("killed before {name:?}, {count}")).await;
    }
    let backups = fleet.admin_cli().json(&["backup", "list", "--cluster", "harbour"]).await;
    let backups = backups.as_array().map_or(0, Vec::len) as u64;
    assert_eq!(backups, newest, "every point that was acknowledged is there");
    let to = fleet.scratch("restored").join("tree");
    agent.restore(&[], &to).await.success().json();
    assert_same(&Tree::read(&source), &Tree::read(&to));
    tally.steps = steps::ALL.len() as u64;
    tally
}

/// Waits until a node has no missing bundles, then verifies the hash of each of its bundles.
async fn assert_all_bundles_intact(fleet: &Fleet, id: u64, what: &str) {
    until_true(&format!("node {id} holds all, {what}"), async || {
        let status = fleet.status(1).await;
        status.nodes.iter().any(|node| node.node_id == id && node.missing_bundles == 0)
    })
    .await;
    for file in bundle_files(fleet, id) {
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
        let Ok(bytes) = std::fs::read(&file) else { continue };
        assert_eq!(BundleId::of(&bytes).to_string(), name, "{what}");
    }
}

/// Returns the files of a node's complete bundles.
pub fn bundle_files(fleet: &Fleet, id: u64) -> Vec<PathBuf> {
    let mut files = fleet.node(id).bundle_files();
    files.retain(|file| steps::kind(file) == "bundle");
    files
}

/// Returns incompressible bytes generated from `seed`.
pub fn noise(length: usize, seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; length];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

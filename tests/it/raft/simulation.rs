//! Tests fleets under injected faults in the deterministic simulator, with a few seeds. To run
//! more: `cargo run --release -p tests -- sim --seeds 0..2000`.

use std::process::{Child, Command, Stdio};

use tests::sim::{self, SimReport};
use tests::skip::{faketime, skip};

/// Simulated duration of the fault phase per seed, in milliseconds. It is short because test builds
/// are not optimized.
const FAULTS_MS: u64 = 15_000;

/// Runs a seed on its own thread, because a simulation's random state is thread-local.
fn run(seed: u64) -> std::thread::JoinHandle<SimReport> {
    std::thread::spawn(move || sim::run(seed, FAULTS_MS, false))
}

/// Starts a traced run of a seed. It needs its own process, because threads share some process-wide
/// state.
fn trace(seed: u64) -> Child {
    Command::new(env!("CARGO_BIN_EXE_proofs"))
        .arg("sim")
        .args(["--seed", &seed.to_string(), "--faults", &(FAULTS_MS / 1000).to_string(), "--trace"])
        // h2 reads the real clock to expire reset streams, so slow that clock down a thousandfold.
        .env("LD_PRELOAD", faketime().expect("libfaketime is installed"))
        .envs([("FAKETIME", "+0 x0.001"), ("FAKETIME_DISABLE_SHM", "1")])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("the simulation runs")
}

fn log_of(run: Child) -> Vec<String> {
    let done = run.wait_with_output().expect("its log");
    let text = String::from_utf8(done.stdout).expect("UTF-8");
    assert!(done.status.success(), "{text}");
    // Drop the summary line, which contains the elapsed time.
    text.lines().filter(|line| !line.contains(" seeds")).map(str::to_owned).collect()
}

#[tests::second_tier]
fn simulation_the_same_seed_gives_the_same_log() {
    if let Err(reason) = faketime() {
        return skip("simulation_the_same_seed_gives_the_same_log", &reason);
    }
    let (first, second) = (trace(1), trace(1));
    let (first, second) = (log_of(first), log_of(second));
    assert!(first.len() > 100, "{} lines are no log", first.len());
    assert_eq!(first, second);
    assert_ne!(first, log_of(trace(2)));
}

#[tests::second_tier]
fn simulation_leader_without_quorum_does_not_block_elections() {
    // Every simulation needs its own thread.
    let took = std::thread::spawn(|| sim::partition_leader(1)).join().unwrap();
    assert!(matches!(took, Ok(..20_000)), "{took:?}");
}

#[tests::second_tier]
fn simulation_all_disks_roll_back_with_and_without_bucket() {
    let mut covered = std::collections::BTreeSet::new();
    for seed in 1.. {
        let result = std::thread::spawn(move || sim::roll_back_all_disks(seed)).join().unwrap();
        covered.insert(result.unwrap_or_else(|failure| panic!("seed {seed}: {failure}")));
        if covered.len() == 2 {
            break;
        }
    }
}

#[tests::second_tier]
fn invariant_b7_old_fleet_cannot_delete_recovered_backups() {
    for seed in 1.. {
        let result = std::thread::spawn(move || sim::recover_running_fleet(seed)).join().unwrap();
        if result.unwrap_or_else(|failure| panic!("seed {seed}: {failure}")) {
            break;
        }
    }
}

#[tests::second_tier]
fn simulation_flapping_followers_cannot_depose_the_leader() {
    let elects = |outages: &'static [(&[u8], u64)]| {
        std::thread::spawn(move || sim::flap_followers(1, outages)).join().unwrap()
    };
    assert!(!elects(&[(&[2], 500), (&[2], 1500), (&[3], 1500), (&[2], 4000), (&[2, 3], 600)]));
    // Without the probe, an election would take at least 1,600 ms to start.
    assert!(elects(&[(&[2, 3], 1400)]));
}

#[tests::second_tier]
fn simulation_of_random_faults_loses_nothing_and_recovers() {
    let (mut pruned, mut task_runs) = (0, 0);
    for seed in 3..=10 {
        let report = run(seed).join().unwrap();
        assert_eq!(report.failure, None, "again: {}\n{}", report.reproduce_command(), report.tail);
        assert!(report.totals.0 > 0, "seed {seed} acknowledged nothing");
        pruned += report.pruned;
        task_runs += report.task_runs;
        if pruned > 0 && task_runs > 0 {
            return;
        }
    }
    panic!("{pruned} backups were pruned, and {task_runs} tasks were run");
}

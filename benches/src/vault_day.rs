//! Simulates a month of `interval = "auto"` for three Vaults. A real agent reads a real Vault a few
//! times, and the agent's scheduler then runs on the durations and sizes of those reads.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use agent::interval::{ReadHistory, ReadInterval};
use anyhow::{Context, Result, ensure};
use coordinator::policy_file::{DEFAULT, PolicyFile};
use coordinator_core::{RetentionCandidate, evaluate_rules};
use proto_types::LogTime;

use crate::backups::bytes;
use crate::memory::MemoryPeaks;
use crate::process;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{BenchFleet, StrongroomBinary};
use crate::vault::ScratchVault;

const DAY_MS: u64 = 86_400_000;
const START: LogTime = LogTime::from_millis(20_000 * DAY_MS);
const INTERVAL: ReadInterval = ReadInterval { millis: 300_000, is_auto: true };
/// The default `persistence.size` of the coordinators' chart.
const VOLUME_BYTES: u64 = 10 << 30;

struct VaultLoad {
    name: &'static str,
    secrets: usize,
    secret_bytes: usize,
    /// The number of secrets that are rewritten between two reads.
    writes: usize,
    reads: usize,
}

const IDLE: VaultLoad =
    VaultLoad { name: "idle", secrets: 1000, secret_bytes: 2000, writes: 0, reads: 24 };
const LOADS: [VaultLoad; 3] = [
    IDLE,
    VaultLoad { name: "busy", writes: 20, ..IDLE },
    VaultLoad { name: "1_gb", secrets: 2000, secret_bytes: 500_000, writes: 0, reads: 2 },
];

#[derive(Clone, Copy)]
struct SnapshotRead {
    began: LogTime,
    took_ms: u64,
    added_bytes: u64,
}

/// Runs the benchmark and reports the results.
pub(crate) fn measure(
    strongroom: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let Some(program) = process::find("vault") else {
        print_progress("skipping the vault-day group: `vault` is not on the PATH");
        return Ok(());
    };
    for load in LOADS {
        let directory = tempfile::tempdir_in(work)?;
        let (samples, file_bytes) = sample(strongroom, &program, directory.path(), &load)?;
        let month = simulate(&samples);
        let day = &month[..month.partition_point(|it| it.began < START.plus_millis(DAY_MS))];
        let gaps = month.windows(2).map(|pair| pair[1].began.millis_since(pair[0].began));
        let age_ms = gaps.max().context("the month has only one read")?;
        let took_ms: u64 = day.iter().map(|it| it.took_ms).sum();
        let stored = bytes(day.iter().map(|it| it.added_bytes).sum());
        let (files, kept) = (file_bytes * day.len() as u64, kept_bytes(&month)?);
        let tenth = (load.name == IDLE.name).then_some(10.0);
        for (name, unit, ours, peer, peer_name, target) in [
            ("age", "s", age_ms as f64 / 1e3, 86_400.0, "a nightly snapshot", None),
            ("load", "s", took_ms as f64 / 1e3, 86_400.0, "the whole day", None),
            ("stored_bytes", "bytes", stored, bytes(files), "each snapshot as a file", tenth),
            (
                "month_bytes",
                "bytes",
                bytes(kept),
                bytes(VOLUME_BYTES),
                "the chart's volume",
                Some(1.0),
            ),
        ] {
            let name = format!("vault_day_{}_{name}", load.name).leak();
            let (better, note) = (BetterDirection::Less, "a Vault with the default interval");
            let figure = Figure { name, unit, better, target, peer_name, how: "", note };
            report.add(figure, &RunSamples { ours: vec![ours], peer: vec![peer] })?;
        }
    }
    Ok(())
}

/// Returns the first backup and the later reads, and the size of a snapshot file.
fn sample(
    strongroom: &StrongroomBinary,
    program: &Path,
    work: &Path,
    load: &VaultLoad,
) -> Result<(Vec<SnapshotRead>, u64)> {
    print_progress(&format!("writing {} secrets to Vault", load.secrets));
    let (mut vault, keys) = ScratchVault::start(program, &work.join("vault"))?;
    let token = keys.root_token.as_str();
    vault.run(token, &["secrets", "enable", "-path=secret", "kv-v2"])?;
    vault.retry(token, &["kv", "put", "secret/ready", "value=1"])?;
    // Starting the CLI would take longer than each write.
    let body = serde_json::json!({"data": {"value": "x".repeat(load.secret_bytes)}}).to_string();
    let put = |number: usize| {
        let host = vault.address.trim_start_matches("http://");
        let (mut stream, mut response) = (TcpStream::connect(host)?, String::new());
        let head =
            format!("Host: {host}\r\nX-Vault-Token: {token}\r\nContent-Length: {}", body.len());
        let request = format!("POST /v1/secret/data/{number} HTTP/1.0\r\n{head}\r\n\r\n{body}");
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut response)?;
        ensure!(response.split(' ').nth(1) == Some("200"), "{response}");
        anyhow::Ok(())
    };
    (0..load.secrets).try_for_each(&put)?;

    let token_file = work.join("token");
    std::fs::write(&token_file, token)?;
    let fleet = BenchFleet::start_single(strongroom, &work.join("fleet"))?;
    let source = format!(
        "[[sources]]\nkind = \"vault\"\naddress = {:?}\ntoken_file = {token_file:?}\n\
         keys_file = {:?}\nstall_seconds = 60\n",
        vault.address, vault.keys_file
    );
    let agent = fleet.enroll_with("vault", &source)?;
    let (mut random, mut samples) = (fastrand::Rng::with_seed(1), Vec::new());
    for _ in 0..=load.reads {
        let (took, added_bytes) = fleet.measure_backup(&agent)?;
        samples.push(SnapshotRead { began: START, took_ms: took.as_millis() as u64, added_bytes });
        (0..load.writes).try_for_each(|_| put(random.usize(..load.secrets)))?;
    }
    agent.stop(&mut MemoryPeaks::default())?;
    fleet.stop(&mut MemoryPeaks::default())?;
    let file = work.join("vault.snap");
    let path = file.to_str().context("the working directory is not UTF-8")?;
    vault.run(token, &["operator", "raft", "snapshot", "save", path])?;
    vault.server.kill();
    Ok((samples, file.metadata()?.len()))
}

/// Returns the reads of 30 days, which repeat the samples after the first.
fn simulate(samples: &[SnapshotRead]) -> Vec<SnapshotRead> {
    let (mut history, mut reads) = (ReadHistory::default(), vec![samples[0]]);
    history.observe(START, Some(START));
    let mut began = START;
    for sample in samples[1..].iter().cycle() {
        began = began.plus_millis(history.wait_millis(INTERVAL).0);
        if began > START.plus_millis(30 * DAY_MS) {
            break;
        }
        history.record_read(began, sample.took_ms, sample.added_bytes);
        reads.push(SnapshotRead { began, ..*sample });
    }
    reads
}

/// Estimates the bytes that the default policy keeps. Each kept backup counts with all that was
/// added since the previous one, up to the size of the first backup.
fn kept_bytes(reads: &[SnapshotRead]) -> Result<u64> {
    let candidates = Vec::from_iter(reads.iter().map(|read| RetentionCandidate {
        committed: read.began,
        source_statuses: &[],
        is_requested: true,
    }));
    let policies = PolicyFile::parse("default", DEFAULT)?.policies;
    let keep = policies.list.first().context("the default has a policy")?.keep;
    let mut kept = BTreeSet::new();
    evaluate_rules(&candidates, keep, &policies.zone, &mut |at, _| _ = kept.insert(at));
    let (mut total, mut from) = (0, 0);
    for at in kept {
        let added: u64 = reads[from..=at].iter().map(|read| read.added_bytes).sum();
        (total, from) = (total + added.min(reads[0].added_bytes), at + 1);
    }
    Ok(total)
}

//! Failover benchmark: the time from killing or freezing the leader to the next acknowledged
//! write, compared with etcd at the same heartbeat and election timeout. For both systems, a new
//! writer process starts every 50 ms until one succeeds, so client timeouts do not affect the
//! result.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::etcd::{self, EtcdBinaries};
use crate::memory::MemoryPeaks;
use crate::process::{self, POLL_INTERVAL, ServerProcess, interrupt};
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{BenchFleet, StrongroomBinary};

const RUNS: usize = 7;
const WRITER_EVERY: Duration = Duration::from_millis(50);
const DEADLINE: Duration = Duration::from_secs(60);

const KILLED: Figure = Figure {
    name: "leader_kill_to_next_write",
    unit: "s",
    better: BetterDirection::Less,
    target: Some(3.0),
    peer_name: "etcd",
    how: etcd::INSTALL_HINT,
    note: "SIGKILL of the leader to the first acknowledged write through the survivors; three \
           nodes, heartbeat 200 ms, etcd's election timeout 1200 ms, ours 600 to 1200 ms; a new \
           writer process every 50 ms on both sides",
};

const FROZEN: Figure = Figure {
    name: "leader_freeze_to_next_write",
    target: Some(1.0),
    note: "the same with SIGSTOP: connections stay open, as in a network partition",
    ..KILLED
};

/// Runs the benchmark and reports the result.
pub(crate) fn measure(
    program: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
    memory: &mut MemoryPeaks,
) -> Result<()> {
    let directory = work.join("failover");
    let mut fleet = BenchFleet::start(program, &directory.join("fleet"))?;
    let signing_key = fleet.make_keys("writer")?.join("signing.key");
    let etcd = EtcdBinaries::find();
    if etcd.is_none() {
        print_progress(&format!("etcd is {}", etcd::INSTALL_HINT));
    }
    let mut cluster = etcd.map(|etcd| etcd.start(&directory.join("etcd"))).transpose()?;
    let writers = directory.join("writers.log");
    let mut samples = [RunSamples::default(), RunSamples::default()];
    for run in 0..2 * RUNS {
        let (runs, freezes) = (&mut samples[run / RUNS], run >= RUNS);
        print_progress(&format!("failover, run {} of {}", run + 1, 2 * RUNS));
        for ours in [run.is_multiple_of(2), !run.is_multiple_of(2)] {
            rustix::fs::sync();
            if ours {
                let leader = fleet.leader()?;
                if freezes {
                    fleet.freeze(leader)?;
                } else {
                    fleet.kill(leader, memory)?;
                }
                let took = next_write(&writers, |number| {
                    fleet.write(leader, &format!("failover-{run}-{number}"), &signing_key)
                })?;
                runs.ours.push(took.as_secs_f64());
                if freezes {
                    fleet.kill(leader, memory)?;
                }
                fleet.start_node(leader)?;
                fleet.wait_healthy()?;
            } else if let Some(cluster) = &mut cluster {
                let leader = cluster.leader()?;
                if freezes {
                    cluster.freeze(leader)?;
                } else {
                    cluster.kill(leader)?;
                }
                let took = next_write(&writers, |number| {
                    Ok(cluster.write(leader, &format!("{run}-{number}")))
                })?;
                runs.peer.push(took.as_secs_f64());
                if freezes {
                    cluster.kill(leader)?;
                }
                cluster.start_node(leader)?;
                cluster.wait_healthy()?;
            }
        }
    }
    fleet.stop(memory)?;
    drop(cluster);
    std::fs::remove_dir_all(&directory)?;
    report.add(KILLED, &samples[0])?;
    report.add(FROZEN, &samples[1])
}

/// Starts a numbered writer every 50 ms until one succeeds, and returns the elapsed time. Their
/// output is appended to `log`.
fn next_write(log: &Path, writer: impl Fn(usize) -> Result<Command>) -> Result<Duration> {
    let start = Instant::now();
    let mut attempts: Vec<ServerProcess> = Vec::new();
    let mut started = 0;
    loop {
        interrupt::check()?;
        if start.elapsed() >= WRITER_EVERY * started {
            attempts.push(ServerProcess::start(
                "a writer",
                &mut writer(usize::try_from(started)?)?,
                log,
            )?);
            started += 1;
        }
        let mut running = Vec::new();
        for mut attempt in attempts {
            match attempt.succeeded() {
                Some(true) => return Ok(start.elapsed()),
                // This writer failed, and the next one will retry.
                Some(false) => {}
                None => running.push(attempt),
            }
        }
        attempts = running;
        if start.elapsed() > DEADLINE {
            bail!(
                "no write was acknowledged within {} s of the failure; writer output: {}",
                DEADLINE.as_secs(),
                process::log_tail(log)
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_ends_at_the_first_acknowledged_write() {
        let directory = tempfile::tempdir().unwrap();
        let took = next_write(&directory.path().join("log"), |number| {
            let mut command = Command::new("/bin/sh");
            command.args(["-c", if number == 2 { "exit 0" } else { "exit 1" }]);
            Ok(command)
        });
        assert!(took.unwrap() >= WRITER_EVERY * 2);
    }

    #[test]
    fn failover_does_not_wait_for_a_writer_that_hangs() {
        let directory = tempfile::tempdir().unwrap();
        let took = next_write(&directory.path().join("log"), |number| {
            let mut command = Command::new("/bin/sh");
            command.args(["-c", if number == 0 { "exec sleep 1000" } else { "exit 0" }]);
            Ok(command)
        });
        assert!(took.unwrap() < Duration::from_secs(60));
    }
}

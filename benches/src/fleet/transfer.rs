//! Measures the longest pause in a client's commits during a planned transfer of Raft leadership.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use proto::v1;
use proto_types::Code;
use tokio::runtime::Runtime;

use super::backups::UnchangedBackupWriter;
use crate::process::interrupt;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{BenchFleet, NODES};

const RUNS: usize = 15;
/// How long the writer runs before and after the transfer.
const WRITE_MARGIN: Duration = Duration::from_millis(400);
const DEADLINE: Duration = Duration::from_secs(20);

const FIGURE: Figure = Figure {
    name: "planned_transfer_to_next_write",
    unit: "ms",
    better: BetterDirection::Less,
    target: Some(1.0),
    peer_name: "limit of 50 ms",
    how: "",
    note: "`TransferLeader` while one writer continuously commits unchanged backups through the \
           coordinator that is neither the old nor the new leader: longest gap between \
           acknowledgements, from 400 ms before to 400 ms after",
};
const LIMIT_MS: f64 = 50.0;

/// Runs the benchmark and reports the result.
pub(super) fn measure(
    runtime: &Runtime,
    fleet: &mut BenchFleet,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let mut runs = RunSamples { ours: Vec::new(), peer: vec![LIMIT_MS] };
    for run in 0..RUNS {
        if run.is_multiple_of(5) {
            print_progress(&format!("planned transfer, run {} of {RUNS}", run + 1));
        }
        fleet.wait_healthy()?;
        let leader = fleet.leader()?;
        let gap = runtime.block_on(measure_one_transfer(fleet, leader))?;
        runs.ours.push(gap.as_secs_f64() * 1000.0);
        interrupt::check()?;
    }
    report.add(FIGURE, &runs)
}

async fn measure_one_transfer(fleet: &BenchFleet, leader: usize) -> Result<Duration> {
    let addresses = fleet.addresses();
    let next = (leader + 1) % NODES;
    let third = addresses[(leader + 2) % NODES].clone();
    let mut writer = UnchangedBackupWriter::start(fleet, 0, Some(&third)).await?;
    let over = AtomicBool::new(false);
    let is_over = || over.load(Ordering::Relaxed);
    let writing = writer.longest_gap(&is_over);
    let moving = async {
        tokio::time::sleep(WRITE_MARGIN).await;
        let moved = transfer(fleet, next as u64 + 1).await;
        tokio::time::sleep(WRITE_MARGIN).await;
        over.store(true, Ordering::Relaxed);
        moved
    };
    let (gap, moved) = tokio::join!(writing, moving);
    moved?;
    gap
}

async fn transfer(fleet: &BenchFleet, to: u64) -> Result<()> {
    let user = fleet.client(fleet.addresses())?;
    let request = v1::TransferLeaderRequest { node_id: to, ..Default::default() };
    let started = Instant::now();
    loop {
        let moved =
            user
                .call("transferring leadership", |channel| {
                    let request = request.clone();
                    async move {
                        v1::fleet_client::FleetClient::new(channel).transfer_leader(request).await
                    }
                })
                .await;
        match moved {
            Ok(_) => return Ok(()),
            // The target may lag slightly behind after the previous run.
            Err(error) if error.code() == Code::Unavailable && started.elapsed() < DEADLINE => {}
            Err(error) => return Err(error).context("leadership transfer failed"),
        }
        if started.elapsed() > DEADLINE {
            bail!("the leader did not change");
        }
    }
}

//! Measures the time from the start of a node's process until it serves a linearizable read.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use proto::v1;
use tokio::runtime::Runtime;

use super::snapshot_save::BenchmarkSize;
use crate::process::interrupt;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, RunSamples};
use crate::strongroom::{BenchFleet, NODES};

const RUNS: usize = 5;
const LIMIT_S: f64 = 5.0;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const DEADLINE: Duration = Duration::from_secs(120);

/// Runs the benchmark and reports the result.
pub(super) fn measure(
    runtime: &Runtime,
    fleet: &mut BenchFleet,
    size: BenchmarkSize,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let mut runs = RunSamples { ours: Vec::new(), peer: vec![LIMIT_S] };
    for run in 0..RUNS {
        print_progress(&format!(
            "restart with {} backups, run {} of {RUNS}",
            size.backups,
            run + 1
        ));
        fleet.wait_healthy()?;
        let node = (fleet.leader()? + 1) % NODES;
        fleet.stop_node(node)?;
        rustix::fs::sync();
        let began = Instant::now();
        fleet.start_node(node)?;
        runtime.block_on(wait_for_read(fleet, node, began))?;
        runs.ours.push(began.elapsed().as_secs_f64());
    }
    report.add(size.restart, &runs)
}

/// Polls the node, with a new connection each time, until it responds.
async fn wait_for_read(fleet: &BenchFleet, node: usize, began: Instant) -> Result<()> {
    let address = fleet.addresses().swap_remove(node);
    loop {
        interrupt::check()?;
        let (channel, _) = fleet.client(vec![address.clone()])?.channel();
        let mut client = v1::fleet_client::FleetClient::new(channel);
        let asked =
            client.list_clusters(v1::ListClustersRequest { stale: false, ..Default::default() });
        if matches!(tokio::time::timeout(Duration::from_secs(1), asked).await, Ok(Ok(_))) {
            return Ok(());
        }
        if began.elapsed() > DEADLINE {
            bail!("coordinator {} did not respond within {DEADLINE:?}", node + 1);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

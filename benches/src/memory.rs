//! Tracks the peak memory of strongroom's processes during the other benchmarks, and compares it
//! with the project's limits.

use anyhow::Result;

use crate::process::ServerProcess;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};

const AGENT: Figure = Figure {
    name: "agent_peak_resident",
    unit: "bytes",
    better: BetterDirection::Less,
    target: Some(1.0),
    peer_name: "limit of 128 MiB",
    how: "",
    note: "largest VmHWM of all agents of this run",
};
const COORDINATOR: Figure = Figure {
    name: "coordinator_peak_resident",
    unit: "bytes",
    better: BetterDirection::Less,
    target: Some(1.0),
    peer_name: "limit of 256 MiB",
    how: "",
    note: "largest VmHWM of all coordinators of this run",
};
const AGENT_LIMIT: u32 = 128 << 20;
const COORDINATOR_LIMIT: u32 = 256 << 20;

/// Peak resident sizes recorded so far.
#[derive(Debug, Default)]
pub(crate) struct MemoryPeaks {
    agents: Vec<u64>,
    coordinators: Vec<u64>,
}

impl MemoryPeaks {
    /// Records an agent's peak. Call this before it exits.
    pub(crate) fn record_agent(&mut self, server: &ServerProcess) -> Result<()> {
        self.agents.push(server.peak_resident_bytes()?);
        Ok(())
    }

    /// Records a coordinator's peak. Call this before it exits.
    pub(crate) fn record_coordinator(&mut self, server: &ServerProcess) -> Result<()> {
        self.coordinators.push(server.peak_resident_bytes()?);
        Ok(())
    }

    /// Reports the largest peaks.
    pub(crate) fn report(&self, report: &mut BenchmarkReport) -> Result<()> {
        for (figure, peaks, limit) in [
            (AGENT, &self.agents, AGENT_LIMIT),
            (COORDINATOR, &self.coordinators, COORDINATOR_LIMIT),
        ] {
            if let Some(peak) = peaks.iter().max() {
                // The value is far below 2^53, so the conversion is exact.
                #[allow(clippy::cast_precision_loss)]
                let ours = vec![*peak as f64];
                report.add(figure, &RunSamples { ours, peer: vec![f64::from(limit)] })?;
            }
        }
        Ok(())
    }
}

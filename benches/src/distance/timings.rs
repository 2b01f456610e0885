//! The times of one operation with and without delay, and the figures that are derived from them.

use anyhow::Result;

use super::network::{COORDINATOR_MILLIS, Distance};
use crate::backups::versus_restic;
use crate::report::figure::{BenchmarkReport, Figure, RunSamples};

/// Wall times in seconds, one per run.
#[derive(Debug, Default)]
pub(super) struct Timings {
    pub(super) near: Vec<f64>,
    pub(super) far: Vec<f64>,
}

impl Timings {
    pub(super) fn push(&mut self, distance: Distance, seconds: f64) {
        match distance {
            Distance::Near => self.near.push(seconds),
            Distance::Far => self.far.push(seconds),
        }
    }

    /// Returns each run's extra time in round trips to the coordinators, rounded.
    fn round_trips(&self) -> Vec<f64> {
        let delay = f64::from(COORDINATOR_MILLIS) / 1000.0;
        self.far.iter().zip(&self.near).map(|(far, near)| ((far - near) / delay).round()).collect()
    }

    /// Reports the number of round trips, compared with `limit`.
    pub(super) fn report_round_trips(
        &self,
        report: &mut BenchmarkReport,
        name: &str,
        limit: f64,
    ) -> Result<()> {
        let note = "the time with delay minus the time without, divided by the delay of 100 ms";
        let figure = figure(&format!("{name}_round_trips"), Some(1.0), note);
        let samples = RunSamples { ours: self.round_trips(), peer: vec![limit] };
        report.add(Figure { unit: "round trips", peer_name: "limit", ..figure }, &samples)
    }

    /// Reports the time with delay, compared with the time without.
    pub(super) fn report_slowdown(
        &self,
        report: &mut BenchmarkReport,
        name: &str,
        target: Option<f64>,
    ) -> Result<()> {
        let note = "wall time of the command, through the same proxies with and without delay";
        let figure = figure(&format!("{name}_beside_no_delay"), target, note);
        let samples = RunSamples { ours: self.far.clone(), peer: self.near.clone() };
        report.add(Figure { peer_name: "no delay", ..figure }, &samples)
    }
}

/// Reports strongroom's times, compared with restic's.
pub(super) fn report_beside_restic(
    report: &mut BenchmarkReport,
    name: &str,
    target: Option<f64>,
    ours: &[f64],
    restic: &[f64],
) -> Result<()> {
    let note = "wall time of the command; restic uses the same MinIO through the same proxy";
    let samples = RunSamples { ours: ours.to_vec(), peer: restic.to_vec() };
    report.add(figure(name, target, note), &samples)
}

fn figure(name: &str, target: Option<f64>, note: &'static str) -> Figure {
    versus_restic(format!("distance_{name}").leak(), "s", target, note)
}

#[cfg(test)]
mod tests {
    use super::Timings;

    #[test]
    fn round_trips_count_only_the_extra_time() {
        let timings = Timings { near: vec![0.5, 2.0], far: vec![1.11, 2.98] };
        assert_eq!(timings.round_trips(), [6.0, 10.0]);
    }
}

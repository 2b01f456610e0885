//! Simulates a year of hourly backups for one cluster. A real agent makes the backups as fast as it
//! can. They are then treated as one hour apart, and the benchmark measures the files of those that
//! the default policy keeps.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use coordinator::policy_file::{DEFAULT, PolicyFile};
use coordinator_core::{PointRow, RetentionCandidate, evaluate_rules};
use proto_types::LogTime;
use tokio::runtime::Runtime;

use super::bundle_path;
use crate::data;
use crate::fleet::agents::{self, BackupWriter};
use crate::fleet::rates::DurableWriter;
use crate::fleet::synthetic_state;
use crate::process::interrupt;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::BenchFleet;

const POINTS: u32 = 365 * 24;
const FILES: usize = 500;
/// Number of files that change in each backup.
const CHANGED: usize = 3;
const HOUR_MS: u64 = 3_600_000;

/// Runs the benchmark and reports the results. Leaves the coordinators stopped.
pub(in crate::fleet) fn measure(
    runtime: &Runtime,
    fleet: &mut BenchFleet,
    directory: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    print_progress(&format!("creating {POINTS} backups"));
    let source = fleet.agent_directory(&agents::name(0)).join("source");
    let write = |number: usize, round: u32| {
        std::fs::write(
            source.join(format!("{number}.yaml")),
            data::small_text(number, round.into()),
        )
    };
    (0..FILES).try_for_each(|number| write(number, 0))?;
    let mut agent = runtime.block_on(BackupWriter::start(fleet, 0, None))?.changing(false);
    let mut random = fastrand::Rng::with_seed(1);
    for round in 1..POINTS {
        interrupt::check()?;
        (0..CHANGED).try_for_each(|_| write(random.usize(..FILES), round))?;
        runtime.block_on(agent.write())?;
    }
    fleet.wait_healthy()?;
    let state = synthetic_state::stop_and_read_state(fleet, directory)?.state;
    let cluster = state.cluster_named(&agents::name(0)).context("cluster not found")?;
    let points: Vec<&PointRow> = state.points(&cluster.id).collect();
    let first = state.log_time().as_millis() - u64::from(POINTS) * HOUR_MS;
    let times = (0..).map(|hour| LogTime::from_millis(first + hour * HOUR_MS));
    let year = points.iter().zip(times).map(|(p, committed)| RetentionCandidate {
        committed,
        proofs: &p.proofs,
        is_requested: false,
    });
    let policies = PolicyFile::parse("default", DEFAULT)?.policies;
    let mut kept = BTreeSet::new();
    let keep = policies.list.first().context("the default has a policy")?.keep;
    evaluate_rules(&year.collect::<Vec<_>>(), keep, &policies.zone, &mut |at, _| {
        _ = kept.insert(at)
    });
    let taken = |places: &mut dyn Iterator<Item = usize>| {
        let needed: BTreeSet<_> = places.flat_map(|at| &points[at].needs).collect();
        let blocks = |id| Ok(bundle_path(&fleet.data_dir(0), id).metadata()?.blocks());
        let blocks = needed.iter().map(|id| blocks(id)).sum::<Result<u64>>()?;
        anyhow::Ok((
            f64::from(u32::try_from(blocks)?) / 2048.0,
            f64::from(u32::try_from(needed.len())?),
        ))
    };
    let (with, without) = (taken(&mut kept.iter().copied())?, taken(&mut (0..points.len()))?);
    let counts = (f64::from(u32::try_from(kept.len())?), f64::from(POINTS));
    for (name, unit, (ours, peer)) in [
        ("year_points", "points", counts),
        ("year_disk", "MiB", (with.0, without.0)),
        ("year_files", "files", (with.1, without.1)),
    ] {
        let note = "8,760 hourly backups (simulated time) of 500 files of 1 to 4 KiB, three of \
                    which change each time; disk blocks used on one coordinator under the default \
                    policy";
        let (better, peer_name) = (BetterDirection::Less, "no policy");
        let figure = Figure { name, unit, better, target: None, peer_name, how: "", note };
        report.add(figure, &RunSamples { ours: vec![ours], peer: vec![peer] })?;
    }
    Ok(())
}

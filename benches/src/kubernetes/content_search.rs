//! Measures `find --content` over 20 clusters with 2,000 objects and 100 backups each.

use std::path::Path;

use anyhow::{Result, ensure};

use super::load::{self, KubernetesLoad};
use super::server::BenchApiServer;
use super::{figure, source};
use crate::memory::MemoryPeaks;
use crate::process;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, Figure, RunSamples};
use crate::strongroom::{BenchFleet, StrongroomBinary, json};

const CLUSTERS: u64 = 20;
const OBJECTS: usize = 2000;
const BACKUPS: u64 = 100;
const CHANGES_PER_BACKUP: usize = 5;
const LIMIT_SECONDS: f64 = 10.0;

/// Runs the benchmark and reports the result. All agents watch one API server.
pub(crate) fn measure(
    program: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("search");
    let server = BenchApiServer::start(&directory.join("cluster"))?;
    let load = KubernetesLoad::new(&server)?;
    load.make(0..OBJECTS)?;
    let fleet = BenchFleet::start(program, &directory.join("fleet"))?;
    let enroll = |number| fleet.enroll_with(&format!("cluster-{number}"), &source(&server, true));
    let agents = (0..CLUSTERS).map(enroll).collect::<Result<Vec<_>>>()?;
    print_progress(&format!("creating {BACKUPS} backups of {CLUSTERS} clusters"));
    let mut random = fastrand::Rng::with_seed(1);
    for round in 1..BACKUPS {
        fleet.wait_for_backups(round)?;
        let changes =
            [(); CHANGES_PER_BACKUP].map(|()| load::version(random.usize(..OBJECTS), round));
        load.apply_objects(&changes)?;
    }
    fleet.wait_for_backups(BACKUPS)?;
    agents.into_iter().try_for_each(|agent| agent.stop(&mut MemoryPeaks::default()))?;
    let mut samples = RunSamples { ours: Vec::new(), peer: vec![LIMIT_SECONDS] };
    for _ in 0..3 {
        let mut find = fleet.user();
        find.args(["-o", "json", "find", "--content", "object-01234"]);
        let finished =
            process::run(find.args(fleet.shares().map(|it| format!("--share={}", it.display()))))?;
        let total = &json(&finished)?["total"];
        ensure!(*total == CLUSTERS, "found {total} objects in {CLUSTERS} clusters");
        samples.ours.push(finished.wall.as_secs_f64());
    }
    let note =
        "20 clusters with 2,000 objects and 100 backups of five changes; with the recovery key";
    report.add(Figure { note, ..figure("find_content", "s", 1.0, "limit") }, &samples)?;
    fleet.stop(&mut MemoryPeaks::default())?;
    drop(server);
    Ok(std::fs::remove_dir_all(&directory)?)
}

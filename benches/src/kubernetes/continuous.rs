//! Measures a watching agent in a busy cluster: how long a change is unprotected, and the resources that the agent
//! uses, compared with one full list.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::load::{self, KubernetesLoad};
use super::server::BenchApiServer;
use super::{OBJECTS, figure, source};
use crate::backups::bytes;
use crate::delay_proxy::RoundTripDelay;
use crate::memory::MemoryPeaks;
use crate::process;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, Figure, RunSamples};
use crate::strongroom::{AgentProcess, BenchFleet, StrongroomBinary, json};

const CHANGES: u32 = 600;
const INTERVAL: Duration = Duration::from_millis(100);
const LIMIT_SECONDS: f64 = 5.0;

/// Runs the benchmark and reports the results.
pub(crate) fn measure(
    program: &StrongroomBinary,
    work: &Path,
    tenfold: bool,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let (directory, link) = (work.join("continuous"), RoundTripDelay::default());
    let server = BenchApiServer::start(&directory.join("cluster"))?;
    let load = KubernetesLoad::new(&server)?;
    let fleet = BenchFleet::start_with(program, &directory.join("fleet"), Some(&link), "")?;
    let usage = |agent: &AgentProcess| {
        anyhow::Ok([agent.cpu()?.as_secs_f64(), bytes(link.bytes_sent()), bytes(server.reads())])
    };
    for numbers in std::iter::once(0..OBJECTS).chain(tenfold.then_some(OBJECTS..10 * OBJECTS)) {
        let size = numbers.end;
        print_progress(&format!("creating {} objects", numbers.len()));
        load.make(numbers)?;
        let lister = fleet.enroll_with(&format!("listing-{size}"), &source(&server, false))?;
        let before = usage(&lister)?;
        fleet.backup(&lister)?;
        let listed = usage(&lister)?.into_iter().zip(before).map(|(after, before)| after - before);
        lister.stop(&mut MemoryPeaks::default())?;

        let cluster = format!("watching-{size}");
        let agent = fleet.enroll_with(&cluster, &source(&server, true))?;
        fleet.wait_for_backup(&agent)?;
        process::pause(Duration::from_secs(10))?;
        print_progress(&format!("{CHANGES} changes among {size} objects"));
        let (before, began, mut changed) = (usage(&agent)?, Instant::now(), HashMap::new());
        for change in 0..CHANGES {
            process::pause((INTERVAL * change).saturating_sub(began.elapsed()))?;
            let object =
                load::version(change as usize * (size / CHANGES as usize) + 1, size as u64);
            changed.insert(object["metadata"]["name"].to_string(), jiff::Timestamp::now());
            load.apply_objects(&[object])?;
        }
        let (after, per_hour) = (usage(&agent)?, 3600.0 / began.elapsed().as_secs_f64());
        process::pause(Duration::from_secs(10))?;
        let mut delays = delays(&fleet, &cluster, &changed)?;
        agent.stop(&mut MemoryPeaks::default())?;

        let mut add = |name: &str, unit, target, (peer_name, peer), ours| {
            let note =
                "600 changes of different objects, 10 each second; usage is scaled to an hour";
            let name = format!("continuous_{size}_objects_{name}").leak();
            let figure = Figure { target, note, ..figure(name, unit, 1.0, peer_name) };
            report.add(figure, &RunSamples { ours: vec![ours], peer: vec![peer] })
        };
        delays.sort_by(f64::total_cmp);
        for (name, percent) in [("median_delay", 50), ("p99_delay", 99)] {
            let delay = delays[delays.len() * percent / 100];
            add(name, "s", Some(1.0), ("limit", LIMIT_SECONDS), delay)?;
        }
        let names = [("cpu", "s"), ("bytes_sent", "bytes"), ("api_requests", "requests")];
        for (at, ((name, unit), peer)) in names.into_iter().zip(listed).enumerate() {
            let ours = (after[at] - before[at]) * per_hour;
            add(name, unit, None, ("one full backup", peer), ours)?;
        }
    }
    fleet.stop(&mut MemoryPeaks::default())?;
    drop(server);
    Ok(std::fs::remove_dir_all(&directory)?)
}

/// Returns the seconds from each change, given by its object's quoted name, to the commit of the first
/// backup that has it.
fn delays(
    fleet: &BenchFleet,
    cluster: &str,
    changed: &HashMap<String, jiff::Timestamp>,
) -> Result<Vec<f64>> {
    let run = |arguments: &[&str]| {
        json(&process::run(fleet.user().args(["-o", "json"]).args(arguments))?)
    };
    let backups = run(&["backup", "list", cluster])?;
    let key = fleet.agent_directory(cluster).join("kek.key");
    let changes = run(&["changes", cluster, "--brief", "--kek", &key.to_string_lossy()])?;
    let groups = changes["groups"].as_array().into_iter().flatten();
    let mut delays = Vec::new();
    for change in groups.filter_map(|group| group["changes"].as_array()).flatten() {
        let name = change["path"].as_str().and_then(|it| it.rsplit('/').next()).unwrap_or_default();
        let Some(time) = changed.get(&format!("{name:?}")) else { continue };
        let mut backups = backups.as_array().into_iter().flatten();
        let backup = backups.find(|it| it["point"] == change["point"]);
        let committed = backup.and_then(|it| it["committed_ms"].as_i64());
        let committed = jiff::Timestamp::from_millisecond(committed.context("no commit time")?)?;
        delays.push(committed.duration_since(*time).as_secs_f64());
    }
    ensure!(delays.len() == changed.len(), "the backups have only {} changes", delays.len());
    Ok(delays)
}

//! Kubernetes benchmarks with 10,000 Secrets and ConfigMaps of 1 to 4 KiB, on a real API server and
//! etcd. They compare a backup with a plain list, and a restore with `kubectl` and plain applies.
//! They also measure the agent's memory use and its activity while idle.

pub(crate) mod client;
pub(crate) mod content_search;
pub(crate) mod continuous;
pub(crate) mod deleted;
mod helm_releases;
mod load;
pub(crate) mod month;
mod server;
mod storage;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::backups::{alternate, bytes};
use crate::memory::MemoryPeaks;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{AgentProcess, BenchFleet, StrongroomBinary};
use crate::{files, process};
use load::KubernetesLoad;
use server::BenchApiServer;
pub(crate) use storage::measure_storage;

const OBJECTS: usize = 10_000;
const MANY_OBJECTS: usize = 60_000;
const RUNS: usize = 5;
/// Number of initial backups, each paired with a list. Both take about a second and vary by 20%
/// between runs.
const BACKUPS: usize = 21;
/// How long to observe an idle cluster. This exceeds the watch duration and the unresponsiveness
/// timeout.
const IDLE_DURATION: Duration = Duration::from_secs(200);
const AGENT_LIMIT: u32 = 128 << 20;

const fn figure(name: &'static str, unit: &'static str, target: f64, peer: &'static str) -> Figure {
    Figure {
        name,
        unit,
        better: BetterDirection::Less,
        target: Some(target),
        peer_name: peer,
        how: "kubectl 1.34 in PATH, or run tests/peers/install kubernetes",
        note: "10,000 Secrets and ConfigMaps of 1 to 4 KiB; kube-apiserver, etcd, three \
               coordinators, agent and peer share this machine",
    }
}

/// Returns the TOML for a Kubernetes source.
fn source(server: &BenchApiServer, on_change: bool) -> String {
    format!(
        "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = {:?}\non_change = {on_change}\n",
        server.kubeconfig
    )
}

/// Runs the benchmarks and reports the results.
pub(crate) fn measure(
    program: &StrongroomBinary,
    work: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("kubernetes");
    let server = BenchApiServer::start(&directory.join("cluster"))?;
    let load = KubernetesLoad::new(&server)?;
    print_progress(&format!("creating {OBJECTS} objects"));
    load.make(0..OBJECTS)?;
    let fleet = BenchFleet::start(program, &directory.join("fleet"))?;
    let source = |on_change| source(&server, on_change);
    let mut memory = MemoryPeaks::default();
    let (mut backup, mut restore, mut kubectl) =
        (RunSamples::default(), RunSamples::default(), RunSamples::default());
    for run in 0..BACKUPS {
        print_progress(&format!("kubernetes, backup {} of {BACKUPS}", run + 1));
        let agent = fleet.enroll_with(&format!("kube-{run}"), &source(false))?;
        let RunSamples { ours, peer } = &mut backup;
        alternate(
            run,
            &directory,
            || {
                ours.push(fleet.backup(&agent)?.wall.as_secs_f64());
                Ok(())
            },
            Some(|| {
                peer.push(load.list(OBJECTS)?.as_secs_f64());
                Ok(())
            }),
        )?;
        agent.stop(&mut memory)?;
    }
    report.add(figure("kubernetes_backup", "s", 0.8, "a bare paged list"), &backup)?;
    measure_open(&fleet, "kube-0", report)?;
    let agent = fleet.enroll_with("kube-restored", &source(false))?;
    fleet.backup(&agent)?;
    let runs = crate::runs(RUNS);
    for run in 0..runs {
        print_progress(&format!("kubernetes, restore {} of {runs}", run + 1));
        let clear = || {
            load.remove()?;
            files::sync_and_warm_cache(&directory)
        };
        clear()?;
        restore.peer.push(load.apply(0..OBJECTS)?.as_secs_f64());
        clear()?;
        let ours = fleet.restore_kubernetes(&agent, &server.kubeconfig)?.wall.as_secs_f64();
        restore.ours.push(ours);
        load.require(OBJECTS)?;
        clear()?;
        kubectl.ours.push(ours);
        kubectl.peer.push(load.kubectl_apply(&directory, 0..OBJECTS)?.as_secs_f64());
    }
    agent.stop(&mut memory)?;
    let peak = |agent: &AgentProcess| Ok::<_, anyhow::Error>(bytes(agent.peak_resident_bytes()?));
    let follower = fleet.enroll_with("kube-follower", &source(true))?;
    let (lists, cpu) = measure_idle(&fleet, &follower, &server)?;
    let resident = [peak(&follower)?];
    follower.stop(&mut memory)?;

    print_progress(&format!("creating {MANY_OBJECTS} objects"));
    load.make(OBJECTS..MANY_OBJECTS)?;
    let lister = fleet.enroll_with("kube-many", &source(false))?;
    fleet.backup(&lister)?;
    let listed = peak(&lister)?;
    lister.stop(&mut memory)?;
    let follower = fleet.enroll_with("kube-many-followed", &source(true))?;
    fleet.wait_for_backup(&follower)?;
    let followed = peak(&follower)?;
    follower.stop(&mut memory)?;
    fleet.stop(&mut memory)?;

    let limit = |ours: Vec<f64>, limit: f64| RunSamples { ours, peer: vec![limit] };
    report.add(figure("kubernetes_restore", "s", 0.9, "bare concurrent applies"), &restore)?;
    let name = "kubernetes_restore_beside_kubectl";
    report.add(figure(name, "s", 5.0, "kubectl apply --server-side"), &kubectl)?;
    let name = "kubernetes_unchanged_lists";
    report.add(figure(name, "requests", 1.0, "limit of 1 (0 expected)"), &limit(lists, 1.0))?;
    report.add(figure("kubernetes_unchanged_cpu", "cores", 1.0, "limit"), &limit(cpu, 0.01))?;
    let resident_limit = f64::from(AGENT_LIMIT);
    for (name, ours) in [
        ("kubernetes_agent_resident", resident.to_vec()),
        ("kubernetes_agent_resident_60000", vec![listed]),
        ("kubernetes_agent_resident_60000_followed", vec![followed]),
    ] {
        let figure = figure(name, "bytes", 1.0, "limit of 128 MiB");
        report.add(figure, &limit(ours, resident_limit))?;
    }
    drop(server);
    Ok(std::fs::remove_dir_all(&directory)?)
}

/// Measures the web UI's pages for a backup with many objects.
pub(crate) fn measure_ui(
    program: &StrongroomBinary,
    work: &Path,
    tenfold: bool,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let directory = work.join("ui-objects");
    let server = BenchApiServer::start(&directory.join("cluster"))?;
    let (load, fleet) =
        (KubernetesLoad::new(&server)?, BenchFleet::start(program, &directory.join("fleet"))?);
    let agent = fleet.enroll_with("big", &source(&server, false))?;
    for numbers in std::iter::once(0..OBJECTS).chain(tenfold.then_some(OBJECTS..10 * OBJECTS)) {
        let size = format!("{}_objects", numbers.end);
        print_progress(&format!("creating {} objects", numbers.len()));
        load.make(numbers)?;
        fleet.backup(&agent)?;
        let newest = process::run(fleet.user().args(["-o", "json", "backup", "show", "big"]))?;
        let backup = format!("/backups/big@{}", crate::strongroom::json(&newest)?["sequence"]);
        let item = "item=kubernetes/core/ConfigMap/load/object-05000";
        let pages: [(&str, &str, &str); 5] = [
            ("folder", &format!("{backup}?folder=kubernetes/load/Secret"), "backup show big KEY"),
            ("item", &format!("{backup}?{item}"), ""),
            ("search_names", &format!("{backup}?q=object-09"), ""),
            ("search_contents", &format!("{backup}?q=absent&contents=on"), ""),
            ("history", &format!("/clusters/big/history?{item}"), "history cm/object-05000 KEY"),
        ];
        crate::ui::measure(&server.runtime, &fleet, &directory, &size, &pages, report)?;
    }
    agent.stop(&mut MemoryPeaks::default())?;
    fleet.stop(&mut MemoryPeaks::default())?;
    drop(server);
    Ok(std::fs::remove_dir_all(&directory)?)
}

/// Measures `open` from its start until kubectl has printed one object, and until it has listed all.
fn measure_open(fleet: &BenchFleet, cluster: &str, report: &mut BenchmarkReport) -> Result<()> {
    let kubectl = server::find_binary("kubectl")?;
    let key = fleet.shares().map(|share| format!("--share={}", share.display()));
    for (name, arguments, target) in [
        ("first_answer", "get cm/object-05000 -n load -o yaml", Some(1.0)),
        ("list", "get cm,secret -A", None),
    ] {
        let mut samples = RunSamples::default();
        for _ in 0..RUNS {
            let mut open = fleet.user();
            open.args(["open", cluster]).args(&key).arg("--").arg(&kubectl);
            samples.ours.push(process::run(open.args(arguments.split(' ')))?.wall.as_secs_f64());
            samples.peer.push(1.0);
        }
        let name = format!("open_{OBJECTS}_objects_{name}").leak();
        let note = "from the start of strongroom open until kubectl has exited";
        report.add(Figure { target, note, ..figure(name, "s", 1.0, "limit") }, &samples)?;
    }
    Ok(())
}

/// Measures an agent's list requests and CPU use while nothing changes.
fn measure_idle(
    fleet: &BenchFleet,
    agent: &AgentProcess,
    server: &BenchApiServer,
) -> Result<(Vec<f64>, Vec<f64>)> {
    fleet.wait_for_backup(agent)?;
    // Let the activity after the first backup subside.
    process::pause(Duration::from_secs(10))?;
    let (lists, cpu) = (server.lists(), agent.cpu()?);
    process::pause(IDLE_DURATION)?;
    let cpu = (agent.cpu()? - cpu).as_secs_f64() / IDLE_DURATION.as_secs_f64();
    Ok((vec![bytes(server.lists() - lists)], vec![cpu]))
}

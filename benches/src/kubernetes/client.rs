//! Compares strongroom's Kubernetes client with kube's own: new connections, and large lists.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use source_kubernetes::api::list::{ListEvent, ListSelector, Lister};
use source_kubernetes::{KindName, KubeApi, KubeConnection, ServedKind, ServedKinds};

use super::figure;
use super::load::{KubernetesLoad, NAMESPACE};
use super::server::{self, BenchApiServer};
use crate::backups::bytes;
use crate::data::small_text;
use crate::process::{self, interrupt};
use crate::report::figure::{BenchmarkReport, Figure, RunSamples};

const CONNECTIONS: usize = 61;
const REQUESTS: usize = 4;
const LISTS: usize = 11;
const OBJECTS: usize = 4000;
const OBJECT_BYTES: usize = 4096;

/// Runs the benchmark and reports the results.
pub(crate) fn measure(work: &Path, report: &mut BenchmarkReport) -> Result<()> {
    let directory = work.join("client");
    let server = BenchApiServer::start(&directory)?;
    let (load, runtime) = (KubernetesLoad::new(&server)?, &server.runtime);
    let connection = KubeConnection { kubeconfig: Some(server.kubeconfig.clone()), context: None };

    let ours = || {
        runtime.block_on(async {
            let api = KubeApi::connect_agent(&connection).await?;
            for _ in 0..REQUESTS {
                api.cluster_uid().await?;
            }
            anyhow::Ok(())
        })
    };
    let kube = || {
        runtime.block_on(async {
            let client = server::client(&server.kubeconfig).await?;
            for _ in 0..REQUESTS {
                let request = http::Request::get("/api/v1/namespaces/kube-system");
                client.request::<Value>(request.body(Vec::new())?).await?;
            }
            anyhow::Ok(())
        })
    };
    let note = "a new client and connection, and four small requests";
    compare(&[("kube", &kube), ("connect", &ours)], CONNECTIONS, note, report)?;

    load.apply_objects(&(0..OBJECTS).map(object).collect::<Vec<_>>())?;
    let api = runtime.block_on(KubeApi::connect_agent(&connection))?;
    let kinds = runtime.block_on(ServedKinds::discover(&api))?;
    let list = |lister: fn(&KubeApi, &ServedKind, ListSelector) -> Lister| {
        let mut count = 0;
        for name in ["ConfigMap", "Secret"] {
            let kind = kinds.get(&KindName::new("", name)).context("a core kind is not served")?;
            runtime.block_on(lister(&api, kind, ListSelector::default()).all(|event| {
                if let ListEvent::Object(object) = event {
                    count += usize::from(object["metadata"]["namespace"] == NAMESPACE);
                }
            }))?;
        }
        ensure!(count == OBJECTS, "found {count} objects, expected {OBJECTS}");
        anyhow::Ok(())
    };
    let clients: &[Client<'_>] = &[
        ("kube", &|| load.require(OBJECTS)),
        ("list_json", &|| list(Lister::new)),
        ("list_protobuf", &|| list(Lister::of_contents)),
    ];
    compare(clients, LISTS, "2,000 Secrets and 2,000 ConfigMaps of 4 KiB", report)?;
    drop(server);
    Ok(std::fs::remove_dir_all(&directory)?)
}

fn object(number: usize) -> Value {
    let (kind, field) =
        if number.is_multiple_of(2) { ("ConfigMap", "data") } else { ("Secret", "stringData") };
    let text: String = small_text(number, 0).chars().cycle().take(OBJECT_BYTES).collect();
    json!({"apiVersion": "v1", "kind": kind,
        "metadata": {"name": format!("object-{number:05}"), "namespace": NAMESPACE},
        field: {"config.yaml": text}})
}

/// The name of a client's figures, and its task.
type Client<'a> = (&'a str, &'a dyn Fn() -> Result<()>);

/// Runs the clients in turn, and reports each beside the first, which is kube's.
fn compare(
    clients: &[Client<'_>],
    runs: usize,
    note: &'static str,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let (server, own) = (process::child_named("kube-apiserver")?, std::process::id());
    let cpu = || anyhow::Ok([process::cpu(own)?, process::cpu(server)?]);
    let mut samples = vec![[Vec::new(), vec![0.0], vec![0.0]]; clients.len()];
    for run in 0..runs {
        interrupt::check()?;
        for at in (0..clients.len()).map(|turn| (run + turn) % clients.len()) {
            let (before, start) = (cpu()?, Instant::now());
            (clients[at].1)()?;
            let [wall, cpu_means @ ..] = &mut samples[at];
            wall.push(start.elapsed().as_secs_f64());
            // CPU time has a resolution of 10 ms, so only its mean is precise enough.
            for ((mean, after), before) in cpu_means.iter_mut().zip(cpu()?).zip(before) {
                mean[0] += (after - before).as_secs_f64() / bytes(runs as u64);
            }
        }
    }
    for ((task, _), ours) in clients.iter().zip(&samples).skip(1) {
        for (at, measure) in ["wall", "cpu", "server_cpu"].into_iter().enumerate() {
            let name = format!("client_{task}_{measure}").leak();
            let figure = Figure { target: None, note, ..figure(name, "s", 1.0, "kube's client") };
            report.add(
                figure,
                &RunSamples { ours: ours[at].clone(), peer: samples[0][at].clone() },
            )?;
        }
    }
    Ok(())
}

//! Compares the size of a cluster's first backup with a tar.gz of the same objects.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;

use super::load::KubernetesLoad;
use super::server::{BenchApiServer, find_binary};
use super::{OBJECTS, figure, helm_releases, source};
use crate::backups::bytes;
use crate::memory::MemoryPeaks;
use crate::process;
use crate::report::figure::{BenchmarkReport, Figure, RunSamples};
use crate::strongroom::{BenchFleet, StrongroomBinary};

/// The objects in a measured cluster.
enum ClusterContent<'a> {
    /// The `manifests` directory of kube-prometheus.
    Manifests(&'a Path),
    Generated,
    HelmReleases,
}

/// Measures the generated objects and Helm releases, and the kube-prometheus `manifests` if they
/// are given.
pub(crate) fn measure_storage(
    program: &StrongroomBinary,
    work: &Path,
    manifests: Option<&Path>,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let (directory, kubectl) = (work.join("storage"), find_binary("kubectl")?);
    let generated = [ClusterContent::Generated, ClusterContent::HelmReleases];
    for content in manifests.map(ClusterContent::Manifests).into_iter().chain(generated) {
        let current = if let ClusterContent::Manifests(path) = content { path } else { work };
        let server = BenchApiServer::start(&directory.join("cluster"))?;
        let kubectl = |arguments: &str| {
            let mut command = Command::new(&kubectl);
            command.env("KUBECONFIG", &server.kubeconfig).env("HOME", &directory);
            process::run(command.current_dir(current).args(arguments.split(' ')))
        };
        let (name, target) = match content {
            ClusterContent::Manifests(_) => {
                kubectl("apply --server-side -f setup")?;
                kubectl("wait --for condition=Established --all crd")?;
                kubectl("apply --server-side -f .")?;
                // No pod serves this API, so discovery would fail.
                kubectl("delete --ignore-not-found apiservice v1beta1.metrics.k8s.io")?;
                ("kubernetes_stored_bytes", Some(1.2))
            }
            ClusterContent::Generated => {
                KubernetesLoad::new(&server)?.make(0..OBJECTS)?;
                ("kubernetes_stored_bytes_generated", None)
            }
            ClusterContent::HelmReleases => {
                KubernetesLoad::new(&server)?.apply_objects(&helm_releases::secrets(200)?)?;
                ("kubernetes_stored_bytes_helm_releases", None)
            }
        };
        let mut fleet = BenchFleet::start(program, &directory.join("fleet"))?;
        let agent = fleet.enroll_with("stored", &source(&server, false))?;
        fleet.backup(&agent)?;
        let ours = fleet.bytes_of_one_copy()?;
        let restored = directory.join("restored");
        fleet.restore(&agent, &restored)?;

        let kinds =
            String::from_utf8(kubectl("api-resources --verbs=list,create -o name")?.stdout)?;
        let kinds = kinds.trim().replace('\n', ",");
        let list = kubectl(&format!("get {kinds} -A -o json --show-managed-fields"))?;
        let peer = archive_size(&serde_json::from_slice(&list.stdout)?, &restored)?;
        let note = "all bundles on one coordinator; the archive has the JSON of each backed-up object once";
        let figure = Figure { target, note, ..figure(name, "bytes", 0.0, "tar.gz") };
        report.add(figure, &RunSamples { ours: vec![bytes(ours)], peer: vec![bytes(peer)] })?;
        agent.stop(&mut MemoryPeaks::default())?;
        fleet.stop(&mut MemoryPeaks::default())?;
        drop(server);
        std::fs::remove_dir_all(&directory)?;
    }
    Ok(())
}

/// Returns the size of a tar.gz of the listed objects that also have a file in `restored`.
fn archive_size(list: &Value, restored: &Path) -> Result<u64> {
    let mut objects = BTreeMap::new();
    for object in list["items"].as_array().context("kubectl printed no list")? {
        let text = |pointer| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let group = text("/apiVersion").split_once('/').map_or("core", |(group, _)| group);
        let path = [group, text("/kind"), text("/metadata/namespace"), text("/metadata/name")]
            .join("/")
            .replace("//", "/");
        objects.extend(restored.join(&path).exists().then(|| (path, object.to_string())));
    }
    crate::progress::print_progress(&format!("archiving {} objects", objects.len()));
    tar_gz_size(objects)
}

/// Returns the size of a tar.gz of these paths and contents.
pub(super) fn tar_gz_size(objects: impl IntoIterator<Item = (String, String)>) -> Result<u64> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (path, json) in objects {
        let mut header = tar::Header::new_gnu();
        header.set_size(json.len() as u64);
        archive.append_data(&mut header, path, json.as_bytes())?;
    }
    Ok(archive.into_inner()?.finish()?.len() as u64)
}

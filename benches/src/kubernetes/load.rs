//! The Kubernetes objects for the benchmarks, and a minimal client that lists and applies them as a
//! baseline.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use kube::api::{ListParams, Patch, PatchParams, Request};
use serde_json::{Value, json};

use super::server::{BenchApiServer, find_binary};
use crate::data::small_text;
use crate::process::{self, interrupt};

pub(super) const NAMESPACE: &str = "load";
/// Request concurrency, equal to strongroom's.
const CONCURRENCY: usize = 128;
/// Default page size of client libraries.
const PAGE: u32 = 500;

/// The benchmark objects on one API server.
pub(super) struct KubernetesLoad<'a> {
    server: &'a BenchApiServer,
}

fn collection(plural: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/{plural}")
}

/// Returns a deterministic object of 1 to 4 KiB.
fn object(number: usize) -> Value {
    version(number, 0)
}

/// Returns an object as it is after a round of changes.
pub(super) fn version(number: usize, round: u64) -> Value {
    let kind = if number.is_multiple_of(2) { "ConfigMap" } else { "Secret" };
    let text = small_text(number, round);
    let field = if kind == "Secret" { "stringData" } else { "data" };
    json!({"apiVersion": "v1", "kind": kind,
        "metadata": {"name": format!("object-{number:05}"), "namespace": NAMESPACE,
            "labels": {"app": "load"}},
        field: {"config.yaml": text}})
}

impl<'a> KubernetesLoad<'a> {
    pub(super) fn new(server: &'a BenchApiServer) -> Result<Self> {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace",
            "metadata": {"name": NAMESPACE}});
        let request = Request::new("/api/v1/namespaces")
            .create(&Default::default(), namespace.to_string().into_bytes())?;
        server.runtime.block_on(server.client.request_text(request))?;
        Ok(Self { server })
    }

    pub(super) fn make(&self, numbers: Range<usize>) -> Result<()> {
        self.apply(numbers).map(drop)
    }

    /// Creates objects with server-side apply, at the same concurrency as strongroom.
    pub(super) fn apply(&self, numbers: Range<usize>) -> Result<Duration> {
        self.apply_objects(&numbers.map(object).collect::<Vec<_>>())
    }

    /// Like [`Self::apply`], for any Secrets and ConfigMaps.
    pub(super) fn apply_objects(&self, objects: &[Value]) -> Result<Duration> {
        let client = &self.server.client;
        let parameters = PatchParams::apply("benches").force();
        let begun = Instant::now();
        let sending = stream::iter(objects).map(|object| {
            let parameters = &parameters;
            async move {
                interrupt::check()?;
                let plural = if object["kind"] == "Secret" { "secrets" } else { "configmaps" };
                let name = object["metadata"]["name"].as_str().unwrap_or_default();
                let request = Request::new(collection(plural));
                let request = request.patch(name, parameters, &Patch::Apply(object))?;
                client.request::<Value>(request).await?;
                anyhow::Ok(())
            }
        });
        let done = sending.buffer_unordered(CONCURRENCY).try_collect::<()>();
        self.server.runtime.block_on(done)?;
        Ok(begun.elapsed())
    }

    /// Lists all objects page by page, checks their count, and returns the elapsed time.
    pub(super) fn list(&self, expected: usize) -> Result<Duration> {
        let begun = Instant::now();
        let count = self.server.runtime.block_on(async {
            let mut count = 0;
            for plural in ["configmaps", "secrets"] {
                let mut parameters = ListParams::default().limit(PAGE);
                loop {
                    let request = Request::new(collection(plural)).list(&parameters)?;
                    let page: Value = self.server.client.request(request).await?;
                    count += page["items"].as_array().map_or(0, Vec::len);
                    match page["metadata"]["continue"].as_str().filter(|token| !token.is_empty()) {
                        Some(token) => parameters = parameters.continue_token(token),
                        None => break,
                    }
                }
            }
            anyhow::Ok(count)
        })?;
        let took = begun.elapsed();
        ensure!(count == expected, "found {count} objects, expected {expected}");
        Ok(took)
    }

    /// Fails unless exactly `expected` objects exist.
    pub(super) fn require(&self, expected: usize) -> Result<()> {
        self.list(expected).map(drop)
    }

    /// Returns all objects, as JSON of the API server.
    pub(super) fn objects(&self) -> Result<Vec<Value>> {
        let mut objects = Vec::new();
        for plural in ["configmaps", "secrets"] {
            let request = Request::new(collection(plural)).list(&ListParams::default())?;
            let mut list: Value =
                self.server.runtime.block_on(self.server.client.request(request))?;
            objects.append(list["items"].as_array_mut().context("the list has no items")?);
        }
        Ok(objects)
    }

    pub(super) fn delete_secret(&self, secret: &Value) -> Result<()> {
        let name = secret["metadata"]["name"].as_str().unwrap_or_default();
        let request = Request::new(collection("secrets")).delete(name, &Default::default())?;
        Ok(self.server.runtime.block_on(self.server.client.request_text(request)).map(drop)?)
    }

    /// Deletes all objects.
    pub(super) fn remove(&self) -> Result<()> {
        for plural in ["configmaps", "secrets"] {
            let request = http::Request::delete(collection(plural)).body(Vec::new())?;
            self.server.runtime.block_on(self.server.client.request_text(request))?;
        }
        self.require(0)
    }

    /// Applies the objects from one file with `kubectl`.
    pub(super) fn kubectl_apply(
        &self,
        directory: &Path,
        numbers: Range<usize>,
    ) -> Result<Duration> {
        let kubectl = find_binary("kubectl")?;
        let file = directory.join("objects.json");
        let items: Vec<Value> = numbers.map(object).collect();
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        std::fs::write(&file, list.to_string()).context("cannot write the objects")?;
        let mut command = Command::new(kubectl);
        command.args(["apply", "--server-side", "-f"]).arg(&file);
        command.env("KUBECONFIG", &self.server.kubeconfig).env("HOME", directory);
        Ok(process::run(&mut command)?.wall)
    }
}

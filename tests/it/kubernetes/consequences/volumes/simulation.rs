//! The parts of a cluster that the control plane lacks: a provisioner, a scheduler, a kubelet, and an
//! operator. The real controller manager binds the volumes, and erases their directories.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use tests::KubeServer;

use super::super::dump::{elements, text};

pub(super) const WIDGETS: &str = "/apis/example.com/v1";

pub(super) struct Simulation<'a> {
    pub(super) server: &'a KubeServer,
    /// Whether deleted pods keep running, as they do during their grace period.
    pub(super) holds_pods: Cell<bool>,
    pub(super) stops_operator: Cell<bool>,
}

fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

fn path(root: &str, resource: &str, object: &Value) -> String {
    format!(
        "{root}/namespaces/{}/{resource}/{}",
        text(&object["metadata"]["namespace"]),
        name(object)
    )
}

/// The objects that the simulation acts on.
struct Objects {
    claims: Vec<Value>,
    volumes: Vec<Value>,
    pods: Vec<Value>,
    sets: Vec<Value>,
    widgets: Vec<Value>,
}

impl Simulation<'_> {
    /// Kubernetes erases only `hostPath` directories whose path contains `/tmp/`.
    fn disks(&self) -> PathBuf {
        self.server.directory().join("tmp")
    }

    /// Returns the volumes that still have their file.
    pub(super) fn intact_volumes(&self) -> BTreeSet<String> {
        let disks = std::fs::read_dir(self.disks()).into_iter().flatten().flatten();
        let disks = disks.filter(|disk| disk.path().join("rows").exists());
        disks.map(|disk| disk.file_name().into_string().unwrap()).collect()
    }

    async fn list(&self, path: &str) -> Vec<Value> {
        // The server responds with 429 until its cache of a new kind is ready.
        let list =
            tests::wait::until(path, async || self.server.request("GET", path, None).await.ok());
        elements(&list.await["items"]).to_vec()
    }

    async fn read(&self) -> Objects {
        Objects {
            claims: self.list("/api/v1/persistentvolumeclaims").await,
            volumes: self.list("/api/v1/persistentvolumes").await,
            pods: self.list("/api/v1/pods").await,
            sets: self.list("/apis/apps/v1/statefulsets").await,
            widgets: self.list(&format!("{WIDGETS}/widgets")).await,
        }
    }

    /// Runs a test while the simulation acts.
    pub(super) async fn run<T>(&self, test: impl Future<Output = T>) -> T {
        let act = async {
            loop {
                for (method, path, body) in self.requests(&self.read().await) {
                    // The next round repeats a request that has lost a race.
                    let _ = self.server.request(method, &path, Some(&body)).await;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::select! { result = Box::pin(test) => result, never = act => never }
    }

    fn requests(&self, objects: &Objects) -> Vec<(&'static str, String, Value)> {
        let Objects { claims, volumes, pods, sets, widgets } = objects;
        let mut requests = Vec::new();
        let delete = |path: String, object: &Value| {
            (
                "DELETE",
                path,
                json!({"gracePeriodSeconds": 0, "preconditions": {"uid": object["metadata"]["uid"]}}),
            )
        };
        for claim in
            claims.iter().filter(|it| it["spec"]["volumeName"].is_null() && !is_terminating(it))
        {
            let (metadata, volume) =
                (&claim["metadata"], format!("pvc-{}", text(&claim["metadata"]["uid"])));
            let is_requested =
                !metadata["annotations"]["volume.kubernetes.io/storage-provisioner"].is_null();
            if is_requested && volumes.iter().all(|it| name(it) != volume) {
                let disk = self.disks().join(&volume);
                std::fs::create_dir_all(&disk).unwrap();
                std::fs::write(disk.join("rows"), name(claim)).unwrap();
                let class = &claim["spec"]["storageClassName"];
                let spec = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": disk},
                    "capacity": claim["spec"]["resources"]["requests"],
                    "persistentVolumeReclaimPolicy": if class == "retain" { "Retain" } else { "Delete" },
                    "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                        "namespace": metadata["namespace"], "name": metadata["name"], "uid": metadata["uid"]}});
                requests.push((
                    "POST",
                    "/api/v1/persistentvolumes".to_owned(),
                    json!({"metadata": {"name": volume}, "spec": spec}),
                ));
            }
        }
        for pod in pods {
            let is_usable = |volume: &Value| {
                let claim = json!({"metadata": {"namespace": pod["metadata"]["namespace"], "name": volume["persistentVolumeClaim"]["claimName"]}});
                let is_it = |it: &&Value| path("", "", it) == path("", "", &claim);
                volume["persistentVolumeClaim"].is_null()
                    || claims
                        .iter()
                        .find(is_it)
                        .is_some_and(|it| it["status"]["phase"] == "Bound" && !is_terminating(it))
            };
            if is_terminating(pod) && !self.holds_pods.get() {
                requests.push(delete(path("/api/v1", "pods", pod), pod));
            } else if pod["spec"]["nodeName"].is_null()
                && elements(&pod["spec"]["volumes"]).iter().all(is_usable)
            {
                let binding = json!({"metadata": {"name": name(pod), "uid": pod["metadata"]["uid"]}, "target": {"name": "node"}});
                requests.push(("POST", path("/api/v1", "pods", pod) + "/binding", binding));
            }
        }
        // The operator scales the StatefulSet to the Widget's size, and deletes the PVCs above it.
        for widget in widgets.iter().filter(|_| !self.stops_operator.get()) {
            let Some(set) = sets.iter().find(|it| path("", "", it) == path("", "", widget)) else {
                continue;
            };
            if set["spec"]["replicas"] != widget["spec"]["size"] {
                let mut scaled = set.clone();
                scaled["spec"]["replicas"] = widget["spec"]["size"].clone();
                requests.push(("PUT", path("/apis/apps/v1", "statefulsets", set), scaled));
            }
            let prefix = path("", "", set)
                .replace(&format!("//{}", name(set)), &format!("//data-{}-", name(set)));
            let is_removed = |claim: &&Value| {
                let ordinal =
                    path("", "", claim).strip_prefix(&prefix).and_then(|it| it.parse::<u64>().ok());
                ordinal >= set["spec"]["replicas"].as_u64() && !is_terminating(claim)
            };
            requests.extend(
                claims
                    .iter()
                    .filter(is_removed)
                    .map(|it| delete(path("/api/v1", "persistentvolumeclaims", it), it)),
            );
        }
        requests
    }

    /// Makes the StatefulSet controller retry now. It does not watch PVCs, and its backoff grows to
    /// 1,000 seconds while one is being deleted.
    async fn end_backoff(&self, set: &Value) {
        let mut touched = set.clone();
        let version = &set["metadata"]["resourceVersion"];
        touched["status"]["conditions"] =
            json!([{"type": "Retried", "status": "True", "message": version}]);
        let path = path("/apis/apps/v1", "statefulsets", set) + "/status";
        // A conflict means that the set has changed, which has the same effect.
        let _ = self.server.request("PUT", &path, Some(&touched)).await;
    }

    /// Returns an object on which a controller or the simulation still has to act, and hastens that.
    async fn unsettled(&self) -> Option<String> {
        let objects = self.read().await;
        let uids: BTreeSet<&str> =
            objects.claims.iter().map(|it| text(&it["metadata"]["uid"])).collect();
        let is_held = |claim: &Value| {
            let pods = objects.pods.iter().filter(|it| {
                it["metadata"]["namespace"] == claim["metadata"]["namespace"]
                    && it["spec"]["nodeName"].is_string()
            });
            pods.flat_map(|it| elements(&it["spec"]["volumes"]))
                .any(|it| it["persistentVolumeClaim"]["claimName"] == name(claim))
        };
        let claim = objects.claims.iter().find(|it| match is_terminating(it) {
            true => !is_held(it),
            false => it["status"]["phase"] != "Bound",
        });
        let volume = objects.volumes.iter().find(|it| {
            let is_released =
                it["spec"]["claimRef"]["uid"].as_str().is_some_and(|uid| !uids.contains(uid));
            // The volume guard keeps such a volume bound.
            let is_held = it["metadata"]["labels"]["strongroom.internal/erasure"] == "delayed"
                && it["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
                && it["status"]["phase"] == "Bound";
            is_released
                && !is_held
                && (it["status"]["phase"] != "Released"
                    || it["spec"]["persistentVolumeReclaimPolicy"] != "Retain")
        });
        let is_blocked = |set: &Value| {
            objects.claims.iter().chain(&objects.pods).any(|it| {
                is_terminating(it) && it["metadata"]["namespace"] == set["metadata"]["namespace"]
            })
        };
        let set = objects.sets.iter().find(|set| {
            let pods = objects.pods.iter().filter(|it| {
                it["metadata"]["ownerReferences"][0]["uid"] == set["metadata"]["uid"]
                    && !is_terminating(it)
            });
            match is_terminating(set) {
                true => !self.holds_pods.get(),
                false => set["spec"]["replicas"] != pods.count() && !is_blocked(set),
            }
        });
        if let Some(set) = set {
            self.end_backoff(set).await;
        }
        let namespaces = self.list("/api/v1/namespaces").await;
        let namespace = namespaces.iter().filter(|it| is_terminating(it)).find(|namespace| {
            let mut pods =
                objects.pods.iter().filter(|it| it["metadata"]["namespace"] == name(namespace));
            !self.holds_pods.get() || !pods.all(is_terminating)
        });
        let request =
            self.requests(&objects).pop().map(|(method, path, _)| format!("{method} {path}"));
        request.or(claim
            .or(volume)
            .or(set)
            .or(namespace)
            .map(|it| format!("{} {}", it["metadata"]["namespace"], name(it))))
    }

    pub(super) async fn settle(&self) {
        let (mut last, mut calm_rounds) = (None, 0);
        let is_settled = async || {
            let now = self.unsettled().await;
            calm_rounds = if now.is_none() { calm_rounds + 1 } else { 0 };
            if let Some(object) = now.filter(|it| last.replace(it.clone()).as_ref() != Some(it)) {
                println!("waiting for {object}");
            }
            calm_rounds > 1
        };
        tests::wait::until_true("the volumes have settled", is_settled).await;
    }
}

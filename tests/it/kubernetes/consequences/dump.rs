//! Reads all objects of a cluster once its controllers have settled.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use serde_json::Value;
use tests::KubeServer;

/// The objects by their path in a backup.
pub(super) type ClusterDump = BTreeMap<String, Value>;

/// The resources that change all the time.
const VOLATILE: [&str; 3] = ["events", "leases", "componentstatuses"];

pub(super) fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns `None` if a kind is being added or removed.
async fn read(server: &KubeServer) -> Option<ClusterDump> {
    let get = async |path: String| server.request("GET", &path, None).await.ok();
    let groups = get("/apis".to_owned()).await?;
    let versions = elements(&groups["groups"]).iter().map(|group| {
        (
            text(&group["name"]),
            format!("/apis/{}", text(&group["preferredVersion"]["groupVersion"])),
        )
    });
    let mut dump = ClusterDump::new();
    for (group, root) in versions.chain([("core", "/api/v1".to_owned())]) {
        let served = get(root.clone()).await?;
        let kinds = elements(&served["resources"]).iter().filter(|kind| {
            elements(&kind["verbs"]).contains(&"list".into())
                && !VOLATILE.contains(&text(&kind["name"]))
        });
        let lists =
            kinds.map(async |kind| (kind, get(format!("{root}/{}", text(&kind["name"]))).await));
        for (kind, list) in join_all(lists).await {
            for object in elements(&list?["items"]) {
                let metadata = &object["metadata"];
                let parts = [
                    group,
                    text(&kind["kind"]),
                    text(&metadata["namespace"]),
                    text(&metadata["name"]),
                ];
                dump.insert(parts.join("/").replace("//", "/"), object.clone());
            }
        }
    }
    Some(dump)
}

/// Returns an object on which a controller still has to act.
fn unsettled(dump: &ClusterDump) -> Option<&String> {
    let uids: BTreeSet<&str> = dump.values().map(|it| text(&it["metadata"]["uid"])).collect();
    let is_unsettled = |(path, object): &(&String, &Value)| {
        let (metadata, status) = (&object["metadata"], &object["status"]);
        let is_rolling = path.starts_with("apps/StatefulSet/")
            && (status["observedGeneration"] != metadata["generation"]
                || status["replicas"] != object["spec"]["replicas"]);
        is_rolling
            || !metadata["deletionTimestamp"].is_null()
            || elements(&metadata["ownerReferences"])
                .iter()
                .any(|owner| !uids.contains(text(&owner["uid"])))
    };
    dump.iter().find(is_unsettled).map(|(path, _)| path)
}

pub(super) async fn settled(server: &KubeServer) -> ClusterDump {
    let mut last = None;
    let is_stable = async || {
        let dump = read(server).await?;
        let is_same = last.replace(dump.clone()).is_some_and(|last| last == dump);
        match unsettled(&dump) {
            Some(path) if is_same => println!("waiting for {path}"),
            None if is_same => return Some(dump),
            _ => {}
        }
        None
    };
    tests::wait::until("the controllers have settled", is_stable).await
}

/// Returns the fields that users set, by JSON pointer. Owners are named without their UID.
pub(super) fn fields(object: &Value) -> BTreeMap<String, Value> {
    fn add(value: &Value, pointer: String, found: &mut BTreeMap<String, Value>) {
        const MANAGED: [&str; 6] = [
            "status",
            "managedFields",
            "resourceVersion",
            "uid",
            "creationTimestamp",
            "generation",
        ];
        match value {
            Value::Object(map) => {
                let set = map.iter().filter(|(key, _)| !MANAGED.contains(&key.as_str()));
                set.for_each(|(key, value)| add(value, format!("{pointer}/{key}"), found));
            }
            Value::Array(all) => all
                .iter()
                .enumerate()
                .for_each(|(at, it)| add(it, format!("{pointer}/{at}"), found)),
            _ => drop(found.insert(pointer, value.clone())),
        }
    }
    let mut found = BTreeMap::new();
    add(object, String::new(), &mut found);
    // The StatefulSet controller sets the owners of its PVCs.
    if text(&object["metadata"]["name"]).starts_with("data-db") {
        found.retain(|pointer, _| !pointer.starts_with("/metadata/ownerReferences"));
    }
    found
}

//! Tests `strongroom volumes` under the real policy, without an agent or a coordinator.

use proto_types::Code;
use serde_json::{Value, json};
use tests::wait::until_true;
use tests::{Cli, KubeServer};

use super::super::dump::{elements, text};
use super::guard_policy::{install_guard, require_helm};
use crate::kubernetes::shell::assert_mentions;

const VOLUMES: &str = "/api/v1/persistentvolumes";
const CLAIMS: &str = "/api/v1/namespaces/shop/persistentvolumeclaims";

async fn wait_for_phase(server: &KubeServer, path: &str, phase: &str) {
    until_true(path, async || server.get(path).await["status"]["phase"] == phase).await;
}

/// Creates a PVC and its guarded volume, with one file. `has_record` marks it as a restore does.
async fn bind(server: &KubeServer, name: &str, policy: &str, has_record: bool) {
    let disk = server.directory().join("tmp").join(name);
    std::fs::create_dir_all(&disk).unwrap();
    std::fs::write(disk.join("rows"), name).unwrap();
    let spec = json!({"volumeName": name, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let claim = server.create(CLAIMS, &json!({"metadata": {"name": name}, "spec": spec})).await;
    let uid = text(&claim["metadata"]["uid"]);
    let mut metadata = json!({"name": name, "labels": {"strongroom.internal/erasure": "delayed"}});
    if has_record {
        metadata["annotations"] =
            json!({"strongroom.internal/reclaim-policy": format!("Delete/{uid}")});
    }
    let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": disk},
        "persistentVolumeReclaimPolicy": policy, "claimRef": {"namespace": "shop", "name": name, "uid": uid}});
    server.create(VOLUMES, &json!({"metadata": metadata, "spec": spec})).await;
}

fn column(result: &Value, field: &str) -> String {
    let row = |it: &Value| format!("{}={}", text(&it["name"]), text(&it[field]));
    Vec::from_iter(elements(&result["volumes"]).iter().map(row)).join(" ")
}

#[tests::second_tier]
async fn kubernetes_volumes_command_changes_only_what_it_may() {
    let directory = tempfile::tempdir().unwrap();
    let test = "kubernetes_volumes_command_changes_only_what_it_may";
    let Some(()) = require_helm(test) else { return };
    let Some(mut server) = KubeServer::start(test, directory.path()).await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let all = [
        ("dated", "Delete", false),
        ("forever", "Delete", false),
        ("held", "Delete", false),
        ("mine", "Retain", false),
        ("rescued", "Retain", true),
        ("used", "Retain", true),
    ];
    for (name, policy, has_record) in all {
        bind(&server, name, policy, has_record).await;
    }
    server.start_controllers();
    install_guard(&server).await;
    for (name, ..) in all {
        let claim = format!("{CLAIMS}/{name}");
        wait_for_phase(&server, &claim, "Bound").await;
        if name != "used" {
            server.delete(&claim).await;
            until_true(&claim, async || !server.has(&claim).await).await;
        }
    }
    let kubeconfig = server.kubeconfig("admin");
    let words = |line: &'static str| {
        let start = ["volumes", "--kubeconfig", tests::text(&kubeconfig)];
        Vec::from_iter(start.into_iter().chain(line.split_whitespace()))
    };
    let cli = Cli::without_user();
    let table = Cli::finish(cli.table_command(&words(""))).await.success().stdout;
    assert_mentions(table, &["cluster ", "https://", "shop/held", "1Gi", "Held"]);

    cli.json(&words("keep dated forever --for 30d")).await;
    for name in ["dated", "forever"] {
        wait_for_phase(&server, &format!("{VOLUMES}/{name}"), "Released").await;
    }
    let kept = cli.json(&words("keep dated --for 60d")).await;
    let date: jiff::Timestamp = text(&kept["volumes"][0]["erase_after"]).parse().unwrap();
    assert!(date.duration_since(jiff::Timestamp::now()).as_hours() > 59 * 24, "{kept}");
    cli.json(&words("keep forever --forever")).await;

    let spec = json!({"volumeName": "dated", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    server.create(CLAIMS, &json!({"metadata": {"name": "waiting"}, "spec": spec})).await;
    for (line, code, part) in [
        ("erase --all --yes", Code::Conflict, "a PVC that exists"),
        ("erase held", Code::InvalidArgument, "--yes"),
        ("erase held used --yes", Code::Conflict, "a PVC that exists"),
        ("erase held mine --yes", Code::Conflict, "not in the bin"),
        ("erase rescued --yes", Code::Conflict, "not in the bin"),
        ("erase forever --yes", Code::Conflict, "not in the bin"),
        ("erase held typo --yes", Code::NothingMatches, "typo"),
    ] {
        cli.run(&words(line)).await.assert_refused(line, code, &[part]);
    }
    let waiting = format!("{CLAIMS}/waiting");
    server.delete(&waiting).await;
    until_true(&waiting, async || !server.has(&waiting).await).await;
    cli.json(&words("erase dated held --dry-run")).await;
    let states = column(&cli.json(&words("list")).await, "state");
    assert_eq!(states, "dated=bin forever=retained held=held rescued=retained");

    let erased = cli.json(&words("erase --all --yes")).await;
    assert_eq!(column(&erased, "state"), "dated=gone held=gone");
    let put_back = cli.json(&words("put-back")).await;
    assert_eq!(column(&put_back, "reclaim_policy"), "forever=Retain rescued=Retain used=Delete");
    for (name, ..) in all {
        let is_intact = server.directory().join("tmp").join(name).join("rows").exists();
        assert_eq!(is_intact, !["dated", "held"].contains(&name), "{name}");
    }
}

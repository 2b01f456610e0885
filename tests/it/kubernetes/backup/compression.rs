//! Tests backups with compression dictionaries and packed Helm releases, against a real API server.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;
use tests::faults::crash_points::noise;
use tests::{Agent, Cli, KubeServer, SharedFleet, text};

use crate::history::changes::run_human_output;
use crate::kubernetes::backup::{source, start_cluster};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const COUNT: usize = 40;

#[tests::second_tier]
async fn kubernetes_dictionaries_shrink_backups_and_survive_damage() {
    let test = "kubernetes_dictionaries_shrink_backups_and_survive_damage";
    let fleet = SharedFleet::fleet().await;
    let directory = fleet.scratch("server");
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    let shared = format!("{:?}", noise(4000, 1));
    for number in 0..COUNT {
        let map = json!({"metadata": {"name": format!("map-{number}")}, "data": {"a": shared, "b": "old"}});
        server.create(MAPS, &map).await;
    }

    let tables = source(&server, "admin", "");
    let agent =
        Agent::enroll_with_cli(fleet.admin_cli(), &fleet, fleet.cluster(), &directory, &tables)
            .await;
    let first = format!("{}@{}", agent.cluster, agent.backup().await);
    let full =
        agent.cli.json(&["backup", "now", "--full", "--config", text(&agent.config())]).await;
    // Compressed separately, each ConfigMap would need more than its 4,000 random bytes.
    assert!(full["added_bytes"].as_u64().unwrap() < 4000 * COUNT as u64, "{full}");

    // Reading one object fetches its dictionary separately.
    let mut map = server.get(&format!("{MAPS}/map-7")).await;
    map["data"]["b"] = "new".into();
    server.request("PUT", &format!("{MAPS}/map-7"), Some(&map)).await.unwrap();
    let newest = format!("{}@{}", agent.cluster, agent.backup().await);
    let changes = run_human_output(&[&agent], &["changes", &agent.cluster]).await;
    crate::kubernetes::shell::assert_mentions(format!("{changes:?}"), &["map-7", "old", "new"]);

    let restore = async |cli: &Cli, name: &str, from: &[&str]| {
        let (to, kek) = (directory.join(name), agent.kek());
        let output =
            cli.run(&[&["restore", "--to", text(&to), "--kek", text(&kek)], from].concat()).await;
        let read = |number| {
            std::fs::read_to_string(to.join(format!("core/ConfigMap/default/map-{number}")))
        };
        (output, (0..COUNT).flat_map(read).filter(|json| json.contains(&shared)).count())
    };
    assert_eq!(restore(&agent.cli, "first", &[&first]).await.1, COUNT);
    assert_eq!(restore(&agent.cli, "newest", &[&newest]).await.1, COUNT);

    // The bundle's first record is a dictionary, which has a second copy.
    let export = directory.join("backup.srx");
    agent.cli.json(&["backup", "export", "--backup", &first, "--out", text(&export)]).await;
    let mut bytes = std::fs::read(&export).unwrap();
    let lead = bytes.windows(11).position(|it| it == b"strgroom\x05\0\x01").unwrap();
    bytes[lead + 100] ^= 1;
    std::fs::write(&export, bytes).unwrap();
    let (output, restored) =
        restore(&agent.cli, "damaged", &["--from", text(&export), "--partial"]).await;
    assert_eq!(restored, COUNT, "{}", output.stderr);
}

#[tests::second_tier]
async fn kubernetes_dictionaries_exclude_secrets_and_other_namespaces() {
    let test = "kubernetes_dictionaries_exclude_secrets_and_other_namespaces";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    let data = json!({"a": format!("{:?}", noise(30_000, 1))});
    let added = async || {
        agent.backup().await;
        agent.cli.json(&["backup", "list", "--cluster", &agent.cluster]).await[0]["added_bytes"]
            .as_u64()
            .unwrap()
    };
    added().await;
    for name in ["a", "b", "c", "d", "e", "f"] {
        server.create("/api/v1/namespaces", &json!({"metadata": {"name": name}})).await;
        let map = json!({"metadata": {"name": name}, "data": data});
        server.create(&format!("/api/v1/namespaces/{name}/configmaps"), &map).await;
    }
    assert!(added().await > 6 * 30_000);

    for name in ["a", "b", "c"] {
        server.create(MAPS, &json!({"metadata": {"name": name}, "data": data})).await;
        let secret = json!({"metadata": {"name": name, "annotations": data}});
        server.create("/api/v1/namespaces/default/secrets", &secret).await;
    }
    assert!(added().await > 3 * data.to_string().len() as u64);
}

#[tests::second_tier]
async fn kubernetes_helm_releases_are_stored_without_base64() {
    const RELEASE_BYTES: usize = 60_000;
    let test = "kubernetes_helm_releases_are_stored_without_base64";
    let Some((fleet, server, agent)) = start_cluster(test, "").await else { return };
    agent.backup().await;
    let release = |revision| BASE64_STANDARD.encode(noise(RELEASE_BYTES, revision));
    let name = |revision: u64| format!("sh.helm.release.v1.web.v{revision}");
    for revision in 1..=3 {
        let secret = json!({"metadata": {"name": name(revision)},
            "stringData": {"release": release(revision)}});
        server.create("/api/v1/namespaces/default/secrets", &secret).await;
    }
    let backup = format!("{}@{}", agent.cluster, agent.backup().await);
    let listed = agent.cli.json(&["backup", "list", "--cluster", &agent.cluster]).await;
    // Each release is padded to 64 KiB. With Helm's base64, it would be padded to 128 KiB.
    let added = listed[0]["added_bytes"].as_u64().unwrap();
    assert!((3 << 16..4 << 16).contains(&added), "{added}");

    let (to, kek) = (fleet.scratch("helm").join("restored"), agent.kek());
    agent.cli.json(&["restore", "--to", text(&to), "--kek", text(&kek), &backup]).await;
    let restored = std::fs::read_to_string(to.join("core/Secret/default").join(name(2))).unwrap();
    assert!(restored.contains(&BASE64_STANDARD.encode(release(2))));
}

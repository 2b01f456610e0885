//! Audit log tests. Every coordinator records accepted and refused actions, the log survives the
//! loss of a node, and tampering is detected.

use std::path::{Path, PathBuf};

use proto::identity::{Principal as Who, Role};
use proto::v1;
use proto::v1::audit_client::AuditClient;
use proto_types::Code;
use serde_json::Value;
use tests::fleet::metrics::scrape;
use tests::protocol::client::assert_refused;
use tests::protocol::raw_cluster::read_bundle;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Cli, Fleet, GrpcResultExt, RawCluster, TestFleetSettings, TestPrincipal, text};

use crate::raft::restart::bundles_of;

/// Number of entries in a closed segment.
const SEGMENT_ENTRIES: u64 = 1024;
/// An item name that must be visible only with a key (K1).
const ITEM: &str = "very-secret-item-name";

/// Returns a CLI for a user with `role` that connects to one node.
fn cli_at(fleet: &Fleet, node: u64, role: Role) -> Cli {
    let name = format!("{}-at-{node}", role.as_str());
    let user = fleet.user(role);
    Cli::for_fleet(&fleet.scratch(&name), &[fleet.address(node)], user.files())
}

async fn list(cli: &Cli, more: &[&str]) -> Vec<Value> {
    let mut arguments = vec!["audit", "list"];
    arguments.extend(more);
    cli.json(&arguments).await.as_array().expect("a list").clone()
}

/// Asserts that every running node has the same intact log. Returns the number of the last entry.
async fn assert_audit_intact(fleet: &Fleet, asked: u64) -> u64 {
    let seen = cli_at(fleet, asked, Role::Viewer).json(&["audit", "verify"]).await;
    assert_eq!(seen["verdict"], "good", "{seen}");
    let nodes = seen["nodes"].as_array().expect("nodes");
    for node in nodes {
        let id = node["node_id"].as_u64().expect("an id");
        let expected = if fleet.running().contains(&id) { "good" } else { "unreachable" };
        assert_eq!(node["verdict"], expected, "{seen}");
    }
    seen["head"]["number"].as_u64().expect("a number")
}

async fn register_refused(party: &TestPrincipal, address: &str) {
    let request = v1::RegisterClusterRequest {
        write_id: Some(party.write_id()),
        name: "sneaky".to_owned(),
        signing_key: vec![7; 32].into(),
        ..Default::default()
    };
    let refused = party.fleet(address).register_cluster(request).await.answer();
    assert_refused("registering", refused, Code::PermissionDenied, &["role admin"]);
}

/// Returns the entries with this action and error code, newest first.
fn matching_entries<'a>(entries: &'a [Value], action: &str, code: Option<&str>) -> Vec<&'a Value> {
    entries.iter().filter(|e| e["act"] == action && e["code"].as_str() == code).collect()
}

/// Returns the only entry with this action and error code.
fn single_entry<'a>(entries: &'a [Value], action: &str, code: Option<&str>) -> &'a Value {
    match matching_entries(entries, action, code)[..] {
        [entry] => entry,
        _ => panic!("not one {action} {code:?} in {entries:#?}"),
    }
}

#[tests::simulated(second_tier)]
async fn audit_log_is_replicated_and_survives_node_loss() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register_at(&fleet, "harbour", 2).await;
    let backup =
        harbour.backup(&fleet.address(1), &[TestFileContent::file(ITEM, b"and its content")]).await;
    let (viewer, admin) = (fleet.user(Role::Viewer), fleet.user(Role::Admin));
    // These requests are refused before they reach the Raft log, each on a different node.
    register_refused(&viewer, &fleet.address(3)).await;
    let status = v1::GetStatusRequest { stale: false, brief: false };
    let refused = harbour.party.fleet(&fleet.address(2)).get_status(status).await.answer();
    assert_refused("an agent's status", refused, Code::PermissionDenied, &["role viewer"]);
    // This request is refused by the state machine.
    let request = v1::RegisterClusterRequest {
        write_id: Some(admin.write_id()),
        name: "harbour".to_owned(),
        signing_key: vec![8; 32].into(),
        ..Default::default()
    };
    let refused = admin.fleet(&fleet.address(1)).register_cluster(request).await.answer();
    assert_refused("a taken name", refused, Code::AlreadyExists, &["harbour"]);
    // Reading a backup's bundles produces a single audit event.
    for bundle in bundles_of(&backup) {
        read_bundle(&viewer, &fleet.address(3), bundle).await.expect("viewers may read");
    }
    let saved = fleet.scratch("saved").join("fleet.snapshot");
    let leader = fleet.leader().await;
    let follower = Fleet::others(leader)[0];
    cli_at(&fleet, follower, Role::Operator).json(&["snapshot", "save", text(&saved)]).await;
    fleet.admin_cli().json(&["node", "transfer-leader", &follower.to_string()]).await;

    let viewer_cli = cli_at(&fleet, 1, Role::Viewer);
    until_true("the refusals are recorded", async || {
        list(&viewer_cli, &["--refused"]).await.len() >= 3
    })
    .await;
    let entries = list(&viewer_cli, &["--limit", "0"]).await;
    let now = tests::env().clock.now().as_millis();
    for entry in &entries {
        let age = now.abs_diff(entry["time_ms"].as_u64().expect("when"));
        assert!(age < 600_000, "{entry}");
        assert!(!entry.to_string().contains(ITEM), "{entry}");
    }
    let registered = single_entry(&entries, "register-cluster", None);
    let (actor, subject) = (&registered["actor"], &registered["subject"]);
    assert_eq!((&actor["kind"], &actor["name"]), (&"operator".into(), &"test".into()));
    assert_eq!((&actor["role"], &actor["via_node_id"]), (&"admin".into(), &2.into()));
    assert_eq!(actor["certificate_sha256"].as_str().expect("proved").len(), 64);
    assert_eq!(subject["cluster"], "harbour");
    let committed = single_entry(&entries, "commit-point", None);
    assert_eq!(
        (&committed["actor"]["kind"], &committed["actor"]["cluster"]),
        (&"agent".into(), &"harbour".into())
    );
    assert_eq!(
        (&committed["subject"]["sequence"], &committed["outcome"]),
        (&1.into(), &"accepted".into())
    );
    let refused = single_entry(&entries, "register-cluster", Some("PERMISSION_DENIED"));
    assert_eq!(
        (&refused["actor"]["role"], &refused["actor"]["via_node_id"]),
        (&"viewer".into(), &3.into())
    );
    let refused = single_entry(&entries, "register-cluster", Some("ALREADY_EXISTS"));
    assert_eq!(
        (&refused["actor"]["role"], &refused["outcome"]),
        (&"admin".into(), &"refused".into())
    );
    let refused = single_entry(&entries, "get-status", Some("PERMISSION_DENIED"));
    assert_eq!(
        (&refused["actor"]["kind"], &refused["actor"]["via_node_id"]),
        (&"agent".into(), &2.into())
    );
    let read = single_entry(&entries, "read-bundle", None);
    assert_eq!(
        (&read["actor"]["role"], &read["subject"]["cluster"]),
        (&"viewer".into(), &"harbour".into())
    );
    // These are recorded before they run, once per attempt.
    assert_eq!(
        matching_entries(&entries, "save-snapshot", None)[0]["actor"]["via_node_id"],
        follower
    );
    assert_eq!(
        matching_entries(&entries, "transfer-leader", None)[0]["subject"]["node_id"],
        follower
    );
    // The first entry is the fleet's initialization, or the raise to the feature level that has the
    // audit log.
    let first = entries.last().expect("one");
    assert!(first["act"] == "raise-level" || first["act"] == "init-fleet", "{first}");
    assert_eq!((&first["number"], &first["actor"]["kind"]), (&1.into(), &"coordinator".into()));

    // Every node returns the same intact log after being killed.
    let mut before = assert_audit_intact(&fleet, 1).await;
    for node in tests::fleet::NODES {
        fleet.node_mut(node).kill();
        fleet.start_node(node).await;
        fleet.caught_up(node).await;
        let head = assert_audit_intact(&fleet, node).await;
        assert!(head >= before, "{head} after {before}");
        before = head;
        let seen = list(&cli_at(&fleet, node, Role::Viewer), &["--limit", "0"]).await;
        assert_eq!(&seen[seen.len() - entries.len()..], &entries[..], "through node {node}");
    }
    check_filters(&fleet, &entries).await;
    // An agent cannot read the audit log, and its attempts are recorded.
    let mut client = AuditClient::new(harbour.party.channel(&fleet.address(1)));
    let refused = client.list_acts(v1::ListActsRequest::default()).await.answer();
    assert_refused("an agent", refused, Code::PermissionDenied, &["role viewer"]);
    let refused = client.verify_audit(v1::VerifyAuditRequest::default()).await.answer();
    assert_refused("an agent", refused, Code::PermissionDenied, &["role viewer"]);
    let refused = client.export_audit(v1::ExportAuditRequest {}).await.answer();
    assert_refused("an agent", refused, Code::PermissionDenied, &["role viewer"]);
    until_true("that is in it", async || {
        !list(&viewer_cli, &["--action", "list-acts", "--refused"]).await.is_empty()
    })
    .await;
    // A newly joined node gets the entire log.
    let new = fleet.add_node().await;
    until_true("the new node has it", async || {
        let seen = viewer_cli.json(&["audit", "verify"]).await;
        let nodes = seen["nodes"].as_array().expect("nodes");
        nodes.iter().any(|node| node["node_id"] == new && node["verdict"] == "good")
    })
    .await;
    let seen =
        Cli::without_user().json(&["audit", "list", "--file", text(&saved), "--limit", "0"]).await;
    let in_snapshot = seen.as_array().expect("a list");
    assert_eq!(single_entry(in_snapshot, "commit-point", None)["hash"], committed["hash"]);
    fleet.assert_no_logged_errors(&[]);
}

async fn check_filters(fleet: &Fleet, all: &[Value]) {
    let cli = cli_at(fleet, 3, Role::Viewer);
    let agents = list(&cli, &["--actor", "agent harbour", "--limit", "0"]).await;
    assert!(!agents.is_empty() && agents.iter().all(|e| e["actor"]["kind"] == "agent"));
    let same = list(&cli, &["--actor", "agent", "--limit", "0"]).await;
    assert_eq!(same.len(), agents.len());
    let users = list(&cli, &["--actor", "user", "--limit", "0"]).await;
    assert!(users.iter().all(|e| e["actor"]["kind"] == "operator"));
    let [role, name] = ["role", "name"].map(|key| users[0]["actor"][key].as_str().expect(key));
    let shown = list(&cli, &["--actor", &format!("{role} {name}")]).await;
    assert!(!shown.is_empty() && shown.iter().all(|e| e["actor"]["name"] == name));
    let of = list(&cli, &["--cluster", "harbour", "--action", "commit-point"]).await;
    assert_eq!(of.len(), 1);
    let newest = list(&cli, &["--limit", "2"]).await;
    assert_eq!(newest.len(), 2);
    assert!(newest[0]["number"].as_u64() > newest[1]["number"].as_u64());
    let cut = all[all.len() / 2]["time"].as_str().expect("a time");
    let (until, since) = (
        list(&cli, &["--until", cut, "--limit", "0"]).await,
        list(&cli, &["--since", cut, "--limit", "0"]).await,
    );
    let is_before = |e: &Value| e["time"].as_str() <= Some(cut);
    assert!(!until.is_empty() && until.iter().all(is_before));
    assert!(!since.is_empty() && since.iter().all(|e| e["time"].as_str() >= Some(cut)));
    let slips = ["audit", "list", "--action", "commit-piont", "--actor", "agent"];
    let stderr = Cli::finish(cli.table_command(&slips)).await.success().stderr;
    assert!(stderr.contains("--action \"commit-piont\""), "{stderr}");
    assert!(!stderr.contains("--actor"), "{stderr}");
    let refused = cli.run(&["audit", "list", "--cluster", "nowhere"]).await;
    refused.assert_refused("no such cluster", Code::ClusterNotFound, &["nowhere"]);
}

/// Adds at least `entries` audit events as fast as possible.
async fn fill(fleet: &Fleet, entries: u64) {
    let workers = (0..32_u64).map(|worker| {
        let party = fleet.user(Role::Admin);
        let address = fleet.address(1 + worker % 3);
        async move {
            let mut client = party.fleet(&address);
            for _ in 0..entries.div_ceil(32) {
                let request = v1::ConfirmTimeRequest { write_id: Some(party.write_id()) };
                client.confirm_time(request).await.answer().expect("an audited request");
            }
        }
    });
    let workers: Vec<_> = workers.map(tokio::spawn).collect();
    for worker in workers {
        worker.await.expect("it ends");
    }
}

fn segments(fleet: &Fleet, node: u64) -> Vec<PathBuf> {
    let Ok(found) = std::fs::read_dir(fleet.node(node).data().join("audit")) else { return vec![] };
    let mut files: Vec<PathBuf> = found
        .map(|file| file.expect("an entry").path())
        .filter(|file| file.extension().is_some_and(|e| e == "audit"))
        .collect();
    files.sort();
    files
}

fn flip(file: &Path, at: usize) {
    let mut bytes = std::fs::read(file).expect("read");
    bytes[at] ^= 4;
    std::fs::write(file, bytes).expect("written");
}

async fn wait_for_finding(fleet: &Fleet, asked: u64, kind: &str, node: u64) {
    until_true(&format!("{kind} of node {node} is told"), async || {
        let status = fleet.status(asked).await;
        status.findings.iter().any(|finding| finding.kind == kind && finding.node_id == node)
    })
    .await;
}

#[tests::simulated(second_tier)]
async fn audit_segment_damage_is_detected_and_repaired() {
    let settings = TestFleetSettings {
        snapshot_every_entries: 300,
        snapshot_keep_entries: 50,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    fill(&fleet, 2 * SEGMENT_ENTRIES + 100).await;
    for node in tests::fleet::NODES {
        until_true(&format!("node {node} has its files"), async || {
            segments(&fleet, node).len() == 2
        })
        .await;
    }
    let head = assert_audit_intact(&fleet, 2).await;
    assert!(head > 2 * SEGMENT_ENTRIES, "{head}");
    let viewer = cli_at(&fleet, 1, Role::Viewer);
    let all = list(&viewer, &["--limit", "0"]).await;
    let numbers: Vec<u64> = all.iter().map(|e| e["number"].as_u64().expect("a number")).collect();
    assert!(numbers.iter().rev().copied().eq(1..=numbers.len() as u64), "none is lost");

    export_and_snapshot(&fleet, &viewer).await;

    // Corrupt a byte on a stopped node. It is detected at startup and repaired from a peer.
    fleet.node_mut(2).stop().await;
    let file = segments(&fleet, 2)[0].clone();
    let good = std::fs::read(&file).expect("read");
    flip(&file, 7000);
    fleet.start_node(2).await;
    wait_for_finding(&fleet, 1, "audit-segment-damaged", 2).await;
    until_true("it is mended", async || std::fs::read(&file).is_ok_and(|now| now == good)).await;
    assert_audit_intact(&fleet, 2).await;
    // Corrupt a byte on a running node. Verification reports it, and the file is repaired.
    let file = segments(&fleet, 3)[0].clone();
    flip(&file, 9000);
    let at_3 = cli_at(&fleet, 3, Role::Viewer);
    let refused = at_3.run(&["audit", "verify", "--node", "3"]).await;
    refused.assert_refused("a changed byte", Code::Damaged, &["coordinator 3", "segment 0"]);
    until_true("it is mended", async || std::fs::read(&file).is_ok_and(|now| now == good)).await;
    wait_for_finding(&fleet, 1, "audit-segment-damaged", 3).await;
    assert_audit_intact(&fleet, 3).await;
    // A deleted file is also restored.
    fleet.node_mut(1).stop().await;
    std::fs::remove_file(&segments(&fleet, 1)[1]).expect("removed");
    fleet.start_node(1).await;
    until_true("it is back", async || segments(&fleet, 1).len() == 2).await;

    // A joining node gets a snapshot of the state, and fetches the files from its peers.
    let new = fleet.add_node().await;
    until_true("the new node has the files", async || segments(&fleet, new).len() == 2).await;
    until_true("and all of the log", async || {
        let seen = viewer.json(&["audit", "verify"]).await;
        seen["nodes"].as_array().expect("nodes").iter().all(|node| node["verdict"] == "good")
    })
    .await;
    fleet.assert_no_logged_errors(&["audit_segment_damaged"]);
}

async fn export_and_snapshot(fleet: &Fleet, viewer: &Cli) {
    let alone = Cli::without_user();
    let scratch = fleet.scratch("files");
    let at = |name: &str| scratch.join(name).display().to_string();
    let (export, later) = (at("audit.jsonl"), at("later.jsonl"));
    let exported = viewer.json(&["audit", "export", &export]).await;
    let seen = alone.json(&["audit", "verify", &export]).await;
    assert_eq!(seen["head"], exported["head"], "{seen}");
    let refused = viewer.run(&["audit", "export", &export]).await;
    refused.assert_refused("an existing file", Code::AlreadyExists, &["audit.jsonl"]);
    // The next export continues this one and includes the event for it.
    viewer.json(&["audit", "export", "--out", &later]).await;
    let seen = alone.json(&["audit", "verify", &later, "--continues", &export]).await;
    assert_eq!(seen["continues"], exported["head"], "{seen}");
    let events = alone.json(&["audit", "list", "--file", &later, "--action", "export-audit"]).await;
    assert_eq!(events.as_array().map(Vec::len), Some(2), "{events}");
    let by_name = alone.table_command(&["audit", "list", "harbour", "--file", &later]);
    let by_name = Cli::finish(by_name).await.success();
    assert!(by_name.stderr.contains("pass the cluster's ID"), "{}", by_name.stderr);
    viewer.json(&["audit", "verify", "--continues", &later]).await;
    let refused = alone.run(&["audit", "verify", &export, "--continues", &later]).await;
    refused.assert_refused("of before", Code::Rollback, &["--continues"]);
    // Every kind of tampering is detected.
    let text = std::fs::read_to_string(&export).expect("read");
    let lines: Vec<&str> = text.lines().collect();
    let other_name = text.replacen("\"name\":\"test\"", "\"name\":\"eve\"", 1);
    let other_time = text.replacen("\"time\":\"2", "\"time\":\"3", 1);
    let without_one = [&lines[..7], &lines[8..]].concat().join("\n") + "\n";
    let without_end = lines[..lines.len() - 1].join("\n") + "\n";
    let another_head = {
        let head = exported["head"]["hash"].as_str().expect("a hash");
        text.replace(head, &"0".repeat(64))
    };
    for (what, bad) in [
        ("a name", other_name),
        ("a time", other_time),
        ("a line less", without_one),
        ("no end", without_end),
        ("another head", another_head),
        ("more", text.clone() + "{}\n"),
    ] {
        std::fs::write(at("bad.jsonl"), bad).expect("written");
        let refused = alone.run(&["audit", "verify", &at("bad.jsonl")]).await;
        refused.assert_refused(what, Code::Damaged, &["bad.jsonl"]);
    }

    // A snapshot contains the entire audit log, and a flipped bit is detected.
    let saved = at("fleet.snapshot");
    let operator = cli_at(fleet, 2, Role::Operator);
    let shown = operator.json(&["snapshot", "save", "--out", &saved]).await;
    assert_eq!(shown["audit_missing"], 0, "{shown}");
    let seen = alone.json(&["snapshot", "inspect", &saved]).await;
    assert_eq!(seen["audit_head"], shown["audit_head"]);
    let seen = alone.json(&["audit", "verify", &saved, "--continues", &later]).await;
    assert_eq!(seen["head"], shown["audit_head"], "{seen}");
    let mut bytes = std::fs::read(&saved).expect("read");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(at("bad.snapshot"), &bytes).expect("written");
    for verb in ["audit verify", "snapshot inspect"] {
        let (group, verb) = verb.split_once(' ').expect("two words");
        let refused = alone.run(&[group, verb, &at("bad.snapshot")]).await;
        refused.assert_refused("a flipped byte", Code::Damaged, &["bad.snapshot"]);
    }
}

#[tests::simulated(second_tier)]
async fn audit_aggregates_flood_of_refusals() {
    let fleet = Fleet::start().await;
    let viewer = fleet.user(Role::Viewer);
    let cli = cli_at(&fleet, 1, Role::Viewer);
    let before = assert_audit_intact(&fleet, 1).await;
    for round in 0..300 {
        register_refused(&viewer, &fleet.address(1 + round % 3)).await;
    }
    until_true("it is recorded", async || {
        !list(&cli, &["--action", "register-cluster", "--refused"]).await.is_empty()
    })
    .await;
    // Refusals by the state machine are aggregated too.
    let harbour = RawCluster::register(&fleet, "harbour").await;
    for _ in 0..100 {
        let request = v1::OpenUploadRequest {
            write_id: Some(harbour.party.write_id()),
            epoch: 77,
            parent_sequence: 0,
            ttl_ms: 1000,
        };
        let refused = harbour.party.backup(&fleet.address(2)).open_upload(request).await.answer();
        assert_refused("an epoch of nobody's", refused, Code::StaleEpoch, &["77"]);
    }
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let flood = list(&cli, &["--action", "register-cluster", "--refused", "--limit", "0"]).await;
    assert!(flood.len() <= 2, "{flood:#?}");
    let by_state = list(&cli, &["--action", "open-upload", "--refused", "--limit", "0"]).await;
    // The test may span a minute boundary.
    assert!((1..=2).contains(&by_state.len()), "{by_state:#?}");
    let after = assert_audit_intact(&fleet, 1).await;
    assert!(after - before < 12, "{before} to {after}");
    // Requests without a certificate are only counted in a metric.
    let nobody = TestPrincipal::without_certificate(&fleet.pki.ca(), fleet.id);
    let status = v1::GetStatusRequest { stale: true, brief: false };
    for _ in 0..5 {
        let refused = nobody.fleet(&fleet.address(3)).get_status(status).await.answer();
        assert_refused("no certificate", refused, Code::Unauthenticated, &["certificate"]);
    }
    let page = scrape(&fleet.node(3).metrics_address()).await;
    assert!(page.contains("\nstrongroom_unauthenticated_refusals_total 5\n"), "{page}");
    // Aggregated counts from the flood may have been recorded in the meantime.
    let now = assert_audit_intact(&fleet, 3).await;
    assert!(now - after <= 2, "{after} to {now}");
    // A coordinator's certificate is audited like any other principal when it is denied.
    let node = fleet.pki.issue("rogue", Who::Coordinator(proto_types::NodeId::new(9)));
    let refused =
        TestPrincipal::from_files(&node).fleet(&fleet.address(1)).get_status(status).await.answer();
    assert_refused("a node's status", refused, Code::PermissionDenied, &["role viewer"]);
    until_true("it is recorded", async || {
        !list(&cli, &["--actor", "coordinator 9", "--refused"]).await.is_empty()
    })
    .await;
    // So is an agent that calls the peer API.
    let mut peer = v1::peer_client::PeerClient::new(harbour.party.channel(&fleet.address(1)));
    let vote = v1::RaftMessage { payload: bytes::Bytes::new() };
    let refused = peer.vote(vote).await.answer();
    assert_refused("an agent", refused, Code::PermissionDenied, &["coordinator's certificate"]);
    until_true("it is recorded", async || {
        !list(&cli, &["--action", "call-peer", "--refused"]).await.is_empty()
    })
    .await;
}

#[tests::simulated(second_tier)]
async fn audit_records_forced_recovery() {
    let mut fleet = Fleet::start().await;
    RawCluster::register(&fleet, "harbour").await;
    fleet.caught_up(1).await;
    for node in tests::fleet::NODES {
        fleet.node_mut(node).kill();
    }
    let config = fleet.node(1).config();
    let force = ["coordinator", "recover", "--force-single", "--config", text(&config)];
    let sure = [&force[..], &["--yes-i-lost-the-others", "coordinator-1"]].concat();
    Cli::without_user().json(&sure).await;
    fleet.start_node(1).await;
    let cli = cli_at(&fleet, 1, Role::Viewer);
    let forced = list(&cli, &["--action", "recover-by-force"]).await;
    assert_eq!(forced.len(), 1, "{forced:?}");
    assert_eq!(
        (&forced[0]["actor"]["kind"], &forced[0]["actor"]["name"]),
        (&"console".into(), &"1".into())
    );
    assert_eq!(forced[0]["subject"]["node_id"], 1);
    assert_eq!(list(&cli, &["--action", "register-cluster"]).await.len(), 1, "and what was before");
    let seen = cli.json(&["audit", "verify"]).await;
    assert_eq!(seen["verdict"], "good", "{seen}");
}

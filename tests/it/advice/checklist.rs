//! Tests the production checklist: its fixes, its acceptances, and its line in `status`.

use std::path::Path;

use coordinator_core::{ChecklistFacts, Precaution};
use proto::identity::Role;
use proto::v1;
use proto::v1::update::What;
use proto::v1::updates_client::UpdatesClient;
use proto_types::Code;
use serde_json::{Value, json};
use tests::fleet::{NODES, metrics};
use tests::host::binary::strongroom;
use tests::host::released;
use tests::protocol::client::assert_refused;
use tests::skip::skip;
use tests::wait::until_true;
use tests::{BootstrappedFleet, Cli, Fleet, GrpcResultExt, S3, TestFleetSettings, text, until};

use super::driver::recommended;
use crate::access::enroll::{EnrolledAgent, cluster_token, enroll_user, loopback, operate};
use crate::monitoring::notifications::Receivers;

const ALL: [&str; 8] = [
    "versioning",
    "retention",
    "receiver",
    "drill",
    "shares",
    "grant",
    "second-admin",
    "volume-guard",
];

async fn item(cli: &Cli, name: &str) -> Value {
    let checklist = cli.json(&["checklist"]).await;
    checklist["items"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap().clone()
}

async fn screen(cli: &Cli, words: &[&str]) -> String {
    Cli::finish(cli.table_command(words)).await.success().stdout
}

/// Runs the commands that the fix of a missing item recommends, and returns the last result. The
/// share files in `keys` take the place of the prompt.
async fn follow(cli: &Cli, keys: &Path, name: &str, commands: &[&str]) -> Value {
    let (missing, mut result) = (item(cli, name).await, Value::Null);
    assert_eq!(missing["state"], "missing", "{missing}");
    let shares = [1, 2, 3].map(|it| format!("--share {}/share-{it}-of-5.txt", text(keys)));
    for command in commands {
        let line = recommended(missing["fix"].as_str().unwrap(), command)
            .replace("--shares", &shares.join(" "))
            .replace("USER", "admin --yes")
            .replace("NAME", "ann");
        result = cli.json(&Vec::from_iter(line.split(' ').skip(1))).await;
    }
    result
}

#[tests::simulated]
async fn checklist_fixes_complete_their_items() {
    let receivers = Receivers::start().await;
    let mut fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let (cli, keys) = (Cli::with_user_dir(&fleet.user_dir()), fleet.directory().join("keys"));
    let missing = async || cli.json(&["status"]).await["precautions_missing"].clone();
    // The volume guard is missing only if a cluster has volumes.
    let all = &ALL[..7];
    assert_eq!(missing().await, json!(all));
    let status = screen(&cli, &["status"]).await;
    assert!(status.contains(&format!("\nmissing precautions: {}; ", all.join(", "))), "{status}");
    let explained =
        screen(&cli, &[&recommended(&status, "checklist")["strongroom ".len()..]]).await;
    assert_eq!(explained.matches("fix: ").count(), all.len(), "{explained}");

    follow(&cli, &keys, "retention", &["policy apply"]).await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&cluster_token(&fleet, &["harbour"]).await, &[]).await.success();
    agent.start().await;
    let _ = agent.backup().await.success();
    follow(&cli, &keys, "drill", &["drill"]).await;
    follow(&cli, &keys, "shares", &["checklist accept"]).await;
    follow(&cli, &keys, "grant", &["access init", "access grant"]).await;

    // Neither these users nor an unused token make a second admin.
    let viewer = enroll_user(&fleet, "vic", "viewer", &[]).await;
    let limited = enroll_user(&fleet, "lim", "admin", &["-l", "env=prod"]).await;
    let added = follow(&cli, &keys, "second-admin", &["user add"]).await;
    let left = json!(["versioning", "receiver", "second-admin"]);
    assert_eq!(operate(&viewer, &["status"]).await.json()["precautions_missing"], left);
    let status = operate(&limited, &["status"]).await.success().json();
    assert_eq!(status["precautions_unknown"], json!(ALL));
    assert_eq!(item(&Cli::with_user_dir(&limited), "drill").await["state"], "unknown");
    let ann = fleet.directory().join("ann");
    let enroll = ["user", "enroll", added["token"].as_str().unwrap(), "--dir", text(&ann)];
    Cli::without_user().json(&enroll).await;

    receivers.respond_with("pager", 200);
    fleet.hosts[0].stop().await;
    let notify = format!("\n[[notify]]\nname = 'pager'\nurl = '{}'\n", receivers.url("pager"));
    let config = fleet.hosts[0].text("coordinator.toml") + &notify;
    std::fs::write(fleet.hosts[0].directory().join("coordinator.toml"), config).unwrap();
    fleet.start_first_host().await;
    until_true("only the bucket is left", async || missing().await == json!(["versioning"])).await;
    let footer = recommended(&screen(&cli, &["checklist"]).await, "checklist accept ITEM");
    cli.json(&Vec::from_iter(footer.replace("ITEM", "versioning").split(' ').skip(1))).await;
    assert!(!screen(&cli, &["status"]).await.contains("precautions"));
    assert!(!screen(&cli, &["checklist"]).await.contains("fix: "));

    // A drill and the admins' certificates expire.
    let snapshot = fleet.directory().join("snapshot");
    cli.json(&["snapshot", "save", text(&snapshot)]).await;
    let state =
        coordinator::snapshot_file::inspect(&std::fs::read(snapshot).unwrap()[..]).unwrap().state;
    for (days, expected) in [(89, "done"), (91, "missing")] {
        let now = state.log_time().plus_millis(days * 86_400_000);
        let facts = ChecklistFacts { state: &state, now, is_bucket_versioned: None };
        for it in Precaution::ALL.iter().filter(|it| ["drill", "second-admin"].contains(&it.name)) {
            assert_eq!(it.evaluate(&facts).0, expected, "{} after {days} days", it.name);
        }
    }

    // Revoked users do not count, and a new recovery key has new shares.
    let _ = operate(&ann, &["user", "revoke", "admin"]).await;
    let cli = Cli::with_user_dir(&ann);
    let status = cli.json(&["status"]).await;
    assert_eq!(status["precautions_missing"], json!(["grant", "second-admin"]));
    let [old, new] = [keys.join("recovery.key"), keys.join("new")];
    cli.json(&["key", "rotate", "--recovery-key", text(&old), "--out", text(&new)]).await;
    assert_eq!(item(&cli, "shares").await["state"], "missing");
}

#[tests::simulated]
async fn checklist_needs_retention_for_every_cluster() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let (cli, file) = (Cli::with_user_dir(&fleet.user_dir()), fleet.directory().join("policies"));
    let policies = "policies:\n  - {name: prod, clusters: {env: prod}, keep: {daily: 7}}\n";
    std::fs::write(&file, policies).unwrap();
    cli.json(&["policy", "apply", text(&file)]).await;
    for (name, label, state) in [("harbour", "env=prod", "done"), ("quay", "env=lab", "missing")] {
        let token = cluster_token(&fleet, &[name, "--label", label]).await;
        let _ = EnrolledAgent::in_directory(&fleet, name).enroll(&token, &[]).await.success();
        assert_eq!(item(&cli, "retention").await["state"], state);
    }
    cli.json(&["cluster", "revoke", "quay"]).await;
    assert_eq!(item(&cli, "retention").await["state"], "done");
}

#[tests::simulated]
async fn checklist_acceptance_is_audited_reversible_and_no_finding() {
    let receivers = Receivers::start().await;
    receivers.respond_with("all", 200);
    let extra = format!(
        "[findings]\ncoordinator_silent_after_seconds = 10\n\
         [[notify]]\nname = 'all'\nmin_severity = 'info'\nurl = '{}'\n",
        receivers.url("all")
    );
    let mut fleet = Fleet::start_with(TestFleetSettings { extra, ..Default::default() }).await;
    let (cli, operator) = (fleet.admin_cli(), fleet.user(Role::Operator));
    until_true("it notifies", async || item(&cli, "receiver").await["state"] == "done").await;
    let mut updates = UpdatesClient::new(operator.channel(&fleet.address(1)));
    let mut watch = updates.watch(v1::WatchRequest::default()).await.answer().unwrap();

    let other = Cli::for_fleet(&fleet.scratch("operator"), &fleet.addresses(), operator.files());
    let refused = other.run(&["checklist", "accept", "drill"]).await;
    refused.assert_refused("an operator", Code::PermissionDenied, &["admin"]);
    let refused = cli.run(&["checklist", "accept", "drill", "grnt"]).await;
    refused.assert_refused("a typo", Code::InvalidArgument, &["grnt", "second-admin"]);
    assert_eq!(item(&cli, "drill").await["state"], "missing");
    for _ in 0..2 {
        let accepted = cli.json(&["checklist", "accept", "drill", "grant"]).await;
        assert_eq!(accepted, json!({"accepted": ["drill", "grant"]}));
    }
    cli.json(&["checklist", "reopen", "grant"]).await;
    let (kind, subject) = ("precaution-accepted".to_owned(), "drill".to_owned());
    let clear = v1::ClearFindingRequest { kind, subject, ..Default::default() };
    let result = operator.fleet(&fleet.address(1)).clear_finding(clear).await.answer();
    assert_refused("an operator", result, Code::PermissionDenied, &["admin"]);
    assert_eq!(item(&other, "drill").await["state"], "accepted");
    assert_eq!(item(&other, "grant").await["state"], "missing");
    for (action, count) in [("accept-precaution", 2), ("reopen-precaution", 1)] {
        let events = cli.json(&["audit", "list", "--action", action]).await;
        assert_eq!(events.as_array().unwrap().len(), count, "{events}");
        assert!(events.to_string().contains("grant"), "{events}");
    }
    assert_eq!(cli.json(&["finding", "list"]).await, json!([]));
    let status = fleet.status(1).await;
    assert_eq!((status.findings.len(), status.finding_count), (0, 0));

    // The first finding that anyone hears of is a real one.
    fleet.make_leader(1).await;
    fleet.node_mut(3).kill();
    let received =
        until("a finding is sent", async || receivers.bodies("all").first().cloned()).await;
    assert!(!received.to_string().contains("precaution"), "{received}");
    let first = loop {
        let mut updates = watch.message().await.unwrap().unwrap().updates.into_iter();
        if let Some(What::Finding(it) | What::FindingCleared(it)) = updates.find_map(|it| it.what) {
            break it;
        }
    };
    assert_ne!(first.kind, "precaution-accepted");
    assert!(!metrics::scrape(&fleet.node(1).metrics_address()).await.contains("precaution"));

    fleet.node_mut(2).kill();
    let stale = cli.json(&["checklist", "--stale"]).await;
    assert_eq!(stale["items"][3]["state"], "accepted", "{stale}");
    let status = cli.json(&["status", "--stale"]).await;
    assert_eq!(
        status["precautions_missing"],
        json!(["versioning", "retention", "shares", "grant"])
    );
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn checklist_follows_the_versioning_of_minio() {
    let directory = tempfile::tempdir().unwrap();
    let s3 = match S3::minio(directory.path()) {
        Ok(s3) => s3,
        Err(reason) => return skip("checklist_follows_the_versioning_of_minio", &reason),
    };
    s3.minio_client(&["mb", "--region", "local", "store/plain"]);
    let extra =
        format!("[bucket]\n{}", s3.config("url", "bundles").replace("//vault/", "//plain/"));
    let fleet = Fleet::start_with(TestFleetSettings { extra, ..TestFleetSettings::single() }).await;
    let cli = fleet.admin_cli();
    let is_missing = async || cli.json(&["status"]).await["precautions_missing"][0] == "versioning";
    until("a snapshot is saved", async || fleet.status(1).await.last_good_snapshot).await;
    assert!(is_missing().await);
    for (verb, state) in [("enable", "done"), ("suspend", "missing")] {
        s3.minio_client(&["version", verb, "store/plain"]);
        until_true(verb, async || item(&cli, "versioning").await["state"] == state).await;
        assert_eq!(is_missing().await, state == "missing");
    }
}

#[tests::simulated]
async fn checklist_does_not_guess_the_versioning_of_a_directory() {
    let bucket = tempfile::tempdir().unwrap();
    let extra = format!("[bucket]\nurl = \"{}\"\n", tests::bucket_url(bucket.path()));
    let fleet = Fleet::start_with(TestFleetSettings { extra, ..TestFleetSettings::single() }).await;
    let cli = fleet.admin_cli();
    until_true("it is used", async || item(&cli, "versioning").await["state"] == "unknown").await;
    assert!(!screen(&cli, &["status"]).await.contains("versioning"));
    cli.json(&["checklist", "accept", "versioning"]).await;
    assert_eq!(item(&cli, "versioning").await["state"], "accepted");
}

#[tests::second_tier]
async fn checklist_acceptance_survives_a_release_without_checklist() {
    let test = "checklist_acceptance_survives_a_release_without_checklist";
    let Some(old) = released::previous(test) else { return };
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    fleet.node_mut(3).set_program(old);
    fleet.start_and_wait().await;
    fleet.make_leader(3).await;
    let admin = fleet.user(Role::Admin);
    let at = |fleet: &Fleet, id: u64| {
        Cli::for_fleet(&fleet.scratch(&format!("at-{id}")), &[fleet.address(id)], admin.files())
    };
    at(&fleet, 1).json(&["checklist", "accept", "drill"]).await;
    at(&fleet, 1).json(&["audit", "verify"]).await;

    fleet.stop_all().await;
    NODES.into_iter().for_each(|id| fleet.node_mut(id).set_program(old));
    fleet.start_and_wait().await;
    let cli = at(&fleet, 3);
    let status = cli.json(&["status"]).await;
    assert_eq!(status["precautions_unknown"], json!(ALL));
    let findings = status["findings"].as_array().unwrap();
    let stored = findings.iter().find(|it| it["kind"] == "precaution-accepted").unwrap();
    assert_eq!(stored["severity"], "info");
    assert_eq!(item(&cli, "drill").await["state"], "unknown");
    let refused = cli.run(&["checklist", "accept", "grant"]).await;
    refused.assert_refused("an old coordinator", Code::UnsupportedVersion, &[]);

    fleet.stop_all().await;
    NODES.into_iter().for_each(|id| fleet.node_mut(id).set_program(&strongroom()));
    fleet.start_and_wait().await;
    assert_eq!(item(&at(&fleet, 3), "drill").await["state"], "accepted");
}

#[test]
fn checklist_page_lists_every_item() {
    assert!(Precaution::ALL.iter().map(|it| it.name).eq(ALL));
    let page = include_str!("../../../docs/checklist.md");
    assert!(ALL.iter().all(|name| page.contains(&format!("\n| `{name}` |"))));
}

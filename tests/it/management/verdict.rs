//! Tests that every command shows the same verdict on whether a cluster is protected.

use std::path::Path;
use std::time::Duration;

use proto_types::Code;
use serde_json::{Value, json};
use tests::agent::text;
use tests::faults::crash_points::noise;
use tests::fleet::metrics;
use tests::wait::{until, until_true};
use tests::{Agent, Cli, Fleet, RawCluster};

use crate::retention::safety::largest_bundle;

fn fill(directory: &Path) {
    std::fs::create_dir_all(directory).unwrap();
    std::fs::write(directory.join("file"), noise(50_000, 1)).unwrap();
}

fn kinds(verdict: &Value) -> Vec<String> {
    let reasons = verdict["reasons"].as_array().unwrap_or_else(|| panic!("{verdict}"));
    reasons.iter().map(|reason| text(reason, "kind")).collect()
}

/// Waits until `harbour` has exactly these reasons, and asserts that all commands and the metric agree.
async fn assert_verdict(fleet: &Fleet, expected: &[&str]) {
    let (cli, mut last) = (fleet.admin_cli(), Value::Null);
    let status = until(&format!("the reasons are {expected:?}"), async || {
        let status = cli.json(&["status"]).await;
        if status["clusters"][0]["verdict"] != last {
            last = status["clusters"][0]["verdict"].clone();
            eprintln!("{last}");
        }
        (kinds(&last) == expected).then_some(status)
    })
    .await;
    let (verdict, is_protected) = (&status["clusters"][0]["verdict"], expected.is_empty());
    assert_eq!(verdict["protected"], is_protected);
    assert_eq!(status["clusters_unprotected"] == json!([]), is_protected, "{status}");
    assert!(is_protected || status["needs"] != json!([]), "{status}");
    assert_eq!(&cli.json(&["cluster", "show", "harbour"]).await["verdict"], verdict);
    assert_eq!(&cli.json(&["cluster", "list"]).await[0]["verdict"], verdict);
    let report = cli.json(&["report"]).await;
    assert_eq!(&report["clusters"][0]["verdict"], verdict);
    assert!(is_protected || report["needs_attention"] == true, "{report}");
    assert_eq!(cli.run(&["status", "--check"]).await.exit, if is_protected { 0 } else { 6 });
    let address = fleet.node(1).metrics_address();
    let series = "strongroom_cluster_protected{member_cluster=\"harbour\"}";
    until_true("the metric agrees", async || {
        metrics::value(&address, series).await == Some(f64::from(is_protected))
    })
    .await;
}

async fn findings(cli: &Cli, kind: &str) -> Vec<Value> {
    let all = cli.json(&["finding", "list"]).await;
    all.as_array().unwrap().iter().filter(|finding| finding["kind"] == kind).cloned().collect()
}

/// Waits for a finding, and clears it.
async fn clear(cli: &Cli, kind: &str) {
    let finding = until(kind, async || findings(cli, kind).await.pop()).await;
    let mut command = vec!["finding".to_owned(), "clear".to_owned(), format!("--kind={kind}")];
    for (flag, field) in [("cluster", "cluster"), ("node", "node_id"), ("subject", "subject")] {
        let value = finding[field].to_string().replace('"', "");
        if !["null", ""].contains(&&*value) {
            command.push(format!("--{flag}={value}"));
        }
    }
    cli.json(&command).await;
}

async fn set_rpo(fleet: &Fleet, rpo: &str) {
    let file = fleet.scratch("policy").join("fleet.yaml");
    std::fs::write(&file, format!("policies: [{{name: all, clusters: {{}}, rpo: {rpo}}}]\n"))
        .unwrap();
    fleet.admin_cli().json(&["policy", "apply", file.to_str().unwrap()]).await;
}

async fn reported_rpo(cli: &Cli) -> Value {
    cli.json(&["report"]).await["clusters"][0]["rpo"].take()
}

/// Enrolls `harbour` with one directory source for each name, and backs it up.
async fn protected_cluster(fleet: &Fleet, sources: &[&str]) -> Agent {
    let tables = sources.iter().map(|name| {
        let path = fleet.scratch(name);
        fill(&path);
        format!("[[sources]]\nkind = \"directory\"\nname = \"{name}\"\npath = {path:?}\n")
    });
    let tables: String = tables.collect();
    let agent = Agent::enroll_with(fleet, "harbour", &fleet.scratch(sources[0]), &tables).await;
    agent.backup().await;
    assert_verdict(fleet, &[]).await;
    agent
}

async fn back_up_for_two_minutes(agent: &Agent) {
    for _ in 0..6 {
        agent.backup().await;
        tokio::time::sleep(Duration::from_secs(20)).await;
    }
}

#[tests::simulated(second_tier)]
async fn backups_of_an_emptied_source_miss_the_rpo() {
    let fleet = Fleet::start_single().await;
    let (cli, agent) = (fleet.admin_cli(), protected_cluster(&fleet, &["data", "other"]).await);
    set_rpo(&fleet, "1min").await;
    std::fs::remove_file(agent.source.join("file")).unwrap();
    let requested = cli.run(&["backup", "now", "--cluster", "harbour"]).await;
    assert_eq!(requested.exit, 6, "{requested:?}");
    assert!(requested.stderr.contains(Code::Partial.as_str()), "{requested:?}");
    back_up_for_two_minutes(&agent).await;
    let verdict = cli.json(&["status"]).await["clusters"][0]["verdict"].take();
    let mut reasons = kinds(&verdict);
    reasons.retain(|kind| kind != "data-loss");
    assert_eq!(reasons, ["source-emptied", "rpo-missed"], "{verdict}");
    let missed = findings(&cli, "rpo-missed").await;
    assert_eq!(missed.iter().map(|it| text(it, "subject")).collect::<Vec<_>>(), ["data"]);
    assert_eq!(reported_rpo(&cli).await["result"], "missed");

    // One backup with the content is enough, and the report remembers the gap.
    fill(&agent.source);
    cli.json(&["backup", "now", "--cluster", "harbour"]).await;
    assert_verdict(&fleet, &[]).await;
    let rpo = reported_rpo(&cli).await;
    assert!(rpo["result"] == "missed" && rpo["longest_gap"]["ended"].is_string(), "{rpo}");
}

#[tests::simulated]
async fn a_loss_can_be_accepted_unless_nothing_is_left() {
    let fleet = Fleet::start_single().await;
    let (cli, agent) = (fleet.admin_cli(), protected_cluster(&fleet, &["data", "other"]).await);
    for (source, expected) in [("data", &[][..]), ("other", &["backup-empty"])] {
        std::fs::remove_file(fleet.scratch(source).join("file")).unwrap();
        agent.backup().await;
        clear(&cli, "source-emptied").await;
        if !findings(&cli, "source-mass-deletion").await.is_empty() {
            clear(&cli, "source-mass-deletion").await;
        }
        assert_verdict(&fleet, expected).await;
    }
}

#[tests::simulated(second_tier)]
async fn clearing_a_finding_never_protects_a_failing_source() {
    // If its only source fails, an agent commits nothing.
    for sources in [&["data"][..], &["data", "other"]] {
        let fleet = Fleet::start_single().await;
        let (cli, agent) = (fleet.admin_cli(), protected_cluster(&fleet, sources).await);
        std::fs::remove_dir_all(&agent.source).unwrap();
        // The next attempt raises the finding again.
        for _ in 0..2 {
            assert_ne!(agent.try_backup().await.exit, 0);
            assert_verdict(&fleet, &["critical-finding"]).await;
            clear(&cli, "source-out-of-reach").await;
            assert_verdict(&fleet, &["source-failing"]).await;
        }
        fill(&agent.source);
        agent.backup().await;
        assert_verdict(&fleet, &[]).await;
    }
}

#[tests::simulated(second_tier)]
async fn damaged_backups_protect_nothing_until_replaced_and_accepted() {
    let fleet = Fleet::start_single().await;
    let (cli, agent) = (fleet.admin_cli(), protected_cluster(&fleet, &["data"]).await);
    set_rpo(&fleet, "1min").await;
    back_up_for_two_minutes(&agent).await;
    assert_eq!(reported_rpo(&cli).await["result"], "met-since");
    fleet.node(1).flip_bit(largest_bundle(&fleet, 1).await);
    assert_ne!(cli.run(&["node", "scrub"]).await.exit, 0);
    // The coordinator and the fleet each have a finding.
    let critical = ["critical-finding"; 2];
    assert_verdict(&fleet, &[&["backup-damaged", "no-backup"][..], &critical].concat()).await;

    until("a full backup", async || (agent.try_backup().await.exit == 0).then_some(())).await;
    assert_verdict(&fleet, &critical).await;
    assert_eq!(reported_rpo(&cli).await["result"], "missed");
    set_rpo(&fleet, "1h").await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    clear(&cli, "bundles-absent").await;
    let again = until("a warning", async || findings(&cli, "bundles-absent").await.pop()).await;
    assert_eq!(again["severity"], "warning");
    assert_verdict(&fleet, &[]).await;
    // A later scrub finds the same loss.
    assert_ne!(cli.run(&["node", "scrub"]).await.exit, 0);
    assert_verdict(&fleet, &[]).await;
}

#[tests::simulated]
async fn cluster_is_unprotected_an_hour_after_its_agent_stops() {
    let mut fleet = Fleet::start_single().await;
    let (cli, mut agent) = (fleet.admin_cli(), protected_cluster(&fleet, &["data"]).await);
    agent.kill();
    fleet.restart_with_clock_offset(50 * 60_000).await;
    tokio::time::sleep(Duration::from_secs(130)).await;
    assert!(agent.has_finding("agent-offline").await);
    assert_verdict(&fleet, &[]).await;

    // A coordinator that has just started has seen no heartbeats yet.
    fleet.restart_with_clock_offset(60 * 60_000).await;
    let verdict = cli.json(&["status", "--wait"]).await["clusters"][0]["verdict"].take();
    assert_eq!(kinds(&verdict), ["agent-stopped"]);
    assert_eq!(cli.json(&["cluster", "show", "harbour"]).await["verdict"], verdict);
    assert_eq!(cli.json(&["cluster", "list"]).await[0]["verdict"], verdict);
    let report = cli.json(&["report"]).await["clusters"][0].take();
    assert_eq!((&report["verdict"], &report["problems"]), (&verdict, &json!(["warning-finding"])));
    tokio::time::sleep(Duration::from_secs(65)).await;
    clear(&cli, "agent-offline").await;
    let status = cli.run(&["status", "--check"]).await;
    let summary = "the only cluster is not protected: harbour (agent stopped)";
    assert_eq!((status.exit, &status.json()["summary"]), (6, &json!(summary)));

    agent.start().await;
    assert_verdict(&fleet, &[]).await;
}

#[tests::simulated]
async fn status_check_passes_only_for_confirmed_protection() {
    let mut fleet = Fleet::start_single().await;
    let cli = fleet.admin_cli();
    let check = async |more: &[&str]| cli.run(&[&["status", "--check"], more].concat()).await.exit;
    assert_eq!(check(&["--wait"]).await, 5, "there is no cluster");
    let _agent = protected_cluster(&fleet, &["data"]).await;
    let _quay = RawCluster::register(&fleet, "quay").await;
    cli.json(&["status"]).await;
    let failed = cli.run(&["status", "--check"]).await;
    failed.assert_refused("no backup", Code::Partial, &["not protected: quay"]);
    assert_eq!([check(&["harbour"]).await, check(&["quay"]).await], [0, 6]);
    assert_eq!([check(&["dock"]).await, check(&["-l", "env=none"]).await], [5, 5]);
    assert_eq!([check(&["--stale"]).await, check(&["--watch"]).await], [2, 2]);

    cli.json(&["cluster", "revoke", "quay"]).await;
    assert_eq!([check(&[]).await, check(&["quay"]).await], [0, 6]);
    fleet.node_mut(1).kill();
    assert_eq!(check(&[]).await, 3);
}

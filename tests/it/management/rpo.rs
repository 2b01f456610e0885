//! Tests that findings, `status`, `cluster show`, `policy show` and the metrics follow each cluster's
//! own RPO, and show whether its agent has applied the policies.

use serde_json::json;
use tests::fleet::metrics;
use tests::wait::{until, until_true};
use tests::{Agent, Cli, Fleet};

use crate::cli::status::summary;

const POLICIES: &str = "\
policies:
  - name: everywhere
    clusters: {}
    rpo: 7d
  - name: production
    clusters: {env: prod}
    rpo: RPO
  - name: yearly
    clusters: {env: prod}
    schedule: \"0 0 29 2 *\"
";

/// Runs a command, and asserts that its text has these parts, ignoring the column widths.
async fn assert_prints(cli: &Cli, arguments: &[&str], parts: &[&str]) -> String {
    let text = Cli::finish(cli.table_command(arguments)).await.success().stdout;
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in parts {
        assert!(words.contains(part), "{arguments:?} lacks {part:?}:\n{text}");
    }
    text
}

#[tests::simulated]
async fn missed_rpo_is_shown_until_the_next_backup() {
    let fleet = Fleet::start_single().await;
    let (cli, source) = (fleet.admin_cli(), fleet.scratch("source"));
    std::fs::write(source.join("file"), "content").expect("written");
    let mut agent = Agent::enroll_labeled(&fleet, "harbour", &source, &["env=prod"]).await;
    agent.backup().await;
    let path = fleet.scratch("files").join("fleet.yaml");
    let file = path.to_str().expect("UTF-8");
    let set_rpo = |rpo| std::fs::write(file, POLICIES.replace("RPO", rpo)).expect("written");
    let protection =
        async || cli.json(&["cluster", "show", "harbour"]).await["cluster"]["protection"].take();
    let has_finding =
        async || cli.json(&["finding", "list"]).await.to_string().contains("rpo-missed");
    let address = fleet.node(1).metrics_address();
    let metric = async |name: &str, labels: &str| {
        let series = format!("strongroom_cluster_{name}{{member_cluster=\"harbour\"{labels}}}");
        metrics::value(&address, &series).await
    };

    set_rpo("5s");
    assert_prints(&cli, &["policy", "check", file], &["production rpo: 5s fleet.yaml line 7"])
        .await;
    let applied = cli.json(&["policy", "apply", file]).await;
    let change = json!({"name": "rpo", "from": [], "to": ["5s"], "clusters": ["harbour"]});
    assert_eq!(
        (&applied["counts"], &applied["diff"]["setting_changes"][1]),
        (&json!(true), &change)
    );
    assert!(!applied.to_string().contains("period rule"), "{applied}");
    until_true("the RPO is missed", has_finding).await;
    until_true("the policy is applied", async || protection().await["status"] == "applied").await;
    let missed = ["5s missed", "critical cluster harbour does not meet its RPO of 5s"];
    let text = assert_prints(&cli, &["status"], &missed).await;
    assert_eq!(summary(&text), "the only cluster is not protected: harbour (backup too old)");
    let details = [
        "rpo: 5s production fleet.yaml line 7 7d in everywhere (line 4)",
        "schedule: \"0 0 29 2 *\" (UTC) yearly fleet.yaml line 10",
        "policy status applied agent schedule none last drill none",
    ];
    assert_prints(&cli, &["cluster", "show", "harbour"], &details).await;
    assert_prints(&cli, &["policy", "show", "harbour"], &details).await;
    let overview = ["everywhere all 1 - -", "is overridden for 1 cluster", "agents 1 applied"];
    assert_prints(&cli, &["policy", "show"], &overview).await;
    let late = protection().await["sources"][0].take();
    assert_eq!(late["rpo_missed"], true);
    let of_source = format!(",source={}", late["source"]);
    let backed_up = async || metric("source_backup_timestamp_seconds", &of_source).await;
    let first = until("the source has a metric", backed_up).await;
    until_true("the RPO is exported", async || metric("rpo_seconds", "").await == Some(5.0)).await;
    assert_eq!(metric("drill_overdue", "").await, Some(0.0));

    // A backup meets this RPO only briefly, so repeat it, and relax the RPO for the later checks.
    until_true("a backup clears the finding", async || {
        agent.backup().await;
        !has_finding().await
    })
    .await;
    until_true("the metric advances", async || backed_up().await > Some(first)).await;
    let renewed = protection().await["sources"][0].take();
    assert!(renewed["last_complete"].as_str() > late["last_complete"].as_str(), "{renewed}");
    set_rpo("2h");
    assert_prints(&cli, &["policy", "apply", file], &["rpo: 5s -> 2h for 1 cluster: harbour"])
        .await;
    until_true("the finding clears", async || !has_finding().await).await;
    let text = assert_prints(&cli, &["status"], &["2h met"]).await;
    assert_eq!(summary(&text), "the only cluster is protected");
    let text = assert_prints(&cli, &["status", "harbour"], &["2h met"]).await;
    assert_eq!(summary(&text), "cluster harbour is protected");
    assert_eq!(cli.run(&["status", "--cluster", "quay"]).await.error().0, "CLUSTER_NOT_FOUND");
    assert_eq!(protection().await["sources"][0]["rpo_missed"], false);

    agent.stop().await;
    until_true("the agent is offline", async || protection().await["status"] == "offline").await;
    assert_prints(&cli, &["policy", "show"], &["0 applied, 1 offline offline harbour"]).await;
    assert_prints(&cli, &["cluster", "list"], &["2h offline"]).await;
}

//! Tests `strongroom report` with real agents.

use std::path::Path;

use backup::keys::pin_store::KnownHeads;
use proto::identity::Role;
use proto_types::Code;
use serde_json::{Value, json};
use tests::agent::text;
use tests::cli::CliOutput;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet};

const HOSTILE_LABEL: &str = "note=<script>alert(\"&\")</script>";
const POLICIES: &str = "policies:
  - {name: strict, clusters: {env: strict}, rpo: 5s}
  - {name: prod, clusters: {env: prod}, rpo: 1h, keep: {last: 3, daily: 7}}
  - {name: long, clusters: {env: prod}, keep: {daily: 30, monthly: 2}}
";

async fn enroll(fleet: &Fleet, cluster: &str, labels: &[&str]) -> Agent {
    let source = fleet.scratch(cluster);
    std::fs::write(source.join("file"), cluster).unwrap();
    Agent::enroll_labeled(fleet, cluster, &source, labels).await
}

fn write(directory: &Path, name: &str, content: &str) -> String {
    std::fs::write(directory.join(name), content).unwrap();
    directory.join(name).to_str().unwrap().to_owned()
}

async fn one(cli: &Cli, cluster: &str) -> Value {
    cli.json(&["report", "--cluster", cluster]).await["clusters"][0].take()
}

async fn html(cli: &Cli, arguments: &[&str]) -> CliOutput {
    Cli::finish(cli.table_command(&[arguments, &["-o", "html"]].concat())).await
}

#[tests::simulated(second_tier)]
async fn report_shows_rpo_drills_retention_and_missing_clusters() {
    let fleet = Fleet::start().await;
    let (cli, files) = (fleet.admin_cli(), fleet.scratch("files"));
    cli.json(&["policy", "apply", &write(&files, "fleet.yaml", POLICIES)]).await;
    let (harbour, quay, lab, _empty) = tokio::join!(
        enroll(&fleet, "harbour", &["env=prod"]),
        enroll(&fleet, "quay", &["env=strict"]),
        enroll(&fleet, "lab", &[HOSTILE_LABEL]),
        enroll(&fleet, "empty", &["env=prod"])
    );
    tokio::join!(harbour.backup(), quay.backup(), lab.backup());
    cli.json(&["drill", "--cluster", "harbour"]).await;
    cli.json(&["cluster", "revoke", "lab"]).await;
    until_true("the finding for the missed RPO", async || {
        one(&cli, "quay").await["findings"].to_string().contains("rpo-missed")
    })
    .await;
    // A new backup closes the gap, but the period still contains it.
    quay.backup().await;

    let viewer = fleet.user(Role::Viewer);
    let viewer_dir = fleet.scratch("viewer");
    let viewer = Cli::for_fleet(&viewer_dir, &fleet.addresses(), viewer.files());
    let list = "\u{feff}# Clusters: all\r\nharbour\r\n\r\n pier # planned\r\nempty\r\nquay\r\n";
    let list = write(&files, "clusters.txt", list);
    let report = viewer.json(&["report", "--expect", &list]).await;
    let clusters = report["clusters"].as_array().unwrap();
    let results: Value =
        clusters.iter().map(|it| json!([it["cluster"], it["rpo"]["result"]])).collect();
    let expected =
        [["empty", "no-backup"], ["quay", "missed"], ["lab", "no-rpo"], ["harbour", "met-since"]];
    assert_eq!(results, json!(expected), "{report}");
    let gap = &clusters[1]["rpo"]["longest_gap"];
    assert!(gap["duration_ms"].as_u64() > Some(5000) && gap["source"].is_string(), "{gap}");
    assert_eq!((&clusters[2]["revoked"], &clusters[2]["retention"]), (&json!(true), &json!([])));
    let rules = clusters[3]["retention"].as_array().unwrap().iter();
    let rules: Value = rules.map(|rule| (text(rule, "rule"), rule["number"].clone())).collect();
    let shown = cli.json(&["policy", "show", "--cluster", "harbour"]).await;
    assert_eq!(rules, json!({"last": 3, "daily": 30, "monthly": 2}));
    assert_eq!(rules, shown["cluster"]["now"]["keep"]);
    let drill = &clusters[3]["last_drill"];
    assert_eq!(
        json!([drill["point"], drill["passed"], drill["depth"], drill["user"], drill["signature"]]),
        json!(["harbour@1", true, "validate", null, "unpinned"])
    );
    let missing =
        json!([{"cluster": "empty", "enrolled": true}, {"cluster": "pier", "enrolled": false}]);
    assert_eq!((&report["missing"], &report["needs_attention"]), (&missing, &json!(true)));
    let summary = text(&report, "summary");
    assert!(summary.starts_with("3 of 4 clusters need attention") && summary.contains("1 missed"));

    // The records cover a period that starts after the first backup.
    let recent = viewer.json(&["report", "harbour", "--since", "now"]).await;
    assert_eq!(recent["clusters"][0]["rpo"]["result"], "met", "{recent}");
    assert_eq!(recent["needs_attention"], false, "{recent}");

    // An expected cluster outside the selection is not missing.
    let yaml = "\u{feff}clusters:\r\n  - name: quay\r\n  - {name: pier, labels: {env: prod}}\r\n";
    let yaml = write(&files, "clusters.yaml", yaml);
    let selected = viewer.json(&["report", "-l", "env=prod", "--expect", &yaml]).await;
    assert_eq!(selected["clusters"].as_array().unwrap().len(), 2);
    assert_eq!(selected["missing"], json!([missing[1]]));

    let table = Cli::finish(viewer.table_command(&["report", "--expect", &list])).await.success();
    let page = html(&viewer, &["report", "--expect", &list]).await.success().stdout;
    for part in ["lab (revoked)", "not enrolled", "harbour@1", "current RPO", "daily: 30"] {
        assert!(
            table.stdout.contains(part) && page.contains(part),
            "{part}: {}{page}",
            table.stdout
        );
    }
    assert!(page.starts_with("<!DOCTYPE html>") && page.ends_with("</html>\n"), "{page}");
    assert!(page.contains("note=&lt;script&gt;alert(&quot;&amp;&quot;)&lt;/script&gt;"), "{page}");
    for forbidden in ["<script", "src=", "href=", "url(", "@import"] {
        assert!(!page.contains(forbidden), "{forbidden}: {page}");
    }

    // The pin on this machine decides how far the agent's signature is verified.
    viewer.json(&["cluster", "pin", "harbour", "--fingerprint", &text(drill, "signer")]).await;
    assert_eq!(one(&viewer, "harbour").await["last_drill"]["signature"], "verified");
    let id = text(&cli.json(&["cluster", "show", "harbour"]).await["cluster"], "cluster_id");
    let other = text(&cli.json(&["cluster", "show", "quay"]).await["cluster"], "signing_key");
    let (fleet_id, path) = (text(&report, "fleet_id"), viewer_dir.join("pins.json"));
    std::fs::remove_file(&path).unwrap();
    let mut pins = KnownHeads::load(&path).unwrap();
    pins.pin(fleet_id.parse().unwrap(), id.parse().unwrap(), "harbour", other.parse().unwrap())
        .unwrap();
    pins.save().unwrap();
    let doubted = one(&viewer, "harbour").await;
    assert_eq!(doubted["last_drill"]["signature"], "wrong-key");
    assert_eq!(doubted["problems"], json!(["bad-signature"]));

    let empty = write(&files, "empty.txt", "# none\n");
    let invalid = write(&files, "invalid.txt", "harbour\nquay,pier\n");
    for (arguments, code, part) in [
        (["--cluster", "pier"], Code::ClusterNotFound, "pier"),
        (["-l", "env=none"], Code::NothingMatches, "env=none"),
        (["--since", "2999-01-01"], Code::InvalidArgument, "future"),
        (["--expect", &empty], Code::InvalidConfig, "no clusters"),
        (["--expect", &invalid], Code::InvalidConfig, "line 2"),
    ] {
        let output = viewer.run(&[&["report"], &arguments[..]].concat()).await;
        output.assert_refused(part, code, &[part]);
    }
    for (arguments, exit, part) in [
        (&["report", "pier"][..], 5, "pier"),
        (&["report", "quay", "--expect", &list], 2, "cannot be used with"),
        (&["status"], 2, "strongroom report"),
    ] {
        let CliOutput { exit: actual, stdout, stderr } = html(&viewer, arguments).await;
        assert_eq!((actual, stdout.as_str()), (exit, ""), "{stderr}");
        assert!(stderr.contains("error[") && stderr.contains(part), "{stderr}");
    }
}

#[tests::simulated]
async fn report_counts_clusters_without_a_backup_regardless_of_the_rpo() {
    let fleet = Fleet::start_single().await;
    let (cli, files) = (fleet.admin_cli(), fleet.scratch("files"));
    cli.json(&["policy", "apply", &write(&files, "fleet.yaml", POLICIES)]).await;
    let _agents =
        (enroll(&fleet, "harbour", &["env=prod"]).await, enroll(&fleet, "lab", &[]).await);
    let summary = text(&cli.json(&["report"]).await, "summary");
    assert!(summary.contains("2 are not protected now, including 2 without a usable"), "{summary}");
}

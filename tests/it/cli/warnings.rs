//! Tests warnings in JSON output, for label lists, and for policy selectors that match no cluster.

use serde_json::{Value, json};
use tests::cli::Cli;
use tests::{Fleet, SharedFleet};

/// Returns the `warnings` array of a JSON object, or an empty list if it is absent.
pub(crate) fn warnings(object: &Value) -> Vec<String> {
    serde_json::from_value(object["warnings"].clone()).unwrap_or_default()
}

#[tests::simulated]
async fn warnings_reach_json_for_objects_lists_and_errors() {
    let fleet = SharedFleet::fleet().await;
    let cli = fleet.admin_cli();
    let key = "ef".repeat(32);
    let register = async |name: &str| {
        cli.run(&["cluster", "register", name, "--signing-key", &key, "--label", "env==prod"]).await
    };

    let done = register(fleet.cluster()).await.success();
    assert_eq!((warnings(&done.json()).len(), &*done.stderr), (1, ""));

    let failed = cli.run(&["cluster", "enroll", "Not A Name", "--label", "env==prod"]).await;
    let report: Value = serde_json::from_str(&failed.stderr).expect("one JSON object");
    assert!(report["error"].is_object() && warnings(&report)[0].contains("env==prod"), "{report}");

    let unknown = cli.run(&["audit", "list", "--cluster", "nosuch"]).await;
    unknown.assert_refused("an unknown cluster", proto_types::Code::ClusterNotFound, &[]);
    for flag in ["--action", "--actor"] {
        let listed = cli.run(&["audit", "list", flag, "nosuch"]).await.success();
        assert_eq!(listed.json(), json!([]));
        let report = serde_json::from_str(&listed.stderr).expect("one JSON object");
        assert!(warnings(&report)[0].contains(flag), "{report}");
    }
}

#[tests::simulated]
async fn warnings_are_absent_for_comma_separated_labels() {
    let fleet = SharedFleet::fleet().await;
    let (cli, name, key) = (fleet.admin_cli(), fleet.cluster(), "cd".repeat(32));
    let label = ["--label", "a=1,b=2,city=Berlin, Mitte"];
    let register = ["cluster", "register", name, "--signing-key", &key];
    let registered = cli.json(&[&register[..], &label].concat()).await;
    assert_eq!(registered["labels"], json!({"a": "1", "b": "2", "city": "Berlin, Mitte"}));
    assert!(registered.get("warnings").is_none(), "{registered}");

    let changed = cli.json(&["cluster", "label", name, "a=3,city-,c=4"]).await;
    assert_eq!(changed["labels"], json!({"a": "3", "b": "2", "c": "4"}));

    for command in
        [&["cluster", "enroll", "unused"][..], &["cluster", "token", "create", "--count=1"]]
    {
        let twice = cli.run(&[command, &["--label", "a=1,a=2"]].concat()).await;
        twice.assert_refused("a duplicate key", proto_types::Code::InvalidArgument, &[]);
    }
}

#[tests::simulated]
async fn warnings_name_policy_selectors_without_clusters() {
    let fleet = Fleet::start_single().await;
    let (cli, key) = (fleet.admin_cli(), "cd".repeat(32));
    let _ = cli
        .json(&["cluster", "register", "harbour", "--signing-key", &key, "--label", "env=prod"])
        .await;
    let file = fleet.scratch("policies").join("fleet.yaml");
    let path = file.to_str().expect("UTF-8");
    for (selector, expected) in [
        ("{env: prod}", None),
        ("{env: Prod}", Some("production")),
        ("{env: \"*\"}", Some("production")),
        ("{name: harbour}", Some("production")),
        ("{env: [prod, stagin]}", Some("env=stagin")),
        ("{env: {not: lap}}", Some("env=lap")),
    ] {
        let text = format!(
            "version: 1\npolicies:\n  - {{name: everywhere, clusters: {{}}, keep: {{daily: 1}}}}\n  \
             - {{name: production, clusters: {selector}, keep: {{daily: 30}}}}\n"
        );
        std::fs::write(&file, text).expect("written");
        for command in ["check", "diff", "apply"] {
            let found = warnings(&cli.json(&["policy", command, path]).await);
            assert_eq!(
                found.len(),
                usize::from(expected.is_some()),
                "{command} {selector}: {found:?}"
            );
            assert!(expected.is_none_or(|part| found[0].contains(part)), "{found:?}");
        }
    }
    // Without coordinators the file is still valid, but its selectors are unchecked.
    let alone = Cli::with_user_dir(&fleet.scratch("empty"));
    assert_eq!(warnings(&alone.json(&["policy", "check", path]).await).len(), 1);
    assert!(warnings(&alone.json(&["policy", "check", path, "--offline"]).await).is_empty());
}

//! Checks that every reason, and every finding whose fix changes data, has a scenario.

use std::collections::BTreeSet;

use backup::restore::FailureReason;
use tests::Cli;

use super::{findings, kubernetes_cases};

/// The findings whose commands no scenario follows, each with the cause.
const EXCEPTIONS: [(&str, &str); 6] = [
    (
        "recovery-key-retired",
        "a person must supply the newer key; the runbook's test runs the command",
    ),
    ("bundles-absent", "a person must find an export, or the bucket's earlier versions"),
    ("bucket-occupied", "a person must choose a directory; the runbook's test runs the command"),
    ("cluster-mass-deletion", "only older releases raise it"),
    ("controller-restore-failed", "a person must fix the cause, and the agent then retries"),
    ("source-not-ready", "a person must read the server's log"),
];

#[test]
fn every_reason_has_a_scenario() {
    let cases = kubernetes_cases::ALL.into_iter().flatten().flat_map(|case| case.reasons);
    let covered: BTreeSet<_> = cases.chain(&crate::recovery::fleet_recover::REASONS).collect();
    let missing = Vec::from_iter(FailureReason::ALL.iter().filter(|it| !covered.contains(it)));
    assert!(missing.is_empty(), "add a case that follows the advice for {missing:?}");
}

#[tests::simulated]
async fn every_finding_that_changes_data_has_a_scenario() {
    let explained = Cli::without_user().json(&["explain"]).await;
    let changes_data = |remedy: &str| {
        let commands = [
            "strongroom restore",
            "fleet recover",
            "snapshot restore",
            "kubectl replace",
            "restores it.",
        ];
        commands.iter().any(|command| remedy.contains(command))
    };
    let all = explained["findings"].as_array().expect("a list").iter();
    let all = all.filter(|it| it["remedy"].as_str().is_some_and(changes_data));
    let expected: BTreeSet<&str> = all.filter_map(|it| it["kind"].as_str()).collect();
    let covered = findings::LOSSES
        .map(|it| it.0)
        .into_iter()
        .chain(crate::kubernetes::auto_restore::FOLLOWED)
        .chain(crate::neuvector::store_secret::FOLLOWED);
    assert_eq!(covered.chain(EXCEPTIONS.map(|it| it.0)).collect::<BTreeSet<_>>(), expected);
}

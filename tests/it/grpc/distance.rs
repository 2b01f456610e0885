//! Tests how many sequential round trips commands need when the coordinators are far away.

use tests::{Agent, SharedFleet, round_trips};

#[tests::simulated]
async fn restore_of_one_file_takes_few_round_trips() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    for number in 0..20 {
        std::fs::write(source.join(format!("other-{number}")), "other").expect("written");
    }
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    for content in ["soup", "lentil stew"] {
        std::fs::write(source.join("menu"), content).expect("written");
        let _ = agent.backup().await;
    }
    let out = fleet.scratch("out").join("restored");
    let restore = agent.restore(&["--include", "menu"], &out);
    let (output, trips) = round_trips("restore", restore).await;
    let _ = output.success();
    assert_eq!(std::fs::read(out.join("menu")).expect("restored"), b"lentil stew");
    // Three to connect, then the backup, its lease, its keys and manifests, the audit event of the
    // start, the content, the audit event of the result, and the release.
    assert!((3.0..13.0).contains(&trips), "{trips}");
}

#[tests::simulated]
async fn history_and_changes_read_many_backups_together() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    for number in 1..=48 {
        std::fs::write(source.join("menu"), "soup\n".repeat(number)).expect("written");
        let _ = agent.backup().await;
    }
    let kek = agent.kek();
    let which = ["--cluster", &agent.cluster, "--kek", kek.to_str().expect("UTF-8")];

    let history = [&["backup", "history", "menu"][..], &which[..]].concat();
    let (history, trips) = round_trips("history", agent.cli.json(&history)).await;
    assert_eq!(history["items"][0]["states"].as_array().expect("a list").len(), 48);
    assert!(trips < 14.0, "{trips}");

    let changes = [&["changes"][..], &which[..]].concat();
    let (changes, trips) = round_trips("changes", agent.cli.json(&changes)).await;
    assert!(!changes["groups"].as_array().expect("a list").is_empty(), "{changes}");
    assert!(trips < 15.0, "{trips}");
}

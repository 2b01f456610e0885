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

//! Tests that key files too large for the key bundle (the part of a backup that holds keys) are
//! reported, and backed up as secrets instead.

use tests::{Agent, SharedFleet};

#[tests::simulated(second_tier)]
async fn keys_over_size_limit_are_backed_up_as_secrets() {
    const LINE: &str = "a key, 16 bytes\n";
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    // The chunks are identical: each counts toward the limit, but little data has to be encrypted.
    let large = LINE.repeat(32 << 16);
    std::fs::write(source.join("a.key"), &large).expect("a file");
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &["*.key"]).await;
    let is_reported = async || agent.findings().await.to_string().contains("source-keys-too-large");
    std::fs::write(source.join("b.key"), &large).expect("a file");
    agent.backup().await;
    assert!(!is_reported().await, "there is room for exactly so much");
    std::fs::write(source.join("c.key"), "hunter2\n").expect("a file");
    agent.backup().await;
    assert!(is_reported().await);
    // Read all keys in one run, as after an upgrade.
    let config = agent.config();
    agent.cli.json(&["backup", "now", "--full", "--config", config.to_str().expect("UTF-8")]).await;

    let to = fleet.scratch("out");
    let _ = agent.restore(&["--include", "c.key"], &to).await.success();
    assert_eq!(std::fs::read_to_string(to.join("c.key")).expect("restored"), "hunter2\n");
    std::fs::write(to.join("c.key"), "another\n").expect("a file");
    let diff = agent.restore(&["--include", "c.key", "--diff"], &to).await.success().stdout;
    assert!(diff.contains("c.key") && !diff.contains("hunter2"), "{diff}");

    std::fs::remove_file(source.join("b.key")).expect("removed");
    agent.backup().await;
    assert!(!is_reported().await, "it has room again");
}

//! Tests agents on new hosts that enroll for an existing cluster, with and without its keys.

use proto_types::Code;
use tests::cli::Cli;
use tests::wait::until_true;
use tests::{BootstrappedFleet, text};

use super::enroll::{EnrolledAgent, cluster_token, loopback};

/// Returns a fleet whose cluster has a backup, and the stopped agent that made it.
async fn fleet_with_lost_agent() -> (BootstrappedFleet, EnrolledAgent) {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "lost");
    let _ = agent.enroll(&cluster_token(&fleet, &["harbour"]).await, &[]).await.success();
    agent.start().await;
    let _ = agent.backup().await.success();
    agent.process.take().expect("it runs").kill();
    (fleet, agent)
}

#[tests::simulated]
async fn wrong_keys_do_not_block_the_next_attempt() {
    let (fleet, lost) = fleet_with_lost_agent().await;
    let other = fleet.directory().join("other");
    Cli::without_user().json(&["agent", "init", "--dir", text(&other)]).await;
    let token = cluster_token(&fleet, &["harbour", "--again"]).await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "new");
    let refused = agent.enroll(&token, &["--keys-from", text(&other)]).await;
    refused.assert_refused("the keys of another cluster", Code::WrongKey, &[]);
    let _ =
        agent.enroll(&token, &["--keys-from", text(&lost.directory.join("state"))]).await.success();
    agent.start().await;
    let _ = agent.backup().await.success();
}

#[tests::simulated]
async fn agent_without_keys_needs_one_approval() {
    let (fleet, _lost) = fleet_with_lost_agent().await;
    let token = cluster_token(&fleet, &["harbour", "--again"]).await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "new");
    let enrolled = agent.enroll(&token, &[]).await.success().json();
    agent.start().await;
    let has_begun = async || agent.log().events().iter().any(|it| it.is("key_lineage_begun"));
    until_true("the lineage has begun", has_begun).await;
    let fingerprint = enrolled["signing_key_fingerprint"].as_str().expect("a fingerprint");
    let approve = ["cluster", "approve-lineage", "harbour", "--fingerprint", fingerprint];
    let approved = fleet.json(0, &approve).await;
    assert_eq!(approved["approved"], true);

    // The approval pins the new key on a machine that had not pinned the old one.
    let key = fleet.directory().join("keys/recovery.key");
    let newest = approved["point"].as_str().unwrap_or_else(|| panic!("no backup: {approved}"));
    for (backup, origin) in [("harbour@1", "unproven"), (newest, "proven")] {
        let to = fleet.directory().join(origin);
        let restore = ["restore", backup, "--to", text(&to), "--recovery-key", text(&key)];
        assert_eq!(fleet.json(0, &restore).await["trust"]["origin"], origin);
    }
}

#[tests::simulated]
async fn approval_does_not_hide_a_missing_source() {
    for is_missing in [false, true] {
        let (fleet, _lost) = fleet_with_lost_agent().await;
        let token = cluster_token(&fleet, &["harbour", "--again"]).await;
        let mut agent = EnrolledAgent::in_directory(&fleet, "new");
        let enrolled = agent.enroll(&token, &[]).await.success().json();
        if is_missing {
            let (config, source) =
                (agent.directory.join("agent.toml"), agent.directory.join("tls"));
            let table =
                format!("\n[[sources]]\nkind = 'directory'\nname = 'other'\npath = {source:?}\n");
            std::fs::write(&config, std::fs::read_to_string(&config).unwrap() + &table).unwrap();
        }
        agent.start().await;
        let has_begun = async || agent.log().events().iter().any(|it| it.is("key_lineage_begun"));
        until_true("the lineage has begun", has_begun).await;
        let fingerprint = enrolled["signing_key_fingerprint"].as_str().expect("a fingerprint");
        fleet
            .json(0, &["cluster", "approve-lineage", "harbour", "--fingerprint", fingerprint])
            .await;
        let _ = agent.backup().await.success();

        let findings = fleet.json(0, &["finding", "list"]).await;
        let mut findings = findings.as_array().expect("a list").iter();
        let begun = findings.find(|it| it["kind"] == "key-lineage-begun").expect("a finding");
        assert_eq!(begun["severity"] == "critical", is_missing, "{begun}");
        assert_eq!(
            begun["message"].to_string().contains("lacks the source"),
            is_missing,
            "{begun}"
        );
    }
}

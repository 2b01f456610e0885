//! Tests the times of backups after an outage of all coordinators, and after an admin has confirmed
//! a wrong time (invariant T1).

use proto::v1;
use tests::fleet::has_active_finding;
use tests::skip::clock_ahead;
use tests::{Agent, Cli, Fleet};

const HOUR_MS: u64 = 3_600_000;

async fn enroll(fleet: &Fleet) -> Agent {
    let agent = Agent::enroll(fleet, "harbour", &fleet.scratch("source"), &[]).await;
    back_up(&agent, "friday").await;
    agent
}

async fn back_up(agent: &Agent, content: &str) {
    std::fs::write(agent.source.join("state"), content).expect("a file");
    agent.backup().await;
}

/// Restarts the coordinators and the agent with clocks that are `hours` ahead. It does not wait
/// for the coordinators, so that the next backup races with their first look at the clocks.
async fn restart(fleet: &mut Fleet, agent: &mut Agent, hours: u64) {
    agent.stop().await;
    fleet.stop_all().await;
    for node in tests::fleet::NODES {
        fleet.node_mut(node).set_clock_offset((hours * HOUR_MS).cast_signed());
    }
    agent.set_clock_ahead(hours);
    fleet.start_all();
    agent.start().await;
}

/// Returns the content that `restore --at` selects, for a user whose clock is `hours` ahead.
async fn content_at(agent: &Agent, hours: u64, at: &str) -> String {
    let (to, kek) = (tempfile::tempdir().expect("a directory"), agent.kek());
    let mut command =
        agent.cli.command(&["restore", "harbour", "--at", at, "--allow-gap", "1000d"]);
    command.arg("--to").arg(to.path()).arg("--kek").arg(kek).envs(clock_ahead(hours));
    Cli::finish(command).await.success();
    std::fs::read_to_string(to.path().join("state")).expect("restored")
}

/// Returns the hours from the first backup to each backup, oldest first.
async fn commit_hours(agent: &Agent) -> Vec<u64> {
    let listed = agent.cli.json(&["backup", "list", "harbour"]).await;
    let listed = listed.as_array().expect("a list").iter().rev();
    let times: Vec<u64> = listed.map(|it| it["committed_ms"].as_u64().expect("a time")).collect();
    times.iter().map(|time| (time - times[0] + HOUR_MS / 2) / HOUR_MS).collect()
}

/// Returns whether the cluster is protected, and the hours since its last backup and since its
/// agent was last seen.
fn ages(status: &v1::GetStatusResponse) -> (bool, u64, u64) {
    let row = &status.clusters[0];
    let cluster = row.cluster.as_ref().expect("a cluster");
    let age_ms = cluster.protection.as_ref().expect("level 8").sources[0].age_ms;
    let silent_ms = cluster.agent.as_ref().expect("an agent").silent_ms;
    let hours = |millis: u64| (millis + HOUR_MS / 2) / HOUR_MS;
    (row.verdict.as_ref().expect("a verdict").protected, hours(age_ms), hours(silent_ms))
}

#[tests::simulated(second_tier)]
async fn invariant_t1_backups_after_outages_have_their_true_time() {
    let mut fleet = Fleet::start().await;
    let mut agent = enroll(&fleet).await;
    // The first outage does not freeze time. The last two happen while it is frozen.
    for (hours, content) in [(6, "evening"), (78, "monday"), (80, "later"), (150, "thursday")] {
        restart(&mut fleet, &mut agent, hours).await;
        back_up(&agent, content).await;
    }
    for is_confirmed in [false, true] {
        if is_confirmed {
            assert_eq!(
                agent.cli.json(&["fleet", "confirm-time", "--yes"]).await["was_frozen"],
                true
            );
        }
        assert_eq!(commit_hours(&agent).await, [0, 6, 78, 80, 150]);
        assert_eq!(content_at(&agent, 150, "147h ago").await, "friday");
        assert_eq!(content_at(&agent, 150, "4d ago").await, "evening");
        assert_eq!(content_at(&agent, 150, "71h ago").await, "monday");
    }
}

#[tests::simulated]
async fn invariant_t1_backup_right_after_a_jump_is_not_backdated() {
    let mut fleet = Fleet::start().await;
    let agent = enroll(&fleet).await;
    // The machines were suspended, so their elapsed time does not show the outage.
    for node in tests::fleet::NODES {
        fleet.node_mut(node).set_clock_offset((72 * HOUR_MS).cast_signed());
    }
    back_up(&agent, "monday").await;
    assert_eq!(commit_hours(&agent).await, [0, 72]);
}

#[tests::simulated(second_tier)]
async fn invariant_t1_wrongly_confirmed_time_keeps_the_rpo() {
    let mut fleet = Fleet::start().await;
    let mut agent = enroll(&fleet).await;
    let policy = fleet.scratch("policy").join("policy.yaml");
    let text = "version: 1\npolicies:\n  - {name: all, clusters: {}, rpo: 2h}\n";
    std::fs::write(&policy, text).expect("a file");
    agent.cli.json(&["policy", "apply", policy.to_str().expect("UTF-8")]).await;
    agent.cli.json(&["backup", "hold", "harbour@1", "--until", "7d"]).await;
    restart(&mut fleet, &mut agent, 480).await;
    fleet.status_when("time is frozen", |s| s.time_frozen_since_ms > 0).await;
    let refused = agent.cli.run(&["fleet", "confirm-time"]).await;
    refused.assert_refused("no terminal", proto_types::Code::InvalidArgument, &["--yes"]);
    let confirmed = agent.cli.json(&["fleet", "confirm-time", "--yes"]).await;
    let warning = confirmed["warnings"][0].as_str().unwrap_or_default();
    assert!(warning.contains("1 hold "), "{confirmed}");
    // Now there is nothing to ask.
    assert_eq!(agent.cli.json(&["fleet", "confirm-time"]).await["was_frozen"], false);
    back_up(&agent, "future").await;

    // The agent stops, and three days later the clocks are correct.
    agent.stop().await;
    fleet.restart_with_clock_offset((72 * HOUR_MS).cast_signed()).await;
    let is_reported = |s: &v1::GetStatusResponse| {
        has_active_finding(s, "clock-behind", 0) && has_active_finding(s, "rpo-missed", 0)
    };
    assert_eq!(ages(&fleet.status_when("both are reported", is_reported).await), (false, 72, 72));
    agent.cli.json(&["fleet", "confirm-time", "--yes"]).await;
    let status =
        fleet.status_when("it is corrected", |s| !has_active_finding(s, "clock-behind", 0)).await;
    assert!(status.log_time_ms.abs_diff(status.clock_ms) < 60_000, "{status:?}");
    assert_eq!(ages(&status), (false, 72, 72));

    agent.set_clock_ahead(72);
    agent.start().await;
    back_up(&agent, "monday").await;
    fleet.status_when("it is protected", |s| ages(s) == (true, 0, 0)).await;
    assert_eq!(commit_hours(&agent).await, [0, 72, 72]);
    assert_eq!(content_at(&agent, 72, "2d ago").await, "friday");
}

#[tests::simulated]
async fn invariant_t1_running_fleet_corrects_a_wrongly_confirmed_time() {
    let mut fleet = Fleet::start().await;
    let agent = enroll(&fleet).await;
    for (hours, content) in [(480, "future"), (0, "present")] {
        for node in tests::fleet::NODES {
            fleet.node_mut(node).set_clock_offset((hours * HOUR_MS).cast_signed());
        }
        assert_eq!(agent.cli.json(&["fleet", "confirm-time", "--yes"]).await["was_frozen"], true);
        back_up(&agent, content).await;
    }
    assert_eq!(commit_hours(&agent).await, [0, 0, 0]);
    let status = fleet.status_when("it is protected", |s| ages(s) == (true, 0, 0)).await;
    assert!(status.log_time_ms.abs_diff(status.clock_ms) < 60_000, "{status:?}");
}

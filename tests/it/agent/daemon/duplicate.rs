//! Tests an agent that runs alongside a copy of its directory, as on a cloned machine or a second
//! replica.

use proto_types::Code;
use tests::wait::until_true;
use tests::{Agent, SharedFleet};

#[tests::simulated]
async fn copied_agent_is_blocked_while_original_is_alive() {
    let fleet = SharedFleet::fleet().await;
    let files = fleet.scratch("files");
    std::fs::write(files.join("conf"), "a = 1\n").expect("a file");
    let mut agent = Agent::enroll(&fleet, fleet.cluster(), &files, &[]).await;
    assert_eq!(agent.backup().await, 1);
    let mut copy = agent.copied();
    copy.start().await;
    let refused = copy.try_backup().await;
    refused.assert_refused("a copy", Code::Busy, &["127.0.0.1"]);
    until_true("people are told of both", async || agent.has_finding("agent-copied").await).await;
    // A restarted agent resumes immediately, although the copy is waiting to take over.
    agent.kill();
    agent.start().await;
    assert_eq!(agent.backup().await, 2);
    copy.try_backup().await.assert_refused("the copy", Code::Busy, &["127.0.0.1"]);
    // Once the original's heartbeats stop, the copy becomes the cluster's agent.
    agent.kill();
    assert_eq!(copy.backup().await, 3);
    until_true("there is nothing to tell any more", async || {
        !copy.has_finding("agent-copied").await
    })
    .await;
}

#[tests::simulated]
async fn overlapping_replacement_takes_over_without_a_timeout() {
    let fleet = SharedFleet::fleet().await;
    let files = fleet.scratch("files");
    std::fs::write(files.join("conf"), "a = 1\n").expect("a file");
    let mut agent = Agent::enroll(&fleet, fleet.cluster(), &files, &[]).await;
    assert_eq!(agent.backup().await, 1);
    // Kubernetes starts the replacement of a deleted pod while that pod is still terminating.
    let mut replacement = agent.copied();
    replacement.start().await;
    replacement.try_backup().await.assert_refused("the replacement", Code::Busy, &["standby"]);
    agent.stop().await;
    // On a slow machine, the two may have overlapped for long enough to count as duplicates.
    if !replacement.has_finding("agent-copied").await {
        let output = replacement.try_backup().await;
        assert!(!output.stderr.contains("standby"), "{output:?}");
    }
    assert!(replacement.backup().await >= 2);
}

//! Tests `strongroom status` against real coordinators: the summary line, and the output without a
//! quorum.

use std::time::Duration;

use proto_types::Code;
use tests::protocol::test_bundles::TestFileContent;
use tests::{Cli, Fleet, RawCluster};
use tokio::time::Instant;

/// Time limit for `status`: a client that waits for a leader takes 15 seconds.
const STATUS_TIME_LIMIT: Duration = Duration::from_secs(4);

/// Returns the summary, which is the last line of the output.
pub(crate) fn summary(output: &str) -> &str {
    output.lines().last().unwrap_or_default()
}

#[tests::simulated]
async fn status_ends_with_summary_and_names_unreachable_coordinators() {
    let mut fleet = Fleet::start().await;
    let cli = fleet.admin_cli();
    let screen = async |more: &[&str]| {
        let begun = Instant::now();
        let done = Cli::finish(cli.table_command(&[&["status"], more].concat())).await;
        (done, begun.elapsed())
    };
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let mut quay = RawCluster::register(&fleet, "quay").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"1")]).await;
    let text = screen(&["--wait"]).await.0.success().stdout;
    let end = "critical cluster quay: no backups yet\n  help: wait for the agent's first backup; if it \
               does not appear, check the agent with `strongroom cluster list`, and read its log\n\n\
               1 of 2 clusters is not protected: quay (no backup)\n";
    assert!(text.ends_with(end), "{text}");
    quay.backup(&fleet.address(1), &[TestFileContent::file("a", b"1")]).await;
    let status = cli.json(&["status", "--wait"]).await;
    assert_eq!(status["summary"], "all 2 clusters are protected");
    assert_eq!(status["clusters_behind"], serde_json::json!([]));

    // The first coordinator that the CLI tries hangs, but a quorum remains.
    fleet.caught_up(3).await;
    fleet.make_leader(3).await;
    fleet.node_mut(1).pause();
    let absent = format!("warning coordinator-1 at {} is unreachable", fleet.address(1));
    let text = tests::wait::until("the others answer", async || {
        Some(screen(&[]).await.0).filter(|done| done.exit == 0).map(|done| done.stdout)
    })
    .await;
    assert!(
        summary(&text).starts_with("all 2 clusters are protected") && text.contains(&absent),
        "{text}"
    );

    fleet.node_mut(2).kill();
    let hangs =
        format!("coordinator-1 at {}: accepts connections but does not respond", fleet.address(1));
    let refuses = format!("coordinator-2 at {}: connection refused", fleet.address(2));
    let (done, took) = screen(&[]).await;
    assert!(took < STATUS_TIME_LIMIT, "{took:?}");
    assert!(
        done.exit == 3 && done.stderr.contains(&hangs) && done.stderr.contains(&refuses),
        "{done:?}"
    );
    assert!(summary(&done.stdout).starts_with("no quorum: 1 of 3"), "{done:?}");
    assert!(done.stdout.contains("harbour@1"), "{done:?}");
    let text = screen(&["--stale"]).await.0.success().stdout;
    assert!(summary(&text).starts_with("no quorum: 1 of 3"), "{text}");

    fleet.node_mut(1).kill();
    fleet.node_mut(3).kill();
    let begun = Instant::now();
    let done = cli.run(&["status"]).await;
    assert!(begun.elapsed() < STATUS_TIME_LIMIT && done.stdout.is_empty(), "{done:?}");
    let addresses = fleet.addresses();
    let parts = ["no coordinator", &addresses[0], &addresses[1], &addresses[2]];
    done.assert_refused("all are down", Code::Unavailable, &parts);
}

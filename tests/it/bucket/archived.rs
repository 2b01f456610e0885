//! Tests for objects that a lifecycle rule has moved to an archive storage class.

use std::time::Duration;

use proto_types::Code;
use tests::faults::crash_points::noise;
use tests::wait::until_with_timeout;
use tests::{Agent, S3, text, until};

use crate::bucket::store::{fleet_with_more, is_settled, objects, wait_for_bundle_status};
use crate::neuvector::backup::find_finding;

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn archived_backup_is_unreadable_until_it_is_moved_back() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::with_rules(directory.path());
    let mut fleet = fleet_with_more(&s3, "").await;
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "settled", |status| is_settled(status, "bucket")).await;
    let (source, content) = (fleet.scratch("source"), noise(200_000, 1));
    std::fs::write(source.join("file"), &content).unwrap();
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    let archived = objects(&s3);
    s3.rules().archived.clone_from(&archived);

    let restore = async |backup: &str, name: &str| {
        let (to, kek) = (directory.path().join(name), agent.kek());
        let arguments = ["restore", "--backup", backup, "--to", text(&to), "--kek", text(&kek)];
        agent.cli.run(&arguments).await
    };
    let failed = restore("harbour@1", "failed").await;
    failed.assert_refused("archived", Code::BundleNotFound, &["InvalidObjectState"]);
    let finding = async || find_finding(&agent, "bundles-unreadable").await;
    assert_eq!(until("the finding", &finding).await["severity"], "critical");

    // The next leader knows it too, and the next backup uses none of the archived objects.
    let leader = fleet.leader().await;
    fleet.node_mut(leader).kill();
    let shown = agent.cli.json(&["backup", "show", "harbour@1"]).await;
    assert!(shown["proved"] == false && shown["unreadable_bundles"] != 0, "{shown}");
    let next = agent.backup().await;
    restore(&format!("harbour@{next}"), "next").await.success();
    assert!(finding().await.is_some());
    assert!(archived.iter().all(|name| objects(&s3).contains(name)), "nothing was deleted");

    s3.rules().archived.clear();
    let has_ended = async || finding().await.is_none().then_some(());
    until_with_timeout(Duration::from_secs(120), "the finding ends", has_ended).await;
    assert_eq!(agent.cli.json(&["backup", "show", "harbour@1"]).await["absent_bundles"], 0);
    restore("harbour@1", "old").await.success();
}

//! Tests for buckets that cannot be listed, are listed slowly, or lack bulk deletion.

use std::time::Duration;

use proto_types::Code;
use storage::bucket::{Bucket, BucketSettings};
use tests::fleet::bootstrapped::{BootstrappedFleet, CoordinatorHost};
use tests::servers::s3::{S3Operation, S3RequestFault};
use tests::skip::skip;
use tests::{Cli, S3, until};
use tokio::runtime::Runtime;

use crate::bucket::store::{fleet_with_more, is_seen_since, is_settled, wait_for_bundle_status};

/// Appends the bucket's name to the endpoint in a config section.
fn with_bucket_in_endpoint(section: &str) -> String {
    section.replace("\"\nregion", "/vault\"\nregion")
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_name_in_the_endpoint_is_refused_with_advice() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    // A single coordinator has no peers, so nothing else lists the bucket before the move.
    let mut fleet =
        BootstrappedFleet::bootstrap(|root| vec![CoordinatorHost::on_loopback(root, 1)]).await;
    fleet.hosts[0].stop().await;
    let config = fleet.hosts[0].directory().join("coordinator.toml");
    let text = format!(
        "{}\n[bucket]\n{}[snapshots]\nschedule = \"0 0 1 1 *\"\n{}",
        fleet.hosts[0].text("coordinator.toml"),
        with_bucket_in_endpoint(&s3.config("url", "bundles")),
        with_bucket_in_endpoint(&s3.config("to", "snapshots")),
    );
    std::fs::write(&config, text).expect("written");
    fleet.start_first_host().await;

    let moved = fleet.run_as_admin(0, &["fleet", "bundles", "--to", "bucket"]).await;
    let (config, out) = (config.to_str().expect("UTF-8"), directory.path().join("out"));
    let fetch = ["snapshot", "fetch", "--config", config, out.to_str().expect("UTF-8")];
    for (done, section) in
        [(moved, "[bucket]"), (Cli::without_user().run(&fetch).await, "[snapshots]")]
    {
        done.assert_refused(section, Code::Unavailable, &["from `endpoint`", section]);
        assert!(
            !["majority", "quorum"].iter().any(|word| done.stderr.contains(word)),
            "{}",
            done.stderr
        );
    }
    assert_eq!(fleet.json(0, &["fleet", "bundles", "status"]).await["home"], "disks");
    let finding = until("the scheduled snapshot fails", async || {
        let findings = fleet.json(0, &["finding", "list"]).await;
        findings.as_array()?.iter().find(|finding| finding["kind"] == "snapshot-failed").cloned()
    })
    .await;
    assert!(finding.to_string().contains("from `endpoint`"), "{finding}");
    assert_eq!(s3.objects(""), Vec::<String>::new(), "nothing was written");
}

#[tests::second_tier]
fn bucket_of_minio_errors_name_the_wrong_setting() {
    proto::tls::install_crypto_provider();
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = match S3::minio(directory.path()) {
        Ok(s3) => s3,
        Err(reason) => return skip("bucket_of_minio_errors_name_the_wrong_setting", &reason),
    };
    let runtime = Runtime::new().expect("a runtime");
    let check = |settings: &BucketSettings| {
        Bucket::open(settings, runtime.handle().clone()).expect("valid settings").check_listable()
    };
    let good = s3.settings("fleet");
    check(&good).expect("the settings are correct");
    let with_path = good.endpoint.as_ref().map(|endpoint| format!("{endpoint}/vault"));
    for (settings, advice) in [
        (BucketSettings { endpoint: with_path, ..good.clone() }, "from `endpoint`"),
        (BucketSettings { endpoint: Some(s3.minio_console()), ..good.clone() }, "console"),
        (BucketSettings { url: "s3://absent/fleet".to_owned(), ..good.clone() }, "create it"),
    ] {
        let error = check(&settings).expect_err(advice).to_string();
        assert!(error.contains(advice) && !error.contains('<'), "{error}");
    }
}

#[tests::second_tier]
fn bucket_without_bulk_delete_deletes_objects() {
    proto::tls::install_crypto_provider();
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::with_rules(directory.path());
    s3.rules().lacks_bulk_delete = true;
    s3.put("fleet/one", b"1");
    let runtime = Runtime::new().expect("a runtime");
    let bucket = Bucket::open(&s3.settings("fleet"), runtime.handle().clone()).expect("settings");
    bucket.delete("one").expect("it is deleted");
    bucket.delete("one").expect("a missing object is no error");
    assert_eq!(s3.objects("fleet"), Vec::<String>::new());
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_is_listed_again_after_one_slow_listing() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::with_rules(directory.path());
    let fleet = fleet_with_more(&s3, "").await;
    let cli = fleet.admin_cli();
    cli.json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "settled", |status| is_settled(status, "bucket")).await;
    let mut harbour = tests::RawCluster::register(&fleet, "harbour").await;
    harbour
        .backup(
            &fleet.address(1),
            &[tests::protocol::test_bundles::TestFileContent::file("a", b"1")],
        )
        .await;
    let is_fresh = async || {
        let asked = jiff::Timestamp::now();
        is_seen_since(&cli.json(&["fleet", "bundles", "status"]).await, asked)
    };
    // A loaded machine can make the neighboring listings slow too, so one successful attempt is enough.
    until("a fresh answer follows a slow listing", async || {
        let delay = Duration::from_millis(1200);
        s3.rules().once = vec![(S3Operation::List, S3RequestFault::Slow(delay))];
        let began = std::time::Instant::now();
        let was_slow = is_fresh().await && began.elapsed() >= delay && s3.rules().once.is_empty();
        (was_slow && is_fresh().await).then_some(())
    })
    .await;
}

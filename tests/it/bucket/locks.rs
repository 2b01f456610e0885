//! Tests the extension of Object Lock against MinIO, with the permissions in the manual.

use jiff::Timestamp;
use serde_json::Value;
use tests::protocol::test_bundles::TestFileContent;
use tests::skip::skip;
use tests::wait::until_true;
use tests::{Cli, RawCluster, S3, until};

use crate::bucket::store::{fleet_with_more, is_settled, objects, wait_for_bundle_status};

/// Returns the manual's first `count` policies as one.
fn documented_policy(count: usize) -> Value {
    let page = include_str!("../../../docs/buckets.md")
        .replace("BUCKET", "vault")
        .replace("PREFIX", "bundles");
    let blocks =
        page.split("```json").skip(1).take(count).map(|it| it.split("```").next().unwrap());
    let policies = blocks.map(|it| serde_json::from_str::<Value>(it).unwrap());
    let statements =
        Vec::from_iter(policies.flat_map(|it| it["Statement"].as_array().cloned().unwrap()));
    serde_json::json!({"Version": "2012-10-17", "Statement": statements})
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn documented_credentials_cannot_erase_versions() {
    let directory = tempfile::tempdir().unwrap();
    let s3 = match S3::minio(directory.path()) {
        Ok(s3) => s3,
        Err(reason) => return skip("documented_credentials_cannot_erase_versions", &reason),
    };
    // This leaves the bucket as `mc mb --with-lock` creates it.
    s3.minio_client(&["retention", "clear", "--default", "store/vault"]);
    s3.allow(&documented_policy(1));
    let fleet = fleet_with_more(&s3, "").await;
    let cli = fleet.admin_cli();
    cli.json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "settled", |it| is_settled(it, "bucket")).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"old")]).await;
    cli.json(&["node", "scrub"]).await;
    let findings = cli.json(&["finding", "list"]).await;
    assert!(!findings.to_string().contains("bucket-"), "{findings}");

    let variables = std::collections::BTreeMap::from_iter(s3.variables());
    let (key, secret) = (&variables["AWS_ACCESS_KEY_ID"], &variables["AWS_SECRET_ACCESS_KEY"]);
    let is_allowed = |arguments: &[&str]| {
        let program = tests::servers::s3::minio_program().unwrap().with_file_name("mc");
        let mut mc = std::process::Command::new(program);
        mc.env("MC_HOST_store", format!("http://{key}:{secret}@{}", s3.minio_address()));
        mc.arg("--config-dir").arg(directory.path().join("mc")).args(arguments);
        mc.output().unwrap().status.success()
    };
    let name = objects(&s3).remove(0);
    let (object, content) = (format!("store/vault/{name}"), s3.read(&name));
    let stored: Value = serde_json::from_str(&s3.minio_client(&["stat", &object])).unwrap();
    let version = stored["versionID"].as_str().unwrap();
    for arguments in [
        &["rm", "--version-id", version, &object][..],
        &["rm", "--force", "--purge", &object],
        &["version", "suspend", "store/vault"],
    ] {
        assert!(!is_allowed(arguments), "{arguments:?}");
    }
    // The owner can undo an ordinary delete, and no lock keeps the owner from erasing the version.
    s3.remove(&name);
    s3.minio_client(&["undo", &object]);
    assert_eq!(s3.read(&name), content);
    assert!(is_allowed(&["stat", &object]), "the account itself works");
    s3.minio_client(&["rm", "--version-id", version, &object]);
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_of_minio_keeps_needed_objects_locked() {
    let directory = tempfile::tempdir().unwrap();
    let s3 = match S3::minio(directory.path()) {
        Ok(s3) => s3,
        Err(reason) => return skip("bucket_of_minio_keeps_needed_objects_locked", &reason),
    };
    s3.allow(&documented_policy(1));
    let fleet = fleet_with_more(&s3, "lock_days = 30\n").await;
    let cli = fleet.admin_cli();
    cli.json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "settled", |it| is_settled(it, "bucket")).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"old")]).await;
    let locked_until = async || {
        let report = cli.run(&["report"]).await.json();
        report["clusters"][0]["locked_until"].as_str().map(|it| it.parse::<Timestamp>().unwrap())
    };
    until_true("a permission is missing", async || fleet.has_finding("bucket-lock-failing").await)
        .await;
    assert_eq!(locked_until().await, None);

    // The bucket's default retention is one day.
    s3.allow(&documented_policy(2));
    cli.json(&["node", "scrub"]).await;
    let first = until("the locks are extended", locked_until).await;
    assert!(first.duration_since(Timestamp::now()).as_hours() <= 24);
    assert!(fleet.has_finding("bucket-lock-weak").await);

    let bundle =
        objects(&s3).into_iter().find(|it| it.split('/').nth(1).unwrap().len() == 2).unwrap();
    let copy = directory.path().join("copy");
    std::fs::write(&copy, s3.read(&bundle)).unwrap();
    s3.minio_client(&["cp", tests::text(&copy), &format!("store/vault/{bundle}")]);
    s3.put("bundles/other-program", b"not ours");
    s3.minio_client(&["retention", "set", "--default", "compliance", "30d", "store/vault"]);
    cli.json(&["node", "scrub"]).await;
    let is_later = |it: &Timestamp| it.duration_since(first).as_hours() > 28 * 24;
    let second =
        until("the locks are extended again", async || locked_until().await.filter(is_later)).await;
    for name in s3.objects("bundles").into_iter().filter(|it| !it.contains("/signs/")) {
        let path = format!("store/vault/{name}");
        let versions = s3.minio_client(&["ls", "--versions", &path]);
        let versions =
            Vec::from_iter(versions.lines().map(|it| serde_json::from_str::<Value>(it).unwrap()));
        assert!(name != bundle || versions.len() == 2);
        for version in versions.iter().filter(|it| {
            it["isDeleteMarker"] != true && name.ends_with(it["key"].as_str().unwrap())
        }) {
            let lock = s3.minio_client(&[
                "retention",
                "info",
                "--version-id",
                version["versionId"].as_str().unwrap(),
                &path,
            ]);
            let lock: Value = serde_json::from_str(&lock).unwrap();
            let end: Timestamp = lock["until"].as_str().unwrap().parse().unwrap();
            assert_eq!(end >= second, name != "bundles/other-program", "{lock}");
        }
    }
    let status = Cli::finish(cli.table_command(&["status"])).await.stdout;
    assert!(status.contains("locked until") && !status.contains("bucket-lock"), "{status}");
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_of_minio_reports_each_new_lock_weakness() {
    let directory = tempfile::tempdir().unwrap();
    let s3 = match S3::minio(directory.path()) {
        Ok(s3) => s3,
        Err(reason) => return skip("bucket_of_minio_reports_each_new_lock_weakness", &reason),
    };
    let set_default =
        |mode, days| s3.minio_client(&["retention", "set", "--default", mode, days, "store/vault"]);
    set_default("governance", "30d");
    s3.allow(&documented_policy(2));
    let fleet = fleet_with_more(&s3, "lock_days = 30\n").await;
    let cli = fleet.admin_cli();
    cli.json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "settled", |it| is_settled(it, "bucket")).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"old")]).await;
    let expect = async |subjects: &[&str]| {
        cli.json(&["node", "scrub"]).await;
        until_true(&format!("the weaknesses are {subjects:?}"), async || {
            let findings = cli.json(&["finding", "list"]).await;
            let findings = findings.as_array().unwrap().iter();
            let locks =
                findings.filter(|it| it["kind"].as_str().unwrap().starts_with("bucket-lock"));
            locks.map(|it| it["subject"].as_str().unwrap_or_default()).eq(subjects.iter().copied())
        })
        .await;
    };
    expect(&["governance-mode"]).await;
    cli.json(&["finding", "clear", "--kind", "bucket-lock-weak"]).await;
    set_default("governance", "2d");
    expect(&["retention-2d"]).await;

    // The existing versions are extended in their own mode.
    set_default("compliance", "60d");
    expect(&["governance-versions"]).await;
    let page = include_str!("../../../docs/buckets.md");
    let convert =
        page.lines().find_map(|it| it.strip_prefix("mc retention set --recursive")).unwrap();
    let convert = format!("retention set --recursive{convert}")
        .replace("ALIAS/BUCKET/PREFIX", "store/vault/bundles");
    s3.minio_client(&Vec::from_iter(convert.split(' ')));
    expect(&[]).await;
}

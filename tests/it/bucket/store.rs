//! Tests of bundle storage in a bucket: the store in isolation, and a fleet that migrates its
//! bundles to the bucket and back while running.

use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use proto::identity::Role;
use proto::v1;
use proto_types::{BundleId, Code, LogIndex};
use serde_json::Value;
use storage::bucket::{Bucket, BucketSettings, PART_BYTES};
use storage::bundles::{BucketBundleStore, BundleStore};
use storage_testing::bundle_conformance;
use tests::protocol::raw_cluster::read_bundle;
use tests::protocol::test_bundles::TestFileContent;
use tests::servers::s3::S3Availability;
use tests::wait::{until_true, until_with_timeout};
use tests::{Agent, Cli, Fleet, RawCluster, S3, TestFleetSettings, until};

use tests::faults::crash_points::noise;

use crate::raft::membership::assert_served;
use crate::raft::restart::bundles_of;

/// Starts a fleet whose coordinators are configured with a bucket on `s3`.
async fn fleet_with(s3: &S3) -> Fleet {
    fleet_with_more(s3, "").await
}

/// Starts a fleet with a bucket on `s3` and the extra config sections in `more`.
pub(crate) async fn fleet_with_more(s3: &S3, more: &str) -> Fleet {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    for id in tests::fleet::NODES {
        let section = format!("[bucket]\n{}{more}[limits]", s3.config("url", "bundles"));
        fleet.node(id).edit_config("[limits]", &section);
    }
    fleet.start_on_disks().await;
    fleet
}

/// Polls `fleet bundles status` until `predicate` accepts it, and returns that status.
pub(crate) async fn wait_for_bundle_status(
    fleet: &Fleet,
    what: &str,
    predicate: impl Fn(&Value) -> bool,
) -> Value {
    until_with_timeout(Duration::from_secs(180), what, async || {
        let status = fleet.admin_cli().json(&["fleet", "bundles", "status"]).await;
        predicate(&status).then_some(status)
    })
    .await
}

pub(crate) fn is_settled(status: &Value, location: &str) -> bool {
    status["home"] == location && status["settled"] == true && status["objects_to_delete"] == 0
}

/// Returns whether a status or a backup is based on a bucket listing that began at or after `time`.
pub(crate) fn is_seen_since(answer: &Value, time: Timestamp) -> bool {
    let seen = answer["bucket_seen"].as_str().and_then(|text| text.parse::<Timestamp>().ok());
    seen.is_some_and(|seen| seen.as_millisecond() >= time.as_millisecond())
}

/// Asserts that every running node serves every bundle of these backups.
async fn assert_readable(fleet: &Fleet, backups: &[v1::Point]) {
    for node in fleet.running() {
        assert_served(fleet, node, backups).await;
    }
}

fn files_on_disks(fleet: &Fleet) -> usize {
    fleet.running().into_iter().map(|node| fleet.node(node).bundle_files().len()).sum()
}

/// The object that records which fleet owns the bucket.
const MARKER: &str = "bundles/strongroom.json";

/// Lists the objects that are bundles.
pub(crate) fn objects(s3: &S3) -> Vec<String> {
    persistent_objects(s3).into_iter().filter(|name| name != MARKER).collect()
}

/// Lists all objects except the catalog, the audit log and the probes.
fn persistent_objects(s3: &S3) -> Vec<String> {
    let all = s3.objects("bundles").into_iter();
    let others = ["bundles/signs/", "bundles/catalog/", "bundles/audit/"];
    all.filter(|name| !others.iter().any(|it| name.starts_with(it))).collect()
}

#[tests::second_tier]
fn bucket_store_conforms_on_a_real_s3_server() {
    proto::tls::install_crypto_provider();
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let next = std::cell::Cell::new(0);
    let store = || {
        next.set(next.get() + 1);
        let bucket =
            Bucket::open(&s3.settings(&format!("c{}", next.get())), runtime.handle().clone());
        BucketBundleStore::new(bucket.expect("settings that make sense"), LogIndex::new(3))
    };
    bundle_conformance::run(store);

    // Large bundles use multipart uploads, and corruption is detected.
    let store = store();
    let content: Vec<u8> = noise(PART_BYTES * 2 + 4321, 5);
    let id = BundleId::of(&content);
    store.begin(&id, content.len() as u64).expect("begin");
    for (at, piece) in content.chunks(1 << 20).enumerate() {
        store.write(&id, (at as u64) << 20, piece).expect("write");
    }
    assert_eq!(store.size(&id).expect("size"), None);
    store.finish(&id, content.len() as u64).expect("finish");
    assert!(store.read(&id).expect("read") == content);
    let name = s3.objects(&format!("c{}", next.get())).pop().expect("one object");
    let mut corrupted = content;
    corrupted[PART_BYTES + 9] ^= 4;
    s3.put(&name, &corrupted);
    assert_eq!(store.verify(&id).expect_err("damaged").code(), Code::Damaged);

    // Wrong credentials produce an error that does not include the secret.
    let mut wrong = s3.settings("c1");
    wrong.options.insert("AWS_SECRET_ACCESS_KEY".to_owned(), "another".to_owned());
    let bucket = Bucket::open(&wrong, runtime.handle().clone()).expect("settings");
    let error = bucket.size("x").expect_err("refused").to_string();
    assert!(error.contains("s3://vault/c1") && !error.contains("another"), "{error}");
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_migration_survives_backups_and_leader_kills() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let mut fleet = fleet_with(&s3).await;
    let mut backups = vec![];
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    for seed in 0..6 {
        let contents = [TestFileContent::file("a", &noise(60_000, seed))];
        backups.push(harbour.backup(&fleet.address(1), &contents).await);
    }
    // Run backups continuously, rotating through the nodes.
    let addresses = fleet.addresses();
    let enough = Arc::new(AtomicBool::new(false));
    let stop = enough.clone();
    let writer = tokio::spawn(async move {
        let mut backups = vec![];
        for turn in 0.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let content = noise(30_000, 100 + turn);
            let address = &addresses[usize::try_from(turn).unwrap_or(0) % addresses.len()];
            match harbour.try_backup(address, &[TestFileContent::file("a", &content)]).await {
                Ok(backup) => backups.push(backup),
                Err(error) => {
                    // After a kill, the agent may not know that its last commit succeeded.
                    let is_over = error.is_retryable()
                        || matches!(error.code(), Code::StaleHead | Code::BundleNotDurable);
                    assert!(is_over, "backup refused: {}: {error}", error.code());
                    let _ = harbour.open_session(address).await;
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        (harbour, backups)
    });

    let begun = fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    assert_eq!(begun["home"], "bucket", "{begun}");
    // Kill the leader during the migration. The next leader continues it.
    until_true("some bundles are there", async || objects(&s3).len() > 2).await;
    let leader = fleet.leader().await;
    fleet.node_mut(leader).kill();
    let there = wait_for_bundle_status(&fleet, "all bundles are in the bucket", |s| {
        is_settled(s, "bucket")
    })
    .await;
    assert_eq!(there["bundles"], there["in_bucket"], "{there}");
    fleet.start_node(leader).await;
    until_true("the copies on disks are gone", async || files_on_disks(&fleet) == 0).await;
    assert_readable(&fleet, &backups).await;
    assert_eq!(fleet.status(1).await.nodes.iter().map(|n| n.missing_bundles).sum::<u64>(), 0);

    let begun = fleet.admin_cli().json(&["fleet", "bundles", "--to", "disks"]).await;
    assert_eq!((&begun["home"], &begun["settled"]), (&"disks".into(), &false.into()));
    let leader = fleet.leader().await;
    fleet.node_mut(leader).kill();
    wait_for_bundle_status(&fleet, "all bundles are on disks again", |s| is_settled(s, "disks"))
        .await;
    fleet.start_node(leader).await;
    enough.store(true, Ordering::Relaxed);
    let (mut harbour, written) = writer.await.expect("no backup failed");
    assert!(written.len() > 5, "{} backups under way", written.len());
    backups.extend(written);
    // Objects from uploads that the kills interrupted are deleted when the next backup is
    // committed.
    until_true("the agent knows its head", async || {
        harbour.open_session(&fleet.address(1)).await.is_ok()
    })
    .await;
    backups
        .push(harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"the last")]).await);
    until_true("no object is left", async || objects(&s3).is_empty()).await;
    // Everything is readable without the bucket.
    s3.set_availability(S3Availability::Down);
    assert_readable(&fleet, &backups).await;
}

#[tests::simulated(second_tier)]
async fn invariant_b2_only_abandoned_objects_are_deleted() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let fleet = fleet_with(&s3).await;
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let address = fleet.address(2);
    // Upload the same content under two leases, and commit only the second.
    let files = harbour.encrypt(&[TestFileContent::file("a", &noise(90_000, 1))]);
    let first = harbour.open_upload(&address).await.expect("an upload opens");
    for encrypted in files.all() {
        harbour.upload(&address, &first, encrypted).await.expect("uploaded");
    }
    let given_up = objects(&s3);
    assert_eq!(given_up.len(), files.all().len());
    let second = harbour.open_upload(&address).await.expect("an upload opens");
    for encrypted in files.all() {
        harbour.upload(&address, &second, encrypted).await.expect("uploaded");
    }
    let end = v1::EndUploadRequest {
        write_id: Some(harbour.party.write_id()),
        lease_id: first.id.clone(),
        failed: true,
    };
    harbour.party.backup(&address).end_upload(end).await.expect("ended");
    until_true("the first upload's objects are gone", async || {
        let left = objects(&s3);
        !given_up.iter().any(|name| left.contains(name))
    })
    .await;
    let request = harbour.commit_request(&second, harbour.changed(&files));
    let backup = harbour.commit(&address, request).await.expect("the second is whole");
    assert_eq!(objects(&s3).len(), files.all().len());
    assert_readable(&fleet, &[backup]).await;
    assert_eq!(files_on_disks(&fleet), 0);
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_outage_fails_uploads_and_recovers_automatically() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let fleet = fleet_with(&s3).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    // The bucket belongs to another fleet until its marker is removed.
    s3.put(
        MARKER,
        br#"{"format":"strongroom bucket","version":1,"fleet":"000102030405060708090a0b0c0d0e0f"}"#,
    );
    let refused = fleet.admin_cli().run(&["fleet", "bundles", "--to", "bucket"]).await;
    refused.assert_refused(
        "another fleet's",
        Code::WrongFleet,
        &["000102030405060708090a0b0c0d0e0f"],
    );
    s3.remove(MARKER);
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    let backup = harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"before")]).await;

    s3.set_availability(S3Availability::Down);
    let files = harbour.encrypt(&[TestFileContent::file("a", b"while it is away")]);
    let lease = harbour.open_upload(&fleet.address(1)).await.expect("an upload opens");
    let [encrypted, ..] = files.all();
    let address = fleet.address(1);
    let trying = harbour.upload(&address, &lease, encrypted);
    // The coordinator retries internally for a while.
    let refused = tokio::time::timeout(Duration::from_secs(1), trying).await;
    assert!(!matches!(refused, Ok(Ok(_))), "nothing was acknowledged");
    s3.set_availability(S3Availability::Good);
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"after")]).await;
    assert_readable(&fleet, &[backup]).await;

    for node in fleet.running() {
        let log = fleet.directory().join(format!("coordinator-{node}/log.json"));
        let log = std::fs::read_to_string(log).expect("a log");
        assert!(!log.contains(S3::secret()), "node {node} printed the secret");
    }
    drop(fleet);
    let plain = Fleet::start().await;
    let refused = plain.admin_cli().run(&["fleet", "bundles", "--to", "bucket"]).await;
    refused.assert_refused("no bucket", Code::InvalidConfig, &["[bucket]"]);
}

/// Starts a fleet that stores its bundles in the bucket, and registers a cluster.
pub(crate) async fn in_bucket(s3: &S3) -> (Fleet, RawCluster) {
    let fleet = fleet_with(s3).await;
    let harbour = RawCluster::register(&fleet, "harbour").await;
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "settled", |s| is_settled(s, "bucket")).await;
    (fleet, harbour)
}

/// Simulates an unmounted share, or an endpoint that has none of the objects.
#[tests::simulated(second_tier)]
async fn bucket_without_marker_loses_and_accepts_no_bundles() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let (fleet, mut harbour) = in_bucket(&s3).await;
    let backup = harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"before")]).await;

    let kept: Vec<_> = persistent_objects(&s3).into_iter().map(|n| (s3.read(&n), n)).collect();
    kept.iter().for_each(|(_, name)| s3.remove(name));
    let viewer = fleet.user(Role::Viewer);
    let id = bundles_of(&backup)[0];
    let refused = read_bundle(&viewer, &fleet.address(3), id).await.expect_err("it is not there");
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    // Uploads rely on the last check of the marker, which a user's listing repeats.
    until_true("coordinator 1 has noticed", async || {
        let listed =
            viewer.catalog(&fleet.address(1)).list_points(v1::ListPointsRequest::default()).await;
        listed.expect("a list").into_inner().points[0].bucket_seen_ms == 0
    })
    .await;
    let files = harbour.encrypt(&[TestFileContent::file("a", b"into the void")]);
    let lease = harbour.open_upload(&fleet.address(1)).await.expect("an upload opens");
    let [encrypted, ..] = files.all();
    let refused =
        harbour.upload(&fleet.address(1), &lease, encrypted).await.expect_err("to nowhere");
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    until_with_timeout(Duration::from_secs(90), "a finding says so", async || {
        let findings = fleet.status(1).await.findings;
        findings.iter().any(|finding| finding.kind == "bucket-unreachable").then_some(())
    })
    .await;
    assert_eq!(persistent_objects(&s3), Vec::<String>::new(), "whoever looks writes nothing");

    kept.iter().for_each(|(content, name)| s3.put(name, content));
    assert_readable(&fleet, &[backup]).await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"after")]).await;
}

#[tests::simulated(second_tier)]
async fn bucket_fleet_detects_voter_with_lost_disk() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let mut fleet = fleet_with(&s3).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "settled", |s| is_settled(s, "bucket")).await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"in the bucket")]).await;
    let leader = fleet.leader().await;
    let lost = fleet.running().into_iter().find(|node| *node != leader).expect("one follows");
    fleet.node_mut(lost).kill();
    std::fs::remove_dir_all(fleet.node(lost).data()).expect("the disk is lost");
    fleet.node_mut(lost).start();
    until("it ends", async || fleet.node_mut(lost).exit_status()).await;
    let last = fleet.node(lost).log().tail();
    fleet.node_mut(lost).forget();
    assert!(last.contains("error[DAMAGED]") && last.contains("rejoin"), "{last}");
}

/// Keys are rotated and tokens expire while a coordinator runs for months.
#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_credentials_that_change_are_used_without_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let right = std::fs::read(s3.credentials()).expect("readable");
    std::fs::write(s3.credentials(), "AWS_ACCESS_KEY_ID=old\nAWS_SECRET_ACCESS_KEY=old\n")
        .expect("written");
    let fleet = fleet_with(&s3).await;
    let refused = fleet.admin_cli().run(&["fleet", "bundles", "--to", "bucket"]).await;
    refused.assert_refused("credentials that ended", Code::Unavailable, &["s3://vault/bundles"]);
    std::fs::write(s3.credentials(), right).expect("written");
    until_true("the bucket takes what the file holds now", async || {
        fleet.admin_cli().run(&["fleet", "bundles", "--to", "bucket"]).await.exit == 0
    })
    .await;
    // Each node reloads its credentials file independently.
    for node in fleet.running() {
        let _ = fleet.node(node).log().wait_for("bucket_credentials_changed", |_| true).await;
    }
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let backup =
        harbour.backup(&fleet.address(3), &[TestFileContent::file("a", b"through any node")]).await;
    assert_readable(&fleet, &[backup]).await;
}

#[tests::simulated(second_tier)]
async fn bucket_corrupted_object_raises_finding() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let (fleet, mut harbour) = in_bucket(&s3).await;
    let contents = [TestFileContent::file("a", &noise(50_000, 1))];
    let backup = harbour.backup(&fleet.address(1), &contents).await;
    let second =
        harbour.backup(&fleet.address(1), &[TestFileContent::file("b", b"the second")]).await;
    let bundles = &fleet.admin_cli().json(&["fleet", "bundles", "status"]).await["bundles"];
    let scrubbed = fleet.admin_cli().json(&["node", "scrub", "--node", "2"]).await;
    assert_eq!((&scrubbed[0]["checked"], &scrubbed[0]["damaged"]), (bundles, &0.into()));
    let rot = |id: BundleId| {
        let mut all = s3.objects("bundles").into_iter();
        let name = all.find(|name| name.contains(&id.to_string())).expect("there");
        let mut bytes = s3.read(&name);
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        s3.put(&name, &bytes);
    };
    // A scrub rereads every object, even one that was just read.
    let corrupted = bundles_of(&second).into_iter().find(|id| !bundles_of(&backup).contains(id));
    let corrupted = corrupted.expect("a bundle of its own");
    rot(corrupted);
    let found = fleet.admin_cli().run(&["node", "scrub", "--node", "2"]).await;
    let found = found.json();
    assert_eq!((&found[0]["checked"], &found[0]["damaged"]), (bundles, &1.into()));
    assert_eq!(found[0]["unrepaired"], serde_json::json!([corrupted.to_string()]));
    let id = bundles_of(&backup)[0];
    let of = |name: &str| name.contains(&id.to_string());
    rot(id);
    // Read through a node that has not read this bundle yet.
    let viewer = fleet.user(Role::Viewer);
    let refused = read_bundle(&viewer, &fleet.address(3), id).await.expect_err("it is damaged");
    assert_eq!(refused.code(), Code::BundleNotFound, "{refused}");
    let status = until("a finding says so", async || {
        let status = fleet.status(1).await;
        let is_reported = status.findings.iter().any(|finding| finding.kind == "bundles-absent");
        is_reported.then_some(status)
    })
    .await;
    assert!(status.findings.iter().all(|finding| !finding.remedy.is_empty()));
    let aside = s3.objects("bundles/quarantine");
    assert!(aside.iter().any(|name| of(name)), "{aside:?}");
}

/// Simulates external changes: a manual cleanup, a lifecycle expiration, or the restore of an older
/// version.
#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_external_changes_mark_backups_incomplete() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    // The schedule is yearly, but the first snapshot is saved immediately.
    let snapshots =
        format!("[snapshots]\nschedule = \"0 0 1 1 *\"\n{}", s3.config("to", "snapshots"));
    let fleet = fleet_with_more(&s3, &snapshots).await;
    let saved =
        async || s3.objects("snapshots").into_iter().find(|name| name.ends_with("snapshot"));
    let first = until("a snapshot is saved", saved).await;
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "settled", |s| is_settled(s, "bucket")).await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("large"), noise(60_000, 1)).expect("written");
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    let facts = |list: Value| {
        let facts = list.as_array().expect("a list").iter().map(|backup| {
            let seen = backup["bucket_seen"].is_string();
            (
                backup["sequence"].as_u64(),
                backup["proved"] == true,
                backup["absent_bundles"].as_u64(),
                seen,
            )
        });
        facts.collect::<Vec<_>>()
    };
    let list = async || fleet.admin_cli().json(&["backup", "list"]).await;
    // While listings are slow, as on a loaded machine, coordinators answer from the previous listing and
    // report its time. The first answer from a new listing must be correct.
    let backups = async || {
        let asked = Timestamp::now();
        let fresh = async || Some(list().await).filter(|list| is_seen_since(&list[0], asked));
        facts(until("the bucket is listed again", fresh).await)
    };
    let (whole, lacks_one) = ((true, Some(0), true), (false, Some(1), true));
    let backup = |sequence, (complete, absent, seen)| (Some(sequence), complete, absent, seen);
    assert_eq!(agent.backup().await, 1);
    assert_eq!(backups().await, [backup(1, whole)]);
    let largest = || {
        let names = s3.objects("bundles").into_iter().filter(|name| !name.contains("quarantine"));
        names.max_by_key(|name| s3.read(name).len()).expect("some")
    };

    s3.remove(&first);

    // The next request reports a missing object, and no new backup builds on it.
    let name = largest();
    let content = s3.read(&name);
    s3.remove(&name);
    assert_eq!(backups().await, [backup(1, lacks_one)]);
    assert_eq!(agent.backup().await, 2, "a full one, though nothing has changed");
    assert_eq!(backups().await, [backup(2, whole), backup(1, lacks_one)]);
    let finding_message = async || {
        let findings = fleet.status(1).await.findings.into_iter();
        findings.filter(|f| f.kind == "bundles-absent").map(|f| f.message).next()
    };
    let message = until("a finding names the points", finding_message).await;
    assert!(message.ends_with(": harbour@1"), "{message}");

    // The object is accepted again once it is put back.
    s3.put(&name, &content);
    until_true("it is taken back", async || {
        backups().await == [backup(2, whole), backup(1, whole)] && finding_message().await.is_none()
    })
    .await;

    // Truncate an object, then overwrite it with different content of the same size.
    let changes: [fn(&mut Vec<u8>); 2] = [|bytes| bytes.truncate(1000), |bytes| bytes[5000] ^= 1];
    for change in changes {
        // An object that was put back has two names until the leader deletes the unused one.
        wait_for_bundle_status(&fleet, "only needed objects are left", |s| is_settled(s, "bucket"))
            .await;
        // A same-size overwrite is detected by comparison with the previous listing, so take one
        // first.
        assert_eq!(backups().await, [backup(2, whole), backup(1, whole)]);
        let name = largest();
        let content = s3.read(&name);
        let mut changed = content.clone();
        change(&mut changed);
        s3.put(&name, &changed);
        let changed_at = Timestamp::now();
        let status =
            wait_for_bundle_status(&fleet, "listed again", |s| is_seen_since(s, changed_at)).await;
        let in_bucket = status["in_bucket"].as_u64();
        assert_eq!(status["bundles"].as_u64(), in_bucket.map(|n| n + 1), "{status}");
        s3.put(&name, &content);
        until_true("it is whole again", async || {
            backups().await == [backup(2, whole), backup(1, whole)]
        })
        .await;
    }

    let second = until("a snapshot that was removed is made anew", saved).await;
    assert_ne!(first, second);

    // While the bucket is unreachable, no backup is reported as lost or as complete.
    s3.set_availability(S3Availability::Down);
    let unseen = (false, Some(0), false);
    until_true("the listing fails", async || {
        facts(list().await) == [backup(2, unseen), backup(1, unseen)]
    })
    .await;
    let shown = Cli::finish(fleet.admin_cli().table_command(&["backup", "list"])).await.success();
    assert!(shown.stdout.contains("unchecked") && !shown.stdout.contains("complete"), "{shown:?}");
    s3.set_availability(S3Availability::Good);
    until_true("it is seen again", async || {
        backups().await == [backup(2, whole), backup(1, whole)]
    })
    .await;
}

/// Opens a bucket on a loopback server, sends one request, and returns the request's head in
/// lowercase.
fn captured_request_head(url: &str, options: &[(&str, &str)], request: fn(&Bucket)) -> String {
    proto::tls::install_crypto_provider();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    let store = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().expect("somebody asks");
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") {
            socket.read_exact(&mut byte).expect("a whole request");
            head.extend(byte);
        }
        let answer = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        socket.write_all(answer).expect("answered");
        String::from_utf8(head).expect("text").to_lowercase()
    });
    let settings = BucketSettings {
        url: url.to_owned(),
        endpoint: Some(format!("http://{address}")),
        allow_http: true,
        options: options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect(),
        ..BucketSettings::default()
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let bucket = Bucket::open(&settings, runtime.handle().clone()).expect("it opens");
    request(&bucket);
    store.join().expect("it was asked")
}

#[tests::second_tier]
fn bucket_supports_gcs_and_azure_credentials() {
    let account = r#"{"private_key": "k", "private_key_id": "i", "client_email": "e", "disable_oauth": true}"#;
    let size = |bucket: &Bucket| assert_eq!(bucket.size("a/b").expect("an answer"), None);
    let options = [("GOOGLE_SERVICE_ACCOUNT_KEY", account)];
    let head = captured_request_head("gs://vault/fleet", &options, size);
    assert!(head.starts_with("head /vault/fleet%2fa%2fb "), "{head}");
    // A deletion is not sent as a batch of the JSON API.
    let delete =
        |bucket: &Bucket| bucket.delete("a/b").expect("a missing object counts as deleted");
    let head = captured_request_head("gs://vault/fleet", &options, delete);
    assert!(head.starts_with("delete /vault/fleet%2fa%2fb "), "{head}");
    let key = "bm90IGEgcmVhbCBrZXk=";
    let options = [("AZURE_STORAGE_ACCOUNT_NAME", "home"), ("AZURE_STORAGE_ACCOUNT_KEY", key)];
    let head = captured_request_head("az://vault/fleet", &options, size);
    assert!(head.starts_with("head /vault/fleet/a/b "), "{head}");
    assert!(head.contains("authorization: sharedkey home:"), "{head}");

    // Invalid credentials produce an error that does not include the secret.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for (url, name, value) in [
        ("gs://vault", "GOOGLE_SERVICE_ACCOUNT_KEY", "hunter2"),
        ("az://vault", "AZURE_STORAGE_ACCOUNT_KEY", "hunter2"),
    ] {
        let options = [(name.to_owned(), value.to_owned())].into();
        let settings = BucketSettings { url: url.to_owned(), options, ..BucketSettings::default() };
        let refused = Bucket::open(&settings, runtime.handle().clone()).expect_err(url).to_string();
        assert!(!refused.is_empty() && !refused.contains("hunter2"), "{url}: {refused}");
    }
}

#[test]
fn bucket_recognizes_every_variable_that_eks_injects() {
    let injected = [
        "AWS_DEFAULT_REGION",
        "AWS_REGION",
        "AWS_ROLE_ARN",
        "AWS_STS_REGIONAL_ENDPOINTS",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
    ];
    let variables = injected.into_iter().map(|name| (name.to_owned(), "x".to_owned()));
    // The variables that are not selected are logged as unrecognized.
    let options = BucketSettings::options_from_env("s3://vault", variables);
    assert_eq!(Vec::from_iter(options.keys()), injected);
}

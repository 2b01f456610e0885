//! Tests of provider-specific bucket behavior: restricted permissions, Object Lock, copy and part
//! limits, hanging or conflicting requests, and misconfigured hosts. MinIO is used where it can
//! check the behavior.

use std::io::Write;
use std::time::Duration;

use proto::identity::Role;
use proto::v1;
use proto_types::{BundleId, Code, LogIndex};
use serde_json::{Value, json};
use storage::bucket::{Bucket, BucketLimits, BucketSettings, PART_BYTES, PutOutcome};
use storage::bundles::{BucketBundleStore, BundleError, BundleStore};
use storage_testing::bundle_conformance;
use tests::faults::crash_points::noise;
use tests::faults::tmpfs::Tmpfs;
use tests::fleet::NODES;
use tests::host::binary::workspace;
use tests::protocol::raw_cluster::read_bundle;
use tests::protocol::test_bundles::TestFileContent;
use tests::servers::s3::{S3Availability, S3Operation, S3RequestFault};
use tests::skip::skip;
use tests::{Cli, Fleet, GrpcResultExt, RawCluster, S3, TestFleetSettings, until};
use tokio::runtime::Runtime;

use crate::bucket::store::{is_settled, objects, wait_for_bundle_status};
use crate::raft::restart::bundles_of;

const TO_BUCKET: [&str; 4] = ["fleet", "bundles", "--to", "bucket"];
const YEARLY: &str = "schedule = \"0 0 1 1 *\"";

/// Returns the IAM policy from the manual for `prefix`, with the permission `without` removed.
fn policy(prefix: &str, without: &str) -> Value {
    let page = std::fs::read_to_string(workspace().join("docs/buckets.md")).expect("the page");
    let block = page.split("```json").nth(1).and_then(|rest| rest.split("```").next());
    let text = block.expect("a policy").replace("BUCKET", "vault").replace("PREFIX", prefix);
    let mut policy: Value = serde_json::from_str(&text).expect("JSON");
    policy["Statement"].as_array_mut().expect("statements").retain_mut(|statement| {
        let actions = statement["Action"].as_array_mut().expect("actions");
        actions.retain(|action| action != without);
        !actions.is_empty()
    });
    policy
}

/// A test S3 server and a runtime for using it without a fleet.
struct TestObjectStore {
    s3: S3,
    runtime: Runtime,
    _directory: tempfile::TempDir,
}

impl TestObjectStore {
    fn start() -> Self {
        proto::tls::install_crypto_provider();
        let directory = tempfile::tempdir().expect("a directory");
        let runtime = Runtime::new().expect("a runtime");
        Self { s3: S3::with_rules(directory.path()), runtime, _directory: directory }
    }

    fn bucket(&self, change: impl FnOnce(&mut BucketSettings)) -> Bucket {
        let mut settings = self.s3.settings("fleet");
        change(&mut settings);
        Bucket::open(&settings, self.runtime.handle().clone()).expect("settings that make sense")
    }

    fn count(&self, ask: S3Operation) -> usize {
        self.s3.rules().asked.iter().filter(|asked| **asked == ask).count()
    }
}

fn bundles(bucket: Bucket) -> BucketBundleStore {
    BucketBundleStore::new(bucket, LogIndex::new(3))
}

fn put(store: &BucketBundleStore, content: &[u8]) -> Result<BundleId, BundleError> {
    let (id, bytes) = (BundleId::of(content), content.len() as u64);
    store.begin(&id, bytes)?;
    store.write(&id, 0, content)?;
    store.finish(&id, bytes).map(|()| id)
}

#[tests::second_tier]
fn digest_reads_later_parts_while_one_is_pending() {
    let store = TestObjectStore::start();
    let content = vec![7; 2 * PART_BYTES + 1];
    let bucket = store.bucket(|_| {});
    bucket.put_new("long", content.clone()).expect("written");
    // After the first part, one request gets no response. The other part must not wait for it.
    let faults = [S3RequestFault::Slow(Duration::ZERO), S3RequestFault::Silent];
    store.s3.rules().once = faults.map(|fault| (S3Operation::Read, fault)).into();
    let digest = store.runtime.spawn_blocking(move || bucket.digest("long"));
    let started = std::time::Instant::now();
    while store.count(S3Operation::Read) < 3 {
        assert!(started.elapsed() < Duration::from_secs(12), "the parts are read sequentially");
        std::thread::sleep(Duration::from_millis(10));
    }
    // Closing the connections makes the client retry the pending request.
    store.s3.set_availability(S3Availability::Good);
    let (found, bytes) = store.runtime.block_on(digest).expect("no panic").expect("readable");
    assert_eq!(
        (BundleId::from_bytes(found), bytes),
        (BundleId::of(&content), content.len() as u64)
    );
}

/// Writes a small object with a multipart upload.
fn put_in_parts(bucket: &Bucket, name: &str) -> Result<(), String> {
    let mut writer = bucket.writer(name, 4).map_err(|error| error.to_string())?;
    writer
        .write_all(b"part")
        .and_then(|()| writer.finish().map_err(std::io::Error::other))
        .map_err(|error| error.to_string())
}

async fn fleet_with(sections: &str) -> Fleet {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    for id in NODES {
        fleet.node(id).edit_config("[limits]", &format!("{sections}[limits]"));
    }
    fleet.start_on_disks().await;
    fleet
}

/// Returns the error from moving bundles to the bucket. Calls the API directly, because the CLI
/// would retry for 30 seconds.
async fn refusal_to_move(fleet: &Fleet) -> String {
    let (admin, home) = (fleet.user(Role::Admin), v1::BundleHome::Bucket.into());
    let request = v1::SetBundleHomeRequest { write_id: Some(admin.write_id()), home };
    let answer = admin.fleet(&fleet.address(1)).set_bundle_home(request).await.answer();
    let refused = answer.expect_err("it is refused");
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    refused.to_string()
}

/// Checks that the documented permissions are sufficient, and that errors name a missing one.
async fn assert_documented_permissions_suffice(s3: &S3) {
    s3.allow(&policy("fleet", ""));
    let (bundles, snapshots) = (s3.config("url", "fleet/bundles"), s3.config("to", "fleet/saved"));
    let fleet = fleet_with(&format!("[bucket]\n{bundles}[snapshots]\n{YEARLY}\n{snapshots}")).await;
    let saved = until("a snapshot has ended", async || fleet.status(1).await.last_snapshot).await;
    assert_eq!(saved.problem, "");
    assert_eq!(s3.objects("fleet/saved"), [format!("fleet/saved/{}", saved.name)]);
    for right in ["s3:ListBucket", "s3:PutObject", "s3:DeleteObject", "s3:GetObject"] {
        s3.allow(&policy("fleet", right));
        let refused = refusal_to_move(&fleet).await;
        assert!(refused.contains(&format!("needs {right}")), "{refused}");
    }
    s3.allow(&policy("fleet", ""));
    fleet.admin_cli().json(&TO_BUCKET).await;
    wait_for_bundle_status(&fleet, "settled", |status| is_settled(status, "bucket")).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let backup =
        harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(50_000, 1))]).await;
    let viewer = fleet.user(Role::Viewer);
    for id in bundles_of(&backup) {
        let bytes = read_bundle(&viewer, &fleet.address(2), id).await.expect("readable");
        assert_eq!(BundleId::of(&bytes), id);
        assert!(s3.objects("fleet/bundles").iter().any(|name| name.contains(&id.to_string())));
    }
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_with_object_lock_needs_only_documented_permissions() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::with_rules(directory.path());
    s3.rules().wants_checksums = true;
    assert_documented_permissions_suffice(&s3).await;
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_of_minio_object_lock_retains_deleted_objects() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = match S3::minio(directory.path()) {
        Ok(s3) => s3,
        Err(reason) => return skip("bucket_of_minio_object_lock_retains_deleted_objects", &reason),
    };
    assert_documented_permissions_suffice(&s3).await;
    let runtime = tokio::runtime::Handle::current();
    let verification = tokio::task::spawn_blocking(move || {
        let open =
            |prefix: &str| Bucket::open(&s3.settings(prefix), runtime.clone()).expect("open");
        let next = std::cell::Cell::new(0);
        bundle_conformance::run(|| {
            bundles(open(&format!("fleet/c{}", next.replace(next.get() + 1))))
        });
        let refused = open("other").put_new("one", vec![1]).expect_err("not below its prefix");
        assert!(refused.to_string().contains("s3:PutObject"), "{refused}");

        // Both the upload and the quarantine copy use parts, each with a checksum.
        let store = bundles(open("fleet/long"));
        let id = put(&store, &noise(PART_BYTES + 99, 2)).expect("a long one");
        store.quarantine(&id).expect("put aside");
        assert_eq!(store.quarantined().expect("a list")[0].bytes, PART_BYTES as u64 + 99);

        // The bucket's owner can recover an object that the fleet's account deleted.
        store.delete(&id).expect("deleted");
        assert_eq!(s3.objects("fleet/long"), Vec::<String>::new());
        let hex = id.to_string();
        let name = format!("store/vault/fleet/long/{}/{}/{hex}-3", &hex[..2], &hex[2..4]);
        s3.minio_client(&["undo", &name]);
        store.verify(&id).expect("it is back");
        let lock = s3.minio_client(&["retention", "info", &name]);
        assert!(lock.contains("COMPLIANCE"), "{lock}");
    });
    verification.await.expect("MinIO agrees");
}

#[tests::second_tier]
fn bucket_distinguishes_missing_forbidden_and_bad_credentials() {
    let store = TestObjectStore::start();
    store.s3.put("fleet/a/there", b"1");
    let mut own_prefix = policy("fleet", "");
    own_prefix["Statement"][0]["Condition"] = json!({"StringLike": {"s3:prefix": "fleet/*"}});
    store.s3.allow(&own_prefix);
    let bucket = store.bucket(|_| {});
    for free in ["free", "a/free", "b/free"] {
        assert_eq!(bucket.size(free).expect("a list tells"), None);
        assert!(bucket.digest(free).expect_err("it is not there").is_not_found());
    }
    for (right, name) in [("s3:ListBucket", "a/free"), ("s3:GetObject", "a/there")] {
        store.s3.allow(&policy("fleet", right));
        for error in [bucket.size(name).expect_err(right), bucket.digest(name).expect_err(right)] {
            assert!(!error.is_not_found() && error.to_string().contains(right), "{error}");
        }
    }
    // A failure to abort the upload must not hide the original error.
    store.s3.allow(&policy("fleet", "s3:AbortMultipartUpload"));
    store.s3.rules().parts_max = Some(0);
    let error = put_in_parts(&bucket, "long").expect_err("no part is taken");
    assert!(error.contains("Part number is out of range") && !error.contains("needs"), "{error}");
    let stranger = store.bucket(|settings| {
        settings.options.insert("AWS_SECRET_ACCESS_KEY".to_owned(), "another".to_owned());
    });
    let error = stranger.size("a/there").expect_err("a stranger").to_string();
    assert!(error.contains("credentials") && !error.contains("needs"), "{error}");
}

#[tests::second_tier]
fn bucket_gets_checksums_unless_unsupported_or_disabled() {
    let store = TestObjectStore::start();
    store.s3.rules().wants_checksums = true;
    let bucket = store.bucket(|_| {});
    assert_eq!(bucket.put_new("one", vec![1]).expect("with a checksum"), PutOutcome::Created);
    put_in_parts(&bucket, "two").expect("each part with one");
    let without = store.bucket(|settings| {
        let name = "AWS_REQUEST_CHECKSUM_CALCULATION".to_owned();
        settings.options.insert(name, "WHEN_REQUIRED".to_owned());
    });
    let refused = without.put_new("three", vec![1]).expect_err("without one").to_string();
    assert!(refused.contains("AWS_REQUEST_CHECKSUM_CALCULATION"), "{refused}");

    // A store without checksum support worked before checksums were sent, and must keep working
    // without configuration.
    store.s3.rules().wants_checksums = false;
    store.s3.rules().knows_no_checksums = true;
    put_in_parts(&store.bucket(|_| {}), "four").expect("in parts");
    let before = store.count(S3Operation::Put);
    for name in ["five", "six"] {
        assert_eq!(bucket.put_new(name, vec![1]).expect("without one"), PutOutcome::Created);
    }
    assert_eq!(store.count(S3Operation::Put) - before, 3, "it is found out once");
}

#[tests::second_tier]
fn bucket_uploads_and_quarantines_within_provider_limits() {
    let store = TestObjectStore::start();
    store.s3.rules().parts_max = Some(1);
    store.s3.rules().copy_bytes_max = Some(PART_BYTES as u64);
    let limits =
        BucketLimits { parts_max: 1, object_bytes_max: 9 << 20, ..BucketLimits::default() };
    let bucket = store.bucket(|settings| settings.limits = limits);
    let refused = bucket.writer("endless", (9 << 20) + 1).expect_err("too long");
    assert_eq!((refused.code(), store.s3.rules().asked.len()), (Code::ResourceExhausted, 0));
    let mut writer = bucket.writer("longer-than-said", 1).expect("begun");
    let refused = writer.put(&vec![0; PART_BYTES + 1]).expect_err("no part is left for it");
    assert_eq!((refused.code(), store.count(S3Operation::Abort)), (Code::ResourceExhausted, 1));

    let bundles = bundles(bucket);
    let mut content = noise(PART_BYTES + 99, 1);
    let id = put(&bundles, &content).expect("in one longer part");
    let name = store.s3.objects("fleet").pop().expect("its object");
    content[5] ^= 1;
    store.s3.put(&name, &content);
    bundles.quarantine(&id).expect("put aside");
    let aside = format!("fleet/quarantine/{id}-3");
    assert_eq!(store.s3.objects("fleet"), [aside.as_str()]);
    assert!(store.s3.read(&aside) == content);
    // Server-side copy is never used, because Azure may respond before the copy is complete.
    assert_eq!(store.count(S3Operation::Copy), 0);
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn invariant_b3_failed_quarantine_reports_and_keeps_object() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::with_rules(directory.path());
    let fleet = fleet_with(&format!("[bucket]\n{}", s3.config("url", "bundles"))).await;
    fleet.admin_cli().json(&TO_BUCKET).await;
    wait_for_bundle_status(&fleet, "settled", |status| is_settled(status, "bucket")).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(50_000, 1))]).await;
    s3.rules().full_disk_for = Some("quarantine");
    let name = objects(&s3).into_iter().max_by_key(|name| s3.read(name).len()).expect("some");
    let mut content = s3.read(&name);
    content[5000] ^= 1;
    s3.put(&name, &content);
    fleet.admin_cli().run(&["node", "scrub", "--node", "2"]).await;
    until("a finding says so", async || {
        fleet.status(1).await.findings.into_iter().find(|found| found.kind == "bundles-absent")
    })
    .await;
    assert!(s3.read(&name) == content);
}

#[tests::second_tier]
fn bucket_request_that_hangs_is_retried() {
    const SILENCE: Duration = Duration::from_secs(1);
    let store = TestObjectStore::start();
    let bucket = store.bucket(|settings| settings.limits.silence = SILENCE);
    store.s3.rules().once = vec![
        (S3Operation::Put, S3RequestFault::Silent),
        (S3Operation::Look, S3RequestFault::Silent),
        (S3Operation::Read, S3RequestFault::Stalled),
        (S3Operation::Delete, S3RequestFault::Unanswered),
        (S3Operation::List, S3RequestFault::Stalled),
        (S3Operation::Begin, S3RequestFault::Silent),
        (S3Operation::Part, S3RequestFault::Silent),
        // Longer than the timeout for any other request.
        (S3Operation::Join, S3RequestFault::Slow(SILENCE * 4)),
    ];
    let bundles = bundles(bucket.clone());
    let id = put(&bundles, b"sealed").expect("in spite of it");
    assert_eq!(bundles.list().expect("a list")[0].id, id);
    put_in_parts(&bucket, "long").expect("in spite of it");
    assert_eq!(store.s3.read("fleet/long"), b"part");
    assert_eq!(store.s3.rules().once, []);
    assert_eq!(store.count(S3Operation::Join), 1, "joining is waited for");

    store.s3.rules().once = vec![(S3Operation::Look, S3RequestFault::Silent); 3];
    let error = bucket.size("long").expect_err("it ends").to_string();
    assert!(error.contains("timed out") && error.contains(" 3 "), "{error}");
}

#[tests::second_tier]
fn bucket_upload_survives_lost_completion_response() {
    let store = TestObjectStore::start();
    let bucket = store.bucket(|settings| settings.limits.silence = Duration::from_secs(1));
    store.s3.rules().once = vec![(S3Operation::Join, S3RequestFault::Unanswered)];
    put_in_parts(&bucket, "long").expect("it has become the object");
    assert_eq!(
        (store.s3.read("fleet/long"), store.count(S3Operation::Join)),
        (b"part".to_vec(), 2)
    );
}

#[tests::second_tier]
fn bucket_conflicting_put_is_retried() {
    let store = TestObjectStore::start();
    let bucket = store.bucket(|_| {});
    store.s3.rules().once = vec![(S3Operation::Put, S3RequestFault::Conflict)];
    assert_eq!(bucket.put_new("one", vec![1]).expect("again"), PutOutcome::Created);
    store.s3.rules().once = vec![(S3Operation::Put, S3RequestFault::Conflict)];
    assert_eq!(bucket.put_new("one", vec![2]).expect("the other won"), PutOutcome::Existed);
    assert_eq!(store.s3.read("fleet/one"), [1]);
    store.s3.rules().once = vec![(S3Operation::Put, S3RequestFault::Conflict); 1000];
    assert_eq!(bucket.put_new("two", vec![1]).expect_err("for ever").code(), Code::Unavailable);
}

#[tests::second_tier]
async fn bucket_without_root_certificates_names_the_package() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::with_rules(directory.path());
    let fleet = Fleet::prepare(TestFleetSettings::default());
    fleet.node(1).edit_config("[limits]", &format!("[bucket]\n{}[limits]", s3.config("url", "b")));
    let (none, empty) = (fleet.scratch("no-roots"), directory.path().join("none.pem"));
    std::fs::write(&empty, "").expect("written");
    let mut command = fleet.node(1).command();
    command.env("SSL_CERT_DIR", none).env("SSL_CERT_FILE", empty);
    let ended = Cli::finish(command).await;
    let output = format!("{}{}", ended.stdout, ended.stderr);
    assert!(ended.exit == 2 && output.contains("ca-certificates"), "{ended:?}");
    let image = std::fs::read_to_string(workspace().join("deploy/Containerfile")).expect("there");
    assert!(
        image.lines().any(|line| line.contains(" install ") && line.contains("ca-certificates"))
    );
}

/// Simulates systemd's `ProtectSystem=strict`.
#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_or_snapshots_in_a_read_only_directory_fail() {
    let directory = tempfile::tempdir().expect("a directory");
    let Some(share) = Tmpfs::mount(&directory.path().join("share"), 1) else {
        return skip(
            "bucket_or_snapshots_in_a_read_only_directory_fail",
            "mounting a tmpfs is not permitted",
        );
    };
    share.make_read_only();
    let url = format!("\"file://{}\"", share.path().display());
    let fleet =
        fleet_with(&format!("[bucket]\nurl = {url}\n[snapshots]\n{YEARLY}\nto = {url}\n")).await;
    let refused = refusal_to_move(&fleet).await;
    assert!(refused.contains("ReadWritePaths="), "{refused}");
    let saved = until("a snapshot has ended", async || fleet.status(1).await.last_snapshot).await;
    assert!(saved.problem.contains("ReadWritePaths="), "{}", saved.problem);
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_errors_cause_backoff_and_throttled_logs() {
    const WAITS: &str = "waiting";
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::with_rules(directory.path());
    let fleet = fleet_with(&format!("[bucket]\n{}", s3.config("url", "bundles"))).await;
    fleet.admin_cli().json(&TO_BUCKET).await;
    wait_for_bundle_status(&fleet, "settled", |status| is_settled(status, "bucket")).await;
    let source = fleet.scratch("source");
    let agent = tests::Agent::enroll(&fleet, "harbour", &source, &[]).await;
    std::fs::write(source.join("a"), b"first").expect("written");
    agent.backup().await;
    s3.rules().full_disk_for = Some("bundles/");
    s3.rules().asked.clear();
    std::fs::write(source.join("a"), noise(300_000, 1)).expect("written");
    let config = agent.config().display().to_string();
    let now = Cli::finish(agent.cli.table_command(&["backup", "now", "--config", &config]));
    let outage = async {
        let lines = || agent.log().text().lines().count();
        let is_logged = || {
            agent.log().events().iter().any(|event| {
                ["what", "code", "seconds"].iter().all(|name| !event.field(name).is_empty())
            })
        };
        until("the agent logs the retry", async || is_logged().then_some(())).await;
        let (lines_before, asked) = (lines(), s3.rules().asked.len());
        // This sleep is the measurement window. Without backoff, several hundred attempts fit in
        // it.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let puts = s3.rules().asked[asked..].iter().filter(|ask| **ask == S3Operation::Put).count();
        assert!(puts < 40 && lines() < lines_before + 8, "{puts} puts: {}", agent.log().tail());
        s3.rules().full_disk_for = None;
    };
    let (done, ()) = tokio::join!(now, outage);
    let stderr = done.success().stderr;
    assert!(stderr.contains(WAITS) && stderr.contains("quota"), "{stderr}");
    assert_eq!(
        stderr.matches("QuotaExceeded").count(),
        1,
        "the store's words are told once: {stderr}"
    );
}

//! Tests scheduled coordinator snapshots, saved to a directory and to a real S3 server.

use std::path::Path;
use std::time::Duration;

use coordinator::telemetry::METRICS;
use proto::identity::Role;
use proto::v1;
use proto_types::Code;
use tests::fleet::metrics::value;
use tests::protocol::test_bundles::TestFileContent;
use tests::servers::s3::S3Availability;
use tests::wait::{until_true, until_with_timeout};
use tests::{Fleet, GrpcResultExt, RawCluster, S3, TestFleetSettings, until};

use tests::faults::crash_points::noise;

const BEGAN: &str = "scheduled_snapshot_began";
const SAVED: &str = "scheduled_snapshot_saved";
const FAILED: &str = "scheduled_snapshot_failed";

fn prepare_fleet(section: &str) -> Fleet {
    let fleet = Fleet::prepare(TestFleetSettings::default());
    for id in tests::fleet::NODES {
        fleet.node(id).edit_config("[limits]", &format!("[snapshots]\n{section}[limits]"));
    }
    fleet
}

async fn fleet_with(section: &str) -> Fleet {
    let mut fleet = prepare_fleet(section);
    fleet.start_and_wait().await;
    fleet
}

/// Waits until the last good snapshot satisfies `predicate`, and returns it. A failed snapshot is
/// retried only after five minutes, so failures are printed to explain a timeout.
async fn wait_for_good_snapshot(
    fleet: &Fleet,
    what: &str,
    predicate: impl Fn(&v1::ScheduledSnapshot) -> bool,
) -> v1::ScheduledSnapshot {
    let mut problem = String::new();
    until_with_timeout(Duration::from_secs(60), what, async || {
        let status = fleet.status(fleet.running()[0]).await;
        let last = status.last_snapshot.unwrap_or_default();
        if last.problem != problem {
            println!("the last snapshot was not saved: {}", last.problem);
            problem = last.problem;
        }
        status.last_good_snapshot.filter(|row| predicate(row))
    })
    .await
}

fn kinds(status: &v1::GetStatusResponse) -> Vec<String> {
    status.findings.iter().map(|finding| finding.kind.clone()).collect()
}

async fn inspect(fleet: &Fleet, file: &Path) -> serde_json::Value {
    fleet.admin_cli().json(&["snapshot", "inspect", &file.display().to_string()]).await
}

fn sha256(path: &Path) -> Vec<u8> {
    use sha2::Digest;
    sha2::Sha256::digest(std::fs::read(path).expect("readable")).to_vec()
}

#[tests::simulated(second_tier)]
async fn schedule_saves_to_directory_and_prunes_only_own_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let place = directory.path().display();
    let section = format!("schedule = \"*/2 * * * * *\"\nto = \"file://{place}\"\nkeep_last = 2\n");
    let foreign = directory.path().join("fleet-notes.snapshot");
    std::fs::write(&foreign, "mine").expect("write");
    let mut fleet = fleet_with(&section).await;
    let leftover = format!("fleet-1-1-20200101T000000Z.snapshot.{}.partial", fleet.id);
    let leftover = directory.path().join(leftover);
    std::fs::write(&leftover, "of a leader that died").expect("write");
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let backup =
        harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(50_000, 1))]).await;
    let row = wait_for_good_snapshot(&fleet, "one with the point", |row| {
        row.log_index > backup.log_index
    })
    .await;
    // The snapshot may already have been pruned, or be pruned at any moment.
    let kept = tempfile::tempdir().expect("a directory");
    let path = kept.path().join(&row.name);
    if std::fs::hard_link(directory.path().join(&row.name), &path).is_ok() {
        let found = inspect(&fleet, &path).await;
        assert_eq!((&found["verdict"], &found["includes_bundles"]), (&"good".into(), &true.into()));
        assert_eq!(found["index"], row.log_index);
        assert_eq!(sha256(&path), row.sha256);
    }
    let snapshots = || {
        let names = std::fs::read_dir(directory.path()).expect("listed");
        let names = names.map(|e| e.expect("listed").file_name().into_string().expect("a name"));
        names.filter(|name| name.ends_with("Z.snapshot")).collect::<Vec<_>>()
    };
    // The next leader continues the schedule, and old snapshots are pruned.
    let leader = fleet.leader().await;
    fleet.node_mut(leader).kill();
    wait_for_good_snapshot(&fleet, "one of the next leader", |next| next.term > row.term).await;
    wait_for_good_snapshot(&fleet, "and another", |next| next.due_ms > row.due_ms + 6_000).await;
    assert!(snapshots().len() <= 3, "{:?}", snapshots());
    assert_eq!(std::fs::read_to_string(&foreign).expect("still there"), "mine");
    assert!(!leftover.exists());

    // The snapshot metrics, which a fleet without a schedule lacks, are exported.
    let mut pages = String::new();
    for node in fleet.running() {
        pages.push_str(&tests::fleet::metrics::scrape(&fleet.node(node).metrics_address()).await);
    }
    for metric in METRICS.iter().filter(|metric| metric.name.starts_with("strongroom_snapshot")) {
        assert!(pages.contains(&format!("# TYPE {} ", metric.name)), "{}", metric.name);
    }

    // A missing directory raises a finding, which clears when the directory is back.
    let moved = directory.path().with_extension("moved");
    std::fs::rename(directory.path(), &moved).expect("moved");
    until("a failed snapshot is a finding", async || {
        let status = fleet.status(fleet.running()[0]).await;
        let last =
            status.last_snapshot.clone().is_some_and(|row| !row.good && !row.problem.is_empty());
        (last && kinds(&status).contains(&"snapshot-failed".to_owned())).then_some(())
    })
    .await;
    std::fs::rename(&moved, directory.path()).expect("moved back");
    until("the finding goes by itself", async || {
        let status = fleet.status(fleet.running()[0]).await;
        (!kinds(&status).contains(&"snapshot-failed".to_owned())).then_some(())
    })
    .await;
}

/// Earlier releases omitted the backups by default, so an upgraded fleet may have such a snapshot.
#[tests::simulated]
async fn snapshot_without_backups_is_replaced_unless_requested() {
    const OMIT: &str = "include_bundles = false\n";
    let directory = tempfile::tempdir().expect("a directory");
    let place = directory.path().display();
    let mut fleet = Fleet::prepare(TestFleetSettings::single());
    let section = format!("[snapshots]\nschedule = \"0 0 1 1 *\"\nto = \"file://{place}\"\n{OMIT}");
    fleet.node(1).edit_config("[limits]", &format!("{section}[limits]"));
    fleet.start_and_wait().await;
    let first = wait_for_good_snapshot(&fleet, "the first", |_| true).await;
    let found = inspect(&fleet, &directory.path().join(&first.name)).await;
    assert_eq!(found["includes_bundles"], false);
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"a")]).await;

    fleet.stop_all().await;
    fleet.node(1).edit_config(OMIT, "");
    fleet.start_and_wait().await;
    let second = wait_for_good_snapshot(&fleet, "another", |row| row.name != first.name).await;
    let found = inspect(&fleet, &directory.path().join(&second.name)).await;
    assert!(found["bundles"].as_u64() > Some(0) && found["omitted_bundles"] == 0, "{found}");
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(fleet.status(1).await.last_good_snapshot.expect("a snapshot").name, second.name);
}

/// Stalled readers each hold a snapshot stream open. The schedule has a stream of its own.
#[tests::simulated(second_tier)]
async fn schedule_saves_when_all_streams_are_busy() {
    let directory = tempfile::tempdir().expect("a directory");
    let section =
        format!("schedule = \"*/2 * * * * *\"\nto = \"file://{}\"\n", directory.path().display());
    let fleet = fleet_with(&section).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    // Store more data than all buffers on the path can hold.
    let contents = [1, 2].map(|n| TestFileContent::file(&format!("file-{n}"), &noise(12 << 20, n)));
    harbour.backup(&fleet.address(1), &contents).await;
    let leader = fleet.address(fleet.leader().await);
    let operator = fleet.user(Role::Operator);
    let request = v1::SaveSnapshotRequest {
        include_bundles: true,
        from_leader: false,
        level_max: proto_types::Level::NEWEST.get().into(),
    };
    let mut held = Vec::new();
    let refused = loop {
        match operator.fleet(&leader).save_snapshot(request).await.answer() {
            Ok(stream) => held.push(stream),
            Err(error) => break error,
        }
        assert!(held.len() < 9, "there is no end of streams");
    };
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let last = fleet.status(1).await.last_good_snapshot.map_or(0, |row| row.due_ms);
    wait_for_good_snapshot(&fleet, "two more by schedule", |row| row.due_ms > last + 2_000).await;
    drop(held);
}

/// Credentials can arrive late and be rotated, so each snapshot uses the current contents of the
/// file.
#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn schedule_rereads_credentials_for_each_snapshot() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let right = std::fs::read(s3.credentials()).expect("readable");
    std::fs::remove_file(s3.credentials()).expect("removed");
    let section = format!("schedule = \"*/2 * * * * *\"\n{}", s3.config("to", "snapshots"));
    let mut fleet = fleet_with(&section).await;
    let failed = async |part: &str| {
        until("a failed snapshot is a finding", async || {
            let status = fleet.status(1).await;
            let finding = status.findings.iter().find(|found| found.kind == "snapshot-failed");
            finding.filter(|found| found.message.contains(part)).map(drop)
        })
        .await;
    };
    failed("os error 2").await;
    std::fs::write(s3.credentials(), &right).expect("written");
    wait_for_good_snapshot(&fleet, "one with the credentials that came", |_| true).await;
    std::fs::write(s3.credentials(), "AWS_ACCESS_KEY_ID=old\nAWS_SECRET_ACCESS_KEY=old\n")
        .expect("written");
    failed("").await;
    std::fs::write(s3.credentials(), &right).expect("written");
    until("the next good one takes the finding away", async || {
        let status = fleet.status(1).await;
        (!kinds(&status).contains(&"snapshot-failed".to_owned())).then_some(())
    })
    .await;

    // Coordinators that were reconfigured without the schedule raise a finding.
    let unscheduled = "snapshot-unscheduled".to_owned();
    for (from, to, stands) in [
        (format!("[snapshots]\n{section}"), "".to_owned(), true),
        ("[limits]".to_owned(), "[snapshots]\nschedule = \"never\"\n[limits]".to_owned(), false),
    ] {
        fleet.stop_all().await;
        for id in tests::fleet::NODES {
            fleet.node(id).edit_config(&from, &to);
        }
        fleet.start_and_wait().await;
        until("the fleet says whether it misses its schedule", async || {
            let status = fleet.status(1).await;
            (kinds(&status).contains(&unscheduled) == stands).then_some(())
        })
        .await;
        let shown = fleet.admin_cli().json(&["snapshot", "status"]).await.to_string();
        assert_eq!(shown.contains(&unscheduled), stands, "{shown}");
    }
}

/// A brief loss of quorum is not a fault of the snapshot target, so the retry does not wait five
/// minutes.
#[tests::simulated(second_tier)]
async fn schedule_retries_promptly_after_brief_quorum_loss() {
    let directory = tempfile::tempdir().expect("a directory");
    let schedule = "schedule = \"*/2 * * * * *\"\ninclude_bundles = true";
    let to = directory.path().display();
    let mut fleet = prepare_fleet(&format!("{schedule}\nto = \"file://{to}\"\n"));
    // With the default timeout, the paused followers would elect another leader, which would save
    // the snapshot normally.
    let leader = 1;
    let patient = "[raft]\nelection_timeout_min_ms = 59000\nelection_timeout_max_ms = 60000";
    for node in Fleet::others(leader) {
        fleet.node(node).edit_config("[raft]", patient);
    }
    fleet.start_and_wait().await;
    fleet.make_leader(leader).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    // Store enough data that the snapshot can be interrupted.
    let contents = [1, 2].map(|n| TestFileContent::file(&format!("file-{n}"), &noise(12 << 20, n)));
    harbour.backup(&fleet.address(leader), &contents).await;
    let log = fleet.node(leader).log();
    // Waits for the first of these events at or after position `from` in the log, and returns its
    // position and name.
    let next = async |from: usize, names: &[&str]| {
        until(&names.join(" or "), async || {
            let events = log.events().into_iter().enumerate().skip(from);
            let mut events = events.map(|(place, event)| (place, event.name().to_owned()));
            events.find(|(_, name)| names.contains(&name.as_str()))
        })
        .await
    };
    // Retry if the snapshot finished before the followers were paused.
    until_true("one that was begun anew is saved", async || {
        let (begin, _) = next(log.events().len(), &[BEGAN]).await;
        for node in Fleet::others(leader) {
            fleet.node_mut(node).pause();
        }
        let is_caught = next(begin, &["snapshot_not_saved", SAVED]).await.1 != SAVED;
        for node in Fleet::others(leader) {
            fleet.node_mut(node).resume();
        }
        is_caught && next(begin, &[SAVED, FAILED]).await.1 == SAVED
    })
    .await;
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn schedule_killed_leader_leaves_no_partial_object_in_bucket() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    // The S3 server hangs before anything is saved, so the first leader is killed during a
    // snapshot.
    s3.set_availability(S3Availability::Stuck);
    let section = format!("schedule = \"0 0 1 1 *\"\n{}", s3.config("to", "snapshots"));
    let mut fleet = fleet_with(&section).await;
    let leader = fleet.leader().await;
    until("a snapshot has begun", async || {
        let log = fleet.node(leader).log();
        log.events().iter().any(|e| e.name() == BEGAN).then_some(())
    })
    .await;
    fleet.node_mut(leader).kill();
    s3.set_availability(S3Availability::Good);
    let row = wait_for_good_snapshot(&fleet, "the next leader saves it", |_| true).await;
    let objects = s3.objects("snapshots");
    assert_eq!(objects, [format!("snapshots/{}", row.name)]);
    let saved = directory.path().join("saved");
    std::fs::write(&saved, s3.read(&objects[0])).expect("written");
    assert_eq!(sha256(&saved), row.sha256);
    let found = inspect(&fleet, &saved).await;
    assert_eq!((&found["verdict"], &found["term"]), (&"good".into(), &row.term.into()));
    assert_eq!(row.target, s3.url("snapshots"));
    let metrics = fleet.node(fleet.running()[0]).metrics_address();
    let age = || value(&metrics, "strongroom_snapshot_age_seconds");
    let first = until("its age is a metric", age).await;
    until_true("it grows older", async || age().await > Some(first)).await;
}

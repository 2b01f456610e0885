//! A quick subset of the crash point tests and the corruption sweep. For the full set, run
//! `cargo run --release -p tests -- faults` (see `docs/proof.md`).

use tests::faults::crash_points;
use tests::suites::sweep;
use tests::{Agent, Fleet, skip};

#[tests::second_tier]
async fn corruption_of_any_file_is_detected_or_harmless() {
    let swept = sweep::full::run(211).await;
    let bad: Vec<_> = swept.rows.iter().filter(|row| !row.is_good()).collect();
    assert!(bad.is_empty(), "{}\n{bad:#?}", sweep::table(&swept.rows));
    assert_eq!(swept.unknown, [""; 0], "say in tests/src/suites/sweep who damages these");
}

#[test]
fn corruption_sweep_covers_every_format_page() {
    let docs = tests::host::binary::workspace().join("docs");
    let mut pages: Vec<String> = std::fs::read_dir(docs)
        .expect("readable")
        .map(|entry| entry.expect("readable").file_name().to_string_lossy().into_owned())
        .filter(|name| name.starts_with("formats"))
        .collect();
    pages.sort();
    let known = ["access", "audit", "export", "snapshot", "state", "storage"];
    let mut known = known.map(|name| format!("formats-{name}.md")).to_vec();
    known.push("formats.md".to_owned());
    assert_eq!(
        pages, known,
        "a new format: damage its files in tests/src/suites/sweep, then add it here"
    );
}

#[tests::second_tier]
async fn corruption_of_bundles_is_repaired_from_peers() {
    let fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    for round in 0..3 {
        std::fs::write(source.join("file"), crash_points::noise(20_000, round)).expect("written");
        agent.backup().await;
    }
    let row = sweep::nodes::sweep_bundles(&fleet, 2, 2).await;
    assert!(row.is_good() && row.repaired == row.injected, "{row:?}");
}

#[tests::second_tier]
async fn crash_points_of_a_coordinator_lose_nothing() {
    if let Err(reason) = skip::strace() {
        return skip::skip("crash_points_of_a_coordinator_lose_nothing", &reason);
    }
    let tally = crash_points::coordinator(&crash_points::COORDINATOR_CRASH_POINTS[..3]).await;
    assert_eq!(tally.runs(), 3);
}

#[tests::second_tier]
async fn crash_points_of_restore_and_backup_are_atomic() {
    if let Err(reason) = skip::strace() {
        return skip::skip("crash_points_of_restore_and_backup_are_atomic", &reason);
    }
    let fleet = Fleet::start_single().await;
    let source = fleet.scratch("source");
    std::fs::create_dir_all(source.join("deep")).expect("made");
    std::fs::write(source.join("deep/file"), crash_points::noise(30_000, 1)).expect("made");
    std::fs::write(source.join("a"), "small").expect("made");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    let restores = crash_points::restore(&agent, &fleet.scratch("restores"), 2).await;
    assert!(restores.runs() > 1, "{restores:?}");
    let backups = crash_points::backup(&fleet, &mut agent, 12).await;
    assert!(backups.runs() > 1, "{backups:?}");
}

#[tests::second_tier]
async fn crash_points_of_forced_recovery_are_atomic() {
    if let Err(reason) = skip::strace() {
        return skip::skip("crash_points_of_forced_recovery_are_atomic", &reason);
    }
    let tally = crash_points::recover(4).await;
    assert!(tally.runs() > 1, "{tally:?}");
}

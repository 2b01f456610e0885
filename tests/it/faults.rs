//! A quick subset of the crash point tests and the corruption sweep. For the full set, run
//! `cargo run --release -p tests --bin faults` (see `docs/proof.md`).

use tests::{Agent, Fleet, points, sweep};

#[tokio::test]
async fn corruption_of_any_kind_of_file_is_noticed_or_costs_nothing() {
    let swept = sweep::whole::run(211).await;
    let bad: Vec<_> = swept.rows.iter().filter(|row| !row.is_good()).collect();
    assert!(bad.is_empty(), "{}\n{bad:#?}", sweep::table(&swept.rows));
    assert_eq!(swept.unknown, [""; 0], "say in tests/src/sweep who damages these");
}

#[test]
fn corruption_sweep_knows_every_page_of_formats() {
    let docs = tests::binary::workspace().join("docs");
    let mut pages: Vec<String> = std::fs::read_dir(docs)
        .expect("readable")
        .map(|entry| entry.expect("readable").file_name().to_string_lossy().into_owned())
        .filter(|name| name.starts_with("formats"))
        .collect();
    pages.sort();
    let known = ["audit", "export", "snapshot", "state", "storage"];
    let mut known = known.map(|name| format!("formats-{name}.md")).to_vec();
    known.push("formats.md".to_owned());
    assert_eq!(pages, known, "a new format: damage its files in tests/src/sweep, then add it here");
}

#[tokio::test]
async fn corruption_of_bundles_on_a_running_node_is_repaired_from_its_peers() {
    let fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    let agent = Agent::enrol(&fleet, "harbour", &source, &[]).await;
    for round in 0..3 {
        std::fs::write(source.join("file"), points::noise(20_000, round)).expect("written");
        agent.backup().await;
    }
    let row = sweep::nodes::sweep_bundles(&fleet, 2, 2).await;
    assert!(row.is_good() && row.repaired == row.injected, "{row:?}");
}

#[tokio::test]
async fn crash_points_of_a_coordinator_lose_nothing() {
    let tally = points::coordinator(&points::OF_A_COORDINATOR[..3]).await;
    assert_eq!(tally.runs(), 3);
}

#[tokio::test]
async fn crash_points_of_a_restore_and_a_backup_leave_nothing_half_done() {
    let fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    std::fs::create_dir_all(source.join("deep")).expect("made");
    std::fs::write(source.join("deep/file"), points::noise(30_000, 1)).expect("made");
    std::fs::write(source.join("a"), "small").expect("made");
    let mut agent = Agent::enrol(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    let restores = points::restore(&agent, &fleet.scratch("restores"), 2).await;
    assert!(restores.runs() > 1, "{restores:?}");
    let backups = points::backup(&fleet, &mut agent, 12).await;
    assert!(backups.runs() > 1, "{backups:?}");
}

#[tokio::test]
async fn crash_points_of_a_forced_recovery_leave_it_done_or_not_done() {
    let tally = points::recover(4).await;
    assert!(tally.runs() > 1, "{tally:?}");
}

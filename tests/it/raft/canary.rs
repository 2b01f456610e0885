//! Tests coordinator snapshots under concurrent writes and faults. For a long run, use
//! `cargo run --release -p tests -- canary`.

use tests::suites::canary::{self, CanaryOptions};

#[tests::second_tier(flavor = "multi_thread", worker_threads = 2)]
async fn invariant_s1_canary_snapshots_under_writes() {
    let seed = tests::seed::seed();
    let options =
        CanaryOptions { snapshots: 3, seed, only: None, filler_bytes: 16 << 20, verbose: false };
    let report = canary::run(options).await;
    assert!(report.wrong.is_empty(), "seed {seed}: {:#?}", report.wrong);
    // The leader is killed during the third snapshot. The command must still produce every file.
    assert_eq!((report.good, report.failed), (3, 0), "seed {seed}: {report:?}");
    assert!(report.writes > 0, "{report:?}");
}

//! Linearizability tests on real fleets, and tests of the checker itself. For more runs, use
//! `cargo run --release -p tests -- histories`.

use tests::host::binary::workspace;
use tests::skip::skip;
use tests::suites::histories::{
    self, HistoryCall, HistoryCallKind, HistoryCallOutcome, LinearizabilityVerdict, ReadConsistency,
};

/// One call: kind, response, epoch, new backup, parent backup, start time, and end time (0 if there
/// was no response).
type CallRow = (HistoryCallKind, HistoryCallOutcome, u64, u64, u64, u64, u64);

/// Runs the checker on `rows`. A backup's manifest and mark are derived from its number.
fn verdict(rows: &[CallRow]) -> LinearizabilityVerdict {
    let place = tempfile::tempdir().expect("a directory");
    let file = place.path().join("history.jsonl");
    let calls: Vec<HistoryCall> = (1..)
        .zip(rows)
        .map(|(client, (kind, answer, epoch, backup, after, begun, ended))| HistoryCall {
            cluster: "harbour".to_owned(),
            client,
            begun: *begun,
            ended: *ended,
            kind: *kind,
            answer: *answer,
            epoch: *epoch,
            // Two backups with the same parent have the same sequence number but different marks.
            sequence: if *kind == HistoryCallKind::Commit { after / 10 + 1 } else { backup / 10 },
            manifest: format!("{backup:02}"),
            mark: *backup,
            parent: format!("{after:02}"),
        })
        .collect();
    histories::write(&calls, &file);
    histories::check(&file, None)
}

#[test]
fn histories_checker_detects_violations() {
    use HistoryCallKind::{Commit, Open, Read, Start};
    use HistoryCallOutcome::{Done, StaleEpoch, StaleHead, Unknown};
    if let Err(reason) = tests::servers::peers::checker() {
        skip("histories_checker_detects_violations", &reason);
        return;
    }
    let start = (Start, Done, 1, 10, 0, 1, 2);
    let second = (Commit, Done, 1, 20, 10, 3, 4);
    for (what, rows, is_right) in [
        ("a read of what was written", vec![second, (Read, Done, 1, 20, 0, 5, 6)], true),
        ("a stale read", vec![second, (Read, Done, 1, 10, 0, 5, 6)], false),
        ("a read meanwhile, of before", vec![second, (Read, Done, 1, 10, 0, 3, 6)], true),
        ("two points after one", vec![second, (Commit, Done, 1, 21, 10, 3, 6)], false),
        ("one of them refused", vec![second, (Commit, StaleHead, 1, 21, 10, 5, 6)], true),
        ("a refusal without a reason", vec![(Commit, StaleHead, 1, 21, 10, 5, 6)], false),
        ("a point of nobody", vec![(Read, Done, 1, 20, 0, 5, 6)], false),
        (
            "one without an answer, found later",
            vec![(Commit, Unknown, 1, 20, 10, 3, 0), (Read, Done, 1, 20, 0, 5, 6)],
            true,
        ),
        (
            "… and gone again",
            vec![
                (Commit, Unknown, 1, 20, 10, 3, 0),
                (Read, Done, 1, 20, 0, 5, 6),
                (Read, Done, 1, 10, 0, 7, 8),
            ],
            false,
        ),
        (
            "an agent that was replaced",
            vec![(Open, Done, 2, 0, 0, 3, 4), (Commit, StaleEpoch, 1, 20, 10, 5, 6)],
            true,
        ),
        (
            "… and commits",
            vec![(Open, Done, 2, 0, 0, 3, 4), (Commit, Done, 1, 20, 10, 5, 6)],
            false,
        ),
    ] {
        let rows: Vec<CallRow> = [start].into_iter().chain(rows).collect();
        let expected = if is_right {
            LinearizabilityVerdict::Linearizable
        } else {
            LinearizabilityVerdict::NotLinearizable
        };
        assert_eq!(verdict(&rows), expected, "{what}");
    }
}

/// The test checks at least this many responses. A slow machine needs several runs for that.
const RESPONSES_MIN: usize = 300;

#[test]
fn histories_under_faults_are_linearizable() {
    if let Err(reason) = histories::available() {
        skip("histories_under_faults_are_linearizable", &reason);
        return;
    }
    let _turn = crate::exclusive_lock();
    let keep = workspace().join("target/histories");
    let first = tests::seed::seed();
    let (mut runs, mut responses) = (0, 0);
    while responses < RESPONSES_MIN {
        let seed = first.wrapping_add(runs);
        let run = histories::run(seed, ReadConsistency::Linearizable, &keep);
        assert!(run.wrong.is_empty(), "seed {seed}: {:#?}, kept in {:?}", run.wrong, run.kept);
        assert!(run.answered > 0, "seed {seed}: no call was answered");
        (runs, responses) = (runs + 1, responses + run.answered);
    }
}

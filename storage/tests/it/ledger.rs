//! Tests for the ledger, a coordinator's local index of its bundle files: the conformance suite for
//! the in-memory and sled implementations, and rebuilding after sled's files are lost or damaged.

use std::cell::Cell;
use std::fs;
use std::sync::Arc;

use proto_types::{BundleId, LogTime};
use storage::bundles::StoredBundle;
use storage::data_dir::DataDir;
use storage::disk::RealDisk;
use storage::ledger::{Ledger, LedgerBundleRow, LedgerOpenOutcome, RebuildReport, SledLedger};
use storage_testing::ledger::MemoryLedger;
use storage_testing::ledger_conformance;

use crate::fixtures::identity;

fn real_data_dir(directory: &tempfile::TempDir, name: &str) -> DataDir {
    let path = directory.path().join(name);
    DataDir::open_or_create(Arc::new(RealDisk), &path, identity()).unwrap()
}

#[test]
fn ledger_in_memory_conforms() {
    ledger_conformance::run(MemoryLedger::new);
}

#[test]
fn ledger_on_sled_conforms() {
    let directory = tempfile::tempdir().unwrap();
    let number = Cell::new(0);
    ledger_conformance::run(|| {
        number.set(number.get() + 1);
        let data_dir = real_data_dir(&directory, &format!("home-{}", number.get()));
        let (ledger, opened) = SledLedger::open(&data_dir).unwrap();
        assert_eq!(opened, LedgerOpenOutcome::Created);
        ledger
    });
}

fn sample_bundles() -> Vec<StoredBundle> {
    (0..200_u32)
        .map(|n| StoredBundle { id: BundleId::of(&n.to_le_bytes()), bytes: u64::from(n) + 1 })
        .collect()
}

#[test]
fn ledger_on_sled_keeps_scrub_times_after_reopen() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = real_data_dir(&directory, "home");
    let (ledger, _) = SledLedger::open(&data_dir).unwrap();
    ledger.rebuild_from(&sample_bundles()).unwrap();
    let first = sample_bundles()[0].id;
    ledger.mark_scrubbed(&first, LogTime::from_millis(77)).unwrap();
    ledger.flush().unwrap();
    drop(ledger);
    // sled's last background thread releases the lock shortly after the drop.
    let begun = std::time::Instant::now();
    while std::fs::File::open(data_dir.ledger_dir().join("db")).unwrap().try_lock().is_err() {
        assert!(begun.elapsed().as_secs() < 60, "the ledger is still locked");
    }
    let (ledger, opened) = SledLedger::open(&data_dir).unwrap();
    assert_eq!(opened, LedgerOpenOutcome::Found);
    let report = ledger.rebuild_from(&sample_bundles()).unwrap();
    assert_eq!(report, RebuildReport { kept: 200, added: 0, removed: 0 });
    let row = LedgerBundleRow { bytes: 1, last_scrubbed: Some(LogTime::from_millis(77)) };
    assert_eq!(ledger.bundle(&first).unwrap(), Some(row));
}

#[test]
fn ledger_is_rebuilt_after_losing_unflushed_writes() {
    let ledger = MemoryLedger::new();
    let [first, second] = [sample_bundles()[0], sample_bundles()[1]];
    ledger.rebuild_from(&[first]).unwrap();
    ledger.mark_scrubbed(&first.id, LogTime::from_millis(77)).unwrap();
    ledger.put_bundle(&second.id, LedgerBundleRow { bytes: 2, last_scrubbed: None }).unwrap();
    ledger.lose_unflushed();
    let unscrubbed = LedgerBundleRow { bytes: first.bytes, last_scrubbed: None };
    assert_eq!(ledger.bundles().unwrap(), [(first.id, unscrubbed)]);
    let report = ledger.rebuild_from(&[first, second]).unwrap();
    assert_eq!(report, RebuildReport { kept: 1, added: 1, removed: 0 });
    ledger.lose_unflushed();
    assert!(ledger.bundle(&second.id).unwrap().is_some(), "a rebuild is flushed");
}

#[test]
fn ledger_is_rebuilt_when_damaged_or_missing() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = real_data_dir(&directory, "home");
    let database = data_dir.ledger_dir().join("db");
    for case in ["deleted", "cut", "zeroed", "noise", "bad config"] {
        let (ledger, _) = SledLedger::open(&data_dir).unwrap();
        ledger.rebuild_from(&sample_bundles()).unwrap();
        drop(ledger);
        let whole = fs::read(&database).unwrap();
        match case {
            "deleted" => fs::remove_dir_all(data_dir.ledger_dir()).unwrap(),
            "cut" => fs::write(&database, &whole[..whole.len() / 3]).unwrap(),
            "zeroed" => fs::write(&database, vec![0; whole.len()]).unwrap(),
            "noise" => fs::write(&database, vec![0xa5; whole.len()]).unwrap(),
            _ => fs::write(data_dir.ledger_dir().join("conf"), b"nonsense").unwrap(),
        }
        let (ledger, _) = SledLedger::open(&data_dir).unwrap_or_else(|e| panic!("{case}: {e:?}"));
        ledger.rebuild_from(&sample_bundles()).unwrap_or_else(|e| panic!("{case}: {e:?}"));
        let mut expected: Vec<_> = sample_bundles().iter().map(|b| (b.id, b.bytes)).collect();
        expected.sort();
        let found: Vec<_> =
            ledger.bundles().unwrap().into_iter().map(|(id, row)| (id, row.bytes)).collect();
        assert_eq!(found, expected, "{case}");
    }
}

//! Tests for the audit store, with several segments on a simulated disk that the tests tamper with.

use std::path::Path;

use coordinator_core::{
    Actor, AuditSender, Command, ConfirmTime, Event, InitFleet, LogContext, RaiseLevel,
    RecoveryPublicKey, Request, State, UserRole, Voters, apply,
};
use proto_types::{Level, LogIndex, LogTime, NodeId};
use storage::data_dir::DataDirIdentity;
use storage_testing::disk::SimDisk;

use super::*;

const FLEET: FleetId = FleetId::from_bytes([7; 16]);

fn audit_store(disk: &SimDisk) -> AuditStore {
    let identity = DataDirIdentity { fleet: FLEET, node: NodeId::new(1) };
    let data_dir = DataDir::open_or_create(Arc::new(disk.clone()), Path::new("/home"), identity);
    AuditStore::new(data_dir.unwrap())
}

/// Returns a state with the given number of audit entries, and writes its closed segments to the
/// store.
fn state_with_entries(audit_store: &AuditStore, entries: u64) -> State {
    let mut state = State::new();
    let voters = Voters::of([NodeId::new(1)].into());
    let actor = Actor::User { name: "ann".to_owned(), role: UserRole::Admin };
    let sender = AuditSender { actor, certificate: Some([5; 32]), via: NodeId::new(1) };
    let recovery = RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] };
    let init = InitFleet { fleet: FLEET, name: "f".to_owned(), recovery };
    let first = [Command::InitFleet(init), Command::RaiseLevel(RaiseLevel { to: Level::new(2) })];
    let rest =
        std::iter::repeat_n(Command::ConfirmTime(ConfirmTime), usize::try_from(entries).unwrap());
    for (command, index) in first.into_iter().chain(rest).zip(1..) {
        let sender = (index > 2).then(|| sender.clone());
        let request = Request {
            session: None,
            digest: 0,
            time: LogTime::from_millis(index),
            sender,
            command,
        };
        let log = LogContext { index: LogIndex::new(index), voters: &voters };
        for event in apply(&mut state, &request, &log).events {
            if let Event::AuditSegmentClosed { segment } = event {
                audit_store.write_segment(&segment).unwrap();
            }
        }
    }
    assert_eq!(state.audit().head().number, entries);
    state
}

fn numbers(audit_store: &AuditStore, state: &State, before: u64, most: usize) -> (Vec<u64>, u64) {
    let mut found = Vec::new();
    let next = audit_store
        .visit_backward(state.audit(), before, 2, |(entry, _)| {
            found.push(entry.number);
            found.len() < most
        })
        .unwrap();
    (found, next)
}

#[test]
fn audit_store_reads_newest_first() {
    let disk = SimDisk::new();
    let audit_store = audit_store(&disk);
    let state = state_with_entries(&audit_store, 4 * ENTRIES_PER_SEGMENT + 10);
    let log = state.audit();
    let verdict = audit_store.check(log, log.head().number);
    assert!(verdict.problem.is_none(), "{verdict:?}");
    assert_eq!((verdict.compared, verdict.segments), (Some(log.head()), 4));
    // The hash at any entry, in the state or in a file, equals the head of a log that ends at that
    // entry.
    for number in [0, 1, 1023, 1024, 1025, 4096, 4097, 4106] {
        let other = state_with_entries(&super::tests::audit_store(&SimDisk::new()), number);
        let expected = if number == 0 { AuditHead::first(FLEET) } else { other.audit().head() };
        assert_eq!(audit_store.check(log, number).compared, Some(expected), "{number}");
    }
    assert_eq!(audit_store.check(log, 5000).compared, None);

    assert_eq!(numbers(&audit_store, &state, u64::MAX, 3), (vec![4106, 4105, 4104], 4104));
    assert_eq!(numbers(&audit_store, &state, 4104, 2), (vec![4103, 4102], 4102));
    assert_eq!(numbers(&audit_store, &state, 4098, 2), (vec![4097, 4096], 4096));
    assert_eq!(numbers(&audit_store, &state, 1026, 3), (vec![1025, 1024, 1023], 1023));
    assert_eq!(numbers(&audit_store, &state, 3, 9), (vec![2, 1], 0));
    assert_eq!(numbers(&audit_store, &state, 1, 9), (vec![], 0));
    // One call reads a limited number of files, and the next call resumes from there.
    let (found, next) = numbers(&audit_store, &state, u64::MAX, 10_000);
    assert_eq!((found.len(), next), (10 + 2048, 2049));
    let (rest, next) = numbers(&audit_store, &state, next, 10_000);
    assert_eq!((rest.first(), rest.last(), next), (Some(&2048), Some(&1), 0));
    let entries = audit_store.entries_of(log.base(), 1).unwrap();
    assert_eq!((entries[0].0.number, entries.len()), (1025, 1024));
    let empty = State::new();
    assert_eq!(numbers(&audit_store, &empty, u64::MAX, 9), (vec![], 0));
    assert!(audit_store.check(empty.audit(), 0).problem.is_none());
}

#[test]
fn audit_tampering_is_detected_and_repair_is_verified() {
    let (disk, other_disk) = (SimDisk::new(), SimDisk::new());
    let (first_book, other) = (audit_store(&disk), audit_store(&other_disk));
    let state = state_with_entries(&first_book, 3 * ENTRIES_PER_SEGMENT + 1);
    let _ = state_with_entries(&other, 3 * ENTRIES_PER_SEGMENT + 1);
    let log = state.audit();
    let file = |n: u64| Path::new("/home/audit").join(format!("{n:016x}.audit"));
    drop(first_book);
    for (segment, at) in [(0, 30), (1, 5000), (2, 90)] {
        disk.flip_bit(&file(segment), at, 3).unwrap();
        let audit_store = audit_store(&disk);
        let verdict = audit_store.check(log, log.head().number);
        let problem = verdict.problem.expect("it is found");
        assert_eq!(problem.segment, segment);
        assert!(matches!(problem.lack, AuditSegmentFault::Damaged(_)), "{problem}");
        // No entry from the damaged segment or an earlier one is returned.
        let mut visited = 0;
        let listed = audit_store.visit_backward(log, u64::MAX, 9, |(entry, _)| {
            assert!(entry.number > last_entry_number(segment));
            visited += 1;
            true
        });
        assert_eq!(listed.unwrap_err().segment, segment);
        assert_eq!(visited, log.head().number - last_entry_number(segment));
        assert_eq!(audit_store.check(log, last_entry_number(segment) - 1).compared, None);
        // A modified copy from another node is also rejected.
        audit_store.quarantine(segment, "changed").unwrap();
        assert_eq!(audit_store.unreported_quarantines()[0].segment, segment);
        let good = other.raw(segment).unwrap().unwrap();
        let mut bad = good.clone();
        bad[200] ^= 1;
        assert!(matches!(
            audit_store.import_segment(&bad, problem.end),
            Err(AuditSegmentFault::Damaged(_))
        ));
        let wrong = other.raw((segment + 1) % 3).unwrap().unwrap();
        assert!(audit_store.import_segment(&wrong, problem.end).is_err());
        let missing = audit_store.check(log, 0).problem.expect("it is not there");
        assert!(matches!(missing.lack, AuditSegmentFault::Missing));
        audit_store.import_segment(&good, problem.end).unwrap();
        assert!(audit_store.check(log, 0).problem.is_none());
    }
}

#[test]
fn audit_segment_that_was_read_before_is_checked_again() {
    let disk = SimDisk::new();
    let audit_store = audit_store(&disk);
    let state = state_with_entries(&audit_store, 2 * ENTRIES_PER_SEGMENT);
    let base = state.audit().base();
    let first = audit_store.bytes_of(base, 0).unwrap();
    assert_eq!(first.0, audit_store.raw(0).unwrap().unwrap());
    assert_eq!(first.1, Sha256::digest(&first.0));
    assert_eq!(audit_store.bytes_of(base, 0).unwrap(), first);
    disk.flip_bit(Path::new("/home/audit/0000000000000000.audit"), 5000, 3).unwrap();
    let problem = audit_store.bytes_of(base, 0).unwrap_err();
    assert!(matches!(problem.lack, AuditSegmentFault::Damaged(_)), "{problem}");
}

/// Replaying the Raft log at startup rewrites a segment with its correct content.
#[test]
fn audit_replay_quarantines_and_rewrites_modified_file() {
    let disk = SimDisk::new();
    let first_book = audit_store(&disk);
    let state = state_with_entries(&first_book, ENTRIES_PER_SEGMENT);
    let file = Path::new("/home/audit/0000000000000000.audit");
    drop(first_book);
    disk.flip_bit(file, 1000, 0).unwrap();
    let audit_store = audit_store(&disk);
    assert!(state_with_entries(&audit_store, ENTRIES_PER_SEGMENT) == state);
    assert_eq!(audit_store.unreported_quarantines().len(), 1);
    assert!(audit_store.check(state.audit(), 0).problem.is_none());
    let aside = disk.files().into_iter().filter(|f| f.to_string_lossy().ends_with(".damaged"));
    assert_eq!(aside.count(), 1, "people can look at what was done");
    audit_store.mark_reported(&audit_store.unreported_quarantines()[0]);
    assert!(state_with_entries(&audit_store, ENTRIES_PER_SEGMENT) == state);
    assert_eq!(audit_store.unreported_quarantines(), [], "the same again is no damage");
}

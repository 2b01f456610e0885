//! Tests for verifying the audit log in a snapshot and reporting missing entries.

use std::sync::Arc;

use coordinator_core::{
    Actor, AuditSender, Command, ConfirmTime, Event, LogContext, RaiseLevel, Request, Voters, apply,
};
use proto_types::{ClusterId, Level, LogIndex, LogTime};

use super::tests::{SnapshotFileFixture, state};
use super::*;

/// Returns a state with this many audit entries, and its closed segments.
fn state_with_audit_entries(
    entries: u64,
) -> (coordinator_core::State, Vec<Arc<coordinator_core::AuditSegment>>) {
    let mut state = state();
    let mut segments = Vec::new();
    let actor = Actor::Agent(ClusterId::from_bytes([4; 16]));
    let sender = AuditSender { actor, certificate: None, via: proto_types::NodeId::new(1) };
    let voters = Voters::default();
    for index in 0..=entries {
        let (command, sender) = match index {
            0 => (Command::RaiseLevel(RaiseLevel { to: Level::new(2) }), None),
            _ => (Command::ConfirmTime(ConfirmTime), Some(sender.clone())),
        };
        let request =
            Request { session: None, digest: 0, time: LogTime::from_millis(9), sender, command };
        let log = LogContext { index: LogIndex::new(index + 2), voters: &voters };
        for event in apply(&mut state, &request, &log).events {
            if let Event::AuditSegmentClosed { segment } = event {
                segments.push(segment);
            }
        }
    }
    (state, segments)
}

fn build_snapshot(
    state: &coordinator_core::State,
    entries: &[(String, Vec<u8>)],
) -> SnapshotFileFixture {
    let mut encoded = Vec::new();
    coordinator_core::codec::write_state(state, &mut encoded).unwrap();
    let meta = SnapshotFileMeta::new(state, (3, 7), (40, 41), false, [1, 2, 3].into()).unwrap();
    let mut all =
        vec![(META.to_owned(), serde_json::to_vec(&meta).unwrap()), (STATE.to_owned(), encoded)];
    all.extend_from_slice(entries);
    SnapshotFileFixture::of(all)
}

#[test]
fn audit_hash_chain_in_snapshot_is_fully_verified() {
    let (state, segments) = state_with_audit_entries(2 * 1024 + 7);
    let entry = |n: usize| (audit_entry_name(n as u64), segments[n].encode());
    let whole = build_snapshot(&state, &[entry(0), entry(1)]).file();
    let found = inspect(&whole[..]).unwrap();
    assert_eq!(
        found.summary.audit,
        SnapshotAuditSummary { head: state.audit().head(), missing: 0 }
    );
    let mut numbers = Vec::new();
    audit_entries(&whole[..], &found.state, |entry, _| numbers.push(entry.number)).unwrap();
    assert!(numbers.into_iter().eq(1..=2055));

    // Segments that the coordinator lacked are reported as missing, and the rest still verifies
    // against the state.
    for (there, missing) in [(vec![], 2048), (vec![entry(1)], 1024), (vec![entry(0)], 1024)] {
        let found = inspect(&build_snapshot(&state, &there).file()[..]).unwrap();
        assert_eq!(found.summary.audit.missing, missing);
    }
    let (other, other_segments) = state_with_audit_entries(1024);
    assert_ne!(other.audit().base(), state.audit().base());
    let renamed = |n: usize, name: u64| (audit_entry_name(name), segments[n].encode());
    let mut forged = (*segments[1]).clone();
    forged.entries.swap(0, 1);
    let mut changed = (*segments[1]).clone();
    let mut last = coordinator_core::codec::decode_audit_entry(&changed.entries[1023]).unwrap();
    last.act = "another-act".to_owned();
    changed.entries[1023] = coordinator_core::codec::encode_audit_entry(&last).into();
    for (what, entries, part) in [
        ("another name", vec![renamed(0, 1)], "its name"),
        ("out of order", vec![entry(1), entry(0)], "previous segment"),
        ("twice", vec![entry(0), entry(0)], "previous segment"),
        ("swapped entries", vec![entry(0), (audit_entry_name(1), forged.encode())], "was expected"),
        ("a changed entry", vec![entry(0), (audit_entry_name(1), changed.encode())], "position"),
        ("more than the state", vec![entry(0), entry(1), renamed(1, 2)], "name"),
        ("no segment", vec![(audit_entry_name(0), b"something".to_vec())], "not a complete"),
    ] {
        let error = inspect(&build_snapshot(&state, &entries).file()[..]).unwrap_err();
        assert_eq!(error.code(), Code::Damaged, "{what}");
        assert!(error.to_string().contains(part), "{what}: {error}");
    }
    // A segment from another log of the same fleet.
    let strange = (audit_entry_name(0), other_segments[0].encode());
    assert!(inspect(&build_snapshot(&other, &[strange]).file()[..]).is_ok());
    let mut late = (*other_segments[0]).clone();
    late.previous.hash[0] ^= 1;
    let bad = build_snapshot(&other, &[(audit_entry_name(0), late.encode())]);
    assert_eq!(inspect(&bad.file()[..]).unwrap_err().code(), Code::Damaged);
}

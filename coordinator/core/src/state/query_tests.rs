//! Tests for read-only queries of the replicated state.

use std::sync::Arc;

use imbl::OrdSet;
use proto_types::{BundleId, BundleKind, ClusterId, Epoch, LeaseId, LogIndex, LogTime, Sequence};

use super::State;
use crate::model::{BundleFacts, BundleRow, ReadLease, ReadPurpose, UploadLease};

const BUNDLE: BundleId = BundleId::from_bytes([7; 32]);
const LEASE: LeaseId = LeaseId::from_bytes([1; 16]);

/// Returns a state with a bundle row that no backup references, as after a deletion.
fn without_backups() -> State {
    let facts = BundleFacts {
        cluster: ClusterId::ZERO,
        kind: BundleKind::Config,
        bytes: 1,
        dek_ids: Vec::new(),
        predecessor: None,
        base: None,
        recovery: 0,
    };
    let row = BundleRow {
        facts: Arc::new(facts),
        holders: [].into(),
        backups: 0,
        object: None,
        in_log: false,
        read_fails: false,
    };
    let mut state = State::new();
    state.bundles.insert(BUNDLE, Arc::new(row));
    state
}

/// Invariant B2: a backup, an upload and a read are each sufficient to keep a bundle.
#[test]
fn invariant_b2_any_backup_upload_or_read_keeps_bundle() {
    let mut state = without_backups();
    assert!(!state.is_needed(&BUNDLE));

    state.bundle_mut(&BUNDLE).unwrap().backups = 1;
    assert!(state.is_needed(&BUNDLE));

    let mut state = without_backups();
    let upload = UploadLease {
        cluster: ClusterId::ZERO,
        epoch: Epoch::new(1),
        parent: Sequence::new(1),
        index: LogIndex::new(1),
        ttl_ms: 1,
        expires: LogTime::ZERO,
        pinned: OrdSet::unit(BUNDLE),
    };
    state.uploads.insert(LEASE, upload);
    assert!(state.is_needed(&BUNDLE));

    let mut state = without_backups();
    let read = ReadLease {
        cluster: ClusterId::ZERO,
        sequence: Sequence::new(1),
        purpose: ReadPurpose::Export,
        index: LogIndex::new(1),
        ttl_ms: 1,
        expires: LogTime::ZERO,
        pinned: OrdSet::unit(BUNDLE),
    };
    state.reads.insert(LEASE, read);
    assert!(state.is_needed(&BUNDLE));
    assert!(!state.is_needed(&BundleId::ZERO));
}

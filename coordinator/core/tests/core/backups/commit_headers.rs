//! Tests for the validation of signed bundle headers and statements in `apply` (invariant K3).

use coordinator_core::{Command, HeaderField, HeaderProblem, RaiseLevel, Refusal};
use proto_types::{
    BundleFormat, BundleId, BundleKind, ClearHeader, ClusterId, Code, Epoch, FleetId,
    KeyFingerprint, Level, LogTime,
};

use crate::scenario::{
    CommitDraft, CoreTestWorld, bundle, check, cluster, public_key, seq, signing_key,
};

/// Returns a world with one backup and an open upload, and a draft that adds a bundle of every
/// kind.
fn repack_draft() -> (CoreTestWorld, CommitDraft) {
    let mut world = CoreTestWorld::with_first_backup();
    let lease = world.open(1);
    let draft = CommitDraft::repack(&world, 1, lease);
    (world, draft)
}

const LETTERS: [char; 4] = ['c', 'm', 'k', 'w'];

/// Invariant K3: a bundle of any kind is accepted only if the cluster's registered key signed it.
#[test]
fn invariant_k3_foreign_signer_is_rejected() {
    for letter in LETTERS {
        let id = bundle(&format!("{letter}2"));
        let refused = |problem| Refusal::HeaderRefused { bundle: id, problem };
        // A foreign key signs the header, which names first the cluster's key and then the foreign
        // key.
        let (world, mut draft) = repack_draft();
        let stranger = signing_key(66);
        draft.bundle(letter).signer = stranger.clone();
        let expect = refused(HeaderProblem::BadSignature);
        assert_eq!(expect.code(), Code::BadSignature);
        check(&world, draft.command(), Err(expect));
        draft.edit(letter, |header| header.signer = public_key(&stranger));
        check(&world, draft.command(), Err(refused(HeaderProblem::WrongSigner)));
    }
}

#[test]
fn invariant_k3_header_bit_flip_is_rejected() {
    let (world, draft) = repack_draft();
    let honest = draft.build();
    let coordinator_core::CommitContent::Changed(content) = &honest.content else { unreachable!() };
    let length = content.added[0].header.len();
    // Flipping every seventh bit covers all bytes and all bit positions.
    for bit in (0..length * 8).step_by(7) {
        let mut forged = honest.clone();
        let coordinator_core::CommitContent::Changed(content) = &mut forged.content else {
            unreachable!()
        };
        content.added[0].header[bit / 8] ^= 1 << (bit % 8);
        let mut world = world.clone();
        let command = coordinator_core::Command::CommitBackup(Box::new(forged));
        let refusal = world.refused(command);
        assert!(matches!(refusal, Refusal::HeaderRefused { .. }), "bit {bit}: {refusal:?}");
    }
}

#[test]
fn invariant_k3_headers_must_match_commit() {
    type Change = fn(&mut ClearHeader);
    let cases: [(HeaderField, Code, Change); 7] = [
        (HeaderField::Fleet, Code::WrongFleet, |h| h.fleet = FleetId::from_bytes([2; 16])),
        (HeaderField::Cluster, Code::WrongCluster, |h| {
            h.cluster = ClusterId::from_bytes([2; 16]);
        }),
        (HeaderField::Lineage, Code::StaleHead, |h| h.lineage = 1),
        (HeaderField::Sequence, Code::StaleHead, |h| h.sequence = seq(1)),
        (HeaderField::Epoch, Code::StaleEpoch, |h| h.epoch = Epoch::new(2)),
        // These lengths overflow the total size.
        (HeaderField::Bytes, Code::DigestMismatch, |h| h.body_bytes = u64::MAX),
        (HeaderField::Bytes, Code::DigestMismatch, |h| h.body_bytes = u64::MAX - 400),
    ];
    for letter in LETTERS {
        for (field, code, change) in cases {
            let (world, mut draft) = repack_draft();
            draft.edit(letter, change);
            if field == HeaderField::Bytes {
                draft.bundle(letter).extra_bytes = 1;
            }
            let expect = Refusal::HeaderMismatch { bundle: bundle(&format!("{letter}2")), field };
            assert_eq!(expect.code(), code);
            check(&world, draft.command(), Err(expect));
        }
    }
}

/// The refusal must match that of an older version that does not know the format, because every
/// coordinator records it in its audit log.
#[test]
fn level_gates_newer_bundle_formats() {
    for (format, level_min) in [(BundleFormat::V2, 5), (BundleFormat::V3, 6), (BundleFormat::V5, 9)]
    {
        for letter in LETTERS {
            let (mut world, mut draft) = repack_draft();
            draft.edit(letter, |header| header.format = format);
            let bundle = bundle(&format!("{letter}2"));
            let refusal = Refusal::HeaderRefused { bundle, problem: HeaderProblem::Unsupported };
            for level in [1, 4, level_min - 1] {
                world.run(Command::RaiseLevel(RaiseLevel { to: Level::new(level) }));
                check(&world, draft.command(), Err(refusal.clone()));
            }
            world.run(Command::RaiseLevel(RaiseLevel { to: Level::new(level_min) }));
            assert!(world.run(draft.command()).outcome.refusal().is_none(), "{letter}");
        }
    }
}

#[test]
fn invariant_k3_manifests_and_key_bundles_name_their_predecessor() {
    let mismatch = |letter: char| Refusal::HeaderMismatch {
        bundle: bundle(&format!("{letter}2")),
        field: HeaderField::Predecessor,
    };
    assert_eq!(mismatch('m').code(), Code::Rollback);
    for letter in ['m', 'k', 'w'] {
        for other in [BundleId::ZERO, bundle("c1"), bundle("w1")] {
            let (world, mut draft) = repack_draft();
            draft.edit(letter, |header| header.predecessor = other);
            check(&world, draft.command(), Err(mismatch(letter)));
        }
    }
    // The first manifest and key bundle have no predecessor.
    for letter in ['m', 'k'] {
        let mut world = CoreTestWorld::new();
        let lease = world.open(1);
        let mut draft = CommitDraft::first(&world, 1, lease);
        draft.edit(letter, |header| header.predecessor = bundle("x"));
        assert!(matches!(
            world.refused(draft.command()),
            Refusal::HeaderMismatch { field: HeaderField::Predecessor, .. }
        ));
    }
}

#[test]
fn invariant_k3_keys_must_use_fleet_recovery_key() {
    for letter in ['k', 'w'] {
        let (world, mut draft) = repack_draft();
        draft.edit(letter, |header| header.recovery_key = KeyFingerprint::from_bytes([1; 32]));
        let expect = Refusal::HeaderMismatch {
            bundle: bundle(&format!("{letter}2")),
            field: HeaderField::RecoveryKey,
        };
        assert_eq!(expect.code(), Code::WrongKey);
        check(&world, draft.command(), Err(expect));
    }
}

#[test]
fn invariant_k3_wrapped_keys_can_be_replaced_alone() {
    let mut world = CoreTestWorld::with_first_backup();
    let lease = world.open(1);
    let mut draft = CommitDraft::delta(&world, 1, lease);
    draft.dropped = vec![bundle("w1")];
    draft.wraps = draft.add(BundleKind::Wraps);
    world.ok(draft.command());
    assert_eq!(world.head(1).unwrap().wraps, bundle("w2"));
    assert_eq!(world.head(1).unwrap().key_bundle, bundle("k1"));
}

#[test]
fn invariant_k3_a_statement_is_signed_over_the_head() {
    let world = CoreTestWorld::with_first_backup();
    let expect = Refusal::BadStatement { cluster: cluster(1), sequence: seq(2) };
    assert_eq!(expect.code(), Code::BadSignature);
    // Signed by a foreign key.
    let mut draft = CommitDraft::unchanged(&world, 1);
    draft.statement_signer = Some(signing_key(66));
    check(&world, draft.command(), Err(expect.clone()));
    // Signed over a manifest or key bundle other than the head's.
    let mut draft = CommitDraft::unchanged(&world, 1);
    draft.manifest = bundle("c1");
    check(&world, draft.command(), Err(expect.clone()));
    let mut draft = CommitDraft::unchanged(&world, 1);
    draft.key_bundle = bundle("c1");
    check(&world, draft.command(), Err(expect.clone()));
    // Sent with a time that differs from the signed time.
    let mut commit = CommitDraft::unchanged(&world, 1).build();
    commit.taken = LogTime::from_millis(1);
    let command = coordinator_core::Command::CommitBackup(Box::new(commit));
    check(&world, command, Err(expect));
    // An unchanged statement requires a previous backup.
    let world = CoreTestWorld::new();
    let draft = CommitDraft::unchanged(&world, 1);
    check(&world, draft.command(), Err(Refusal::FirstBackupUnchanged { cluster: cluster(1) }));
}

#[test]
fn headers_with_parse_errors_report_the_cause() {
    let (world, draft) = repack_draft();
    type Change = fn(&mut Vec<u8>);
    let cases: [(Change, HeaderProblem, Code); 4] = [
        (|h| h.truncate(40), HeaderProblem::Malformed, Code::Damaged),
        (|h| h.clear(), HeaderProblem::Malformed, Code::Damaged),
        (|h| h[0] = 2, HeaderProblem::Unsupported, Code::UnsupportedVersion),
        (|h| h[2] = 2, HeaderProblem::Unsupported, Code::UnsupportedVersion),
    ];
    for (change, problem, code) in cases {
        let mut commit = draft.build();
        let coordinator_core::CommitContent::Changed(content) = &mut commit.content else {
            unreachable!()
        };
        change(&mut content.added[0].header);
        let expect = Refusal::HeaderRefused { bundle: content.added[0].id, problem };
        assert_eq!(expect.code(), code);
        check(&world, coordinator_core::Command::CommitBackup(Box::new(commit)), Err(expect));
    }
}

//! Tests that data encrypted for one cluster, backup, key or position is never accepted for
//! another, regardless of who signs the header, and that an unverified signer or an outdated backup
//! is reported (invariants K2, K3).

use bundle::{
    BlobOpener, BundleExpectation, BundleOrigin, Freshness, OpenError, check_freshness,
    open_key_bundle, open_manifest, open_wraps_with_kek, open_wraps_with_recovery, verify_bytes,
};
use proto_types::{
    BundleId, BundleKind, ClearHeader, ClusterId, Code, FleetId, Generation, KeyFingerprint,
    Sequence,
};

use crate::cluster_fixture::{
    CLUSTER, ClusterFixture, FLEET, config_of, forge, forge_header, item, records_of,
};

type HeaderMutation = fn(&mut ClearHeader);

#[test]
fn expectations_are_compared_one_by_one() {
    let world = ClusterFixture::new(1);
    let file = &world.full_file;
    let good = world.expect().of_kind(BundleKind::Manifest).at(Sequence::new(1));
    assert_eq!(verify_bytes(file, &good).unwrap().origin, BundleOrigin::Proven);
    let code = |expect: BundleExpectation| verify_bytes(file, &expect).unwrap_err().code();
    assert_eq!(code(BundleExpectation { fleet: Some(FleetId::ZERO), ..good }), Code::WrongCluster);
    assert_eq!(
        code(BundleExpectation { cluster: Some(ClusterId::ZERO), ..good }),
        Code::WrongCluster
    );
    assert_eq!(code(good.of_kind(BundleKind::Key)), Code::Damaged);
    // An older backup is offered as a newer one, and then the reverse.
    assert_eq!(code(good.at(Sequence::new(2))), Code::Rollback);
    let newer = verify_bytes(&world.delta_file, &good).unwrap_err();
    assert_eq!(newer.code(), Code::Damaged);
    assert!(matches!(newer, OpenError::WrongSequence { .. }));
    let stranger = ClusterFixture::new(2).signing.public();
    assert_eq!(code(good.signed_by(stranger)), Code::BadSignature);
}

#[test]
fn invariant_k3_unpinned_signer_is_reported_as_unverified() {
    let world = ClusterFixture::new(1);
    let verified = verify_bytes(&world.full_file, &BundleExpectation::anything()).unwrap();
    assert_eq!(verified.origin, BundleOrigin::Unproven(world.signing.public().fingerprint()));
    let forged = forge_header(&world.full_file, |_| {});
    let verified = verify_bytes(&forged, &BundleExpectation::anything()).unwrap();
    assert_ne!(verified.origin, BundleOrigin::Unproven(world.signing.public().fingerprint()));
    let error = verify_bytes(&forged, &world.expect()).unwrap_err();
    assert_eq!(error.code(), Code::BadSignature);
}

#[test]
fn invariant_k3_an_unsigned_manifest_is_refused() {
    let world = ClusterFixture::new(1);
    let mut unsigned = world.full_file.clone();
    let end = unsigned.len() - 12;
    unsigned[end - 64..end].fill(0);
    for expect in [BundleExpectation::anything(), world.expect()] {
        let error = open_manifest(&unsigned, &world.keyring, &expect).unwrap_err();
        assert_eq!(error.code(), Code::BadSignature);
    }
}

#[test]
fn invariant_k3_older_head_is_detected() {
    let [old, new, other] = [1, 2, 3].map(|n| BundleId::from_bytes([n; 32]));
    let (first, second) = (Sequence::new(1), Sequence::new(2));
    let check = |known, offered| check_freshness(known, offered);
    assert_eq!(check(None, (first, old)).unwrap(), Freshness::Unproven);
    assert_eq!(check(Some((first, old)), (second, new)).unwrap(), Freshness::Proven);
    assert_eq!(check(Some((second, new)), (second, new)).unwrap(), Freshness::Proven);
    let error = check(Some((second, new)), (first, old)).unwrap_err();
    assert!(matches!(error, OpenError::Rollback { .. }));
    assert_eq!(error.code(), Code::Rollback);
    let error = check(Some((second, new)), (second, other)).unwrap_err();
    assert!(matches!(error, OpenError::Forked { .. }));
    assert_eq!(error.code(), Code::Rollback);
}

/// A blob cannot be decrypted for another fleet or cluster, or under another ID or DEK.
#[test]
fn invariant_k2_blob_binds_cluster_id_and_dek() {
    let world = ClusterFixture::new(1);
    let (_, file, refs) = config_of(&world.keyring, &world.random, &[b"aaaa", b"bbbb"]);
    let record = |n: usize| {
        let range = refs[n].record_range();
        &file[range.start as usize..range.end as usize]
    };
    BlobOpener::new(&world.keyring, FLEET, CLUSTER).open(record(0), &refs[0]).unwrap();
    for (fleet, cluster) in [(FleetId::ZERO, CLUSTER), (FLEET, ClusterId::ZERO)] {
        let outcome = BlobOpener::new(&world.keyring, fleet, cluster).open(record(0), &refs[0]);
        assert!(matches!(outcome, Err(OpenError::Blob(_))));
    }
    let mut opener = BlobOpener::new(&world.keyring, FLEET, CLUSTER);
    assert!(opener.open(record(1), &refs[0]).is_err());
    assert!(opener.open(record(0), &refs[1]).is_err());
    let older = world.keyring.dek_ids().into_iter().find(|id| *id != refs[0].dek).unwrap();
    let as_older = bundle::BlobRef { dek: older, ..refs[0] };
    assert!(matches!(opener.open(record(0), &as_older), Err(OpenError::Blob(_))));
    for plain_len in [0, 3, 5, u32::MAX] {
        let as_long = bundle::BlobRef { plain_len, ..refs[0] };
        assert!(matches!(opener.open(record(0), &as_long), Err(OpenError::Blob(_))));
    }
    let other = ClusterFixture::new(2);
    let outcome = BlobOpener::new(&other.keyring, FLEET, CLUSTER).open(record(0), &refs[0]);
    assert!(matches!(outcome, Err(OpenError::UnknownDek(dek)) if dek == refs[0].dek));
}

/// Re-signing cannot move a manifest to another identity, because each field is associated data.
#[test]
fn invariant_k2_manifest_binds_every_identity_field() {
    let world = ClusterFixture::new(1);
    let changes: [(&str, HeaderMutation); 6] = [
        ("fleet", |header| header.fleet = FleetId::ZERO),
        ("cluster", |header| header.cluster = ClusterId::ZERO),
        ("lineage", |header| header.lineage = 1),
        ("sequence", |header| header.sequence = Sequence::new(9)),
        ("predecessor", |header| header.predecessor = BundleId::from_bytes([7; 32])),
        ("base", |header| header.base = BundleId::from_bytes([7; 32])),
    ];
    for file in [&world.full_file, &world.delta_file] {
        let same = forge_header(file, |_| {});
        open_manifest(&same, &world.keyring, &BundleExpectation::anything()).unwrap();
        for (name, change) in changes {
            let forged = forge_header(file, change);
            let outcome = open_manifest(&forged, &world.keyring, &BundleExpectation::anything());
            let encrypted = OpenError::Sealed { kind: BundleKind::Manifest, index: 0 };
            assert_eq!(outcome.unwrap_err().to_string(), encrypted.to_string(), "{name}");
        }
        let other_dek = world.keyring.dek_ids().into_iter();
        let other_dek = other_dek.filter(|dek| *dek != world.keyring.current_dek()).collect();
        let forged = forge_header(file, |header| header.dek_ids = other_dek);
        let outcome = open_manifest(&forged, &world.keyring, &BundleExpectation::anything());
        assert!(matches!(outcome, Err(OpenError::Sealed { .. })));
        let forged = forge_header(file, |header| header.dek_ids.clear());
        assert!(open_manifest(&forged, &world.keyring, &BundleExpectation::anything()).is_err());
    }
}

#[test]
fn invariant_k2_key_bundle_binds_every_identity_field() {
    let world = ClusterFixture::new(1);
    let changes: [(&str, HeaderMutation); 4] = [
        ("fleet", |header| header.fleet = FleetId::ZERO),
        ("cluster", |header| header.cluster = ClusterId::ZERO),
        ("lineage", |header| header.lineage = 1),
        ("sequence", |header| header.sequence = Sequence::new(9)),
    ];
    let same = forge_header(&world.key, |_| {});
    assert!(open_key_bundle(&same, &world.content_key, &BundleExpectation::anything()).is_ok());
    for (name, change) in changes {
        let forged = forge_header(&world.key, change);
        let outcome = open_key_bundle(&forged, &world.content_key, &BundleExpectation::anything());
        assert!(matches!(outcome, Err(OpenError::Sealed { index: 0, .. })), "{name}");
    }
    // The header lists different DEKs than the keyring has (invariant B4).
    let forged = forge_header(&world.key, |header| _ = header.dek_ids.pop());
    let outcome = open_key_bundle(&forged, &world.content_key, &BundleExpectation::anything());
    assert!(matches!(outcome, Err(OpenError::Contents { .. })));
}

#[test]
fn invariant_k2_wrapped_keys_bind_every_identity_field() {
    let world = ClusterFixture::new(1);
    let changes: [(&str, HeaderMutation); 4] = [
        ("fleet", |header| header.fleet = FleetId::ZERO),
        ("cluster", |header| header.cluster = ClusterId::ZERO),
        ("lineage", |header| header.lineage = 1),
        ("predecessor", |header| header.predecessor = BundleId::from_bytes([7; 32])),
    ];
    let expect = BundleExpectation::anything();
    let same = forge_header(&world.wraps, |_| {});
    assert!(open_wraps_with_kek(&same, &world.kek, &expect).is_ok());
    assert!(open_wraps_with_recovery(&same, &world.recovery, &expect).is_ok());
    for (name, change) in changes {
        let forged = forge_header(&world.wraps, change);
        let outcome = open_wraps_with_kek(&forged, &world.kek, &expect);
        assert!(matches!(outcome, Err(OpenError::Sealed { index: 0, .. })), "{name}");
        let outcome = open_wraps_with_recovery(&forged, &world.recovery, &expect);
        assert!(matches!(outcome, Err(OpenError::Sealed { index: 1, .. })), "{name}");
    }
    // The header and the wraps both hold these values, so a mismatch means tampering.
    let changes: [(u32, HeaderMutation); 3] = [
        (0, |header| header.kek_generation = Generation::new(9)),
        (1, |header| header.recovery_key = KeyFingerprint::from_bytes([7; 32])),
        (2, |header| header.predecessor = BundleId::ZERO),
    ];
    for (index, change) in changes {
        let forged = forge_header(&world.wraps, change);
        let outcome = open_wraps_with_kek(&forged, &world.kek, &expect);
        match outcome.err().unwrap() {
            OpenError::Record { index: found } => assert_eq!(found, index),
            OpenError::Header(_) => assert_eq!(index, 2),
            other => panic!("{other}"),
        }
    }
}

/// Every byte of a wrap is authenticated, even if the file is re-signed.
#[test]
fn invariant_k2_every_wrap_bit_flip_is_detected() {
    let world = ClusterFixture::new(1);
    let expect = BundleExpectation::anything();
    for which in [0, 1] {
        let records = records_of(&world.wraps);
        for at in 4..records[which].len() {
            for bit in 0..8 {
                let mut records = records.clone();
                records[which][at] ^= 1 << bit;
                let forged = forge(&records, |_| {}, &world.wraps);
                let opened = if which == 0 {
                    open_wraps_with_kek(&forged, &world.kek, &expect)
                } else {
                    open_wraps_with_recovery(&forged, &world.recovery, &expect)
                };
                // X25519 ignores the top bit of a point. HPKE's key schedule must detect that flip,
                // because it includes the encapsulated key's bytes.
                assert!(opened.is_err(), "wrap {which}, byte {at}, bit {bit}");
            }
        }
    }
}

/// Records of a manifest or key bundle cannot be dropped, reordered, duplicated or replaced.
#[test]
fn invariant_k2_records_bind_their_index_and_count() {
    let world = ClusterFixture::new(1);
    let manifest = crate::manifest::large(&world, 1);
    let file = crate::manifest::encrypt(&world, 1, &manifest);
    let records = records_of(&file);
    assert_eq!(records.len(), 4);
    let open = |records: &[Vec<u8>]| {
        let forged = forge(records, |_| {}, &file);
        open_manifest(&forged, &world.keyring, &BundleExpectation::anything()).map(|_| ())
    };
    open(&records).unwrap();
    let mut moved = records.clone();
    moved.swap(1, 2);
    let mut doubled = records.clone();
    doubled[2] = doubled[1].clone();
    let other = crate::manifest::encrypt(&world, 1, &crate::manifest::large(&world, 2));
    let mut replaced = records.clone();
    replaced[0] = records_of(&other)[1].clone();
    for bad in [&moved, &doubled, &replaced, &records[..3].to_vec(), &records[1..].to_vec()] {
        assert!(matches!(open(bad), Err(OpenError::Sealed { .. })));
    }

    let records = records_of(&world.key);
    let open = |records: &[Vec<u8>]| {
        let forged = forge(records, |_| {}, &world.key);
        open_key_bundle(&forged, &world.content_key, &BundleExpectation::anything()).map(|_| ())
    };
    open(&records).unwrap();
    let mut moved = records.clone();
    moved.swap(1, 2);
    for bad in [&moved, &records[..2].to_vec(), &records[1..].to_vec(), &Vec::new()] {
        assert!(open(bad).is_err());
    }
}

#[test]
fn lead_and_header_name_the_same_kind() {
    let world = ClusterFixture::new(1);
    let forged = forge_header(&world.full_file, |header| header.kind = BundleKind::Config);
    let error = verify_bytes(&forged, &BundleExpectation::anything()).unwrap_err();
    assert!(
        matches!(error, OpenError::Header(proto_types::HeaderError::Field { field: "kind" })),
        "{error}"
    );
}

#[test]
fn a_manifest_of_another_cluster_is_refused_by_name() {
    let world = ClusterFixture::new(1);
    let error = open_manifest(
        &world.full_file,
        &world.keyring,
        &BundleExpectation::of(FLEET, ClusterId::from_bytes([0x33; 16])),
    )
    .unwrap_err();
    assert_eq!(error.code(), Code::WrongCluster);
    assert_eq!(
        error.to_string(),
        "the bundle belongs to cluster 22222222222222222222222222222222, not to \
         33333333333333333333333333333333"
    );
    // Paths are plaintext and never appear in errors.
    let mut manifest = world.full.clone();
    manifest.items.push(item("a secret name", bundle::ItemKind::File, vec![]));
    let error = manifest.check().unwrap_err();
    assert_eq!(
        error.to_string(),
        "the backup's item index is invalid: item number 8 is out of order or duplicated"
    );
}

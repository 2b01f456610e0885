//! Tests that a valid snapshot file reads back and that any damaged or incomplete file is rejected
//! (invariant S1).

use coordinator_core::{
    Command, InitFleet, LogContext, RecordHolders, RecoveryPublicKey, Request, State, Voters,
    apply, codec,
};
use proto_types::{FleetId, LogIndex, LogTime, NodeId, Sha256};

use super::*;

pub(super) const FLEET: FleetId = FleetId::from_bytes([0xf1; 16]);

pub(super) fn state() -> State {
    let mut state = State::new();
    let command = Command::InitFleet(InitFleet {
        fleet: FLEET,
        name: "home".to_owned(),
        recovery: RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] },
    });
    let request =
        Request { session: None, digest: 0, time: LogTime::from_millis(5), sender: None, command };
    let voters = Voters::default();
    let log = LogContext { index: LogIndex::new(1), voters: &voters };
    assert!(apply(&mut state, &request, &log).outcome.refusal().is_none());
    state
}

fn meta() -> SnapshotFileMeta {
    SnapshotFileMeta::new(&state(), (3, 7), (40, 41), false, [1, 2, 3].into()).unwrap()
}

pub(super) struct SnapshotFileFixture {
    pub(super) entries: Vec<(String, Vec<u8>)>,
    pub(super) seal: SnapshotFileSeal,
}

impl SnapshotFileFixture {
    pub(super) fn good() -> Self {
        let mut encoded = Vec::new();
        codec::write_state(&state(), &mut encoded).unwrap();
        let meta = serde_json::to_vec(&meta()).unwrap();
        Self::of(vec![(META.to_owned(), meta), (STATE.to_owned(), encoded)])
    }

    pub(super) fn of(entries: Vec<(String, Vec<u8>)>) -> Self {
        let seal = SnapshotFileSeal {
            leader: 3,
            term: 7,
            sealed_index: 50,
            nonce: "07".repeat(16),
            sums_sha256: sums(&entries).sha256(),
        };
        Self { entries, seal }
    }

    pub(super) fn with(mut self, name: &str, bytes: &[u8]) -> Self {
        self.entries.push((name.to_owned(), bytes.to_vec()));
        Self::of(self.entries)
    }

    pub(super) fn file(&self) -> Vec<u8> {
        let mut writer = SnapshotArchiveWriter::new(Vec::new()).unwrap();
        for (name, bytes) in &self.entries {
            writer.entry(name, bytes.len() as u64).unwrap();
            for piece in bytes.chunks(7) {
                writer.data(piece).unwrap();
            }
        }
        writer.flush().unwrap();
        writer.finish(&sums(&self.entries), &self.seal).unwrap()
    }
}

fn sums(entries: &[(String, Vec<u8>)]) -> ChecksumList {
    let mut sums = ChecksumList::default();
    for (name, bytes) in entries {
        sums.add(name, &Sha256::digest(bytes));
    }
    sums
}

fn inspect_error(made: &SnapshotFileFixture) -> SnapshotFileError {
    inspect(&made.file()[..]).unwrap_err()
}

#[test]
fn snapshot_with_newer_state_is_not_reported_as_damaged() {
    let mut made = SnapshotFileFixture::good();
    made.entries[1].1[codec::STATE_MAGIC.len()] = 9;
    let error = inspect_error(&SnapshotFileFixture::of(made.entries.clone()));
    assert_eq!((error.code(), error.is_damage()), (Code::UnsupportedVersion, false), "{error}");
    // If the checksums do not match, it is damage after all.
    let mut writer = SnapshotArchiveWriter::new(Vec::new()).unwrap();
    for (name, bytes) in &made.entries {
        writer.entry(name, bytes.len() as u64).unwrap();
        writer.data(bytes).unwrap();
    }
    writer.flush().unwrap();
    let file = writer.finish(&sums(&SnapshotFileFixture::good().entries), &made.seal).unwrap();
    assert!(inspect(&file[..]).unwrap_err().is_damage());
}

#[test]
fn snapshot_file_is_read_back() {
    let found = inspect(&SnapshotFileFixture::good().file()[..]).unwrap();
    assert_eq!(found.summary.meta, meta());
    assert_eq!(found.state, state());
    assert_eq!((found.summary.seal.sealed_index, found.summary.bundles), (50, 0));
}

#[test]
fn invariant_s1_truncations_and_flipped_bytes_are_detected() {
    let file = SnapshotFileFixture::good().file();
    for cut in 0..file.len() {
        assert!(inspect(&file[..cut]).is_err(), "cut to {cut} of {}", file.len());
    }
    let mut bad = file.clone();
    let mut harmless = 0;
    for at in 0..file.len() {
        bad[at] ^= 0x10;
        // Some bits in the zstd framing are unused. Flipping them must not change the result.
        if let Ok(found) = inspect(&bad[..]) {
            harmless += 1;
            assert_eq!((found.summary.meta, found.state), (meta(), state()), "byte {at}");
            assert_eq!(found.summary.seal, SnapshotFileFixture::good().seal, "byte {at}");
        }
        bad[at] ^= 0x10;
    }
    assert!(inspect(&bad[..]).is_ok() && harmless < 16, "{harmless}");
}

/// Anyone who writes a file can compute its leader confirmation, so arbitrary metadata and state
/// must be rejected or read without a panic. The mutations are deterministic.
#[test]
fn fuzz_snapshot_contents_with_valid_checksums() {
    let good = SnapshotFileFixture::good();
    let mut number = 0_u64;
    let mut draw = |below: usize| {
        number += 1;
        let digest = Sha256::digest(number.to_le_bytes());
        usize::from_le_bytes(digest[..8].try_into().unwrap()) % below.max(1)
    };
    for _ in 0..3_000 {
        let mut entries = good.entries.clone();
        let which = draw(entries.len());
        let bytes = &mut entries[which].1;
        for _ in 0..=draw(3) {
            let at = draw(bytes.len());
            match draw(4) {
                0 => bytes.truncate(at),
                1 => bytes.insert(at, [0, 0xff, 0x80, b'"'][draw(4)]),
                2 if !bytes.is_empty() => bytes[at] = [0, 0xff, 0x7f, b'9'][draw(4)],
                _ if !bytes.is_empty() => bytes[at] ^= 1 << draw(8),
                _ => {}
            }
        }
        let made =
            SnapshotFileFixture { seal: SnapshotFileFixture::of(entries.clone()).seal, entries };
        if let Ok(found) = inspect(&made.file()[..]) {
            assert_eq!(found.summary.bundles, 0);
        }
    }
}

#[test]
fn invariant_s1_missing_or_wrong_seal_is_rejected() {
    // A writer without the matching leader confirmation produces no valid file.
    let good = SnapshotFileFixture::good();
    let mut writer = VerifyingSnapshotWriter::new(Vec::new()).unwrap();
    for (name, bytes) in &good.entries {
        writer.entry(name, bytes.len() as u64).unwrap();
        writer.data(bytes).unwrap();
    }
    let other = SnapshotFileSeal { sums_sha256: "00".repeat(32), ..good.seal.clone() };
    let error = writer.finish(&other).err().unwrap();
    assert!(matches!(&error, SnapshotFileError::Damaged { entry, .. } if entry == SUMS), "{error}");

    for (seal, what) in [
        (SnapshotFileSeal { leader: 2, ..good.seal.clone() }, "another leader"),
        (SnapshotFileSeal { term: 8, ..good.seal.clone() }, "another term"),
        (SnapshotFileSeal { sealed_index: 41, ..good.seal.clone() }, "not after the state"),
    ] {
        let made = SnapshotFileFixture { entries: good.entries.clone(), seal };
        assert!(matches!(inspect_error(&made), SnapshotFileError::Damaged { .. }), "{what}");
    }
    let unsealed = {
        let mut archive = tar::Builder::new(zstd::Encoder::new(Vec::new(), 1).unwrap());
        let mut sums = ChecksumList::default();
        let entries = good.entries.iter().map(|(name, bytes)| (name.as_str(), bytes.clone()));
        for (name, bytes) in entries {
            append(&mut archive, name, &bytes);
            sums.add(name, &Sha256::digest(&bytes));
        }
        append(&mut archive, SUMS, sums.text().as_bytes());
        archive.into_inner().unwrap().finish().unwrap()
    };
    let error = inspect(&unsealed[..]).unwrap_err();
    assert!(matches!(error, SnapshotFileError::Unsealed), "{error}");
    assert_eq!(error.code(), Code::Damaged);
}

fn append<W: std::io::Write>(archive: &mut tar::Builder<W>, name: &str, bytes: &[u8]) {
    let mut header = tar::Header::new_gnu();
    header.set_size(bytes.len() as u64);
    header.set_mode(0o600);
    header.set_cksum();
    archive.append_data(&mut header, name, bytes).unwrap();
}

/// Entry types that could cause unbounded buffering or hashing are rejected before they are read.
#[test]
fn snapshot_file_with_non_regular_entries_is_rejected() {
    for kind in [
        tar::EntryType::GNULongName,
        tar::EntryType::GNUSparse,
        tar::EntryType::XHeader,
        tar::EntryType::Symlink,
        tar::EntryType::Directory,
    ] {
        let mut archive = tar::Builder::new(zstd::Encoder::new(Vec::new(), 1).unwrap());
        append(&mut archive, META, &SnapshotFileFixture::good().entries[0].1);
        let mut header = tar::Header::new_gnu();
        header.set_path("x").unwrap();
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_cksum();
        archive.append(&header, std::io::empty()).unwrap();
        let file = archive.into_inner().unwrap().finish().unwrap();
        let error = inspect(&file[..]).unwrap_err();
        assert!(error.to_string().contains("regular file"), "{kind:?}: {error}");
    }
}

#[test]
fn snapshot_file_with_unexpected_contents_is_rejected() {
    let bundle = b"sealed";
    let name = format!("{BUNDLES}{}", proto_types::BundleId::of(bundle));
    let found = inspect(&SnapshotFileFixture::good().with(&name, bundle).file()[..]).unwrap();
    assert_eq!((found.summary.bundles, found.summary.bundle_bytes), (1, 6));
    for (what, made) in [
        ("other bytes", SnapshotFileFixture::good().with(&name, b"other!")),
        ("twice", SnapshotFileFixture::good().with(&name, bundle).with(&name, bundle)),
        ("a stranger", SnapshotFileFixture::good().with("etc/passwd", b"root")),
        ("no bundle's name", SnapshotFileFixture::good().with("bundles/1234", b"x")),
        ("a second state", SnapshotFileFixture::good().with(STATE, b"x")),
    ] {
        assert!(matches!(inspect_error(&made), SnapshotFileError::Damaged { .. }), "{what}");
    }
    let mut other = meta();
    other.fleet = FleetId::from_bytes([2; 16]);
    let mut made = SnapshotFileFixture::good();
    made.entries[0].1 = serde_json::to_vec(&other).unwrap();
    let error = inspect_error(&SnapshotFileFixture::of(made.entries));
    assert!(
        matches!(&error, SnapshotFileError::Damaged { entry, what } if entry == STATE && what.contains("fleet")),
        "{error}"
    );
    for (version, is_newer) in [(1, false), (6, true)] {
        let mut other = serde_json::to_value(meta()).unwrap();
        other["version"] = version.into();
        let mut made = SnapshotFileFixture::good();
        made.entries[0].1 = serde_json::to_vec(&other).unwrap();
        let error = inspect_error(&SnapshotFileFixture::of(made.entries));
        assert_eq!(error.code(), Code::UnsupportedVersion);
        assert!(matches!(error, SnapshotFileError::Version { found } if found == version));
        assert_eq!(error.to_string().contains("newer"), is_newer, "{error}");
    }
    let text = inspect(&b"# some other file, long enough to look at"[..]).unwrap_err().to_string();
    assert!(!text.is_empty());
}

#[test]
fn snapshot_of_a_future_level_is_a_version_error() {
    let future = proto_types::Level::new(proto_types::Level::NEWEST.get() + 1);
    let mut made = SnapshotFileFixture::good();
    made.entries[0].1 =
        serde_json::to_vec(&SnapshotFileMeta { level: Some(future.get()), ..meta() }).unwrap();
    made.entries[1].1 = b"a state that today's decoder would call damaged".to_vec();
    assert_eq!(
        inspect_error(&SnapshotFileFixture::of(made.entries)).code(),
        Code::UnsupportedVersion
    );
}

/// Fixtures built independently from `docs/formats-snapshot.md`, so that they also check that page.
/// Add new ones, but never change existing ones.
pub(super) const FROZEN: [&[u8]; 3] = [
    include_bytes!("../tests/fixtures/v2.snapshot"),
    include_bytes!("../tests/fixtures/v3.snapshot"),
    include_bytes!("../tests/fixtures/v4.snapshot"),
];

#[test]
fn snapshot_files_of_older_versions_are_read() {
    for (version, bytes) in (2..).zip(FROZEN) {
        let found = inspect(bytes).unwrap();
        let meta = found.summary.meta;
        assert_eq!((meta.version, meta.fleet), (version, FLEET));
        assert_eq!(meta.nodes, [1, 2, 3].into());
        assert_eq!((meta.confirmed_index, meta.index), (40, 41));
        assert_eq!((found.summary.seal.leader, found.summary.seal.sealed_index), (3, 50));
        let (clusters, audited, bundles, absent) = match version {
            2 => (2, 0, 0, 0),
            3 => (0, 1030, 0, 0),
            _ => (1, 0, 1, 3),
        };
        assert_eq!(found.state.clusters().count(), clusters, "version {version}");
        assert_eq!((found.summary.audit.head.number, found.summary.audit.missing), (audited, 0));
        assert_eq!((found.summary.bundles, found.summary.absent_bundles), (bundles, absent));
    }
}

/// Only bundles that no coordinator had may be omitted, and only if the format version allows it.
#[test]
fn snapshot_file_may_omit_only_lost_bundles() {
    let mut encoded = Vec::new();
    let state = inspect(FROZEN[2]).unwrap().state;
    codec::write_state(&state, &mut encoded).unwrap();
    let meta = SnapshotFileMeta::new(&state, (3, 7), (40, 41), true, [1, 2, 3].into()).unwrap();
    let made = |meta: &SnapshotFileMeta, state: &[u8]| {
        let meta = serde_json::to_vec(meta).unwrap();
        SnapshotFileFixture::of(vec![(META.to_owned(), meta), (STATE.to_owned(), state.to_vec())])
    };
    let found = inspect(&made(&meta, &encoded).file()[..]).unwrap();
    assert_eq!((found.summary.bundles, found.summary.absent_bundles), (0, 4));
    let older = SnapshotFileMeta { version: 3, ..meta.clone() };
    assert!(inspect_error(&made(&older, &encoded)).to_string().contains(" 4 more"));
    // The same state, but the first bundle has a holder again.
    let mut held = state;
    let command = Command::RecordHolders(RecordHolders {
        node: NodeId::new(1),
        present: held.absent_bundles().into_iter().take(1).collect(),
        absent: vec![],
        location: LogIndex::new(0),
    });
    let voters = Voters::of([NodeId::new(1)].into());
    let request =
        Request { session: None, digest: 0, time: LogTime::from_millis(9), sender: None, command };
    let log = LogContext { index: LogIndex::new(100), voters: &voters };
    assert!(apply(&mut held, &request, &log).outcome.refusal().is_none());
    let mut encoded = Vec::new();
    codec::write_state(&held, &mut encoded).unwrap();
    assert!(inspect_error(&made(&meta, &encoded)).to_string().contains(" 1 more"));
}

/// `inspect` uses the same size limit as a restore, so every snapshot that it accepts can be
/// restored.
#[test]
fn snapshot_file_with_oversized_state_is_too_large() {
    let most = coordinator_core::limits::RESTORE_BYTES_MAX;
    let begun = |bytes| {
        let mut archive = tar::Builder::new(zstd::Encoder::new(Vec::new(), 1).unwrap());
        append(&mut archive, META, &SnapshotFileFixture::good().entries[0].1);
        let mut header = tar::Header::new_gnu();
        header.set_path(STATE).unwrap();
        header.set_size(bytes);
        header.set_cksum();
        archive.append(&header, std::io::empty()).unwrap();
        inspect(&archive.into_inner().unwrap().finish().unwrap()[..]).unwrap_err()
    };
    let error = begun(most + 1);
    assert_eq!(error.code(), Code::TooLarge, "{error}");
    assert!(error.to_string().contains("4.0 GiB"), "{error}");
    assert_eq!(begun(most).code(), Code::Damaged, "it is only truncated");
    assert!(require_restorable(most).is_ok() && require_restorable(most + 1).is_err());
}

#[test]
fn snapshot_files_that_are_concatenated_are_rejected() {
    let good = SnapshotFileFixture::good().file();
    assert!(inspect(&good[..]).is_ok());
    let error = inspect(&[&good[..], &good[..]].concat()[..]).unwrap_err();
    assert_eq!(error.code(), Code::Damaged);
    assert!(error.to_string().contains("concatenated"), "{error}");
}

//! Tests for the file format of Raft snapshots.

use super::*;
use crate::raft::types::log_id;

#[test]
fn snapshots_bytes_of_version_1_are_frozen() {
    let meta = SnapshotMeta { last_log_id: Some(log_id(2, 1, 300)), ..SnapshotMeta::default() };
    assert_eq!(
        hex::encode(header(&meta, FleetId::from_bytes([7; 16]))),
        "5352534e41505348010000000e00000007070707070707070707070707070707010a070802100118ac02120212004f52da99"
    );
    assert_eq!(
        hex::encode(trailer(4096, SnapshotDigest([9; 32]))),
        "0010000000000000090909090909090909090909090909090909090909090909090909090909090900000000e69108475352534e4150454e"
    );
}

/// A file classified as damaged would be quarantined at startup.
#[test]
fn snapshots_with_newer_meta_version_are_not_damaged() {
    use crate::disk::{Disk, RealDisk};
    let fleet = FleetId::from_bytes([7; 16]);
    let mut bytes = header(&SnapshotMeta::default(), fleet);
    bytes.truncate(bytes.len() - CHECKSUM_BYTES);
    bytes[HEADER_FIXED_BYTES] += 1;
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes.extend(trailer(0, SnapshotDigest(Sha256::digest([]))));
    let directory = tempfile::tempdir().unwrap();
    let path = &directory.path().join("snapshot");
    let file = RealDisk.create(path).unwrap();
    file.write_at(0, &bytes).unwrap();
    let error = verify(&*file, path, fleet).err().unwrap();
    assert!(matches!(error, SnapshotError::UnsupportedVersion { found: 2, .. }), "{error}");
}

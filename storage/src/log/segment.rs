//! Segment files of the write-ahead log: naming, headers, preallocation and reading records.
//!
//! A header is synced before its file gets its final name, so an invalid header always indicates
//! damage.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto_types::{FleetId, NodeId};

use super::frame::{self, RECORD_HEADER_BYTES};
use super::{LOG_VERSION, LogError};
use crate::disk::{self, Disk, DiskFile};
use crate::identity::DataDirIdentity;

/// Size of the segment header, and the offset of the first frame.
pub(super) const HEADER_BYTES: u64 = 64;
const MAGIC: [u8; 8] = *b"SRWALSEG";
const SUFFIX: &str = ".wal";

/// The on-disk location of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordLocation {
    /// The segment number.
    pub(crate) segment: u64,
    /// Offset of the record's header.
    pub(crate) offset: u64,
    /// Length of the payload.
    pub(crate) payload_bytes: u32,
}

/// Returns a segment's path.
pub(super) fn path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("{segment:016x}{SUFFIX}"))
}

/// Parses the segment number from a file name.
pub(super) fn number(name: &std::ffi::OsStr) -> Option<u64> {
    let digits = name.to_str()?.strip_suffix(SUFFIX)?;
    if digits.len() != 16 || digits.bytes().any(|b| b.is_ascii_uppercase()) {
        return None;
    }
    u64::from_str_radix(digits, 16).ok()
}

// Layout: `magic[8] version:u8 0[7] fleet[16] node:u64 segment:u64 0[12] crc32c:u32`
pub(super) fn header(segment: u64, owner: DataDirIdentity) -> [u8; HEADER_BYTES as usize] {
    let mut bytes = [0; HEADER_BYTES as usize];
    bytes[..8].copy_from_slice(&MAGIC);
    bytes[8] = LOG_VERSION;
    bytes[16..32].copy_from_slice(owner.fleet.as_bytes());
    bytes[32..40].copy_from_slice(&owner.node.get().to_le_bytes());
    bytes[40..48].copy_from_slice(&segment.to_le_bytes());
    let checksum = crc32c::crc32c(&bytes[..60]);
    bytes[60..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

pub(super) fn check_header(
    path: &Path,
    bytes: &[u8],
    segment: u64,
    owner: DataDirIdentity,
) -> Result<(), LogError> {
    let damaged = |what| LogError::Damaged { path: path.to_owned(), offset: 0, what };
    let bytes: &[u8; HEADER_BYTES as usize] = bytes
        .get(..HEADER_BYTES as usize)
        .and_then(|b| b.try_into().ok())
        .ok_or_else(|| damaged("the header is truncated"))?;
    if bytes[..8] != MAGIC {
        return Err(damaged("the header has the wrong magic bytes"));
    }
    let word = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
    let checksum = u32::from_le_bytes(bytes[60..].try_into().expect("four bytes"));
    if checksum != crc32c::crc32c(&bytes[..60]) {
        return Err(damaged("the header's checksum does not match"));
    }
    if bytes[8] != LOG_VERSION {
        return Err(LogError::UnsupportedVersion { path: path.to_owned(), found: bytes[8] });
    }
    let fleet = FleetId::from_slice(&bytes[16..32]).expect("sixteen bytes");
    let node = NodeId::new(word(32));
    if (DataDirIdentity { fleet, node }) != owner {
        return Err(LogError::WrongIdentity {
            path: path.to_owned(),
            found_fleet: fleet,
            found_node: node,
        });
    }
    if word(40) != segment {
        return Err(damaged("the header belongs to another segment"));
    }
    Ok(())
}

/// Creates a segment without preallocation. Its directory entry is durable only after `dir` is
/// synced.
pub(super) fn create(
    disk: &dyn Disk,
    dir: &Path,
    segment: u64,
    owner: DataDirIdentity,
) -> Result<Arc<dyn DiskFile>, LogError> {
    let temporary = disk::temporary_name(&path(dir, segment));
    disk::remove_if_exists(disk, &temporary).map_err(LogError::io("remove", &temporary))?;
    let file = disk.create(&temporary).map_err(LogError::io("create", &temporary))?;
    publish(disk, dir, segment, owner, &temporary, Arc::from(file))
}

/// Creates a segment from the file that [`prepare_next`] preallocated. Its directory entry is
/// durable only after `dir` is synced.
pub(super) fn adopt(
    disk: &dyn Disk,
    dir: &Path,
    segment: u64,
    owner: DataDirIdentity,
) -> Result<Arc<dyn DiskFile>, LogError> {
    let prepared = next_path(dir);
    let temporary = disk::temporary_name(&path(dir, segment));
    disk.rename(&prepared, &temporary).map_err(LogError::io("rename", &prepared))?;
    let file = disk.open(&temporary).map_err(LogError::io("open", &temporary))?;
    publish(disk, dir, segment, owner, &temporary, Arc::from(file))
}

// Sync the header before the rename, so that a missing header always indicates damage.
fn publish(
    disk: &dyn Disk,
    dir: &Path,
    segment: u64,
    owner: DataDirIdentity,
    temporary: &Path,
    file: Arc<dyn DiskFile>,
) -> Result<Arc<dyn DiskFile>, LogError> {
    file.write_at(0, &header(segment, owner)).map_err(LogError::io("write", temporary))?;
    file.sync_all().map_err(LogError::io("sync", temporary))?;
    disk.rename(temporary, &path(dir, segment)).map_err(LogError::io("rename", temporary))?;
    Ok(file)
}

/// Preallocates the zero-filled file that [`adopt`] turns into a segment. If that fails, the file
/// is removed to leave the space for appends.
pub(super) fn prepare_next(disk: &dyn Disk, dir: &Path, bytes: u64) -> Result<(), LogError> {
    let path = next_path(dir);
    let result = fill_with_zeros(disk, &path, bytes);
    if result.is_err() {
        disk::remove_if_exists(disk, &path).map_err(LogError::io("remove", &path))?;
    }
    result
}

fn fill_with_zeros(disk: &dyn Disk, path: &Path, bytes: u64) -> Result<(), LogError> {
    disk::remove_if_exists(disk, path).map_err(LogError::io("remove", path))?;
    let file = disk.create(path).map_err(LogError::io("create", path))?;
    // Write zeros instead of only allocating. The first write to an unwritten extent changes
    // metadata, which would turn every fdatasync of an append into a journal commit.
    disk::write_zeros(&*file, 0, bytes).map_err(LogError::io("write", path))?;
    // Sync now rather than with the header, so that the writer does not have to wait for these
    // bytes.
    file.sync_all().map_err(LogError::io("sync", path))
}

/// Pads a short segment with zeros, so that later frames cannot run out of space. If the disk is
/// full, the segment keeps its length. The padding is synced with the next frame.
pub(super) fn extend(file: &dyn DiskFile, path: &Path, bytes: u64) -> Result<(), LogError> {
    let length = file.len().map_err(LogError::io("measure", path))?;
    if length >= bytes {
        return Ok(());
    }
    if let Err(error) = disk::write_zeros(file, length, bytes) {
        if !disk::is_no_space(&error) {
            return Err(LogError::io("write", path)(error));
        }
        file.truncate(length).map_err(LogError::io("truncate", path))?;
    }
    Ok(())
}

/// Returns `true` if the file from [`prepare_next`] exists at its full length. It contains only
/// zeros, whether or not its sync succeeded.
pub(super) fn is_prepared(disk: &dyn Disk, dir: &Path, bytes: u64) -> Result<bool, LogError> {
    let path = next_path(dir);
    match disk.open(&path) {
        Ok(file) => Ok(file.len().map_err(LogError::io("measure", &path))? == bytes),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(source) => Err(LogError::Io { action: "open", path, source }),
    }
}

/// Returns the path of the file that [`prepare_next`] creates.
pub(super) fn next_path(dir: &Path) -> PathBuf {
    disk::temporary_name(&dir.join("NEXT"))
}

/// Reads a record's payload and verifies its checksum.
pub(super) fn read_payload(
    file: &dyn DiskFile,
    dir: &Path,
    location: RecordLocation,
) -> Result<Vec<u8>, LogError> {
    let path = path(dir, location.segment);
    let mut bytes = vec![0; RECORD_HEADER_BYTES + location.payload_bytes as usize];
    disk::read_exact_at(file, location.offset, &mut bytes).map_err(LogError::io("read", &path))?;
    match frame::parse_record(&bytes) {
        Some((record, _)) => Ok(record.payload.to_vec()),
        None => Err(LogError::Damaged {
            path,
            offset: location.offset,
            what: "a record's checksum does not match",
        }),
    }
}

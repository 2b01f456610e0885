//! The `MARKER` file, which records how far the log is known to be durable.
//!
//! It has two checksummed slots in separate disk blocks. They are written alternately, so that a
//! torn write leaves one intact. While the log is busy, its frames carry the same information with
//! a delay of one batch. The marker closes that gap when the log is idle.

use std::path::{Path, PathBuf};

use super::segment::HEADER_BYTES;
use super::{LOG_VERSION, LogError, WalPosition};
use crate::disk::{self, Disk, DiskFile};

const MAGIC: [u8; 8] = *b"SRWALMRK";
const SLOT_BYTES: usize = 64;
/// Distance between the slots. It puts them in separate blocks, so that a torn write cannot damage
/// both.
const SLOT_DISTANCE: u64 = 4096;

/// The contents of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WalMarkerSlot {
    /// The oldest segment that must exist. Older ones are leftovers.
    pub(super) first_segment: u64,
    /// Everything before this position is on stable storage.
    pub(super) durable: WalPosition,
}

/// The open marker file.
#[derive(Debug)]
pub(super) struct WalMarker {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    /// Sequence number of the last slot write. Its parity selects the slot.
    counter: u64,
    mark: WalMarkerSlot,
}

pub(super) fn path(dir: &Path) -> PathBuf {
    dir.join("MARKER")
}

/// Creates the marker for a new log. Its directory entry is durable only after `dir` is synced.
pub(super) fn create(disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
    let path = path(dir);
    let mark = WalMarkerSlot {
        first_segment: 1,
        durable: WalPosition { segment: 1, offset: HEADER_BYTES },
    };
    let file = disk.create(&path).map_err(LogError::io("create", &path))?;
    let mut content = vec![0; SLOT_DISTANCE as usize * 2];
    for counter in [0, 1] {
        let at = (counter % 2 * SLOT_DISTANCE) as usize;
        content[at..at + SLOT_BYTES].copy_from_slice(&encode(counter, mark));
    }
    file.write_at(0, &content).map_err(LogError::io("write", &path))?;
    file.sync_all().map_err(LogError::io("sync", &path))
}

impl WalMarker {
    /// Opens the marker and loads the newest valid slot.
    pub(super) fn open(disk: &dyn Disk, dir: &Path) -> Result<Self, LogError> {
        let path = path(dir);
        let file = match disk.open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(LogError::Missing { path });
            }
            Err(source) => return Err(LogError::Io { action: "open", path, source }),
        };
        let mut newest: Option<(u64, WalMarkerSlot)> = None;
        for slot in [0, SLOT_DISTANCE] {
            let mut bytes = [0; SLOT_BYTES];
            match disk::read_exact_at(&*file, slot, &mut bytes) {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => continue,
                Err(source) => return Err(LogError::Io { action: "read", path, source }),
            }
            if let Some(found) = decode(&path, &bytes)?
                && newest.is_none_or(|(counter, _)| counter < found.0)
            {
                newest = Some(found);
            }
        }
        match newest {
            Some((counter, mark)) => Ok(Self { file, path, counter, mark }),
            None => Err(LogError::Damaged { path, offset: 0, what: "both slots are damaged" }),
        }
    }

    /// Returns the current contents.
    pub(super) const fn mark(&self) -> WalMarkerSlot {
        self.mark
    }

    /// Writes and syncs the older slot.
    pub(super) fn write(&mut self, mark: WalMarkerSlot) -> Result<(), LogError> {
        let counter = self.counter + 1;
        self.put(counter, mark)?;
        self.counter = counter;
        self.mark = mark;
        Ok(())
    }

    /// Like [`WalMarker::write`], for the first write after opening.
    ///
    /// The slot that was read may exist only in the page cache if its sync failed. It is rewritten
    /// first, because the other slot is about to be overwritten and may be the only one on disk.
    pub(super) fn renew(&mut self, mark: WalMarkerSlot) -> Result<(), LogError> {
        self.put(self.counter, self.mark)?;
        self.write(mark)
    }

    fn put(&self, counter: u64, mark: WalMarkerSlot) -> Result<(), LogError> {
        let at = counter % 2 * SLOT_DISTANCE;
        self.file
            .write_at(at, &encode(counter, mark))
            .map_err(LogError::io("write", &self.path))?;
        self.file.sync_data().map_err(LogError::io("sync", &self.path))
    }
}

// Layout: `magic[8] version:u8 0[7] counter:u64 first_segment:u64`
// `durable_segment:u64 durable_offset:u64 0[12] crc32c:u32`
fn encode(counter: u64, mark: WalMarkerSlot) -> [u8; SLOT_BYTES] {
    let mut bytes = [0; SLOT_BYTES];
    bytes[..8].copy_from_slice(&MAGIC);
    bytes[8] = LOG_VERSION;
    let numbers = [counter, mark.first_segment, mark.durable.segment, mark.durable.offset];
    for (i, number) in numbers.into_iter().enumerate() {
        bytes[16 + i * 8..24 + i * 8].copy_from_slice(&number.to_le_bytes());
    }
    let checksum = crc32c::crc32c(&bytes[..60]);
    bytes[60..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

fn decode(path: &Path, bytes: &[u8; SLOT_BYTES]) -> Result<Option<(u64, WalMarkerSlot)>, LogError> {
    let checksum = u32::from_le_bytes(bytes[60..].try_into().expect("four bytes"));
    if bytes[..8] != MAGIC || checksum != crc32c::crc32c(&bytes[..60]) {
        return Ok(None);
    }
    if bytes[8] != LOG_VERSION {
        return Err(LogError::UnsupportedVersion { path: path.to_owned(), found: bytes[8] });
    }
    let number =
        |i: usize| u64::from_le_bytes(bytes[16 + i * 8..24 + i * 8].try_into().expect("8 bytes"));
    Ok(Some((
        number(0),
        WalMarkerSlot {
            first_segment: number(1),
            durable: WalPosition { segment: number(2), offset: number(3) },
        },
    )))
}

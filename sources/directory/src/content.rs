//! Reads a file in pieces of up to 1 MiB, represents runs of zeros as holes, and detects changes
//! during the read.

use std::fs::File;
use std::io::{ErrorKind, Read};

use backup::source::{EntryMetadata, EntryReader, PIECE_BYTES, PieceData, ReadError};
use proto_types::LogTime;
use rustix::fs::SeekFrom;
use zeroize::Zeroizing;

use super::issues::ATTRIBUTES_UNREADABLE;
use super::{FileStat, attributes_of, is_settled, stat};

/// A reader for one regular file.
pub(super) struct FileReader {
    file: File,
    before: FileStat,
    /// The time at which the source was listed.
    listed: LogTime,
    offset: u64,
    /// For a sparse file, the most recently found offset at which data starts.
    next_data: Option<u64>,
    sparse: bool,
    grown: bool,
}

impl FileReader {
    /// Creates a reader from an open file and its `fstat` result.
    pub(super) fn new(file: File, raw: &rustix::fs::Stat, listed: LogTime) -> Self {
        let before = stat(raw);
        // A file whose allocated blocks are smaller than its size has holes.
        let allocated = u64::try_from(raw.st_blocks).unwrap_or(0).saturating_mul(512);
        let sparse = allocated < before.size && crate::platform::reports_holes();
        Self { file, before, listed, offset: 0, next_data: None, sparse, grown: false }
    }

    /// Returns whether the size, `mtime` and `ctime` are unchanged since the file was opened.
    fn is_unchanged(&self) -> Result<bool, ReadError> {
        let after = stat(&rustix::fs::fstat(&self.file)?);
        let before = &self.before;
        Ok(!self.grown
            && after.size == before.size
            && after.modified == before.modified
            && after.changed == before.changed)
    }

    /// Returns whether the next `want` bytes are all within a hole.
    fn is_hole(&mut self, want: u64) -> Result<bool, ReadError> {
        let end = self.offset + want;
        if self.next_data.is_none_or(|data| data < self.offset) {
            let found = rustix::fs::seek(&self.file, SeekFrom::Data(self.offset));
            self.next_data = match found {
                Ok(data) => Some(data),
                // There is no more data before the end of the file.
                Err(rustix::io::Errno::NXIO) => Some(u64::MAX),
                // The file system does not support `SEEK_DATA`, so treat everything as data.
                Err(_) => {
                    self.sparse = false;
                    Some(self.offset)
                }
            };
        }
        Ok(self.next_data.is_some_and(|data| data >= end))
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<usize, ReadError> {
        if self.sparse {
            // `SEEK_DATA` moved the file position.
            rustix::fs::seek(&self.file, SeekFrom::Start(self.offset))?;
        }
        let mut have = 0;
        while have < bytes.len() {
            match self.file.read(&mut bytes[have..]) {
                Ok(0) => {
                    self.grown = true;
                    break;
                }
                Ok(len) => have += len,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(ReadError::Unreadable(error.kind())),
            }
        }
        Ok(have)
    }
}

impl EntryReader for FileReader {
    fn next_piece(&mut self) -> Result<Option<PieceData>, ReadError> {
        let left = self.before.size.saturating_sub(self.offset);
        if left == 0 {
            return Ok(None);
        }
        let want = left.min(PIECE_BYTES);
        if self.sparse && self.is_hole(want)? {
            self.offset += want;
            return Ok(Some(PieceData::Hole(want)));
        }
        let want = usize::try_from(want).map_err(|_| ReadError::Unreadable(ErrorKind::Other))?;
        let mut bytes = Zeroizing::new(vec![0; want]);
        let have = self.fill(&mut bytes)?;
        if have == 0 {
            // The file was truncated, which is detected after the read.
            self.offset = self.before.size;
            return Ok(None);
        }
        bytes.truncate(have);
        self.offset += have as u64;
        if have as u64 == PIECE_BYTES && is_zero(&bytes) {
            return Ok(Some(PieceData::Hole(PIECE_BYTES)));
        }
        Ok(Some(PieceData::Bytes(bytes)))
    }

    fn finish(&mut self) -> Result<EntryMetadata, ReadError> {
        let xattrs = attributes_of(&self.file);
        let (stat, stands) = (&self.before, self.is_unchanged()?);
        let is_settled = stands && is_settled(stat.changed, self.listed);
        Ok(EntryMetadata {
            attributes: stat.attributes(),
            version: is_settled.then(|| stat.version()),
            link_target: Vec::new(),
            hard_link: stat.hard_link(),
            issue: xattrs.is_err().then_some(ATTRIBUTES_UNREADABLE),
            xattrs: xattrs.unwrap_or_default(),
            field_managers: Vec::new(),
            has_changed: !stands,
        })
    }
}

fn is_zero(bytes: &[u8]) -> bool {
    // Checking the first byte rejects most pieces. The rest are compared in large chunks.
    bytes.first() == Some(&0) && bytes.chunks(4096).all(|chunk| chunk.iter().all(|b| *b == 0))
}

#[cfg(test)]
mod tests {
    use std::io::{Seek, SeekFrom, Write};

    use super::*;

    fn open(file: File) -> FileReader {
        let raw = rustix::fs::fstat(&file).unwrap();
        FileReader::new(file, &raw, LogTime::ZERO)
    }

    fn read(file: File) -> (Vec<(bool, u64)>, bool) {
        let mut content = open(file);
        let mut pieces = Vec::new();
        while let Some(piece) = content.next_piece().unwrap() {
            pieces.push(match piece {
                PieceData::Bytes(bytes) => (true, bytes.len() as u64),
                PieceData::Hole(len) => (false, len),
            });
        }
        let still = !content.finish().unwrap().has_changed;
        (pieces, still)
    }

    #[test]
    fn content_cuts_at_one_mebibyte_and_finds_holes() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("f");
        const M: u64 = PIECE_BYTES;
        let open = || File::open(&path).unwrap();

        std::fs::write(&path, "").unwrap();
        assert_eq!(read(open()), (vec![], true));
        std::fs::write(&path, vec![1; M as usize]).unwrap();
        assert_eq!(read(open()), (vec![(true, M)], true));
        std::fs::write(&path, vec![1; M as usize + 1]).unwrap();
        assert_eq!(read(open()), (vec![(true, M), (true, 1)], true));
        // Explicit zeros also become a hole, but only if they fill a whole piece.
        std::fs::write(&path, vec![0; M as usize + 1]).unwrap();
        assert_eq!(read(open()), (vec![(false, M), (true, 1)], true));

        let mut sparse = File::create(&path).unwrap();
        sparse.seek(SeekFrom::Start(5 * M)).unwrap();
        sparse.write_all(b"data").unwrap();
        sparse.set_len(100 * M + 7).unwrap();
        drop(sparse);
        let (pieces, still) = read(open());
        assert!(still);
        assert_eq!(
            pieces[..6],
            [(false, M), (false, M), (false, M), (false, M), (false, M), (true, M)]
        );
        assert_eq!(pieces.len(), 101);
        assert_eq!(pieces[100], (false, 7));
        assert_eq!(pieces.iter().filter(|(data, _)| *data).count(), 1);
    }

    #[test]
    fn content_notices_a_file_that_changes() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("f");
        std::fs::write(&path, vec![1; 3 << 20]).unwrap();
        for change in ["grow", "cut", "touch"] {
            let mut content = open(File::open(&path).unwrap());
            content.next_piece().unwrap();
            let writer = File::options().write(true).open(&path).unwrap();
            match change {
                "grow" => writer.set_len(4 << 20).unwrap(),
                "cut" => writer.set_len(1 << 20).unwrap(),
                _ => writer.set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap(),
            }
            while content.next_piece().unwrap().is_some() {}
            assert!(content.finish().unwrap().has_changed, "{change}");
        }
    }
}

//! Content-defined chunking of a snapshot at record boundaries, so that a small change to the state
//! produces few new chunks.
//!
//! The concatenated chunks form a valid archive: the server's original tar in a gzip stream of
//! stored (uncompressed) blocks. Stored blocks do not depend on the preceding data.

use std::io::{BufReader, Read, Take};

use flate2::Crc;
use zeroize::Zeroizing;

use crate::archive::{Archive, BUFFER, TarReader};
use crate::records::{StateRecord, StateRecordReader};
use crate::{ArchiveError, fingerprint_parts};

/// Maximum size of a chunk.
pub const PIECE_BYTES_MAX: usize = 1 << 20;
/// Maximum tar bytes per chunk, excluding the deflate block headers.
const CONTENT_MAX: usize = PIECE_BYTES_MAX - 1024;
const STORED_MAX: usize = u16::MAX as usize;
/// Gzip header: deflate, no name, no timestamp, unknown OS (RFC 1952).
const GZIP_HEAD: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// An empty, final stored block (RFC 1951, 3.2.4).
const LAST_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];

type Source = TarReader<Box<dyn Read + Send>>;

enum ChunkerStage {
    State(Box<StateRecordReader<BufReader<Take<Source>>>>),
    /// Only the gzip trailer remains.
    End,
    Over,
}

/// Splits a snapshot into chunks.
pub struct SnapshotChunker {
    stage: ChunkerStage,
    /// Buffered tar data up to the next chunk boundary.
    ready: Zeroizing<Vec<u8>>,
    given: usize,
    mean: u64,
    sum: Crc,
}

/// Returns the target mean chunk size. A backup of a changed state lists every chunk and stores
/// every new one, and these sizes keep both costs low. A boundary for one size is also a boundary
/// for every smaller size.
const fn mean_chunk_size(state_bytes: u64) -> u64 {
    match state_bytes >> 20 {
        0..32 => 16 << 10,
        32..512 => 64 << 10,
        _ => 256 << 10,
    }
}

impl SnapshotChunker {
    pub(crate) fn new(from: Box<dyn Read + Send>, archive: &Archive) -> Result<Self, ArchiveError> {
        let mut tar = TarReader::of(from)?;
        let mut ready = Zeroizing::new(Vec::new());
        let head = tar.by_ref().take(archive.state_at).read_to_end(&mut ready);
        head.map_err(ArchiveError::at("before state.bin"))?;
        let state = BufReader::with_capacity(BUFFER, tar.take(archive.meta.size));
        let stage = ChunkerStage::State(Box::new(StateRecordReader::new(state)?));
        Ok(Self {
            stage,
            ready,
            given: 0,
            mean: mean_chunk_size(archive.meta.size),
            sum: Crc::new(),
        })
    }

    /// Returns the next chunk, or `None` at the end.
    pub fn next_chunk(&mut self) -> Result<Option<Zeroizing<Vec<u8>>>, ArchiveError> {
        let is_first = matches!(self.stage, ChunkerStage::State(_)) && self.given == 0;
        if self.given == self.ready.len() {
            self.fill_to_boundary()?;
        }
        let left = &self.ready[self.given..];
        let content = &left[..left.len().min(CONTENT_MAX)];
        self.given += content.len();
        let mut piece = Zeroizing::new(Vec::with_capacity(content.len() + 128));
        if is_first {
            piece.extend(GZIP_HEAD);
        }
        self.sum.update(content);
        for block in content.chunks(STORED_MAX) {
            let length = u16::try_from(block.len()).unwrap_or(u16::MAX);
            piece.push(0);
            piece.extend([length, !length].map(u16::to_le_bytes).as_flattened());
            piece.extend_from_slice(block);
        }
        if matches!(self.stage, ChunkerStage::End) && self.given == self.ready.len() {
            self.stage = ChunkerStage::Over;
            piece.extend(LAST_BLOCK);
            piece.extend([self.sum.sum(), self.sum.amount()].map(u32::to_le_bytes).as_flattened());
        }
        Ok((!piece.is_empty()).then_some(piece))
    }

    /// Buffers data up to the next chunk boundary.
    fn fill_to_boundary(&mut self) -> Result<(), ArchiveError> {
        self.ready.clear();
        self.given = 0;
        let ChunkerStage::State(records) = &mut self.stage else { return Ok(()) };
        while let Some(record) = records.next()? {
            self.ready.extend_from_slice(&records.raw);
            let name = match &record {
                StateRecord::Entry { key, .. } => key.as_bytes(),
                StateRecord::Key(key) => &key.name,
                StateRecord::Other(..) | StateRecord::Header => &records.raw,
            };
            // Hash the name, so that a new value does not move the boundary. Longer records are
            // more likely to end a chunk.
            let [a, b, c, d, ..] = fingerprint_parts(&[name]);
            let lot = (u64::from(u32::from_be_bytes([a, b, c, d])) * self.mean) >> 32;
            if lot < records.raw.len() as u64 || self.ready.len() >= 4 * CONTENT_MAX {
                return Ok(());
            }
        }
        if self.ready.is_empty()
            && let ChunkerStage::State(records) =
                std::mem::replace(&mut self.stage, ChunkerStage::End)
        {
            let mut tar = records.into_inner().into_inner().into_inner();
            tar.read_to_end(&mut self.ready).map_err(ArchiveError::at("after state.bin"))?;
        }
        Ok(())
    }
}

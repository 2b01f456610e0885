//! Splits content into pieces, by fixed size or by content-defined chunking (FastCDC). Identical
//! pieces are encrypted and uploaded only once, so the boundaries determine how well data
//! deduplicates.

use std::io::{ErrorKind, Read};

use fastcdc::v2020::FastCDC;
use zeroize::Zeroizing;

use super::{EntryMetadata, EntryReader, ReadError};

/// Maximum size of a piece. Files are split at multiples of this size.
pub const PIECE_BYTES: u64 = 1 << 20;
const PIECE: usize = 1 << 20;
/// Average piece size for content-defined chunking.
const AVERAGE_PIECE_BYTES: usize = 1 << 18;
const MIN_PIECE_BYTES: usize = 1 << 16;

/// One piece of an entry's content.
pub enum PieceData {
    /// At most [`PIECE_BYTES`] bytes of data. Zeroized on drop because they may be secret.
    Bytes(Zeroizing<Vec<u8>>),
    /// A run of zeros with this length.
    Hole(u64),
}

/// Chooses piece boundaries. Receives the next [`PIECE_BYTES`] bytes, or the rest of the stream,
/// and returns the length of the next piece. A source can use it to split at record boundaries.
pub type PieceSplitter = Box<dyn FnMut(&[u8]) -> usize + Send>;

/// Splits into fixed-size pieces, which suits data that is modified in place.
pub fn fixed_size() -> PieceSplitter {
    Box::new(<[u8]>::len)
}

/// Splits at content-defined boundaries. An insertion or deletion changes only the pieces that
/// contain it.
pub fn by_content() -> PieceSplitter {
    Box::new(|bytes| {
        let cut = FastCDC::new(bytes, MIN_PIECE_BYTES, AVERAGE_PIECE_BYTES, PIECE).next();
        cut.map_or(bytes.len(), |piece| piece.length)
    })
}

/// Splits a reader into pieces.
pub struct PieceReader<R> {
    from: R,
    cut: PieceSplitter,
    /// Buffered bytes that are not part of a piece yet.
    rest: Zeroizing<Vec<u8>>,
    is_over: bool,
    bytes: u64,
}

impl<R: Read> PieceReader<R> {
    /// Creates a splitter that reads from `from`.
    pub fn new(from: R, cut: PieceSplitter) -> Self {
        Self { from, cut, rest: Zeroizing::default(), is_over: false, bytes: 0 }
    }

    /// Returns the next piece, or `None` at the end of the stream.
    pub fn piece(&mut self) -> std::io::Result<Option<PieceData>> {
        self.fill()?;
        if self.rest.is_empty() {
            return Ok(None);
        }
        let length = (self.cut)(&self.rest).clamp(1, self.rest.len());
        let piece = if length == self.rest.len() {
            std::mem::take(&mut self.rest)
        } else {
            let piece = Zeroizing::new(self.rest[..length].to_vec());
            self.rest.drain(..length);
            piece
        };
        self.bytes += length as u64;
        Ok(Some(PieceData::Bytes(piece)))
    }

    /// Returns the total size of the pieces returned so far.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the underlying reader.
    pub fn into_inner(self) -> R {
        self.from
    }

    fn fill(&mut self) -> std::io::Result<()> {
        let mut have = self.rest.len();
        // Never grow the buffer beyond this: a reallocation would leave a copy that is not
        // zeroized.
        self.rest.reserve_exact(PIECE - have);
        self.rest.resize(PIECE, 0);
        while have < PIECE && !self.is_over {
            match self.from.read(&mut self.rest[have..]) {
                Ok(0) => self.is_over = true,
                Ok(read) => have += read,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.rest.truncate(have);
        Ok(())
    }
}

/// Reads content that is already in memory.
pub struct InMemoryContent {
    bytes: Zeroizing<Vec<u8>>,
    offset: usize,
    end: EntryMetadata,
}

impl InMemoryContent {
    pub const fn new(bytes: Zeroizing<Vec<u8>>, end: EntryMetadata) -> Self {
        Self { bytes, offset: 0, end }
    }
}

impl EntryReader for InMemoryContent {
    fn next_piece(&mut self) -> Result<Option<PieceData>, ReadError> {
        let left = self.bytes.get(self.offset..).unwrap_or_default();
        // Most content fits in one piece and needs no copy.
        let piece = if self.offset == 0 && left.len() <= PIECE {
            std::mem::take(&mut self.bytes)
        } else {
            Zeroizing::new(left[..left.len().min(PIECE)].to_vec())
        };
        self.offset += piece.len();
        Ok((!piece.is_empty()).then_some(PieceData::Bytes(piece)))
    }

    fn finish(&mut self) -> Result<EntryMetadata, ReadError> {
        Ok(self.end.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn pieces(bytes: &[u8], cut: PieceSplitter) -> Vec<Vec<u8>> {
        let mut pieces = PieceReader::new(bytes, cut);
        let mut found = Vec::new();
        while let Some(PieceData::Bytes(piece)) = pieces.piece().unwrap() {
            found.push(piece.to_vec());
        }
        assert_eq!(pieces.bytes(), bytes.len() as u64);
        found
    }

    /// Generates text without repetitions.
    fn dump(lines: u64) -> Vec<u8> {
        let line = |n: u64| format!("INSERT {n} {:x};\n", n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        (0..lines).flat_map(|n| line(n).into_bytes()).collect()
    }

    #[test]
    fn pieces_concatenate_to_the_input() {
        for bytes in [0, 1, PIECE - 1, PIECE, PIECE + 1, 3 * PIECE + 5] {
            let dump = &dump(200_000)[..bytes];
            let even = pieces(dump, fixed_size());
            assert_eq!(even.concat(), dump);
            assert!(even.iter().rev().skip(1).all(|piece| piece.len() == PIECE), "{bytes}");
            assert_eq!(pieces(dump, by_content()).concat(), dump);
            let held = InMemoryContent::new(Zeroizing::new(dump.to_vec()), EntryMetadata::of(None));
            assert_eq!(read(held).concat(), dump);
        }
    }

    #[test]
    fn pieces_advance_when_the_splitter_returns_zero() {
        assert_eq!(pieces(b"abc", Box::new(|_| 0)), [b"a", b"b", b"c"]);
    }

    fn read(mut reading: InMemoryContent) -> Vec<Vec<u8>> {
        let next = || match reading.next_piece().unwrap() {
            Some(PieceData::Bytes(piece)) => Some(piece.to_vec()),
            Some(PieceData::Hole(_)) | None => None,
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn pieces_after_an_inserted_line_are_unchanged() {
        let before = dump(200_000);
        let after = [b"INSERT one more;\n", &before[..]].concat();
        let known: HashSet<Vec<u8>> = pieces(&before, by_content()).into_iter().collect();
        let found = pieces(&after, by_content());
        let new = found.iter().filter(|piece| !known.contains(*piece)).count();
        assert!(found.len() > 10 && new <= 2, "{new} of {}", found.len());
        let even: HashSet<Vec<u8>> = pieces(&before, fixed_size()).into_iter().collect();
        assert!(pieces(&after, fixed_size()).iter().all(|piece| !even.contains(piece)));
    }
}

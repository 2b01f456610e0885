//! XOR parity data for snapshot files. It corrects damage in one place, such as a flipped bit, a
//! lost sector or up to a few percent of a large file.
//!
//! The file is divided into blocks of 16 KiB, each with a checksum. Block `n` belongs to stripe
//! `n % stripes`, and a stripe is the XOR of its blocks. The checksums and stripes are stored in a
//! skippable zstd frame after the data that they cover:
//!
//! ```text
//! magic u32 = 0x184d2a57   length u32   signature[16]   covered u64   stripes u32
//! CRC32C of each block u32*   CRC32C of all from the signature on u32
//! the stripes, each as long as a block   CRC32C of all from the signature on u32
//! ```

use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};

use crc32c::{crc32c, crc32c_append};

const BLOCK: usize = 16 << 10;
/// Maximum number of stripes. They take 16 MiB of memory while a file is written.
const STRIPES_MAX: usize = 1024;
/// Target number of blocks per stripe, until the maximum number of stripes is reached.
const BLOCKS_PER_STRIPE: usize = 32;
pub(crate) const MAGIC: u32 = 0x184d_2a57;
const SIGNATURE: &[u8; 16] = b"strongroom spare";
/// Size of the frame's magic number and length fields.
const FRAME_HEAD: u64 = 8;
const HEAD: usize = SIGNATURE.len() + 8 + 4;

/// A writer that passes data through and computes its parity.
pub(crate) struct ParityWriter<W> {
    out: W,
    covered: u64,
    sums: Vec<u32>,
    /// Running checksum of the current, incomplete block.
    sum: u32,
    stripes: Vec<Vec<u8>>,
    is_closed: bool,
}

impl<W: Write> ParityWriter<W> {
    pub(crate) const fn new(out: W) -> Self {
        Self { out, covered: 0, sums: Vec::new(), sum: 0, stripes: Vec::new(), is_closed: false }
    }

    fn update_parity(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let within = usize::try_from(self.covered % BLOCK as u64).unwrap_or(0);
            let (part, rest) = bytes.split_at(bytes.len().min(BLOCK - within));
            let stripe = self.sums.len() % STRIPES_MAX;
            if stripe == self.stripes.len() {
                self.stripes.push(vec![0; BLOCK]);
            }
            xor(&mut self.stripes[stripe][within..], part);
            self.sum = crc32c_append(self.sum, part);
            self.covered += part.len() as u64;
            if within + part.len() == BLOCK {
                self.sums.push(std::mem::take(&mut self.sum));
            }
            bytes = rest;
        }
    }

    /// Writes the parity frame. Data written afterwards is not covered.
    pub(crate) fn close(&mut self) -> io::Result<()> {
        if std::mem::replace(&mut self.is_closed, true) || self.covered == 0 {
            return Ok(());
        }
        if !self.covered.is_multiple_of(BLOCK as u64) {
            self.sums.push(self.sum);
        }
        let wanted = self.sums.len().div_ceil(BLOCKS_PER_STRIPE).next_power_of_two();
        let stripes = wanted.min(STRIPES_MAX);
        // Fold the stripes. Both counts are powers of two, so a block's index modulo the larger
        // count determines its index modulo the smaller.
        for at in (stripes..self.stripes.len()).rev() {
            let more = self.stripes.pop().unwrap_or_default();
            xor(&mut self.stripes[at % stripes], &more);
        }
        let mut table = Vec::with_capacity(HEAD + 4 * self.sums.len() + 4);
        table.extend_from_slice(SIGNATURE);
        table.extend_from_slice(&self.covered.to_le_bytes());
        table.extend_from_slice(&u32::try_from(self.stripes.len()).unwrap_or(0).to_le_bytes());
        table.extend(self.sums.iter().flat_map(|sum| sum.to_le_bytes()));
        table.extend_from_slice(&crc32c(&table).to_le_bytes());
        let width = stripe_bytes(self.covered);
        let length = table.len() + self.stripes.len() * width + 4;
        // For a file of many terabytes, the table alone would exceed the maximum frame length. Such
        // a file gets no parity data.
        let Ok(length) = u32::try_from(length) else { return Ok(()) };
        self.out.write_all(&MAGIC.to_le_bytes())?;
        self.out.write_all(&length.to_le_bytes())?;
        self.out.write_all(&table)?;
        let mut sum = crc32c(&table);
        for stripe in std::mem::take(&mut self.stripes) {
            sum = crc32c_append(sum, &stripe[..width]);
            self.out.write_all(&stripe[..width])?;
        }
        self.out.write_all(&sum.to_le_bytes())
    }

    pub(crate) fn into_inner(self) -> W {
        self.out
    }
}

impl<W: Write> Write for ParityWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.out.write(bytes)?;
        if !self.is_closed {
            self.update_parity(&bytes[..length]);
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn xor(into: &mut [u8], bytes: &[u8]) {
    into.iter_mut().zip(bytes).for_each(|(into, byte)| *into ^= byte);
}

/// Returns the length of a stripe, which is never longer than the covered data.
fn stripe_bytes(covered: u64) -> usize {
    usize::try_from(covered).map_or(BLOCK, |covered| covered.min(BLOCK))
}

/// A reader that corrects damaged blocks as far as the file's parity data allows.
pub(crate) struct ParityCorrectingReader<R> {
    inner: R,
    at: u64,
    blocks: BTreeMap<u64, Vec<u8>>,
}

/// The block checksums and stripe layout from the parity frame.
struct ParityTable {
    covered: u64,
    sums: Vec<u32>,
    stripes: u64,
    /// File offset of the first stripe.
    offset: u64,
}

impl ParityTable {
    fn length_of(&self, block: u64) -> usize {
        stripe_bytes(self.covered - block * BLOCK as u64)
    }
}

impl<R: Read + Seek> ParityCorrectingReader<R> {
    pub(crate) fn new(inner: R) -> Self {
        let mut repaired = Self { inner, at: 0, blocks: BTreeMap::new() };
        if let Some(table) = repaired.table() {
            repaired.blocks = repaired.correct(&table);
        }
        repaired
    }

    pub(crate) fn has_corrected(&self) -> bool {
        !self.blocks.is_empty()
    }

    /// Reads up to `length` bytes at `offset`, stopping at a read error.
    fn read_range(&mut self, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length);
        if self.inner.seek(SeekFrom::Start(offset)).is_ok() {
            // Unreadable bytes are left out, so the block counts as damaged.
            let _ = self.inner.by_ref().take(length as u64).read_to_end(&mut bytes);
        }
        bytes
    }

    fn table(&mut self) -> Option<ParityTable> {
        let end = self.inner.seek(SeekFrom::End(0)).ok()?;
        // Search backwards, because the table is near the end of the file.
        let mut from = end;
        while from > 0 {
            from = from.saturating_sub(BLOCK as u64);
            let piece = self.read_range(from, BLOCK + SIGNATURE.len() - 1);
            let found = piece.windows(SIGNATURE.len()).rposition(|bytes| bytes == SIGNATURE);
            if let Some(found) = found
                && let Some(table) = self.table_at(from + found as u64, end)
            {
                return Some(table);
            }
        }
        None
    }

    fn table_at(&mut self, offset: u64, end: u64) -> Option<ParityTable> {
        let head = self.read_range(offset, HEAD);
        let covered = u64::from_le_bytes(head.get(16..24)?.try_into().ok()?);
        let stripes = u32::from_le_bytes(head.get(24..28)?.try_into().ok()?);
        if covered.checked_add(FRAME_HEAD)? != offset || stripes == 0 || covered > end {
            return None;
        }
        let blocks = usize::try_from(covered.div_ceil(BLOCK as u64)).ok()?;
        let table = self.read_range(offset, HEAD + 4 * blocks + 4);
        let (content, sum) = table.split_last_chunk::<4>()?;
        if content.len() != HEAD + 4 * blocks || crc32c(content).to_le_bytes() != *sum {
            return None;
        }
        let (sums, _) = content[HEAD..].as_chunks::<4>();
        Some(ParityTable {
            covered,
            sums: sums.iter().map(|sum| u32::from_le_bytes(*sum)).collect(),
            stripes: u64::from(stripes),
            offset: offset + table.len() as u64,
        })
    }

    /// Reconstructs the damaged blocks. Only stripes with exactly one damaged block can be
    /// repaired.
    fn correct(&mut self, table: &ParityTable) -> BTreeMap<u64, Vec<u8>> {
        let mut wrong: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for (block, sum) in (0..).zip(&table.sums) {
            let length = table.length_of(block);
            let bytes = self.read_range(block * BLOCK as u64, length);
            if bytes.len() != length || crc32c(&bytes) != *sum {
                wrong.entry(block % table.stripes).or_default().push(block);
            }
        }
        let mut right = BTreeMap::new();
        for (stripe, blocks) in wrong {
            let [block] = blocks[..] else { continue };
            let width = stripe_bytes(table.covered);
            let mut bytes = self.read_range(table.offset + stripe * width as u64, width);
            let others = (stripe..table.sums.len() as u64).step_by(table.stripes as usize);
            for other in others.filter(|other| *other != block) {
                let other = self.read_range(other * BLOCK as u64, table.length_of(other));
                xor(&mut bytes, &other);
            }
            bytes.truncate(table.length_of(block));
            if crc32c(&bytes) == table.sums[block as usize] {
                right.insert(block, bytes);
            }
        }
        right
    }
}

impl<R: Read + Seek> Read for ParityCorrectingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (block, within) = (self.at / BLOCK as u64, (self.at % BLOCK as u64) as usize);
        let length = buffer.len().min(BLOCK - within);
        let corrected = self.blocks.get(&block).and_then(|bytes| bytes.get(within..));
        let length = match corrected.filter(|bytes| !bytes.is_empty()) {
            Some(bytes) => {
                let length = length.min(bytes.len());
                buffer[..length].copy_from_slice(&bytes[..length]);
                length
            }
            None => {
                self.inner.seek(SeekFrom::Start(self.at))?;
                self.inner.read(&mut buffer[..length])?
            }
        };
        self.at += length as u64;
        Ok(length)
    }
}

impl<R: Seek> Seek for ParityCorrectingReader<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.at = match to {
            SeekFrom::Start(at) => at,
            SeekFrom::Current(by) => self.at.saturating_add_signed(by),
            SeekFrom::End(_) => self.inner.seek(to)?,
        };
        Ok(self.at)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn file_with_parity(length: usize) -> (Vec<u8>, Vec<u8>) {
        let good: Vec<u8> =
            (0..length as u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        let mut guard = ParityWriter::new(Vec::new());
        for piece in good.chunks(10_007) {
            guard.write_all(piece).unwrap();
        }
        guard.close().unwrap();
        guard.write_all(b"not covered").unwrap();
        (good, guard.into_inner())
    }

    fn read(file: Vec<u8>) -> Vec<u8> {
        let mut bytes = Vec::new();
        ParityCorrectingReader::new(Cursor::new(file)).read_to_end(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn damage_in_one_place_is_corrected() {
        for length in [1, 700, BLOCK, BLOCK + 1, 70 * BLOCK + 5] {
            let (good, file) = file_with_parity(length);
            assert_eq!(read(file.clone()), file);
            for at in [0, length / 2, length - 1] {
                let mut bad = file.clone();
                bad[at] ^= 0xa5;
                assert!(read(bad) == file, "byte {at} of {length}");
            }
            assert_eq!(file[..length], good);
        }
        // A lost sector that spans two blocks in different stripes.
        let (_, file) = file_with_parity(70 * BLOCK + 5);
        let mut bad = file.clone();
        bad[3 * BLOCK - 2000..3 * BLOCK + 2000].fill(0);
        assert!(read(bad) == file);
    }

    #[test]
    fn what_parity_cannot_correct_is_left_unchanged() {
        let (_, file) = file_with_parity(8 * BLOCK);
        let mut bad = file.clone();
        (bad[5], bad[5 * BLOCK]) = (!file[5], !file[5 * BLOCK]);
        assert!(read(bad.clone()) == bad, "two blocks of one stripe");
        let mut bad = file.clone();
        let table = 8 * BLOCK + 30;
        (bad[5], bad[table]) = (!file[5], !file[table]);
        assert!(read(bad.clone()) == bad, "the spare bytes, too");
        assert!(read(file[..BLOCK].to_vec()) == file[..BLOCK]);
    }
}

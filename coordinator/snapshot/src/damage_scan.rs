//! Scans a damaged snapshot file for archive entries, resynchronizing at the next zstd frame after
//! each damaged region. The caller verifies the entries' contents.

use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};

/// The magic number at the start of a zstd frame.
const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Flag in the frame header descriptor, which follows the magic number: the frame ends with a
/// checksum.
const HAS_CHECKSUM: u8 = 4;
const CHECKSUM_BYTES: u64 = 4;
/// Maximum distance that the decoder reads past damage before it detects it, which is one block.
const LOOKAHEAD_BYTES: u64 = 256 << 10;
/// Number of bytes to skip after a disk read error.
const SECTOR_BYTES: u64 = 4096;
const BLOCK_BYTES: usize = 512;

/// Calls `each` for every entry that can be found, with its name, length and readable content. The
/// content may be shorter than the length.
pub(super) fn entries<E>(
    file: impl Read + Seek,
    mut each: impl FnMut(&str, u64, &mut dyn Read) -> Result<(), E>,
) -> Result<(), E> {
    let mut file = BufReader::with_capacity(1 << 20, file);
    // Assume a frame at offset 0, even if its magic number is damaged.
    let mut next = Some(0);
    while let Some(begin) = next {
        let mut descriptor = [0];
        if file.seek(SeekFrom::Start(begin + MAGIC.len() as u64)).is_err()
            || file.read_exact(&mut descriptor).is_err()
        {
            break;
        }
        let has_checksum = descriptor[0] & HAS_CHECKSUM != 0;
        // Clear the checksum flag. On a mismatch, the decoder would return an error instead of the
        // frame's last bytes.
        let [a, b, c, d] = MAGIC;
        let head = [a, b, c, d, descriptor[0] & !HAS_CHECKSUM];
        let Ok(plain) = zstd::Decoder::with_buffer(head.chain(&mut file)) else { break };
        let mut plain = LenientFrameReader { inner: plain.single_frame(), is_broken: false };
        entries_of_frame(&mut plain, &mut each)?;
        let is_broken = plain.is_broken;
        drop(plain);
        let here = file.stream_position().unwrap_or(begin);
        let from = match is_broken {
            true => here.saturating_sub(LOOKAHEAD_BYTES).max(begin + MAGIC.len() as u64),
            false => here + if has_checksum { CHECKSUM_BYTES } else { 0 },
        };
        next = next_frame(&mut file, from);
    }
    Ok(())
}

/// Returns the offset of the first frame at or after `at`, skipping unreadable sectors.
fn next_frame(file: &mut BufReader<impl Read + Seek>, mut at: u64) -> Option<u64> {
    file.seek(SeekFrom::Start(at)).ok()?;
    // Holds the tail of the previous buffer, because a magic number may span two buffers.
    let mut seen = Vec::new();
    loop {
        let piece = match file.fill_buf() {
            Ok([]) => return None,
            Ok(piece) => piece,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(_) => {
                at = (at / SECTOR_BYTES + 1) * SECTOR_BYTES;
                file.seek(SeekFrom::Start(at)).ok()?;
                seen.clear();
                continue;
            }
        };
        let length = piece.len();
        let before = seen.len();
        seen.extend_from_slice(piece);
        if let Some(found) = seen.windows(MAGIC.len()).position(|bytes| bytes == MAGIC) {
            return Some(at - before as u64 + found as u64);
        }
        seen.drain(..seen.len().saturating_sub(MAGIC.len() - 1));
        file.consume(length);
        at += length as u64;
    }
}

/// Reads the entries of one frame. Entries start on tar block boundaries, so after a damaged header
/// the following blocks are tried.
fn entries_of_frame<E>(
    plain: &mut LenientFrameReader<impl Read>,
    each: &mut impl FnMut(&str, u64, &mut dyn Read) -> Result<(), E>,
) -> Result<(), E> {
    let mut block = [0; BLOCK_BYTES];
    while plain.read_exact(&mut block).is_ok() {
        let Some((name, bytes)) = parse_header(&block) else { continue };
        let mut content = plain.take(bytes);
        each(&name, bytes, &mut content)?;
        let rest = content.limit() + bytes.next_multiple_of(BLOCK_BYTES as u64) - bytes;
        let _ = io::copy(&mut plain.take(rest), &mut io::sink());
    }
    Ok(())
}

/// Returns the entry's name and length if the block is an intact tar header for a regular file.
fn parse_header(block: &[u8; BLOCK_BYTES]) -> Option<(String, u64)> {
    let header = tar::Header::from_byte_slice(block);
    let mut summed = header.clone();
    summed.set_cksum();
    let is_whole = header.cksum().ok()? == summed.cksum().ok()?;
    let name = header.path().ok()?.to_str()?.to_owned();
    let is_file = header.entry_type() == tar::EntryType::Regular;
    Some((name, header.entry_size().ok()?)).filter(|_| is_whole && is_file)
}

/// A reader that reports end of file at the first error in a frame.
struct LenientFrameReader<R> {
    inner: R,
    is_broken: bool,
}

impl<R: Read> Read for LenientFrameReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.is_broken {
                return Ok(0);
            }
            match self.inner.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.is_broken = true,
                read => return read,
            }
        }
    }
}

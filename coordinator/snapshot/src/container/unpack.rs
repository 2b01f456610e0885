//! Decompresses a snapshot's sequence of zstd frames.
//!
//! The parity frame, which zstd would skip, is also verified, so that every byte of the file is
//! checked.

use std::io::{self, BufRead, Read};

use crc32c::crc32c_append;
use zstd::stream::raw::{Decoder, InBuffer, Operation, OutBuffer};

use super::parity;

/// A reader for the decompressed contents of all frames in a file.
pub(crate) struct ZstdFrameReader<R> {
    file: R,
    decoder: Decoder<'static>,
    /// The frame's magic number and how much of it the decoder has consumed, until it has consumed
    /// all of it.
    head: Option<([u8; 4], usize)>,
    is_in_frame: bool,
    /// Whether the decoder may hold output that did not fit in the last buffer.
    has_more: bool,
}

impl<R: BufRead> ZstdFrameReader<R> {
    pub(crate) fn new(file: R) -> io::Result<Self> {
        Ok(Self { file, decoder: Decoder::new()?, head: None, is_in_frame: false, has_more: false })
    }

    /// Starts the next frame. Returns `false` at the end of the file.
    fn next_frame(&mut self) -> io::Result<bool> {
        loop {
            if self.file.fill_buf()?.is_empty() {
                return Ok(false);
            }
            let mut magic = [0; 4];
            self.file.read_exact(&mut magic)?;
            if u32::from_le_bytes(magic) != parity::MAGIC {
                self.decoder.reinit()?;
                (self.head, self.is_in_frame) = (Some((magic, 0)), true);
                return Ok(true);
            }
            self.skip_parity_frame()?;
        }
    }

    /// Skips the parity frame and verifies its trailing checksum.
    fn skip_parity_frame(&mut self) -> io::Result<()> {
        let mut length = [0; 4];
        self.file.read_exact(&mut length)?;
        let damaged = || io::Error::other("the redundancy data is damaged");
        let mut left = u32::from_le_bytes(length).checked_sub(4).ok_or_else(damaged)? as usize;
        let mut found = 0;
        while left > 0 {
            let piece = self.file.fill_buf()?;
            if piece.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let length = piece.len().min(left);
            found = crc32c_append(found, &piece[..length]);
            self.file.consume(length);
            left -= length;
        }
        let mut sum = [0; 4];
        self.file.read_exact(&mut sum)?;
        if u32::from_le_bytes(sum) == found { Ok(()) } else { Err(damaged()) }
    }
}

impl<R: BufRead> Read for ZstdFrameReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        loop {
            if !self.is_in_frame && !self.next_frame()? {
                return Ok(0);
            }
            let mut out = OutBuffer::around(&mut *buffer);
            let left = match self.head {
                // Drain buffered output before blocking on input, because the sender may be waiting
                // for the result of that output.
                _ if std::mem::take(&mut self.has_more) => {
                    self.decoder.run(&mut InBuffer::around(&[]), &mut out)?
                }
                Some((magic, at)) => {
                    let mut input = InBuffer::around(&magic[at..]);
                    let left = self.decoder.run(&mut input, &mut out)?;
                    let at = at + input.pos();
                    self.head = (at < magic.len()).then_some((magic, at));
                    left
                }
                None => {
                    let piece = self.file.fill_buf()?;
                    let (is_end, mut input) = (piece.is_empty(), InBuffer::around(piece));
                    let left = self.decoder.run(&mut input, &mut out)?;
                    let taken = input.pos();
                    // At the end of the input, the decoder may still return buffered output.
                    if is_end && out.pos() == 0 && left != 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    self.file.consume(taken);
                    left
                }
            };
            self.is_in_frame = left != 0;
            let length = out.pos();
            self.has_more = self.is_in_frame && length == buffer.len();
            if length > 0 {
                return Ok(length);
            }
        }
    }
}

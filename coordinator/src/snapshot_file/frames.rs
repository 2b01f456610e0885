//! Compressed bytes in many frames, one after the other: damage in one leaves the others readable.

use std::io::{self, Write};

use super::guard::Guard;
use zstd::stream::raw::{CParameter, Encoder, Operation};
use zstd::stream::zio::Writer;

/// Bundles are sealed and do not compress, nor do the ids and hashes in a state. Level 1 takes nearly twice as
/// long, and a state of 100,000 points becomes 1 % smaller by it.
const LEVEL: i32 = -1;

/// Compresses into anything; every frame with a checksum.
pub(super) struct Frames<W: Write> {
    /// Taken only between two frames and at the end.
    out: Option<Writer<Guard<W>, Encoder<'static>>>,
    /// What the frame holds so far, not compressed.
    bytes: u64,
}

impl<W: Write> Frames<W> {
    pub(super) fn new(out: W) -> io::Result<Self> {
        let mut encoder = Encoder::new(LEVEL)?;
        encoder.set_parameter(CParameter::ChecksumFlag(true))?;
        Ok(Self { out: Some(Writer::new(Guard::new(out), encoder)), bytes: 0 })
    }

    /// How much the frame holds so far.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Ends the frame; what follows is in another.
    pub(super) fn next(&mut self) -> io::Result<()> {
        if self.bytes == 0 {
            return Ok(());
        }
        let (out, mut encoder) = self.end()?;
        encoder.reinit()?;
        self.out = Some(Writer::new(out, encoder));
        self.bytes = 0;
        Ok(())
    }

    /// Ends the frame, and writes the spare bytes that stand for all before.
    pub(super) fn guard(&mut self) -> io::Result<()> {
        self.next()?;
        self.out.as_mut().ok_or_else(gone)?.writer_mut().close()
    }

    /// Ends the last frame. Gives back what was written into.
    pub(super) fn finish(mut self) -> io::Result<W> {
        self.end().map(|(out, _)| out.into_inner())
    }

    fn end(&mut self) -> io::Result<(Guard<W>, Encoder<'static>)> {
        let mut writer = self.out.take().ok_or_else(gone)?;
        writer.finish()?;
        Ok(writer.into_inner())
    }
}

/// After an error nothing more is written.
fn gone() -> io::Error {
    io::Error::other("the writer stopped with an error")
}

impl<W: Write> Write for Frames<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.out.as_mut().ok_or_else(gone)?.write(bytes)?;
        self.bytes += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        let out = self.out.as_mut().ok_or_else(gone)?;
        // The encoder would begin a frame, only to have flushed it.
        if self.bytes == 0 { out.writer_mut().flush() } else { out.flush() }
    }
}

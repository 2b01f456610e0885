//! Writes zstd output as a sequence of independent frames, so that damage in one frame leaves the
//! others readable.

use std::io::{self, Write};

use super::parity::ParityWriter;
use zstd::stream::raw::{CParameter, Encoder, Operation};
use zstd::stream::zio::Writer;

/// The zstd compression level. Encrypted bundles do not compress, nor do the IDs and hashes in a
/// state. Level 1 takes nearly twice as long and makes a state with 100,000 backups only 1%
/// smaller.
const LEVEL: i32 = -1;

/// A zstd writer that produces multiple frames, each with a checksum.
pub(crate) struct ZstdFrameWriter<W: Write> {
    /// Taken out only between frames and at the end.
    out: Option<Writer<ParityWriter<W>, Encoder<'static>>>,
    /// Uncompressed size of the current frame.
    bytes: u64,
}

impl<W: Write> ZstdFrameWriter<W> {
    pub(crate) fn new(out: W) -> io::Result<Self> {
        let mut encoder = Encoder::new(LEVEL)?;
        encoder.set_parameter(CParameter::ChecksumFlag(true))?;
        Ok(Self { out: Some(Writer::new(ParityWriter::new(out), encoder)), bytes: 0 })
    }

    /// Returns the uncompressed size of the current frame.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Ends the current frame and starts a new one.
    pub(crate) fn next_frame(&mut self) -> io::Result<()> {
        if self.bytes == 0 {
            return Ok(());
        }
        let (out, mut encoder) = self.end()?;
        encoder.reinit()?;
        self.out = Some(Writer::new(out, encoder));
        self.bytes = 0;
        Ok(())
    }

    /// Ends the current frame and writes the parity data for all output so far.
    pub(crate) fn write_parity(&mut self) -> io::Result<()> {
        self.next_frame()?;
        self.out.as_mut().ok_or_else(writer_failed_error)?.writer_mut().close()
    }

    /// Ends the last frame and returns the underlying writer.
    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.end().map(|(out, _)| out.into_inner())
    }

    fn end(&mut self) -> io::Result<(ParityWriter<W>, Encoder<'static>)> {
        let mut writer = self.out.take().ok_or_else(writer_failed_error)?;
        writer.finish()?;
        Ok(writer.into_inner())
    }
}

/// Returns the error for writes after an earlier failure.
fn writer_failed_error() -> io::Error {
    io::Error::other("cannot continue writing the snapshot, because an earlier write failed")
}

impl<W: Write> Write for ZstdFrameWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.out.as_mut().ok_or_else(writer_failed_error)?.write(bytes)?;
        self.bytes += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        let out = self.out.as_mut().ok_or_else(writer_failed_error)?;
        // Flushing the encoder would start an empty frame.
        if self.bytes == 0 { out.writer_mut().flush() } else { out.flush() }
    }
}

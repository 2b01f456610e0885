//! Writes a snapshot file and verifies it concurrently, by passing a copy of the bytes to `inspect`
//! on a separate thread.
//!
//! The checksums that the leader confirms are compared with those that the verifier computed, so
//! nothing is hashed twice. Verification depends only on the bytes, so it only remains to confirm
//! that the file holds them. The file is read back and compared by length and CRC32C, which detects
//! disk errors. Later modifications are detected by the checksums and the leader confirmation.

use std::io::{self, Read, Write};
use std::sync::mpsc::{Receiver, SyncSender, channel, sync_channel};

use crc32c::crc32c_append;

use super::container::pipe::{CHUNK_BYTES, pipe};
use super::reader::{SnapshotFileSummary, SnapshotInspection, inspect_with_checksums};
use super::{ChecksumList, SnapshotArchiveWriter, SnapshotFileError, SnapshotFileSeal};

type VerificationReceiver = Receiver<Result<SnapshotFileSummary, SnapshotFileError>>;

/// Writes a snapshot while verifying it. The caller must sync and rename the file.
pub struct VerifyingSnapshotWriter<W: Write> {
    writer: SnapshotArchiveWriter<VerifierTee<W>>,
    /// Number of entries started.
    entries: usize,
    /// Receives the `SHA256SUMS` line of each entry that the verifier has read.
    read: Receiver<String>,
    checked: VerificationReceiver,
}

/// A completely written file whose verification may still be running, so that the caller can do
/// other work in parallel.
#[derive(Debug)]
pub struct WrittenSnapshot {
    bytes: u64,
    crc32c: u32,
    checked: VerificationReceiver,
}

/// The verified contents of a file, valid if the file reads back as it was written.
#[derive(Debug)]
pub struct VerifiedSnapshot {
    /// The result of the verification.
    pub summary: SnapshotFileSummary,
    /// Length of the file in bytes.
    pub bytes: u64,
    crc32c: u32,
}

impl<W: Write> VerifyingSnapshotWriter<W> {
    /// Starts a file and its verification thread.
    pub fn new(out: W) -> Result<Self, SnapshotFileError> {
        let (copies, arriving) = pipe();
        let (report, checked) = sync_channel(1);
        let (lines, read) = channel();
        // This bypasses `Env` because the thread only computes, and its result does not depend on
        // timing.
        std::thread::spawn(move || {
            let found = inspect_with_checksums(arriving, |line| {
                // The receiver is gone if writing failed.
                let _ = lines.send(line.to_owned());
            });
            // Unblocks a writer that is waiting for more lines.
            drop(lines);
            let (summary, state) = match found {
                Ok(SnapshotInspection { summary, state }) => (Ok(summary), Some(state)),
                Err(error) => (Err(error), None),
            };
            // The receiver is gone if writing failed.
            let _ = report.send(summary);
            // Drop the state only after reporting, because freeing millions of rows is slow.
            drop(state);
        });
        let piece = Vec::with_capacity(CHUNK_BYTES);
        let out = VerifierTee { out, copies, piece, bytes: 0, crc32c: 0 };
        Ok(Self { writer: SnapshotArchiveWriter::new(out)?, entries: 0, read, checked })
    }

    /// Starts an entry of `bytes` bytes. Fails if the previous entry is incomplete.
    pub fn entry(&mut self, name: &str, bytes: u64) -> Result<(), SnapshotFileError> {
        self.entries += 1;
        self.writer.entry(name, bytes)
    }

    /// Appends data to the current entry. Fails if it exceeds the declared length.
    pub fn data(&mut self, data: &[u8]) -> Result<(), SnapshotFileError> {
        self.writer.data(data)
    }

    /// Appends the checksums and the leader confirmation. Returns the underlying writer, which the
    /// caller must sync and read back.
    ///
    /// # Errors
    /// Fails if an entry is incomplete, verification fails, the leader confirmed different
    /// checksums, or the file cannot be written.
    pub fn finish(
        mut self,
        seal: &SnapshotFileSeal,
    ) -> Result<(W, WrittenSnapshot), SnapshotFileError> {
        self.writer.flush()?;
        let mut sums = ChecksumList::default();
        for _ in 0..self.entries {
            match self.read.recv() {
                Ok(line) => sums.push(&line),
                Err(_) => {
                    return Err(recv_verification(&self.checked)
                        .err()
                        .unwrap_or(SnapshotFileError::CutShort));
                }
            }
        }
        let mut copying = self.writer.finish(&sums, seal)?;
        copying.flush_chunk().map_err(|source| SnapshotFileError::Io { what: "write", source })?;
        let VerifierTee { out, copies, bytes, crc32c, .. } = copying;
        // Signals end of file to the verifier.
        drop(copies);
        Ok((out, WrittenSnapshot { bytes, crc32c, checked: self.checked }))
    }
}

impl WrittenSnapshot {
    /// Like [`VerifiedSnapshot::read_back`].
    pub fn read_back(&self, file: impl Read) -> Result<(), SnapshotFileError> {
        read_back(file, self.bytes, self.crc32c)
    }

    /// Waits for the verification to finish and returns its result.
    pub fn wait_for_verification(self) -> Result<VerifiedSnapshot, SnapshotFileError> {
        let summary = recv_verification(&self.checked)?;
        Ok(VerifiedSnapshot { summary, bytes: self.bytes, crc32c: self.crc32c })
    }
}

/// Waits for the verification thread's result.
fn recv_verification(
    checked: &VerificationReceiver,
) -> Result<SnapshotFileSummary, SnapshotFileError> {
    let panicked = |_| SnapshotFileError::Io {
        what: "check",
        source: io::Error::other("the verification thread panicked"),
    };
    checked.recv().map_err(panicked)?
}

impl VerifiedSnapshot {
    /// Reads `file` to its end and checks that its length and CRC32C match the written data.
    pub fn read_back(&self, file: impl Read) -> Result<(), SnapshotFileError> {
        read_back(file, self.bytes, self.crc32c)
    }
}

fn read_back(
    mut file: impl Read,
    expected_bytes: u64,
    expected: u32,
) -> Result<(), SnapshotFileError> {
    let io = |source| SnapshotFileError::Io { what: "read back", source };
    let (mut found, mut bytes) = (0, 0);
    let mut piece = vec![0; CHUNK_BYTES];
    loop {
        let length = match file.read(&mut piece) {
            Ok(0) => break,
            Ok(length) => length,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(io(error)),
        };
        found = crc32c_append(found, &piece[..length]);
        bytes += length as u64;
    }
    if bytes == expected_bytes && found == expected {
        return Ok(());
    }
    Err(SnapshotFileError::Damaged {
        entry: "the file".to_owned(),
        what: "differs from the written data when read back".to_owned(),
    })
}

/// A writer that computes a CRC32C and sends a copy of the data to the verifier.
struct VerifierTee<W> {
    out: W,
    copies: SyncSender<Vec<u8>>,
    piece: Vec<u8>,
    bytes: u64,
    crc32c: u32,
}

impl<W: Write> VerifierTee<W> {
    fn flush_chunk(&mut self) -> io::Result<()> {
        if self.piece.is_empty() {
            return Ok(());
        }
        let piece = std::mem::replace(&mut self.piece, Vec::with_capacity(CHUNK_BYTES));
        self.crc32c = crc32c_append(self.crc32c, &piece);
        self.bytes += piece.len() as u64;
        self.out.write_all(&piece)?;
        // Sending fails only if the verifier stopped with an error, which is reported at the end.
        let _ = self.copies.send(piece);
        Ok(())
    }
}

impl<W: Write> Write for VerifierTee<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..length]);
        if self.piece.len() == CHUNK_BYTES {
            self.flush_chunk()?;
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.flush_chunk()?;
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::super::inspect;
    use super::super::tests::SnapshotFileFixture;
    use super::*;

    fn write(made: &SnapshotFileFixture) -> Result<(Vec<u8>, VerifiedSnapshot), SnapshotFileError> {
        let mut writer = VerifyingSnapshotWriter::new(Vec::new()).unwrap();
        for (name, bytes) in &made.entries {
            writer.entry(name, bytes.len() as u64)?;
            writer.data(bytes)?;
        }
        let (file, written) = writer.finish(&made.seal)?;
        written.read_back(&file[..])?;
        Ok((file, written.wait_for_verification()?))
    }

    #[test]
    fn what_was_written_verifies_and_altered_files_fail() {
        let made = SnapshotFileFixture::good();
        let (file, verification) = write(&made).unwrap();
        assert_eq!(file, made.file());
        assert_eq!(verification.bytes, file.len() as u64);
        assert_eq!(verification.summary.seal, made.seal);
        verification.read_back(&file[..]).unwrap();
        let mut longer = file.clone();
        longer.push(0);
        let mut flipped = file.clone();
        flipped[file.len() / 2] ^= 1;
        for other in [&file[..file.len() - 1], &longer, &flipped, b""] {
            let error = verification.read_back(other).unwrap_err();
            assert!(matches!(error, SnapshotFileError::Damaged { .. }), "{error}");
        }
    }

    /// The leader confirmation and the checksums are valid, but the contents are not.
    #[test]
    fn what_inspect_rejects_is_rejected_on_write() {
        let made = SnapshotFileFixture::good().with("bundles/something", b"else");
        let written = write(&made).unwrap_err();
        let inspected = inspect(&made.file()[..]).unwrap_err();
        assert_eq!(written.to_string(), inspected.to_string());
    }
}

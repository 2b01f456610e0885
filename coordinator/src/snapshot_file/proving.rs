//! A snapshot that is proved while it is written: its bytes go into the file and, at the same time,
//! through the whole check of `inspect` on a thread of its own.
//!
//! The sums that the leader seals are of what the check has read there, so that nothing is hashed twice. What
//! was found good are those bytes. That the file holds them is what is left to prove: the check is a
//! function of the file's bytes alone. They are read back and compared by length and CRC32C, which finds what a
//! disk gets wrong; whoever changes them later finds the sums and the seal against him.

use std::io::{self, Read, Write};
use std::sync::mpsc::{Receiver, SyncSender, channel, sync_channel};

use crc32c::crc32c_append;

use super::pipe::{PIECE_BYTES, pipe};
use super::reader::{Inspection, Summary, inspect_and_tell};
use super::{Seal, SnapshotFileError, Sums, Writer};

type Checked = Receiver<Result<Summary, SnapshotFileError>>;

/// Writes a snapshot into anything, and checks it meanwhile; whoever calls syncs and renames.
pub struct ProvingWriter<W: Write> {
    writer: Writer<Copying<W>>,
    /// How many entries were begun.
    entries: usize,
    /// Of each entry that the check has read, the line for the file's sums.
    read: Receiver<String>,
    checked: Checked,
}

/// A file that is complete, while the check may still go on: what is done meanwhile costs no time.
#[derive(Debug)]
pub struct Written {
    bytes: u64,
    crc32c: u32,
    checked: Checked,
}

/// What a file holds if it reads back as it was written.
#[derive(Debug)]
pub struct Proof {
    /// What the check found.
    pub summary: Summary,
    /// Length of the file.
    pub bytes: u64,
    crc32c: u32,
}

impl<W: Write> ProvingWriter<W> {
    /// Begins a file.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn new(out: W) -> Result<Self, SnapshotFileError> {
        let (copies, arriving) = pipe();
        let (report, checked) = sync_channel(1);
        let (lines, read) = channel();
        // Not the environment's: it thinks and nothing else, and what it finds does not depend on when.
        std::thread::spawn(move || {
            let found = inspect_and_tell(arriving, |line| {
                // Nobody asks where writing failed.
                let _ = lines.send(line.to_owned());
            });
            // Who waits for more lines hears that there are none.
            drop(lines);
            let (summary, state) = match found {
                Ok(Inspection { summary, state }) => (Ok(summary), Some(state)),
                Err(error) => (Err(error), None),
            };
            // Nobody waits where writing failed.
            let _ = report.send(summary);
            // Millions of rows take their time, for which nobody needs to wait.
            drop(state);
        });
        let piece = Vec::with_capacity(PIECE_BYTES);
        let out = Copying { out, copies, piece, bytes: 0, crc32c: 0 };
        Ok(Self { writer: Writer::new(out)?, entries: 0, read, checked })
    }

    /// Begins an entry of so many bytes.
    ///
    /// # Errors
    /// When the one before is not complete, or the file cannot be written.
    pub fn entry(&mut self, name: &str, bytes: u64) -> Result<(), SnapshotFileError> {
        self.entries += 1;
        self.writer.entry(name, bytes)
    }

    /// The next bytes of the entry.
    ///
    /// # Errors
    /// When there are more than were announced, or the file cannot be written.
    pub fn data(&mut self, data: &[u8]) -> Result<(), SnapshotFileError> {
        self.writer.data(data)
    }

    /// Ends the file with its sums and the leader's seal over them. Gives back what was written into, to be
    /// synced and read back.
    ///
    /// # Errors
    /// When an entry is not complete, the check found something, the leader sealed other sums, or the file
    /// cannot be written.
    pub fn finish(mut self, seal: &Seal) -> Result<(W, Written), SnapshotFileError> {
        self.writer.flush()?;
        let mut sums = Sums::default();
        for _ in 0..self.entries {
            match self.read.recv() {
                Ok(line) => sums.push(&line),
                Err(_) => {
                    return Err(ended(&self.checked).err().unwrap_or(SnapshotFileError::CutShort));
                }
            }
        }
        let mut copying = self.writer.finish(&sums, seal)?;
        copying.pass_on().map_err(|source| SnapshotFileError::Io { what: "write", source })?;
        let Copying { out, copies, bytes, crc32c, .. } = copying;
        // The check's end of file.
        drop(copies);
        Ok((out, Written { bytes, crc32c, checked: self.checked }))
    }
}

impl Written {
    /// As [`Proof::read_back`].
    ///
    /// # Errors
    /// The same.
    pub fn read_back(&self, file: impl Read) -> Result<(), SnapshotFileError> {
        read_back(file, self.bytes, self.crc32c)
    }

    /// Waits for the end of the check.
    ///
    /// # Errors
    /// The first thing that keeps what was written from being a good snapshot.
    pub fn checked(self) -> Result<Proof, SnapshotFileError> {
        let summary = ended(&self.checked)?;
        Ok(Proof { summary, bytes: self.bytes, crc32c: self.crc32c })
    }
}

/// What the check says at its end.
fn ended(checked: &Checked) -> Result<Summary, SnapshotFileError> {
    let panicked = |_| SnapshotFileError::Io {
        what: "check",
        source: io::Error::other("the verification thread panicked"),
    };
    checked.recv().map_err(panicked)?
}

impl Proof {
    /// Reads the file to its end, from wherever it lies now.
    ///
    /// # Errors
    /// When it cannot be read, or is not what was written.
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
    let mut piece = vec![0; PIECE_BYTES];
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

/// Sums up what goes by, and passes a copy on.
struct Copying<W> {
    out: W,
    copies: SyncSender<Vec<u8>>,
    piece: Vec<u8>,
    bytes: u64,
    crc32c: u32,
}

impl<W: Write> Copying<W> {
    fn pass_on(&mut self) -> io::Result<()> {
        if self.piece.is_empty() {
            return Ok(());
        }
        let piece = std::mem::replace(&mut self.piece, Vec::with_capacity(PIECE_BYTES));
        self.crc32c = crc32c_append(self.crc32c, &piece);
        self.bytes += piece.len() as u64;
        self.out.write_all(&piece)?;
        // A check that has ended has found something, and says so at the end.
        let _ = self.copies.send(piece);
        Ok(())
    }
}

impl<W: Write> Write for Copying<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..length]);
        if self.piece.len() == PIECE_BYTES {
            self.pass_on()?;
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.pass_on()?;
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::super::inspect;
    use super::super::tests::Made;
    use super::*;

    fn write(made: &Made) -> Result<(Vec<u8>, Proof), SnapshotFileError> {
        let mut writer = ProvingWriter::new(Vec::new()).unwrap();
        for (name, bytes) in &made.entries {
            writer.entry(name, bytes.len() as u64)?;
            writer.data(bytes)?;
        }
        let (file, written) = writer.finish(&made.seal)?;
        written.read_back(&file[..])?;
        Ok((file, written.checked()?))
    }

    #[test]
    fn what_is_written_is_checked_and_any_other_file_is_found_out() {
        let made = Made::good();
        let (file, proof) = write(&made).unwrap();
        assert_eq!(file, made.file());
        assert_eq!(proof.bytes, file.len() as u64);
        assert_eq!(proof.summary.seal, made.seal);
        proof.read_back(&file[..]).unwrap();
        let mut longer = file.clone();
        longer.push(0);
        let mut flipped = file.clone();
        flipped[file.len() / 2] ^= 1;
        for other in [&file[..file.len() - 1], &longer, &flipped, b""] {
            let error = proof.read_back(other).unwrap_err();
            assert!(matches!(error, SnapshotFileError::Damaged { .. }), "{error}");
        }
    }

    /// The leader sealed it, and yet it is no state: the digests are right, and it is no good.
    #[test]
    fn what_inspect_would_refuse_is_refused_when_it_is_written() {
        let made = Made::good().with("bundles/something", b"else");
        let written = write(&made).unwrap_err();
        let inspected = inspect(&made.file()[..]).unwrap_err();
        assert_eq!(written.to_string(), inspected.to_string());
    }
}

//! Streams a snapshot archive entry by entry. Checksums are computed by the verifier that reads the
//! output; see [`super::VerifyingSnapshotWriter`].

use std::io::{self, Write};

use super::container::frames::ZstdFrameWriter;
use super::{ChecksumList, SEAL, STATE, SUMS, SnapshotFileError, SnapshotFileSeal};

const BLOCK: u64 = 512;

/// Once a frame holds this many bytes, it ends with the current entry.
const FRAME_BYTES: u64 = 64 << 10;

/// Writes a snapshot archive. The caller must sync and rename the file.
pub(super) struct SnapshotArchiveWriter<W: Write> {
    out: ZstdFrameWriter<W>,
    /// The current entry's name, remaining bytes and total bytes.
    open: Option<(String, u64, u64)>,
}

fn io(what: &'static str) -> impl FnOnce(io::Error) -> SnapshotFileError {
    move |source| SnapshotFileError::Io { what, source }
}

impl<W: Write> SnapshotArchiveWriter<W> {
    pub(super) fn new(out: W) -> Result<Self, SnapshotFileError> {
        let out = ZstdFrameWriter::new(out).map_err(io("begin"))?;
        Ok(Self { out, open: None })
    }

    /// Starts an entry of `bytes` bytes. Fails if the previous entry is incomplete.
    pub(super) fn entry(&mut self, name: &str, bytes: u64) -> Result<(), SnapshotFileError> {
        self.close()?;
        self.header(name, bytes)?;
        self.open = Some((name.to_owned(), bytes, bytes));
        self.close_if_complete()
    }

    /// Appends data to the current entry. Fails if it exceeds the declared length.
    pub(super) fn data(&mut self, data: &[u8]) -> Result<(), SnapshotFileError> {
        let Some((name, left, _)) = &mut self.open else {
            return Err(excess_data_error("an entry without a header"));
        };
        let Some(rest) = left.checked_sub(data.len() as u64) else {
            let name = name.clone();
            return Err(excess_data_error(&name));
        };
        *left = rest;
        self.out.write_all(data).map_err(io("write"))?;
        self.close_if_complete()
    }

    /// Flushes the output, so that a reader sees every entry. Fails if the last entry is
    /// incomplete.
    pub(super) fn flush(&mut self) -> Result<(), SnapshotFileError> {
        self.close()?;
        self.out.flush().map_err(io("write"))
    }

    /// Appends the parity data, the checksums and the leader confirmation. Returns the underlying
    /// writer, which the caller must sync.
    ///
    /// # Errors
    /// Fails if an entry is incomplete, the leader confirmed different checksums, or the file
    /// cannot be written.
    pub(super) fn finish(
        mut self,
        sums: &ChecksumList,
        seal: &SnapshotFileSeal,
    ) -> Result<W, SnapshotFileError> {
        self.close()?;
        self.out.write_parity().map_err(io("write"))?;
        if seal.sums_sha256 != sums.sha256() {
            return Err(SnapshotFileError::Damaged {
                entry: SUMS.to_owned(),
                what: "does not match the leader's checksum: the data changed in transit"
                    .to_owned(),
            });
        }
        self.write_entry(SUMS, sums.text().as_bytes())?;
        let seal = serde_json::to_vec_pretty(seal).map_err(|e| io("write")(e.into()))?;
        self.write_entry(SEAL, &seal)?;
        self.out.write_all(&[0; 2 * BLOCK as usize]).map_err(io("write"))?;
        self.out.finish().map_err(io("write"))
    }

    fn write_entry(&mut self, name: &str, bytes: &[u8]) -> Result<(), SnapshotFileError> {
        self.header(name, bytes.len() as u64)?;
        self.out.write_all(bytes).map_err(io("write"))?;
        self.pad(bytes.len() as u64)
    }

    fn header(&mut self, name: &str, bytes: u64) -> Result<(), SnapshotFileError> {
        let mut header = tar::Header::new_gnu();
        header.set_path(name).map_err(io("name an entry of"))?;
        header.set_size(bytes);
        header.set_mode(0o600);
        header.set_mtime(0);
        header.set_entry_type(tar::EntryType::Regular);
        header.set_cksum();
        self.out.write_all(header.as_bytes()).map_err(io("write"))
    }

    fn pad(&mut self, bytes: u64) -> Result<(), SnapshotFileError> {
        let rest = usize::try_from((BLOCK - bytes % BLOCK) % BLOCK).unwrap_or(0);
        self.out.write_all(&[0; BLOCK as usize][..rest]).map_err(io("write"))
    }

    fn close_if_complete(&mut self) -> Result<(), SnapshotFileError> {
        match &self.open {
            Some((_, 0, _)) => self.close(),
            Some(_) | None => Ok(()),
        }
    }

    fn close(&mut self) -> Result<(), SnapshotFileError> {
        match self.open.take() {
            None => Ok(()),
            Some((name, 0, bytes)) => {
                self.pad(bytes)?;
                // Start a new frame, so that intact entries of a damaged file can be read
                // independently.
                if self.out.bytes() >= FRAME_BYTES || name == STATE {
                    self.out.next_frame().map_err(io("write"))?;
                }
                Ok(())
            }
            Some((name, left, _)) => Err(SnapshotFileError::Damaged {
                entry: name,
                what: format!("arrived without its last {left} bytes"),
            }),
        }
    }
}

fn excess_data_error(name: &str) -> SnapshotFileError {
    SnapshotFileError::Damaged {
        entry: name.to_owned(),
        what: "arrived with more bytes than declared".to_owned(),
    }
}

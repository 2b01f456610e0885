//! Long objects as streams of bytes: written in parts, read in pieces, copied by both.

use std::io::{self, Read, Write};

use async_trait::async_trait;
use object_store::{
    MultipartUpload, ObjectStoreExt, PutMode, PutPayload, PutResult, UploadPart, WriteMultipart,
};
use proto_types::{ByteCount, Code, Sha256};

use super::{Action, Bucket, BucketError, Cause, Limits, PART_BYTES};

/// Parts on their way at one time; half as many of those that are longer than usual.
const PARTS_IN_FLIGHT: usize = 4;

impl Limits {
    /// The length of the parts of an object of so many bytes: one for all, as some stores want it.
    fn part_bytes(&self, bytes: u64) -> Option<usize> {
        let part = bytes.div_ceil(self.parts_max).checked_next_multiple_of(1 << 20)?;
        let part = usize::try_from(part).ok()?.max(PART_BYTES);
        (bytes <= self.object_bytes_max).then_some(part)
    }
}

impl Bucket {
    /// Refuses a length that no object can have. Asks nobody.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED`.
    pub fn require_fitting(&self, name: &str, bytes_max: u64) -> Result<(), BucketError> {
        self.limits.part_bytes(bytes_max).map(drop).ok_or_else(|| self.too_long(name, bytes_max))
    }

    fn too_long(&self, name: &str, bytes: u64) -> BucketError {
        let text = format!(
            "it may be as large as {}, but the maximum object size is {}",
            ByteCount::new(bytes),
            ByteCount::new(self.limits.object_bytes_max)
        );
        self.failed(Action::Write, name, Cause::Own(Code::ResourceExhausted, text))
    }

    /// Begins an object of up to so many bytes, from which the length of its parts follows. Nothing is there
    /// under its name before [`ObjectWriter::finish`] has returned.
    ///
    /// # Errors
    /// As [`Bucket::require_fitting`]; else as the store reports it.
    pub fn writer(&self, name: &str, bytes_max: u64) -> Result<ObjectWriter, BucketError> {
        let part_bytes =
            self.limits.part_bytes(bytes_max).ok_or_else(|| self.too_long(name, bytes_max))?;
        let path = self.path(name);
        let upload = self.write(async |store| store.put_multipart(&path).await);
        let upload = upload.map_err(|error| self.failed(Action::Write, name, error))?;
        let upload = Box::new(Parts(upload));
        Ok(ObjectWriter {
            bucket: self.clone(),
            name: name.to_owned(),
            upload: Some(WriteMultipart::new_with_chunk_size(upload, part_bytes)),
            part_bytes,
            bytes: 0,
        })
    }

    /// Copies an object over whatever has the other name if its SHA-256 is the one expected, and reads the
    /// copy back. Gives the SHA-256 of what was read: where that is another one, nothing was written.
    ///
    /// The bytes go through this machine. A copy within the store ends at 5 GiB at S3, and Azure answers
    /// before it is made.
    ///
    /// # Errors
    /// As the store reports it; see [`BucketError::is_not_found`]. Also where the copy is read back otherwise.
    pub fn copy(&self, from: &str, to: &str, expected: &[u8; 32]) -> Result<[u8; 32], BucketError> {
        let mut piece = self.read_range(from, 0, PART_BYTES)?;
        if piece.len() < PART_BYTES {
            let found = Sha256::digest(&piece);
            if found != *expected {
                return Ok(found);
            }
            let put = self.put(to, &piece.into(), &PutMode::Overwrite);
            put.map_err(|error| self.failed(Action::Write, to, error))?;
        } else {
            let mut writer = self.writer(to, self.size(from)?.unwrap_or_default())?;
            let mut hash = Sha256::new();
            while !piece.is_empty() {
                hash.update(&piece);
                writer.put(&piece)?;
                let next = self.read_range(from, writer.bytes, PART_BYTES);
                piece = next.inspect_err(|_| writer.give_up())?;
            }
            let found = hash.finalize();
            if found != *expected {
                writer.abort();
                return Ok(found);
            }
            writer.finish()?;
        }
        if self.digest(to)?.0 != *expected {
            let text = "the data read back differs from the data written".to_owned();
            return Err(self.failed(Action::Write, to, Cause::Own(Code::Unavailable, text)));
        }
        Ok(*expected)
    }
}

/// An upload that can always be given up: the library tells an error of that in place of the reason for it.
#[derive(Debug)]
struct Parts(Box<dyn MultipartUpload>);

#[async_trait]
impl MultipartUpload for Parts {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        self.0.put_part(data)
    }

    async fn complete(&mut self) -> object_store::Result<PutResult> {
        self.0.complete().await
    }

    async fn abort(&mut self) -> object_store::Result<()> {
        if let Err(error) = self.0.abort().await {
            tracing::debug!(%error, "cannot abort the multipart upload; its parts remain until the object store \
                 expires them");
        }
        Ok(())
    }
}

/// Writes one object in parts. Dropped without [`ObjectWriter::finish`], nothing has its name;
/// what the store keeps of the parts is its rule for unfinished uploads to remove.
pub struct ObjectWriter {
    bucket: Bucket,
    name: String,
    upload: Option<WriteMultipart>,
    part_bytes: usize,
    /// Handed over so far.
    bytes: u64,
}

impl std::fmt::Debug for ObjectWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ObjectWriter").field("name", &self.name).finish_non_exhaustive()
    }
}

impl ObjectWriter {
    /// Hands bytes over; waits while enough parts are on their way.
    ///
    /// # Errors
    /// That of a part that could not be written; the upload is over then.
    pub fn put(&mut self, bytes: &[u8]) -> Result<(), BucketError> {
        let Some(upload) = &mut self.upload else { return Ok(()) };
        self.bytes += bytes.len() as u64;
        let cause = if self.bytes.div_ceil(self.part_bytes as u64) > self.bucket.limits.parts_max {
            let text =
                "it exceeds its declared size and the capacity of the multipart upload".to_owned();
            Cause::Own(Code::ResourceExhausted, text)
        } else {
            // The parts are tasks of the runtime.
            let _entered = self.bucket.waits.enter();
            upload.write(bytes);
            let in_flight = PARTS_IN_FLIGHT / if self.part_bytes > PART_BYTES { 2 } else { 1 };
            match self.bucket.waits.block_on(upload.wait_for_capacity(in_flight)) {
                Ok(()) => return Ok(()),
                Err(error) => error.into(),
            }
        };
        self.give_up();
        Err(self.bucket.failed(Action::Write, &self.name, cause))
    }

    /// Has the store give the object its name. Only reading it back tells what is there.
    ///
    /// # Errors
    /// As the store reports it; then nothing was written.
    pub fn finish(mut self) -> Result<(), BucketError> {
        let Some(upload) = self.upload.take() else { return Ok(()) };
        let _entered = self.bucket.waits.enter();
        let Err(error) = self.bucket.waits.block_on(upload.finish()) else { return Ok(()) };
        // Where the answer was lost, the next try hears of no such upload: it has become the object.
        if self.bucket.size(&self.name).is_ok_and(|bytes| bytes == Some(self.bytes)) {
            return Ok(());
        }
        Err(self.bucket.failed(Action::Write, &self.name, error))
    }

    /// Gives the upload up, and has the store forget its parts.
    pub fn abort(mut self) {
        self.give_up();
    }

    fn give_up(&mut self) {
        let Some(upload) = self.upload.take() else { return };
        let _entered = self.bucket.waits.enter();
        // `Parts` has told what there is to tell.
        let _ = self.bucket.waits.block_on(upload.abort());
    }
}

impl Write for ObjectWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.upload.is_none() {
            return Err(io::Error::other("the upload was aborted after an error"));
        }
        self.put(bytes).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        // Nothing is there before the last byte is: `finish`.
        Ok(())
    }
}

/// Reads one object from its beginning to its end.
#[derive(Debug)]
pub struct ObjectReader {
    bucket: Bucket,
    name: String,
    piece: Vec<u8>,
    /// Bytes of the piece that were given out.
    given: usize,
    /// Where the next piece begins.
    next: u64,
    is_last: bool,
}

impl ObjectReader {
    pub(super) fn new(bucket: Bucket, name: &str) -> Self {
        Self { bucket, name: name.to_owned(), piece: Vec::new(), given: 0, next: 0, is_last: false }
    }
}

impl Read for ObjectReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.given == self.piece.len() && !self.is_last {
            let read = self.bucket.read_range(&self.name, self.next, PART_BYTES);
            self.piece = read.map_err(io::Error::other)?;
            self.given = 0;
            self.next += self.piece.len() as u64;
            self.is_last = self.piece.len() < PART_BYTES;
        }
        let length = buffer.len().min(self.piece.len() - self.given);
        buffer[..length].copy_from_slice(&self.piece[self.given..self.given + length]);
        self.given += length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_grow_so_that_ten_thousand_hold_the_object() {
        let limits = Limits::default();
        let usual = 10_000 * PART_BYTES as u64;
        for (bytes, mebibytes) in
            [(0, 8), (usual, 8), (usual + 1, 9), (1 << 40, 105), (5 << 40, 525)]
        {
            assert_eq!(limits.part_bytes(bytes), Some(mebibytes << 20), "{bytes}");
        }
        assert_eq!(limits.part_bytes((5 << 40) + 1), None);
        assert_eq!(limits.part_bytes(u64::MAX), None);
    }
}

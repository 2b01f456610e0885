//! Streaming transfers of large objects: multipart uploads, chunked reads, and copies that use
//! both.

use std::io::{self, Read, Write};

use async_trait::async_trait;
use object_store::{
    MultipartUpload, ObjectStoreExt, PutMode, PutPayload, PutResult, UploadPart, WriteMultipart,
};
use proto_types::{ByteCount, Code, Sha256};

use super::{
    Bucket, BucketError, BucketErrorCause, BucketLimits, BucketOperation, ListedObject, PART_BYTES,
};

/// Maximum number of parts transferred concurrently. It is halved for parts larger than the default
/// size.
pub(super) const PARTS_IN_FLIGHT: usize = 4;

impl BucketLimits {
    /// Returns the part size for an object of this size, or `None` if it is too large. Some stores
    /// require all parts to have the same size.
    fn part_bytes(&self, bytes: u64) -> Option<usize> {
        let part = bytes.div_ceil(self.parts_max).checked_next_multiple_of(1 << 20)?;
        let part = usize::try_from(part).ok()?.max(PART_BYTES);
        (bytes <= self.object_bytes_max).then_some(part)
    }
}

impl Bucket {
    /// Fails with `RESOURCE_EXHAUSTED` if the size exceeds the maximum object size. Sends no
    /// request.
    pub fn check_object_size(&self, name: &str, bytes_max: u64) -> Result<(), BucketError> {
        self.limits.part_bytes(bytes_max).map(drop).ok_or_else(|| self.too_long(name, bytes_max))
    }

    fn too_long(&self, name: &str, bytes: u64) -> BucketError {
        let text = format!(
            "it may be as large as {}, but the maximum object size is {}",
            ByteCount::new(bytes),
            ByteCount::new(self.limits.object_bytes_max)
        );
        self.failed(
            BucketOperation::Write,
            name,
            BucketErrorCause::Own(Code::ResourceExhausted, text),
        )
    }

    /// Starts a multipart upload of up to `bytes_max` bytes, which determines the part size. The
    /// object does not exist until [`ObjectWriter::finish`] returns. The size is checked as in
    /// [`Bucket::check_object_size`].
    pub fn writer(&self, name: &str, bytes_max: u64) -> Result<ObjectWriter, BucketError> {
        let part_bytes =
            self.limits.part_bytes(bytes_max).ok_or_else(|| self.too_long(name, bytes_max))?;
        let path = self.path(name);
        let upload = self.write(async |store| store.put_multipart(&path).await);
        let upload = upload.map_err(|error| self.failed(BucketOperation::Write, name, error))?;
        let upload = Box::new(InfallibleAbortUpload(upload));
        Ok(ObjectWriter {
            bucket: self.clone(),
            name: name.to_owned(),
            upload: Some(WriteMultipart::new_with_chunk_size(upload, part_bytes)),
            part_bytes,
            bytes: 0,
        })
    }

    /// Copies an object to the same name in another bucket, through this machine.
    pub fn copy_to(&self, to: &Self, object: &ListedObject) -> Result<(), BucketError> {
        let ListedObject { name, bytes } = object;
        let read = |offset: u64| {
            let piece = self.read_range(name, offset, PART_BYTES)?;
            if piece.len() as u64 == (bytes - offset).min(PART_BYTES as u64) {
                return Ok(piece);
            }
            let cause = BucketErrorCause::Own(Code::Unavailable, "its size has changed".to_owned());
            Err(self.failed(BucketOperation::Read, name, cause))
        };
        if *bytes <= PART_BYTES as u64 {
            let put = to.put(name, &read(0)?.into(), &PutMode::Overwrite);
            return put.map_err(|error| to.failed(BucketOperation::Write, name, error));
        }
        let mut writer = to.writer(name, *bytes)?;
        while writer.bytes < *bytes {
            let piece = read(writer.bytes).inspect_err(|_| writer.abort_upload())?;
            writer.put(&piece)?;
        }
        writer.finish()
    }

    /// Copies an object if its SHA-256 is `expected`, overwriting the destination, and verifies the
    /// copy by reading it back. Returns the source's SHA-256. If that differs from `expected`,
    /// nothing was written.
    ///
    /// The data passes through this machine, because S3 limits a server-side copy to 5 GiB and
    /// Azure responds before the copy is complete.
    ///
    /// # Errors
    /// Fails if the store reports an error (see [`BucketError::is_not_found`]) or the copy reads
    /// back differently.
    pub fn copy(&self, from: &str, to: &str, expected: &[u8; 32]) -> Result<[u8; 32], BucketError> {
        let mut piece = self.read_range(from, 0, PART_BYTES)?;
        if piece.len() < PART_BYTES {
            let found = Sha256::digest(&piece);
            if found != *expected {
                return Ok(found);
            }
            let put = self.put(to, &piece.into(), &PutMode::Overwrite);
            put.map_err(|error| self.failed(BucketOperation::Write, to, error))?;
        } else {
            let mut writer = self.writer(to, self.size(from)?.unwrap_or_default())?;
            let mut hash = Sha256::new();
            while !piece.is_empty() {
                hash.update(&piece);
                writer.put(&piece)?;
                let next = self.read_range(from, writer.bytes, PART_BYTES);
                piece = next.inspect_err(|_| writer.abort_upload())?;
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
            return Err(self.failed(
                BucketOperation::Write,
                to,
                BucketErrorCause::Own(Code::Unavailable, text),
            ));
        }
        Ok(*expected)
    }
}

/// A multipart upload whose abort never fails. `object_store` would otherwise return the abort's
/// error instead of the error that caused it.
#[derive(Debug)]
struct InfallibleAbortUpload(Box<dyn MultipartUpload>);

#[async_trait]
impl MultipartUpload for InfallibleAbortUpload {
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

/// Writes one object with a multipart upload. If it is dropped without [`ObjectWriter::finish`], no
/// object is created, and the store's lifecycle rule for incomplete uploads must remove the parts.
pub struct ObjectWriter {
    bucket: Bucket,
    name: String,
    upload: Option<WriteMultipart>,
    part_bytes: usize,
    /// Number of bytes written so far.
    bytes: u64,
}

impl std::fmt::Debug for ObjectWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ObjectWriter").field("name", &self.name).finish_non_exhaustive()
    }
}

impl ObjectWriter {
    /// Appends bytes, blocking while too many parts are in flight. If a part fails, the upload is
    /// aborted.
    pub fn put(&mut self, bytes: &[u8]) -> Result<(), BucketError> {
        let Some(upload) = &mut self.upload else { return Ok(()) };
        self.bytes += bytes.len() as u64;
        let cause = if self.bytes.div_ceil(self.part_bytes as u64) > self.bucket.limits.parts_max {
            let text =
                "it exceeds its declared size and the capacity of the multipart upload".to_owned();
            BucketErrorCause::Own(Code::ResourceExhausted, text)
        } else {
            // Parts are uploaded by tasks on the runtime.
            let _entered = self.bucket.waits.enter();
            upload.write(bytes);
            let in_flight = PARTS_IN_FLIGHT / if self.part_bytes > PART_BYTES { 2 } else { 1 };
            match self.bucket.waits.block_on(upload.wait_for_capacity(in_flight)) {
                Ok(()) => return Ok(()),
                Err(error) => error.into(),
            }
        };
        self.abort_upload();
        Err(self.bucket.failed(BucketOperation::Write, &self.name, cause))
    }

    /// Completes the upload, which creates the object. Only reading it back confirms its contents.
    /// On failure, nothing was written.
    pub fn finish(mut self) -> Result<(), BucketError> {
        let Some(upload) = self.upload.take() else { return Ok(()) };
        let _entered = self.bucket.waits.enter();
        let Err(error) = self.bucket.waits.block_on(upload.finish()) else { return Ok(()) };
        // If the response was lost, the retry fails with an unknown upload although the object now
        // exists.
        if self.bucket.size(&self.name).is_ok_and(|bytes| bytes == Some(self.bytes)) {
            return Ok(());
        }
        Err(self.bucket.failed(BucketOperation::Write, &self.name, error))
    }

    /// Aborts the upload and asks the store to discard its parts.
    pub fn abort(mut self) {
        self.abort_upload();
    }

    fn abort_upload(&mut self) {
        let Some(upload) = self.upload.take() else { return };
        let _entered = self.bucket.waits.enter();
        // The upload wrapper has already logged any error.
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
        // The object does not exist until `finish`, so there is nothing to flush.
        Ok(())
    }
}

/// Reads one object sequentially.
#[derive(Debug)]
pub struct ObjectReader {
    bucket: Bucket,
    name: String,
    piece: Vec<u8>,
    /// Number of bytes of the current chunk that have been returned.
    given: usize,
    /// Offset of the next chunk.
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
    fn parts_grow_to_stay_within_the_part_limit() {
        let limits = BucketLimits::default();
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

//! Writes config bundle files on a dedicated thread while other threads read and encrypt. Hashing
//! and writing take as long as either of those steps.

use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{Scope, ScopedJoinHandle};

use bundle::{BlobRef, ConfigEncryptor, EncryptedBundle, EncryptedGroup};
use proto_types::{BundleFormat, BundleId};
use tokio::sync::mpsc::UnboundedSender;

use crate::encrypt::{EncryptError, EncryptInput};

/// The buffered output file.
type Buffer = std::io::BufWriter<std::fs::File>;

const BUFFER_BYTES: usize = 64 << 10;

/// A finished config bundle and its path.
pub type SpooledBundle = (EncryptedBundle, PathBuf);

/// Splits the blobs into several bundles, so that one can be uploaded while the next is written.
pub struct BundleSplit {
    /// Size from which a bundle is full. The last one that `bundles_max` allows has no limit.
    pub bundle_bytes: u64,
    pub bundles_max: usize,
    /// Receives every bundle except the last as soon as it is finished. Dropping the receiver
    /// cancels the pipeline.
    pub full_bundles: UnboundedSender<SpooledBundle>,
}

/// Position of a blob in its bundle. It is kept small because there can be very many, and all use
/// the same key.
#[derive(Clone, Copy)]
pub(super) struct BlobPosition {
    pub(super) offset: u64,
    pub(super) sealed_len: u32,
}

/// A finished bundle, and the position of each of its blobs in order.
pub(super) struct WrittenBundle {
    pub(super) file: SpooledBundle,
    positions: Vec<BlobPosition>,
}

/// Finds a blob by its index among all blobs that were written.
pub(super) fn locate(
    bundles: &[WrittenBundle],
    mut index: usize,
) -> Option<(BundleId, BlobPosition)> {
    for bundle in bundles {
        match bundle.positions.get(index) {
            Some(position) => return Some((bundle.file.0.id, *position)),
            None => index -= bundle.positions.len(),
        }
    }
    None
}

/// The thread that writes the current bundle.
struct WriterThread<'scope> {
    batches: SyncSender<Vec<EncryptedGroup>>,
    thread: ScopedJoinHandle<'scope, Result<WrittenBundle, EncryptError>>,
    /// Size of the blobs that it has received.
    bytes: u64,
}

/// Writes the config bundles of one backup, one after the other.
pub(super) struct BundleWriter<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    input: &'env EncryptInput,
    /// The estimated number of blobs.
    blobs: usize,
    written: Vec<WrittenBundle>,
    current: Option<WriterThread<'scope>>,
}

impl<'scope, 'env> BundleWriter<'scope, 'env> {
    /// Creates a writer, but no file yet. `blobs` is the estimated number of blobs.
    pub(super) fn new(
        scope: &'scope Scope<'scope, 'env>,
        input: &'env EncryptInput,
        blobs: usize,
    ) -> Self {
        Self { scope, input, blobs, written: Vec::new(), current: None }
    }

    /// Appends blobs in order, to a new bundle if the current one is full.
    pub(super) fn append(&mut self, batch: Vec<EncryptedGroup>) -> Result<(), EncryptError> {
        if batch.is_empty() {
            return Ok(());
        }
        let input = self.input;
        if let Some(split) = &input.split
            && self.written.len() + 1 < split.bundles_max
            && self.current.as_ref().is_some_and(|current| current.bytes >= split.bundle_bytes)
            && let Some(full) = self.finish_current()?
        {
            split.full_bundles.send(full).map_err(|_| EncryptError::Canceled)?;
        }
        let (scope, blobs) = (self.scope, self.blobs);
        let number = self.written.len();
        let current = self.current.get_or_insert_with(|| {
            // Unbuffered, so that the encrypting side bounds the data in flight.
            let (batches, receiver) = sync_channel::<Vec<EncryptedGroup>>(0);
            let groups = receiver.into_iter().flatten();
            let thread = scope.spawn(move || write(input, number, groups, blobs));
            WriterThread { batches, thread, bytes: 0 }
        });
        let records = batch.iter().flat_map(EncryptedGroup::blobs);
        current.bytes += records.map(|blob| blob.record().len() as u64).sum::<u64>();
        if current.batches.send(batch).is_ok() {
            return Ok(());
        }
        // The thread stops early only after an error.
        self.finish_current()?;
        Err(EncryptError::Lost)
    }

    fn finish_current(&mut self) -> Result<Option<SpooledBundle>, EncryptError> {
        let Some(WriterThread { batches, thread, .. }) = self.current.take() else {
            return Ok(None);
        };
        drop(batches);
        let written = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        let file = written.file.clone();
        self.written.push(written);
        Ok(Some(file))
    }

    /// Waits until everything is written.
    pub(super) fn finish(mut self) -> Result<Vec<WrittenBundle>, EncryptError> {
        self.finish_current()?;
        Ok(self.written)
    }

    /// Writes the backup's only batch on the current thread.
    pub(super) fn write_only_batch(
        self,
        batch: Vec<EncryptedGroup>,
    ) -> Result<Vec<WrittenBundle>, EncryptError> {
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        Ok(vec![write(self.input, 0, batch, self.blobs)?])
    }
}

/// Writes the bundle with this number. `blobs` is the estimated number of blobs.
fn write(
    input: &EncryptInput,
    number: usize,
    groups: impl IntoIterator<Item = EncryptedGroup>,
    blobs: usize,
) -> Result<WrittenBundle, EncryptError> {
    let path = match number {
        0 => input.spool.clone(),
        _ => input.spool.with_extension(number.to_string()),
    };
    let buffer = Buffer::with_capacity(BUFFER_BYTES, crate::files::create_private(&path)?);
    let mut encryptor =
        ConfigEncryptor::new(BundleFormat::NEWEST, buffer, &input.keyring, input.identity)?;
    let mut positions = Vec::with_capacity(blobs);
    for group in groups {
        for BlobRef { offset, sealed_len, .. } in encryptor.append_group(&group)? {
            positions.push(BlobPosition { offset, sealed_len });
        }
    }
    positions.shrink_to_fit();
    // No fsync is needed: after a crash the spool is cleared, and nothing refers to it.
    let (encrypted, _file) = encryptor.finish()?;
    Ok(WrittenBundle { file: (encrypted, path), positions })
}

//! Writes a config bundle file on a dedicated thread while other threads read and encrypt. Hashing
//! and writing take as long as either of those steps.

use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{Scope, ScopedJoinHandle};

use bundle::{BlobRef, ConfigEncryptor, EncryptedBundle, EncryptedGroup};
use proto_types::BundleFormat;

use crate::encrypt::{EncryptError, EncryptInput};

/// The buffered output file.
type Buffer = std::io::BufWriter<std::fs::File>;

const BUFFER_BYTES: usize = 64 << 10;

/// The finished bundle and its path, if anything was written, and the position of each blob in
/// order.
pub(super) type BundleWriteOutput = (Option<(EncryptedBundle, PathBuf)>, Vec<BlobPosition>);

/// Position of a blob in the bundle. It is kept small because there can be very many, and all use
/// the same key.
#[derive(Clone, Copy)]
pub(super) struct BlobPosition {
    pub(super) offset: u64,
    pub(super) sealed_len: u32,
}

/// Handle to the writer thread.
pub(super) struct BundleWriter<'scope> {
    batches: SyncSender<Vec<EncryptedGroup>>,
    thread: ScopedJoinHandle<'scope, Result<BundleWriteOutput, EncryptError>>,
}

impl<'scope> BundleWriter<'scope> {
    /// Starts a bundle. `blobs` is the estimated number of blobs.
    pub(super) fn begin<'env>(
        scope: &'scope Scope<'scope, 'env>,
        input: &'env EncryptInput,
        format: BundleFormat,
        blobs: usize,
    ) -> Self {
        // Unbuffered, so that the encrypting side bounds the data in flight.
        let (batches, receiver) = sync_channel(0);
        let thread = scope.spawn(move || write(input, format, receiver.iter().flatten(), blobs));
        Self { batches, thread }
    }

    /// Appends blobs in order. Returns `false` if the writer has stopped, in which case
    /// [`Self::finish`] returns the error.
    pub(super) fn append(&self, batch: Vec<EncryptedGroup>) -> bool {
        self.batches.send(batch).is_ok()
    }

    /// Waits until everything is written.
    pub(super) fn finish(self) -> Result<BundleWriteOutput, EncryptError> {
        drop(self.batches);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Writes a bundle on the current thread. `blobs` is the estimated number of blobs.
pub(super) fn write(
    input: &EncryptInput,
    format: BundleFormat,
    groups: impl IntoIterator<Item = EncryptedGroup>,
    blobs: usize,
) -> Result<BundleWriteOutput, EncryptError> {
    let file = crate::files::create_private(&input.spool)?;
    let buffer = Buffer::with_capacity(BUFFER_BYTES, file);
    let mut encryptor = ConfigEncryptor::new(format, buffer, &input.keyring, input.identity)?;
    let mut places = Vec::with_capacity(blobs);
    for group in groups {
        for BlobRef { offset, sealed_len, .. } in encryptor.append_group(&group)? {
            places.push(BlobPosition { offset, sealed_len });
        }
    }
    // No fsync is needed: after a crash the spool is cleared, and nothing refers to it.
    let (encrypted, _file) = encryptor.finish()?;
    Ok((Some((encrypted, input.spool.clone())), places))
}

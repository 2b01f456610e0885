//! A `BackupStore` that reads a backup from the data directory of a stopped coordinator.

use std::sync::Arc;

use backup::export::ExportError;
use backup::store::{BackupInfo, BackupStore, RecencyClaim, StoreError};
use bytes::Bytes;
use coordinator::maintenance::offline::OfflineDataDir;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use proto::env::{BoxFuture, Env};
use proto_types::BundleId;

const CHUNK_BYTES: u64 = 1 << 20;

/// One backup in an [`OfflineDataDir`] data directory, with all of its bundles present.
pub(crate) struct OfflineBackupStore {
    offline: Arc<OfflineDataDir>,
    info: BackupInfo,
    env: Env,
}

impl OfflineBackupStore {
    /// The caller must have verified that all of the backup's bundles are intact.
    pub(crate) const fn new(offline: Arc<OfflineDataDir>, info: BackupInfo, env: Env) -> Self {
        Self { offline, info, env }
    }
}

impl BackupStore for OfflineBackupStore {
    fn backup(&self) -> &BackupInfo {
        &self.info
    }

    fn offered_as(&self) -> RecencyClaim {
        // A single coordinator cannot tell which backup is the latest.
        RecencyClaim::Exactly
    }

    fn read(
        &self,
        bundle: BundleId,
        offset: u64,
        length: u64,
    ) -> BoxStream<'_, Result<Bytes, StoreError>> {
        let bytes = match self.info.bundle(bundle) {
            Ok(entry) => entry.bytes,
            Err(error) => return stream::once(async move { Err(error) }).boxed(),
        };
        let end = match length {
            0 => bytes,
            length => offset.saturating_add(length).min(bytes),
        };
        stream::try_unfold(offset, move |at| async move {
            if at >= end {
                return Ok(None);
            }
            let want = usize::try_from((end - at).min(CHUNK_BYTES)).unwrap_or_default();
            let offline = self.offline.clone();
            let read = self
                .env
                .blocking("read a bundle", move || offline.read(bundle, at, want))
                .await
                .map_err(ExportError::from)??;
            if read.is_empty() {
                // The file was truncated after it was checked.
                return Err(StoreError::Length {
                    id: bundle,
                    expected: end - offset,
                    found: at - offset,
                });
            }
            let next = at + read.len() as u64;
            Ok(Some((Bytes::from(read), next)))
        })
        .boxed()
    }

    fn report_damaged(&self, _bundle: BundleId) -> BoxFuture<'_, ()> {
        // There is no other copy.
        Box::pin(std::future::ready(()))
    }
}

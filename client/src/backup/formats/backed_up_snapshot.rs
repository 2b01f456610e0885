//! Reads the Vault or Consul snapshot of a backup into memory, so that nothing is written to disk.

use std::io::{self, Cursor, Read};
use std::sync::Arc;

use backup::OpenedBackup;
use backup::restore::{RestoreError, RestoreOptions};
use bytes::Bytes;
use proto::v1::ReadPurpose;
use proto_types::Code;
use serde::Serialize;
use source_http::{BackedUpSource, KEYS, SnapshotOrigin, blocking, file_of, unusable_snapshot};
use vault_format::vault::UnsealKeySet;
use vault_format::{Product, Snapshot, SnapshotBytes};

use super::unseal_keys;
use crate::backup::items::browse::warn_about_backup;
use crate::backup::readings::SourceAge;
use crate::backup::{BackupKey, BackupRef, Repository, TrustView};
use crate::{Client, Error, Result};

/// The snapshot of one source in a backup.
pub struct BackedUpSnapshot {
    pub snapshot: Snapshot,
    /// The Consul KV prefix that holds Vault's storage.
    pub folder: Option<String>,
    /// The backed-up unseal keys, which may be missing or outdated.
    pub keys: UnsealKeySet,
    pub reading: SnapshotReading,
    opened: OpenedBackup,
    client: Option<Client>,
}

/// The backup that has a snapshot, and when its source was read.
#[derive(Serialize)]
pub struct SnapshotReading {
    pub backup: String,
    #[serde(flatten)]
    pub age: Option<SourceAge>,
}

struct SnapshotInMemory(Bytes);

impl SnapshotBytes for SnapshotInMemory {
    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Cursor::new(self.0.clone())))
    }
}

impl Repository {
    /// Downloads a backup's snapshot of `product`, and reports its age. `name` chooses among several
    /// sources.
    #[proto::boxed]
    pub async fn read_snapshot(
        &self,
        backup: &BackupRef,
        product: Product,
        name: Option<String>,
        key: &BackupKey,
    ) -> Result<BackedUpSnapshot> {
        let session = self.session();
        let located = self.locate(&backup.cluster, backup.selector(), ReadPurpose::Read).await?;
        let opened = located.open(key, session).await?;
        warn_about_backup(&opened, session.observer());
        if let Some(summary) = TrustView::of(&opened).summary() {
            session.observer().note(&summary);
        }
        let id = opened.info().id().to_string();
        let named = name.as_ref().map(|name| format!(" in the source {name}")).unwrap_or_default();
        let missing = || {
            let message = format!("{id} has no {} snapshot{named}", product.name());
            Error::new(Code::NothingMatches, message)
                .with_remedy(format!("run `strongroom backup show {id}` to list its sources"))
        };
        let mut request = RestoreOptions::default();
        request.choice.sources = name.map(|name| [name].into());
        let is_own_kind: fn(&SnapshotOrigin) -> bool = match product {
            Product::Vault => |origin| !origin.vault.is_empty(),
            Product::Consul => |origin| !origin.consul.is_empty(),
        };
        let source = match BackedUpSource::of(&opened, request, is_own_kind) {
            Err(RestoreError::NothingMatches) => return Err(missing()),
            source => source?,
        };
        // Vault may store its data in Consul.
        let writer = if source.origin.consul.is_empty() { Product::Vault } else { Product::Consul };
        let bytes = source.file(file_of(writer)).await?.ok_or_else(missing)?;
        let bytes = Arc::new(SnapshotInMemory(Bytes::from_owner(bytes)));
        let snapshot = blocking(move || Snapshot::check(bytes)).await.map_err(unusable_snapshot)?;
        let (mut keys, folder) = (UnsealKeySet::default(), source.origin.folder.clone());
        let mut files = Vec::from_iter(source.file(KEYS).await?);
        if files.is_empty() && source.origin.generation.is_some() {
            let own = (source.source_name(), &source.origin);
            files = unseal_keys::find(session, (&opened, key), own, false).await?;
        }
        // The file has no unseal keys for Consul or auto-unseal. Decryption reports missing keys.
        files.iter().for_each(|file| drop(keys.add_file("the backup", file)));
        let ages = SourceAge::of_backup(&opened).await;
        let age = ages.into_iter().find(|age| age.source == source.source_name());
        if let Some(age) = &age {
            session.observer().note(&format!("{id}: {}", age.summary(session)));
        }
        let (reading, client) = (SnapshotReading { backup: id, age }, self.client().cloned());
        Ok(BackedUpSnapshot { snapshot, folder, keys, reading, opened, client })
    }
}

impl BackedUpSnapshot {
    /// Records in the audit log that a secret value is about to be shown. A bucket has no audit log.
    #[proto::boxed]
    pub async fn record_reveal(&self) -> Result<()> {
        let Some(client) = &self.client else { return Ok(()) };
        client.record_reveal(self.opened.info()).await
    }
}

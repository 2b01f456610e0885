//! Recovers backups that are newer than the coordinator snapshot being restored, from the catalog
//! of backups in the object storage bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use backup::text::escape::plain;
use bytes::Bytes;
use coordinator_snapshot::{RecoveredCluster, RestorableSnapshot, SnapshotCatalog};
use proto::v1::restore_client::RestoreClient;
use proto::{ApiError, v1};
use proto_types::{BackupId, BundleId, Code, LogIndex, Sequence, SignedHeader};
use serde::Serialize;

use crate::{Client, Error, Observer, Result};

/// Idle timeout for the catalog stream.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const HEADERS_PER_CALL: usize = 32;

/// The backups that the catalog added to the snapshot.
#[derive(Debug, Clone, Default, Serialize)]
pub struct CatalogView {
    /// The number of added backups.
    pub backups: u64,
    /// The newest added backup of each cluster. After a rollback, the snapshot may have a newer one.
    pub newest: Vec<String>,
    /// Clusters that enrolled after the snapshot.
    pub new_clusters: Vec<String>,
    /// Backups that failed verification, and records that are damaged or missing.
    pub rejected: Vec<String>,
    /// Clusters whose backups come from two histories, because the coordinators were rolled back.
    pub forked_clusters: Vec<String>,
    /// The original number of each backup that has a new one, by its new ID.
    pub renumbered: BTreeMap<String, u64>,
}

impl CatalogView {
    fn add(&mut self, cluster: &RecoveredCluster, observer: &dyn Observer) {
        let name = plain(&cluster.name);
        let backup = |sequence: &Sequence| BackupId::new(&name, *sequence).to_string();
        self.backups += cluster.added.len() as u64;
        self.newest.extend(cluster.added.last().map(backup));
        self.new_clusters.extend(cluster.is_new.then(|| name.clone()));
        self.rejected.extend(cluster.rejected.iter().map(backup));
        let unlisted = cluster.unlisted.iter().map(backup);
        self.rejected.extend(unlisted.map(|it| format!("{it} (and any backups right before it)")));
        let pruned = Vec::from_iter(cluster.pruned.iter().map(|it| backup(&it.sequence)));
        if !pruned.is_empty() {
            let names = crate::name_list::first_names(&pruned);
            observer.warn(&format!(
                "skipping backups that were pruned, or whose objects were deleted: {names}"
            ));
        }
        let renumbered = cluster.renumbered.iter();
        self.renumbered.extend(renumbered.map(|(original, new)| (backup(new), original.get())));
        if cluster.is_forked {
            self.forked_clusters.push(name.clone());
            let numbers = match cluster.renumbered.first().zip(cluster.renumbered.last()) {
                Some(((_, first), (_, last))) => format!(
                    ". Both used the same numbers, so those backups are now {} to {}",
                    backup(first),
                    backup(last)
                ),
                None => String::new(),
            };
            observer.warn(&format!(
                "found two histories of cluster {name}, because the coordinators were rolled back; \
                 the backups of both are kept, and the latest commit is the newest{numbers}"
            ));
        }
        if let Some(key) = cluster.new_signing_key.map(|key| key.fingerprint()) {
            observer.warn(&format!(
                "signing key {key} of cluster {name} is not in the snapshot; compare it with \
                 `strongroom agent keys` on that cluster"
            ));
        }
        if let Some(renamed) = &cluster.renamed_predecessor {
            observer.warn(&format!(
                "two clusters were enrolled as {name}; the earlier one is now named {renamed}"
            ));
        }
        if cluster.has_retired_recovery_key {
            observer.warn(&format!(
                "some recovered backups of {name} are encrypted with a previous recovery key, so \
                 the rotation has resumed; keep the previous shares until `strongroom key status` \
                 shows that it is complete"
            ));
        }
        if cluster.has_newer_recovery_key {
            observer.warn(&format!(
                "the recovery key was rotated after the snapshot; restore backups of {name} with \
                 the new recovery key or the cluster key"
            ));
        }
    }

    /// Fails if the catalog may list backups that were not recovered.
    pub fn require_complete(&self) -> Result<()> {
        if self.rejected.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the snapshot is restored, but these entries of the bucket's catalog are missing or \
             damaged, or failed signature verification and were left out: {}",
            self.rejected.join(", ")
        );
        Err(Error::new(Code::Partial, message).with_remedy(
            "check each cluster's newest backup with `strongroom backup list`, and check who can \
             write to the bucket",
        ))
    }
}

/// Merges the catalog into `found`. Returns the new encoded state, if it changed.
///
/// A restored fleet deletes the objects that it has fetched, and newer backups share them. So if the
/// snapshot depends on the bucket, an unreadable catalog is an error.
pub(super) async fn merge(
    client: &Client,
    found: &mut RestorableSnapshot,
    has_other_bundles: bool,
) -> Result<(CatalogView, Option<Vec<u8>>)> {
    let records = match read_records(client, None).await {
        Ok(records) => records,
        Err(error) if found.needs_catalog() && !has_other_bundles => {
            let message =
                format!("cannot read the bucket's catalog, so nothing was restored: {error:#}");
            return Err(Error::new(error.code(), message).with_remedy(
                "give the coordinator the lost fleet's [bucket] section and restart it; to give up \
                 all backups made after the snapshot, pass --skip-catalog",
            ));
        }
        // The coordinator has no bucket, or is of a release without a catalog.
        Err(error) if error.code() == Code::InvalidConfig && !found.uses_bucket() => Vec::new(),
        Err(error) => {
            client.observer().warn(&format!(
                "cannot read the bucket's catalog, so backups made after the snapshot are not \
                 recovered: {error:#}"
            ));
            Vec::new()
        }
    };
    let catalog = SnapshotCatalog::decode(found, records)?;
    add_backups(client, &catalog, found).await
}

/// Verifies the catalog's backups and adds them to `found`. Returns the new encoded state, if it
/// changed.
pub(crate) async fn add_backups(
    client: &Client,
    catalog: &SnapshotCatalog,
    found: &mut RestorableSnapshot,
) -> Result<(CatalogView, Option<Vec<u8>>)> {
    let mut view = CatalogView::default();
    let headers = read_headers(client, &catalog.objects()).await?;
    view.rejected.extend(catalog.damaged().iter().map(|name| format!("catalog/{name}")));
    let (clusters, state) = catalog.merge_into(found, &headers).unzip();
    clusters.iter().flatten().for_each(|cluster| view.add(cluster, client.observer()));
    Ok((view, state))
}

/// Reads all catalog records with their names. With `claim_after`, the coordinator first claims the
/// bucket for the next generation.
pub(crate) async fn read_records(
    client: &Client,
    claim_after: Option<u32>,
) -> std::result::Result<Vec<(String, Vec<u8>)>, ApiError> {
    let opening = client.call("reading the bucket's catalog", |channel| async move {
        let request = v1::ReadCatalogRequest { claim_after };
        RestoreClient::new(channel).read_catalog(request).await
    });
    let mut parts = opening.await?;
    let mut records: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    let timed_out =
        |_| ApiError::new(Code::DeadlineExceeded, "timed out waiting for the bucket's catalog");
    while let Some(part) =
        tokio::time::timeout(READ_TIMEOUT, parts.message()).await.map_err(timed_out)??
    {
        records.entry(part.name).or_default().extend_from_slice(&part.data);
    }
    Ok(records.into_iter().collect())
}

/// Reads the signed headers of the objects that exist.
async fn read_headers(
    client: &Client,
    objects: &[(BundleId, LogIndex)],
) -> Result<BTreeMap<BundleId, SignedHeader>> {
    let mut headers = BTreeMap::new();
    for batch in objects.chunks(HEADERS_PER_CALL) {
        let objects = batch.iter().map(|(bundle, generation)| v1::BucketObject {
            bundle_id: Bytes::copy_from_slice(bundle.as_bytes()),
            generation: generation.get(),
        });
        let request = v1::ReadObjectHeadersRequest { objects: objects.collect() };
        let reading = rpc!(
            client,
            "reading bundle headers from the bucket",
            RestoreClient::read_object_headers,
            request
        );
        for ((bundle, _), found) in batch.iter().zip(reading.await?.headers) {
            let header = SignedHeader::from_parts(&found.header, &found.signature).ok();
            headers.extend(header.map(|header| (*bundle, header)));
        }
    }
    Ok(headers)
}

//! Presents a snapshot that was saved with Vault's or Consul's own tools as a backup source.

use source_http::{ServerEndpoint, SnapshotOrigin, SnapshotSource};
use vault_format::{ArchiveError, Product, Snapshot};

use crate::{KIND, consul, records};

/// Returns the items that the restore target of `product` needs. A Consul snapshot may hold a Vault.
/// The file records no address, so its origin has an empty one.
#[proto::boxed]
pub async fn source_of_snapshot(
    snapshot: Snapshot,
    product: Product,
) -> Result<SnapshotSource, ArchiveError> {
    let unknown = vec![ServerEndpoint::default()];
    if product == Product::Consul {
        let origin = SnapshotOrigin { consul: unknown, ..SnapshotOrigin::default() };
        return consul::source::items(consul::KIND.name, origin, snapshot, Vec::new()).await;
    }
    let (about, generation) =
        snapshot.vault(None).map(|it| (records::about(&it), it.generation))?;
    let folders = snapshot.vault_folders();
    let folder = folders.first().filter(|_| snapshot.product == Product::Consul);
    let origin = SnapshotOrigin {
        vault: unknown,
        folder: folder.map(|folder| (*folder).to_owned()),
        generation: Some(generation),
        ..SnapshotOrigin::default()
    };
    let mut source = SnapshotSource::new(KIND.name, &origin, about);
    source.add_snapshot(snapshot);
    Ok(source)
}

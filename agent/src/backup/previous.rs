//! Loads the newest backup's keys, items and blob locations.
//!
//! The encrypted bundles come from the local cache, or from the coordinators if they are not
//! cached. The agent can therefore lose everything except its KEK and signing key.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::keys::pin_store::SeenHead;
use backup::source::EntryVersion;
use backup::store::{BackupSelector, FleetBackupStore, read_small};
use bundle::{BundleExpectation, Keyring, Manifest, OpenedManifest, SourceReading};
use proto::fleet_client::FleetClient;
use proto::v1::{self, ReadPurpose};
use proto_types::{BundleId, BundleKind, ClusterId, FleetId, KeyFingerprint, Sequence};

use super::base_manifest::BaseManifest;
use super::{BackupError, open_error};
use crate::state_dir::StateDir;

/// Identifies the newest acknowledged backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupHead {
    pub(crate) sequence: Sequence,
    pub(crate) manifest: BundleId,
    pub(crate) key_bundle: BundleId,
    pub(crate) wraps: BundleId,
}

impl BackupHead {
    pub(crate) fn from_wire(backup: &v1::Point) -> Result<Self, BackupError> {
        let id =
            |bytes: &[u8], what| BundleId::from_slice(bytes).map_err(|_| BackupError::Answer(what));
        Ok(Self {
            sequence: Sequence::new(backup.sequence),
            manifest: id(&backup.manifest_id, "manifest ID for the latest backup")?,
            key_bundle: id(&backup.key_bundle_id, "key bundle ID for the latest backup")?,
            wraps: id(&backup.wraps_id, "wrapped keys ID for the latest backup")?,
        })
    }
}

/// The newest backup, decrypted.
pub(crate) struct PreviousBackup {
    pub(crate) head: BackupHead,
    pub(crate) keyring: Arc<Keyring>,
    /// The recovery key for which its keys are wrapped.
    pub(crate) recovery: KeyFingerprint,
    pub(crate) base: BaseManifest,
    /// All items of the backup. This is the only long-lived reference, because the next backup's
    /// list is built from it in place.
    pub(crate) current: Arc<Manifest>,
    /// The cached version of each item in `current`, if known.
    pub(crate) hints: Vec<Option<EntryVersion>>,
    /// The readings of `current`, or the later ones of an unchanged backup.
    pub(crate) readings: Vec<SourceReading>,
    /// Every bundle that the backup needs.
    pub(crate) needs: BTreeSet<BundleId>,
    /// Whether the coordinators lack some of those bundles, because they were restored from a
    /// snapshot without them.
    pub(crate) is_absent: bool,
}

/// Loads the encrypted bundles of the newest backup.
pub(crate) struct BundleLoader<'a> {
    pub(crate) state_dir: &'a StateDir,
    pub(crate) client: &'a Arc<FleetClient>,
    pub(crate) cluster_name: &'a str,
    pub(crate) fleet: FleetId,
    pub(crate) cluster: ClusterId,
}

impl BundleLoader<'_> {
    /// Returns the fleet, cluster and signer that every bundle of this cluster must match.
    pub(crate) fn expect(&self) -> BundleExpectation {
        BundleExpectation::of(self.fleet, self.cluster)
            .signed_by(self.state_dir.signing_key().public())
    }

    /// Returns an encrypted bundle of `head`: the cached copy if it is intact, otherwise the
    /// coordinators' copy.
    pub(crate) async fn load_encrypted(
        &self,
        head: &BackupHead,
        id: BundleId,
        kind: BundleKind,
    ) -> Result<Vec<u8>, BackupError> {
        let path = self.state_dir.bundle(id);
        let env = self.client.env();
        let kept = env
            .blocking("read a cached bundle", move || {
                std::fs::read(path).ok().filter(|bytes| BundleId::of(bytes) == id)
            })
            .await?;
        if let Some(bytes) = kept {
            return Ok(bytes);
        }
        let selector = BackupSelector::Sequence(head.sequence);
        let (client, cluster) = (self.client.clone(), self.cluster_name);
        let store = FleetBackupStore::open(client, cluster, selector, ReadPurpose::Restore).await?;
        let bytes = read_small(&store, id, kind).await?;
        let path = self.state_dir.bundle(id);
        let copy = bytes.clone();
        // Decryption verifies the bytes. A copy that could not be cached is fetched again next
        // time.
        let kept = env.blocking("cache a bundle", move || std::fs::write(path, copy)).await?;
        if let Err(error) = kept {
            tracing::warn!(%error, "cannot cache a downloaded bundle");
        }
        Ok(bytes)
    }

    /// Decrypts the newest backup.
    pub(crate) async fn open(&self, head: BackupHead) -> Result<PreviousBackup, BackupError> {
        let expect = self.expect();
        let wraps = self.load_encrypted(&head, head.wraps, BundleKind::Wraps).await?;
        let wraps = self
            .state_dir
            .store_secret()
            .open_wraps(&wraps, &expect.with_id(head.wraps))
            .map_err(open_error("the wrapped keys of the previous backup"))?;
        let recovery = wraps.names.recovery_key;
        let keys = self.load_encrypted(&head, head.key_bundle, BundleKind::Key).await?;
        let keys =
            bundle::open_key_bundle(&keys, &wraps.content_key, &expect.with_id(head.key_bundle))
                .map_err(open_error("the key bundle of the previous backup"))?;
        let keyring = Arc::new(keys.keyring);
        let newest = self.manifest(&head, head.manifest, &keyring).await?;
        let (base_id, named) = (newest.manifest.form.base(), newest.manifest.config_bundles());
        let (base, current) = if base_id.is_zero() {
            (of_file(head.manifest, &newest), newest.manifest)
        } else {
            let opened = self.manifest(&head, base_id, &keyring).await?;
            let base = of_file(base_id, &opened).before(&newest.manifest, &opened.manifest.items);
            (base, bundle::merge(base_id, opened.manifest, newest.manifest)?)
        };
        let needs = needs_of(&head, &base, &named);
        let readings = current.readings.clone();
        let (current, hints, is_absent) = (Arc::new(current), vec![], false);
        Ok(PreviousBackup {
            head,
            keyring,
            recovery,
            base,
            current,
            hints,
            readings,
            needs,
            is_absent,
        })
    }

    async fn manifest(
        &self,
        head: &BackupHead,
        id: BundleId,
        keyring: &Keyring,
    ) -> Result<OpenedManifest, BackupError> {
        let bytes = self.load_encrypted(head, id, BundleKind::Manifest).await?;
        bundle::open_manifest(&bytes, keyring, &self.expect().with_id(id))
            .map_err(open_error("the manifest of the previous backup"))
    }
}

impl PreviousBackup {
    /// Returns the record of this backup that is kept for rollback detection.
    pub(crate) fn seen(&self) -> SeenHead {
        SeenHead {
            sequence: self.head.sequence,
            manifest: self.head.manifest,
            manifest_sequence: self.current.sequence,
            committed_ms: None,
        }
    }

    /// Returns the index of a source's item in `current`.
    pub(crate) fn index_of(&self, source: &str, path: &[u8]) -> Option<usize> {
        let of = |item: &bundle::Item| {
            (item.key.source.as_str(), item.key.path.as_slice()).cmp(&(source, path))
        };
        self.current.items.binary_search_by(of).ok()
    }

    /// Returns the config bundles that the backup needs.
    pub(crate) fn config_bundles(&self) -> BTreeSet<BundleId> {
        let head = &self.head;
        let others = [head.manifest, head.key_bundle, head.wraps, self.base.id];
        self.needs.iter().filter(|id| !others.contains(id)).copied().collect()
    }
}

fn of_file(id: BundleId, opened: &OpenedManifest) -> BaseManifest {
    let dek = opened.file.header.header().dek_ids.first().copied();
    let base = BaseManifest::of(id, opened.manifest.sequence, dek, opened.manifest.items.iter());
    BaseManifest { metadata: opened.manifest.metadata.clone(), ..base }
}

/// Returns every bundle that a backup needs: its own three files, its base manifest, and the config
/// bundles of both manifests.
pub(crate) fn needs_of(
    head: &BackupHead,
    base: &BaseManifest,
    delta_bundles: &BTreeSet<BundleId>,
) -> BTreeSet<BundleId> {
    let mut needs = &base.bundles | delta_bundles;
    needs.extend([head.manifest, head.key_bundle, head.wraps, base.id]);
    needs
}

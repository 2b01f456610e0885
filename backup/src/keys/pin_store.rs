//! The pin store: a JSON file in which a user's machine records each cluster's signing key, pinned
//! at registration, and the newest backup seen.
//!
//! It detects a coordinator that serves stale state or another cluster's data (invariant K3). The
//! caller chooses the file's path.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

use proto_types::{BundleId, ClusterId, Code, FleetId, LogTime, Sequence, SigningPublicKey};
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use crate::files::{io_code, json_checksum};

const VERSION: u32 = 1;

/// An error from reading, writing or updating the pin store.
#[derive(Debug, thiserror::Error)]
pub enum HeadsError {
    /// A file system operation failed.
    #[error(
        "cannot {what} {} (the file in which this machine remembers each cluster's signing key): \
         {source}",
        crate::text::escape::path(path)
    )]
    Io {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    #[error(
        "{} is damaged ({source}). In this file, this machine remembers each cluster's signing \
         key and newest backup. Replace it with a copy, or move it away to continue. Without \
         it, this machine cannot detect a rollback to older backups until it has seen each \
         cluster again",
        crate::text::escape::path(path)
    )]
    Damaged { path: PathBuf, source: serde_json::Error },
    /// The file was written by a newer version.
    #[error(
        "the file of trusted cluster signing keys, {}, has the unsupported version {found}; use a newer strongroom",
        crate::text::escape::path(path)
    )]
    Version { path: PathBuf, found: u32 },
    /// A different key is already pinned.
    #[error(
        "this machine trusts signing key {pinned} for cluster {name}, not {offered}. If the \
         cluster's agent was set up again, remove the cluster's entry from pins.json"
    )]
    OtherKey {
        name: String,
        /// Fingerprint of the pinned key.
        pinned: String,
        /// Fingerprint of the offered key.
        offered: String,
    },
    /// The name now refers to a different cluster.
    #[error(
        "the coordinator returned a different cluster for the name {name}: its ID is {offered}, \
         but this machine knows it as {known}. If the cluster was registered again, run `strongroom \
         cluster pin {name}` with its agent's fingerprint; otherwise, try another coordinator"
    )]
    OtherCluster {
        name: String,
        /// The cluster that the name referred to before.
        known: ClusterId,
        /// The cluster that the coordinator offered.
        offered: ClusterId,
    },
}

impl HeadsError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Io { source, .. } => io_code(source),
            Self::Damaged { .. } => Code::Damaged,
            Self::Version { .. } => Code::UnsupportedVersion,
            Self::OtherKey { .. } => Code::BadSignature,
            Self::OtherCluster { .. } => Code::WrongCluster,
        }
    }
}

/// The newest backup seen of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SeenHead {
    pub sequence: Sequence,
    pub manifest: BundleId,
    /// The backup for which the manifest was written. It is older than `sequence` if nothing
    /// changed.
    pub manifest_sequence: Sequence,
    /// Commit time reported by the coordinators. Absent in records from older versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub committed_ms: Option<LogTime>,
}

/// The pin store entry of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KnownCluster {
    pub fleet: FleetId,
    pub name: String,
    /// The key that signs its bundles, pinned at registration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signing_key: Option<SigningPublicKey>,
    /// Previously pinned keys. Bundles that they signed can be opened but are unverified, because
    /// anyone who obtains such a key can sign with it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_signing_keys: Vec<SigningPublicKey>,
    /// The newest backup seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<SeenHead>,
}

impl KnownCluster {
    /// Returns whether a user has replaced `signer` with another key.
    pub fn has_replaced(&self, signer: &SigningPublicKey) -> bool {
        self.former_signing_keys.contains(signer)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PinStoreFile {
    version: u32,
    clusters: BTreeMap<String, KnownCluster>,
}

/// The pin store.
#[derive(Debug, Clone, Default)]
pub struct KnownHeads {
    path: Option<PathBuf>,
    clusters: BTreeMap<ClusterId, KnownCluster>,
    /// The clusters whose key a user has verified since the last save.
    verified: BTreeSet<ClusterId>,
    /// Whether there are unsaved changes.
    changed: bool,
}

impl KnownHeads {
    /// Creates an empty store that is never saved.
    pub fn in_memory() -> Self {
        Self::default()
    }

    /// Loads the store. A missing file gives an empty store.
    ///
    /// A damaged, newer or unreadable file is an error, and is never treated as empty.
    pub fn load(path: &Path) -> Result<Self, HeadsError> {
        let mut heads = Self { path: Some(path.to_owned()), ..Self::default() };
        let bytes = match std::fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(heads),
            Err(source) => {
                return Err(HeadsError::Io { what: "read", path: path.to_owned(), source });
            }
        };
        let damaged = |source| HeadsError::Damaged { path: path.to_owned(), source };
        // Check the version first, because a newer file has unknown fields.
        if let Some(found) = crate::files::state_files::newer_version(&bytes, VERSION)
            .filter(|_| json_checksum::is_intact(&bytes))
        {
            return Err(HeadsError::Version { path: path.to_owned(), found });
        }
        let stored: PinStoreFile = serde_json::from_slice(&bytes).map_err(damaged)?;
        if !json_checksum::is_intact(&bytes) {
            return Err(damaged(serde::de::Error::custom("checksum mismatch")));
        }
        if stored.version != VERSION {
            return Err(HeadsError::Version { path: path.to_owned(), found: stored.version });
        }
        for (id, cluster) in stored.clusters {
            let id = id.parse().map_err(|error| damaged(serde::de::Error::custom(error)))?;
            heads.clusters.insert(id, cluster);
        }
        Ok(heads)
    }

    /// Returns a cluster's entry.
    pub fn cluster(&self, id: ClusterId) -> Option<&KnownCluster> {
        self.clusters.get(&id)
    }

    /// Pins the key that signs a cluster's bundles. Call [`KnownHeads::save`] afterward.
    ///
    /// Fails if a different key is already pinned.
    pub fn pin(
        &mut self,
        fleet: FleetId,
        id: ClusterId,
        name: &str,
        key: SigningPublicKey,
    ) -> Result<(), HeadsError> {
        let known = self.entry(fleet, id, name);
        match known.signing_key {
            Some(pinned) if pinned != key => Err(HeadsError::OtherKey {
                name: name.to_owned(),
                pinned: pinned.fingerprint().to_string(),
                offered: key.fingerprint().to_string(),
            }),
            _ => {
                let changed = known.signing_key.replace(key).is_none();
                self.changed |= changed;
                Ok(())
            }
        }
    }

    /// Replaces the pinned key with one that a user has verified. Bundles signed with the previous
    /// key can still be opened. Call [`KnownHeads::save`] afterward, which also takes the cluster's name
    /// from any earlier registration.
    pub fn pin_successor(
        &mut self,
        fleet: FleetId,
        id: ClusterId,
        name: &str,
        key: SigningPublicKey,
    ) {
        self.verified.insert(id);
        self.changed = true;
        let known = self.entry(fleet, id, name);
        if known.signing_key == Some(key) {
            return;
        }
        known.former_signing_keys.retain(|former| *former != key);
        known.former_signing_keys.extend(known.signing_key.replace(key));
    }

    /// Removes the names of the verified clusters from all other entries.
    fn release_names(&mut self) {
        for id in &self.verified {
            let Some(owner) = self.clusters.get(id).cloned() else { continue };
            for (other, known) in &mut self.clusters {
                if other != id && known.fleet == owner.fleet && known.name == owner.name {
                    known.name.clear();
                }
            }
        }
    }

    /// Checks that a name still refers to the same cluster, and returns
    /// [`HeadsError::OtherCluster`] if it does not.
    pub fn check_name(
        &self,
        fleet: FleetId,
        name: &str,
        offered: ClusterId,
    ) -> Result<(), HeadsError> {
        // An agent whose cluster was registered again has recorded backups under both IDs.
        if self.cluster(offered).is_some_and(|known| known.fleet == fleet && known.name == name) {
            return Ok(());
        }
        let known = self
            .clusters
            .iter()
            .find(|(_, known)| known.fleet == fleet && known.name == name)
            .map(|(id, _)| *id);
        match known {
            Some(known) if known != offered => {
                Err(HeadsError::OtherCluster { name: name.to_owned(), known, offered })
            }
            _ => Ok(()),
        }
    }

    /// Records a decrypted and verified backup if it is newer than the known one. Returns whether
    /// anything changed, in which case [`KnownHeads::save`] should be called.
    pub fn observe(&mut self, fleet: FleetId, id: ClusterId, name: &str, seen: SeenHead) -> bool {
        let known = self.entry(fleet, id, name);
        if known.head.is_some_and(|head| head.sequence >= seen.sequence) {
            return false;
        }
        known.head = Some(seen);
        self.changed = true;
        true
    }

    /// Ignores the backups that were committed after `time`. The file keeps them.
    #[must_use]
    pub fn as_of(mut self, time: LogTime) -> Self {
        for known in self.clusters.values_mut() {
            known.head.take_if(|head| head.committed_ms.is_some_and(|committed| committed > time));
        }
        self
    }

    /// Saves any changes, if the store has a file. Takes a lock, merges concurrent changes from
    /// other processes, and replaces the file atomically with fsync and rename.
    ///
    /// Fails if another process has pinned a different key in the meantime.
    pub fn save(&mut self) -> Result<(), HeadsError> {
        let Some(path) = self.path.clone().filter(|_| self.changed) else { return Ok(()) };
        let io = |what| {
            let path = path.clone();
            move |source| HeadsError::Io { what, path, source }
        };
        // Use a separate lock file, because a lock on the store itself would not survive the
        // rename.
        let lock = File::create(path.with_added_extension("lock")).map_err(io("lock"))?;
        rustix::fs::flock(&lock, FlockOperation::LockExclusive)
            .map_err(|error| io("lock")(error.into()))?;
        self.merge(Self::load(&path)?)?;
        self.release_names();
        let clusters =
            self.clusters.iter().map(|(id, known)| (id.to_string(), known.clone())).collect();
        let text = serde_json::to_vec_pretty(&PinStoreFile { version: VERSION, clusters })
            .map_err(|error| io("write")(error.into()))?;
        let text = json_checksum::append_checksum(text);
        proto::atomic_file::write(&path, &text).map_err(io("write"))?;
        self.verified.clear();
        self.changed = false;
        Ok(())
    }

    /// Returns the entries with this name or ID as a store that is never saved. Pass it to
    /// [`Self::merge`] afterward, so that reading many clusters needs only one save.
    pub fn subset(&self, name: &str, id: ClusterId) -> Self {
        let entries =
            self.clusters.iter().filter(|(known_id, known)| **known_id == id || known.name == name);
        Self {
            clusters: entries.map(|(id, known)| (*id, known.clone())).collect(),
            ..Self::default()
        }
    }

    /// Merges another store's entries, without losing any pin or observed backup.
    pub fn merge(&mut self, stored: Self) -> Result<(), HeadsError> {
        for (id, theirs) in stored.clusters {
            let ours = self.cluster(id);
            let followed = |known: Option<&KnownCluster>, key: Option<SigningPublicKey>| {
                known.zip(key).is_some_and(|(known, key)| known.former_signing_keys.contains(&key))
            };
            // A user can return to a former key, so each store may list the other's key as former.
            let is_ours_newer = self.verified.contains(&id) && followed(ours, theirs.signing_key);
            if !is_ours_newer && followed(Some(&theirs), ours.and_then(|ours| ours.signing_key)) {
                // Another process learned of the successor key first.
                let known = self.entry(theirs.fleet, id, &theirs.name);
                known.signing_key = theirs.signing_key;
                known.former_signing_keys.clone_from(&theirs.former_signing_keys);
            } else if followed(ours, theirs.signing_key) {
                // This process already has the successor key.
            } else if let Some(key) = theirs.signing_key {
                self.pin(theirs.fleet, id, &theirs.name, key)?;
            }
            if let Some(head) = theirs.head {
                self.observe(theirs.fleet, id, &theirs.name, head);
            }
            self.entry(theirs.fleet, id, &theirs.name);
        }
        Ok(())
    }

    fn entry(&mut self, fleet: FleetId, id: ClusterId, name: &str) -> &mut KnownCluster {
        let known = self.clusters.entry(id).or_insert_with(|| KnownCluster {
            fleet,
            name: String::new(),
            signing_key: None,
            former_signing_keys: Vec::new(),
            head: None,
        });
        if known.name.is_empty() {
            name.clone_into(&mut known.name);
        }
        known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLEET: FleetId = FleetId::from_bytes([1; 16]);
    const CLUSTER: ClusterId = ClusterId::from_bytes([2; 16]);

    fn seen(sequence: u64) -> SeenHead {
        SeenHead {
            sequence: Sequence::new(sequence),
            manifest: BundleId::from_bytes([3; 32]),
            manifest_sequence: Sequence::new(1),
            committed_ms: Some(LogTime::from_millis(7)),
        }
    }

    #[test]
    fn heads_persist_and_never_decrease() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("pins.json");
        let mut heads = KnownHeads::load(&path).unwrap();
        heads.pin(FLEET, CLUSTER, "prod", SigningPublicKey::from_bytes([9; 32])).unwrap();
        assert!(heads.observe(FLEET, CLUSTER, "prod", seen(5)));
        assert!(!heads.observe(FLEET, CLUSTER, "prod", seen(4)));
        heads.save().unwrap();

        let mut again = KnownHeads::load(&path).unwrap();
        let known = again.cluster(CLUSTER).unwrap();
        assert_eq!(known.head, Some(seen(5)));
        assert_eq!(known.signing_key, Some(SigningPublicKey::from_bytes([9; 32])));
        let other = again.pin(FLEET, CLUSTER, "prod", SigningPublicKey::from_bytes([8; 32]));
        assert_eq!(other.unwrap_err().code(), Code::BadSignature);
        assert!(again.check_name(FLEET, "prod", CLUSTER).is_ok());
        // A head that a grant has proved does not reserve the name, until the cluster is pinned.
        let (mut granted, other) = (KnownHeads::in_memory(), ClusterId::ZERO);
        granted.entry(FLEET, CLUSTER, "");
        assert!(granted.check_name(FLEET, "prod", other).is_ok());
        granted.entry(FLEET, CLUSTER, "prod");
        assert!(granted.check_name(FLEET, "prod", other).is_err());
        let swapped = again.check_name(FLEET, "prod", ClusterId::ZERO);
        assert_eq!(swapped.unwrap_err().code(), Code::WrongCluster);
    }

    #[test]
    fn heads_from_concurrent_processes_are_merged() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("pins.json");
        let (mut one, mut two) =
            (KnownHeads::load(&path).unwrap(), KnownHeads::load(&path).unwrap());
        two.save().unwrap();
        assert!(!path.exists(), "nothing changed, so nothing is written");
        one.pin(FLEET, CLUSTER, "prod", SigningPublicKey::from_bytes([9; 32])).unwrap();
        one.observe(FLEET, CLUSTER, "prod", seen(5));
        two.observe(FLEET, CLUSTER, "prod", seen(4));
        two.observe(FLEET, ClusterId::from_bytes([7; 16]), "other", seen(1));
        one.save().unwrap();
        two.save().unwrap();
        let again = KnownHeads::load(&path).unwrap();
        let known = again.cluster(CLUSTER).unwrap();
        assert_eq!(known.head, Some(seen(5)));
        assert_eq!(known.signing_key, Some(SigningPublicKey::from_bytes([9; 32])));
        assert!(again.cluster(ClusterId::from_bytes([7; 16])).is_some());
    }

    #[test]
    fn former_key_can_be_pinned_again() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("pins.json");
        let [first, second] = [8, 9].map(|byte| SigningPublicKey::from_bytes([byte; 32]));
        let pin = |key| {
            let mut heads = KnownHeads::load(&path).unwrap();
            heads.pin_successor(FLEET, CLUSTER, "prod", key);
            heads.save().unwrap();
            heads
        };
        pin(first);
        let mut outdated = pin(second);
        pin(first);
        outdated.observe(FLEET, CLUSTER, "prod", seen(1));
        outdated.save().unwrap();
        let heads = KnownHeads::load(&path).unwrap();
        let known = heads.cluster(CLUSTER).unwrap();
        assert_eq!(known.signing_key, Some(first));
        assert_eq!(known.former_signing_keys, [second]);
    }

    #[test]
    fn name_follows_a_cluster_that_was_registered_again() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("pins.json");
        let (again, key) = (ClusterId::from_bytes([7; 16]), SigningPublicKey::from_bytes([9; 32]));
        let mut heads = KnownHeads::load(&path).unwrap();
        heads.observe(FLEET, CLUSTER, "prod", seen(5));
        assert!(heads.check_name(FLEET, "prod", again).is_err());
        heads.observe(FLEET, again, "prod", seen(1));
        assert!(heads.check_name(FLEET, "prod", again).is_ok());
        heads.save().unwrap();

        heads.pin_successor(FLEET, again, "prod", key);
        heads.save().unwrap();
        let heads = KnownHeads::load(&path).unwrap();
        assert!(heads.check_name(FLEET, "prod", again).is_ok());
        assert!(heads.check_name(FLEET, "prod", CLUSTER).is_err());
    }

    #[test]
    fn heads_damaged_file_is_not_treated_as_empty() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("pins.json");
        for (text, code) in [
            ("", Code::Damaged),
            ("{\"version\":1,\"clusters\":{\"zz\":{}}}", Code::Damaged),
            ("{\"version\":2,\"clusters\":{}}", Code::UnsupportedVersion),
            ("{\"version\":2,\"fleets\":[]}", Code::UnsupportedVersion),
        ] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(KnownHeads::load(&path).unwrap_err().code(), code, "{text}");
        }
    }
}

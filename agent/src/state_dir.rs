//! The agent's state directory, which is locked exclusively and holds the cluster key, signing key,
//! instance ID, cache and spool.
//!
//! [`init`] creates the keys. If one is lost later, the agent replaces it and raises a finding
//! (`store_secret`, `backup::lost_keys`).

use std::fs::{File, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use backup::files::{
    git_ignore, io, load_key, make_directory, move_durably, replace, sync_directory, write_new,
};
use bundle::{Kek, RecoveryPublic, SigningKey};
use proto_types::env::Random;
use proto_types::{BundleId, Code, KeyFingerprint, SessionId, Sha256, SigningPublicKey};
use rustix::fs::{FlockOperation, flock};
use source_kubernetes::SecretLocation;

use crate::keys::cluster_key::{
    ClusterKeyStore, FileKekStorage, KEK_FILE, KEK_FILES, KekChange, KekStorage, SecretKekStorage,
};
use crate::keys::identity_secret::StateMirror;
use crate::keys::notices::KeyNotice;
use crate::recent_bundles::RecentBundles;

pub use backup::files::HomeError;

const SIGNING_FILE: &str = "signing.key";
/// Replacement for a lost signing key. It is moved into place once the coordinators have registered
/// it.
const SIGNING_NEXT_FILE: &str = "signing.next";
/// Pending key notices, one per line.
const NOTICES_FILE: &str = "notices";
/// The successor of the configured recovery key.
const RECOVERY_FILE: &str = "recovery-successor";
const INSTANCE_FILE: &str = "instance";
const LOCK_FILE: &str = "lock";
const VERSION_CACHE_DIRECTORY: &str = "cache/hints";
const BUNDLES_DIRECTORY: &str = "cache/bundles";
const SPOOL_DIRECTORY: &str = "spool";

/// The keys that [`init`] created.
#[derive(Debug, Clone)]
pub struct InitReport {
    /// Path of the KEK.
    pub kek: PathBuf,
    /// Path of the signing key.
    pub signing_key: PathBuf,
    /// The public signing key, with which the cluster is registered.
    pub signing_public: SigningPublicKey,
    /// Fingerprint of the public key, for manual comparison.
    pub signing_fingerprint: KeyFingerprint,
}

/// Creates an agent's directory with a new KEK and signing key. Fails if either key already exists.
pub fn init(directory: &Path, random: &dyn Random) -> Result<InitReport, HomeError> {
    git_ignore::create_directory(directory)?;
    make_directory(directory)?;
    let (kek, signing_key) = (directory.join(KEK_FILE), directory.join(SIGNING_FILE));
    for path in [&kek, &signing_key] {
        if std::fs::symlink_metadata(path).is_ok() {
            return Err(HomeError::KeyExists { path: path.clone() });
        }
    }
    for name in KEK_FILES.into_iter().chain([SIGNING_FILE, SIGNING_NEXT_FILE]) {
        git_ignore::ignore(&directory.join(name))?;
    }
    let signing = SigningKey::generate(random);
    write_new(&kek, Kek::generate(random).to_text().as_bytes())?;
    write_new(&signing_key, signing.to_text().as_bytes())?;
    sync_directory(directory)?;
    let signing_public = signing.public();
    let signing_fingerprint = signing_public.fingerprint();
    Ok(InitReport { kek, signing_key, signing_public, signing_fingerprint })
}

/// Marks a directory's signing key as the replacement for a lost one. The agent then recovers the
/// registered key, or begins a lineage with this one.
pub fn mark_signing_key_unregistered(directory: &Path) -> Result<(), HomeError> {
    move_durably(&directory.join(SIGNING_FILE), &directory.join(SIGNING_NEXT_FILE))
}

/// An agent's directory, locked for this process.
pub struct StateDir {
    directory: PathBuf,
    store_secret: ClusterKeyStore,
    signing: RwLock<ActiveSigningKey>,
    instance: SessionId,
    mirror: StateMirror,
    pub(crate) recent_bundles: RecentBundles,
    lock: StateDirLock,
}

/// A file lock that is released on drop.
struct StateDirLock(File);

impl Drop for StateDirLock {
    /// Unlocks explicitly. Closing is not enough, because a child process that is being spawned
    /// holds a copy of every descriptor.
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// The signing key in use.
struct ActiveSigningKey {
    key: Arc<SigningKey>,
    /// Whether the key replaces a lost one and may not be registered with the coordinators yet.
    is_new: bool,
}

impl StateDir {
    /// Opens and locks a directory created by [`init`]. Clears spool files left by a crash. A
    /// missing key is replaced, and reported with the next backup.
    ///
    /// Fails if the directory never had keys, the signing key is damaged, or another agent holds
    /// the lock.
    pub fn open(directory: &Path, random: &dyn Random) -> Result<Self, HomeError> {
        Self::open_with(directory, None, StateMirror::default(), random)
    }

    /// Like [`StateDir::open`], but keeps the KEK in the Kubernetes Secret `secret`, if given.
    ///
    /// Access to the Secret blocks, which requires a multi-threaded runtime. Fails if the Secret
    /// cannot be read and written.
    pub(crate) fn open_with(
        directory: &Path,
        secret: Option<&SecretLocation>,
        mirror: StateMirror,
        random: &dyn Random,
    ) -> Result<Self, HomeError> {
        let signing_path = directory.join(SIGNING_FILE);
        let exists = |name: &str| std::fs::symlink_metadata(directory.join(name)).is_ok();
        let used_before = exists(SIGNING_FILE) || exists(INSTANCE_FILE);
        if !used_before && !exists(KEK_FILE) && secret.is_none() {
            return Err(HomeError::KeyMissing { path: directory.join(KEK_FILE) });
        }
        let lock = take_lock(directory)?;
        remove_temporary_files(directory);
        let signing = match load_key(&signing_path, SigningKey::from_text) {
            Ok(key) => ActiveSigningKey { key: Arc::new(key), is_new: false },
            // Replace only a missing key. A damaged one may be recoverable, so a user must inspect
            // it.
            Err(HomeError::KeyMissing { .. }) => {
                let key = new_signing_key(directory, random)?;
                ActiveSigningKey { key: Arc::new(key), is_new: true }
            }
            Err(error) => return Err(error),
        };
        let note = |change| add_notice(directory, &mirror, KeyNotice::of(change));
        let place: Box<dyn KekStorage> = match secret {
            Some(secret) => Box::new(SecretKekStorage::open(secret, directory)?),
            None => Box::new(FileKekStorage::new(directory.to_owned())),
        };
        let missing = || HomeError::KeyMissing { path: directory.join(KEK_FILE) };
        let store_secret = ClusterKeyStore::open(place, used_before, random, note, missing)?;
        let spool = directory.join(SPOOL_DIRECTORY);
        if spool.exists() {
            std::fs::remove_dir_all(&spool).map_err(io("clear", &spool))?;
        }
        for name in [VERSION_CACHE_DIRECTORY, BUNDLES_DIRECTORY, SPOOL_DIRECTORY] {
            make_own_directory(&directory.join(name))?;
        }
        let instance = instance_id(directory, random)?;
        // The coordinators are about to record the instance ID, and any new signing key.
        mirror.save_blocking()?;
        Ok(Self {
            directory: directory.to_owned(),
            store_secret,
            signing: RwLock::new(signing),
            instance,
            mirror,
            recent_bundles: RecentBundles::default(),
            lock,
        })
    }

    /// Returns the cluster's current KEK.
    pub fn kek(&self) -> Arc<Kek> {
        self.store_secret.current()
    }
    pub(crate) const fn store_secret(&self) -> &ClusterKeyStore {
        &self.store_secret
    }
    pub(crate) const fn mirror(&self) -> &StateMirror {
        &self.mirror
    }
    /// Checks whether the KEK was lost or changed, and handles the change.
    pub(crate) fn check_kek(&self, random: &dyn Random) -> Result<Option<KekChange>, HomeError> {
        let note = |change| self.add_notice(KeyNotice::of(change));
        self.store_secret.refresh(random, note)
    }
    /// Returns the cluster's signing key.
    pub fn signing_key(&self) -> Arc<SigningKey> {
        self.signing.read().unwrap_or_else(PoisonError::into_inner).key.clone()
    }
    /// Returns whether the signing key replaces a lost one and may not be registered yet.
    pub(crate) fn signing_key_is_new(&self) -> bool {
        self.signing.read().unwrap_or_else(PoisonError::into_inner).is_new
    }
    /// Installs the cluster's previous signing key, recovered from a key bundle.
    pub(crate) fn install_recovered_signing_key(
        &self,
        found: &SigningKey,
    ) -> Result<(), HomeError> {
        let path = self.directory.join(SIGNING_NEXT_FILE);
        if std::fs::symlink_metadata(&path).is_ok() {
            std::fs::remove_file(&path).map_err(io("remove", &path))?;
        }
        write_new(&path, found.to_text().as_bytes())?;
        sync_directory(&self.directory)?;
        self.promote_signing_key()
    }
    /// Moves the new signing key into place after the coordinators have registered it.
    pub(crate) fn promote_signing_key(&self) -> Result<(), HomeError> {
        let (next, path) =
            (self.directory.join(SIGNING_NEXT_FILE), self.directory.join(SIGNING_FILE));
        move_durably(&next, &path)?;
        let key = Arc::new(load_key(&path, SigningKey::from_text)?);
        let signing = ActiveSigningKey { key, is_new: false };
        *self.signing.write().unwrap_or_else(PoisonError::into_inner) = signing;
        self.mirror.save_blocking()
    }
    /// Returns the key notices that have not been reported yet.
    pub(crate) fn notices(&self) -> Vec<KeyNotice> {
        let text = std::fs::read_to_string(self.directory.join(NOTICES_FILE)).unwrap_or_default();
        let mut notices: Vec<KeyNotice> =
            text.lines().filter_map(KeyNotice::from_stored_name).collect();
        notices.sort_unstable();
        notices.dedup();
        notices
    }
    /// Records a notice. Call this before making the change, so that a crash cannot lose the
    /// notice.
    pub(crate) fn add_notice(&self, notice: KeyNotice) -> Result<(), HomeError> {
        add_notice(&self.directory, &self.mirror, notice)
    }
    /// Clears the notices after they have been reported.
    pub(crate) fn clear_notices(&self) {
        // If removal fails, the notices are reported again.
        let _ = std::fs::remove_file(self.directory.join(NOTICES_FILE));
    }
    /// Returns the recovery key to encrypt for: the configured one, or its recorded successor.
    pub fn pinned_recovery(&self, configured: RecoveryPublic) -> Result<RecoveryPublic, HomeError> {
        let path = self.directory.join(RECOVERY_FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(configured),
            Err(error) => return Err(io("read", &path)(error)),
        };
        let followed = text.lines().next().unwrap_or_default().strip_prefix("# follows ");
        // Ignore a successor that was recorded for a different configured key.
        if followed != Some(configured.fingerprint().to_string().as_str()) {
            return Ok(configured);
        }
        RecoveryPublic::from_text(&text).map_err(|source| HomeError::Key { path, source })
    }
    /// Saves the successor of the configured recovery key.
    pub(crate) fn save_recovery_successor(
        &self,
        configured: &RecoveryPublic,
        successor: &RecoveryPublic,
    ) -> Result<(), HomeError> {
        let path = self.directory.join(RECOVERY_FILE);
        let text = format!("# follows {}\n{}", configured.fingerprint(), successor.to_text());
        replace(&path, text.as_bytes())?;
        self.mirror.save_blocking()
    }
    /// Returns the ID of this installation, which keeps its epoch across restarts.
    pub const fn instance(&self) -> SessionId {
        self.instance
    }
    /// Returns an ID for this directory during this boot of this machine.
    ///
    /// The lock is exclusive, so any other process with the same ID has exited. The ID differs for
    /// a copy of the directory, after a reboot, and on a clone of the machine that was booted.
    pub fn location_id(&self) -> Result<SessionId, HomeError> {
        let path = self.directory.join(LOCK_FILE);
        let lock = self.lock.0.metadata().map_err(io("stat", &path))?;
        // Without a boot ID, each process gets its own location ID.
        let boot =
            crate::platform::boot_id().unwrap_or_else(|| std::process::id().to_be_bytes().to_vec());
        let (device, file) = (lock.dev().to_be_bytes(), lock.ino().to_be_bytes());
        let hash = Sha256::digest_parts(&[self.instance.as_bytes(), &device, &file, &boot]);
        let mut place = [0; SessionId::LEN];
        place.copy_from_slice(&hash[..SessionId::LEN]);
        Ok(SessionId::from_bytes(place))
    }
    /// Returns the path of the version cache (sled).
    pub fn version_cache_path(&self) -> PathBuf {
        self.directory.join(VERSION_CACHE_DIRECTORY)
    }
    /// Returns the path of the file that records the newest acknowledged backup.
    pub fn heads(&self) -> PathBuf {
        self.directory.join("head.json")
    }
    /// Returns the directory that caches the newest backup's encrypted manifests and key bundles.
    pub fn bundles(&self) -> PathBuf {
        self.directory.join(BUNDLES_DIRECTORY)
    }
    /// Returns the path of a cached bundle.
    pub fn bundle(&self, id: BundleId) -> PathBuf {
        self.bundles().join(id.to_string())
    }
    /// Returns the path of the list of items that the last backup could not back up correctly, one
    /// per line. The list stays on this machine, because paths are plaintext (invariant K1).
    pub fn skipped(&self) -> PathBuf {
        self.directory.join("skipped.txt")
    }
    /// Deletes the previous backup's list of skipped items.
    pub(crate) fn clear_skipped(&self) -> Result<(), HomeError> {
        let path = self.skipped();
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(io("remove", &path)(error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
    /// Appends to the list of skipped items.
    pub(crate) fn add_skipped(&self, lines: &str) -> Result<(), HomeError> {
        let path = self.skipped();
        OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&path)
            .and_then(|mut file| file.write_all(lines.as_bytes()))
            .map_err(io("write", &path))
    }
    /// Returns the path of a spool file.
    pub fn spool(&self, name: &str) -> PathBuf {
        self.directory.join(SPOOL_DIRECTORY).join(name)
    }
}

/// Returns the public signing key in a directory, or that of its pending replacement if it was
/// lost. Takes no lock.
pub fn signing_public(directory: &Path) -> Result<SigningPublicKey, HomeError> {
    let path = directory.join(SIGNING_FILE);
    match load_key(&path, SigningKey::from_text) {
        Err(HomeError::KeyMissing { .. }) => {
            load_key(&directory.join(SIGNING_NEXT_FILE), SigningKey::from_text)
                .map_err(|_| HomeError::KeyMissing { path })
        }
        result => result,
    }
    .map(|key| key.public())
}

/// Removes the unfinished files that a crash left.
fn remove_temporary_files(directory: &Path) {
    for entry in directory.read_dir().into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().ends_with(proto::atomic_file::TEMPORARY_SUFFIX) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

fn take_lock(directory: &Path) -> Result<StateDirLock, HomeError> {
    let path = directory.join(LOCK_FILE);
    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .map_err(io("open the lock file", &path))?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(StateDirLock(lock)),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(HomeError::Locked { path: directory.to_owned() }),
        Err(error) => Err(io("lock", &path)(error.into())),
    }
}

fn instance_id(directory: &Path, random: &dyn Random) -> Result<SessionId, HomeError> {
    let path = directory.join(INSTANCE_FILE);
    // A damaged ID is replaced, which costs only a new epoch.
    if let Some(id) = std::fs::read_to_string(&path).ok().and_then(|t| t.trim().parse().ok()) {
        return Ok(id);
    }
    let id = SessionId::random(random);
    replace(&path, format!("{id}\n").as_bytes())?;
    Ok(id)
}

/// Creates a cache directory that only the agent uses, and resets its mode if others can write to it.
/// Kubernetes makes a whole volume writable by the pod's group at every start.
fn make_own_directory(path: &Path) -> Result<(), HomeError> {
    match make_directory(path) {
        Err(HomeError::Shared { .. }) => {
            match std::fs::set_permissions(path, Permissions::from_mode(0o700)) {
                // Only the owner can change the mode, and the pod now runs with another UID.
                Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                    std::fs::remove_dir_all(path).map_err(io("clear", path))?;
                    make_directory(path)
                }
                result => result.map_err(io("restrict the permissions of", path)),
            }
        }
        made => made,
    }
}

/// Returns the replacement for a lost signing key: one generated at an earlier start, or a new one.
fn new_signing_key(directory: &Path, random: &dyn Random) -> Result<SigningKey, HomeError> {
    let path = directory.join(SIGNING_NEXT_FILE);
    match load_key(&path, SigningKey::from_text) {
        Err(HomeError::KeyMissing { .. }) => {}
        // The file was truncated by a crash before the key could be registered.
        Err(HomeError::Key { source, .. }) if source.code() != Code::UnsupportedVersion => {
            std::fs::remove_file(&path).map_err(io("remove", &path))?;
        }
        result => return result,
    }
    let key = SigningKey::generate(random);
    write_new(&path, key.to_text().as_bytes())?;
    sync_directory(directory)?;
    Ok(key)
}

fn add_notice(directory: &Path, mirror: &StateMirror, notice: KeyNotice) -> Result<(), HomeError> {
    let path = directory.join(NOTICES_FILE);
    OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&path)
        .and_then(|mut file| {
            file.write_all(format!("{}\n", notice.stored_name()).as_bytes())?;
            file.sync_all()
        })
        .map_err(io("write", &path))?;
    sync_directory(directory)?;
    mirror.save_blocking()
}

#[cfg(test)]
#[path = "state_dir_tests.rs"]
mod tests;

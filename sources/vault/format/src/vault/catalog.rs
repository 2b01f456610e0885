//! Decrypts a Vault snapshot, authenticates every entry, and indexes its mounts and secrets.
//!
//! Values are read from the snapshot on demand, so memory use grows with the number of names and
//! not with the data size.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use proto_types::Code;
use serde_json::value::RawValue;

use super::barrier::{SealWrappedValue, VaultPlaintext};
use super::config_item::{ConfigItem, ConfigItemReader, LIST_MATCHING_RELEASE};
use super::damage::{DamagedEntry, UNSEAL_KEY_COPY};
use super::inventory::VaultInventory;
use super::keys::{UnsealKeySet, UnsealKeyShare};
use super::metadata::{VaultOutline, VaultSealConfig};
use super::mounts::{self, VaultMount, split_namespace};
use super::namespaces::NamespaceBarriers;
use super::seal_key::SealError;
use super::secret::{KvSecret, KvSecretVersion, KvVersionState};
use super::tokens::VaultTokens;
use super::unseal::{UnsealOutcome, VaultDecryptError};
use super::{kv, policy};
use crate::core_entries::{AUDIT_TABLES, CLUSTER};
use crate::{ArchiveError, ContentFingerprint, fingerprint_parts};

const UNDECRYPTABLE_ENTRY: ArchiveError =
    ArchiveError::Damaged("an entry cannot be decrypted with the snapshot's keyring");

/// The contents of a Vault, without secret values.
#[derive(Default)]
pub struct VaultCatalog {
    /// Mounts, sorted by path.
    pub mounts: Vec<VaultMount>,
    /// Secrets by path, including the mount path.
    pub secrets: BTreeMap<String, KvSecret>,
    /// Policies, roles, entities and groups by API path.
    pub config_items: BTreeMap<String, ConfigItem>,
    /// All other configuration, such as transit keys and users. Only a full restore can write it.
    pub configured: VaultInventory,
    /// Number of entries that were decrypted.
    pub opened: u64,
    /// Number of entries skipped because their namespace is sealed.
    pub unopened: u64,
    /// The entries that cannot be decrypted although their keys are available.
    pub damaged: Vec<DamagedEntry>,
    /// All tokens if the snapshot was opened with its inventory, and otherwise only the provided
    /// root token.
    pub tokens: VaultTokens,
    /// Paths of the namespaces that have their own seal, and whose keys were not provided.
    pub sealed_namespaces: Vec<String>,
    /// The seals of the namespaces that have their own, by path.
    pub namespace_seals: BTreeMap<String, VaultSealConfig>,
    /// The plugin of each database connection, by API path.
    pub database_plugins: BTreeMap<String, String>,
    /// Log files of the file audit devices.
    pub audit_files: Vec<String>,
    /// Terms of the barrier's keys.
    pub terms: Vec<u32>,
    /// Cluster ID, as reported by `sys/health`.
    pub cluster_id: Option<String>,
}

impl VaultCatalog {
    /// Returns the damaged entry that holds an item, or a secret's `version` or else its newest.
    pub fn damage_of(&self, path: &str, version: Option<u64>) -> Option<&DamagedEntry> {
        let version = version.or(self.secrets.get(path).map(|secret| secret.current));
        let mut entries = self.damaged.iter().filter(|entry| entry.path.as_deref() == Some(path));
        entries.find(|entry| entry.version.is_none() || entry.version == version)
    }

    /// Returns the sealed namespace that contains `path`, if any.
    pub fn sealed_namespace_of(&self, path: &str) -> Option<&str> {
        let path = format!("{path}/");
        self.sealed_namespaces.iter().map(String::as_str).find(|sealed| path.starts_with(sealed))
    }
}

/// A Vault snapshot that was decrypted and authenticated with its unseal keys or seal key.
pub struct DecryptedVault {
    pub catalog: VaultCatalog,
    /// Empty unless the snapshot was opened with [`VaultOutline::open_with_inventory`].
    pub inventory: VaultInventory,
    /// The provided unseal keys that belong to this Vault. Empty with auto-unseal.
    pub shares: Vec<UnsealKeyShare>,
    /// The provided unseal keys that belong to namespaces with their own seal.
    pub namespace_shares: Vec<UnsealKeyShare>,
    /// The combined unseal key, or `None` with auto-unseal.
    unseal_key: Option<VaultPlaintext>,
    outline: VaultOutline,
    barrier: NamespaceBarriers,
    /// Salts of the KV v2 engines, by mount path.
    salts: HashMap<String, VaultPlaintext>,
}

impl VaultOutline {
    /// Returns the keys that belong to this Vault, or an error if they are not enough to unseal it.
    /// Does not reread the snapshot.
    pub fn matching_shares(
        &self,
        keys: &UnsealKeySet,
    ) -> Result<Vec<UnsealKeyShare>, VaultDecryptError> {
        Ok(self.keyring().unseal(keys)?.shares)
    }

    /// Decrypts the keyring, the sealed checksums and every entry.
    ///
    /// Fails if the keys are wrong, or if the checksums do not match. Entries that cannot be
    /// decrypted are listed in [`VaultCatalog::damaged`].
    pub fn open(&self, keys: &UnsealKeySet) -> Result<DecryptedVault, VaultDecryptError> {
        self.decrypt(keys, false)
    }

    /// Like [`Self::open`], but also lists the entries of all engines, which needs more memory.
    pub fn open_with_inventory(
        &self,
        keys: &UnsealKeySet,
    ) -> Result<DecryptedVault, VaultDecryptError> {
        self.decrypt(keys, true)
    }

    fn decrypt(
        &self,
        keys: &UnsealKeySet,
        with_inventory: bool,
    ) -> Result<DecryptedVault, VaultDecryptError> {
        let UnsealOutcome { barrier, key, shares } = self.unseal(keys)?;
        let archive = &self.snapshot.archive;
        if let Some(sealed) = &archive.sealed_sums
            && match &key {
                Some(key) => SealWrappedValue::open(sealed, key),
                None => self.decrypt_with_seal(sealed, keys)?,
            }
            .is_none_or(|sums| lines(&sums) != lines(&archive.sums))
        {
            if let Some(id) = self
                .checksums_key_id()
                .filter(|id| key.is_none() && self.seal.key_id.as_ref() != Some(id))
            {
                let message = format!("its checksums also require the newer seal key {id}");
                let remedy = "provide both the previous and the current seal key: repeat --seal-key, or \
                              list both in `seal_key`";
                let failure = SealError::new(Code::WrongKey, message, remedy);
                return Err(VaultDecryptError::Seal { seal: self.seal.clone(), failure });
            }
            let what = "SHA256SUMS.sealed does not match the archive members, or was encrypted with a \
                 different key than the state";
            return Err(ArchiveError::Damaged(what).into());
        }
        let barrier = NamespaceBarriers::unseal(&self.core, barrier, keys)?;
        let mut reading =
            VaultCatalogBuilder::new(mounts::read(&self.core, &barrier)?, archive.taken);
        reading.inventory =
            with_inventory.then(|| VaultInventory::new(&barrier.namespaces, archive.taken));
        reading.catalog.configured = VaultInventory::new(&barrier.namespaces, archive.taken);
        // Every Vault has a seal, so this entry distinguishes an empty list from a missing one.
        let VaultSealConfig { kind, shares: total, threshold, .. } = &self.seal;
        let seal = format!("{kind} {threshold} {total}");
        reading.catalog.configured.add("sys/seal-status".to_owned(), "seal", seal.as_bytes());
        if !with_inventory {
            reading.catalog.tokens =
                VaultTokens::only(keys.root_token.as_ref().map_or("", |it| it));
        }
        self.for_each_entry(&mut |key, value| {
            if barrier.is_sealed(key) {
                reading.catalog.unopened += 1;
            } else if barrier.is_encrypted(key, value)
                && barrier.open(key, value).is_none_or(|plain| reading.add(key, &plain).is_err())
            {
                let catalog = &mut reading.catalog;
                let place = mount_of(&reading.by_storage, key);
                let place = place.map(|(at, name)| (&catalog.mounts[at], name));
                catalog.damaged.push(DamagedEntry::new(key, place));
            }
            Ok(())
        })?;
        let (mut catalog, inventory, salts) = reading.finish();
        // With auto-unseal, the server never reads this entry.
        catalog.damaged.retain(|entry| self.seal.is_shamir() || entry.key != UNSEAL_KEY_COPY);
        if !self.is_from_openbao() && self.newest_release() >= Some(LIST_MATCHING_RELEASE) {
            for item in catalog.config_items.values_mut() {
                let text = item.fields.get("policy").and_then(|text| text.as_str());
                item.denies_list_elements = text.is_some_and(policy::denies_values);
            }
        }
        catalog.namespace_seals.clone_from(&barrier.seals);
        catalog.terms = barrier.terms();
        catalog.sealed_namespaces.clone_from(&barrier.sealed);
        Ok(DecryptedVault {
            catalog,
            inventory,
            shares,
            namespace_shares: barrier.shares.clone(),
            unseal_key: key,
            outline: self.clone(),
            barrier,
            salts,
        })
    }
}

/// Returns the checksum lines as a set. Vault writes the sealed and the plaintext checksums
/// separately, each in random order.
fn lines(sums: &[u8]) -> BTreeSet<&[u8]> {
    sums.split(|byte| *byte == b'\n').collect()
}

struct VaultCatalogBuilder {
    catalog: VaultCatalog,
    config_items: ConfigItemReader,
    inventory: Option<VaultInventory>,
    /// Index into the mounts, by storage prefix.
    by_storage: HashMap<String, usize>,
    salts: HashMap<String, VaultPlaintext>,
    /// Fingerprints of version values, keyed by the fingerprint of mount path and entry name.
    values: HashMap<ContentFingerprint, ContentFingerprint>,
    taken: u64,
}

/// Adds stored content to a secret in the inventory. Unlike [`KvSecret::mark`], the result does not
/// change when the time of a scheduled deletion passes.
fn add_secret(inventory: &mut Option<VaultInventory>, path: &str, content: &[u8]) {
    if let Some(inventory) = inventory {
        inventory.add(path.to_owned(), "secret", content);
    }
}

/// Returns the index of the mount that stores `key`, and the entry's name within it.
fn mount_of<'k>(by_storage: &HashMap<String, usize>, key: &'k str) -> Option<(usize, &'k str)> {
    let (folder, rest) = split_namespace(key);
    let (end, _) = rest.match_indices('/').nth(1)?;
    let (storage, name) = key.split_at(folder.len() + end + 1);
    Some((*by_storage.get(storage)?, name))
}

impl VaultCatalogBuilder {
    fn new(mounts: Vec<VaultMount>, taken: u64) -> Self {
        let by_storage =
            (0..).zip(&mounts).map(|(at, mount)| (mount.storage.clone(), at)).collect();
        let catalog = VaultCatalog { mounts, ..VaultCatalog::default() };
        let config_items = ConfigItemReader::default();
        Self {
            catalog,
            config_items,
            inventory: None,
            by_storage,
            salts: HashMap::new(),
            values: HashMap::new(),
            taken,
        }
    }

    fn add(&mut self, key: &str, plain: &VaultPlaintext) -> Result<(), ArchiveError> {
        if AUDIT_TABLES.contains(&key) {
            self.catalog.audit_files.extend(mounts::audit_files(plain));
        }
        if let Some(inventory) = &mut self.inventory {
            inventory.add_setting(key, plain);
        }
        self.catalog.configured.add_setting(key, plain);
        self.catalog.tokens.add(key, plain);
        self.config_items.add_referrer(key, plain);
        let VaultCatalog {
            mounts, secrets, configured, opened, cluster_id, database_plugins, ..
        } = &mut self.catalog;
        *opened += 1;
        if key == CLUSTER {
            let info: serde_json::Value = serde_json::from_slice(plain).unwrap_or_default();
            *cluster_id = info["id"].as_str().map(str::to_owned);
        }
        let Some((at, name)) = mount_of(&self.by_storage, key) else { return Ok(()) };
        let mount = &mut mounts[at];
        mount.entries += 1;
        self.config_items.add(mount, name, plain);
        if mount.engine == "database" && name.starts_with("config/") {
            let config: serde_json::Value = serde_json::from_slice(plain).unwrap_or_default();
            let plugin = config["plugin_name"].as_str().map(str::to_owned);
            database_plugins.extend(plugin.map(|plugin| (format!("{}{name}", mount.path), plugin)));
        }
        match (mount.kv_version, name.strip_prefix(&mount.inner)) {
            (None, _) => {
                mount.mark = fingerprint_parts(&[&mount.mark, name.as_bytes(), plain]);
                configured.add_configured(mount, name, plain);
                if let Some(inventory) = &mut self.inventory {
                    inventory.add_entry(mount, name, plain);
                }
            }
            (Some(1), _) => {
                let only = KvSecretVersion {
                    number: 1,
                    created_ms: None,
                    state: KvVersionState::There,
                    is_expiring: false,
                    data: None,
                };
                let secret = KvSecret {
                    mount: mount.path.clone(),
                    kv_version: 1,
                    current: 1,
                    versions: vec![only],
                    mark: fingerprint_parts(&[plain]),
                    ..KvSecret::default()
                };
                let path = format!("{}{name}", mount.path);
                add_secret(&mut self.inventory, &path, plain);
                secrets.insert(path, secret);
            }
            (_, Some("config")) => {
                mount.keeping = kv::config(plain)?;
                mount.mark = fingerprint_parts(&[plain]);
            }
            (_, Some("salt")) => drop(self.salts.insert(mount.path.clone(), plain.clone())),
            (_, Some(name)) if name.starts_with("metadata/") => {
                let (path, secret) = kv::metadata(plain, &mount.path, self.taken)?;
                let path = format!("{}{path}", mount.path);
                add_secret(&mut self.inventory, &path, plain);
                secrets.insert(path, secret);
            }
            (_, Some(name)) if name.starts_with("versions/") => {
                let name = fingerprint_parts(&[mount.path.as_bytes(), name.as_bytes()]);
                self.values.insert(name, fingerprint_parts(&[&kv::data(plain)?]));
            }
            (_, Some(_) | None) => {}
        }
        Ok(())
    }

    fn finish(mut self) -> (VaultCatalog, VaultInventory, HashMap<String, VaultPlaintext>) {
        let VaultCatalog { mounts, secrets, damaged, .. } = &mut self.catalog;
        let by_key: HashMap<String, usize> =
            (0..).zip(&*damaged).map(|(at, entry)| (entry.key.clone(), at)).collect();
        // Names the damaged entry that makes a version unreadable. Without the salt, that is every version.
        let mut blame = |mount: &str, name: &str, path: &String, version: u64| {
            let mount = mounts.iter().find(|it| it.path == mount)?;
            let find = |name| by_key.get(&format!("{}{}{name}", mount.storage, mount.inner));
            let (at, is_salt) =
                find(name).map(|at| (*at, false)).or(find("salt").map(|at| (*at, true)))?;
            let (path, version) = (Some(path.clone()), Some(version));
            let named = DamagedEntry { path, version, ..damaged[at].clone() };
            if is_salt {
                damaged.push(named)
            } else {
                damaged[at] = named
            }
            Some(())
        };
        for (path, secret) in secrets.iter_mut().filter(|(_, secret)| secret.kv_version == 2) {
            let salt = self.salts.get(&secret.mount).map_or(&[][..], |salt| salt);
            let mut values = Vec::with_capacity(secret.versions.len());
            for version in &mut secret.versions {
                let name = kv::version_name(salt, &path[secret.mount.len()..], version.number);
                match self
                    .values
                    .get(&fingerprint_parts(&[secret.mount.as_bytes(), name.as_bytes()]))
                {
                    Some(value) if version.state != KvVersionState::Destroyed => {
                        values.push(*value)
                    }
                    Some(_) | None if version.state == KvVersionState::Destroyed => {}
                    // Permanently deleting a secret deletes its versions first.
                    Some(_) | None => {
                        blame(&secret.mount, &name, path, version.number);
                        version.state = KvVersionState::Destroyed;
                    }
                }
            }
            add_secret(&mut self.inventory, path, values.as_flattened());
            let is_readable =
                secret.version(None).is_some_and(|it| it.state == KvVersionState::There);
            secret.value_mark = values.last().copied().filter(|_| is_readable);
            let about = serde_json::to_vec(&*secret).unwrap_or_default();
            secret.mark = fingerprint_parts(&[&about, values.as_flattened()]);
        }
        self.catalog.config_items =
            self.config_items.finish(&self.catalog.mounts, &self.catalog.damaged);
        if let Some(inventory) = &mut self.inventory {
            inventory.add_catalog(&self.catalog);
        }
        (self.catalog, self.inventory.unwrap_or_default(), self.salts)
    }
}

impl DecryptedVault {
    /// Returns whether both snapshots require the same unseal keys or seal key. The key generation
    /// cannot tell, because it also changes when the root key is rotated.
    pub fn requires_same_keys(&self, other: &Self) -> bool {
        let (seal, other_seal) = (&self.outline.seal, &other.outline.seal);
        self.unseal_key == other.unseal_key
            && seal.kind == other_seal.kind
            && (seal.kind == "transit" || seal.key_id == other_seal.key_id)
    }

    /// Returns the information that is readable without keys.
    pub const fn outline(&self) -> &VaultOutline {
        &self.outline
    }

    /// Returns the secrets at `paths` with the values of all versions that are not destroyed.
    /// Rereads the snapshot.
    ///
    /// Fails if a value is missing or is not JSON.
    pub fn secrets<'p>(
        &self,
        paths: impl IntoIterator<Item = &'p str>,
    ) -> Result<BTreeMap<String, KvSecret>, ArchiveError> {
        let known = paths.into_iter().filter_map(|path| self.catalog.secrets.get_key_value(path));
        let mut secrets: BTreeMap<String, KvSecret> =
            known.map(|(path, secret)| (path.clone(), secret.clone())).collect();
        let mounts: HashMap<&str, &VaultMount> =
            self.catalog.mounts.iter().map(|mount| (mount.path.as_str(), mount)).collect();
        let mut wanted = HashMap::new();
        for (whole_path, secret) in &mut secrets {
            let Some(mount) = mounts.get(secret.mount.as_str()) else { continue };
            let path = &whole_path[mount.path.len()..];
            for version in
                secret.versions.iter_mut().filter(|v| v.state != KvVersionState::Destroyed)
            {
                let salt = self.salts.get(&mount.path);
                let name = match salt {
                    Some(salt) => {
                        mount.inner.clone() + &kv::version_name(salt, path, version.number)
                    }
                    None => path.to_owned(),
                };
                wanted.insert(
                    format!("{}{name}", mount.storage),
                    (whole_path, salt.is_some(), version),
                );
            }
        }
        if !wanted.is_empty() {
            self.outline.for_each_entry(&mut |key, value| {
                let Some((path, is_versioned, version)) = wanted.remove(key) else { return Ok(()) };
                let plain = self.barrier.open(key, value).ok_or(UNDECRYPTABLE_ENTRY)?;
                let text = if is_versioned { kv::data(&plain)? } else { plain };
                let data = serde_json::from_slice::<Box<RawValue>>(&text);
                version.data =
                    Some(data.map_err(|_| ArchiveError::UnparsableSecret(path.clone()))?);
                Ok(())
            })?;
        }
        match wanted.is_empty() {
            true => Ok(secrets),
            false => Err(ArchiveError::Damaged(
                "a secret version is listed in the metadata, but its data is missing",
            )),
        }
    }
}

//! Decrypts a Vault snapshot, authenticates every entry, and indexes its mounts and secrets.
//!
//! Values are read from the snapshot on demand, so memory use grows with the number of names and
//! not with the data size.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::value::RawValue;

use super::barrier::{Barrier, Plain, Wrapped};
use super::keys::{Keys, Share};
use super::kv;
use super::mounts::{self, Mount, is_sealed_apart, within};
use super::outline::{CLUSTER, KEYRING, Outline};
use super::secret::{Secret, State, Version};
use super::unseal::{OpenError, Unsealed};
use crate::{Flaw, Mark, mark};

const SHUT: Flaw = Flaw::Damaged("an entry cannot be decrypted with the snapshot's keyring");

/// The contents of a Vault, without secret values.
#[derive(Default)]
pub struct Catalog {
    /// Mounts, sorted by path.
    pub mounts: Vec<Mount>,
    /// Secrets by path, including the mount path.
    pub secrets: BTreeMap<String, Secret>,
    /// Number of entries that were decrypted.
    pub opened: u64,
    /// Number of entries skipped because their namespace has its own seal.
    pub unopened: u64,
    /// Terms of the barrier's keys.
    pub terms: Vec<u32>,
    /// Cluster ID, as reported by `sys/health`.
    pub cluster_id: Option<String>,
}

/// A Vault snapshot that was decrypted and authenticated with its unseal keys.
pub struct Opened {
    pub catalog: Catalog,
    /// The provided unseal keys that belong to this Vault.
    pub shares: Vec<Share>,
    outline: Outline,
    barrier: Barrier,
    /// Salts of the KV v2 engines, by mount path.
    salts: HashMap<String, Plain>,
}

impl Outline {
    /// Returns the keys that belong to this Vault, or an error if they are not enough to unseal it.
    /// Does not reread the snapshot.
    pub fn fitting(&self, keys: &Keys) -> Result<Vec<Share>, OpenError> {
        Ok(self.unseal(keys)?.shares)
    }

    /// Decrypts the keyring, the sealed checksums and every entry.
    ///
    /// Fails if the keys are wrong, or if any data cannot be decrypted with the correct keys.
    pub fn open(&self, keys: &Keys) -> Result<Opened, OpenError> {
        let Unsealed { barrier, key, shares } = self.unseal(keys)?;
        let archive = &self.snapshot.archive;
        if let Some(sealed) = &archive.sealed_sums
            && Wrapped::open(sealed, &key).is_none_or(|sums| lines(&sums) != lines(&archive.sums))
        {
            let what = "SHA256SUMS.sealed does not match the archive members, or was encrypted with a \
                 different key than the state";
            return Err(Flaw::Damaged(what).into());
        }
        let mut reading = Reading::new(mounts::read(&self.core, &barrier)?, archive.taken);
        self.each(&mut |key, value| {
            if is_sealed_apart(&self.core, key) {
                reading.catalog.unopened += 1;
            } else if key != KEYRING && (barrier.is_for(key, value) || is_behind_barrier(key)) {
                reading.add(key, &barrier.open(key, value).ok_or(SHUT)?)?;
            }
            Ok(())
        })?;
        let (mut catalog, salts) = reading.finish();
        catalog.terms = barrier.terms();
        Ok(Opened { catalog, shares, outline: self.clone(), barrier, salts })
    }
}

/// Returns the checksum lines as a set. Vault writes the sealed and the plaintext checksums
/// separately, each in random order.
fn lines(sums: &[u8]) -> BTreeSet<&[u8]> {
    sums.split(|byte| *byte == b'\n').collect()
}

/// Returns whether the entry must be encrypted. Outside these prefixes, Vault stores a few
/// plaintext entries that vary by version.
fn is_behind_barrier(key: &str) -> bool {
    ["logical/", "auth/", "sys/"].iter().any(|folder| within(key).1.starts_with(folder))
}

struct Reading {
    catalog: Catalog,
    /// Index into the mounts, by storage prefix.
    by_storage: HashMap<String, usize>,
    salts: HashMap<String, Plain>,
    /// Fingerprints of version values, keyed by the fingerprint of mount path and entry name.
    values: HashMap<Mark, Mark>,
    taken: u64,
}

impl Reading {
    fn new(mounts: Vec<Mount>, taken: u64) -> Self {
        let by_storage =
            (0..).zip(&mounts).map(|(at, mount)| (mount.storage.clone(), at)).collect();
        let catalog = Catalog { mounts, ..Catalog::default() };
        Self { catalog, by_storage, salts: HashMap::new(), values: HashMap::new(), taken }
    }

    fn add(&mut self, key: &str, plain: &Plain) -> Result<(), Flaw> {
        let Catalog { mounts, secrets, opened, cluster_id, .. } = &mut self.catalog;
        *opened += 1;
        if key == CLUSTER {
            let info: serde_json::Value = serde_json::from_slice(plain).unwrap_or_default();
            *cluster_id = info["id"].as_str().map(str::to_owned);
        }
        let (folder, rest) = within(key);
        let Some((end, _)) = rest.match_indices('/').nth(1) else { return Ok(()) };
        let (storage, name) = key.split_at(folder.len() + end + 1);
        let Some(mount) = self.by_storage.get(storage).map(|at| &mut mounts[*at]) else {
            return Ok(());
        };
        mount.entries += 1;
        match (mount.kv_version, name.strip_prefix(&mount.inner)) {
            (None, _) => mount.mark = mark(&[&mount.mark, name.as_bytes(), plain]),
            (Some(1), _) => {
                let only = Version {
                    number: 1,
                    created_ms: None,
                    state: State::There,
                    is_expiring: false,
                    data: None,
                };
                let secret = Secret {
                    mount: mount.path.clone(),
                    kv_version: 1,
                    current: 1,
                    versions: vec![only],
                    mark: mark(&[plain]),
                    ..Secret::default()
                };
                secrets.insert(format!("{}{name}", mount.path), secret);
            }
            (_, Some("config")) => {
                mount.keeping = kv::config(plain)?;
                mount.mark = mark(&[plain]);
            }
            (_, Some("salt")) => drop(self.salts.insert(mount.path.clone(), plain.clone())),
            (_, Some(name)) if name.starts_with("metadata/") => {
                let (path, secret) = kv::metadata(plain, &mount.path, self.taken)?;
                secrets.insert(format!("{}{path}", mount.path), secret);
            }
            (_, Some(name)) if name.starts_with("versions/") => {
                let name = mark(&[mount.path.as_bytes(), name.as_bytes()]);
                self.values.insert(name, mark(&[&kv::data(plain)?]));
            }
            (_, Some(_) | None) => {}
        }
        Ok(())
    }

    fn finish(mut self) -> (Catalog, HashMap<String, Plain>) {
        let versioned =
            self.catalog.secrets.iter_mut().filter(|(_, secret)| secret.kv_version == 2);
        for (path, secret) in versioned {
            let salt = self.salts.get(&secret.mount).map_or(&[][..], |salt| salt);
            let mut values = Vec::with_capacity(secret.versions.len());
            for version in &mut secret.versions {
                let name = kv::version_name(salt, &path[secret.mount.len()..], version.number);
                match self.values.get(&mark(&[secret.mount.as_bytes(), name.as_bytes()])) {
                    Some(value) if version.state != State::Destroyed => values.push(*value),
                    // Permanently deleting a secret deletes its versions first.
                    Some(_) | None => version.state = State::Destroyed,
                }
            }
            let about = serde_json::to_vec(&*secret).unwrap_or_default();
            secret.mark = mark(&[&about, values.as_flattened()]);
        }
        (self.catalog, self.salts)
    }
}

impl Opened {
    /// Returns the information that is readable without keys.
    pub const fn outline(&self) -> &Outline {
        &self.outline
    }

    /// Returns the secrets at `paths` with the values of all versions that are not destroyed.
    /// Rereads the snapshot.
    ///
    /// Fails if a value is missing or is not JSON.
    pub fn secrets<'p>(
        &self,
        paths: impl IntoIterator<Item = &'p str>,
    ) -> Result<BTreeMap<String, Secret>, Flaw> {
        let known = paths.into_iter().filter_map(|path| self.catalog.secrets.get_key_value(path));
        let mut secrets: BTreeMap<String, Secret> =
            known.map(|(path, secret)| (path.clone(), secret.clone())).collect();
        let mounts: HashMap<&str, &Mount> =
            self.catalog.mounts.iter().map(|mount| (mount.path.as_str(), mount)).collect();
        let mut wanted = HashMap::new();
        for (path, secret) in &mut secrets {
            let Some(mount) = mounts.get(secret.mount.as_str()) else { continue };
            let path = &path[mount.path.len()..];
            for version in secret.versions.iter_mut().filter(|v| v.state != State::Destroyed) {
                let salt = self.salts.get(&mount.path);
                let name = match salt {
                    Some(salt) => {
                        mount.inner.clone() + &kv::version_name(salt, path, version.number)
                    }
                    None => path.to_owned(),
                };
                wanted.insert(format!("{}{name}", mount.storage), (salt.is_some(), version));
            }
        }
        if !wanted.is_empty() {
            self.outline.each(&mut |key, value| {
                let Some((is_versioned, version)) = wanted.remove(key) else { return Ok(()) };
                let plain = self.barrier.open(key, value).ok_or(SHUT)?;
                let text = if is_versioned { kv::data(&plain)? } else { plain };
                let data = serde_json::from_slice::<Box<RawValue>>(&text);
                version.data = Some(data.map_err(|_| Flaw::Unknown("a secret is not valid JSON"))?);
                Ok(())
            })?;
        }
        match wanted.is_empty() {
            true => Ok(secrets),
            false => Err(Flaw::Damaged(
                "a secret version is listed in the metadata, but its data is missing",
            )),
        }
    }
}

//! A Vault that its keys opened: every entry was authenticated, and its mounts and secrets are known. Values stay in
//! the snapshot until somebody asks for them, so that memory grows with names and not with bytes.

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

/// What a Vault holds, without values.
#[derive(Default)]
pub struct Catalog {
    /// By their paths.
    pub mounts: Vec<Mount>,
    /// By their paths, which begin with their mount's.
    pub secrets: BTreeMap<String, Secret>,
    /// Entries that opened.
    pub opened: u64,
    /// Entries of namespaces with seals of their own.
    pub unopened: u64,
    /// The terms of the barrier's keys.
    pub terms: Vec<u32>,
    /// As `sys/health` has it.
    pub cluster_id: Option<String>,
}

/// A Vault in a snapshot, proved by its keys.
pub struct Opened {
    /// What is in it.
    pub catalog: Catalog,
    /// Of the keys that were given, those that are its.
    pub shares: Vec<Share>,
    outline: Outline,
    barrier: Barrier,
    /// Of versioned engines, by their paths.
    salts: HashMap<String, Plain>,
}

impl Outline {
    /// Those of these keys that are its, where they are enough. Reads nothing again.
    ///
    /// # Errors
    /// Why they do not open it.
    pub fn fitting(&self, keys: &Keys) -> Result<Vec<Share>, OpenError> {
        Ok(self.unseal(keys)?.shares)
    }

    /// Opens the keyring, the sealed sums, and every entry.
    ///
    /// # Errors
    /// When the keys are not its, or something does not open although they are.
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

/// Vault writes the sums twice, to be sealed and to be read, each time in an order that it draws.
fn lines(sums: &[u8]) -> BTreeSet<&[u8]> {
    sums.split(|byte| *byte == b'\n').collect()
}

/// Beside these Vault keeps a few things in clear, which differ from version to version.
fn is_behind_barrier(key: &str) -> bool {
    ["logical/", "auth/", "sys/"].iter().any(|folder| within(key).1.starts_with(folder))
}

struct Reading {
    catalog: Catalog,
    /// Places among the mounts.
    by_storage: HashMap<String, usize>,
    salts: HashMap<String, Plain>,
    /// The marks of versions' values, by the marks of their mounts and names.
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
                    // Who deletes a secret for good deletes its versions first.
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
    /// What is seen of it without keys.
    #[must_use]
    pub const fn outline(&self) -> &Outline {
        &self.outline
    }

    /// The secrets at these paths with the values of all their versions that are not destroyed. Reads the snapshot
    /// once more.
    ///
    /// # Errors
    /// When it cannot be read again, or a value is no JSON.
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

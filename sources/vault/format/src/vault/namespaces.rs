//! Finds the barrier that encrypts each OpenBao namespace.
//!
//! A namespace with its own seal has its own keyring. Any other namespace uses its parent's. All
//! namespaces are stored side by side, and only the record in the parent's storage links them.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::barrier::{Barrier, VaultPlaintext};
use super::damage::UNSEAL_KEY_COPY;
use super::keys::{UnsealKeySet, UnsealKeyShare};
use super::metadata::VaultSealConfig;
use super::mounts::{self, split_namespace};
use super::unseal::{SealedKeyring, VaultDecryptError};
use crate::ArchiveError;
use crate::core_entries::{KEYRING, NAMESPACES, SEAL_CONFIG, TABLES};

#[derive(Deserialize)]
pub(super) struct Namespace {
    pub(super) id: String,
    #[serde(default)]
    pub(super) uuid: String,
    pub(super) path: String,
}

/// The barriers of the root namespace and of all namespaces that could be unsealed.
pub(super) struct NamespaceBarriers {
    /// The root namespace's barrier comes first.
    barriers: Vec<Barrier>,
    /// Index into the barriers, by the storage prefix of a namespace.
    by_prefix: BTreeMap<String, usize>,
    has_namespace_seals: bool,
    /// The namespaces whose records could be decrypted.
    pub(super) namespaces: Vec<Namespace>,
    /// Paths of the namespaces that the provided keys do not unseal.
    pub(super) sealed: Vec<String>,
    /// The seals of the namespaces that have their own, by path.
    pub(super) seals: BTreeMap<String, VaultSealConfig>,
    /// The provided keys that unseal a namespace.
    pub(super) shares: Vec<UnsealKeyShare>,
}

impl NamespaceBarriers {
    /// Walks the namespace tree, and unseals each namespace for which `keys` has enough shares.
    pub(super) fn unseal(
        core: &BTreeMap<String, Vec<u8>>,
        root: Barrier,
        keys: &UnsealKeySet,
    ) -> Result<Self, ArchiveError> {
        let is_namespace_seal =
            |key: &String| key != SEAL_CONFIG && split_namespace(key).1 == SEAL_CONFIG;
        let mut all = Self {
            barriers: vec![root],
            by_prefix: BTreeMap::from([(String::new(), 0)]),
            has_namespace_seals: core.keys().any(is_namespace_seal),
            namespaces: Vec::new(),
            sealed: Vec::new(),
            seals: BTreeMap::new(),
            shares: Vec::new(),
        };
        let mut parents = vec![(String::new(), 0)];
        while let Some((parent, inherited)) = parents.pop() {
            let records = format!("{parent}{NAMESPACES}/");
            let children = core.range(records.clone()..);
            for (key, value) in children.take_while(|(key, _)| key.starts_with(&records)) {
                // The catalog reports a damaged record.
                let Some(record) = all.open(key, value) else { continue };
                // Vault Enterprise stores namespaces in an undocumented format.
                let Ok(namespace) = mounts::json::<Namespace>(&record) else { continue };
                let prefix = format!("namespaces/{}/", namespace.uuid);
                let barrier = match core.contains_key(&format!("{prefix}{SEAL_CONFIG}")) {
                    true => all.add_barrier(core, (&prefix, &namespace.path), keys)?,
                    false => Some(inherited),
                };
                match barrier {
                    None => all.sealed.push(namespace.path.clone()),
                    Some(at) if all.by_prefix.insert(prefix.clone(), at).is_none() => {
                        parents.push((prefix, at));
                    }
                    Some(_) => {}
                }
                all.namespaces.push(namespace);
            }
        }
        all.sealed.sort();
        Ok(all)
    }

    /// Unseals the namespace at `prefix`. Returns the index of its barrier, or `None` if `keys`
    /// cannot unseal it.
    fn add_barrier(
        &mut self,
        core: &BTreeMap<String, Vec<u8>>,
        (prefix, path): (&str, &str),
        keys: &UnsealKeySet,
    ) -> Result<Option<usize>, ArchiveError> {
        // An ancestor's barrier encrypts the seal configuration.
        let key = format!("{prefix}{SEAL_CONFIG}");
        let config = self.barriers.iter().find_map(|barrier| barrier.open(&key, core.get(&key)?));
        let seal = config.and_then(|text| serde_json::from_slice::<VaultSealConfig>(&text).ok());
        let Some(seal) = seal.filter(VaultSealConfig::is_shamir) else { return Ok(None) };
        self.seals.insert(path.to_owned(), seal.clone());
        match (SealedKeyring { core, prefix, seal: &seal, generation: "" }).unseal(keys) {
            Ok(outcome) => {
                self.barriers.push(outcome.barrier);
                self.shares.extend(outcome.shares);
                Ok(Some(self.barriers.len() - 1))
            }
            Err(VaultDecryptError::Flaw(flaw)) => Err(flaw),
            Err(_) => Ok(None),
        }
    }

    /// Returns the barrier of the namespace that stores `key`, or `None` if it is sealed.
    fn barrier_of(&self, key: &str) -> Option<&Barrier> {
        match self.by_prefix.get(split_namespace(key).0) {
            Some(at) => self.barriers.get(*at),
            // The record of this namespace may be inside a sealed one.
            None if self.has_namespace_seals => None,
            None => self.barriers.first(),
        }
    }

    /// Returns whether the entry belongs to a sealed namespace or to one of its descendants.
    pub(super) fn is_sealed(&self, key: &str) -> bool {
        self.barrier_of(key).is_none()
    }

    /// Returns whether the entry must decrypt with its namespace's keyring. The entries that Vault
    /// stores unencrypted vary by version, so they are recognized by their content.
    pub(super) fn is_encrypted(&self, key: &str, value: &[u8]) -> bool {
        let name = split_namespace(key).1;
        let is_in = |folders: &[&str]| folders.iter().any(|folder| name.starts_with(folder));
        // Consul's UI stores a folder as an empty key.
        if [KEYRING, SEAL_CONFIG].contains(&name) || name.ends_with('/') && value.is_empty() {
            false
        } else if is_in(&["logical/", "auth/", NAMESPACES])
            || is_in(&TABLES)
            || key == UNSEAL_KEY_COPY
        {
            true
        } else if is_in(&["sys/"]) {
            // Unlike a header, this test also detects ciphertext whose first bytes are damaged.
            !str::from_utf8(value).is_ok_and(|text| !text.is_empty() && !text.contains('\0'))
        } else {
            self.barrier_of(key).is_some_and(|barrier| barrier.has_key_for(key, value))
        }
    }

    pub(super) fn open(&self, key: &str, value: &[u8]) -> Option<VaultPlaintext> {
        self.barrier_of(key)?.open(key, value)
    }

    /// Returns the terms of the root namespace's keys.
    pub(super) fn terms(&self) -> Vec<u32> {
        self.barriers.first().map(Barrier::terms).unwrap_or_default()
    }
}

//! The Secret `neuvector-store-secret`: numbered keys, of which the highest seals and all open.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::Flaw;

/// Its name in the controllers' namespace.
pub const SECRET_NAME: &str = "neuvector-store-secret";
/// With a shorter current key no controller starts.
pub const KEY_BYTES: usize = 32;
/// While a Secret has this entry, NeuVector shows an alert.
const MADE_BY_VENDOR: &str = "resetByNV";

/// What a store Secret holds.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StoreSecret {
    keys: BTreeMap<u32, Zeroizing<Vec<u8>>>,
    /// Whether it says that NeuVector made it.
    pub is_made_by_vendor: bool,
}

impl StoreSecret {
    /// Of the entries of a Secret, or the files of a mounted one.
    pub fn of<'e>(entries: impl IntoIterator<Item = (&'e str, &'e [u8])>) -> Self {
        let mut secret = Self::default();
        for (name, bytes) in entries {
            secret.is_made_by_vendor |= name == MADE_BY_VENDOR;
            secret.keys.extend(name.parse().ok().map(|number| (number, bytes.to_vec().into())));
        }
        secret
    }

    /// Reads what `kubectl get secret` prints as YAML or JSON: that one, or several.
    ///
    /// # Errors
    /// When it has no numbered key.
    pub fn read(bytes: &[u8]) -> Result<Self, Flaw> {
        let none = |why: &str| Flaw::NoSecret(why.to_owned());
        let text = proto_types::file_text(bytes).map(Zeroizing::new);
        let text = text.ok_or_else(|| none("the file is not text"))?;
        let documents = match serde_json::from_str::<Value>(&text) {
            Ok(document) => vec![document],
            Err(_) => serde_saphyr::from_multiple::<Value>(&text)
                .map_err(|_| none("the file is neither YAML nor JSON"))?,
        };
        let within = documents.iter().filter_map(|list| list["items"].as_array()).flatten();
        let mut objects: Vec<&Value> = documents.iter().chain(within).collect();
        objects.sort_by_key(|object| object["metadata"]["name"] != SECRET_NAME);
        for object in objects {
            let entries = |part: &str| object[part].as_object().into_iter().flatten();
            let mut all: Vec<(&str, Zeroizing<Vec<u8>>)> = Vec::new();
            for (name, value) in entries("data") {
                let text: String = value.as_str().unwrap_or_default().split_whitespace().collect();
                match BASE64_STANDARD.decode(text) {
                    Ok(bytes) => all.push((name, bytes.into())),
                    Err(_) if name.parse::<u32>().is_ok() => {
                        return Err(none(&format!("key {name} is not valid base64")));
                    }
                    Err(_) => {}
                }
            }
            for (name, value) in entries("stringData") {
                all.push((name, Vec::from(value.as_str().unwrap_or_default()).into()));
            }
            let secret = Self::of(all.iter().map(|(name, bytes)| (*name, &bytes[..])));
            if !secret.is_empty() {
                return Ok(secret);
            }
        }
        Err(none("`data` has no numbered keys"))
    }

    /// Whether it has no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Its keys, by number.
    pub fn keys(&self) -> impl Iterator<Item = (u32, &[u8])> {
        self.keys.iter().map(|(number, key)| (*number, &key[..]))
    }

    /// Whether controllers that start with it end at once.
    #[must_use]
    pub fn is_too_short(&self) -> bool {
        self.keys.last_key_value().is_some_and(|(_, key)| key.len() < KEY_BYTES)
    }

    /// What tells each key from another one of the same number: every installation calls its first one 1.
    #[must_use]
    pub fn marks(&self) -> BTreeMap<u32, String> {
        let mark = |key: &[u8]| {
            let digest = Sha256::new().chain_update("strongroom mark\0").chain_update(key);
            hex::encode(&digest.finalize()[..8])
        };
        self.keys().map(|(number, key)| (number, mark(key))).collect()
    }

    /// With the keys of both.
    ///
    /// # Errors
    /// The first number under which they have other bytes.
    pub fn union(&self, other: &Self) -> Result<Self, u32> {
        let mut both = self.clone();
        for (number, key) in &other.keys {
            if both.keys.entry(*number).or_insert_with(|| key.clone()) != key {
                return Err(*number);
            }
        }
        Ok(both)
    }

    /// As `kubectl` applies it. It does not say that NeuVector made it: who has this file has what the alert asks for.
    #[must_use]
    pub fn object(&self, namespace: &str) -> Zeroizing<Vec<u8>> {
        let data: BTreeMap<String, String> = self
            .keys()
            .map(|(number, key)| (number.to_string(), BASE64_STANDARD.encode(key)))
            .collect();
        let object = json!({ "apiVersion": "v1", "kind": "Secret", "type": "Opaque", "data": data,
            "metadata": { "name": SECRET_NAME, "namespace": namespace } });
        Zeroizing::new(format!("{object:#}\n").into_bytes())
    }
}

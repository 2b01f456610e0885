//! The scope of a loss: the namespaces or folders, and the kinds, in which items were lost. The agent
//! encrypts it, so that only the cluster's readers learn the names (invariant K1). Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bundle::{Keyring, SealError};
use proto_types::env::Random;
use serde::{Deserialize, Serialize};

/// The kind of a Kubernetes Namespace, whose deletion takes objects of every kind with it.
pub const NAMESPACE_KIND: &str = "core/Namespace";
/// An encoded scope is padded to a multiple of this length, which hides the lengths of its names.
const PADDING_BYTES: usize = 256;
/// The longest encoded scope. Once encrypted, it is within the coordinators' limit.
const ENCODED_BYTES_MAX: usize = 15 * PADDING_BYTES;

/// The position of an item within its source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemPlace {
    /// The namespace or top-level folder. Empty for an item outside all of them.
    pub area: String,
    /// The group and kind of a Kubernetes object. Empty for other items.
    pub kind: String,
}

impl ItemPlace {
    /// Returns the place of a path whose first folder follows `prefix`.
    pub fn in_top_folder(path: &[u8], prefix: &str) -> Self {
        let path = path.strip_prefix(prefix.as_bytes()).unwrap_or_default();
        let end = path.iter().position(|byte| *byte == b'/').unwrap_or(0);
        Self { area: String::from_utf8_lossy(&path[..end]).into_owned(), kind: String::new() }
    }

    /// Returns the namespace that a Kubernetes object is in, or that it is.
    pub fn namespace(&self) -> Option<&str> {
        (!self.kind.is_empty() && !self.area.is_empty()).then_some(&self.area)
    }
}

/// The part of a source that a loss affects. The default is the whole source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LossScope {
    /// The kind of the source, whose rules define the places.
    pub source_kind: String,
    /// The affected kinds by area. No area means all areas, and no kind means all kinds.
    pub areas: BTreeMap<String, BTreeSet<String>>,
    /// Whether items that still exist have lost their content.
    pub has_overwrites: bool,
    /// Whether one command overwrote them, so that its edits of other objects belong to the loss.
    pub has_edits: bool,
    /// Whether the only overwrites that belong to the loss are those that left an object blank.
    pub has_only_blanks: bool,
    /// The backup before the evidence. An item that was deleted several times was lost in its first
    /// deletion after it.
    pub before_evidence: u64,
}

impl LossScope {
    pub fn add(&mut self, place: &ItemPlace) {
        let kinds = self.areas.entry(place.area.clone()).or_default();
        kinds.extend((!place.kind.is_empty()).then(|| place.kind.clone()));
    }

    pub fn has_area(&self, area: &str) -> bool {
        self.areas.is_empty() || self.areas.contains_key(area)
    }

    pub fn has(&self, ItemPlace { area, kind }: &ItemPlace) -> bool {
        let has_kind = |kinds: &BTreeSet<String>| {
            kinds.is_empty() || kinds.contains(kind) || kinds.contains(NAMESPACE_KIND)
        };
        self.areas.is_empty() || self.areas.get(area).is_some_and(has_kind)
    }

    /// Encrypts the scope of the loss `id`. A scope that is too large omits its kinds, and then its areas.
    pub fn encrypt(
        &self,
        keyring: &Keyring,
        id: u64,
        random: &dyn Random,
    ) -> Result<Vec<u8>, SealError> {
        let mut scope = self.clone();
        let encode = |scope: &Self| serde_json::to_vec(scope).unwrap_or_default();
        if encode(&scope).len() > ENCODED_BYTES_MAX {
            scope.areas.values_mut().for_each(BTreeSet::clear);
        }
        if encode(&scope).len() > ENCODED_BYTES_MAX {
            scope.areas.clear();
        }
        let mut bytes = encode(&scope);
        bytes.resize(bytes.len().next_multiple_of(PADDING_BYTES), b' ');
        keyring.encrypt_note(&context(id), &bytes, random)
    }

    /// Returns `None` if the keyring lacks the key, or if this is not the scope of the loss `id`.
    pub fn decrypt(keyring: &Keyring, id: u64, encrypted: &[u8]) -> Option<Self> {
        serde_json::from_slice(&keyring.decrypt_note(&context(id), encrypted)?).ok()
    }
}

fn context(id: u64) -> Vec<u8> {
    format!("loss {id}").into_bytes()
}

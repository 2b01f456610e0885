//! Data model of a Vault KV secret and its versions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::ContentFingerprint;

/// The deletion state of a secret version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KvVersionState {
    /// Readable.
    There,
    /// Soft-deleted: Vault stores the value but does not return it.
    Deleted,
    /// Permanently removed.
    Destroyed,
}

impl KvVersionState {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::There => "there",
            Self::Deleted => "deleted",
            Self::Destroyed => "destroyed",
        }
    }
}

/// One version of a secret.
#[derive(Clone, Serialize, Deserialize)]
pub struct KvSecretVersion {
    /// Version number, starting at 1.
    pub number: u64,
    /// Creation time in Unix milliseconds. KV v1 does not record it.
    pub created_ms: Option<u64>,
    /// State at the time of the snapshot.
    pub state: KvVersionState,
    /// Whether the version was scheduled for deletion after the time of the snapshot.
    pub is_expiring: bool,
    /// The fields as Vault's raw JSON. Loaded on demand.
    pub data: Option<Box<RawValue>>,
}

/// Versioning settings of a secret or a whole KV engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvSettings {
    /// Number of versions to keep, or 0 if unset.
    pub max_versions: u32,
    /// Whether writes require check-and-set.
    pub cas_required: bool,
    /// Seconds after which a version is deleted, or 0 if unset.
    pub delete_version_after: u64,
    /// Whether metadata writes require check-and-set. Only OpenBao has this setting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub metadata_cas_required: bool,
}

/// A secret in a KV engine.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct KvSecret {
    /// Mount path of the engine.
    pub mount: String,
    /// Version of the KV engine. A KV v1 secret has exactly one version.
    pub kv_version: u8,
    /// Number of the newest version, or 0 if the secret has only metadata.
    pub current: u64,
    /// Versions that Vault still tracks, oldest first.
    pub versions: Vec<KvSecretVersion>,
    pub custom_metadata: BTreeMap<String, String>,
    /// Per-secret settings. Unset values are inherited from the engine.
    pub keeping: KvSettings,
    /// Last modification time in Unix milliseconds.
    pub updated_ms: Option<u64>,
    /// Fingerprint of the whole secret, including its values.
    #[serde(skip)]
    pub mark: ContentFingerprint,
    /// Fingerprint of the current value of a KV v2 secret, which a restore reproduces.
    #[serde(skip)]
    pub value_mark: Option<ContentFingerprint>,
}

impl KvSecret {
    /// Returns the version with the given number, or the newest for `None`.
    pub fn version(&self, number: Option<u64>) -> Option<&KvSecretVersion> {
        let number = number.unwrap_or(self.current);
        self.versions.iter().find(|version| version.number == number)
    }

    /// Summarizes the versions, as in `1-3, 4 deleted`. Returns an empty string for KV v1.
    pub fn versions_text(&self) -> String {
        let versions = if self.kv_version == 1 { &[] } else { &self.versions[..] };
        let runs = versions.chunk_by(|a, b| a.state == b.state && a.number + 1 == b.number);
        let text = |run: &[KvSecretVersion]| {
            let numbers = match run {
                [first, .., last] => format!("{}-{}", first.number, last.number),
                _ => run[0].number.to_string(),
            };
            match run[0].state {
                KvVersionState::There => numbers,
                state => format!("{numbers} {}", state.as_str()),
            }
        };
        runs.map(text).collect::<Vec<_>>().join(", ")
    }
}

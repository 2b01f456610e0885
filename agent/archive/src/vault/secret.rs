//! A secret of a key-value engine, with its versions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::Mark;

/// What became of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Vault gives it.
    There,
    /// Vault does not, and still has it.
    Deleted,
    /// Its value is gone.
    Destroyed,
}

impl State {
    /// The word for it.
    #[must_use]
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
pub struct Version {
    /// From 1.
    pub number: u64,
    /// When it was written, in milliseconds since 1970; engines without versions do not know.
    pub created_ms: Option<u64>,
    /// As of when the snapshot was taken.
    pub state: State,
    /// Whether it was to be deleted at a time after that.
    pub is_expiring: bool,
    /// The JSON of its fields as Vault has it, once it was asked for.
    pub data: Option<Box<RawValue>>,
}

/// How versions are kept, of one secret or of all of an engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keeping {
    /// How many; 0: not set.
    pub max_versions: u32,
    /// Whether each write has to name the version before it.
    pub cas_required: bool,
    /// After how many seconds one is deleted; 0: not set.
    pub delete_version_after: u64,
}

/// A secret.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Secret {
    /// The path of its engine.
    pub mount: String,
    /// 1: its engine keeps no versions, and it has one.
    pub kv_version: u8,
    /// The number of the newest version; 0: it has metadata only.
    pub current: u64,
    /// Those that Vault still knows, oldest first.
    pub versions: Vec<Version>,
    /// What people noted of it.
    pub custom_metadata: BTreeMap<String, String>,
    /// What is not set here is as its engine says.
    pub keeping: Keeping,
    /// When it was last changed, in milliseconds since 1970.
    pub updated_ms: Option<u64>,
    /// Of all of it, values included.
    #[serde(skip)]
    pub mark: Mark,
}

impl Secret {
    /// The version of this number, or the newest.
    #[must_use]
    pub fn version(&self, number: Option<u64>) -> Option<&Version> {
        let number = number.unwrap_or(self.current);
        self.versions.iter().find(|version| version.number == number)
    }

    /// Its versions in a line, as `1-3, 4 deleted`; empty where its engine keeps none.
    #[must_use]
    pub fn versions_text(&self) -> String {
        let versions = if self.kv_version == 1 { &[] } else { &self.versions[..] };
        let runs = versions.chunk_by(|a, b| a.state == b.state && a.number + 1 == b.number);
        let text = |run: &[Version]| {
            let numbers = match run {
                [first, .., last] => format!("{}-{}", first.number, last.number),
                _ => run[0].number.to_string(),
            };
            match run[0].state {
                State::There => numbers,
                state => format!("{numbers} {}", state.as_str()),
            }
        };
        runs.map(text).collect::<Vec<_>>().join(", ")
    }
}

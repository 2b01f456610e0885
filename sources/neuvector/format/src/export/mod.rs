//! Parses and writes NeuVector configuration exports: a header line followed by alternating key and
//! value lines. The files on the controllers' volume use the same key-value format.

mod container;
pub(crate) mod order;
pub(crate) mod version;

use std::collections::BTreeMap;
use std::io::{Read, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::endpoint::{self, KeyLayout, PREFIX, SECTIONS};
use crate::{NeuVectorFileError, NeuVectorVersion};

/// The file on a volume that records which NeuVector version wrote the other files.
pub const VERSION_FILE: &str = "version.backup";

/// Values of `cfg_type`, which records the origin of an object.
pub(crate) const LEARNED: u64 = 1;
pub(crate) const USER_DEFINED: u64 = 2;
pub(crate) const CRD_DEFINED: u64 = 3;
pub(crate) const FEDERATED: u64 = 4;

/// Returns a value's `cfg_type`, or 0 if it has none.
pub(crate) fn cfg_type_of(value: &Value) -> u64 {
    value["cfg_type"].as_u64().unwrap_or(0)
}

/// The first line of an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// Controller version, such as `v5.4.7`.
    pub version: String,
    /// The last upgrade applied to the controller's KV store.
    pub kv_version: String,
    /// RFC 3339 timestamp, or empty if unknown.
    #[serde(default)]
    pub created_at: String,
    /// Sections that the export contains in full. An import purges these sections.
    #[serde(default, deserialize_with = "or_none")]
    pub sections: Vec<String>,
    /// Empty, `master` for the primary of a federation, or `joint` for a managed cluster.
    #[serde(default)]
    pub exported_from_role: String,
    /// Present since 5.4.7, and always empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dek_encrypted: Option<String>,
}

fn or_none<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

impl Header {
    /// Returns the release version, or `None` for a development build.
    pub fn release(&self) -> Option<NeuVectorVersion> {
        NeuVectorVersion::parse(&self.version)
    }

    /// Returns whether the controller encrypts with the store Secret.
    pub fn has_own_key(&self) -> bool {
        self.release().map_or(self.dek_encrypted.is_some(), |of| of >= NeuVectorVersion::OWN_KEY)
    }

    /// Returns whether the export contains all of `section`.
    pub fn has(&self, section: &str) -> bool {
        self.sections.iter().any(|own| own == section || own == "all")
    }

    /// Returns whether the export contains every section in full.
    pub fn has_all(&self) -> bool {
        SECTIONS.iter().all(|section| self.has(section))
    }
}

/// A full or partial NeuVector configuration.
#[derive(Clone, PartialEq, Eq)]
pub struct Export {
    pub header: Header,
    /// Raw values by key. Unset values are empty.
    pub pairs: BTreeMap<String, String>,
    /// Warnings about problems that would make NeuVector read the file differently or reject it.
    pub remarks: Vec<&'static str>,
}

impl Export {
    /// Parses an export that is gzipped, wrapped in a multipart body, or uncompressed.
    pub fn read(bytes: &[u8]) -> Result<Self, NeuVectorFileError> {
        let (text, remark) = container::text_of(bytes)?;
        let (first, rest) = text.split_once('\n').unwrap_or((&text, ""));
        let header =
            serde_json::from_str(first).map_err(|_| container::diagnose_non_export(&text))?;
        let mut export = Self { header, pairs: BTreeMap::new(), remarks: Vec::from_iter(remark) };
        export.add_lines(rest, 2)?;
        Ok(export)
    }

    /// Returns whether a file starts like an export.
    pub fn is_detected_in(file: impl Read) -> bool {
        let mut head = Vec::new();
        file.take(4096).read_to_end(&mut head).is_ok() && container::is_export(&head)
    }

    /// Empties the field of a key at a JSON pointer.
    pub fn clear(&mut self, key: &str, pointer: &str) {
        let mut value = self.value(key);
        if let Some(text) = value.pointer_mut(pointer) {
            *text = "".into();
            self.pairs.insert(key.to_owned(), value.to_string());
        }
    }

    /// Builds an export from the files of a controller volume, keyed by file name.
    ///
    /// Fails if a file is damaged or [`VERSION_FILE`] is missing.
    pub fn of_volume(files: &BTreeMap<String, Vec<u8>>) -> Result<Self, NeuVectorFileError> {
        let header = files.get(VERSION_FILE).and_then(|bytes| proto_types::file_text(bytes));
        let header = header.and_then(|text| serde_json::from_str::<Header>(&text).ok());
        let header = header.ok_or_else(|| {
            NeuVectorFileError::Damaged(format!("{VERSION_FILE} is missing or invalid"))
        })?;
        let mut export = Self { header, pairs: BTreeMap::new(), remarks: Vec::new() };
        for (name, bytes) in files.iter().filter(|(name, _)| *name != VERSION_FILE) {
            let text = proto_types::file_text(bytes);
            let text = text
                .ok_or_else(|| NeuVectorFileError::Damaged(format!("{name} is not a text file")))?;
            export.add_lines(&text, 1).map_err(|flaw| match flaw {
                NeuVectorFileError::Damaged(reason) => {
                    NeuVectorFileError::Damaged(format!("{name}: {reason}"))
                }
                flaw => flaw,
            })?;
        }
        // Controllers write no file for unset endpoints.
        for name in ["eula_oss", "scan"] {
            export.pairs.entry(name.to_owned()).or_default();
        }
        let role = export.value("federation/membership")["fed_role"].as_str().map(str::to_owned);
        export.header.exported_from_role = role.unwrap_or_default();
        export.header.sections = SECTIONS.map(str::to_owned).to_vec();
        Ok(export)
    }

    fn add_lines(&mut self, text: &str, first: usize) -> Result<(), NeuVectorFileError> {
        let mut lines = text.lines().map(str::trim).zip(first..).peekable();
        while let Some((line, number)) = lines.next() {
            if line.is_empty() {
                continue;
            }
            let value = lines.next_if(|(value, _)| !value.starts_with(PREFIX));
            if line.starts_with('#') || value.is_some_and(|(value, _)| value.starts_with('#')) {
                continue;
            }
            let key = line.strip_prefix(PREFIX).filter(|key| !endpoint::split(key).0.is_empty());
            let key = key.ok_or_else(|| {
                NeuVectorFileError::Damaged(format!(
                    "line {number} should name a NeuVector configuration key, but does not"
                ))
            })?;
            let shape = endpoint::of_key(key).map(|endpoint| endpoint.shape);
            let value = match value {
                Some((value, _)) => value,
                None if shape.is_some_and(|shape| shape != KeyLayout::Single)
                    || key == "system" =>
                {
                    return Err(NeuVectorFileError::Damaged(format!(
                        "the key on line {number} has no value"
                    )));
                }
                None => {
                    self.remark("the blank lines that NeuVector requires were removed");
                    ""
                }
            };
            let is_json = || serde_json::from_str::<IgnoredAny>(value).is_ok();
            if shape.is_some() && !value.is_empty() && !is_json() {
                let number = number + 1;
                return Err(NeuVectorFileError::Damaged(format!(
                    "line {number} is truncated or is not valid JSON"
                )));
            }
            self.pairs.insert(key.to_owned(), value.to_owned());
        }
        if !text.is_empty() && !text.ends_with('\n') {
            self.remark("the last line has no newline, so NeuVector would silently drop it");
        }
        Ok(())
    }

    fn remark(&mut self, message: &'static str) {
        if !self.remarks.contains(&message) {
            self.remarks.push(message);
        }
    }

    /// Returns a key's value, or null if it has none.
    pub fn value(&self, key: &str) -> Value {
        self.pairs.get(key).map(|text| parsed(text)).unwrap_or_default()
    }

    /// Returns the keys that start with `start`.
    pub(crate) fn keys_with_prefix<'e>(
        &'e self,
        start: &'e str,
    ) -> impl Iterator<Item = &'e String> {
        let from = self.pairs.range(start.to_owned()..).map(|(key, _)| key);
        from.take_while(move |key| key.starts_with(start))
    }

    /// Returns whether the export has any key in the endpoint.
    pub fn has_endpoint(&self, name: &str) -> bool {
        self.pairs.contains_key(name) || self.keys_with_prefix(&format!("{name}/")).next().is_some()
    }

    /// Returns the endpoints that must have been omitted or are incomplete. A controller that fails
    /// to acquire an endpoint's lock skips it and still reports success.
    pub fn missing_endpoints(&self) -> Vec<&'static str> {
        let is_old = self.header.release().is_some_and(|release| release < NeuVectorVersion::FIVE);
        let lacks = |of: &&endpoint::Endpoint| match of.name {
            "policy" => order::is_policy_incomplete(self),
            name if is_old && !["user", "system", "group"].contains(&name) => false,
            name => of.is_always && !self.has_endpoint(name),
        };
        let expected = endpoint::ALL.iter().filter(|endpoint| self.header.has(endpoint.section));
        expected.filter(lacks).map(|endpoint| endpoint.name).collect()
    }

    /// Returns the optional endpoints that have no keys. An export does not show whether they are
    /// empty or were skipped.
    pub fn empty_endpoints(&self) -> Vec<&'static str> {
        let may_be = endpoint::ALL.iter().filter(|of| !of.is_always && self.header.has(of.section));
        may_be.map(|of| of.name).filter(|name| !self.has_endpoint(name)).collect()
    }

    /// Returns the user-created keys: those that do not come from a fresh installation, custom
    /// resources or learning.
    ///
    /// With `trusts_init`, also excludes keys that the init ConfigMap could have produced. It can
    /// create local users, roles and servers, and set the mode of learned groups.
    pub fn user_created_keys(&self, trusts_init: bool) -> impl Iterator<Item = &String> {
        self.pairs.keys().filter(move |key| {
            let ((endpoint, name), value) = (endpoint::split(key), self.value(key));
            let is_theirs = cfg_type_of(&value) == USER_DEFINED;
            let is_set = |field: &str| value[field].as_str().is_some_and(|text| !text.is_empty());
            match endpoint {
                "apikey" | "registry" | "sigstore_roots_of_trust" | "script" | "cloud" => true,
                // Logging in through an authentication server creates a user.
                "user" => is_set("server") || !trusts_init && name != "admin",
                "user_role" | "server" => !trusts_init,
                "group" if cfg_type_of(&value) == LEARNED => {
                    !trusts_init && is_set("policy_mode") && value["policy_mode"] != "Discover"
                }
                "group" => is_theirs && value["reserved"] != true,
                "policy" => is_theirs,
                "admission_control" => {
                    is_theirs && value["id"].is_u64() && value["critical"] != true
                }
                "response_rule" => is_theirs && (value["disable"] != true || is_set("group")),
                "dlp_rule" | "waf_rule" => is_theirs && !name.starts_with("sensor."),
                "process_profile" => value["process"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .any(|rule| cfg_type_of(rule) == USER_DEFINED),
                _ => false,
            }
        })
    }

    /// Returns whether any policy comes from a custom resource.
    pub fn has_resources(&self) -> bool {
        self.pairs.values().any(|value| cfg_type_of(&parsed(value)) == CRD_DEFINED)
    }

    /// Returns whether admission control is enabled.
    pub fn has_admission_control(&self) -> bool {
        self.value("admission_control/default/state")["enable"] == true
    }

    fn lines(&self, is_wanted: impl Fn(&str) -> bool) -> String {
        let mut pairs: Vec<_> = self.pairs.iter().filter(|(key, _)| is_wanted(key)).collect();
        pairs.sort_by_cached_key(|(key, _)| endpoint::export_position(key));
        pairs.into_iter().flat_map(|(key, value)| [PREFIX, key, "\n", value, "\n"]).collect()
    }

    /// Serializes the export in NeuVector's import format.
    pub fn gzip(&self) -> Vec<u8> {
        let header = serde_json::to_string(&self.header).unwrap_or_default();
        let mut packed = GzEncoder::new(Vec::new(), Compression::default());
        let written = packed.write_all([&header, "\n", &self.lines(|_| true)].concat().as_bytes());
        // Writing to memory cannot fail.
        written.and_then(|()| packed.finish()).unwrap_or_default()
    }

    /// Returns the names and contents of the volume files from which controllers restore at
    /// startup. [`VERSION_FILE`] is last.
    pub fn volume(&self) -> Vec<(String, String)> {
        let file = |of: &endpoint::Endpoint| {
            (format!("{}.backup", of.name), self.lines(|key| endpoint::split(key).0 == of.name))
        };
        let [version, kv] = [&self.header.version, &self.header.kv_version].map(|text| json!(text));
        let version = format!("{{\"version\":{version},\"kv_version\":{kv}}}\n");
        endpoint::ALL.iter().map(file).chain([(VERSION_FILE.to_owned(), version)]).collect()
    }
}

/// Parses a raw value. Empty text becomes null, and other invalid JSON becomes a string.
pub(crate) fn parsed(text: &str) -> Value {
    match serde_json::from_str(text) {
        Ok(value) => value,
        Err(_) if text.is_empty() => Value::Null,
        Err(_) => text.into(),
    }
}

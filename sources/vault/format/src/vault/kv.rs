//! Decodes the storage entries of the KV v2 secrets engine.
//!
//! Entry names are encrypted or hashed. Each `metadata/` value contains the secret's path, and the
//! entry name of a version is derived from that path and the engine's salt.

use std::collections::BTreeMap;

use prost::Message;
use prost_types::{Duration, Timestamp};
use sha2::{Digest, Sha256};

use super::barrier::VaultPlaintext;
use super::secret::{KvSecret, KvSecretVersion, KvSettings, KvVersionState};
use crate::ArchiveError;

const UNKNOWN: ArchiveError =
    ArchiveError::Unknown("a KV secrets engine entry has an unsupported format");

#[derive(Message)]
struct KvKeyMetadata {
    #[prost(string, tag = "1")]
    path: String,
    #[prost(btree_map = "uint64, message", tag = "2")]
    versions: BTreeMap<u64, VersionMetadata>,
    #[prost(uint64, tag = "3")]
    current: u64,
    #[prost(message, optional, tag = "6")]
    updated: Option<Timestamp>,
    #[prost(uint32, tag = "7")]
    max_versions: u32,
    #[prost(bool, tag = "8")]
    cas_required: bool,
    #[prost(message, optional, tag = "9")]
    delete_version_after: Option<Duration>,
    #[prost(btree_map = "string, string", tag = "10")]
    custom: BTreeMap<String, String>,
    #[prost(bool, tag = "400")]
    metadata_cas_required: bool,
}

#[derive(Message, PartialEq)]
struct VersionMetadata {
    #[prost(message, optional, tag = "1")]
    created: Option<Timestamp>,
    #[prost(message, optional, tag = "2")]
    deleted: Option<Timestamp>,
    #[prost(bool, tag = "3")]
    is_destroyed: bool,
}

#[derive(Message)]
struct KvVersionEntry {
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
}

#[derive(Message)]
struct KvEngineConfig {
    #[prost(uint32, tag = "1")]
    max_versions: u32,
    #[prost(bool, tag = "2")]
    cas_required: bool,
    #[prost(message, optional, tag = "3")]
    delete_version_after: Option<Duration>,
    #[prost(bool, tag = "400")]
    metadata_cas_required: bool,
}

fn kv_settings(
    max_versions: u32,
    cas_required: bool,
    after: Option<Duration>,
    metadata_cas_required: bool,
) -> KvSettings {
    let after = after.and_then(|after| u64::try_from(after.seconds).ok());
    KvSettings {
        max_versions,
        cas_required,
        delete_version_after: after.unwrap_or(0),
        metadata_cas_required,
    }
}

/// Decodes an engine's `config` entry.
pub(super) fn config(plain: &[u8]) -> Result<KvSettings, ArchiveError> {
    let found = KvEngineConfig::decode(plain).map_err(|_| UNKNOWN)?;
    Ok(kv_settings(
        found.max_versions,
        found.cas_required,
        found.delete_version_after,
        found.metadata_cas_required,
    ))
}

fn millis(time: Timestamp) -> Option<u64> {
    let (seconds, nanos) = (u64::try_from(time.seconds).ok()?, u64::try_from(time.nanos).ok()?);
    seconds.checked_mul(1000)?.checked_add(nanos / 1_000_000)
}

/// Decodes a metadata entry into the secret and its path within the engine. Scheduled deletions are
/// evaluated as of `taken`, in Unix seconds.
pub(super) fn metadata(
    plain: &[u8],
    mount: &str,
    taken: u64,
) -> Result<(String, KvSecret), ArchiveError> {
    let found = KvKeyMetadata::decode(plain).map_err(|_| UNKNOWN)?;
    let is_past = |time: Timestamp| taken == 0 || millis(time).is_none_or(|at| at / 1000 <= taken);
    let version = |(number, version): (u64, VersionMetadata)| KvSecretVersion {
        number,
        created_ms: version.created.and_then(millis),
        state: match version.deleted {
            _ if version.is_destroyed => KvVersionState::Destroyed,
            Some(time) if is_past(time) => KvVersionState::Deleted,
            Some(_) | None => KvVersionState::There,
        },
        is_expiring: version.deleted.is_some_and(|time| !is_past(time)),
        data: None,
    };
    let secret = KvSecret {
        mount: mount.to_owned(),
        kv_version: 2,
        current: found.current,
        versions: found.versions.into_iter().map(version).collect(),
        custom_metadata: found.custom,
        keeping: kv_settings(
            found.max_versions,
            found.cas_required,
            found.delete_version_after,
            found.metadata_cas_required,
        ),
        updated_ms: found.updated.and_then(millis),
        mark: crate::ContentFingerprint::default(),
        value_mark: None,
    };
    Ok((found.path, secret))
}

/// Extracts the JSON from a version entry.
pub(super) fn data(plain: &[u8]) -> Result<VaultPlaintext, ArchiveError> {
    KvVersionEntry::decode(plain)
        .map(|stored| VaultPlaintext::new(stored.data))
        .map_err(|_| UNKNOWN)
}

/// Returns the entry name of a version, relative to its engine.
pub(super) fn version_name(salt: &[u8], path: &str, number: u64) -> String {
    let hash = hex::encode(Sha256::digest([salt, format!("{path}|{number}").as_bytes()].concat()));
    format!("versions/{}/{}", &hash[..3], &hash[3..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vault_openbao_metadata_cas_setting_is_decoded() {
        // Field 400, set to true.
        let stored = [0x80, 0x19, 1];
        assert!(config(&stored).unwrap().metadata_cas_required);
        assert!(metadata(&stored, "secret/", 0).unwrap().1.keeping.metadata_cas_required);
    }
}

//! Maps a NeuVector export to backup items: one file each for every key, the header, the store
//! Secret and the agent's API keys. See `docs/formats.md`.

use std::collections::{BTreeMap, BTreeSet};

use backup::items::records::{ABOUT, attribute};
use backup::source::loss::{Comparison, FILE_RULES, GroupScope, LossRules, top_folder};
use backup::source::loss_scope::ItemPlace;
use backup::source::{
    Entry, EntryMetadata, EntryReader, EntryVersion, FixedKeyDetector, InMemoryContent, ReadError,
    Source, SourceError, SourceIssue, SourceIssues, SourceListing, StorageClass,
};
use bundle::{Item, ItemKind, Xattr};
use neuvector_format::{
    ApiKey, EncryptedField, Export, FieldEncryption, Header, NeuVectorVersion, StoreSecret,
    endpoint, is_volatile_key,
};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::cluster::ControllerAccess;

pub(super) const HEADER: &str = "header.json";
pub(super) const SECRET: &str = "store-secret.json";
const API_KEY: &str = "api-key";
const ADMIN_KEY: &str = "admin-key";
/// Name of the root item's attribute that holds the installation metadata.
const INSTALLATION: &str = "installation";

/// Configuration keys count toward a mass loss, grouped by endpoint.
pub(super) const LOSS_RULES: LossRules = LossRules {
    comparison: |item| {
        let key = key_of(item)?;
        // NeuVector itself rewrites users at each login, and learned groups as workloads run.
        let is_volatile = key.starts_with("user/") || key.contains("/nv.") || is_volatile_key(&key);
        Some(if is_volatile { Comparison::Head } else { Comparison::Value })
    },
    groups: |path| top_folder(path, endpoint::PREFIX, GroupScope::Broad),
    place: |path| ItemPlace::in_top_folder(path, endpoint::PREFIX),
    target_flag: Some("--to-neuvector"),
    ..FILE_RULES
};

/// Metadata on the root item of a NeuVector source. It can be read without decrypting any item
/// content.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct NeuVectorInstallation {
    #[serde(flatten)]
    pub(super) route: ControllerAccess,
    /// UID of the cluster's `kube-system` namespace.
    pub(super) cluster: String,
    /// Fingerprints of the backed-up store Secret's keys, by key number.
    pub(super) marks: BTreeMap<String, String>,
    /// Whether the source was complete in the backup that read it. Later backups that carry it over
    /// while the source is unreachable do not record this.
    #[serde(rename = "is_proved")]
    pub(super) is_complete: bool,
    /// Whether an admission webhook was down at the last conclusive check.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_webhooks_down: bool,
}

impl NeuVectorInstallation {
    /// Parses the metadata from the root item of a NeuVector source. Returns `None` for any other
    /// item.
    pub(super) fn of(item: &Item) -> Option<Self> {
        let is_root = item.kind == ItemKind::Record && item.key.path.is_empty();
        serde_json::from_slice(attribute(item, INSTALLATION).filter(|_| is_root)?).ok()
    }

    /// Returns whether the root item is from a NeuVector version that has no store Secret.
    pub(super) fn predates_store_secret(root: &Item) -> bool {
        let about = attribute(root, ABOUT).and_then(|about| std::str::from_utf8(about).ok());
        let version = about.and_then(|about| NeuVectorVersion::parse(about.rsplit(' ').next()?));
        version.is_some_and(|version| version < NeuVectorVersion::OWN_KEY)
    }

    pub(super) fn marks_of(secret: &StoreSecret) -> BTreeMap<String, String> {
        secret
            .key_fingerprints()
            .into_iter()
            .map(|(number, mark)| (number.to_string(), mark))
            .collect()
    }
}

/// Returns the NeuVector key that an item stores.
pub(super) fn key_of(item: &Item) -> Option<String> {
    endpoint::key_of(std::str::from_utf8(&item.key.path).ok()?)
}

/// Returns whether an item's path is that of a NeuVector key.
pub fn is_key(item: &Item) -> bool {
    item.kind == ItemKind::File && key_of(item).is_some_and(|key| endpoint::of_key(&key).is_some())
}

/// Returns whether a short name such as `rules/3` or `group` selects a NeuVector item.
pub fn is_key_named(item: &Item, name: &str) -> bool {
    let Some(key) = key_of(item).filter(|_| is_key(item)) else { return false };
    endpoint::resolve_name(name).iter().any(|meant| {
        key.strip_prefix(meant).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

/// The backed-up data of one NeuVector installation.
#[derive(Clone)]
pub(super) struct NeuVectorBackup {
    pub(super) export: Export,
    pub(super) secret: Option<StoreSecret>,
    pub(super) api_key: Option<ApiKey>,
    pub(super) admin_key: Option<ApiKey>,
}

impl NeuVectorBackup {
    /// Builds a backup from a source's files, indexed by path. Returns `None` if they are not a
    /// NeuVector backup.
    pub(super) fn of_files(files: &BTreeMap<String, Zeroizing<Vec<u8>>>) -> Option<Self> {
        let text = |bytes: &[u8]| proto_types::file_text(bytes).map(|text| text.trim().to_owned());
        let header: Header = serde_json::from_str(&text(files.get(HEADER)?)?).ok()?;
        let mut pairs = BTreeMap::new();
        for (path, bytes) in files {
            if let Some(key) = endpoint::key_of(path) {
                // A line break in a value would cause the rest to be parsed as a key.
                pairs.insert(key, text(bytes)?.replace(['\r', '\n'], " "));
            }
        }
        let key = |name: &str| ApiKey::parse(&text(files.get(name)?)?);
        Some(Self {
            export: Export { header, pairs, remarks: Vec::new() },
            secret: files.get(SECRET).and_then(|bytes| StoreSecret::read(bytes).ok()),
            api_key: key(API_KEY),
            admin_key: key(ADMIN_KEY),
        })
    }
}

/// A source that serves the items of one export.
pub(super) struct ExportSource {
    name: String,
    root: Vec<Xattr>,
    files: BTreeMap<Vec<u8>, (StorageClass, Zeroizing<Vec<u8>>)>,
    /// Paths of the keys that have fields encrypted with the vendor's fixed key.
    fixed: BTreeSet<Vec<u8>>,
    source_issues: SourceIssues,
    /// Paths whose items are carried over from the previous backup.
    retained: Vec<String>,
}

impl ExportSource {
    pub(super) fn new(
        name: &str,
        installation: &NeuVectorInstallation,
        backup: NeuVectorBackup,
    ) -> Self {
        let NeuVectorBackup { export, secret, api_key, admin_key } = backup;
        let about = format!("NeuVector {}", export.header.version).into_bytes();
        let root =
            [(ABOUT, about), (INSTALLATION, serde_json::to_vec(installation).unwrap_or_default())];
        let root = root.map(|(name, value)| Xattr { name: name.into(), value }).to_vec();
        let line = |text: &str| Zeroizing::new([text, "\n"].concat().into_bytes());
        // Drop the timestamp, or every export would differ from the previous one.
        let header = Header { created_at: String::new(), ..export.header };
        let header = line(&serde_json::to_string(&header).unwrap_or_default());
        let mut files = BTreeMap::from([(HEADER.into(), (StorageClass::Config, header))]);
        let keys = [
            (SECRET, secret.map(|secret| secret.object(&installation.route.namespace))),
            (API_KEY, api_key.map(|key| line(key.text()))),
            (ADMIN_KEY, admin_key.map(|key| line(key.text()))),
        ];
        files.extend(
            keys.into_iter()
                .filter_map(|(name, of)| Some((name.into(), (StorageClass::KeyBundle, of?)))),
        );
        let mut fixed = BTreeSet::new();
        for (key, value) in export.pairs {
            let path = endpoint::path_of(&key).into_bytes();
            if EncryptedField::within(&key, &value)
                .iter()
                .any(|field| field.encryption == FieldEncryption::Fixed)
            {
                fixed.insert(path.clone());
            }
            // Non-policy keys are secret: users contain password hashes, and webhook URLs contain
            // tokens.
            let is_policy = endpoint::of_key(&key).is_some_and(|of| of.has_no_secrets());
            files.insert(
                path,
                (if is_policy { StorageClass::Config } else { StorageClass::Secret }, line(&value)),
            );
        }
        let (name, source_issues, retained) = (name.to_owned(), Vec::new(), Vec::new());
        Self { name, root, files, fixed, source_issues, retained }
    }

    /// Records an issue. `why` is local detail for the administrator of this machine.
    pub(super) fn add_issue(&mut self, issue: SourceIssue, reason: String) {
        self.source_issues.push((issue, reason.into_bytes()));
    }

    /// Carries over the previous backup's items at and below `path`, unless this export has them.
    pub(super) fn carry_over(&mut self, path: String) {
        self.retained.push(path);
    }

    /// Returns the content at a path and the metadata used to detect changes.
    fn content_at(&self, path: &[u8]) -> Option<(Zeroizing<Vec<u8>>, EntryMetadata)> {
        let version = |parts: &[&[u8]]| {
            let digest = blake3::hash(&parts.concat());
            Some(EntryVersion::new(std::array::from_fn(|place| digest.as_bytes()[place])))
        };
        if path.is_empty() {
            let values: Vec<&[u8]> = self.root.iter().map(|xattr| &xattr.value[..]).collect();
            let end =
                EntryMetadata { xattrs: self.root.clone(), ..EntryMetadata::of(version(&values)) };
            return Some((Zeroizing::default(), end));
        }
        let (place, bytes) = self.files.get(path)?;
        // Do not write hashes of guessable secrets to the local disk.
        let version = if *place == StorageClass::Config { version(&[bytes]) } else { None };
        Some((bytes.clone(), EntryMetadata::of(version)))
    }
}

impl Source for ExportSource {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError> {
        let files =
            self.files.iter().map(|(path, (place, _))| (path.clone(), ItemKind::File, *place));
        for (path, kind, place) in
            [(Vec::new(), ItemKind::Record, StorageClass::Config)].into_iter().chain(files)
        {
            let Some((bytes, EntryMetadata { attributes, version, .. })) = self.content_at(&path)
            else {
                continue;
            };
            found(Entry {
                path,
                kind,
                size: bytes.len() as u64,
                attributes,
                version,
                place,
                atomic_group: None,
            });
        }
        let mut listing =
            SourceListing { source_issues: self.source_issues.clone(), ..SourceListing::default() };
        self.retained.iter().for_each(|path| listing.unknown.add(path.clone().into_bytes()));
        Ok(listing)
    }

    fn read(&self, entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError> {
        let (bytes, end) = self.content_at(&entry.path).ok_or(ReadError::OutOfReach)?;
        Ok(Box::new(InMemoryContent::new(bytes, end)))
    }

    fn fixed_key(&self) -> Option<&dyn FixedKeyDetector> {
        (!self.fixed.is_empty()).then_some(self)
    }
}

impl FixedKeyDetector for ExportSource {
    fn detects(&self, entry: &Entry, _piece: &[u8]) -> bool {
        self.fixed.contains(&entry.path)
    }
}

//! An export as the items of a source: a file for each key, its header, its store Secret and the agent's API keys.
//! `docs/formats.md` has them.

use std::collections::{BTreeMap, BTreeSet};

use agent_neuvector::{ApiKey, Export, Field, Header, Seal, StoreSecret, endpoint};
use bundle::{Item, ItemKind, Xattr};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::cluster::Route;
use crate::archives::{ABOUT, attribute};
use crate::sources::loss::{Comparison, GroupScope, LossRules, top_folder};
use crate::sources::{
    End, Entry, FixedKey, Held, Listing, Place, ReadError, Reading, Source, SourceError, Trouble,
    Troubles, Version,
};

pub(super) const HEADER: &str = "header.json";
pub(super) const SECRET: &str = "store-secret.json";
const API_KEY: &str = "api-key";
const ADMIN_KEY: &str = "admin-key";
/// The attribute of the root.
const INSTALLATION: &str = "installation";

/// Configuration keys count toward a mass loss, grouped by endpoint.
pub(super) const LOSS_RULES: LossRules = LossRules {
    comparison: |item| {
        let key = key_of(item)?;
        // NeuVector itself rewrites users at each login, and learned groups as workloads run.
        let is_volatile = key.starts_with("user/") || key.contains("/nv.");
        Some(if is_volatile { Comparison::Head } else { Comparison::Value })
    },
    groups: |path| top_folder(path, endpoint::PREFIX, GroupScope::Broad),
    is_stream: false,
};

/// What the root of such a source tells, which is known without opening any content.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Installation {
    #[serde(flatten)]
    pub(super) route: Route,
    /// The UID of its cluster's `kube-system`.
    pub(super) cluster: String,
    /// Of the store Secret beside it, by the numbers of its keys.
    pub(super) marks: BTreeMap<String, String>,
    /// Whether the backup that read it proved it. Points that take it over while the source is out of reach do not say.
    pub(super) is_proved: bool,
}

impl Installation {
    /// Of the root of such a source; none of all other items.
    pub(super) fn of(item: &Item) -> Option<Self> {
        let is_root = item.kind == ItemKind::Record && item.key.path.is_empty();
        serde_json::from_slice(attribute(item, INSTALLATION).filter(|_| is_root)?).ok()
    }

    pub(super) fn marks_of(secret: &StoreSecret) -> BTreeMap<String, String> {
        secret.marks().into_iter().map(|(number, mark)| (number.to_string(), mark)).collect()
    }
}

/// The key that an item is.
pub(super) fn key_of(item: &Item) -> Option<String> {
    endpoint::key_of(std::str::from_utf8(&item.key.path).ok()?)
}

/// Whether an item is called as a key of NeuVector is.
#[must_use]
pub fn is_key(item: &Item) -> bool {
    item.kind == ItemKind::File && key_of(item).is_some_and(|key| endpoint::of_key(&key).is_some())
}

/// All that is kept of a NeuVector.
#[derive(Clone)]
pub(super) struct Backup {
    pub(super) export: Export,
    pub(super) secret: Option<StoreSecret>,
    pub(super) api_key: Option<ApiKey>,
    pub(super) admin_key: Option<ApiKey>,
}

impl Backup {
    /// Of the files of such a source, by their paths; none where they are not such.
    pub(super) fn of_files(files: &BTreeMap<String, Zeroizing<Vec<u8>>>) -> Option<Self> {
        let text = |bytes: &[u8]| proto_types::file_text(bytes).map(|text| text.trim().to_owned());
        let header: Header = serde_json::from_str(&text(files.get(HEADER)?)?).ok()?;
        let mut pairs = BTreeMap::new();
        for (path, bytes) in files {
            if let Some(key) = endpoint::key_of(path) {
                // A line's end within it would make a key of the rest.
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

/// The items of one export.
pub(super) struct Taken {
    name: String,
    root: Vec<Xattr>,
    files: BTreeMap<Vec<u8>, (Place, Zeroizing<Vec<u8>>)>,
    /// Paths of the keys with fields under the vendor's fixed key.
    fixed: BTreeSet<Vec<u8>>,
    troubles: Troubles,
    /// Paths of which the last point's items stay.
    staying: Vec<String>,
}

impl Taken {
    pub(super) fn new(name: &str, installation: &Installation, backup: Backup) -> Self {
        let Backup { export, secret, api_key, admin_key } = backup;
        let about = format!("NeuVector {}", export.header.version).into_bytes();
        let root =
            [(ABOUT, about), (INSTALLATION, serde_json::to_vec(installation).unwrap_or_default())];
        let root = root.map(|(name, value)| Xattr { name: name.into(), value }).to_vec();
        let line = |text: &str| Zeroizing::new([text, "\n"].concat().into_bytes());
        // With its time, no export would be as the one before.
        let header = Header { created_at: String::new(), ..export.header };
        let header = line(&serde_json::to_string(&header).unwrap_or_default());
        let mut files = BTreeMap::from([(HEADER.into(), (Place::Config, header))]);
        let keys = [
            (SECRET, secret.map(|secret| secret.object(&installation.route.namespace))),
            (API_KEY, api_key.map(|key| line(key.text()))),
            (ADMIN_KEY, admin_key.map(|key| line(key.text()))),
        ];
        files.extend(
            keys.into_iter().filter_map(|(name, of)| Some((name.into(), (Place::KeyBundle, of?)))),
        );
        let mut fixed = BTreeSet::new();
        for (key, value) in export.pairs {
            let path = endpoint::path_of(&key).into_bytes();
            if Field::within(&key, &value).iter().any(|field| field.seal == Seal::Fixed) {
                fixed.insert(path.clone());
            }
            // Hashes of passwords are in users, and tokens in the addresses of webhooks.
            let is_policy = endpoint::of_key(&key).is_some_and(|of| of.is_open());
            files.insert(
                path,
                (if is_policy { Place::Config } else { Place::Secret }, line(&value)),
            );
        }
        let (name, troubles, staying) = (name.to_owned(), Vec::new(), Vec::new());
        Self { name, root, files, fixed, troubles, staying }
    }

    /// `why` is for this machine's owner.
    pub(super) fn add_trouble(&mut self, trouble: Trouble, why: String) {
        self.troubles.push((trouble, why.into_bytes()));
    }

    /// What the last point has at and below a path stays, where this has nothing.
    pub(super) fn keep_last(&mut self, path: String) {
        self.staying.push(path);
    }

    /// What is at a path, and what it is compared by.
    fn end(&self, path: &[u8]) -> Option<(Zeroizing<Vec<u8>>, End)> {
        let version = |parts: &[&[u8]]| {
            let digest = blake3::hash(&parts.concat());
            Some(Version::new(std::array::from_fn(|place| digest.as_bytes()[place])))
        };
        if path.is_empty() {
            let values: Vec<&[u8]> = self.root.iter().map(|xattr| &xattr.value[..]).collect();
            let end = End { xattrs: self.root.clone(), ..End::of(version(&values)) };
            return Some((Zeroizing::default(), end));
        }
        let (place, bytes) = self.files.get(path)?;
        // What can be guessed leaves no hash on this machine's disk.
        let version = if *place == Place::Config { version(&[bytes]) } else { None };
        Some((bytes.clone(), End::of(version)))
    }
}

impl Source for Taken {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<Listing, SourceError> {
        let files =
            self.files.iter().map(|(path, (place, _))| (path.clone(), ItemKind::File, *place));
        for (path, kind, place) in
            [(Vec::new(), ItemKind::Record, Place::Config)].into_iter().chain(files)
        {
            let Some((bytes, End { attributes, version, .. })) = self.end(&path) else { continue };
            found(Entry {
                path,
                kind,
                size: bytes.len() as u64,
                attributes,
                version,
                place,
                bond: None,
            });
        }
        let mut listing = Listing { troubles: self.troubles.clone(), ..Listing::default() };
        self.staying.iter().for_each(|path| listing.unknown.add(path.clone().into_bytes()));
        Ok(listing)
    }

    fn read(&self, entry: &Entry) -> Result<Box<dyn Reading + '_>, ReadError> {
        let (bytes, end) = self.end(&entry.path).ok_or(ReadError::OutOfReach)?;
        Ok(Box::new(Held::new(bytes, end)))
    }

    fn fixed_key(&self) -> Option<&dyn FixedKey> {
        (!self.fixed.is_empty()).then_some(self)
    }
}

impl FixedKey for Taken {
    fn is_in(&self, entry: &Entry, _piece: &[u8]) -> bool {
        self.fixed.contains(&entry.path)
    }
}

//! The Kubernetes backup source. List responses contain whole objects, so these are cached in
//! memory up to a limit for the read that follows. Objects beyond the limit are fetched again.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use backup::source::{
    Entry, EntryMetadata, EntryReader, EntryVersion, InMemoryContent as HeldBytes, ReadError,
    Source, SourceError, SourceIssue, SourceIssues, SourceListing, StorageClass, unmatched,
};
use serde_json::Value;
use tokio::runtime::Handle;
use zeroize::Zeroize;

use super::collect::ClusterCollector;
use super::inventory::ClusterInventory;
use super::issues::{API_UNAVAILABLE, KIND_EXCLUDED, KIND_VANISHED};
use super::mirror::ClusterMirror;
use crate::api::crds::CrdTracker;
use crate::api::kinds::{ServedKind, ServedKinds, name_of};
use crate::api::list::{ListEvent, Lister};
use crate::api::stored_versions::{self, EarlierStoredVersion};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::catalog::KindCatalog;
use crate::objects::field_owners::ObjectContent;
use crate::objects::name::{KindName, ObjectName, one_of_each_kind};
use crate::objects::{managed_fields, normalize, run_detection, terminating, volume_snapshot};
use crate::{CLUSTER_ITEM, KubeSelectionPolicy, KubernetesConfig};

/// Maximum size of the objects cached between listing and encryption.
pub(crate) const CACHE_BYTES_MAX: usize = 32 << 20;
/// Maximum number of objects of a kind to fetch individually. The rest are listed again.
const SINGLE_MAX: u64 = 32;
/// Number of consecutive failures after which a kind's remaining objects are skipped, because each
/// attempt can take minutes.
const FAILED_MAX: u64 = 3;
/// The reason reported for a kind whose list returns 404. Its objects are unknown.
pub(crate) const NOT_FOUND: &str =
    "the API server advertises this kind but returns Not Found for it";
/// The reason reported for a kind that stopped being served between discovery and listing.
pub(crate) const KIND_DELETED: &str = "its CRD and objects were deleted during the backup";
pub(crate) const ANOTHER_VERSION: &str =
    "its served API version changed during the backup; the next backup uses the new version";
/// The reason reported for an unavailable aggregated API. Its objects are unknown.
pub(crate) const GROUP_UNAVAILABLE: &str = "the API server for this group does not respond";

/// A source that reads a Kubernetes cluster.
pub struct KubernetesSource {
    name: String,
    config: KubernetesConfig,
    api: KubeApi,
    runtime: Handle,
    held: Mutex<ListingCache>,
    /// The watch cache, in a backup that was triggered by changes.
    mirror: Option<Arc<ClusterMirror>>,
    /// The kinds in the previous backup.
    known: Vec<KindName>,
    /// The discovery data of the previous backup.
    previous_catalog: KindCatalog,
    /// The policy with its kinds resolved, once the cluster has been listed.
    resolved: OnceLock<KubeSelectionPolicy>,
    /// The UID of the `kube-system` namespace, once the cluster has been listed.
    uid: OnceLock<String>,
    again: tokio::sync::Mutex<RefetchState>,
    /// Paths of the Secrets that another source declares to be keys.
    keys: Vec<Vec<u8>>,
}

/// The state of fetching one kind's uncached objects.
#[derive(Default)]
struct RefetchState {
    kind: Option<KindName>,
    /// Number of objects requested.
    asked: u64,
    /// Number of consecutive server errors. The kind's aggregated API server may be down.
    failed: u64,
    lister: Option<Lister>,
    page: BTreeMap<Vec<u8>, ObjectContent>,
}

/// Data cached by a listing for the read that follows.
#[derive(Default)]
pub(crate) struct ListingCache {
    contents: HashMap<Vec<u8>, ObjectContent>,
    bytes: usize,
    /// For each kind, the continue token of the page with its first uncached object, unless that is
    /// the first page.
    pub(crate) overflow_tokens: BTreeMap<KindName, String>,
    pub(crate) kinds: ServedKinds,
    pub(crate) definitions: CrdTracker,
    /// Paths of the Endpoints that the cluster generates for Services.
    pub(crate) left: HashSet<Vec<u8>>,
    /// See [`ClusterInventory::used_excludes`].
    pub(crate) used_excludes: BTreeSet<usize>,
    /// For each kind, the number of objects that vanished before they were read, and whether the
    /// whole kind did.
    gone: BTreeMap<KindName, (u64, bool)>,
    /// Whether the listing came from the server. If so, the watch cache may be older and is not
    /// used.
    is_of_server: bool,
}

impl KubernetesSource {
    /// Loads the connection settings. No request is sent until the source is listed. Must be called
    /// within a Tokio runtime, but not on an async thread.
    pub(crate) fn open(
        name: &str,
        config: &KubernetesConfig,
        mirror: Option<Arc<ClusterMirror>>,
        known: Vec<KindName>,
        previous_catalog: KindCatalog,
    ) -> Result<Self, SourceError> {
        let runtime = Handle::current();
        let api = runtime
            .block_on(KubeApi::connect_agent(&config.connection))
            .map_err(|failure| source_error(name, &failure))?;
        Ok(Self {
            name: name.to_owned(),
            config: config.clone(),
            api,
            runtime,
            held: Mutex::default(),
            mirror,
            known,
            previous_catalog,
            resolved: OnceLock::new(),
            uid: OnceLock::new(),
            again: tokio::sync::Mutex::default(),
            keys: Vec::new(),
        })
    }

    /// Stores the objects at these paths in the key bundle.
    pub(crate) fn with_keys(self, keys: Vec<Vec<u8>>) -> Self {
        Self { keys, ..self }
    }

    async fn collect(&self) -> Result<ClusterInventory, ApiFailure> {
        let (policy, held) = (Arc::new(self.config.policy.clone()), Arc::default());
        let (source, known) = (&*self.name, &*self.known);
        let previous_catalog = &self.previous_catalog;
        let mut collector =
            ClusterCollector { source, api: &self.api, policy, known, previous_catalog, held };
        let listing = collector.collect().await?;
        let mut held = collector.held.lock().unwrap_or_else(PoisonError::into_inner);
        held.is_of_server = true;
        self.with_cache(|place| *place = std::mem::take(&mut held));
        Ok(listing)
    }

    /// Fetches an uncached object. A few objects of a kind are fetched individually. For more, the
    /// kind is listed again from the first page that was not fully cached, in step with the reads,
    /// which are also in name order.
    async fn refetch(&self, path: &[u8]) -> Result<ObjectContent, ReadError> {
        let name = ObjectName::parse(path).ok_or(ReadError::Vanished)?;
        if self.with_cache(|held| held.gone.get(&name.kind).is_some_and(|(_, whole)| *whole)) {
            return Err(ReadError::Issue(KIND_VANISHED));
        }
        let mut again = self.again.lock().await;
        if again.kind.as_ref() != Some(&name.kind) {
            *again = RefetchState { kind: Some(name.kind.clone()), ..RefetchState::default() };
        }
        if again.failed >= FAILED_MAX {
            return Err(ReadError::Unreadable(ErrorKind::TimedOut));
        }
        let read = self.refetch_in_kind(path, &name, &mut again).await;
        let has_failed = matches!(read, Err(ReadError::Unreadable(ErrorKind::TimedOut)));
        again.failed = if has_failed { again.failed + 1 } else { 0 };
        read
    }

    async fn refetch_in_kind(
        &self,
        path: &[u8],
        name: &ObjectName,
        again: &mut RefetchState,
    ) -> Result<ObjectContent, ReadError> {
        again.asked += 1;
        let token = || self.with_cache(|held| held.overflow_tokens.get(&name.kind).cloned());
        // All objects of a new kind are read, so resuming its list is cheaper from the start.
        let are_few =
            again.asked <= SINGLE_MAX && (self.known.contains(&name.kind) || token().is_none());
        // A list returns only one version, so kinds with earlier stored versions are fetched
        // individually.
        if are_few || !self.earlier_versions(&name.kind).is_empty() {
            return self.read_one(path).await;
        }
        if again.lister.is_none() {
            let kind = self.kind_of(name).ok_or(ReadError::Vanished)?;
            let which = self.policy().list_selector(&kind.name);
            again.lister = Some(Lister::of_contents(&self.api, &kind, which).resume_at(token()));
        }
        while !again.page.contains_key(path) {
            // The list is already past this path, so the object was deleted or created in the
            // meantime.
            if again.page.last_key_value().is_some_and(|(last, _)| last.as_slice() > path) {
                return self.read_one(path).await;
            }
            let RefetchState { lister: Some(lister), page, .. } = &mut *again else { break };
            let kind = self.kind_of(name).ok_or(ReadError::Vanished)?;
            page.clear();
            let mut keep = |listed| {
                let ListEvent::Object(object) = listed else { return };
                let Some(name) = name_of(&kind, &object) else { return };
                page.insert(name.path(), backup_content(self.policy(), &kind, &name, *object));
            };
            if !matches!(lister.page(&mut keep).await, Ok(true)) {
                return self.read_one(path).await;
            }
        }
        again.page.remove(path).ok_or(ReadError::Vanished)
    }

    fn policy(&self) -> &KubeSelectionPolicy {
        self.resolved.get().unwrap_or(&self.config.policy)
    }

    /// Reports each pattern and label selector of the config that matches nothing.
    fn unmatched_filters(&self, found: &ClusterInventory) -> SourceIssues {
        let KubeSelectionPolicy { selection, keys, status, labels, controller_patterns, .. } =
            self.policy();
        let mut used = found.used_excludes.clone();
        used.extend(self.config.configured_excludes..selection.exclude.globs().len());
        // An excluded kind is never listed.
        for kind in found
            .kinds
            .catalog()
            .iter()
            .map(|(kind, _)| kind)
            .chain(found.kinds.unavailable_groups())
        {
            used.extend(selection.exclude.find(kind.to_string().as_bytes()).0);
        }
        let mut source_issues = unmatched(&found.entries, selection, keys, &used);
        let of_controllers = controller_patterns.iter().map(|(key, patterns)| (*key, patterns));
        for (key, patterns) in of_controllers.chain([("status", status)]) {
            for number in patterns.unmatched(found.entries.iter().map(|entry| &entry.path[..])) {
                let pattern = format!("{key}: {}", patterns.globs()[number]);
                source_issues.push((SourceIssue::PATTERN_UNUSED, pattern.into_bytes()));
            }
        }
        if !labels.is_empty() && found.entries.iter().all(|entry| entry.path == CLUSTER_ITEM) {
            source_issues
                .push((SourceIssue::PATTERN_UNMATCHED, format!("labels: {labels}").into_bytes()));
        }
        source_issues
    }

    /// Reports the kinds of the previous backup that would otherwise disappear without a finding.
    fn report_dropped_kinds(&self, found: &mut ClusterInventory) {
        for kind in &self.known {
            let path = kind.to_string();
            if let Some(word) = self.policy().word_excluding(kind) {
                tracing::warn!(source = self.name, %kind, word, "`exclude` now excludes this kind");
                found
                    .listing
                    .source_issues
                    .push((KIND_EXCLUDED, format!("{kind} ({word})").into_bytes()));
            } else if found.kinds.get(kind).is_none()
                && found.kinds.is_unavailable(&kind.group)
                && self.policy().lists(kind)
                && !found.listing.unknown.covers(path.as_bytes())
            {
                // Only the previous backup's discovery data shows that a pattern names this kind.
                found.record_unlisted_kind(API_UNAVAILABLE, &path, GROUP_UNAVAILABLE);
            }
        }
    }

    fn with_cache<T>(&self, work: impl FnOnce(&mut ListingCache) -> T) -> T {
        work(&mut self.held.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn kind_of(&self, name: &ObjectName) -> Option<ServedKind> {
        let mirrored = || self.mirror.as_ref().and_then(|mirror| mirror.kind(&name.kind));
        self.with_cache(|held| held.kinds.get(&name.kind).cloned()).or_else(mirrored)
    }

    fn earlier_versions(&self, kind: &KindName) -> Arc<Vec<EarlierStoredVersion>> {
        let held = self.with_cache(|held| held.kinds.earlier_versions(kind));
        match self.mirror.as_ref().filter(|_| held.is_empty()) {
            Some(mirror) => mirror.earlier_versions(kind),
            None => held,
        }
    }

    /// Handles a missing object, and checks whether its whole kind was deleted, in which case the
    /// rest are skipped. The check runs only occasionally, because thousands of objects may be
    /// being deleted.
    async fn vanished(&self, kind: &ServedKind) -> ReadError {
        let count = self.with_cache(|held| {
            let (count, _) = held.gone.entry(kind.name.clone()).or_default();
            *count += 1;
            *count
        });
        if count > 4 && !count.is_power_of_two() {
            return ReadError::Vanished;
        }
        let served = ServedKinds::discover(&self.api).await;
        let served = served.map(|kinds| {
            let exists = kinds.get(&kind.name).is_some() || kinds.is_unavailable(&kind.name.group);
            (exists, kinds.still_serves(kind))
        });
        if matches!(served, Ok((true, false))) {
            // The kind is now served in another version, which the next backup will use.
            return ReadError::Unreadable(ErrorKind::Other);
        }
        if matches!(served, Ok((false, _))) {
            tracing::warn!(
                source = self.name, kind = %kind.name,
                "the kind and its objects were deleted between listing and reading"
            );
            self.with_cache(|held| held.gone.insert(kind.name.clone(), (count, true)));
            return ReadError::Issue(KIND_VANISHED);
        }
        ReadError::Vanished
    }

    async fn read_one(&self, path: &[u8]) -> Result<ObjectContent, ReadError> {
        let name = ObjectName::parse(path).ok_or(ReadError::Vanished)?;
        let kind = self.kind_of(&name).ok_or(ReadError::Vanished)?;
        match stored_versions::read(&self.api, &kind, &self.earlier_versions(&name.kind), &name)
            .await
        {
            Ok((kind, object)) => Ok(backup_content(self.policy(), &kind, &name, object)),
            Err(ApiFailure::NotFound) => Err(self.vanished(&kind).await),
            Err(failure) if self.api.is_down(&failure).await => {
                tracing::warn!(source = self.name, %failure, "API server is unreachable; cannot read the remaining objects");
                Err(ReadError::OutOfReach)
            }
            Err(failure) => {
                tracing::warn!(source = self.name, kind = %kind.name, %failure, "cannot read object");
                let kind = if failure.is_failed() { ErrorKind::TimedOut } else { ErrorKind::Other };
                Err(ReadError::Unreadable(kind))
            }
        }
    }
}

impl ListingCache {
    /// Caches an object, and returns whether it fit.
    pub(crate) fn insert(&mut self, path: &[u8], content: ObjectContent) -> bool {
        // Always drop the older cached copy, even if the new one does not fit.
        self.evict(path);
        let fits = self.bytes + content.cached_bytes() <= CACHE_BYTES_MAX;
        if fits {
            self.bytes += content.cached_bytes();
            self.contents.insert(path.to_vec(), content);
        }
        fits
    }

    pub(crate) fn evict(&mut self, path: &[u8]) {
        if let Some(content) = self.contents.remove(path) {
            self.bytes -= content.cached_bytes();
        }
    }
}

impl KubernetesSource {
    fn inventory(&self) -> Result<ClusterInventory, SourceError> {
        if let Some(inventory) = self.mirror.as_ref().and_then(|mirror| mirror.snapshot()) {
            return Ok(inventory);
        }
        let is_stalled = self.mirror.as_ref().is_some_and(|mirror| mirror.is_stale());
        let looking = async {
            if is_stalled {
                self.api.check_reachable().await?;
            }
            self.collect().await
        };
        self.runtime.block_on(looking).map_err(|failure| source_error(&self.name, &failure))
    }
}

fn source_error(name: &str, failure: &ApiFailure) -> SourceError {
    SourceError::from_server(name, failure.code(), failure)
}

impl Source for KubernetesSource {
    fn name(&self) -> &str {
        &self.name
    }

    fn cluster_identities(&self) -> Vec<&str> {
        let Some(uid) = self.uid.get() else { return Vec::new() };
        std::iter::once(uid.as_str()).chain(self.api.ca_fingerprint()).collect()
    }

    fn selects(&self, path: &[u8]) -> bool {
        self.policy().selection.chooses(path)
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError> {
        let mut inventory = self.inventory()?;
        self.uid.get_or_init(|| inventory.uid.clone());
        let mut catalog = inventory.kinds.catalog().clone();
        catalog.fill(&self.previous_catalog, |kind| self.known.contains(kind));
        self.resolved.get_or_init(|| inventory.policy.with_kinds(&catalog));
        catalog.set_cluster_key_secret(self.config.cluster_key_secret.as_ref());
        self.report_dropped_kinds(&mut inventory);
        catalog.set_selection(inventory.recorded_selection(self.policy(), &catalog));
        inventory.listing.metadata = catalog.encode();
        // Patterns may match objects that could not be listed.
        if inventory.listing.unknown.is_empty() {
            let source_issues = self.unmatched_filters(&inventory);
            inventory.listing.source_issues.extend(source_issues);
        }
        let ClusterInventory { entries, listing, .. } = inventory;
        for entry in entries {
            let place =
                if self.keys.contains(&entry.path) { StorageClass::KeyBundle } else { entry.place };
            found(Entry { place, ..entry });
        }
        Ok(listing)
    }

    fn read(&self, entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError> {
        if let Some(content) = self.with_cache(|held| held.contents.remove(&entry.path)) {
            // These are the bytes from which the entry's version was computed.
            return reader(content, entry.version);
        }
        let mirror = self.mirror.as_ref().filter(|_| !self.with_cache(|held| held.is_of_server));
        let mirrored = mirror.and_then(|mirror| mirror.content(&entry.path));
        let content = match mirrored {
            Some(content) => content,
            None => self.runtime.block_on(self.refetch(&entry.path))?,
        };
        let version = ObjectFingerprint::of(&content.bytes).version;
        reader(content, Some(version))
    }
}

fn reader<'a>(
    content: ObjectContent,
    version: Option<EntryVersion>,
) -> Result<Box<dyn EntryReader + 'a>, ReadError> {
    if backup::json::is_cut(&content.bytes) {
        return Err(ReadError::Unreadable(ErrorKind::InvalidData));
    }
    let field_managers = content.field_managers();
    let markers = [terminating::erasure_marker, terminating::marker];
    let xattrs = markers.iter().filter_map(|it| it(&content.bytes)).collect();
    let metadata = EntryMetadata { field_managers, xattrs, ..EntryMetadata::of(version) };
    Ok(Box::new(HeldBytes::new(content.bytes, metadata)))
}

/// Encodes an object as it is stored in a backup.
pub(crate) fn backup_content(
    policy: &KubeSelectionPolicy,
    kind: &ServedKind,
    name: &ObjectName,
    mut object: Value,
) -> ObjectContent {
    // List items omit `apiVersion` and `kind`.
    object["apiVersion"] = kind.api_version().into();
    object["kind"] = kind.name.kind.clone().into();
    let keeps_status = policy.keeps_status(name) || kind.may_have_status_as_content();
    let keeps_status = keeps_status || run_detection::is_finished(&kind.name, &object);
    let (managers, since) = (
        managed_fields::to_back_up(&object, keeps_status),
        terminating::deletion_timestamp(&object),
    );
    let of_storage = volume_snapshot::status_to_back_up(&kind.name, &object);
    let essential = crate::objects::operator_rules::essential_status(&kind.name, &object);
    let all_managers = managed_fields::take(&mut object).unwrap_or_default();
    let created = object["metadata"]["creationTimestamp"].as_str();
    let created = created.and_then(|it| it.parse().ok()).map(jiff::Timestamp::as_second);
    if crate::volume_guard::marks::erasure_date(&object).is_some() {
        // A volume in the bin has `Retain` only until its disk is erased.
        object["spec"]["persistentVolumeReclaimPolicy"] = "Delete".into();
    }
    normalize::normalize(&kind.name, &mut object, keeps_status);
    if let Some(status) = essential.filter(|_| !keeps_status) {
        object["status"] = status;
    }
    managed_fields::put(&mut object, managers);
    terminating::set_deletion_timestamp(&mut object, since);
    volume_snapshot::insert_status(&mut object, of_storage);
    let mut content = ObjectContent::new(object, all_managers);
    content.created = created;
    content
}

/// Returns the distinct kinds in a sorted sequence of object paths.
pub(crate) fn kinds_of<'a>(paths: impl Iterator<Item = &'a [u8]>) -> Vec<KindName> {
    one_of_each_kind(paths).map(|name| name.kind).collect()
}

/// An object's length and truncated BLAKE3 hash. BLAKE3 is ten times faster than SHA-256 on CPUs
/// without SHA instructions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ObjectFingerprint {
    pub(crate) bytes: u64,
    pub(crate) version: EntryVersion,
}

impl ObjectFingerprint {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new();
        let digest = *hasher.update(bytes).finalize().as_bytes();
        // The hasher buffers the end of the input, which may be a secret.
        hasher.zeroize();
        let version = EntryVersion::new(std::array::from_fn(|place| digest[place]));
        Self { bytes: bytes.len() as u64, version }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_kinds_are_derived_from_item_paths() {
        let paths = [
            "core/Namespace/a",
            "core/Secret/a/b",
            "core/Secret/a/c",
            "core/SecretStore/a/b",
            "x.io/Secret/a",
        ];
        let kinds = kinds_of(paths.iter().map(|path| path.as_bytes()));
        let kinds: Vec<String> = kinds.iter().map(ToString::to_string).collect();
        assert_eq!(kinds, ["core/Namespace", "core/Secret", "core/SecretStore", "x.io/Secret"]);
    }
}

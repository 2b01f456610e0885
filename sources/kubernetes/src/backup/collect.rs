//! Lists all objects in a cluster that the policy selects, several kinds at a time.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use backup::source::{Entry, SourceIssue};
use futures::{StreamExt, stream};
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use super::inventory::{ClusterInventory, entry};
use super::issues::{self, API_UNAVAILABLE, KIND_VANISHED};
use super::source::{
    ANOTHER_VERSION, GROUP_UNAVAILABLE, KIND_DELETED, ListingCache, NOT_FOUND, ObjectFingerprint,
    backup_content,
};
use crate::api::crds::{NOT_SERVED, discovery_backoff, is_missing};
use crate::api::kinds::{ServedKind, ServedKinds, name_of};
use crate::api::list::{ListEvent, Lister};
use crate::api::stored_versions::EarlierVersionObjects;
use crate::api::{ApiFailure, KubeApi, storage_version};
use crate::objects::catalog::KindCatalog;
use crate::objects::name::{ANY_KIND, KindName};
use crate::objects::normalize;
use crate::{CLUSTER_ITEM, KubeSelectionPolicy};

/// Number of kinds listed concurrently. Most kinds have few objects, so latency dominates.
const MAX_CONCURRENT_KINDS: usize = 4;

/// Performs one listing of a cluster.
pub(crate) struct ClusterCollector<'a> {
    /// The source's name.
    pub(crate) source: &'a str,
    pub(crate) api: &'a KubeApi,
    pub(crate) policy: Arc<KubeSelectionPolicy>,
    /// The kinds that existed in the previous listing.
    pub(crate) known: &'a [KindName],
    /// The discovery data of the previous backup, for kinds that discovery currently omits.
    pub(crate) previous_catalog: &'a KindCatalog,
    pub(crate) held: Arc<Mutex<ListingCache>>,
}

impl ClusterCollector<'_> {
    /// Lists all selected objects and records the kinds that could not be listed. Object content is
    /// cached for the read that follows.
    pub(crate) async fn collect(&mut self) -> Result<ClusterInventory, ApiFailure> {
        let mut found = ClusterInventory::default();
        let (uid, mut kinds) =
            tokio::try_join!(self.api.cluster_uid(), ServedKinds::discover(self.api))?;
        let mut catalog = kinds.catalog().clone();
        catalog.fill(self.previous_catalog, |kind| self.known.contains(kind));
        self.policy = Arc::new(self.policy.resolve(self.api, &catalog).await?);
        found.policy = self.policy.clone();
        let about = normalize::encode(&json!({ "kubeSystemUid": uid }));
        found.add_cluster_item(&about);
        self.with_cache(|held| held.insert(CLUSTER_ITEM, about.into()));
        let mut stored = storage_version::StorageVersionCache::default();
        stored.prefer(self.api, &mut kinds, |kind| self.policy.lists(kind)).await;
        for group in kinds.unavailable_groups().filter(|group| self.policy.lists(group)) {
            self.record_issue(&mut found, API_UNAVAILABLE, &group.to_string(), GROUP_UNAVAILABLE);
            for kind in kinds.of_group(&group.group) {
                found.listing.unknown.except(kind.to_string().into_bytes());
            }
        }
        let wanted: Vec<ServedKind> = kinds.listable().cloned().collect();
        self.with_cache(|held| held.kinds = kinds);
        self.collect_kinds(wanted, &mut found).await?;
        self.collect_undiscovered(&mut found).await?;
        self.with_cache(|held| {
            found.kinds = held.kinds.clone();
            found.used_excludes = std::mem::take(&mut held.used_excludes);
            let left = std::mem::take(&mut held.left);
            found.entries.retain(|entry| {
                let is_left = left.contains(&entry.path);
                if is_left {
                    held.evict(&entry.path);
                }
                !is_left
            });
        });
        found.entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(found)
    }

    async fn collect_kinds(
        &self,
        wanted: Vec<ServedKind>,
        found: &mut ClusterInventory,
    ) -> Result<(), ApiFailure> {
        let mut vanished = Vec::new();
        let wanted = wanted.into_iter().filter(|kind| self.policy.lists_served(kind));
        let collecting = wanted.map(|kind| {
            let (api, policy, held) = (self.api.clone(), self.policy.clone(), self.held.clone());
            async move {
                let work = async move {
                    let entries = collect_versions(&api, &policy, &kind, &held).await;
                    (kind, entries)
                };
                AbortOnDropHandle::new(tokio::spawn(work)).await
            }
        });
        let mut collecting = stream::iter(collecting).buffer_unordered(MAX_CONCURRENT_KINDS);
        while let Some(collected) = collecting.next().await {
            let (kind, entries) = collected
                .map_err(|_| ApiFailure::Failed("a list task ended without a result".to_owned()))?;
            match entries {
                Ok(entries) => found.entries.extend(entries),
                Err(ApiFailure::NotFound) => vanished.push(kind),
                Err(failure) if self.api.is_down(&failure).await => return Err(failure),
                Err(failure) => {
                    let issue = issues::of_failure(&failure);
                    self.record_issue(found, issue, &kind.name.to_string(), &failure.to_string());
                }
            }
        }
        drop(collecting);
        if !vanished.is_empty() {
            let kinds = ServedKinds::discover(self.api).await?;
            for kind in &vanished {
                let exists =
                    kinds.get(&kind.name).is_some() || kinds.is_unavailable(&kind.name.group);
                let (issue, reason) = match kinds.still_serves(kind) {
                    true => (SourceIssue::UNREADABLE, NOT_FOUND),
                    false if exists => (SourceIssue::UNREADABLE, ANOTHER_VERSION),
                    false => (KIND_VANISHED, KIND_DELETED),
                };
                self.record_issue(found, issue, &kind.name.to_string(), reason);
            }
        }
        Ok(())
    }

    /// Lists the kinds that discovery omitted although a CRD defines them or they existed before.
    /// An API server that has just started may not know all of its extension APIs yet.
    async fn collect_undiscovered(&self, found: &mut ClusterInventory) -> Result<(), ApiFailure> {
        let unserved = || {
            self.with_cache(|held| {
                let before = self.known.iter().filter(|kind| is_missing(&held.kinds, kind));
                let unserved = held.definitions.unserved(&held.kinds).chain(before);
                let unserved = unserved.filter(|kind| self.policy.lists(kind));
                unserved.cloned().collect::<BTreeSet<_>>()
            })
        };
        let mut looks = discovery_backoff();
        loop {
            let missing = unserved();
            if missing.is_empty() {
                return Ok(());
            }
            let kinds = ServedKinds::discover(self.api).await?;
            let served: Vec<ServedKind> =
                missing.iter().filter_map(|name| kinds.get(name)).cloned().collect();
            self.with_cache(|held| missing.iter().for_each(|name| held.kinds.adopt(&kinds, name)));
            let groups =
                missing.iter().map(|name| &name.group).filter(|group| kinds.is_unavailable(group));
            let silent: BTreeSet<&String> = groups.collect();
            for group in &silent {
                let group = KindName::new(group, ANY_KIND).to_string();
                self.record_issue(found, API_UNAVAILABLE, &group, GROUP_UNAVAILABLE);
            }
            if !served.is_empty() {
                let served = served.into_iter().filter(|kind| kind.is_listable());
                self.collect_kinds(served.collect(), found).await?;
                continue;
            }
            if !silent.is_empty() {
                continue;
            }
            let Some(pause) = looks.next() else {
                let promised = self.with_cache(|held| held.definitions.clone());
                // Kinds without a CRD were deleted.
                for kind in missing.iter().filter(|kind| promised.defines(kind)) {
                    self.record_issue(
                        found,
                        SourceIssue::UNREADABLE,
                        &kind.to_string(),
                        NOT_SERVED,
                    );
                }
                return Ok(());
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn record_issue(
        &self,
        found: &mut ClusterInventory,
        issue: SourceIssue,
        kind: &str,
        why: &str,
    ) {
        tracing::warn!(source = self.source, kind, why, "cannot list kind");
        found.record_unlisted_kind(issue, kind, why);
    }

    fn with_cache<T>(&self, work: impl FnOnce(&mut ListingCache) -> T) -> T {
        work(&mut self.held.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Lists one kind. If its conversion webhook fails, retries in a version that needs no conversion.
async fn collect_versions(
    api: &KubeApi,
    policy: &KubeSelectionPolicy,
    kind: &ServedKind,
    held: &Mutex<ListingCache>,
) -> Result<Vec<Entry>, ApiFailure> {
    let failure = match collect_kind(api, policy, kind, held).await {
        Err(failure) if failure.is_conversion() => failure,
        result => return result,
    };
    let kinds = held.lock().unwrap_or_else(PoisonError::into_inner).kinds.clone();
    for other in storage_version::alternative_versions(api, &kinds, kind).await {
        if let Ok(entries) = collect_kind(api, policy, &other, held).await {
            tracing::warn!(kind = %kind.name, version = other.version, %failure, "conversion failed; reading the kind in another API version");
            held.lock().unwrap_or_else(PoisonError::into_inner).kinds.choose(other);
            return Ok(entries);
        }
    }
    Err(failure)
}

/// Lists one kind and caches its objects for the read that follows.
async fn collect_kind(
    api: &KubeApi,
    policy: &KubeSelectionPolicy,
    kind: &ServedKind,
    held: &Mutex<ListingCache>,
) -> Result<Vec<Entry>, ApiFailure> {
    let held = || held.lock().unwrap_or_else(PoisonError::into_inner);
    let mut entries: Vec<Entry> = Vec::new();
    let defines = kind.name.is_crd();
    let (which, earlier) =
        (policy.list_selector(&kind.name), held().kinds.earlier_versions(&kind.name));
    let fuller = EarlierVersionObjects::list(api, &earlier, &which).await?;
    let mut lister = Lister::of_contents(api, kind, which);
    // The continue token of the page with the first object that did not fit in the cache.
    let (mut has_overflowed, mut overflow_token) = (false, None);
    loop {
        let mut page_token = lister.continue_token();
        let mut each = |listed: ListEvent| match listed {
            ListEvent::Begin => {
                (has_overflowed, overflow_token, page_token) = (false, None, None);
                for entry in entries.drain(..) {
                    held().evict(&entry.path);
                }
            }
            ListEvent::Object(object) => {
                let (kind, object) = fuller.most_complete(kind, *object);
                let Some(name) = name_of(&kind, &object) else { return };
                if defines {
                    held().definitions.put(&object);
                }
                if let Some((endpoints, true)) = policy.endpoints_of(&name, &object) {
                    held().left.insert(endpoints);
                }
                if !policy.selects(&name, &object) {
                    held().used_excludes.extend(policy.selection.exclude.find(&name.path()).0);
                    return;
                }
                let content = backup_content(policy, &kind, &name, object);
                let path = name.path();
                entries.push(entry(
                    path.clone(),
                    ObjectFingerprint::of(&content.bytes),
                    policy.storage_class(&name),
                ));
                let is_cached = held().insert(&path, content);
                if !is_cached && !has_overflowed {
                    (has_overflowed, overflow_token) = (true, page_token.take());
                }
            }
        };
        if !lister.page(&mut each).await? {
            break;
        }
    }
    if let Some(token) = overflow_token {
        held().overflow_tokens.insert(kind.name.clone(), token);
    }
    Ok(entries)
}

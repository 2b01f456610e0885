//! List-and-watch loop that keeps the in-memory mirror of a cluster up to date. Each kind is listed
//! once and then watched for as long as the agent runs, so unchanged objects are not fetched again.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ::kube::api::{ListParams, Request};
use backup::retry_log::RetryLog;
use backup::source::SourceIssue;
use proto::backoff::retry_delays;
use proto::env::Env;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::issues::{self, API_UNAVAILABLE};
use super::mirror::{ClusterMirror, MirroredObject};
use super::source::{GROUP_UNAVAILABLE, NOT_FOUND, backup_content};
use crate::KubernetesConfig;
use crate::api::crds::{CrdTracker, NOT_SERVED, discovery_backoff, is_missing};
use crate::api::kinds::{ServedKind, ServedKinds, name_of};
use crate::api::list::{ListEvent, Lister};
use crate::api::stored_versions::EarlierVersionObjects;
use crate::api::watch_request::{WATCH_SECONDS, WatchUpdate, watch};
use crate::api::{ApiFailure, KubeApi, storage_version};
use crate::config::select::KubeSelectionPolicy;
use crate::objects::catalog::KindCatalog;
use crate::objects::name::KindName;
use crate::objects::normalize;

/// A watch that lasted at least this long is considered to have ended normally.
const FULL_MILLIS: u64 = (WATCH_SECONDS as u64 - 10) * 1000;
/// Delay before retrying a failed request.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_UNRESPONSIVE: Duration = Duration::from_secs(10);
const PAUSE_LONG: Duration = Duration::from_secs(60);
const STUCK_MAX: u32 = 3;
/// Debounce delay for rediscovery, because CRDs are usually installed in batches.
const KINDS_PAUSE: Duration = Duration::from_secs(1);
/// Kinds whose changes indicate that the API server serves a different set of kinds.
const DEFINITIONS: [(&str, &str); 2] = [
    ("apiextensions.k8s.io", "CustomResourceDefinition"),
    ("apiregistration.k8s.io", "APIService"),
];

/// Watches one cluster and updates its mirror until `stop` is cancelled.
pub(crate) async fn watch_cluster(
    source: String,
    config: KubernetesConfig,
    mirror: Arc<ClusterMirror>,
    env: Env,
    stop: CancellationToken,
) {
    let definitions = Mutex::default();
    let work =
        Arc::new(ClusterWatcher { source, config, mirror, definitions, catalog: Mutex::default() });
    let ended = stop.clone();
    tokio::select! {
        () = work.run(&env, &stop) => {}
        () = ended.cancelled() => {}
    }
}

struct ClusterWatcher {
    source: String,
    config: KubernetesConfig,
    mirror: Arc<ClusterMirror>,
    definitions: Mutex<CrdTracker>,
    /// All kinds that the cluster has served since the agent started.
    catalog: Mutex<KindCatalog>,
}

/// The latest API connection. It is replaced on reconnect because the kubeconfig may have changed.
#[derive(Clone)]
struct SharedApi(Arc<Mutex<KubeApi>>);

impl SharedApi {
    fn get(&self) -> KubeApi {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, api: KubeApi) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = api;
    }
}

/// Tracks when the API server last responded for a kind.
struct KindLiveness<'a> {
    mirror: &'a ClusterMirror,
    kind: &'a KindName,
    last: AtomicU64,
}

impl<'a> KindLiveness<'a> {
    fn new(mirror: &'a ClusterMirror, kind: &'a KindName) -> Self {
        Self { mirror, kind, last: mirror.now().into() }
    }

    fn record_response(&self) {
        self.last.store(self.mirror.now(), Ordering::Relaxed);
        self.mirror.record_response(Some(self.kind));
    }

    /// Returns whether a response has arrived since `begun`.
    fn responded_since(&self, begun: u64) -> bool {
        self.last.load(Ordering::Relaxed) >= begun
    }

    /// Records a missing response, and returns whether the kind has been unresponsive for too long.
    fn is_unresponsive(&self) -> bool {
        self.mirror.record_silence(Some(self.kind), self.last.load(Ordering::Relaxed))
    }
}

impl ClusterWatcher {
    async fn run(self: &Arc<Self>, env: &Env, stop: &CancellationToken) {
        let mut followed: BTreeMap<KindName, (ServedKind, CancellationToken)> = BTreeMap::new();
        let mut line: Option<SharedApi> = None;
        let mut silent_since = None;
        let mut stored = storage_version::StorageVersionCache::default();
        // Kinds that CRDs declare but the server does not serve, and the remaining discovery
        // retries.
        let (mut unserved, mut looking) = (Vec::new(), discovery_backoff());
        let waits = RetryLog::new(&format!("cluster of source {}", self.source), env.clock.clone());
        let mut delays = retry_delays(PAUSE, PAUSE_UNRESPONSIVE);
        loop {
            let (api, mut kinds, policy) = match self.discover(&mut stored).await {
                Ok(found) => found,
                Err(failure) => {
                    waits.failed(failure.code(), &failure);
                    let since = *silent_since.get_or_insert_with(|| self.mirror.now());
                    self.mirror.record_silence(None, since);
                    tokio::time::sleep(delays.next().unwrap_or(PAUSE_UNRESPONSIVE)).await;
                    continue;
                }
            };
            waits.succeeded();
            delays = retry_delays(PAUSE, PAUSE_UNRESPONSIVE);
            silent_since = None;
            self.mirror.record_response(None);
            let line =
                line.get_or_insert_with(|| SharedApi(Arc::new(Mutex::new(api.clone())))).clone();
            line.set(api);
            // If the patterns resolve differently now, the objects must be listed again.
            let is_same_policy = policy.has_same_aliases(&self.mirror.policy());
            self.mirror.set_policy(policy.clone());
            let wanted: BTreeMap<KindName, ServedKind> = kinds
                .listable()
                .filter(|kind| policy.lists_served(kind))
                .map(|kind| (kind.name.clone(), kind.clone()))
                .collect();
            let promised = self.unserved(&kinds);
            // A newly started API server may not have discovered all aggregated APIs yet.
            let is_gone = |name: &&KindName| {
                is_missing(&kinds, name) && !self.definitions().was_deleted(name)
            };
            let mut missing: Vec<KindName> = followed.keys().filter(is_gone).cloned().collect();
            missing.extend(promised.iter().cloned());
            missing.sort_unstable();
            missing.dedup();
            if missing != unserved {
                (unserved, looking) = (missing, discovery_backoff());
            }
            let look_again = if unserved.is_empty() { None } else { looking.next() };
            if look_again.is_none() {
                // The other missing kinds were deleted.
                unserved = promised;
            }
            let is_awaited = |name: &KindName| look_again.is_some() && unserved.contains(name);
            followed.retain(|name, (kind, token)| {
                let stays = is_same_policy && wanted.get(name) == Some(kind) || is_awaited(name);
                if !stays {
                    token.cancel();
                    // Another API version may have more objects of this kind.
                    self.mirror.mark_relisting(name);
                }
                stays
            });
            let unread: Vec<KindName> =
                kinds.unavailable_groups().filter(|group| policy.lists(group)).cloned().collect();
            let names = wanted.keys().chain(&unread).chain(&unserved);
            let names: Vec<KindName> = names.cloned().collect();
            for (kind, _) in unserved.iter().filter_map(|name| followed.get(name)) {
                kinds.choose(kind.clone());
            }
            self.mirror.set_kinds(kinds, &names);
            if look_again.is_none() {
                for kind in &unserved {
                    self.mirror.mark_unreadable(
                        kind,
                        SourceIssue::UNREADABLE,
                        NOT_SERVED.to_owned(),
                    );
                    self.mirror.record_response(Some(kind));
                }
            }
            for group in &unread {
                self.mirror.mark_unreadable(group, API_UNAVAILABLE, GROUP_UNAVAILABLE.to_owned());
            }
            // The policy's label selector also filters the CRD watch, and new CRDs may not match
            // it.
            let hears_of_kinds = unread.is_empty()
                && policy.labels.is_empty()
                && policy.looked_up_namespaces.is_empty()
                && DEFINITIONS
                    .iter()
                    .all(|(group, kind)| wanted.contains_key(&KindName::new(group, kind)));
            for (name, kind) in wanted {
                if followed.contains_key(&name) {
                    continue;
                }
                let token = stop.child_token();
                followed.insert(name, (kind.clone(), token.clone()));
                let (work, line) = (self.clone(), line.clone());
                let task = async move {
                    tokio::select! {
                        () = work.list_and_watch(&line, &kind) => {}
                        () = token.cancelled() => {}
                    }
                };
                env.spawn.task("watch a kind", Box::pin(task));
            }
            let changed = self.mirror.kinds_changed.notified();
            let was_notified = if hears_of_kinds && unserved.is_empty() {
                changed.await;
                true
            } else {
                // No watch reports new kinds, so poll for them. A timeout is not an error.
                let pause = look_again.unwrap_or(PAUSE_LONG);
                tokio::time::timeout(pause, changed).await.is_ok()
            };
            if was_notified {
                stored.invalidate();
            }
            tokio::time::sleep(KINDS_PAUSE).await;
        }
    }

    /// Connects to the cluster, reads its UID and discovers its kinds.
    async fn discover(
        &self,
        stored: &mut storage_version::StorageVersionCache,
    ) -> Result<(KubeApi, ServedKinds, Arc<KubeSelectionPolicy>), ApiFailure> {
        let api = KubeApi::connect_agent(&self.config.connection).await?;
        let uid = api.cluster_uid().await?;
        self.mirror.set_cluster(normalize::encode(&json!({ "kubeSystemUid": uid })));
        let mut kinds = ServedKinds::discover(&api).await?;
        // Keep the names of kinds that are temporarily missing.
        let mut catalog = kinds.catalog().clone();
        catalog.fill(&self.catalog.lock().unwrap_or_else(PoisonError::into_inner), |_| true);
        let policy = Arc::new(self.config.policy.resolve(&api, &catalog).await?);
        *self.catalog.lock().unwrap_or_else(PoisonError::into_inner) = catalog;
        stored.prefer(&api, &mut kinds, |kind| policy.lists(kind)).await;
        Ok((api, kinds, policy))
    }

    async fn list_and_watch(&self, line: &SharedApi, preferred: &ServedKind) {
        let liveness = KindLiveness::new(&self.mirror, &preferred.name);
        let mut kind = preferred.clone();
        // Fallback API versions to try if conversion fails.
        let mut others: Option<std::vec::IntoIter<ServedKind>> = None;
        let mut pauses = self::retry_delays(PAUSE, PAUSE_LONG);
        loop {
            let api = line.get();
            let mut version = match self.list(&api, &kind).await {
                Ok(version) => version,
                Err(ApiFailure::NotFound) => {
                    let pause = self.handle_not_found(&api, &kind).await;
                    if pause.is_none() {
                        // The state of the kind is known, so it counts as responsive.
                        liveness.record_response();
                    }
                    let pause = pause.or_else(|| pauses.next());
                    tokio::time::sleep(pause.unwrap_or(PAUSE_LONG)).await;
                    continue;
                }
                Err(failure) => {
                    if failure.is_conversion() {
                        if others.is_none() {
                            let kinds = ServedKinds::discover(&api).await.unwrap_or_default();
                            let found =
                                storage_version::alternative_versions(&api, &kinds, preferred)
                                    .await;
                            others = Some(found.into_iter());
                        }
                        if let Some(other) = others.as_mut().and_then(Iterator::next) {
                            kind = other;
                            continue;
                        }
                    }
                    (kind, others) = (preferred.clone(), None);
                    let silence = self.handle_list_failure(&api, &kind, &failure, &liveness).await;
                    let pause = silence.or_else(|| pauses.next()).unwrap_or(PAUSE_LONG);
                    tokio::time::sleep(pause).await;
                    continue;
                }
            };
            liveness.record_response();
            pauses = self::retry_delays(PAUSE, PAUSE_LONG);
            if kind != *preferred {
                self.mirror.choose(kind.clone());
            }
            if !kind.supports("watch") {
                // Poll kinds that do not support watch. There are few of them.
                tokio::time::sleep(PAUSE_LONG).await;
                continue;
            }
            self.watch_until_relist(line, &kind, &mut version, &liveness, kind == *preferred).await;
            (kind, others) = (preferred.clone(), None);
        }
    }

    /// Watches a kind until it must be listed again. If `for_ever` is false, returns when the first
    /// watch ends.
    async fn watch_until_relist(
        &self,
        line: &SharedApi,
        kind: &ServedKind,
        version: &mut String,
        liveness: &KindLiveness<'_>,
        for_ever: bool,
    ) {
        let (mut was_cut, mut was_stalled) = (false, false);
        // Number of consecutive watches that started, delivered no event, and failed.
        let mut stuck = 0;
        loop {
            let api = line.get();
            let (begun, before) = (self.mirror.now(), version.clone());
            let watch = async {
                if was_cut && (self.is_behind(&api, kind, version).await? || was_stalled) {
                    return Err(ApiFailure::Gone);
                }
                self.watch(&api, kind, version, liveness).await
            };
            match watch.await {
                // A dropped connection differs from a normal end only in its timing.
                Ok(()) if for_ever => was_cut = self.mirror.now() < begun + FULL_MILLIS,
                // Conversion to the preferred version may work again.
                Ok(()) => return,
                Err(ApiFailure::Gone) => {
                    // Events were missed, so the mirror is incomplete until the kind is listed
                    // again.
                    self.mirror.mark_relisting(&kind.name);
                    return;
                }
                Err(ApiFailure::NotFound) => {
                    self.mirror.kinds_changed.notify_one();
                    tokio::time::sleep(PAUSE).await;
                    return;
                }
                Err(failure @ ApiFailure::Forbidden { .. }) => {
                    // Listing still works, but must not run in a tight loop.
                    tracing::warn!(source = self.source, kind = %kind.name, %failure, "cannot watch kind");
                    self.mirror.mark_unwatched(&kind.name, failure.to_string());
                    tokio::time::sleep(PAUSE_LONG).await;
                    return;
                }
                Err(failure) => {
                    let made_no_progress = liveness.responded_since(begun) && *version == before;
                    stuck = if made_no_progress { stuck + 1 } else { 0 };
                    if stuck >= STUCK_MAX && !failure.is_connection_failure() {
                        // The watch fails on the same event every time and would never get past it.
                        self.mirror.mark_relisting(&kind.name);
                        return;
                    }
                    was_cut = true;
                    tracing::debug!(source = self.source, kind = %kind.name, %failure, "watch");
                    let is_stalled = liveness.is_unresponsive();
                    was_stalled |= is_stalled;
                    if is_stalled
                        && (!failure.is_connection_failure() || api.check_reachable().await.is_ok())
                    {
                        // A list request will show whether this kind is readable. Other kinds do
                        // not wait for it.
                        self.mirror.mark_unreadable(
                            &kind.name,
                            issues::of_failure(&failure),
                            failure.to_string(),
                        );
                        liveness.record_response();
                        return;
                    }
                    tokio::time::sleep(self.handle_unreachable(&failure, is_stalled)).await;
                }
            }
        }
    }

    /// Returns whether the server's resource version is older than `seen`, which means that its
    /// store was rolled back during an outage. A watch would still start, but would not report the
    /// reverted objects.
    async fn is_behind(
        &self,
        api: &KubeApi,
        kind: &ServedKind,
        seen: &str,
    ) -> Result<bool, ApiFailure> {
        let one = || Request::new(kind.url(None)).list_metadata(&ListParams::default().limit(1));
        let operation = kind.describe_request("list", None);
        let found = api.with_short_timeout(async |api| api.request(&operation, one).await).await?;
        let number = |version: &str| version.parse::<u64>().ok();
        let now = found["metadata"]["resourceVersion"].as_str().and_then(number);
        Ok(now.zip(number(seen)).is_some_and(|(now, seen)| now < seen))
    }

    /// Handles a 404 for a kind. A kind that is no longer served has no objects. Returns the retry
    /// delay, or `None` if the kind is still served and was marked unreadable.
    async fn handle_not_found(&self, api: &KubeApi, kind: &ServedKind) -> Option<Duration> {
        match ServedKinds::discover(api).await {
            Ok(kinds) if kinds.still_serves(kind) => {
                self.mirror.mark_unreadable(
                    &kind.name,
                    SourceIssue::UNREADABLE,
                    NOT_FOUND.to_owned(),
                );
                None
            }
            // The kind is served in another version, or may return shortly. The discovery loop
            // resolves this.
            Ok(kinds)
                if !is_missing(&kinds, &kind.name)
                    || !self.definitions().was_deleted(&kind.name) =>
            {
                self.mirror.mark_relisting(&kind.name);
                self.mirror.kinds_changed.notify_one();
                Some(PAUSE)
            }
            Ok(_) => {
                self.mirror.finish_listing(kind, &HashSet::new());
                self.mirror.kinds_changed.notify_one();
                Some(PAUSE)
            }
            Err(_) => Some(PAUSE),
        }
    }

    /// Handles an unreachable server or rejected credentials, and returns the retry delay.
    fn handle_unreachable(&self, failure: &ApiFailure, is_stalled: bool) -> Duration {
        if is_stalled || matches!(failure, ApiFailure::Unauthenticated(_)) {
            // Reconnect, because the address or token may have changed.
            self.mirror.kinds_changed.notify_one();
        }
        if is_stalled { PAUSE_UNRESPONSIVE } else { PAUSE }
    }

    /// Handles a failure to list a kind. Returns the retry delay if the server is unreachable.
    async fn handle_list_failure(
        &self,
        api: &KubeApi,
        kind: &ServedKind,
        failure: &ApiFailure,
        liveness: &KindLiveness<'_>,
    ) -> Option<Duration> {
        tracing::warn!(source = self.source, kind = %kind.name, %failure, "cannot watch kind");
        if api.is_down(failure).await {
            return Some(self.handle_unreachable(failure, liveness.is_unresponsive()));
        }
        // Only this kind is affected, so other kinds do not wait for it.
        self.mirror.mark_unreadable(&kind.name, issues::of_failure(failure), failure.to_string());
        // The state of the kind is known, so it counts as responsive.
        liveness.record_response();
        None
    }

    async fn list(&self, api: &KubeApi, kind: &ServedKind) -> Result<String, ApiFailure> {
        // Keep only the names, because the objects of a kind may not fit in memory.
        let mut existing = HashSet::new();
        let defines = kind.name.is_crd();
        let mut definitions = CrdTracker::default();
        let which = self.mirror.policy().list_selector(&kind.name);
        // Objects that the watch reports later were written after this list, and are stored as
        // reported.
        let fuller =
            EarlierVersionObjects::list(api, &self.mirror.earlier_versions(&kind.name), &which)
                .await?;
        let version = Lister::of_contents(api, kind, which)
            .all(|listed| match listed {
                ListEvent::Begin => (existing, definitions) = Default::default(),
                ListEvent::Object(object) => {
                    if defines {
                        definitions.put(&object);
                    }
                    let (kind, object) = fuller.most_complete(kind, *object);
                    let Some(seen) = self.to_mirror_object(&kind, object) else { return };
                    existing.insert(seen.name.path());
                    self.mirror.put(seen);
                }
            })
            .await?;
        if defines {
            let mut known = self.definitions();
            *known = definitions.after(std::mem::take(&mut *known));
            drop(known);
            self.expect_declared_kinds();
        }
        self.mirror.finish_listing(kind, &existing);
        Ok(version)
    }

    fn definitions(&self) -> MutexGuard<'_, CrdTracker> {
        self.definitions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the selected kinds that a CRD declares but discovery does not list.
    fn unserved(&self, kinds: &ServedKinds) -> Vec<KindName> {
        let (policy, definitions) = (self.mirror.policy(), self.definitions());
        let unserved = definitions.unserved(kinds).filter(|kind| policy.lists(kind));
        unserved.cloned().collect()
    }

    /// Marks declared kinds that are not watched yet as expected. The mirror is incomplete without
    /// them.
    fn expect_declared_kinds(&self) {
        let unserved = self.unserved(&self.mirror.kinds());
        if !unserved.is_empty() {
            self.mirror.expect_kinds(unserved);
            self.mirror.kinds_changed.notify_one();
        }
    }

    /// Converts an object to its stored form, or returns `None` if the policy excludes it.
    fn to_mirror_object(&self, kind: &ServedKind, object: Value) -> Option<MirroredObject> {
        let policy = &*self.mirror.policy();
        let name = name_of(kind, &object)?;
        if let Some((endpoints, is_left)) = policy.endpoints_of(&name, &object) {
            self.mirror.set_generated(endpoints, is_left);
        }
        if !policy.selects(&name, &object) {
            self.mirror.record_excludes(policy.selection.exclude.find(&name.path()).0);
            return None;
        }
        let place = policy.storage_class(&name);
        let content = backup_content(policy, kind, &name, object);
        Some(MirroredObject { name, place, content })
    }

    async fn watch(
        &self,
        api: &KubeApi,
        kind: &ServedKind,
        version: &mut String,
        liveness: &KindLiveness<'_>,
    ) -> Result<(), ApiFailure> {
        let which = self.mirror.policy().list_selector(&kind.name);
        let each = |update| {
            match update {
                WatchUpdate::Something => {
                    self.mirror.mark_watched(&kind.name);
                    return liveness.record_response();
                }
                WatchUpdate::Present(object) => {
                    if kind.name.is_crd() {
                        self.definitions().put(&object);
                        self.expect_declared_kinds();
                    }
                    let name = name_of(kind, &object);
                    match (self.to_mirror_object(kind, object), name) {
                        (Some(seen), _) => self.mirror.put(seen),
                        // The object no longer matches the policy.
                        (None, Some(name)) => self.mirror.remove(&name),
                        (None, None) => {}
                    }
                }
                WatchUpdate::Gone(object) => {
                    if kind.name.is_crd() {
                        self.definitions().remove(&object);
                    }
                    if let Some(name) = name_of(kind, &object) {
                        if let Some((endpoints, _)) =
                            self.mirror.policy().endpoints_of(&name, &object)
                        {
                            self.mirror.set_generated(endpoints, false);
                        }
                        self.mirror.remove(&name);
                    }
                }
            }
            self.notify_if_kinds_changed(kind);
        };
        watch(api, kind, &which, version, each).await
    }

    /// Triggers rediscovery if objects of this kind add or remove other kinds.
    fn notify_if_kinds_changed(&self, kind: &ServedKind) {
        if DEFINITIONS.iter().any(|(group, name)| kind.name.is(group, name)) {
            self.mirror.kinds_changed.notify_one();
        }
    }
}

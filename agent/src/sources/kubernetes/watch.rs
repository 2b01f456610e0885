//! List-and-watch loop that keeps the in-memory mirror of a cluster up to date. Each kind is listed
//! once and then watched for as long as the agent runs, so unchanged objects are not fetched again.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ::kube::api::{ListParams, Request};
use proto::env::Env;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::api::{Api, ApiFailure};
use super::catalog::KindCatalog;
use super::definitions::{Definitions, NOT_SERVED, is_missing, looks};
use super::earlier::Fuller;
use super::events::{Told, WATCH_SECONDS, watch};
use super::kinds::{Kind, Kinds};
use super::list::{Listed, Lister};
use super::mirror::{Mirror, Seen};
use super::name::KindName;
use super::select::Policy;
use super::source::{NOT_FOUND, SILENT, form, name_of};
use super::troubles::{self, API_UNAVAILABLE};
use super::{normal, versions};
use crate::kubernetes::KubernetesConfig;
use crate::sources::Trouble;
use crate::waits::{Waits, pauses};

/// A watch that lasted at least this long is considered to have ended normally.
const FULL_MILLIS: u64 = (WATCH_SECONDS as u64 - 10) * 1000;
/// Delay before retrying a failed request.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_DEAF: Duration = Duration::from_secs(10);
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
pub(crate) async fn follow(
    source: String,
    config: KubernetesConfig,
    mirror: Arc<Mirror>,
    env: Env,
    stop: CancellationToken,
) {
    let definitions = Mutex::default();
    let work =
        Arc::new(Follower { source, config, mirror, definitions, catalog: Mutex::default() });
    let ended = stop.clone();
    tokio::select! {
        () = work.run(&env, &stop) => {}
        () = ended.cancelled() => {}
    }
}

struct Follower {
    source: String,
    config: KubernetesConfig,
    mirror: Arc<Mirror>,
    definitions: Mutex<Definitions>,
    /// All kinds that the cluster has served since the agent started.
    catalog: Mutex<KindCatalog>,
}

/// The latest API connection. It is replaced on reconnect because the kubeconfig may have changed.
#[derive(Clone)]
struct Line(Arc<Mutex<Api>>);

impl Line {
    fn get(&self) -> Api {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, api: Api) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = api;
    }
}

/// Tracks when the API server last responded for a kind.
struct Ear<'a> {
    mirror: &'a Mirror,
    kind: &'a KindName,
    last: AtomicU64,
}

impl<'a> Ear<'a> {
    fn new(mirror: &'a Mirror, kind: &'a KindName) -> Self {
        Self { mirror, kind, last: mirror.now().into() }
    }

    fn hears(&self) {
        self.last.store(self.mirror.now(), Ordering::Relaxed);
        self.mirror.heard(Some(self.kind));
    }

    /// Returns whether a response has arrived since `begun`.
    fn heard_since(&self, begun: u64) -> bool {
        self.last.load(Ordering::Relaxed) >= begun
    }

    /// Records a missing response, and returns whether the kind has been unresponsive for too long.
    fn is_deaf(&self) -> bool {
        self.mirror.unheard(Some(self.kind), self.last.load(Ordering::Relaxed))
    }
}

impl Follower {
    async fn run(self: &Arc<Self>, env: &Env, stop: &CancellationToken) {
        let mut followed: BTreeMap<KindName, (Kind, CancellationToken)> = BTreeMap::new();
        let mut line: Option<Line> = None;
        let mut silent_since = None;
        let mut stored = versions::Stored::default();
        // Kinds that CRDs declare but the server does not serve, and the remaining discovery
        // retries.
        let (mut unserved, mut looking) = (Vec::new(), looks());
        let waits = Waits::new(&format!("cluster of source {}", self.source), env.clock.clone());
        let mut delays = pauses(PAUSE, PAUSE_DEAF);
        loop {
            let (api, mut kinds, policy) = match self.look(&mut stored).await {
                Ok(found) => found,
                Err(failure) => {
                    waits.failed(failure.code(), &failure);
                    let since = *silent_since.get_or_insert_with(|| self.mirror.now());
                    self.mirror.unheard(None, since);
                    tokio::time::sleep(delays.next().unwrap_or(PAUSE_DEAF)).await;
                    continue;
                }
            };
            waits.is_over();
            delays = pauses(PAUSE, PAUSE_DEAF);
            silent_since = None;
            self.mirror.heard(None);
            let line = line.get_or_insert_with(|| Line(Arc::new(Mutex::new(api.clone())))).clone();
            line.set(api);
            // If the patterns resolve differently now, the objects must be listed again.
            let is_same_policy = policy.has_same_aliases(&self.mirror.policy());
            self.mirror.set_policy(policy.clone());
            let wanted: BTreeMap<KindName, Kind> = kinds
                .listable()
                .filter(|kind| policy.lists_served(kind))
                .map(|kind| (kind.name.clone(), kind.clone()))
                .collect();
            let promised = self.unserved(&kinds);
            // A newly started API server may not have discovered all aggregated APIs yet.
            let is_gone =
                |name: &&KindName| is_missing(&kinds, name) && !self.definitions().withdrew(name);
            let mut missing: Vec<KindName> = followed.keys().filter(is_gone).cloned().collect();
            missing.extend(promised.iter().cloned());
            missing.sort_unstable();
            missing.dedup();
            if missing != unserved {
                (unserved, looking) = (missing, looks());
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
                    self.mirror.fills(name);
                }
                stays
            });
            let unread: Vec<KindName> =
                kinds.unread().filter(|group| policy.lists(group)).cloned().collect();
            let names = wanted.keys().chain(&unread).chain(&unserved);
            let names: Vec<KindName> = names.cloned().collect();
            for (kind, _) in unserved.iter().filter_map(|name| followed.get(name)) {
                kinds.choose(kind.clone());
            }
            self.mirror.set_kinds(kinds, &names);
            if look_again.is_none() {
                for kind in &unserved {
                    self.mirror.trouble(kind, Trouble::UNREADABLE, NOT_SERVED.to_owned());
                    self.mirror.heard(Some(kind));
                }
            }
            for group in &unread {
                self.mirror.trouble(group, API_UNAVAILABLE, SILENT.to_owned());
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
                        () = work.follow_kind(&line, &kind) => {}
                        () = token.cancelled() => {}
                    }
                };
                env.spawn.task("watch a kind", Box::pin(task));
            }
            let changed = self.mirror.kinds_changed.notified();
            let is_told = if hears_of_kinds && unserved.is_empty() {
                changed.await;
                true
            } else {
                // No watch reports new kinds, so poll for them. A timeout is not an error.
                let pause = look_again.unwrap_or(PAUSE_LONG);
                tokio::time::timeout(pause, changed).await.is_ok()
            };
            if is_told {
                stored.ask_again();
            }
            tokio::time::sleep(KINDS_PAUSE).await;
        }
    }

    /// Connects to the cluster, reads its UID and discovers its kinds.
    async fn look(
        &self,
        stored: &mut versions::Stored,
    ) -> Result<(Api, Kinds, Arc<Policy>), ApiFailure> {
        let api = Api::connect_agent(&self.config.connection).await?;
        let uid = api.cluster_uid().await?;
        self.mirror.set_cluster(normal::encode(&json!({ "kubeSystemUid": uid })));
        let mut kinds = Kinds::discover(&api).await?;
        // Keep the names of kinds that are temporarily missing.
        let mut catalog = kinds.catalog().clone();
        catalog.fill(&self.catalog.lock().unwrap_or_else(PoisonError::into_inner), |_| true);
        let policy = Arc::new(self.config.policy.resolve(&api, &catalog).await?);
        *self.catalog.lock().unwrap_or_else(PoisonError::into_inner) = catalog;
        stored.prefer(&api, &mut kinds, |kind| policy.lists(kind)).await;
        Ok((api, kinds, policy))
    }

    async fn follow_kind(&self, line: &Line, preferred: &Kind) {
        let ear = Ear::new(&self.mirror, &preferred.name);
        let mut kind = preferred.clone();
        // Fallback API versions to try if conversion fails.
        let mut others: Option<std::vec::IntoIter<Kind>> = None;
        let mut pauses = self::pauses(PAUSE, PAUSE_LONG);
        loop {
            let api = line.get();
            let mut version = match self.list(&api, &kind).await {
                Ok(version) => version,
                Err(ApiFailure::NotFound) => {
                    let pause = self.note_vanished(&api, &kind).await;
                    if pause.is_none() {
                        // The state of the kind is known, so it counts as responsive.
                        ear.hears();
                    }
                    let pause = pause.or_else(|| pauses.next());
                    tokio::time::sleep(pause.unwrap_or(PAUSE_LONG)).await;
                    continue;
                }
                Err(failure) => {
                    if failure.is_conversion() {
                        if others.is_none() {
                            let kinds = Kinds::discover(&api).await.unwrap_or_default();
                            let found = versions::others(&api, &kinds, preferred).await;
                            others = Some(found.into_iter());
                        }
                        if let Some(other) = others.as_mut().and_then(Iterator::next) {
                            kind = other;
                            continue;
                        }
                    }
                    (kind, others) = (preferred.clone(), None);
                    let silence = self.note(&api, &kind, &failure, &ear).await;
                    let pause = silence.or_else(|| pauses.next()).unwrap_or(PAUSE_LONG);
                    tokio::time::sleep(pause).await;
                    continue;
                }
            };
            ear.hears();
            pauses = self::pauses(PAUSE, PAUSE_LONG);
            if kind != *preferred {
                self.mirror.choose(kind.clone());
            }
            if !kind.can("watch") {
                // Poll kinds that do not support watch. There are few of them.
                tokio::time::sleep(PAUSE_LONG).await;
                continue;
            }
            self.watch_on(line, &kind, &mut version, &ear, kind == *preferred).await;
            (kind, others) = (preferred.clone(), None);
        }
    }

    /// Watches a kind until it must be listed again. If `for_ever` is false, returns when the first
    /// watch ends.
    async fn watch_on(
        &self,
        line: &Line,
        kind: &Kind,
        version: &mut String,
        ear: &Ear<'_>,
        for_ever: bool,
    ) {
        let (mut was_cut, mut was_deaf) = (false, false);
        // Number of consecutive watches that started, delivered no event, and failed.
        let mut stuck = 0;
        loop {
            let api = line.get();
            let (begun, before) = (self.mirror.now(), version.clone());
            let watch = async {
                if was_cut && (self.is_behind(&api, kind, version).await? || was_deaf) {
                    return Err(ApiFailure::Gone);
                }
                self.watch(&api, kind, version, ear).await
            };
            match watch.await {
                // A dropped connection differs from a normal end only in its timing.
                Ok(()) if for_ever => was_cut = self.mirror.now() < begun + FULL_MILLIS,
                // Conversion to the preferred version may work again.
                Ok(()) => return,
                Err(ApiFailure::Gone) => {
                    // Events were missed, so the mirror is incomplete until the kind is listed
                    // again.
                    self.mirror.fills(&kind.name);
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
                    self.mirror.unwatched(&kind.name, failure.to_string());
                    tokio::time::sleep(PAUSE_LONG).await;
                    return;
                }
                Err(failure) => {
                    let tells_nothing = ear.heard_since(begun) && *version == before;
                    stuck = if tells_nothing { stuck + 1 } else { 0 };
                    if stuck >= STUCK_MAX && !failure.is_of_server() {
                        // The watch fails on the same event every time and would never get past it.
                        self.mirror.fills(&kind.name);
                        return;
                    }
                    was_cut = true;
                    tracing::debug!(source = self.source, kind = %kind.name, %failure, "watch");
                    let is_deaf = ear.is_deaf();
                    was_deaf |= is_deaf;
                    if is_deaf && (!failure.is_of_server() || api.answers().await.is_ok()) {
                        // A list request will show whether this kind is readable. Other kinds do
                        // not wait for it.
                        self.mirror.trouble(
                            &kind.name,
                            troubles::of_failure(&failure),
                            failure.to_string(),
                        );
                        ear.hears();
                        return;
                    }
                    tokio::time::sleep(self.note_silence(&failure, is_deaf)).await;
                }
            }
        }
    }

    /// Returns whether the server's resource version is older than `seen`, which means that its
    /// store was rolled back during an outage. A watch would still start, but would not report the
    /// reverted objects.
    async fn is_behind(&self, api: &Api, kind: &Kind, seen: &str) -> Result<bool, ApiFailure> {
        let one = || Request::new(kind.url(None)).list_metadata(&ListParams::default().limit(1));
        let asked = kind.asked("list", None);
        let found = api.soon(async |api| api.ask::<Value>(&asked, one).await).await?;
        let number = |version: &str| version.parse::<u64>().ok();
        let now = found["metadata"]["resourceVersion"].as_str().and_then(number);
        Ok(now.zip(number(seen)).is_some_and(|(now, seen)| now < seen))
    }

    /// Handles a 404 for a kind. A kind that is no longer served has no objects. Returns the retry
    /// delay, or `None` if the kind is still served and was marked unreadable.
    async fn note_vanished(&self, api: &Api, kind: &Kind) -> Option<Duration> {
        match Kinds::discover(api).await {
            Ok(kinds) if kinds.still_serves(kind) => {
                self.mirror.trouble(&kind.name, Trouble::UNREADABLE, NOT_FOUND.to_owned());
                None
            }
            // The kind is served in another version, or may return shortly. The discovery loop
            // resolves this.
            Ok(kinds)
                if !is_missing(&kinds, &kind.name) || !self.definitions().withdrew(&kind.name) =>
            {
                self.mirror.fills(&kind.name);
                self.mirror.kinds_changed.notify_one();
                Some(PAUSE)
            }
            Ok(_) => {
                self.mirror.settle(kind, &HashSet::new());
                self.mirror.kinds_changed.notify_one();
                Some(PAUSE)
            }
            Err(_) => Some(PAUSE),
        }
    }

    /// Handles an unreachable server or rejected credentials, and returns the retry delay.
    fn note_silence(&self, failure: &ApiFailure, is_deaf: bool) -> Duration {
        if is_deaf || matches!(failure, ApiFailure::Unauthenticated(_)) {
            // Reconnect, because the address or token may have changed.
            self.mirror.kinds_changed.notify_one();
        }
        if is_deaf { PAUSE_DEAF } else { PAUSE }
    }

    /// Handles a failure to list a kind. Returns the retry delay if the server is unreachable.
    async fn note(
        &self,
        api: &Api,
        kind: &Kind,
        failure: &ApiFailure,
        ear: &Ear<'_>,
    ) -> Option<Duration> {
        tracing::warn!(source = self.source, kind = %kind.name, %failure, "cannot watch kind");
        if api.is_away(failure).await {
            return Some(self.note_silence(failure, ear.is_deaf()));
        }
        // Only this kind is affected, so other kinds do not wait for it.
        self.mirror.trouble(&kind.name, troubles::of_failure(failure), failure.to_string());
        // The state of the kind is known, so it counts as responsive.
        ear.hears();
        None
    }

    async fn list(&self, api: &Api, kind: &Kind) -> Result<String, ApiFailure> {
        // Keep only the names, because the objects of a kind may not fit in memory.
        let mut there = HashSet::new();
        let defines = Definitions::are(&kind.name);
        let mut definitions = Definitions::default();
        let which = self.mirror.policy().which(&kind.name);
        // Objects that the watch reports later were written after this list, and are stored as
        // reported.
        let fuller = Fuller::list(api, &self.mirror.earlier(&kind.name), &which).await?;
        let version = Lister::of_contents(api, kind, which)
            .all(|listed| match listed {
                Listed::Begin => (there, definitions) = Default::default(),
                Listed::Object(object) => {
                    if defines {
                        definitions.put(&object);
                    }
                    let (kind, object) = fuller.instead(kind, *object);
                    let Some(seen) = self.seen(&kind, object) else { return };
                    there.insert(seen.name.path());
                    self.mirror.put(seen);
                }
            })
            .await?;
        if defines {
            let mut known = self.definitions();
            *known = definitions.after(std::mem::take(&mut *known));
            drop(known);
            self.expect_promised();
        }
        self.mirror.settle(kind, &there);
        Ok(version)
    }

    fn definitions(&self) -> MutexGuard<'_, Definitions> {
        self.definitions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the selected kinds that a CRD declares but discovery does not list.
    fn unserved(&self, kinds: &Kinds) -> Vec<KindName> {
        let (policy, definitions) = (self.mirror.policy(), self.definitions());
        let unserved = definitions.unserved(kinds).filter(|kind| policy.lists(kind));
        unserved.cloned().collect()
    }

    /// Marks declared kinds that are not watched yet as expected. The mirror is incomplete without
    /// them.
    fn expect_promised(&self) {
        let unserved = self.unserved(&self.mirror.kinds());
        if !unserved.is_empty() {
            self.mirror.expect(unserved);
            self.mirror.kinds_changed.notify_one();
        }
    }

    /// Converts an object to its stored form, or returns `None` if the policy excludes it.
    fn seen(&self, kind: &Kind, object: Value) -> Option<Seen> {
        let policy = &*self.mirror.policy();
        let name = name_of(kind, &object)?;
        if let Some((endpoints, is_left)) = policy.endpoints_of(&name, &object) {
            self.mirror.leave(endpoints, is_left);
        }
        if !policy.takes(&name, &object) {
            self.mirror.note_excludes(policy.selection.exclude.find(&name.path()).0);
            return None;
        }
        let place = policy.place(&name);
        let bytes = form(policy, kind, &name, object);
        Some(Seen { name, place, bytes })
    }

    async fn watch(
        &self,
        api: &Api,
        kind: &Kind,
        version: &mut String,
        ear: &Ear<'_>,
    ) -> Result<(), ApiFailure> {
        let which = self.mirror.policy().which(&kind.name);
        let each = |told| {
            match told {
                Told::Something => {
                    self.mirror.follows(&kind.name);
                    return ear.hears();
                }
                Told::There(object) => {
                    if Definitions::are(&kind.name) {
                        self.definitions().put(&object);
                        self.expect_promised();
                    }
                    let name = name_of(kind, &object);
                    match (self.seen(kind, object), name) {
                        (Some(seen), _) => self.mirror.put(seen),
                        // The object no longer matches the policy.
                        (None, Some(name)) => self.mirror.remove(&name),
                        (None, None) => {}
                    }
                }
                Told::Gone(object) => {
                    if Definitions::are(&kind.name) {
                        self.definitions().remove(&object);
                    }
                    if let Some(name) = name_of(kind, &object) {
                        if let Some((endpoints, _)) =
                            self.mirror.policy().endpoints_of(&name, &object)
                        {
                            self.mirror.leave(endpoints, false);
                        }
                        self.mirror.remove(&name);
                    }
                }
            }
            self.tell_of_kinds(kind);
        };
        watch(api, kind, &which, version, each).await
    }

    /// Triggers rediscovery if objects of this kind add or remove other kinds.
    fn tell_of_kinds(&self, kind: &Kind) {
        if DEFINITIONS.iter().any(|(group, name)| kind.name.is(group, name)) {
            self.mirror.kinds_changed.notify_one();
        }
    }
}

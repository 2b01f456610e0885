//! Following a cluster: one list of each kind, then its watch, for as long as the agent runs. What
//! the watches tell goes into the mirror; nothing that did not change is asked for again.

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

/// A watch that lasted so long came to its end.
const FULL_MILLIS: u64 = (WATCH_SECONDS as u64 - 10) * 1000;
/// Between two tries at what does not work.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_DEAF: Duration = Duration::from_secs(10);
const PAUSE_LONG: Duration = Duration::from_secs(60);
const STUCK_MAX: u32 = 3;
/// Definitions come in flocks.
const KINDS_PAUSE: Duration = Duration::from_secs(1);
/// Whose changes tell that a server serves other kinds than before.
const DEFINITIONS: [(&str, &str); 2] = [
    ("apiextensions.k8s.io", "CustomResourceDefinition"),
    ("apiregistration.k8s.io", "APIService"),
];

/// Follows one cluster into its mirror until `stop`.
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
    /// Every kind that the cluster has served since the agent started.
    catalog: Mutex<KindCatalog>,
}

/// The newest connection: what a kubeconfig says may have been renewed.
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

/// When a kind was heard of last.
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

    /// Whether anything came since this moment.
    fn heard_since(&self, begun: u64) -> bool {
        self.last.load(Ordering::Relaxed) >= begun
    }

    /// Nothing came. Whether that is so for long.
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
        // What definitions promise and the server does not serve, and how often it is still looked for.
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
            // Objects that were selected by other patterns must be listed again.
            let is_same_policy = policy.has_same_aliases(&self.mirror.policy());
            self.mirror.set_policy(policy.clone());
            let wanted: BTreeMap<KindName, Kind> = kinds
                .listable()
                .filter(|kind| policy.lists_served(kind))
                .map(|kind| (kind.name.clone(), kind.clone()))
                .collect();
            let promised = self.unserved(&kinds);
            // One that has just started does not know yet all that others serve behind it.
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
                // The others were deleted.
                unserved = promised;
            }
            let is_awaited = |name: &KindName| look_again.is_some() && unserved.contains(name);
            followed.retain(|name, (kind, token)| {
                let stays = is_same_policy && wanted.get(name) == Some(kind) || is_awaited(name);
                if !stays {
                    token.cancel();
                    // Another version may have more of its objects.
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
            // Definitions are followed by the policy's labels, too, which new ones need not have.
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
                // Nobody tells of new kinds: they are asked for, and it is no matter if none came.
                let pause = look_again.unwrap_or(PAUSE_LONG);
                tokio::time::timeout(pause, changed).await.is_ok()
            };
            if is_told {
                stored.ask_again();
            }
            tokio::time::sleep(KINDS_PAUSE).await;
        }
    }

    /// Connects, and asks which cluster it is and what it serves.
    async fn look(
        &self,
        stored: &mut versions::Stored,
    ) -> Result<(Api, Kinds, Arc<Policy>), ApiFailure> {
        let api = Api::connect_agent(&self.config.connection).await?;
        let uid = api.cluster_uid().await?;
        self.mirror.set_cluster(normal::encode(&json!({ "kubeSystemUid": uid })));
        let mut kinds = Kinds::discover(&api).await?;
        // A kind that is missing for a moment keeps its names.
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
        // In which it may be read where its conversion fails.
        let mut others: Option<std::vec::IntoIter<Kind>> = None;
        let mut pauses = self::pauses(PAUSE, PAUSE_LONG);
        loop {
            let api = line.get();
            let mut version = match self.list(&api, &kind).await {
                Ok(version) => version,
                Err(ApiFailure::NotFound) => {
                    let pause = self.note_vanished(&api, &kind).await;
                    if pause.is_none() {
                        // It is known how it stands.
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
                // It is listed again and again; there are few such kinds.
                tokio::time::sleep(PAUSE_LONG).await;
                continue;
            }
            self.watch_on(line, &kind, &mut version, &ear, kind == *preferred).await;
            (kind, others) = (preferred.clone(), None);
        }
    }

    /// Follows a kind for as long as no new list is needed. `for_ever`: not only to the end of one
    /// watch.
    async fn watch_on(
        &self,
        line: &Line,
        kind: &Kind,
        version: &mut String,
        ear: &Ear<'_>,
        for_ever: bool,
    ) {
        let (mut was_cut, mut was_deaf) = (false, false);
        // Watches in a row that began, told nothing, and failed.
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
                // A connection that was cut looks like an end, but for when it comes.
                Ok(()) if for_ever => was_cut = self.mirror.now() < begun + FULL_MILLIS,
                // Its conversion may work again.
                Ok(()) => return,
                Err(ApiFailure::Gone) => {
                    // What happened meanwhile is not told any more: until it is listed, nothing is whole.
                    self.mirror.fills(&kind.name);
                    return;
                }
                Err(ApiFailure::NotFound) => {
                    self.mirror.kinds_changed.notify_one();
                    tokio::time::sleep(PAUSE).await;
                    return;
                }
                Err(failure @ ApiFailure::Forbidden { .. }) => {
                    // It can be listed, which is not to be done all the time.
                    tracing::warn!(source = self.source, kind = %kind.name, %failure, "cannot watch kind");
                    self.mirror.unwatched(&kind.name, failure.to_string());
                    tokio::time::sleep(PAUSE_LONG).await;
                    return;
                }
                Err(failure) => {
                    let tells_nothing = ear.heard_since(begun) && *version == before;
                    stuck = if tells_nothing { stuck + 1 } else { 0 };
                    if stuck >= STUCK_MAX && !failure.is_of_server() {
                        // It fails at the same event each time, and would never come beyond it.
                        self.mirror.fills(&kind.name);
                        return;
                    }
                    was_cut = true;
                    tracing::debug!(source = self.source, kind = %kind.name, %failure, "watch");
                    let is_deaf = ear.is_deaf();
                    was_deaf |= is_deaf;
                    if is_deaf && (!failure.is_of_server() || api.answers().await.is_ok()) {
                        // A list says whether this kind can be read at all; the others do not wait for it.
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

    /// Whether a server that was away is behind what it said itself, because its store was put back to an older
    /// state. A watch would begin all the same, and tell nothing of what came back.
    async fn is_behind(&self, api: &Api, kind: &Kind, seen: &str) -> Result<bool, ApiFailure> {
        let one = || Request::new(kind.url(None)).list_metadata(&ListParams::default().limit(1));
        let asked = kind.asked("list", None);
        let found = api.soon(async |api| api.ask::<Value>(&asked, one).await).await?;
        let number = |version: &str| version.parse::<u64>().ok();
        let now = found["metadata"]["resourceVersion"].as_str().and_then(number);
        Ok(now.zip(number(seen)).is_some_and(|(now, seen)| now < seen))
    }

    /// Notes that a kind was not found: it has no objects where it is not served any more. How long to
    /// wait where somebody else finds out.
    async fn note_vanished(&self, api: &Api, kind: &Kind) -> Option<Duration> {
        match Kinds::discover(api).await {
            Ok(kinds) if kinds.still_serves(kind) => {
                self.mirror.trouble(&kind.name, Trouble::UNREADABLE, NOT_FOUND.to_owned());
                None
            }
            // It is served in another version, or may be again in a moment; who follows the kinds finds out.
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

    /// The server did not answer, or not to this account. How long to wait before the next try.
    fn note_silence(&self, failure: &ApiFailure, is_deaf: bool) -> Duration {
        if is_deaf || matches!(failure, ApiFailure::Unauthenticated(_)) {
            // Its address, or the token, may have been renewed: it is connected to anew.
            self.mirror.kinds_changed.notify_one();
        }
        if is_deaf { PAUSE_DEAF } else { PAUSE }
    }

    /// Notes that a kind cannot be listed; how long to wait before the next try where the server does not
    /// answer at all.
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
        // Only this kind is affected: the others do not wait for it.
        self.mirror.trouble(&kind.name, troubles::of_failure(failure), failure.to_string());
        // It is known how it stands.
        ear.hears();
        None
    }

    async fn list(&self, api: &Api, kind: &Kind) -> Result<String, ApiFailure> {
        // Only names: the objects of a kind may be more than memory should hold.
        let mut there = HashSet::new();
        let defines = Definitions::are(&kind.name);
        let mut definitions = Definitions::default();
        let which = self.mirror.policy().which(&kind.name);
        // What a watch tells later was written since, and is stored as it is told.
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

    /// What is promised, wanted, and not among what the server names.
    fn unserved(&self, kinds: &Kinds) -> Vec<KindName> {
        let (policy, definitions) = (self.mirror.policy(), self.definitions());
        let unserved = definitions.unserved(kinds).filter(|kind| policy.lists(kind));
        unserved.cloned().collect()
    }

    /// Kinds that are promised and not followed yet: without them nothing is whole.
    fn expect_promised(&self) {
        let unserved = self.unserved(&self.mirror.kinds());
        if !unserved.is_empty() {
            self.mirror.expect(unserved);
            self.mirror.kinds_changed.notify_one();
        }
    }

    /// An object in the form that is kept, if the policy takes it.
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
                        // No longer what the policy takes.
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

    /// Where a kind's objects bring or take other kinds.
    fn tell_of_kinds(&self, kind: &Kind) {
        if DEFINITIONS.iter().any(|(group, name)| kind.name.is(group, name)) {
            self.mirror.kinds_changed.notify_one();
        }
    }
}

//! A watch-driven cache of a cluster's objects.
//!
//! It holds the names and fingerprints of all objects, and a bounded amount of content for those
//! that changed since the last backup. A change-triggered backup lists from this cache and requests
//! nothing that is unchanged.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

use proto_types::env::Clock;
use tokio::sync::Notify;
use zeroize::Zeroizing;

use super::CLUSTER_ITEM;
use super::controllers::Controller;
use super::controllers::standing::Objects;
use super::debounce::Pending;
use super::earlier::Earlier;
use super::inventory::Inventory;
use super::kinds::{Kind, Kinds};
use super::name::{KindName, ObjectName};
use super::select::{ANY_KIND, Policy, may_match};
use super::source::{Fingerprint, HELD_BYTES_MAX};
use super::troubles::FORBIDDEN;
use crate::sources::{Place, Trouble};

/// Time without contact after which the cache is stale and a full list is required.
const DEAF_MILLIS: u64 = 60_000;

/// A period without contact.
#[derive(Debug, Clone, Copy)]
struct Silence {
    since: u64,
    /// Whether the period is long enough to make the cache stale.
    is_deaf: bool,
}

/// The watch state of one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Standing {
    /// The kind is being listed.
    Filling,
    /// The kind is being watched.
    Following,
    /// The kind can be listed but not watched, for the given reason, so it is polled.
    Unwatched(String),
    /// The kind cannot be read.
    Troubled(Trouble, String),
}

/// The cached objects of one cluster.
pub(crate) struct Mirror {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    /// Notified when an object or a kind's watch state changes.
    pub(crate) rung: Notify,
    /// Notified when the set of served kinds may have changed.
    pub(crate) kinds_changed: Notify,
}

#[derive(Default)]
struct State {
    kinds: Kinds,
    /// The policy, resolved against `kinds`.
    policy: Arc<Policy>,
    /// The indexes of the `exclude` patterns that have matched an object.
    used_excludes: BTreeSet<usize>,
    standing: BTreeMap<KindName, Standing>,
    objects: BTreeMap<KindName, BTreeMap<Vec<u8>, (Fingerprint, Place)>>,
    /// Paths of the Endpoints that the cluster generates for Services. They are excluded from
    /// listings.
    left: HashSet<Vec<u8>>,
    cluster: Option<Zeroizing<Vec<u8>>>,
    /// The content of changed objects, each with its change number.
    contents: HashMap<Vec<u8>, (u64, Zeroizing<Vec<u8>>)>,
    held_bytes: usize,
    /// Number of changes seen.
    changes: u64,
    /// The change number at the last listing.
    taken: u64,
    pending: Option<Pending>,
    /// Kinds whose watch cannot be established. `None` is the API server itself.
    silent: BTreeMap<Option<KindName>, Silence>,
    /// Whether the stale state has already triggered a backup.
    was_deaf: bool,
}

/// An object received from a list or watch.
pub(crate) struct Seen {
    pub(crate) name: ObjectName,
    pub(crate) place: Place,
    pub(crate) bytes: Zeroizing<Vec<u8>>,
}

impl Mirror {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Mutex::default(), rung: Notify::new(), kinds_changed: Notify::new() }
    }

    /// Returns the monotonic time in milliseconds.
    pub(crate) fn now(&self) -> u64 {
        self.clock.elapsed_millis()
    }

    /// Records a response for a kind or, with `None`, from the API server itself.
    pub(crate) fn heard(&self, of: Option<&KindName>) {
        let now = self.now();
        let was_deaf = self.with(|state| {
            let was_silent =
                !state.silent.is_empty() && state.silent.remove(&of.cloned()).is_some();
            was_silent && state.hears_again(now)
        });
        if was_deaf {
            self.rung.notify_one();
        }
    }

    /// Records that a kind, or the API server, has not responded since `since`. Returns whether the
    /// cache is now stale, in which case a backup queries the server directly and reports the
    /// result.
    pub(crate) fn unheard(&self, of: Option<&KindName>, since: u64) -> bool {
        let now = self.now();
        let (is_deaf, is_new) = self.with(|state| {
            let silence = Silence { since, is_deaf: false };
            let silence = state.silent.entry(of.cloned()).or_insert(silence);
            silence.is_deaf = now.saturating_sub(silence.since) >= DEAF_MILLIS;
            let is_deaf = silence.is_deaf;
            let is_new = is_deaf && !std::mem::replace(&mut state.was_deaf, true);
            if is_new {
                state.change(now);
            }
            (is_deaf, is_new)
        });
        if is_new {
            self.rung.notify_one();
        }
        is_deaf
    }

    /// Returns whether the cache is stale because of a long silence.
    pub(crate) fn is_deaf(&self) -> bool {
        self.with(|state| state.is_deaf())
    }

    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets the content of the cluster identity item.
    pub(crate) fn set_cluster(&self, bytes: Zeroizing<Vec<u8>>) {
        self.with(|state| state.cluster = Some(bytes));
    }

    /// Returns the resolved policy that selects the objects.
    pub(super) fn policy(&self) -> Arc<Policy> {
        self.with(|state| state.policy.clone())
    }

    pub(super) fn set_policy(&self, policy: Arc<Policy>) {
        self.with(|state| state.policy = policy);
    }

    /// Records that these `exclude` patterns matched an object.
    pub(super) fn note_excludes(&self, patterns: BTreeSet<usize>) {
        self.with(|state| state.used_excludes.extend(patterns));
    }

    /// Sets the served kinds and those that are watched. Kinds that are no longer watched are
    /// dropped with their objects.
    pub(crate) fn set_kinds(&self, kinds: Kinds, followed: &[KindName]) {
        let now = self.clock.elapsed_millis();
        self.with(|state| {
            state.kinds = kinds;
            let before = state.standing.len();
            state.standing.retain(|kind, standing| {
                let is_told = matches!(standing, Standing::Troubled(..) | Standing::Unwatched(_));
                followed.contains(kind) || !is_told
            });
            // Clearing a kind's issue also counts as a change, so that it is reported.
            if state.standing.len() < before {
                state.change(now);
            }
            state.standing.retain(|kind, _| followed.contains(kind));
            state.silent.retain(|of, _| of.as_ref().is_none_or(|kind| followed.contains(kind)));
            state.hears_again(now);
            for kind in followed {
                state.standing.entry(kind.clone()).or_insert(Standing::Filling);
            }
            let gone: Vec<KindName> =
                state.objects.keys().filter(|kind| !followed.contains(kind)).cloned().collect();
            for kind in gone {
                let objects = state.objects.remove(&kind).unwrap_or_default();
                if !objects.is_empty() {
                    state.change(now);
                }
                objects.keys().for_each(|path| state.forget(path));
            }
        });
        self.rung.notify_one();
    }

    /// Registers kinds that have not been listed yet.
    pub(crate) fn expect(&self, kinds: Vec<KindName>) {
        self.with(|state| {
            for kind in kinds {
                state.standing.entry(kind).or_insert(Standing::Filling);
            }
        });
    }

    /// Completes the listing of a kind, and removes the objects that are not in `there`.
    pub(crate) fn settle(&self, kind: &Kind, there: &HashSet<Vec<u8>>) {
        let now = self.clock.elapsed_millis();
        self.with(|state| {
            let objects = state.objects.remove(&kind.name).unwrap_or_default();
            let (kept, gone): (BTreeMap<_, _>, BTreeMap<_, _>) =
                objects.into_iter().partition(|(path, _)| there.contains(path));
            state.objects.insert(kind.name.clone(), kept);
            gone.keys().for_each(|path| state.forget(path));
            let standing = state.standing.entry(kind.name.clone()).or_insert(Standing::Filling);
            let was_troubled = matches!(standing, Standing::Troubled(..));
            if !matches!(standing, Standing::Unwatched(_)) {
                *standing = Standing::Following;
            }
            // A kind becoming readable again also counts as a change, so that it is reported.
            if !gone.is_empty() || was_troubled {
                state.change(now);
            }
        });
        self.rung.notify_one();
    }

    /// Marks a watched kind as being listed again, because its cached objects may be outdated.
    pub(crate) fn fills(&self, kind: &KindName) {
        self.with(|state| {
            if let Some(standing @ Standing::Following) = state.standing.get_mut(kind) {
                *standing = Standing::Filling;
            }
        });
    }

    /// Records that a listed kind cannot be watched. Its cached objects remain valid, and an issue
    /// is reported.
    pub(crate) fn unwatched(&self, kind: &KindName, words: String) {
        self.stand(kind, Standing::Unwatched(words));
    }

    /// Records that a kind's watch is working.
    pub(crate) fn follows(&self, kind: &KindName) {
        let is_new =
            self.with(|state| matches!(state.standing.get(kind), Some(Standing::Unwatched(_))));
        if is_new {
            self.stand(kind, Standing::Following);
        }
    }

    fn stand(&self, kind: &KindName, standing: Standing) {
        let now = self.clock.elapsed_millis();
        self.with(|state| {
            if matches!(standing, Standing::Troubled(..)) {
                for path in state.objects.remove(kind).unwrap_or_default().keys() {
                    state.forget(path);
                }
            }
            if state.standing.insert(kind.clone(), standing.clone()) != Some(standing) {
                state.change(now);
            }
        });
        self.rung.notify_one();
    }

    /// Adds or updates an object.
    pub(crate) fn put(&self, seen: Seen) {
        let now = self.clock.elapsed_millis();
        if self.with(|state| state.take(seen, now)) {
            self.rung.notify_one();
        }
    }

    /// Sets whether Endpoints are excluded as cluster-generated. The Service that determines this
    /// counts as the change.
    pub(crate) fn leave(&self, endpoints: Vec<u8>, is_left: bool) {
        self.with(|state| match is_left {
            true => state.left.insert(endpoints),
            false => state.left.remove(&endpoints),
        });
    }

    /// Removes an object.
    pub(crate) fn remove(&self, name: &ObjectName) {
        let now = self.clock.elapsed_millis();
        let path = name.path();
        let removed = self.with(|state| {
            let objects = state.objects.get_mut(&name.kind);
            let removed = objects.is_some_and(|objects| objects.remove(&path).is_some());
            if removed {
                state.forget(&path);
            }
            if removed && !state.left.contains(&path) {
                state.change(now);
            }
            removed
        });
        if removed {
            self.rung.notify_one();
        }
    }

    /// Records that a kind cannot be read.
    pub(crate) fn trouble(&self, kind: &KindName, trouble: Trouble, words: String) {
        self.stand(kind, Standing::Troubled(trouble, words));
    }

    /// Returns the milliseconds until pending changes should be backed up. Returns `None` if
    /// nothing changed or some kind has not been listed yet.
    pub(crate) fn wait(&self) -> Option<u64> {
        let now = self.clock.elapsed_millis();
        let is_due = |state: &State| state.is_whole() || state.is_deaf();
        self.with(|state| state.pending.filter(|_| is_due(state)).map(|p| p.wait(now)))
    }

    /// Returns the full inventory, if every kind has been listed and the cache is not stale.
    pub(crate) fn snapshot(&self) -> Option<Inventory> {
        self.with(|state| {
            if state.is_deaf() {
                // The caller lists from the server instead.
                state.pending = None;
                return None;
            }
            let cluster = state.cluster.as_ref().filter(|_| state.is_whole())?;
            let mut found = Inventory {
                kinds: state.kinds.clone(),
                policy: state.policy.clone(),
                used_excludes: state.used_excludes.clone(),
                ..Inventory::default()
            };
            found.add(CLUSTER_ITEM.to_vec(), Fingerprint::of(cluster), Place::Config);
            let objects = state.objects.values().flatten();
            for (path, (fingerprint, place)) in
                objects.filter(|(path, _)| !state.left.contains(*path))
            {
                found.add(path.clone(), *fingerprint, *place);
            }
            found.entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
            for (kind, standing) in &state.standing {
                match standing {
                    Standing::Filling | Standing::Following => {}
                    Standing::Unwatched(words) => {
                        let words = format!("{kind} ({words})").into_bytes();
                        found.listing.troubles.push((FORBIDDEN, words));
                    }
                    Standing::Troubled(trouble, words) => {
                        found.note_kind(*trouble, &kind.to_string(), words);
                        let served =
                            state.kinds.of_group(&kind.group).filter(|_| kind.kind == ANY_KIND);
                        for kind in served {
                            found.listing.unknown.except(kind.to_string().into_bytes());
                        }
                    }
                }
            }
            state.pending = None;
            state.taken = state.changes;
            Some(found)
        })
    }

    /// Returns a marker that changes whenever the result of [`Mirror::objects`] may change.
    pub(crate) fn mark(&self) -> (u64, bool) {
        self.with(|state| (state.changes, state.is_whole()))
    }

    /// Returns the presence of a controller's objects. They are empty only if all relevant kinds
    /// were read.
    pub(crate) fn objects(&self, controller: &Controller) -> Objects {
        self.with(|state| {
            let mut kinds = state.objects.values();
            if kinds.any(|objects| objects.keys().any(|path| controller.owns(path))) {
                return Objects::Held;
            }
            let globs = controller.objects.globs();
            let concerns = |kind: &KindName| globs.iter().any(|glob| may_match(glob, kind));
            let mut standing = state.standing.iter();
            let unread =
                standing.any(|(kind, standing)| *standing != Standing::Following && concerns(kind));
            // Objects of kinds that the policy excludes may still exist.
            let is_left_out = |kind: &Kind| {
                concerns(&kind.name)
                    && !state.standing.contains_key(&kind.name)
                    && Policy::default().lists_served(kind)
            };
            let unread = unread || state.kinds.listable().any(is_left_out);
            if unread || !state.is_whole() { Objects::Unknown } else { Objects::Empty }
        })
    }

    /// Returns whether the object is among the selected objects, or `None` if the listing is
    /// incomplete.
    pub(crate) fn has(&self, name: &ObjectName) -> Option<bool> {
        self.with(|state| {
            let objects = state.objects.get(&name.kind);
            let is_there = objects.is_some_and(|objects| objects.contains_key(&name.path()));
            (is_there || state.is_whole()).then_some(is_there)
        })
    }

    /// Takes an object's content from the cache, if it is there.
    pub(crate) fn content(&self, path: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        self.with(|state| {
            if path == CLUSTER_ITEM {
                return state.cluster.clone();
            }
            let (_, bytes) = state.contents.remove(path)?;
            state.held_bytes -= bytes.len();
            Some(bytes)
        })
    }

    /// Sets the version in which a kind is read.
    pub(crate) fn choose(&self, kind: Kind) {
        self.with(|state| state.kinds.choose(kind));
    }

    /// Returns the served kinds.
    pub(crate) fn kinds(&self) -> Kinds {
        self.with(|state| state.kinds.clone())
    }

    pub(crate) fn kind(&self, name: &KindName) -> Option<Kind> {
        self.with(|state| state.kinds.get(name).cloned())
    }

    /// See [`Kinds::earlier`].
    pub(crate) fn earlier(&self, name: &KindName) -> Arc<Vec<Earlier>> {
        self.with(|state| state.kinds.earlier(name))
    }

    /// Drops the cached content of the changes that the last listing included, now that they are
    /// backed up.
    pub(crate) fn committed(&self) {
        self.with(|state| {
            let change = state.taken;
            state.contents.retain(|_, (number, _)| *number > change);
            state.held_bytes = state.contents.values().map(|(_, bytes)| bytes.len()).sum();
        });
    }

    /// Marks the changes as pending again after a failed backup.
    pub(crate) fn again(&self) {
        let now = self.clock.elapsed_millis();
        self.with(|state| state.pending = Some(Pending::seen(state.pending, now)));
    }
}

impl State {
    fn is_deaf(&self) -> bool {
        self.silent.values().any(|silence| silence.is_deaf)
    }

    /// Returns whether the cache has recovered from being stale. If so, schedules a backup to
    /// replace the incomplete one.
    fn hears_again(&mut self, now: u64) -> bool {
        let is_over = self.was_deaf && !self.is_deaf();
        if is_over {
            self.was_deaf = false;
            self.change(now);
        }
        is_over
    }

    /// Returns whether the cache reflects the whole cluster.
    fn is_whole(&self) -> bool {
        self.cluster.is_some()
            && !self.is_deaf()
            && !self.standing.is_empty()
            && self.standing.values().all(|standing| *standing != Standing::Filling)
    }

    fn change(&mut self, now: u64) {
        self.changes += 1;
        self.pending = Some(Pending::seen(self.pending, now));
    }

    /// Stores an object and returns whether it changed.
    fn take(&mut self, seen: Seen, now: u64) -> bool {
        let (path, now_there) = (seen.name.path(), (Fingerprint::of(&seen.bytes), seen.place));
        let objects = self.objects.entry(seen.name.kind).or_default();
        if objects.insert(path.clone(), now_there) == Some(now_there) {
            return false;
        }
        self.forget(&path);
        if self.left.contains(&path) {
            return false;
        }
        self.change(now);
        if self.held_bytes + seen.bytes.len() <= HELD_BYTES_MAX {
            self.held_bytes += seen.bytes.len();
            self.contents.insert(path, (self.changes, seen.bytes));
        }
        true
    }

    fn forget(&mut self, path: &[u8]) {
        if let Some((_, bytes)) = self.contents.remove(path) {
            self.held_bytes -= bytes.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use proto_types::LogTime;

    use super::*;
    use crate::kubernetes::controllers::AutoRestore;
    use crate::patterns::Patterns;

    #[derive(Default)]
    struct Still(AtomicU64);

    impl Clock for Still {
        fn now(&self) -> LogTime {
            LogTime::from_millis(0)
        }
        fn elapsed_millis(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn kind() -> Kind {
        Kind {
            name: KindName::new("", "ConfigMap"),
            version: "v1".to_owned(),
            plural: "configmaps".to_owned(),
            namespaced: true,
            has_status: true,
            is_mixed: false,
            verbs: ["create", "get", "list"].map(str::to_owned).to_vec(),
        }
    }

    fn seen(name: &str, bytes: &str) -> Seen {
        Seen {
            name: kind().object(Some("shop"), name),
            place: Place::Config,
            bytes: Zeroizing::new(bytes.as_bytes().to_vec()),
        }
    }

    fn fill(mirror: &Mirror, seen: Vec<Seen>) {
        let there = seen.iter().map(|seen| seen.name.path()).collect();
        seen.into_iter().for_each(|seen| mirror.put(seen));
        mirror.settle(&kind(), &there);
    }

    fn paths(mirror: &Mirror) -> Vec<String> {
        let found = mirror.snapshot().unwrap();
        found.entries.iter().map(|e| String::from_utf8(e.path.clone()).unwrap()).collect()
    }

    #[test]
    fn kubernetes_controllers_objects_are_empty_only_where_all_were_read() {
        let patterns = |globs: &[&str]| Patterns::new(globs).unwrap();
        let controller = Controller {
            name: "nv".to_owned(),
            workload: kind().object(Some("shop"), "nv"),
            objects: patterns(&["core/ConfigMap/shop/**"]),
            defaults: patterns(&["core/ConfigMap/shop/made"]),
            init_config: None,
            key_secret: None,
            auto_restore: AutoRestore::Never,
        };
        let mirror = Mirror::new(Arc::new(Still::default()));
        mirror.set_cluster(Zeroizing::new(b"{}".to_vec()));
        let other = KindName::new("", "Secret");
        mirror.set_kinds(Kinds::default(), &[kind().name, other.clone()]);
        mirror.trouble(&other, FORBIDDEN, "no".to_owned());
        assert_eq!(mirror.objects(&controller), Objects::Unknown);
        // Default objects and issues with unrelated kinds are ignored.
        fill(&mirror, vec![seen("made", "1")]);
        assert_eq!(mirror.objects(&controller), Objects::Empty);
        mirror.put(seen("rule", "1"));
        assert_eq!(mirror.objects(&controller), Objects::Held);
        assert_eq!(mirror.has(&kind().object(Some("shop"), "rule")), Some(true));
        assert_eq!(mirror.has(&kind().object(Some("shop"), "none")), Some(false));
        mirror.trouble(&kind().name, Trouble::UNREADABLE, "no".to_owned());
        assert_eq!(mirror.objects(&controller), Objects::Unknown);
        // The kind is served but excluded by the policy, so its objects are unknown.
        let mut kinds = Kinds::default();
        kinds.choose(kind());
        mirror.set_kinds(kinds, &[other]);
        assert_eq!(mirror.objects(&controller), Objects::Unknown);
    }

    #[test]
    fn kubernetes_mirror_tells_changes_from_noise() {
        let mirror = Mirror::new(Arc::new(Still::default()));
        assert!(mirror.snapshot().is_none());
        mirror.set_cluster(Zeroizing::new(b"{}".to_vec()));
        mirror.set_kinds(Kinds::default(), &[kind().name]);
        // The cache is incomplete until every kind has been listed.
        mirror.put(seen("a", "1"));
        assert_eq!((mirror.wait(), mirror.snapshot().is_none()), (None, true));
        fill(&mirror, vec![seen("a", "1"), seen("b", "1")]);
        assert_eq!(mirror.wait(), Some(500));
        assert_eq!(
            paths(&mirror),
            ["cluster.json", "core/ConfigMap/shop/a", "core/ConfigMap/shop/b"]
        );
        // After a snapshot, identical content is not a change, but different content is.
        assert_eq!(mirror.wait(), None);
        mirror.put(seen("a", "1"));
        assert_eq!(mirror.wait(), None);
        mirror.put(seen("a", "2"));
        assert_eq!(mirror.wait(), Some(500));
        mirror.snapshot().unwrap();
        let content = mirror.content(b"core/ConfigMap/shop/a").unwrap();
        assert_eq!(&content[..], b"2");
        mirror.committed();
        assert!(mirror.content(b"core/ConfigMap/shop/b").is_none());
        // An object that is missing from a new list was deleted.
        fill(&mirror, vec![seen("a", "2")]);
        assert_eq!(mirror.wait(), Some(500));
        assert_eq!(paths(&mirror), ["cluster.json", "core/ConfigMap/shop/a"]);
        mirror.remove(&kind().object(Some("shop"), "b"));
        assert_eq!(mirror.wait(), None);
        mirror.remove(&kind().object(Some("shop"), "a"));
        assert_eq!(mirror.wait(), Some(500));
        // A kind that cannot be read is reported as unknown.
        fill(&mirror, vec![seen("a", "2")]);
        mirror.trouble(&kind().name, FORBIDDEN, "no".to_owned());
        let Inventory { entries, listing, .. } = mirror.snapshot().unwrap();
        assert_eq!(entries.len(), 1);
        assert_eq!(listing.troubles, [(FORBIDDEN, b"core/ConfigMap (no)".to_vec())]);
        assert!(listing.unknown.covers(b"core/ConfigMap/shop/a"));
        assert!(!listing.unknown.covers(b"core/ConfigMaps/shop/a"));
        // Becoming readable again is a change, even if the kind is empty.
        assert_eq!(mirror.wait(), None);
        fill(&mirror, Vec::new());
        assert_eq!(mirror.wait(), Some(500));
        assert!(mirror.snapshot().unwrap().listing.troubles.is_empty());
        // A kind that cannot be watched keeps its objects, and listing it again does not clear the
        // issue.
        fill(&mirror, vec![seen("a", "2")]);
        mirror.unwatched(&kind().name, "no".to_owned());
        fill(&mirror, vec![seen("a", "2")]);
        let Inventory { entries, listing, .. } = mirror.snapshot().unwrap();
        assert_eq!((entries.len(), listing.unknown.is_empty()), (2, true));
        assert_eq!(listing.troubles, [(FORBIDDEN, b"core/ConfigMap (no)".to_vec())]);
        mirror.unwatched(&kind().name, "no".to_owned());
        fill(&mirror, vec![seen("a", "2")]);
        assert_eq!(mirror.wait(), None);
        mirror.follows(&kind().name);
        assert_eq!(mirror.wait(), Some(500));
        assert!(mirror.snapshot().unwrap().listing.troubles.is_empty());
    }

    #[test]
    fn kubernetes_mirror_leaves_to_the_cluster_what_that_makes() {
        let mirror = Mirror::new(Arc::new(Still::default()));
        mirror.set_cluster(Zeroizing::new(b"{}".to_vec()));
        mirror.set_kinds(Kinds::default(), &[kind().name]);
        fill(&mirror, vec![seen("a", "1"), seen("made", "1")]);
        mirror.leave(seen("made", "").name.path(), true);
        assert_eq!(paths(&mirror), ["cluster.json", "core/ConfigMap/shop/a"]);
        // Updates to a generated object are not changes.
        mirror.put(seen("made", "2"));
        assert_eq!(mirror.wait(), None);
        mirror.leave(seen("made", "").name.path(), false);
        assert_eq!(paths(&mirror).len(), 3);
        mirror.put(seen("made", "3"));
        assert_eq!(mirror.wait(), Some(500));
    }

    #[test]
    fn kubernetes_mirror_that_hears_nothing_for_a_minute_proves_nothing() {
        let clock = Arc::new(Still::default());
        let at = |millis| clock.0.store(millis, Ordering::Relaxed);
        let mirror = Mirror::new(clock.clone());
        mirror.set_cluster(Zeroizing::new(b"{}".to_vec()));
        mirror.set_kinds(Kinds::default(), &[kind().name]);
        fill(&mirror, vec![seen("a", "1")]);
        mirror.snapshot().unwrap();
        let of = Some(&kind().name).cloned();
        at(70_000);
        // A brief watch interruption has no effect.
        assert!(!mirror.unheard(of.as_ref(), 69_000));
        assert!(mirror.snapshot().is_some());
        mirror.heard(of.as_ref());
        assert_eq!(mirror.wait(), None);
        assert!(!mirror.unheard(of.as_ref(), 70_000));
        at(130_000);
        assert!(mirror.unheard(of.as_ref(), 70_000));
        // One backup is triggered, and it queries the server.
        assert_eq!(mirror.wait(), Some(500));
        assert!(mirror.snapshot().is_none());
        assert!(mirror.unheard(of.as_ref(), 70_000) && mirror.unheard(None, 60_000));
        assert_eq!((mirror.wait(), mirror.mark().1), (None, false));
        assert_eq!(mirror.has(&kind().object(Some("shop"), "b")), None);
        // Once everything responds again, another backup is triggered.
        mirror.heard(of.as_ref());
        assert_eq!(mirror.wait(), None);
        mirror.heard(None);
        assert_eq!(mirror.wait(), Some(500));
        assert_eq!(paths(&mirror), ["cluster.json", "core/ConfigMap/shop/a"]);
    }
}

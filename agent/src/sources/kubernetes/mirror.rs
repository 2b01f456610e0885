//! What a cluster holds, as its watches tell: names and fingerprints of all objects, and the bytes
//! of those that changed since the last point, up to a bound. A backup of changes lists from here
//! and asks the server for nothing that did not change.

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

/// What was not heard of for so long may have changed: only a list can say.
const DEAF_MILLIS: u64 = 60_000;

/// Since when nothing is heard.
#[derive(Debug, Clone, Copy)]
struct Silence {
    since: u64,
    /// Whether it is as long that the mirror does not count any more.
    is_deaf: bool,
}

/// How far the watching of one kind is.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Standing {
    /// It is being listed.
    Filling,
    /// Every change is heard.
    Following,
    /// It may be listed and not watched, for this reason: it is listed again and again.
    Unwatched(String),
    /// It cannot be read.
    Troubled(Trouble, String),
}

/// One cluster's objects.
pub(crate) struct Mirror {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    /// Rung when something changed, or a kind's standing did.
    pub(crate) rung: Notify,
    /// Rung when the cluster may serve other kinds than before.
    pub(crate) kinds_changed: Notify,
}

#[derive(Default)]
struct State {
    kinds: Kinds,
    /// The policy, resolved against `kinds`.
    policy: Arc<Policy>,
    /// The positions of the `exclude` patterns that have matched an object.
    used_excludes: BTreeSet<usize>,
    standing: BTreeMap<KindName, Standing>,
    objects: BTreeMap<KindName, BTreeMap<Vec<u8>, (Fingerprint, Place)>>,
    /// Endpoints that the cluster makes for Services, by path: they are in no listing, whether they are there or not.
    left: HashSet<Vec<u8>>,
    cluster: Option<Zeroizing<Vec<u8>>>,
    /// Bytes of what changed, with the number of the change.
    contents: HashMap<Vec<u8>, (u64, Zeroizing<Vec<u8>>)>,
    held_bytes: usize,
    /// How many changes were seen.
    changes: u64,
    /// The last of them that was listed.
    taken: u64,
    pending: Option<Pending>,
    /// Kinds whose watch does not come about; `None` for the cluster itself.
    silent: BTreeMap<Option<KindName>, Silence>,
    /// Whether a backup was called for because of them.
    was_deaf: bool,
}

/// One object as a list or a watch gave it.
pub(crate) struct Seen {
    pub(crate) name: ObjectName,
    pub(crate) place: Place,
    pub(crate) bytes: Zeroizing<Vec<u8>>,
}

impl Mirror {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Mutex::default(), rung: Notify::new(), kinds_changed: Notify::new() }
    }

    /// The time by the mirror's clock, in milliseconds.
    pub(crate) fn now(&self) -> u64 {
        self.clock.elapsed_millis()
    }

    /// A kind, or the cluster itself, answers.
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

    /// A kind, or the cluster itself, has not answered since a moment. Whether that is so long that
    /// the mirror does not count any more: then a backup asks the server, and reports what it says.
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

    /// Whether something was not heard of for so long that the mirror does not count.
    pub(crate) fn is_deaf(&self) -> bool {
        self.with(|state| state.is_deaf())
    }

    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The cluster's own item.
    pub(crate) fn set_cluster(&self, bytes: Zeroizing<Vec<u8>>) {
        self.with(|state| state.cluster = Some(bytes));
    }

    /// The resolved policy that selects the objects.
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

    /// What the cluster serves, and which of it is followed. Kinds that are not any more are
    /// forgotten with their objects.
    pub(crate) fn set_kinds(&self, kinds: Kinds, followed: &[KindName]) {
        let now = self.clock.elapsed_millis();
        self.with(|state| {
            state.kinds = kinds;
            let before = state.standing.len();
            state.standing.retain(|kind, standing| {
                let is_told = matches!(standing, Standing::Troubled(..) | Standing::Unwatched(_));
                followed.contains(kind) || !is_told
            });
            // That something can be read again, or is not wanted any more, is to be told, too.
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

    /// There are kinds that nobody has listed yet.
    pub(crate) fn expect(&self, kinds: Vec<KindName>) {
        self.with(|state| {
            for kind in kinds {
                state.standing.entry(kind).or_insert(Standing::Filling);
            }
        });
    }

    /// A kind was listed whole: what is not among these is gone.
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
            // That a kind can be read again is to be told, too.
            if !gone.is_empty() || was_troubled {
                state.change(now);
            }
        });
        self.rung.notify_one();
    }

    /// A kind that was followed is listed anew: what is known of it may be old.
    pub(crate) fn fills(&self, kind: &KindName) {
        self.with(|state| {
            if let Some(standing @ Standing::Following) = state.standing.get_mut(kind) {
                *standing = Standing::Filling;
            }
        });
    }

    /// A kind that was listed cannot be watched: what is known of it counts, and a person is told.
    pub(crate) fn unwatched(&self, kind: &KindName, words: String) {
        self.stand(kind, Standing::Unwatched(words));
    }

    /// The watch of a kind goes on.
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

    /// An object is there, new, changed or as it was.
    pub(crate) fn put(&self, seen: Seen) {
        let now = self.clock.elapsed_millis();
        if self.with(|state| state.take(seen, now)) {
            self.rung.notify_one();
        }
    }

    /// Whether Endpoints are left to the cluster. The Service that says so is a change of its own.
    pub(crate) fn leave(&self, endpoints: Vec<u8>, is_left: bool) {
        self.with(|state| match is_left {
            true => state.left.insert(endpoints),
            false => state.left.remove(&endpoints),
        });
    }

    /// An object is gone.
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

    /// A kind cannot be read.
    pub(crate) fn trouble(&self, kind: &KindName, trouble: Trouble, words: String) {
        self.stand(kind, Standing::Troubled(trouble, words));
    }

    /// Milliseconds until changes are to be backed up; `None`: nothing changed, or not every kind
    /// was listed yet.
    pub(crate) fn wait(&self) -> Option<u64> {
        let now = self.clock.elapsed_millis();
        let is_due = |state: &State| state.is_whole() || state.is_deaf();
        self.with(|state| state.pending.filter(|_| is_due(state)).map(|p| p.wait(now)))
    }

    /// Everything, if every kind was listed and is heard of.
    pub(crate) fn snapshot(&self) -> Option<Inventory> {
        self.with(|state| {
            if state.is_deaf() {
                // Whoever asks lists for himself.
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

    /// Changes with everything that [`Mirror::objects`] looks at.
    pub(crate) fn mark(&self) -> (u64, bool) {
        self.with(|state| (state.changes, state.is_whole()))
    }

    /// What is there of a controller's objects. Only what was read whole can be empty.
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
            // What the policy leaves out may be there all the same.
            let is_left_out = |kind: &Kind| {
                concerns(&kind.name)
                    && !state.standing.contains_key(&kind.name)
                    && Policy::default().lists_served(kind)
            };
            let unread = unread || state.kinds.listable().any(is_left_out);
            if unread || !state.is_whole() { Objects::Unknown } else { Objects::Empty }
        })
    }

    /// Whether an object is among what is taken; `None` before everything was listed.
    pub(crate) fn has(&self, name: &ObjectName) -> Option<bool> {
        self.with(|state| {
            let objects = state.objects.get(&name.kind);
            let is_there = objects.is_some_and(|objects| objects.contains_key(&name.path()));
            (is_there || state.is_whole()).then_some(is_there)
        })
    }

    /// The bytes of an object, where they are at hand.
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

    /// From now on a kind is read in this version.
    pub(crate) fn choose(&self, kind: Kind) {
        self.with(|state| state.kinds.choose(kind));
    }

    /// What the cluster serves.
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

    /// A point holds what was listed last: its bytes need not be held any more.
    pub(crate) fn committed(&self) {
        self.with(|state| {
            let change = state.taken;
            state.contents.retain(|_, (number, _)| *number > change);
            state.held_bytes = state.contents.values().map(|(_, bytes)| bytes.len()).sum();
        });
    }

    /// A backup failed: what it should have taken is still to be taken.
    pub(crate) fn again(&self) {
        let now = self.clock.elapsed_millis();
        self.with(|state| state.pending = Some(Pending::seen(state.pending, now)));
    }
}

impl State {
    fn is_deaf(&self) -> bool {
        self.silent.values().any(|silence| silence.is_deaf)
    }

    /// Whether deafness is over; what the last point could not prove is to be proved then.
    fn hears_again(&mut self, now: u64) -> bool {
        let is_over = self.was_deaf && !self.is_deaf();
        if is_over {
            self.was_deaf = false;
            self.change(now);
        }
        is_over
    }

    /// Whether it is what the cluster holds.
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

    /// Notes an object; whether it changed.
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
        // What a fresh installation has counts for nothing; another kind's trouble neither.
        fill(&mirror, vec![seen("made", "1")]);
        assert_eq!(mirror.objects(&controller), Objects::Empty);
        mirror.put(seen("rule", "1"));
        assert_eq!(mirror.objects(&controller), Objects::Held);
        assert_eq!(mirror.has(&kind().object(Some("shop"), "rule")), Some(true));
        assert_eq!(mirror.has(&kind().object(Some("shop"), "none")), Some(false));
        mirror.trouble(&kind().name, Trouble::UNREADABLE, "no".to_owned());
        assert_eq!(mirror.objects(&controller), Objects::Unknown);
        // Served, and left out by the policy: nobody looked.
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
        // Not every kind was listed yet: what is there is no whole.
        mirror.put(seen("a", "1"));
        assert_eq!((mirror.wait(), mirror.snapshot().is_none()), (None, true));
        fill(&mirror, vec![seen("a", "1"), seen("b", "1")]);
        assert_eq!(mirror.wait(), Some(500));
        assert_eq!(
            paths(&mirror),
            ["cluster.json", "core/ConfigMap/shop/a", "core/ConfigMap/shop/b"]
        );
        // Taken; the same bytes again are no change, other ones are.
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
        // A new list without an object: it is gone.
        fill(&mirror, vec![seen("a", "2")]);
        assert_eq!(mirror.wait(), Some(500));
        assert_eq!(paths(&mirror), ["cluster.json", "core/ConfigMap/shop/a"]);
        mirror.remove(&kind().object(Some("shop"), "b"));
        assert_eq!(mirror.wait(), None);
        mirror.remove(&kind().object(Some("shop"), "a"));
        assert_eq!(mirror.wait(), Some(500));
        // A kind that is not served any more, and one that cannot be read.
        fill(&mirror, vec![seen("a", "2")]);
        mirror.trouble(&kind().name, FORBIDDEN, "no".to_owned());
        let Inventory { entries, listing, .. } = mirror.snapshot().unwrap();
        assert_eq!(entries.len(), 1);
        assert_eq!(listing.troubles, [(FORBIDDEN, b"core/ConfigMap (no)".to_vec())]);
        assert!(listing.unknown.covers(b"core/ConfigMap/shop/a"));
        assert!(!listing.unknown.covers(b"core/ConfigMaps/shop/a"));
        // It can be read again, and holds nothing: that is a change all the same.
        assert_eq!(mirror.wait(), None);
        fill(&mirror, Vec::new());
        assert_eq!(mirror.wait(), Some(500));
        assert!(mirror.snapshot().unwrap().listing.troubles.is_empty());
        // It can be listed and not watched: what is there counts, and lists change nothing of that.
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
        // It changes all the time.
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
        // A watch that breaks and goes on is nothing.
        assert!(!mirror.unheard(of.as_ref(), 69_000));
        assert!(mirror.snapshot().is_some());
        mirror.heard(of.as_ref());
        assert_eq!(mirror.wait(), None);
        assert!(!mirror.unheard(of.as_ref(), 70_000));
        at(130_000);
        assert!(mirror.unheard(of.as_ref(), 70_000));
        // A backup is called for once; it asks the server.
        assert_eq!(mirror.wait(), Some(500));
        assert!(mirror.snapshot().is_none());
        assert!(mirror.unheard(of.as_ref(), 70_000) && mirror.unheard(None, 60_000));
        assert_eq!((mirror.wait(), mirror.mark().1), (None, false));
        assert_eq!(mirror.has(&kind().object(Some("shop"), "b")), None);
        // All of it is heard again: that is to be proved.
        mirror.heard(of.as_ref());
        assert_eq!(mirror.wait(), None);
        mirror.heard(None);
        assert_eq!(mirror.wait(), Some(500));
        assert_eq!(paths(&mirror), ["cluster.json", "core/ConfigMap/shop/a"]);
    }
}

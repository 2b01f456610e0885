//! A watch-driven cache of a cluster's objects.
//!
//! It holds the names and fingerprints of all objects, and a bounded amount of content for those
//! that changed since the last backup. A change-triggered backup lists from this cache and requests
//! nothing that is unchanged.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

use backup::source::{SourceIssue, StorageClass};
use proto_types::env::Clock;
use proto_types::{BundleId, LogTime};
use tokio::sync::Notify;
use zeroize::Zeroizing;

use super::debounce::DebouncedChanges;
use super::inventory::ClusterInventory;
use super::issues::FORBIDDEN;
use super::source::{CACHE_BYTES_MAX, ObjectFingerprint};
use crate::CLUSTER_ITEM;
use crate::api::kinds::{ServedKind, ServedKinds};
use crate::api::stored_versions::EarlierStoredVersion;
use crate::config::monitored_controller::{MonitoredController, ObjectPresence};
use crate::config::select::{KubeSelectionPolicy, may_match};
use crate::objects::field_owners::ObjectContent;
use crate::objects::name::{ANY_KIND, KindName, ObjectName};

/// Time without contact after which the cache is stale and a full list is required.
const STALE_MILLIS: u64 = 60_000;

/// A period without contact.
#[derive(Debug, Clone, Copy)]
struct SilentPeriod {
    since: u64,
    /// Whether the period is long enough to make the cache stale.
    is_stalled: bool,
}

/// The watch state of one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
enum KindWatchState {
    /// The kind is being listed.
    Filling,
    /// The kind is being watched.
    Following,
    /// The kind can be listed but not watched, for the given reason, so it is polled.
    Unwatched(String),
    /// The kind cannot be read.
    Unreadable(SourceIssue, String),
}

/// The cached objects of one cluster.
pub(crate) struct ClusterMirror {
    clock: Arc<dyn Clock>,
    state: Mutex<MirrorState>,
    /// Notified when an object or a kind's watch state changes.
    pub(crate) wakeup: Notify,
    /// Notified when the set of served kinds may have changed.
    pub(crate) kinds_changed: Notify,
}

#[derive(Default)]
struct MirrorState {
    kinds: ServedKinds,
    /// The policy, resolved against `kinds`.
    policy: Arc<KubeSelectionPolicy>,
    /// The indexes of the `exclude` patterns that have matched an object.
    used_excludes: BTreeSet<usize>,
    status: BTreeMap<KindName, KindWatchState>,
    objects: BTreeMap<KindName, BTreeMap<Vec<u8>, (ObjectFingerprint, StorageClass)>>,
    /// Paths of the Endpoints that the cluster generates for Services. They are excluded from
    /// listings.
    left: HashSet<Vec<u8>>,
    cluster: Option<Zeroizing<Vec<u8>>>,
    /// The content of changed objects, each with its change number.
    contents: HashMap<Vec<u8>, (u64, ObjectContent)>,
    held_bytes: usize,
    /// Number of changes seen.
    changes: u64,
    /// The change number at the last listing.
    taken: u64,
    /// The change number of the last listing that was backed up.
    committed: u64,
    pending: Option<DebouncedChanges>,
    /// Kinds whose watch cannot be established. `None` is the API server itself.
    silent: BTreeMap<Option<KindName>, SilentPeriod>,
    /// Whether the stale state has already triggered a backup.
    was_stalled: bool,
    /// When each kind was last listed, and whether it supports watches.
    listed: BTreeMap<KindName, (u64, bool)>,
    /// Until when the cluster stayed as a backup last read it: `u64::MAX` if it still does, and
    /// `None` if the watches did not cover that read.
    read_same_until: Option<u64>,
    /// The same for the last read that was committed, with its manifest.
    committed_same_until: Option<(BundleId, u64)>,
}

/// An object received from a list or watch.
pub(crate) struct MirroredObject {
    pub(crate) name: ObjectName,
    pub(crate) place: StorageClass,
    pub(crate) content: ObjectContent,
}

impl ClusterMirror {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Mutex::default(), wakeup: Notify::new(), kinds_changed: Notify::new() }
    }

    /// Returns the monotonic time in milliseconds.
    pub(crate) fn now(&self) -> u64 {
        self.clock.elapsed_millis()
    }

    /// Records a response for a kind or, with `None`, from the API server itself.
    pub(crate) fn record_response(&self, of: Option<&KindName>) {
        let now = self.now();
        let was_stalled = self.with(|state| {
            let was_silent =
                !state.silent.is_empty() && state.silent.remove(&of.cloned()).is_some();
            was_silent && state.check_recovered(now)
        });
        if was_stalled {
            self.wakeup.notify_one();
        }
    }

    /// Records that a kind, or the API server, has not responded since `since`. Returns whether the
    /// cache is now stale, in which case a backup queries the server directly and reports the
    /// result.
    pub(crate) fn record_silence(&self, of: Option<&KindName>, since: u64) -> bool {
        let now = self.now();
        let (is_stalled, is_new) = self.with(|state| {
            state.doubt(since);
            let silence = SilentPeriod { since, is_stalled: false };
            let silence = state.silent.entry(of.cloned()).or_insert(silence);
            silence.is_stalled = now.saturating_sub(silence.since) >= STALE_MILLIS;
            let is_stalled = silence.is_stalled;
            let is_new = is_stalled && !std::mem::replace(&mut state.was_stalled, true);
            if is_new {
                state.change(now);
            }
            (is_stalled, is_new)
        });
        if is_new {
            self.wakeup.notify_one();
        }
        is_stalled
    }

    /// Returns whether the cache is stale because of a long silence.
    pub(crate) fn is_stale(&self) -> bool {
        self.with(|state| state.is_stale())
    }

    fn with<T>(&self, work: impl FnOnce(&mut MirrorState) -> T) -> T {
        work(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets the content of the cluster identity item.
    pub(crate) fn set_cluster(&self, bytes: Zeroizing<Vec<u8>>) {
        self.with(|state| state.cluster = Some(bytes));
    }

    /// Returns the resolved policy that selects the objects.
    pub(crate) fn policy(&self) -> Arc<KubeSelectionPolicy> {
        self.with(|state| state.policy.clone())
    }

    pub(crate) fn set_policy(&self, policy: Arc<KubeSelectionPolicy>) {
        self.with(|state| state.policy = policy);
    }

    /// Records that these `exclude` patterns matched an object.
    pub(crate) fn record_excludes(&self, patterns: BTreeSet<usize>) {
        self.with(|state| state.used_excludes.extend(patterns));
    }

    /// Sets the served kinds and those that are watched. Kinds that are no longer watched are
    /// dropped with their objects.
    pub(crate) fn set_kinds(&self, kinds: ServedKinds, followed: &[KindName]) {
        let now = self.clock.elapsed_millis();
        self.with(|state| {
            state.kinds = kinds;
            let before = state.status.len();
            state.status.retain(|kind, status| {
                let has_issue =
                    matches!(status, KindWatchState::Unreadable(..) | KindWatchState::Unwatched(_));
                followed.contains(kind) || !has_issue
            });
            // Clearing a kind's issue also counts as a change, so that it is reported.
            if state.status.len() < before {
                state.change(now);
            }
            state.status.retain(|kind, _| followed.contains(kind));
            state.silent.retain(|of, _| of.as_ref().is_none_or(|kind| followed.contains(kind)));
            state.check_recovered(now);
            for kind in followed {
                state.expect_kind(kind.clone(), now);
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
        self.wakeup.notify_one();
    }

    /// Registers kinds that have not been listed yet.
    pub(crate) fn expect_kinds(&self, kinds: Vec<KindName>) {
        let now = self.now();
        self.with(|state| {
            for kind in kinds {
                state.expect_kind(kind, now);
            }
        });
    }

    /// Completes the listing of a kind, and removes the objects that are not in `there`.
    pub(crate) fn finish_listing(&self, kind: &ServedKind, existing: &HashSet<Vec<u8>>) {
        let now = self.clock.elapsed_millis();
        self.with(|state| {
            let objects = state.objects.remove(&kind.name).unwrap_or_default();
            let (kept, gone): (BTreeMap<_, _>, BTreeMap<_, _>) =
                objects.into_iter().partition(|(path, _)| existing.contains(path));
            state.objects.insert(kind.name.clone(), kept);
            state.listed.insert(kind.name.clone(), (now, kind.supports("watch")));
            gone.keys().for_each(|path| state.forget(path));
            let status = state.status.entry(kind.name.clone()).or_insert(KindWatchState::Filling);
            let was_unreadable = matches!(status, KindWatchState::Unreadable(..));
            if !matches!(status, KindWatchState::Unwatched(_)) {
                *status = KindWatchState::Following;
            }
            // A kind becoming readable again also counts as a change, so that it is reported.
            if !gone.is_empty() || was_unreadable {
                state.change(now);
            }
        });
        self.wakeup.notify_one();
    }

    /// Marks a watched kind as being listed again, because its cached objects may be outdated.
    pub(crate) fn mark_relisting(&self, kind: &KindName) {
        let now = self.now();
        self.with(|state| {
            if let Some(status @ KindWatchState::Following) = state.status.get_mut(kind) {
                *status = KindWatchState::Filling;
                state.doubt(now);
            }
        });
    }

    /// Records that a listed kind cannot be watched. Its cached objects remain valid, and an issue
    /// is reported.
    pub(crate) fn mark_unwatched(&self, kind: &KindName, message: String) {
        self.set_watch_state(kind, KindWatchState::Unwatched(message));
    }

    /// Records that a kind's watch is working.
    pub(crate) fn mark_watched(&self, kind: &KindName) {
        let is_new =
            self.with(|state| matches!(state.status.get(kind), Some(KindWatchState::Unwatched(_))));
        if is_new {
            self.set_watch_state(kind, KindWatchState::Following);
        }
    }

    fn set_watch_state(&self, kind: &KindName, status: KindWatchState) {
        let now = self.clock.elapsed_millis();
        self.with(|state| {
            if matches!(status, KindWatchState::Unreadable(..)) {
                for path in state.objects.remove(kind).unwrap_or_default().keys() {
                    state.forget(path);
                }
            }
            if state.status.insert(kind.clone(), status.clone()) != Some(status) {
                state.change(now);
            }
        });
        self.wakeup.notify_one();
    }

    /// Adds or updates an object.
    pub(crate) fn put(&self, seen: MirroredObject) {
        let now = self.clock.elapsed_millis();
        if self.with(|state| state.upsert(seen, now)) {
            self.wakeup.notify_one();
        }
    }

    /// Sets whether Endpoints are excluded as cluster-generated. The Service that determines this
    /// counts as the change.
    pub(crate) fn set_generated(&self, endpoints: Vec<u8>, is_left: bool) {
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
            self.wakeup.notify_one();
        }
    }

    /// Records that a kind cannot be read.
    pub(crate) fn mark_unreadable(&self, kind: &KindName, issue: SourceIssue, message: String) {
        self.set_watch_state(kind, KindWatchState::Unreadable(issue, message));
    }

    /// Returns the milliseconds until pending changes should be backed up. Returns `None` if
    /// nothing changed or some kind has not been listed yet.
    pub(crate) fn due_in_millis(&self) -> Option<u64> {
        let now = self.clock.elapsed_millis();
        let is_due = |state: &MirrorState| state.is_synced() || state.is_stale();
        self.with(|state| state.pending.filter(|_| is_due(state)).map(|p| p.wait(now)))
    }

    /// Returns the full inventory, if every kind has been listed and the cache is not stale.
    pub(crate) fn snapshot(&self) -> Option<ClusterInventory> {
        self.with(|state| {
            if state.is_stale() {
                // The caller lists from the server instead.
                state.pending = None;
                return None;
            }
            let cluster = state.cluster.as_ref().filter(|_| state.is_synced())?;
            let mut found = ClusterInventory {
                kinds: state.kinds.clone(),
                policy: state.policy.clone(),
                used_excludes: state.used_excludes.clone(),
                ..ClusterInventory::default()
            };
            found
                .entries
                .reserve_exact(1 + state.objects.values().map(BTreeMap::len).sum::<usize>());
            found.add_cluster_item(cluster);
            let objects = state.objects.values().flatten();
            for (path, (fingerprint, place)) in
                objects.filter(|(path, _)| !state.left.contains(*path))
            {
                found.add(path.clone(), *fingerprint, *place);
            }
            found.entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
            for (kind, status) in &state.status {
                match status {
                    KindWatchState::Filling | KindWatchState::Following => {}
                    KindWatchState::Unwatched(message) => {
                        let message = format!("{kind} ({message})").into_bytes();
                        found.listing.source_issues.push((FORBIDDEN, message));
                    }
                    KindWatchState::Unreadable(issue, message) => {
                        found.record_unlisted_kind(*issue, &kind.to_string(), message);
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
            state.begin_reading();
            found.listing.outdated_since = state.outdated_since().map(|at| self.wall_time(at));
            Some(found)
        })
    }

    /// See [`backup::source::ChangeWatcher::begin_reading`].
    pub(crate) fn begin_reading(&self, previous: BundleId) -> LogTime {
        self.with(|state| {
            state.begin_reading();
            let proof = state.committed_same_until.filter(|(manifest, _)| *manifest == previous);
            proof.map_or(LogTime::ZERO, |(_, until)| self.wall_time(until))
        })
    }

    /// See [`backup::source::ChangeWatcher::end_reading`].
    pub(crate) fn end_reading(&self, manifest: BundleId) {
        self.with(|state| {
            state.committed_same_until = state.read_same_until.map(|until| (manifest, until));
        });
    }

    /// Converts a monotonic time. A time in the future becomes the present.
    fn wall_time(&self, at: u64) -> LogTime {
        self.clock.now().minus_millis(self.now().saturating_sub(at))
    }

    /// Returns a marker that changes whenever the result of [`ClusterMirror::objects`] may change.
    pub(crate) fn change_marker(&self) -> (u64, bool) {
        self.with(|state| (state.changes, state.is_synced()))
    }

    /// Returns the presence of a controller's objects. They are empty only if all relevant kinds
    /// were read.
    pub(crate) fn objects(&self, controller: &MonitoredController) -> ObjectPresence {
        self.with(|state| {
            let mut kinds = state.objects.values();
            if kinds.any(|objects| objects.keys().any(|path| controller.owns(path))) {
                return ObjectPresence::Held;
            }
            let globs = controller.objects.globs();
            let concerns = |kind: &KindName| globs.iter().any(|glob| may_match(glob, kind));
            let mut status = state.status.iter();
            let unread =
                status.any(|(kind, status)| *status != KindWatchState::Following && concerns(kind));
            // Objects of kinds that the policy excludes may still exist.
            let is_left_out = |kind: &ServedKind| {
                concerns(&kind.name)
                    && !state.status.contains_key(&kind.name)
                    && KubeSelectionPolicy::default().lists_served(kind)
            };
            let unread = unread || state.kinds.listable().any(is_left_out);
            if unread || !state.is_synced() {
                ObjectPresence::Unknown
            } else {
                ObjectPresence::Empty
            }
        })
    }

    /// Returns whether the object is among the selected objects, or `None` if the listing is
    /// incomplete.
    pub(crate) fn has(&self, name: &ObjectName) -> Option<bool> {
        self.with(|state| {
            let objects = state.objects.get(&name.kind);
            let exists = objects.is_some_and(|objects| objects.contains_key(&name.path()));
            (exists || state.is_synced()).then_some(exists)
        })
    }

    /// Takes an object's content from the cache, if it is there.
    pub(crate) fn content(&self, path: &[u8]) -> Option<ObjectContent> {
        self.with(|state| {
            if path == CLUSTER_ITEM {
                return state.cluster.clone().map(Into::into);
            }
            let (_, content) = state.contents.remove(path)?;
            state.held_bytes -= content.cached_bytes();
            Some(content)
        })
    }

    /// Sets the version in which a kind is read.
    pub(crate) fn choose(&self, kind: ServedKind) {
        self.with(|state| state.kinds.choose(kind));
    }

    /// Returns the served kinds.
    pub(crate) fn kinds(&self) -> ServedKinds {
        self.with(|state| state.kinds.clone())
    }

    pub(crate) fn kind(&self, name: &KindName) -> Option<ServedKind> {
        self.with(|state| state.kinds.get(name).cloned())
    }

    /// See [`ServedKinds::earlier`].
    pub(crate) fn earlier_versions(&self, name: &KindName) -> Arc<Vec<EarlierStoredVersion>> {
        self.with(|state| state.kinds.earlier_versions(name))
    }

    /// Drops the cached content of the changes that the last listing included, now that they are
    /// backed up.
    pub(crate) fn committed(&self) {
        self.with(|state| {
            let change = state.taken;
            state.committed = change;
            state.contents.retain(|_, (number, _)| *number > change);
            state.held_bytes =
                state.contents.values().map(|(_, content)| content.cached_bytes()).sum();
        });
    }

    /// Returns whether a backup has all changes up to this number of [`Self::change_marker`].
    pub(crate) fn is_committed(&self, change: u64) -> bool {
        self.with(|state| state.committed >= change && state.committed > 0)
    }

    /// Marks the changes as pending again after a failed backup.
    pub(crate) fn requeue(&self) {
        let now = self.clock.elapsed_millis();
        self.with(|state| state.pending = Some(DebouncedChanges::with_change(state.pending, now)));
    }
}

impl MirrorState {
    fn is_stale(&self) -> bool {
        self.silent.values().any(|silence| silence.is_stalled)
    }

    /// Returns whether the cache has recovered from being stale. If so, schedules a backup to
    /// replace the incomplete one.
    fn check_recovered(&mut self, now: u64) -> bool {
        let is_over = self.was_stalled && !self.is_stale();
        if is_over {
            self.was_stalled = false;
            self.change(now);
        }
        is_over
    }

    /// Returns whether the cache reflects the whole cluster.
    fn is_synced(&self) -> bool {
        self.cluster.is_some()
            && !self.is_stale()
            && !self.status.is_empty()
            && self.status.values().all(|status| *status != KindWatchState::Filling)
    }

    /// Returns since when a silent or polled kind may have changed unnoticed.
    fn outdated_since(&self) -> Option<u64> {
        let polled =
            self.listed.iter().filter(|(kind, (_, can_watch))| match self.status.get(*kind) {
                Some(KindWatchState::Following) => !*can_watch,
                status => matches!(status, Some(KindWatchState::Unwatched(_))),
            });
        polled.map(|(_, (at, _))| *at).chain(self.silent.values().map(|it| it.since)).min()
    }

    fn begin_reading(&mut self) {
        let is_healthy = self.is_synced() && self.outdated_since().is_none();
        self.read_same_until = is_healthy.then_some(u64::MAX);
    }

    /// Records that the cluster may differ from every earlier read since this time.
    fn doubt(&mut self, since: u64) {
        self.read_same_until = self.read_same_until.map(|until| until.min(since));
        if let Some((_, until)) = &mut self.committed_same_until {
            *until = since.min(*until);
        }
    }

    fn expect_kind(&mut self, kind: KindName, now: u64) {
        if *self.status.entry(kind).or_insert(KindWatchState::Filling) == KindWatchState::Filling {
            self.doubt(now);
        }
    }

    fn change(&mut self, now: u64) {
        self.doubt(now);
        self.changes += 1;
        self.pending = Some(DebouncedChanges::with_change(self.pending, now));
    }

    /// Stores an object and returns whether it changed.
    fn upsert(&mut self, seen: MirroredObject, now: u64) -> bool {
        let (path, now_there) =
            (seen.name.path(), (ObjectFingerprint::of(&seen.content.bytes), seen.place));
        let objects = self.objects.entry(seen.name.kind).or_default();
        if objects.insert(path.clone(), now_there) == Some(now_there) {
            return false;
        }
        self.forget(&path);
        if self.left.contains(&path) {
            return false;
        }
        self.change(now);
        if self.held_bytes + seen.content.cached_bytes() <= CACHE_BYTES_MAX {
            self.held_bytes += seen.content.cached_bytes();
            self.contents.insert(path, (self.changes, seen.content));
        }
        true
    }

    fn forget(&mut self, path: &[u8]) {
        if let Some((_, content)) = self.contents.remove(path) {
            self.held_bytes -= content.cached_bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use backup::patterns::Patterns;

    use super::*;
    use crate::AutoRestore;

    #[derive(Default)]
    struct MirrorTestClock(AtomicU64);

    impl Clock for MirrorTestClock {
        fn now(&self) -> LogTime {
            LogTime::from_millis(self.elapsed_millis())
        }
        fn elapsed_millis(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn kind() -> ServedKind {
        ServedKind {
            name: KindName::new("", "ConfigMap"),
            version: "v1".to_owned(),
            plural: "configmaps".to_owned(),
            namespaced: true,
            has_status: true,
            is_mixed: false,
            verbs: ["create", "get", "list", "watch"].map(str::to_owned).to_vec(),
        }
    }

    fn seen(name: &str, bytes: &str) -> MirroredObject {
        MirroredObject {
            name: kind().object(Some("shop"), name),
            place: StorageClass::Config,
            content: Zeroizing::new(bytes.as_bytes().to_vec()).into(),
        }
    }

    fn fill(mirror: &ClusterMirror, seen: Vec<MirroredObject>) {
        let existing = seen.iter().map(|seen| seen.name.path()).collect();
        seen.into_iter().for_each(|seen| mirror.put(seen));
        mirror.finish_listing(&kind(), &existing);
    }

    fn paths(mirror: &ClusterMirror) -> Vec<String> {
        let found = mirror.snapshot().unwrap();
        found.entries.iter().map(|e| String::from_utf8(e.path.clone()).unwrap()).collect()
    }

    #[test]
    fn kubernetes_controllers_are_empty_only_after_complete_read() {
        let patterns = |globs: &[&str]| Patterns::new(globs).unwrap();
        let controller = MonitoredController {
            name: "nv".to_owned(),
            workload: kind().object(Some("shop"), "nv"),
            objects: patterns(&["core/ConfigMap/shop/**"]),
            defaults: patterns(&["core/ConfigMap/shop/made"]),
            init_config: None,
            key_secret: None,
            auto_restore: AutoRestore::Never,
        };
        let mirror = ClusterMirror::new(Arc::new(MirrorTestClock::default()));
        mirror.set_cluster(Zeroizing::new(b"{}".to_vec()));
        let other = KindName::new("", "Secret");
        mirror.set_kinds(ServedKinds::default(), &[kind().name, other.clone()]);
        mirror.mark_unreadable(&other, FORBIDDEN, "no".to_owned());
        assert_eq!(mirror.objects(&controller), ObjectPresence::Unknown);
        // Default objects and issues with unrelated kinds are ignored.
        fill(&mirror, vec![seen("made", "1")]);
        assert_eq!(mirror.objects(&controller), ObjectPresence::Empty);
        mirror.put(seen("rule", "1"));
        assert_eq!(mirror.objects(&controller), ObjectPresence::Held);
        assert_eq!(mirror.has(&kind().object(Some("shop"), "rule")), Some(true));
        assert_eq!(mirror.has(&kind().object(Some("shop"), "none")), Some(false));
        mirror.mark_unreadable(&kind().name, SourceIssue::UNREADABLE, "no".to_owned());
        assert_eq!(mirror.objects(&controller), ObjectPresence::Unknown);
        // The kind is served but excluded by the policy, so its objects are unknown.
        let mut kinds = ServedKinds::default();
        kinds.choose(kind());
        mirror.set_kinds(kinds, &[other]);
        assert_eq!(mirror.objects(&controller), ObjectPresence::Unknown);
    }

    #[test]
    fn kubernetes_mirror_ignores_updates_without_changes() {
        let mirror = ClusterMirror::new(Arc::new(MirrorTestClock::default()));
        assert!(mirror.snapshot().is_none());
        mirror.set_cluster(Zeroizing::new(b"{}".to_vec()));
        mirror.set_kinds(ServedKinds::default(), &[kind().name]);
        // The cache is incomplete until every kind has been listed.
        mirror.put(seen("a", "1"));
        assert_eq!((mirror.due_in_millis(), mirror.snapshot().is_none()), (None, true));
        fill(&mirror, vec![seen("a", "1"), seen("b", "1")]);
        assert_eq!(mirror.due_in_millis(), Some(500));
        assert_eq!(
            paths(&mirror),
            ["cluster.json", "core/ConfigMap/shop/a", "core/ConfigMap/shop/b"]
        );
        // After a snapshot, identical content is not a change, but different content is.
        assert_eq!(mirror.due_in_millis(), None);
        mirror.put(seen("a", "1"));
        assert_eq!(mirror.due_in_millis(), None);
        mirror.put(seen("a", "2"));
        assert_eq!(mirror.due_in_millis(), Some(500));
        mirror.snapshot().unwrap();
        let content = mirror.content(b"core/ConfigMap/shop/a").unwrap();
        assert_eq!(&content.bytes[..], b"2");
        mirror.committed();
        assert!(mirror.content(b"core/ConfigMap/shop/b").is_none());
        // An object that is missing from a new list was deleted.
        fill(&mirror, vec![seen("a", "2")]);
        assert_eq!(mirror.due_in_millis(), Some(500));
        assert_eq!(paths(&mirror), ["cluster.json", "core/ConfigMap/shop/a"]);
        mirror.remove(&kind().object(Some("shop"), "b"));
        assert_eq!(mirror.due_in_millis(), None);
        mirror.remove(&kind().object(Some("shop"), "a"));
        assert_eq!(mirror.due_in_millis(), Some(500));
        // A kind that cannot be read is reported as unknown.
        fill(&mirror, vec![seen("a", "2")]);
        mirror.mark_unreadable(&kind().name, FORBIDDEN, "no".to_owned());
        let ClusterInventory { entries, listing, .. } = mirror.snapshot().unwrap();
        assert_eq!(entries.len(), 1);
        assert_eq!(listing.source_issues, [(FORBIDDEN, b"core/ConfigMap (no)".to_vec())]);
        assert!(listing.unknown.covers(b"core/ConfigMap/shop/a"));
        assert!(!listing.unknown.covers(b"core/ConfigMaps/shop/a"));
        // Becoming readable again is a change, even if the kind is empty.
        assert_eq!(mirror.due_in_millis(), None);
        fill(&mirror, Vec::new());
        assert_eq!(mirror.due_in_millis(), Some(500));
        assert!(mirror.snapshot().unwrap().listing.source_issues.is_empty());
        // A kind that cannot be watched keeps its objects, and listing it again does not clear the
        // issue.
        fill(&mirror, vec![seen("a", "2")]);
        mirror.mark_unwatched(&kind().name, "no".to_owned());
        fill(&mirror, vec![seen("a", "2")]);
        let ClusterInventory { entries, listing, .. } = mirror.snapshot().unwrap();
        assert_eq!((entries.len(), listing.unknown.is_empty()), (2, true));
        assert_eq!(listing.source_issues, [(FORBIDDEN, b"core/ConfigMap (no)".to_vec())]);
        mirror.mark_unwatched(&kind().name, "no".to_owned());
        fill(&mirror, vec![seen("a", "2")]);
        assert_eq!(mirror.due_in_millis(), None);
        mirror.mark_watched(&kind().name);
        assert_eq!(mirror.due_in_millis(), Some(500));
        assert!(mirror.snapshot().unwrap().listing.source_issues.is_empty());
    }

    #[test]
    fn kubernetes_mirror_excludes_generated_objects() {
        let mirror = ClusterMirror::new(Arc::new(MirrorTestClock::default()));
        mirror.set_cluster(Zeroizing::new(b"{}".to_vec()));
        mirror.set_kinds(ServedKinds::default(), &[kind().name]);
        fill(&mirror, vec![seen("a", "1"), seen("made", "1")]);
        mirror.set_generated(seen("made", "").name.path(), true);
        assert_eq!(paths(&mirror), ["cluster.json", "core/ConfigMap/shop/a"]);
        // Updates to a generated object are not changes.
        mirror.put(seen("made", "2"));
        assert_eq!(mirror.due_in_millis(), None);
        mirror.set_generated(seen("made", "").name.path(), false);
        assert_eq!(paths(&mirror).len(), 3);
        mirror.put(seen("made", "3"));
        assert_eq!(mirror.due_in_millis(), Some(500));
    }

    #[test]
    fn kubernetes_mirror_vouches_only_for_watched_time() {
        let clock = Arc::new(MirrorTestClock::default());
        let at = |millis| clock.0.store(millis, Ordering::Relaxed);
        let mirror = ClusterMirror::new(clock.clone());
        let manifest = BundleId::from_bytes([1; 32]);
        let back_up = |millis| {
            at(millis);
            let same_until = mirror.begin_reading(manifest).as_millis();
            mirror.end_reading(manifest);
            same_until
        };
        let outdated = || mirror.snapshot().unwrap().listing.outdated_since.map(LogTime::as_millis);
        mirror.set_cluster(Zeroizing::new(b"{}".to_vec()));
        mirror.set_kinds(ServedKinds::default(), &[kind().name]);
        assert_eq!(back_up(10), 0);
        fill(&mirror, vec![seen("a", "1")]);
        // The watch began after the first read.
        assert_eq!([back_up(20), back_up(30)], [0, 30]);
        assert_eq!((mirror.begin_reading(BundleId::ZERO), outdated()), (LogTime::ZERO, None));
        // The first change counts, even after a backup that was not committed.
        at(40);
        mirror.put(seen("a", "2"));
        at(45);
        mirror.snapshot().unwrap();
        mirror.put(seen("a", "3"));
        assert_eq!(back_up(50), 40);
        at(60);
        mirror.record_silence(Some(&kind().name), 55);
        assert_eq!((outdated(), back_up(70)), (Some(55), 55));
        mirror.record_response(Some(&kind().name));
        assert_eq!(back_up(80), 0);
        at(90);
        mirror.mark_relisting(&kind().name);
        at(95);
        fill(&mirror, vec![seen("a", "3")]);
        assert_eq!(back_up(100), 90);
        mirror.mark_unwatched(&kind().name, "no".to_owned());
        assert_eq!((outdated(), back_up(110), back_up(120)), (Some(95), 100, 0));
    }

    #[test]
    fn kubernetes_mirror_is_stale_after_one_silent_minute() {
        let clock = Arc::new(MirrorTestClock::default());
        let at = |millis| clock.0.store(millis, Ordering::Relaxed);
        let mirror = ClusterMirror::new(clock.clone());
        mirror.set_cluster(Zeroizing::new(b"{}".to_vec()));
        mirror.set_kinds(ServedKinds::default(), &[kind().name]);
        fill(&mirror, vec![seen("a", "1")]);
        mirror.snapshot().unwrap();
        let of = Some(&kind().name).cloned();
        at(70_000);
        // A brief watch interruption has no effect.
        assert!(!mirror.record_silence(of.as_ref(), 69_000));
        assert!(mirror.snapshot().is_some());
        mirror.record_response(of.as_ref());
        assert_eq!(mirror.due_in_millis(), None);
        assert!(!mirror.record_silence(of.as_ref(), 70_000));
        at(130_000);
        assert!(mirror.record_silence(of.as_ref(), 70_000));
        // One backup is triggered, and it queries the server.
        assert_eq!(mirror.due_in_millis(), Some(500));
        assert!(mirror.snapshot().is_none());
        assert!(mirror.record_silence(of.as_ref(), 70_000) && mirror.record_silence(None, 60_000));
        assert_eq!((mirror.due_in_millis(), mirror.change_marker().1), (None, false));
        assert_eq!(mirror.has(&kind().object(Some("shop"), "b")), None);
        // Once everything responds again, another backup is triggered.
        mirror.record_response(of.as_ref());
        assert_eq!(mirror.due_in_millis(), None);
        mirror.record_response(None);
        assert_eq!(mirror.due_in_millis(), Some(500));
        assert_eq!(paths(&mirror), ["cluster.json", "core/ConfigMap/shop/a"]);
    }
}

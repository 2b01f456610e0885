//! Checks the timeline against a plain model: timed writes, with generated backups and faults around them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use backup::history::{BackupItems, HistoryItemFilter, LayeredItems, everything};
use backup::testing::{info, item};
use backup::timeline::{self, Basis, Event, ItemHistories, LostVersion, State, Timeline};
use bundle::{Completeness, Item, ItemKind, SourceReading, SourceStatus, Xattr};
use fastrand::Rng;
use proto_types::{BundleId, Epoch, LogTime, Sequence};

use crate::history::RULES;

/// The paths of all items in key order. The model knows an item by its index.
#[rustfmt::skip]
const PATHS: [&str; 14] = [
    "menu", "batch/Job/a/j", "batch/Job/b/j", "core/ConfigMap/a/c", "core/ConfigMap/b/c",
    "core/Namespace/a", "core/Namespace/b", "core/Namespace/default", "core/Secret/a/s",
    "core/Secret/b/s", "", "kv/a", "kv/b", "sys/",
];
const SOURCES: [(&str, ItemKind, Range<usize>); 3] = [
    ("files", ItemKind::File, 0..1),
    ("kubernetes", ItemKind::Object, 1..10),
    ("vault", ItemKind::Record, 10..14),
];
const FILES: usize = 0;
const KUBERNETES: usize = 1;
const VAULT: usize = 2;
/// The items of two namespaces: the Namespace, a Job, a ConfigMap and a Secret.
const NAMESPACES: [[usize; 4]; 2] = [[5, 1, 3, 8], [6, 2, 4, 9]];
const SECRETS: Range<usize> = 8..10;
const VAULT_ENTRIES: Range<usize> = 11..14;
const UNLISTED: &[u8] = br#"[{"kind":"Namespace","selection":{"unlisted":["core/Secret"]}}]"#;
/// The value of a Namespace that is being deleted.
const TERMINATING: u8 = 0;
const GAP: u64 = timeline::GAP_MILLIS_DEFAULT;
const MINUTE: u64 = 60_000;
/// The time from a change to the start of its backup.
const DEBOUNCE: u64 = 10_000;
/// The longest time from there to the commit. A smaller clock error looks like a slow backup.
const COMMIT: u64 = 3_000;

type Values = [Option<u8>; PATHS.len()];

fn live(value: Option<u8>) -> Option<u8> {
    value.filter(|it| *it != TERMINATING)
}

/// Returns an item's value, unless it or its namespace is being deleted.
fn surviving(values: &Values, index: usize) -> Option<u8> {
    let namespace = NAMESPACES.iter().find(|it| it.contains(&index));
    live(values[index]).filter(|_| namespace.is_none_or(|it| live(values[it[0]]).is_some()))
}

fn item_of(source: usize, index: usize, value: u8) -> Item {
    let mut it = item(SOURCES[source].0, PATHS[index], SOURCES[source].1, value);
    it.uid = value.into();
    if source == VAULT {
        let about = format!("Vault, opened by {value} of 5 unseal keys");
        it.content.clear();
        it.xattrs.push(Xattr { name: "about".into(), value: about.into() });
    } else if value == TERMINATING {
        it.xattrs.push(Xattr { name: "user.strongroom.terminating".into(), value: Vec::new() });
    }
    it
}

fn index_of(item: &Item) -> usize {
    PATHS.iter().position(|it| it.as_bytes() == item.key.path).unwrap()
}

fn value_of(item: &Item) -> u8 {
    item.uid.try_into().unwrap()
}

/// The true content of a backup. Times are the coordinators'.
#[derive(Clone, Default)]
struct Truth {
    values: Values,
    /// When each item and each source was last read.
    as_of: [u64; PATHS.len()],
    read: [u64; 3],
    /// The reading times that the agent records, by its clock.
    recorded: [u64; 3],
    statuses: [Option<Completeness>; 3],
    is_old_release: bool,
}

#[derive(Default)]
struct History {
    /// The model: the times at which anything happened, each with the values from then on.
    states: Vec<(u64, Values)>,
    /// When the watch saw a change, or stopped working.
    doubts: Vec<u64>,
    /// How far the agent's clock is ahead.
    skew: u64,
    /// The backups that can be read, newest first.
    backups: Vec<(BackupItems, Truth)>,
    unreadable: Vec<Sequence>,
}

/// Writes or deletes an item half of the time.
fn write(rng: &mut Rng, value: &mut Option<u8>) {
    *value = [*value, *value, *value, None, Some(1), Some(2)][rng.usize(..6)];
}

fn write_namespace(rng: &mut Rng, values: &mut Values, items: [usize; 4]) {
    match (values[items[0]], rng.u8(..12)) {
        (None, 0..6) => (values[items[0]], values[items[3]]) = (Some(1), Some(2)),
        (None, _) => {}
        (Some(TERMINATING), _) | (_, 0) => items.iter().for_each(|it| values[*it] = None),
        (_, 1) => (values[items[0]], values[items[2]]) = (Some(TERMINATING), None),
        (_, choice) => write(rng, &mut values[items[1 + usize::from(choice % 3)]]),
    }
}

impl History {
    /// Generates a history. `other` seeds the second namespace, and affects nothing else in the model.
    fn new(seed: u64, other: u64, has_faults: bool) -> Self {
        let [mut rng, mut other] = [seed, !other].map(Rng::with_seed);
        let mut history = Self { skew: [0, 0, 7 * MINUTE][rng.usize(..3)], ..Self::default() };
        let upgrade = [0, 0, 0, 4, 8][rng.usize(..5)];
        let (mut now, mut values) = (1_000 * MINUTE, [Some(1); PATHS.len()]);
        let (mut held, mut last) = (Truth::default(), None::<BackupItems>);
        let (mut epoch, mut number, mut same_until, mut is_rekeyed) = (1, 0u8, 0u64, false);
        for tick in 0..8 {
            now += [1, 2, 10, 40][rng.usize(..4)] * MINUTE;
            let before = values;
            if tick > 0 && rng.u8(..4) > 0 {
                write_namespace(&mut rng, &mut values, NAMESPACES[0]);
                write_namespace(&mut other, &mut values, NAMESPACES[1]);
                let index = [0, 11, 12][rng.usize(..3)];
                write(&mut rng, &mut values[index]);
            }
            history.states.push((now, values));

            let mut fault = |one_in: u8| has_faults && rng.u8(..one_in) == 0;
            let (is_old, is_missed, is_blind) = (tick < upgrade, fault(8), fault(6));
            let restarts = tick == upgrade || fault(12) || is_old && (is_missed || is_blind);
            let fails = [fault(10), fault(10), fault(10)];
            let (is_unlisted, is_dropped, is_removed) = (fault(10), fault(16), fault(5));
            let skips = fault(2) && !restarts && held.statuses[VAULT].is_some();
            let is_unreadable = fault(4);
            is_rekeyed ^= fault(8);
            let objects = SOURCES[KUBERNETES].2.clone();
            let is_changed = before[objects.clone()] != values[objects];
            if is_changed || is_blind || restarts || is_unlisted || fails[KUBERNETES] {
                history.doubts.push(now);
                same_until = if restarts { 0 } else { same_until.min(now + history.skew) };
            }
            epoch += u64::from(restarts);
            let (start, delay) = (now + DEBOUNCE, rng.u64(1..=COMMIT));
            if is_missed && tick > 0 {
                continue;
            }

            let (previous, taken) = (held.clone(), start + history.skew);
            held.is_old_release = is_old;
            let sources = SOURCES.into_iter().enumerate();
            for (source, (_, _, indexes)) in sources.filter(|it| it.0 != VAULT || !skips) {
                if source == FILES && is_dropped {
                    (held.values[0], held.statuses[FILES], held.recorded[FILES]) = (None, None, 0);
                } else if fails[source] {
                    held.statuses[source] = Some(Completeness::Failed(String::new()));
                } else {
                    for index in indexes.filter(|it| !(is_unlisted && SECRETS.contains(it))) {
                        let is_hidden = is_rekeyed && VAULT_ENTRIES.contains(&index);
                        held.values[index] = values[index].filter(|_| !is_hidden);
                        held.as_of[index] = start;
                    }
                    held.statuses[source] = Some(match source == KUBERNETES && is_unlisted {
                        true => Completeness::Incomplete(String::new()),
                        false => Completeness::Complete,
                    });
                    held.read[source] = start;
                    held.recorded[source] = if is_old { 0 } else { taken };
                }
            }
            let proof = if fails[KUBERNETES] { 0 } else { same_until.min(taken) };
            same_until = if fails[KUBERNETES] { 0 } else { u64::MAX };

            number += 1;
            let is_same = (previous.values, &previous.statuses, previous.is_old_release)
                == (held.values, &held.statuses, is_old);
            let predecessor = last.as_ref().map_or(BundleId::ZERO, |it| it.info.manifest);
            let same = last.take().filter(|_| is_same && (is_old || !skips));
            let statement = same.as_ref().map(|_| [0; 64]);
            let mut backup = same.unwrap_or_else(|| held.manifest(number, predecessor, proof));
            (backup.info.sequence, backup.info.statement) =
                (Sequence::new(number.into()), statement);
            backup.info.epoch = Epoch::new(epoch);
            backup.info.taken_ms = LogTime::from_millis(taken);
            backup.info.committed_ms = LogTime::from_millis(start + delay);
            if !is_removed {
                history.backups.insert(0, (backup.clone(), held.clone()));
            } else if is_unreadable {
                history.unreadable.push(backup.info.sequence);
            }
            last = Some(backup);
        }
        history
    }

    fn at(&self, time: u64) -> &Values {
        &self.states.iter().rfind(|it| it.0 <= time).unwrap().1
    }

    fn timeline(&self, wanted: HistoryItemFilter) -> Timeline {
        let mut timeline = Timeline::new(wanted, &RULES);
        self.backups.iter().for_each(|it| timeline.add_older(it.0.clone()));
        timeline.unreadable.clone_from(&self.unreadable);
        timeline
    }
}

impl Truth {
    fn manifest(&self, number: u8, predecessor: BundleId, proof: u64) -> BackupItems {
        let (mut items, mut source_statuses, mut readings) = (Vec::new(), Vec::new(), Vec::new());
        let mut metadata = bundle::SourceMetadata::new();
        for (source, (name, _, indexes)) in SOURCES.into_iter().enumerate() {
            let Some(state) = self.statuses[source].clone() else { continue };
            items.extend(indexes.filter_map(|it| Some(item_of(source, it, self.values[it]?))));
            let unread = match state {
                Completeness::Complete => Vec::new(),
                Completeness::Failed(_) => vec![Vec::new()],
                Completeness::Incomplete(_) => {
                    metadata.insert(name.to_owned(), UNLISTED.to_vec());
                    vec![b"core/Secret".to_vec()]
                }
            };
            source_statuses.push(SourceStatus { source: name.to_owned(), state });
            readings.extend((!self.is_old_release).then(|| SourceReading {
                source: name.to_owned(),
                read_ms: LogTime::from_millis(self.recorded[source]),
                same_until_ms: LogTime::from_millis(if source == KUBERNETES { proof } else { 0 }),
                is_watched: source == KUBERNETES,
                unread,
            }));
        }
        let (info, items) = (info(number.into(), 1, number, None), LayeredItems::full(items));
        let (predecessor, metadata) = (Some(predecessor), Arc::new(metadata));
        BackupItems { info, items, source_statuses, readings, predecessor, metadata }
    }

    fn is_undecrypted(&self) -> bool {
        self.read[VAULT] > 0 && self.values[VAULT_ENTRIES] == [None; 3]
    }

    fn was_read(&self, source: usize) -> bool {
        !matches!(self.statuses[source], None | Some(Completeness::Failed(_)))
    }
}

fn for_seeds(seeds: u64, mut test: impl FnMut(u64)) {
    for seed in 0..seeds {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| test(seed)));
        assert!(result.is_ok(), "failed with seed {seed}");
    }
}

/// Returns the deletions that are not part of normal operation.
fn deletions<'t>(all: &ItemHistories<'t>, wanted: &dyn Fn(&Item) -> bool) -> Vec<LostVersion<'t>> {
    let mut versions = all.lost_versions(wanted);
    versions.retain(|it| it.successor.is_none() && !all.is_transient(it.item));
    versions
}

fn is_in_first_namespace(item: &Item) -> bool {
    NAMESPACES[0].contains(&index_of(item))
}

/// Checks a backup's claims about a source, and returns the bases and reasons of restores by time.
fn check(history: &History, all: &ItemHistories<'_>, place: usize, source: usize) -> Vec<String> {
    let (timeline, (backup, truth)) = (all.timeline, &history.backups[place]);
    let (name, _, indexes) = &SOURCES[source];
    let reading = timeline.backups[place].reading(name);
    let (read, real) = (reading.time.as_millis(), truth.read[source]);
    assert!(reading.time <= timeline.time(place) && read >= real, "{name} in {place}");
    assert!(!reading.is_exact || read <= real + history.skew.min(COMMIT), "{name} in {place}");
    let mut known = Vec::new();
    for runs in all.runs.values().filter(|it| it[0].item.key.source == *name) {
        match timeline.state(runs, place) {
            State::Present(item) => known.push((index_of(item), Some(value_of(item)))),
            State::Absent => known.push((index_of(runs[0].item), None)),
            State::Unknown(_) => {}
        }
    }
    let assert_state = |time: u64| {
        let values = history.at(time);
        for (index, value) in &known {
            assert_eq!(*value, live(values[*index]), "{} in {place} at {time}", PATHS[*index]);
        }
    };
    if reading.is_exact {
        assert_state(read);
    }

    let truth_of = |at: usize| &history.backups[at].1;
    let differs = |at: usize| {
        indexes.clone().any(|it| {
            live(truth_of(at).values[it]).is_some_and(|new| truth.values[it] != Some(new))
        })
    };
    let next =
        (0..place).rfind(|at| truth_of(*at).was_read(source) && truth_of(*at).read[source] > real);
    let is_hidden = |at: usize| source == VAULT && truth_of(at).is_undecrypted();
    let has_choice = next.is_some_and(differs) && !is_hidden(place);
    let Some(gap) = timeline.gap_after(
        place,
        name,
        &Vec::from_iter(backup.items.of_source(name)),
        LogTime::default(),
    ) else {
        assert!(!has_choice, "the next reading of {name} after {place} is missed");
        return vec![format!("{:?}", Basis::LastKnown)];
    };
    assert!(next.is_some_and(|it| gap.after <= it), "{name} was not read again: {gap:?}");
    let has_other = !timeline.other_versions(&gap, &|it| it.key.source == *name).is_empty()
        || [gap.before, gap.after].iter().any(|at| timeline.backups[*at].is_undecrypted(name));
    let is_real = (gap.after..place).any(differs) || is_hidden(place) || is_hidden(gap.after);
    assert!(if has_other { is_real } else { !has_choice }, "other versions of {name}: {gap:?}");
    let mut seen = vec![format!("{:?}", gap.reason)];

    // Older releases do not record the moments between a change and its backup.
    let is_old = truth_of(place - 1).is_old_release;
    let times = history.states.iter().flat_map(|it| [it.0 - 1, it.0 + DEBOUNCE / 2]);
    let period = timeline.time(place).as_millis()..timeline.time(place - 1).as_millis();
    for time in times.filter(|it| period.contains(it) && !(is_old && it % MINUTE == DEBOUNCE / 2)) {
        let basis = gap.basis(LogTime::from_millis(time), has_other, GAP);
        if basis == Basis::Exact {
            assert_state(time);
            let is_watched = is_old || !history.doubts.iter().any(|it| (real..=time).contains(it));
            assert!(source == KUBERNETES && truth.was_read(source) && is_watched, "{gap:?}");
        }
        assert!(basis != Basis::Gap || is_real && time - real > GAP, "{gap:?}");
        seen.push(format!("{basis:?}"));
    }
    seen
}

#[test]
fn timeline_claims_only_what_the_model_confirms() {
    let mut seen = BTreeSet::new();
    for_seeds(2_000, |seed| {
        let history = History::new(seed, seed, true);
        let timeline = history.timeline(everything());
        let all = ItemHistories::new(&timeline);
        for (place, (_, truth)) in history.backups.iter().enumerate() {
            for source in (0..SOURCES.len()).filter(|it| truth.statuses[*it].is_some()) {
                seen.extend(check(&history, &all, place, source));
            }
        }
        for version in all.lost_versions(&|_| true).iter().filter(|it| it.successor.is_none()) {
            let index = index_of(version.item);
            let read =
                version.places.as_ref().map_or(0, |it| history.backups[*it.start()].1.as_of[index]);
            let period = read..timeline.time(version.shown).as_millis();
            let mut states = history.states.iter().filter(|it| period.contains(&it.0));
            assert!(states.any(|it| surviving(&it.1, index).is_none()), "invented: {version:?}");
        }
    });
    let expected = "AgentDown Exact Failed Gap LastKnown Near NoOtherVersion NotSelected NotWatched \
                    Pruned Undecrypted Unlisted Unreadable";
    assert_eq!(Vec::from_iter(seen).join(" "), expected);
}

#[test]
fn complete_timeline_has_the_last_live_versions() {
    for_seeds(500, |seed| {
        let history = History::new(seed, seed, false);
        let timeline = history.timeline(everything());
        let all = ItemHistories::new(&timeline);
        let mut expected = BTreeSet::new();
        for (place, [old, new]) in history.states.array_windows().rev().enumerate() {
            for index in 0..PATHS.len() {
                let [old, new] = [old, new].map(|it| surviving(&it.1, index));
                expected.extend(old.filter(|_| old != new).map(|old| (place, index, old, new)));
            }
        }
        let lost = all.lost_versions(&|_| true);
        assert_eq!(lost.len(), expected.len());
        for it in &lost {
            let (old, new) = (value_of(it.item), it.successor.map(value_of));
            assert!(expected.contains(&(it.shown, index_of(it.item), old, new)), "{it:?}");
            assert_eq!(it.places.as_ref().map(|at| *at.start()), Some(it.shown + 1));
        }

        // No source has five items to lose, other than with a namespace.
        let is_gone = |index: usize| live(history.at(u64::MAX)[index]).is_none();
        for event in all.events(&deletions(&all, &|_| true)) {
            let is_teardown = event.namespace.is_some_and(|it| is_gone(index_of(it)));
            assert_eq!(event.is_teardown(&timeline), is_teardown, "{event:?}");
        }

        // A namespace's deletion may begin with that of its contents shortly before.
        let [namespace, _, config, secret] = NAMESPACES[0];
        if is_gone(namespace) {
            expected.retain(|it| it.3.is_none() && [namespace, config, secret].contains(&it.1));
            let mut ends = expected.iter().filter(|it| it.1 == namespace).map(|it| it.0);
            let (end, earlier) = (ends.next().unwrap(), ends.next().unwrap_or(usize::MAX));
            let since = timeline.time(end).minus_millis(timeline::PAUSE_MILLIS);
            let first = expected.iter().rfind(|it| it.0 < earlier && timeline.time(it.0) >= since);
            let versions = deletions(&all, &is_in_first_namespace);
            let found = all.before_deletion(&versions, 1, &|item, _| is_in_first_namespace(item));
            let place = found.and_then(|it| it.place).unwrap();
            assert!(end < place && place <= first.unwrap().0 + 1, "{place} for {end}");
        }
    });
}

#[test]
fn window_of_an_event_selects_exactly_its_versions() {
    for_seeds(500, |seed| {
        let history = History::new(seed, seed, seed < 250);
        let names: HistoryItemFilter = Arc::new(|it: &Item| timeline::namespace_name(it).is_some());
        let windows = [everything(), names].map(|wanted| {
            let timeline = history.timeline(wanted);
            let all = ItemHistories::new(&timeline);
            let versions = deletions(&all, &|_| true);
            let events = all.events(&versions);
            for event in &events {
                // The command for an event with one item names it.
                let (items, has_namespace) = (event.items(), event.namespace.is_some());
                let selected = versions.iter().filter(|it| {
                    timeline.is_within(it.shown, event.since, Some(event.until))
                        && it.item.key.source == items[0].key.source
                        && (has_namespace || items.len() > 1 || it.item.key == items[0].key)
                        && event.namespace.is_none_or(|of| timeline.is_in_namespace(it.item, of))
                });
                // Of each item, the last deletion counts.
                let id = |it: &LostVersion<'_>| (PATHS[index_of(it.item)], it.shown);
                // It also excludes the namespaces whose deletions it overlaps.
                let is_excluded = |item: &Item| {
                    let others = events
                        .iter()
                        .filter(|it| it.since <= event.until && event.since <= it.until);
                    let mut namespaces =
                        others.filter_map(|it| it.namespace).filter(|_| !has_namespace);
                    namespaces.any(|of| timeline.is_in_namespace(item, of))
                };
                let own = BTreeMap::from_iter(
                    event.versions.iter().filter(|it| !is_excluded(it.item)).map(id),
                );
                assert_eq!(
                    selected.filter(|it| !is_excluded(it.item)).map(id).collect::<BTreeMap<_, _>>(),
                    own
                );
            }
            let window = |it: &Event<'_>| Some((index_of(it.namespace?), it.since, it.until));
            Vec::from_iter(events.iter().filter_map(window))
        });
        assert_eq!(windows[0], windows[1]);
    });
}

#[test]
fn answer_for_a_namespace_ignores_the_others() {
    for_seeds(200, |seed| {
        let [one, other] = [seed, seed + 1].map(|other| {
            let timeline = History::new(seed, other, true).timeline(everything());
            let all = ItemHistories::new(&timeline);
            let mut states = Vec::new();
            for runs in all.runs.values().filter(|it| is_in_first_namespace(it[0].item)) {
                states.extend((0..timeline.backups.len()).map(|at| timeline.state(runs, at)));
            }
            let versions = deletions(&all, &is_in_first_namespace);
            let before = all.before_deletion(&versions, 1, &|item, _| is_in_first_namespace(item));
            let answer = (states, all.events(&versions), before.map(|it| it.place));
            format!("{answer:?}")
        });
        assert_eq!(one, other);
    });
}

#[test]
fn routine_churn_is_no_teardown() {
    // Each backup replaces six objects, and a lock comes and goes.
    let is_teardown = |kind: &str| {
        let mut timeline = Timeline::new(everything(), &RULES);
        for number in (1..=12).rev() {
            let mut paths = Vec::from_iter((0..6).map(|it| format!("{kind}/a/{number}-{it}")));
            paths.extend((number % 2 == 1).then(|| "core/Secret/a/lock".to_owned()));
            let items = paths.iter().map(|it| item("kubernetes", it, ItemKind::Object, 1));
            let statuses = [None, Some(Completeness::Complete), None];
            let truth = Truth { statuses, ..Truth::default() };
            let empty = truth.manifest(number, BundleId::ZERO, 0);
            timeline.add_older(BackupItems { items: LayeredItems::full(items.collect()), ..empty });
        }
        let all = ItemHistories::new(&timeline);
        all.events(&deletions(&all, &|_| true)).iter().any(|it| it.is_teardown(&timeline))
    };
    assert_eq!(["batch/Job", "core/ConfigMap"].map(is_teardown), [false, true]);
}

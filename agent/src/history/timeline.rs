//! When items changed, from what the points of a cluster hold of them. Points may be missing anywhere. Pure.

use std::collections::{BTreeMap, HashMap};

use bundle::{Item, ItemKey, Proof, ProofState};
use proto_types::{BundleId, LogTime};

use super::pair::have_same_keys;
use super::{Change, Items, Pair, Seen, Wanted, beside};
use crate::point_store::PointInfo;

/// A point, without its items.
#[derive(Debug, Clone)]
pub struct Point {
    /// What the store says of it.
    pub info: PointInfo,
    /// What its manifest says was proved.
    pub proofs: Vec<Proof>,
    predecessor: Option<BundleId>,
}

impl Point {
    /// Whether it has a manifest of its own, which names this one as the one before.
    fn comes_after(&self, manifest: BundleId) -> bool {
        !self.info.is_unchanged() && self.predecessor == Some(manifest)
    }

    /// What was proved of a source.
    #[must_use]
    pub fn proof(&self, source: &str) -> Option<&ProofState> {
        self.proofs.iter().find(|proof| proof.source == source).map(|proof| &proof.state)
    }
}

/// From one point that was read to the next.
#[derive(Debug, Clone)]
pub struct Step {
    /// The newer point, by its place; the older one has the place after it.
    pub newer: usize,
    /// What differs, in the order of keys.
    pub pairs: Vec<Pair>,
    /// What the older and the newer point have beside, by which that is put in lines.
    pub beside: [Vec<Item>; 2],
}

/// Points in a row in which an item was the same, or was not there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stretch<'t> {
    /// What was new in the first of them.
    pub change: Change,
    /// The first point, by its place among those that were read.
    pub first: usize,
    /// The last one.
    pub last: usize,
    /// The item in them; as it was before, where they lack it.
    pub item: &'t Item,
    /// The places of its step and of its pair in that; none in the oldest point.
    pub pair: Option<(usize, usize)>,
}

/// The changes of a cluster. It grows with them and with the points, and keeps one list of items.
pub struct Timeline {
    /// Every point that was read, newest first.
    pub points: Vec<Point>,
    /// Those in which something that is looked for differs, newest first.
    pub steps: Vec<Step>,
    oldest: Items,
    wanted: Wanted,
}

impl Timeline {
    /// Of no point yet.
    #[must_use]
    pub fn new(wanted: Wanted) -> Self {
        Self { points: Vec::new(), steps: Vec::new(), oldest: Items::default(), wanted }
    }

    /// Adds a point that is older than all so far.
    pub fn add_older(&mut self, Seen { info, items, proofs, predecessor, .. }: Seen) {
        if let Some(newer) = self.points.last() {
            let has_same_keys = have_same_keys(&info, &newer.info);
            let candidates = items.candidates(&self.oldest);
            let pairs: Vec<Pair> = candidates
                .filter_map(|both| Pair::of(both, has_same_keys, &*self.wanted))
                .collect();
            if !pairs.is_empty() {
                let beside = [&items, &self.oldest].map(|of| beside(&pairs, |key| of.get(key)));
                self.steps.push(Step { newer: self.points.len() - 1, pairs, beside });
            }
        }
        self.points.push(Point { info, proofs, predecessor });
        self.oldest = items;
    }

    /// Whether a point that is not here may be the first that had what this one has: points before it are gone or
    /// unread, and not only such as were equal to the one before them.
    #[must_use]
    pub fn follows_gap(&self, place: usize) -> bool {
        let point = &self.points[place];
        let number = point.info.sequence.get();
        match self.points.get(place + 1).map(|older| &older.info) {
            Some(older) => {
                number.checked_sub(1) != Some(older.sequence.get())
                    && point.info.manifest != older.manifest
                    && !point.comes_after(older.manifest)
            }
            None => number != 1 && !point.comes_after(BundleId::ZERO),
        }
    }

    /// When what is new in a point was first saved: after one moment, where there is a gap, and at the latest at another.
    #[must_use]
    pub fn time_of(&self, place: usize) -> (Option<LogTime>, LogTime) {
        let older = self.points.get(place + 1).filter(|_| self.follows_gap(place));
        (older.map(|older| older.info.committed_ms), self.points[place].info.committed_ms)
    }

    /// Whether that may have been from `since` to `until`.
    #[must_use]
    pub fn is_within(&self, place: usize, since: LogTime, until: Option<LogTime>) -> bool {
        let (after, at) = self.time_of(place);
        let is_early = |until| at <= until || after.is_some_and(|after| after < until);
        at >= since && until.is_none_or(is_early)
    }

    /// Forgets the steps of other times. Its stretches are of no use then.
    pub fn keep_within(&mut self, since: LogTime, until: Option<LogTime>) {
        let mut steps = std::mem::take(&mut self.steps);
        steps.retain(|step| self.is_within(step.newer, since, until));
        self.steps = steps;
    }

    /// The stretches of every item that any point has, newest first.
    #[must_use]
    pub fn stretches(&self) -> BTreeMap<&ItemKey, Vec<Stretch<'_>>> {
        let of_steps = self.steps.iter().enumerate().flat_map(|(number, step)| {
            let pairs = step.pairs.iter().enumerate();
            pairs.map(move |(at, pair)| (pair.change, step.newer, &pair.item, Some((number, at))))
        });
        let there = self.oldest.iter().filter(|item| (self.wanted)(item));
        let there = there.map(|item| (Change::Added, self.points.len() - 1, item, None));
        let mut all: BTreeMap<&ItemKey, Vec<Stretch<'_>>> = BTreeMap::new();
        for (change, first, item, pair) in of_steps.chain(there) {
            let stretches = all.entry(&item.key).or_default();
            let last = stretches.last().map_or(0, |newer| newer.first + 1);
            stretches.push(Stretch { change, first, last, item, pair });
        }
        all
    }

    /// What says by which point each stretch comes back.
    #[must_use]
    pub fn ways_back(&self) -> WaysBack<'_> {
        let mut places: HashMap<&str, [Vec<usize>; 2]> = HashMap::new();
        for (place, point) in self.points.iter().enumerate() {
            for proof in &point.proofs {
                let [proved, unproved] = places.entry(&proof.source).or_default();
                match proof.state {
                    ProofState::Proved => proved.push(place),
                    ProofState::Unproved(_) => unproved.push(place),
                    ProofState::Failed(_) => {}
                }
            }
        }
        WaysBack { points: &self.points, places }
    }
}

/// By which point of a stretch its item comes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WayBack<'t> {
    /// The newest in which its source is proved.
    Proved(usize),
    /// There is none: the newest in which it has not failed, and what is not proved.
    Unproved(usize, &'t str),
    /// It has failed in all of them; why in the newest.
    Failed(&'t str),
}

/// Of each source the places of the points in which it is proved, and of those in which it is unproved.
pub struct WaysBack<'t> {
    points: &'t [Point],
    places: HashMap<&'t str, [Vec<usize>; 2]>,
}

impl<'t> WaysBack<'t> {
    /// Of one stretch.
    #[must_use]
    pub fn of(&self, stretch: &Stretch<'_>) -> WayBack<'t> {
        let source = stretch.item.key.source.as_str();
        let newest = |places: &Vec<usize>| {
            let found = places.get(places.partition_point(|place| *place < stretch.last));
            found.copied().filter(|place| *place <= stretch.first)
        };
        let best = self.places.get(source).and_then(|places| places.iter().find_map(newest));
        let place = best.unwrap_or(stretch.last);
        match self.points[place].proof(source) {
            Some(ProofState::Proved) | None => WayBack::Proved(place),
            Some(ProofState::Unproved(why)) => WayBack::Unproved(place, why),
            Some(ProofState::Failed(why)) => WayBack::Failed(why),
        }
    }
}

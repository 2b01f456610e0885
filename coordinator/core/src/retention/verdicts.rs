//! What becomes of each point of a cluster: the rules, and all else in the state that keeps a point.

use std::collections::BTreeMap;

use proto_types::{BundleId, LogTime, Sequence};

use super::calendar::Zone;
use super::keep::Keep;
use super::policy::Plan;
use super::removal::Run;
use super::rules::{Candidate, Reason, stay};
use crate::rows::{Cluster, PointRow};
use crate::state::State;

/// The points of one cluster, with why each stays. One without a reason goes.
#[derive(Debug)]
pub struct Verdicts<'a> {
    state: &'a State,
    pub(super) plan: Plan<'a>,
    /// Oldest first.
    pub(super) points: Vec<&'a PointRow>,
    /// For each of them.
    pub(super) reasons: Vec<Vec<Reason<'a>>>,
}

impl State {
    /// What stays of a cluster as the fleet is now.
    #[must_use]
    pub fn verdicts<'a>(&'a self, cluster: &'a Cluster, now: LogTime) -> Verdicts<'a> {
        let plan = Plan::of(self.policies(), &cluster.labels);
        let mut verdicts = self.verdicts_by(cluster, plan, now);
        // What keeps more counts at once, also as a part of a change that has to wait.
        for awaited in self.plans(cluster, now).filter(|awaited| plan.keeps_less_than(awaited)) {
            let other = self.verdicts_by(cluster, awaited, now);
            verdicts.keep_also(Reason::Awaited, |at| !other.reasons[at].is_empty());
        }
        if self.time_is_frozen() {
            verdicts.keep_also(Reason::Frozen, |_| true);
        }
        // Somebody may have restored an old snapshot for a point whose hold is long over.
        if self.restored_at().is_some() {
            verdicts.keep_also(Reason::Restored, |_| true);
        }
        verdicts
    }

    /// What would stay of it by this plan, while time flows.
    #[must_use]
    pub fn verdicts_by<'a>(
        &'a self,
        cluster: &Cluster,
        plan: Plan<'a>,
        now: LogTime,
    ) -> Verdicts<'a> {
        let points: Vec<&PointRow> = self.points(&cluster.id).collect();
        let reasons = vec![Vec::new(); points.len()];
        let mut verdicts = Verdicts { state: self, plan, points, reasons };
        match plan {
            Plan::Everything => verdicts.keep_also(Reason::NoPolicy, |_| true),
            Plan::Rules(keep, zone) => verdicts.follow(keep, zone),
        }
        let holds =
            self.holds_of(&cluster.id).filter_map(|(sequence, hold)| match hold.until > now {
                true => Some((sequence, Reason::Held(hold.until))),
                false => {
                    hold.outlasts(self.last_heard(cluster)).then_some((sequence, Reason::Unrenewed))
                }
            });
        let reads = self.reads.values().filter(|lease| lease.cluster == cluster.id);
        let reads = reads.map(|lease| (lease.sequence, Reason::Read(lease.purpose)));
        // An upload builds on the newest point, or is ended.
        for (sequence, reason) in holds.chain(reads) {
            if let Ok(at) = verdicts.points.binary_search_by_key(&sequence, |point| point.sequence)
                && !verdicts.reasons[at].contains(&reason)
            {
                verdicts.reasons[at].push(reason);
            }
        }
        for (sequence, key, _) in self.finding_holds(&cluster.id) {
            verdicts.keep_last_good(sequence, Reason::Finding(&key.kind));
        }
        if let Some(largest) = self.last_before_shrinking(cluster) {
            verdicts.keep_last_good(largest.sequence, Reason::BeforeShrinking);
        }
        verdicts
    }
}

impl<'a> Verdicts<'a> {
    /// Keeps a backup from before a loss. If it is damaged or already pruned, the newest intact backup
    /// before it is kept too.
    fn keep_last_good(&mut self, sequence: Sequence, reason: Reason<'a>) {
        let end = self.points.partition_point(|point| point.sequence <= sequence);
        let exact = end.checked_sub(1).filter(|at| self.points[*at].sequence == sequence);
        let intact = self.points[..end].iter().rposition(|p| self.state.absent_of(p) == 0);
        for at in exact.into_iter().chain(intact) {
            if !self.reasons[at].contains(&reason) {
                self.reasons[at].push(reason);
            }
        }
    }

    fn follow(&mut self, keep: Keep, zone: &Zone) {
        let all: Vec<_> = self.points.iter().map(|point| Candidate::from(*point)).collect();
        stay(&all, keep, zone, &mut |at, reason| self.reasons[at].push(reason));
        // A point that cannot be restored pushes out none that can. It stays, too: bundles come back.
        if self.lacking(self.staying()).contains(&true) {
            let lacking = self.lacking(self.points.iter().copied());
            let places: Vec<usize> = (0..all.len()).filter(|at| !lacking[*at]).collect();
            let whole: Vec<_> = places.iter().map(|at| all[*at]).collect();
            let mut wanted = vec![false; all.len()];
            stay(&whole, keep, zone, &mut |at, _| wanted[places[at]] = true);
            self.keep_also(Reason::StandsIn, |at| wanted[at]);
            // Nobody knows of which the bundles come back.
            self.keep_also(Reason::NoneWhole, |_| whole.is_empty());
        }
    }

    /// Of each of these points, whether it needs a bundle that is nowhere.
    pub(super) fn lacking(&self, points: impl Iterator<Item = &'a PointRow>) -> Vec<bool> {
        // Neighbours need nearly the same, and to look a bundle up costs far more than to compare it.
        let (mut before, mut now): (Vec<(&BundleId, bool)>, _) = (Vec::new(), Vec::new());
        let lacks = |point: &'a PointRow| {
            let mut known = before.iter().peekable();
            now.clear();
            now.extend(point.needs.iter().map(|id| {
                while known.next_if(|(other, _)| *other < id).is_some() {}
                let look = || (id, self.state.bundle(id).is_none_or(|row| row.is_nowhere()));
                known.next_if(|(other, _)| *other == id).copied().unwrap_or_else(look)
            }));
            std::mem::swap(&mut before, &mut now);
            before.iter().any(|(_, is_nowhere)| *is_nowhere)
        };
        points.map(lacks).collect()
    }

    /// Gives the reason to those that have none.
    fn keep_also(&mut self, reason: Reason<'a>, is_wanted: impl Fn(usize) -> bool) {
        for (at, reasons) in self.reasons.iter_mut().enumerate() {
            if reasons.is_empty() && is_wanted(at) {
                reasons.push(reason);
            }
        }
    }

    /// All points, oldest first, with why they stay.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = (&'a PointRow, &[Reason<'a>])> {
        self.points.iter().copied().zip(self.reasons.iter().map(Vec::as_slice))
    }

    fn staying(&self) -> impl Iterator<Item = &'a PointRow> {
        self.all().filter(|(_, reasons)| !reasons.is_empty()).map(|(point, _)| point)
    }

    /// The points that go, oldest first.
    pub fn going(&self) -> impl Iterator<Item = &'a PointRow> {
        self.all().filter(|(_, reasons)| reasons.is_empty()).map(|(point, _)| point)
    }

    /// The same by their numbers.
    #[must_use]
    pub fn runs(&self) -> Vec<Run> {
        Run::join(self.going().map(|point| point.sequence))
    }

    /// The bundles that only points need which go: how many, and their bytes.
    #[must_use]
    pub fn freed(&self) -> (u64, u64) {
        let rows = needed_by(self.going())
            .into_iter()
            .filter_map(|(id, points)| self.state.bundle(&id).filter(|row| row.points <= points));
        rows.fold((0, 0), |(count, bytes), row| (count + 1, bytes + row.facts.bytes))
    }
}

/// How many of these points need each bundle.
pub(super) fn needed_by<'a>(points: impl Iterator<Item = &'a PointRow>) -> BTreeMap<BundleId, u64> {
    let mut needed = BTreeMap::new();
    for bundle in points.flat_map(|point| &point.needs) {
        *needed.entry(*bundle).or_default() += 1;
    }
    needed
}

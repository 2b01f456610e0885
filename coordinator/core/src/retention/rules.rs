//! The rules: which of a cluster's points a plan wants, and why. A function of the points' times and
//! proofs alone. What time it is now plays no part, so a cluster that is off loses nothing.

use std::collections::BTreeSet;

use proto_types::LogTime;

use super::calendar::Zone;
use super::keep::{Keep, Rule};
use crate::rows::{PointRow, Proof, ProofState, ReadPurpose};

/// What the rules know of a point.
#[derive(Debug, Clone, Copy)]
pub struct Candidate<'a> {
    /// Log time of its commit.
    pub committed: LogTime,
    /// Of its sources.
    pub proofs: &'a [Proof],
}

impl<'a> From<&'a PointRow> for Candidate<'a> {
    fn from(point: &'a PointRow) -> Self {
        Self { committed: point.committed, proofs: &point.proofs }
    }
}

/// Why a point stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason<'a> {
    /// No point is newer.
    Newest,
    /// No newer one has this source proved.
    LastProved(&'a str),
    /// No newer one has all its sources proved, though each is in some.
    LastWhole,
    /// This rule wants it.
    Rule(Rule),
    /// It is the oldest, and this rule has places left.
    Oldest(Rule),
    /// It is held until then.
    Held(LogTime),
    /// Its agent held it, and has been silent since.
    Unrenewed,
    /// An open finding of this kind holds it.
    Finding(&'a str),
    /// It is the largest recent backup of a cluster that has shrunk.
    BeforeShrinking,
    /// Somebody reads it.
    Read(ReadPurpose),
    /// The rules would want it in the place of a point that lacks bundles.
    StandsIn,
    /// Every point of its cluster lacks bundles.
    NoneWhole,
    /// A change that waits, or did until lately, would keep it.
    Awaited,
    /// No policy names its cluster.
    NoPolicy,
    /// Time is frozen.
    Frozen,
    /// The fleet was restored, and nobody has said yet that all is well.
    Restored,
}

/// How good a point is: as the worst of its sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Grade {
    Failed,
    Unproved,
    Proved,
}

impl Grade {
    pub(super) fn of(proofs: &[Proof]) -> Self {
        let grades = proofs.iter().map(|proof| match proof.state {
            ProofState::Proved => Self::Proved,
            ProofState::Unproved { .. } => Self::Unproved,
            ProofState::Failed { .. } => Self::Failed,
        });
        grades.min().unwrap_or(Self::Unproved)
    }
}

/// Tells `note` every reason why one of these points stays, with its place among them. They are of one
/// cluster, oldest first.
pub fn stay<'a>(
    points: &[Candidate<'a>],
    keep: Keep,
    zone: &Zone,
    note: &mut dyn FnMut(usize, Reason<'a>),
) {
    let Some(newest) = points.last() else { return };
    let newest_first = || points.iter().enumerate().rev();
    note(points.len() - 1, Reason::Newest);
    let mut sources = BTreeSet::new();
    for (at, point) in newest_first() {
        for proof in point.proofs.iter().filter(|proof| proof.state == ProofState::Proved) {
            if sources.insert(&proof.source) {
                note(at, Reason::LastProved(&proof.source));
            }
        }
    }
    // Newer ones may each have another source proved; only this one is whole.
    let whole = newest_first().find(|(_, point)| Grade::of(point.proofs) == Grade::Proved);
    let is_passed = |(at, point): &(usize, &Candidate<'_>)| {
        let is_proved = |proof: &Proof| proof.state == ProofState::Proved;
        let later =
            || points[at + 1..].iter().flat_map(|point| point.proofs).filter(|p| is_proved(p));
        point.proofs.iter().all(|proof| later().any(|other| other.source == proof.source))
    };
    if let Some((at, _)) = whole.filter(is_passed) {
        note(at, Reason::LastWhole);
    }
    for ((at, _), _) in newest_first().zip(0..keep.get(Rule::Last)) {
        note(at, Reason::Rule(Rule::Last));
    }
    let within_ms = keep.get(Rule::Within).saturating_mul(1000);
    let is_within = |(_, point): &(usize, &Candidate<'_>)| {
        within_ms > 0 && newest.committed.millis_since(point.committed) <= within_ms
    };
    for (at, _) in newest_first().take_while(is_within) {
        note(at, Reason::Rule(Rule::Within));
    }
    let grade = |at: &usize| Grade::of(points[*at].proofs);
    let mut with_places = None;
    for rule in Rule::CALENDAR {
        let (mut places, mut end) = (keep.get(rule), points.len());
        while places > 0 && end > 0 {
            let period = |point: &Candidate<'_>| zone.period(rule, point.committed);
            let this = period(&points[end - 1]);
            let begin = points[..end].iter().rposition(|p| period(p) != this).map_or(0, |n| n + 1);
            // Of several that are as good, this is the last.
            note((begin..end).max_by_key(grade).unwrap_or(begin), Reason::Rule(rule));
            (places, end) = (places - 1, begin);
        }
        with_places = (places > 0).then_some(rule).or(with_places);
    }
    if let Some(rule) = with_places {
        note((0..points.len()).rev().max_by_key(grade).unwrap_or(0), Reason::Oldest(rule));
    }
}

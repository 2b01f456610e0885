//! Policies are promises, and promises add up: a cluster keeps the most that any policy which names it
//! says. One that none names keeps everything.

use std::collections::{BTreeMap, BTreeSet};

use super::calendar::Zone;
use super::changes::Labels;
use super::keep::{Keep, Rule};
use crate::findings::is_word;
use crate::limits::{POLICIES_MAX, POLICY_TEXT_BYTES_MAX, SELECTOR_BYTES_MAX};

/// All policies of a fleet: what one file says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policies {
    /// Name of the file, for people.
    pub file: String,
    /// Where periods are cut.
    pub zone: Zone,
    /// Their order means nothing.
    pub list: Vec<Policy>,
}

/// What is promised to some clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// Unique among them.
    pub name: String,
    /// To which.
    pub clusters: Selector,
    /// What.
    pub keep: Keep,
    /// The line of the file in which each rule stands, in the order of [`Rule::ALL`].
    pub lines: [u32; Rule::ALL.len()],
}

/// Clusters by their labels: those for which every term holds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selector(pub BTreeMap<String, Term>);

/// What a selector says of one label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Term {
    /// The label has one of these values.
    pub values: BTreeSet<String>,
    /// The other way round: it has none of them, or is not there.
    pub is_negated: bool,
}

/// What is kept of one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plan<'a> {
    /// No policy names it.
    Everything,
    /// What these rules want, in this zone.
    Rules(Keep, &'a Zone),
}

impl Selector {
    /// Whether it names a cluster with these labels.
    #[must_use]
    pub fn names(&self, labels: &Labels) -> bool {
        self.0.iter().all(|(key, term)| {
            labels.get(key).is_some_and(|value| term.values.contains(value)) != term.is_negated
        })
    }

    /// What it takes of a log entry, at most.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let values = |term: &Term| term.values.iter().map(|value| value.len() + 3).sum::<usize>();
        self.0.iter().map(|(key, term)| key.len() + 8 + values(term)).sum()
    }
}

impl Policies {
    /// Those that name a cluster with these labels.
    pub fn naming<'a>(&'a self, labels: &'a Labels) -> impl Iterator<Item = &'a Policy> {
        self.list.iter().filter(|policy| policy.clusters.names(labels))
    }

    /// Whether both promise the same, wherever it stands in their files.
    #[must_use]
    pub fn say_the_same(&self, other: &Self) -> bool {
        let has = |policy: &Policy| {
            let same = |that: &Policy| {
                (&that.name, &that.clusters, that.keep)
                    == (&policy.name, &policy.clusters, policy.keep)
            };
            other.list.iter().any(same)
        };
        self.zone == other.zone && self.list.len() == other.list.len() && self.list.iter().all(has)
    }

    /// Whether they are within all bounds.
    #[must_use]
    pub fn are_valid(&self) -> bool {
        let names: BTreeSet<&str> = self.list.iter().map(|policy| &*policy.name).collect();
        let is_valid = |policy: &Policy| {
            is_word(&policy.name, POLICY_TEXT_BYTES_MAX)
                && policy.keep.goes_by_time()
                && policy.keep.rules().all(|(rule, number)| number <= rule.most())
        };
        self.file.len() <= POLICY_TEXT_BYTES_MAX
            && self.list.len() <= POLICIES_MAX
            && names.len() == self.list.len()
            && self.list.iter().all(is_valid)
            && self.list.iter().map(|p| p.clusters.bytes()).sum::<usize>() <= SELECTOR_BYTES_MAX
    }
}

impl<'a> Plan<'a> {
    /// What a cluster with these labels is promised.
    #[must_use]
    pub fn of(policies: Option<&'a Policies>, labels: &Labels) -> Self {
        let sum = |policies: &'a Policies| {
            let keep = policies.naming(labels).map(|policy| policy.keep).reduce(Keep::plus)?;
            Some(Self::Rules(keep, &policies.zone))
        };
        policies.and_then(sum).unwrap_or(Self::Everything)
    }

    /// Whether a point that the other one keeps could go by this one, now or ever.
    #[must_use]
    pub fn keeps_less_than(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Everything, _) => false,
            (Self::Rules(..), Self::Everything) => true,
            (Self::Rules(keep, zone), Self::Rules(before, zone_before)) => {
                let counts_periods = Rule::CALENDAR.into_iter().any(|rule| before.get(rule) > 0);
                keep.plus(*before) != *keep
                    || (counts_periods && zone.offsets() != zone_before.offsets())
            }
        }
    }
}

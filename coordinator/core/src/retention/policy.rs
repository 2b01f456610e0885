//! Retention policies and their label selectors.
//!
//! Policies are additive: for each rule, a cluster gets the largest value among the policies that
//! select it. A cluster that no policy selects keeps all backups.

use std::collections::{BTreeMap, BTreeSet};

use super::calendar::Zone;
use super::changes::Labels;
use super::keep::{Keep, Rule};
use crate::findings::is_word;
use crate::limits::{POLICIES_MAX, POLICY_TEXT_BYTES_MAX, SELECTOR_BYTES_MAX};

/// All retention policies of a fleet, as defined by one policy file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policies {
    /// The file name, for display.
    pub file: String,
    /// The time zone that defines the calendar periods.
    pub zone: Zone,
    /// The policies. Their order is not significant.
    pub list: Vec<Policy>,
}

/// Retention rules for a set of clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The policy's unique name.
    pub name: String,
    /// Selects the clusters to which the policy applies.
    pub clusters: Selector,
    /// The retention rules.
    pub keep: Keep,
    /// The file line of each rule, in the order of [`Rule::ALL`].
    pub lines: [u32; Rule::ALL.len()],
}

/// A label selector. It matches the clusters that satisfy every term.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selector(pub BTreeMap<String, Term>);

/// A selector's requirement for one label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Term {
    /// The label must have one of these values.
    pub values: BTreeSet<String>,
    /// Inverts the requirement: the label must be absent or have none of the values.
    pub is_negated: bool,
}

/// The effective retention of one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plan<'a> {
    /// No policy selects the cluster, so all backups are kept.
    Everything,
    /// The combined rules, with their time zone.
    Rules(Keep, &'a Zone),
}

impl Selector {
    /// Returns whether the selector matches `labels`.
    pub fn names(&self, labels: &Labels) -> bool {
        self.0.iter().all(|(key, term)| {
            labels.get(key).is_some_and(|value| term.values.contains(value)) != term.is_negated
        })
    }

    /// Returns an upper bound on the selector's encoded size.
    pub fn bytes(&self) -> usize {
        let values = |term: &Term| term.values.iter().map(|value| value.len() + 3).sum::<usize>();
        self.0.iter().map(|(key, term)| key.len() + 8 + values(term)).sum()
    }
}

impl Policies {
    /// Returns the policies that select a cluster with these labels.
    pub fn naming<'a>(&'a self, labels: &'a Labels) -> impl Iterator<Item = &'a Policy> {
        self.list.iter().filter(|policy| policy.clusters.names(labels))
    }

    /// Returns whether both sets define the same policies, ignoring order, file name and line
    /// numbers.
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

    /// Returns whether the policies are valid and within all limits.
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
    /// Computes the effective retention of a cluster with these labels.
    pub fn of(policies: Option<&'a Policies>, labels: &Labels) -> Self {
        let sum = |policies: &'a Policies| {
            let keep = policies.naming(labels).map(|policy| policy.keep).reduce(Keep::plus)?;
            Some(Self::Rules(keep, &policies.zone))
        };
        policies.and_then(sum).unwrap_or(Self::Everything)
    }

    /// Returns whether this plan could ever prune a backup that `other` keeps.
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

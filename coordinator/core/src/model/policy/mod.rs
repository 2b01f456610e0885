//! Policies and their label selectors.
//!
//! Policies are additive: for each rule, a cluster gets the largest value among the policies that
//! select it. A cluster that no policy selects keeps all backups.

mod calendar;
mod keep;
mod protection;

use std::collections::{BTreeMap, BTreeSet};

use super::findings::is_word;
use crate::limits::{POLICIES_MAX, POLICY_TEXT_BYTES_MAX, SELECTOR_BYTES_MAX};

pub(crate) use calendar::CalendarPeriod;
pub use calendar::PolicyTimeZone;
pub use keep::{RetentionRule, RetentionRuleSet};
pub use protection::{CronSchedule, DRILL_INTERVALS, ProtectionSettings};

/// A cluster's labels, by key.
pub type Labels = BTreeMap<String, String>;

/// All retention policies of a fleet, as defined by one policy file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionPolicies {
    /// The file name, for display.
    pub file: String,
    /// The time zone that defines the calendar periods.
    pub zone: PolicyTimeZone,
    /// The policies. Their order is not significant.
    pub list: Vec<RetentionPolicyDefinition>,
}

/// Retention rules for a set of clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionPolicyDefinition {
    /// The policy's unique name.
    pub name: String,
    /// Selects the clusters to which the policy applies.
    pub clusters: PolicySelector,
    /// The retention rules. If there are none, the policy does not affect retention.
    pub keep: RetentionRuleSet,
    /// The file line of each rule, in the order of [`RetentionRule::ALL`].
    pub lines: [u32; RetentionRule::ALL.len()],
    pub protection: ProtectionSettings,
}

impl RetentionPolicyDefinition {
    /// Returns an upper bound on the encoded size of the parts that vary most.
    pub fn bytes(&self) -> usize {
        let protection = &self.protection;
        self.clusters.bytes()
            + if protection.is_empty() { 0 } else { protection.schedule.len() + 32 }
    }
}

/// A label selector. It matches the clusters that satisfy every term.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PolicySelector(pub BTreeMap<String, PolicySelectorTerm>);

/// A selector's requirement for one label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicySelectorTerm {
    /// The label must have one of these values, or any value if there are none.
    pub values: BTreeSet<String>,
    /// Inverts the requirement: the label must be absent or have none of the values.
    pub is_negated: bool,
}

/// The effective retention of one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetentionPlan<'a> {
    /// No policy selects the cluster, so all backups are kept.
    Everything,
    /// The combined rules, with their time zone.
    Rules(RetentionRuleSet, &'a PolicyTimeZone),
}

impl PolicySelectorTerm {
    /// Returns whether a label's value, or its absence, meets the requirement.
    pub fn matches(&self, value: Option<&String>) -> bool {
        value.is_some_and(|value| self.values.is_empty() || self.values.contains(value))
            != self.is_negated
    }
}

impl PolicySelector {
    /// Returns whether the selector matches `labels`.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|(key, term)| term.matches(labels.get(key)))
    }

    /// Returns an upper bound on the selector's encoded size.
    pub fn bytes(&self) -> usize {
        let values = |term: &PolicySelectorTerm| {
            term.values.iter().map(|value| value.len() + 3).sum::<usize>()
        };
        self.0.iter().map(|(key, term)| key.len() + 8 + values(term)).sum()
    }
}

impl RetentionPolicies {
    /// Returns the policies that select a cluster with these labels.
    pub fn matching<'a>(
        &'a self,
        labels: &'a Labels,
    ) -> impl Iterator<Item = &'a RetentionPolicyDefinition> {
        self.list.iter().filter(|policy| policy.clusters.matches(labels))
    }

    /// Returns whether both sets define the same policies, ignoring order, file name and line
    /// numbers.
    pub fn is_equivalent_to(&self, other: &Self) -> bool {
        let has = |policy: &RetentionPolicyDefinition| {
            let same = |that: &RetentionPolicyDefinition| {
                (&that.name, &that.clusters, that.keep)
                    == (&policy.name, &policy.clusters, policy.keep)
                    && that.protection.has_same_values(&policy.protection)
            };
            other.list.iter().any(same)
        };
        self.zone == other.zone && self.list.len() == other.list.len() && self.list.iter().all(has)
    }

    /// Returns whether the policies are valid and within all limits.
    pub fn are_valid(&self) -> bool {
        let names: BTreeSet<&str> = self.list.iter().map(|policy| &*policy.name).collect();
        let is_valid = |policy: &RetentionPolicyDefinition| {
            is_word(&policy.name, POLICY_TEXT_BYTES_MAX)
                && policy.protection.is_valid()
                && match policy.keep.rules().next() {
                    Some(_) => policy.keep.has_time_based_rule(),
                    None => !policy.protection.is_empty(),
                }
                && policy.keep.rules().all(|(rule, number)| number <= rule.max_value())
        };
        self.file.len() <= POLICY_TEXT_BYTES_MAX
            && self.list.len() <= POLICIES_MAX
            && names.len() == self.list.len()
            && self.list.iter().all(is_valid)
            && self.list.iter().map(RetentionPolicyDefinition::bytes).sum::<usize>()
                <= SELECTOR_BYTES_MAX
    }
}

impl<'a> RetentionPlan<'a> {
    /// Computes the effective retention of a cluster with these labels.
    pub fn of(policies: Option<&'a RetentionPolicies>, labels: &Labels) -> Self {
        let sum = |policies: &'a RetentionPolicies| {
            let keep = policies
                .matching(labels)
                .map(|policy| policy.keep)
                .filter(RetentionRuleSet::has_time_based_rule)
                .reduce(RetentionRuleSet::merged_with)?;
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
                let counts_periods =
                    RetentionRule::CALENDAR.into_iter().any(|rule| before.get(rule) > 0);
                keep.merged_with(*before) != *keep
                    || (counts_periods && zone.offsets() != zone_before.offsets())
            }
        }
    }
}

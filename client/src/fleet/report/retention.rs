//! Computes a cluster's effective retention from the policies, without evaluating its backups.

use std::collections::BTreeMap;

use coordinator_policy::RetentionRule;
use proto::v1;

use crate::fleet::policies::views::RuleView;

/// Returns the largest value of each rule among the policies that match `labels`. As on the
/// coordinators, a policy without a time-based rule has no effect.
pub(super) fn effective_rules(
    policies: &[v1::Policy],
    labels: &BTreeMap<String, String>,
) -> Vec<RuleView> {
    let matches = |term: &v1::LabelTerm| {
        let value = labels.get(&term.key);
        value.is_some_and(|it| term.values.is_empty() || term.values.contains(it)) != term.negated
    };
    let policies = policies.iter().filter(|policy| {
        policy.selector.iter().all(matches)
            && policy.keep.iter().any(|rule| rule.rule != RetentionRule::Last.as_str())
    });
    let mut rules: Vec<&v1::KeepRule> = policies.flat_map(|policy| &policy.keep).collect();
    rules.sort_by_key(|&rule| {
        let position = RetentionRule::ALL.iter().position(|known| known.as_str() == rule.rule);
        (position, &rule.rule, std::cmp::Reverse(rule.number))
    });
    rules.dedup_by(|later, first| later.rule == first.rule);
    rules.into_iter().cloned().map(RuleView::from).collect()
}

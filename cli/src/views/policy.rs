//! Text and JSON output for retention policies and for the result of a policy or label change.

mod prune_preview;

use std::collections::BTreeMap;

use agent::escape::plain;
use client::datetime;
use coordinator::policy_file::{RetentionRule, RetentionRuleSet};
use jiff::tz::TimeZone;
use proto::v1;
use proto_types::{LogTime, count};
use serde::Serialize;

use crate::output::TextTable;
pub(crate) use prune_preview::{ClusterVerdictView, VerdictsView};

/// One rule of a policy.
#[derive(Debug, Clone, Serialize)]
struct RuleView {
    rule: String,
    /// The rule's count, or a duration in seconds for `within`.
    number: u64,
    policy: String,
    line: u32,
}

impl From<v1::KeepRule> for RuleView {
    fn from(rule: v1::KeepRule) -> Self {
        Self { rule: rule.rule, number: rule.number, policy: rule.policy, line: rule.line }
    }
}

impl RuleView {
    fn parsed_rule(&self) -> Option<RetentionRule> {
        RetentionRule::ALL.into_iter().find(|rule| rule.as_str() == self.rule)
    }

    /// Formats the value as it is written in a policy file.
    fn display_value(&self) -> String {
        self.parsed_rule().map_or(self.number.to_string(), |rule| rule.format_value(self.number))
    }
}

/// Formats rules as they are written in a policy file, without the braces.
fn rules_text<'a>(rules: impl Iterator<Item = &'a RuleView>) -> String {
    let all: Vec<_> =
        rules.map(|rule| format!("{}: {}", rule.rule, rule.display_value())).collect();
    if all.is_empty() { "everything".to_owned() } else { all.join(", ") }
}

pub(crate) fn labels_text(labels: &BTreeMap<String, String>) -> String {
    let all: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if all.is_empty() { "no labels".to_owned() } else { plain(&all.join(" ")).to_string() }
}

#[derive(Debug, Serialize)]
struct LabelTermView {
    key: String,
    values: Vec<String>,
    negated: bool,
}

#[derive(Debug, Serialize)]
struct PolicyView {
    name: String,
    selector: Vec<LabelTermView>,
    /// Number of clusters that the policy currently selects.
    clusters: u64,
    keep: Vec<RuleView>,
    points_most: u64,
}

/// All policies of one file.
#[derive(Debug, Serialize)]
pub(crate) struct PolicySetView {
    pub(crate) file: String,
    time_zone: String,
    policies: Vec<PolicyView>,
    unnamed_clusters: u64,
}

impl From<v1::PolicySet> for PolicySetView {
    fn from(set: v1::PolicySet) -> Self {
        let policy = |policy: v1::Policy| {
            let term = |t: v1::LabelTerm| LabelTermView {
                key: t.key,
                values: t.values,
                negated: t.negated,
            };
            let keep: Vec<RuleView> = policy.keep.into_iter().map(RuleView::from).collect();
            let known = keep.iter().filter_map(|rule| Some((rule.parsed_rule()?, rule.number)));
            let sum = known
                .fold(RetentionRuleSet::default(), |keep, (rule, number)| keep.with(rule, number));
            PolicyView {
                name: policy.name,
                selector: policy.selector.into_iter().map(term).collect(),
                clusters: policy.clusters,
                keep,
                points_most: sum.max_points(),
            }
        };
        Self {
            file: set.file,
            time_zone: set.time_zone,
            policies: set.policies.into_iter().map(policy).collect(),
            unnamed_clusters: set.unnamed_clusters,
        }
    }
}

impl PolicySetView {
    pub(crate) fn describe(&self) -> String {
        if self.policies.is_empty() {
            return "no retention policy: all backups are kept\n".to_owned();
        }
        let mut rows = TextTable::new(&["POLICY", "SELECTOR", "CLUSTERS", "KEEP", "MAX BACKUPS"]);
        for policy in &self.policies {
            let term = |term: &LabelTermView| {
                let is = if term.negated { "!=" } else { "=" };
                format!("{}{is}{}", term.key, term.values.join("|"))
            };
            let terms: Vec<_> = policy.selector.iter().map(term).collect();
            rows.push([
                policy.name.clone(),
                if terms.is_empty() { "all".to_owned() } else { terms.join(" ") },
                policy.clusters.to_string(),
                rules_text(policy.keep.iter()),
                policy.points_most.to_string(),
            ]);
        }
        let unnamed = match self.unnamed_clusters {
            0 => String::new(),
            clusters => {
                format!(
                    "; all backups are kept for {} that no policy selects",
                    count(clusters, "cluster")
                )
            }
        };
        format!("{}time zone: {}{unnamed}\n", rows.render(), self.time_zone)
    }
}

/// The result of a policy or label change.
#[derive(Debug, Serialize)]
pub(crate) struct RetentionChangeView {
    /// Whether the change took effect immediately. Otherwise it is pending.
    counts: bool,
    pub(crate) act: Option<u64>,
    /// Time at which the change takes effect, or `None` while it needs approval.
    due: Option<String>,
    #[serde(skip)]
    due_ms: u64,
    withdrawn_act: Option<u64>,
}

impl From<v1::RetentionChange> for RetentionChangeView {
    fn from(change: v1::RetentionChange) -> Self {
        let some = |number| Some(number).filter(|number| *number != 0);
        Self {
            counts: change.act == 0,
            act: some(change.act),
            due: some(change.due_ms).map(super::time),
            due_ms: change.due_ms,
            withdrawn_act: some(change.withdrawn_act),
        }
    }
}

impl RetentionChangeView {
    pub(crate) fn describe(&self, what: &str, zone: &TimeZone) -> String {
        let withdrawn =
            self.withdrawn_act.map(|act| format!("withdrawn    pending change {act}\n"));
        let withdrawn = withdrawn.unwrap_or_default();
        let Some(act) = self.act else { return format!("{withdrawn}applied      {what}\n") };
        let then = match self.due_ms {
            0 => {
                format!(
                    "needs another admin to run `strongroom pending approve {act}`, and takes effect after a delay"
                )
            }
            due => format!(
                "takes effect at {}, unless an admin runs `strongroom pending cancel {act}`",
                datetime::local(LogTime::from_millis(due), zone)
            ),
        };
        format!(
            "{withdrawn}requested    pending change {act}: {what}\nThis change keeps fewer backups, so it \
             {then}.\nAny rule that keeps more backups is already in effect.\n"
        )
    }
}

//! Text and JSON output for retention policies and for the result of a policy or label change.

mod prune_preview;

use std::collections::BTreeMap;

use backup::text::escape::plain;
use client::datetime;
use client::fleet::policies::views::{LabelTermView, PolicySetView, RetentionChangeView, RuleView};
use jiff::tz::TimeZone;
use proto_types::{LogTime, count};

use super::protection::setting_rows;
use crate::output::TextTable;

pub(crate) use prune_preview::{ClusterVerdictText, VerdictsText};

/// Formats rules as they are written in a policy file, without the braces.
fn rules_text<'a>(rules: impl Iterator<Item = &'a RuleView>) -> String {
    let all: Vec<_> =
        rules.map(|rule| format!("{}: {}", rule.rule, rule.display_value())).collect();
    if all.is_empty() { "everything".to_owned() } else { all.join(", ") }
}

/// Returns the line that tells a user with a cluster limit that the output is incomplete.
pub(crate) fn limit_line(limit: &str) -> String {
    format!(
        "Your cluster limit is {}, so this output cannot cover the other clusters.\n",
        plain(limit)
    )
}

pub(crate) fn labels_text(labels: &BTreeMap<String, String>) -> String {
    let all: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if all.is_empty() { "no labels".to_owned() } else { plain(&all.join(" ")).to_string() }
}

/// Renders [`PolicySetView`] as text.
pub(crate) trait PolicySetText {
    fn describe(&self) -> String;
}

impl PolicySetText for PolicySetView {
    fn describe(&self) -> String {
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
                if policy.keep.is_empty() {
                    "-".to_owned()
                } else {
                    rules_text(policy.keep.iter())
                },
                policy.points_most.map_or("-".to_owned(), |most| most.to_string()),
            ]);
        }
        let unnamed = match self.unnamed_clusters {
            0 => String::new(),
            clusters => {
                format!(
                    "; all backups are kept for {} without a `keep` rule",
                    count(clusters, "cluster")
                )
            }
        };
        let settings = self.policies.iter().flat_map(|policy| &policy.settings);
        let settings = setting_rows(settings, &self.file);
        let gap = if settings.is_empty() { "" } else { "\n" };
        format!("{}{gap}{settings}time zone: {}{unnamed}\n", rows.render(), self.time_zone)
    }
}

/// Renders [`RetentionChangeView`] as text.
pub(crate) trait RetentionChangeText {
    fn describe(&self, what: &str, zone: &TimeZone) -> String;
}

impl RetentionChangeText for RetentionChangeView {
    fn describe(&self, what: &str, zone: &TimeZone) -> String {
        let withdrawn = self
            .withdrawn_act
            .map(|change_id| format!("withdrawn    pending change {change_id}\n"));
        let withdrawn = withdrawn.unwrap_or_default();
        let Some(change_id) = self.act else { return format!("{withdrawn}applied      {what}\n") };
        let then = match self.due_ms {
            0 => {
                format!(
                    "needs another admin to run `strongroom pending approve {change_id}`, and takes effect after a delay"
                )
            }
            due => format!(
                "takes effect at {}, unless an admin runs `strongroom pending cancel {change_id}`",
                datetime::local(LogTime::from_millis(due), zone)
            ),
        };
        format!(
            "{withdrawn}requested    pending change {change_id}: {what}\nThis change keeps fewer backups, so it \
             {then}.\nAny rule that keeps more backups is already in effect.\n"
        )
    }
}

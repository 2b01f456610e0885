//! Text and JSON output that shows which backups each cluster keeps and which are pruned.

use client::datetime;
use client::fleet::policies::views::{
    ClusterVerdictView, EffectiveRetentionView, RuleView, VerdictsView,
};
use jiff::tz::TimeZone;
use proto_types::{BackupId, LogTime, count};

use super::{labels_text, limit_line, rules_text};
use crate::output::TextTable;
use crate::views::protection::describe_setting_changes;
use crate::views::size;

/// Maximum number of sequence number ranges in a table cell.
const RANGES_SHOWN_MAX: usize = 12;

/// Renders [`EffectiveRetentionView`] as text.
pub(crate) trait EffectiveRetentionText {
    fn text(&self) -> String;
}

impl EffectiveRetentionText for EffectiveRetentionView {
    fn text(&self) -> String {
        rules_text(self.effective_rules().map(|(rule, _)| rule))
    }
}

/// Renders [`ClusterVerdictView`] as text.
pub(crate) trait ClusterVerdictText {
    fn pruned_ranges_text(&self) -> String;
    /// Formats the rule changes, such as `daily: 14 -> 7`, or returns `None` if there are none.
    fn change_text(&self) -> Option<String>;
    fn backup_rows(&self, zone: &TimeZone) -> String;
    /// Renders the cluster's effective rules and where each is defined.
    fn describe_rule_origins(&self, file: &str, zone: &TimeZone) -> String;
}

impl ClusterVerdictText for ClusterVerdictView {
    fn pruned_ranges_text(&self) -> String {
        let run = |[first, last]: &[u64; 2]| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        };
        let mut runs: Vec<String> = self.going.iter().take(RANGES_SHOWN_MAX).map(run).collect();
        runs.extend((self.going.len() > RANGES_SHOWN_MAX).then(|| "and more".to_owned()));
        if runs.is_empty() { "-".to_owned() } else { runs.join(" ") }
    }

    fn change_text(&self) -> Option<String> {
        let (now, then) = (&self.now, self.then.as_ref()?);
        if now.rules.is_empty() != then.rules.is_empty() {
            return Some(format!("{} -> {}", now.text(), then.text()));
        }
        let shown = |promise: &EffectiveRetentionView, name: &str| {
            let rule = promise.rules.iter().find(|rule| rule.rule == name);
            rule.map_or("0".to_owned(), RuleView::display_value)
        };
        let mut names: Vec<&str> = then.effective_rules().map(|(rule, _)| &*rule.rule).collect();
        names.extend(
            now.effective_rules().map(|(rule, _)| &*rule.rule).filter(|n| shown(then, n) == "0"),
        );
        let rules = names.into_iter().map(|name| (name, shown(now, name), shown(then, name)));
        let zones = now.time_zone.clone().zip(then.time_zone.clone());
        let all = rules.chain(zones.map(|(now, then)| ("time_zone", now, then)));
        let changed = all.filter(|(_, now, then)| now != then);
        let changed: Vec<_> = changed.map(|(name, a, b)| format!("{name}: {a} -> {b}")).collect();
        (!changed.is_empty()).then(|| changed.join(", "))
    }

    fn backup_rows(&self, zone: &TimeZone) -> String {
        let mut rows = TextTable::new(&["BACKUP", "COMMITTED", "ACTION", "REASON"]);
        for backup in &self.verdicts {
            rows.push([
                BackupId::new(&self.cluster, backup.sequence).to_string(),
                datetime::local(LogTime::from_millis(backup.committed_ms), zone),
                if backup.stays { "keep" } else { "prune" }.to_owned(),
                backup.reasons.join("; "),
            ]);
        }
        if rows.is_empty() { String::new() } else { rows.render() }
    }

    fn describe_rule_origins(&self, file: &str, zone: &TimeZone) -> String {
        let head = format!("{} with {}", self.cluster, labels_text(&self.now.labels));
        let waits = |change_id| {
            format!("a label change is pending: run `strongroom pending show {change_id}`\n")
        };
        let backups = self.backup_rows(zone) + &self.labels_act.map(waits).unwrap_or_default();
        let all = count(self.points, "backup");
        let Some((name, most)) = self.now.time_zone.as_ref().zip(self.now.points_most) else {
            return format!(
                "{head}: no policy sets `keep` for this cluster, so all backups are kept ({all})\n{backups}"
            );
        };
        let mut rows = TextTable::new(&["KEEP", "POLICY", "DEFINED IN", "OVERRIDES"]);
        for (rule, others) in self.now.effective_rules() {
            let lost = |it: &RuleView| {
                format!("{} in {} (line {})", it.display_value(), it.policy, it.line)
            };
            let others: Vec<String> = others.iter().map(lost).collect();
            rows.push([
                format!("{}: {}", rule.rule, rule.display_value()),
                rule.policy.clone(),
                format!("{file} line {}", rule.line),
                if others.is_empty() { "-".to_owned() } else { others.join(", ") },
            ]);
        }
        let going = match self.points_going {
            0 => String::new(),
            _ => format!("; due to be pruned: {}", self.pruned_ranges_text()),
        };
        format!(
            "{head}, time zone {name}\n{}{all} stored; the rules keep at most {most}, plus protected backups{going}\n\
             {backups}",
            rows.render()
        )
    }
}

/// Renders [`VerdictsView`] as text.
pub(crate) trait VerdictsText {
    /// Renders the affected clusters and the totals.
    fn describe(&self, zone: &TimeZone) -> String;
}

impl VerdictsText for VerdictsView {
    fn describe(&self, zone: &TimeZone) -> String {
        let mut rows =
            TextTable::new(&["CLUSTER", "KEEP", "BACKUPS", "TO PRUNE", "NUMBERS", "FREES"]);
        let mut backups = String::new();
        let mut clusters: Vec<&ClusterVerdictView> = self.clusters.iter().collect();
        clusters.sort_by_key(|cluster| &cluster.cluster);
        for cluster in clusters {
            let change = cluster.change_text();
            // The cause is another pending change, or a change in a time zone's rules.
            let change = change.or_else(|| cluster.keeps_less.then(|| "may keep fewer".to_owned()));
            if change.is_some() || cluster.points_going > 0 {
                rows.push([
                    cluster.cluster.clone(),
                    change.unwrap_or_else(|| "unchanged".to_owned()),
                    cluster.points.to_string(),
                    cluster.points_going.to_string(),
                    cluster.pruned_ranges_text(),
                    size(cluster.bytes_freed),
                ]);
            }
            backups += &cluster.backup_rows(zone);
        }
        let mut text = self.cluster_limit.as_deref().map(limit_line).unwrap_or_default();
        let scope =
            if self.cluster_limit.is_some() { " in the clusters that you can see" } else { "" };
        text += &describe_setting_changes(self.setting_changes.as_deref().unwrap_or_default());
        text += &match rows.is_empty() {
            true => {
                let clusters = count(self.clusters.len() as u64, "cluster");
                format!("retention is unchanged for {clusters}\n")
            }
            false => rows.render(),
        };
        text += &backups;
        text += &match self.points_going {
            0 => format!("no backups would be pruned today{scope}\n"),
            going => format!(
                "{} would be pruned today{scope}, freeing {} in {}{}\n",
                count(going, "backup"),
                size(self.bytes_freed),
                count(self.bundles_freed, "bundle"),
                if backups.is_empty() {
                    "; add `--cluster NAME --backups` to see the reasons"
                } else {
                    ""
                }
            ),
        };
        if self.frozen {
            text +=
                "time is frozen: nothing is pruned until you run `strongroom fleet confirm-time`\n";
        }
        text
    }
}

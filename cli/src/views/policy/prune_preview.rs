//! Text and JSON output that shows which backups each cluster keeps and which are pruned.

use std::collections::BTreeMap;

use client::datetime;
use jiff::tz::TimeZone;
use proto::v1;
use proto_types::{LogTime, count};
use serde::Serialize;

use super::{RuleView, labels_text, rules_text};
use crate::output::TextTable;
use crate::views::{size, time};

/// Maximum number of sequence number ranges in a table cell.
const RANGES_SHOWN_MAX: usize = 12;

/// The effective retention rules of a cluster.
#[derive(Debug, Serialize)]
struct EffectiveRetentionView {
    labels: BTreeMap<String, String>,
    /// This field and the next two are `None` if no policy selects the cluster, which then keeps
    /// all backups.
    time_zone: Option<String>,
    keep: Option<BTreeMap<String, u64>>,
    points_most: Option<u64>,
    /// The rules of all policies that select the cluster. The first rule of each type takes
    /// precedence.
    rules: Vec<RuleView>,
}

impl From<v1::Promise> for EffectiveRetentionView {
    fn from(promise: v1::Promise) -> Self {
        let is_named = !promise.rules.is_empty();
        let keep = promise.rules.iter().rev().map(|rule| (rule.rule.clone(), rule.number));
        Self {
            labels: promise.labels.into_iter().collect(),
            time_zone: is_named.then_some(promise.time_zone),
            keep: is_named.then(|| keep.collect()),
            points_most: is_named.then_some(promise.points_most),
            rules: promise.rules.into_iter().map(RuleView::from).collect(),
        }
    }
}

impl EffectiveRetentionView {
    /// Returns the effective rule of each type, with the rules that it overrides.
    fn effective_rules(&self) -> impl Iterator<Item = (&RuleView, &[RuleView])> {
        self.rules.chunk_by(|a, b| a.rule == b.rule).filter_map(<[RuleView]>::split_first)
    }

    fn text(&self) -> String {
        rules_text(self.effective_rules().map(|(rule, _)| rule))
    }
}

#[derive(Debug, Serialize)]
struct PointVerdictView {
    sequence: u64,
    committed: String,
    committed_ms: u64,
    stays: bool,
    reasons: Vec<String>,
}

/// The retention result for one cluster.
#[derive(Debug, Serialize)]
pub(crate) struct ClusterVerdictView {
    cluster: String,
    now: EffectiveRetentionView,
    #[serde(skip_serializing_if = "Option::is_none")]
    then: Option<EffectiveRetentionView>,
    keeps_less: bool,
    points: u64,
    points_going: u64,
    /// Inclusive ranges of the sequence numbers to prune.
    going: Vec<[u64; 2]>,
    bundles_freed: u64,
    bytes_freed: u64,
    /// ID of the pending label change, if any.
    labels_act: Option<u64>,
    /// The result for each backup, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    verdicts: Vec<PointVerdictView>,
}

impl ClusterVerdictView {
    fn pruned_ranges_text(&self) -> String {
        let run = |[first, last]: &[u64; 2]| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        };
        let mut runs: Vec<String> = self.going.iter().take(RANGES_SHOWN_MAX).map(run).collect();
        runs.extend((self.going.len() > RANGES_SHOWN_MAX).then(|| "and more".to_owned()));
        if runs.is_empty() { "-".to_owned() } else { runs.join(" ") }
    }

    /// Formats the rule changes, such as `daily: 14 -> 7`, or returns `None` if there are none.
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

    fn point_rows(&self, zone: &TimeZone) -> String {
        let mut rows = TextTable::new(&["BACKUP", "COMMITTED", "ACTION", "REASON"]);
        for point in &self.verdicts {
            rows.push([
                format!("{}@{}", self.cluster, point.sequence),
                datetime::local(LogTime::from_millis(point.committed_ms), zone),
                if point.stays { "keep" } else { "prune" }.to_owned(),
                point.reasons.join("; "),
            ]);
        }
        if rows.is_empty() { String::new() } else { rows.render() }
    }

    /// Renders the cluster's effective rules and where each is defined.
    pub(crate) fn describe_rule_origins(&self, file: &str, zone: &TimeZone) -> String {
        let head = format!("{} with {}", self.cluster, labels_text(&self.now.labels));
        let waits =
            |act| format!("a label change is pending: run `strongroom pending show {act}`\n");
        let points = self.point_rows(zone) + &self.labels_act.map(waits).unwrap_or_default();
        let all = count(self.points, "backup");
        let Some((name, most)) = self.now.time_zone.as_ref().zip(self.now.points_most) else {
            return format!(
                "{head}: no policy selects this cluster, so all backups are kept ({all})\n{points}"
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
             {points}",
            rows.render()
        )
    }
}

/// The retention results for all requested clusters.
#[derive(Debug, Default, Serialize)]
pub(crate) struct VerdictsView {
    /// Whether the change keeps fewer backups for any of these clusters, and so must be delayed.
    pub(crate) keeps_less: bool,
    frozen: bool,
    pub(crate) points_going: u64,
    bundles_freed: u64,
    bytes_freed: u64,
    pub(crate) clusters: Vec<ClusterVerdictView>,
}

impl VerdictsView {
    /// Adds the next message of the response stream.
    pub(crate) fn add(&mut self, message: v1::JudgePointsResponse) {
        self.frozen |= message.frozen;
        if let Some(verdict) = message.cluster {
            self.keeps_less |= verdict.keeps_less;
            self.points_going += verdict.points_going;
            self.bundles_freed += verdict.bundles_freed;
            self.bytes_freed += verdict.bytes_freed;
            self.clusters.push(ClusterVerdictView {
                cluster: verdict.cluster,
                now: verdict.now.unwrap_or_default().into(),
                then: verdict.then.map(EffectiveRetentionView::from),
                keeps_less: verdict.keeps_less,
                points: verdict.points,
                points_going: verdict.points_going,
                going: verdict.going.iter().map(|run| [run.first, run.last]).collect(),
                bundles_freed: verdict.bundles_freed,
                bytes_freed: verdict.bytes_freed,
                labels_act: Some(verdict.labels_act).filter(|act| *act != 0),
                verdicts: Vec::new(),
            });
        }
        let Some(cluster) = self.clusters.last_mut() else { return };
        cluster.verdicts.extend(message.points.into_iter().map(|point| PointVerdictView {
            sequence: point.sequence,
            committed: time(point.committed_ms),
            committed_ms: point.committed_ms,
            stays: point.stays,
            reasons: point.reasons,
        }));
    }

    /// Keeps only the clusters that are `selected`, and recomputes the totals.
    pub(crate) fn retain(&mut self, selected: &[v1::Cluster]) {
        self.clusters.retain(|view| selected.iter().any(|cluster| cluster.name == view.cluster));
        self.clusters.sort_by(|one, other| one.cluster.cmp(&other.cluster));
        self.keeps_less = self.clusters.iter().any(|cluster| cluster.keeps_less);
        self.points_going = self.clusters.iter().map(|cluster| cluster.points_going).sum();
        self.bundles_freed = self.clusters.iter().map(|cluster| cluster.bundles_freed).sum();
        self.bytes_freed = self.clusters.iter().map(|cluster| cluster.bytes_freed).sum();
    }

    /// Renders the affected clusters and the totals.
    pub(crate) fn describe(&self, zone: &TimeZone) -> String {
        let mut rows =
            TextTable::new(&["CLUSTER", "KEEP", "BACKUPS", "TO PRUNE", "NUMBERS", "FREES"]);
        let mut points = String::new();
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
            points += &cluster.point_rows(zone);
        }
        let mut text = match rows.is_empty() {
            true => {
                format!("nothing changes for {}\n", count(self.clusters.len() as u64, "cluster"))
            }
            false => rows.render(),
        };
        text += &points;
        text += &match self.points_going {
            0 => "no backups would be pruned today\n".to_owned(),
            going => format!(
                "{} would be pruned today, freeing {} in {}{}\n",
                count(going, "backup"),
                size(self.bytes_freed),
                count(self.bundles_freed, "bundle"),
                if points.is_empty() {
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

//! Loads a cluster's history, and divides it into the periods of a timeline.

use std::time::Duration;

use client::datetime::{self, format_millis};
use client::fleet::findings::FindingView;
use client::fleet::status::ClusterStatusView;
use client::fleet::timeline::{ClusterTimeline, TimelineBackup, TimelineEventKind};
use client::fleet::verdict::kind;
use proto_types::{BackupId, LogTime};

use crate::activity::Activity;
use crate::background_cache::{BackgroundCache, CachedValue};
use crate::deletions::Deletions;
use crate::params::Params;
use crate::problems::deletion_title;
use crate::prose::{ProseSpan, spans};
use crate::request::PageRequest;
use crate::text;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// Number of events that are listed below a timeline.
const EVENTS_LISTED: usize = 5;

/// A time range that ends now.
pub(crate) struct TimeRange {
    /// The value of the `range` parameter.
    pub(crate) name: &'static str,
    pub(crate) label: &'static str,
    period_ms: u64,
    periods: u64,
}

/// Shortest first.
pub(crate) static RANGES: [TimeRange; 5] = [
    TimeRange { name: "15min", label: "15 minutes", period_ms: MINUTE_MS / 4, periods: 60 },
    TimeRange { name: "1h", label: "1 hour", period_ms: MINUTE_MS, periods: 60 },
    TimeRange { name: "24h", label: "24 hours", period_ms: HOUR_MS / 2, periods: 48 },
    TimeRange { name: "7d", label: "7 days", period_ms: 3 * HOUR_MS, periods: 56 },
    TimeRange { name: "30d", label: "30 days", period_ms: 12 * HOUR_MS, periods: 60 },
];

impl TimeRange {
    /// Returns the range with this name, or else the shortest that covers a cluster of this age.
    fn choose(name: &str, age_ms: u64) -> &'static Self {
        // The last period is only partly over, and it is twice as long on a tile.
        let covers = |range: &&Self| age_ms <= range.period_ms * (range.periods - 2);
        let named = RANGES.iter().find(|range| range.name == name);
        named.or_else(|| RANGES.iter().find(covers)).unwrap_or(&RANGES[RANGES.len() - 1])
    }
}

/// Returns a cluster's history for the longest range.
pub(crate) fn load(
    request: &PageRequest,
    cache: &BackgroundCache<ClusterTimeline>,
    status: &ClusterStatusView,
    (version, lifetime): (String, Duration),
    now: LogTime,
) -> CachedValue<ClusterTimeline> {
    let longest = &RANGES[RANGES.len() - 1];
    let since_ms = now.as_millis().saturating_sub(longest.period_ms * longest.periods);
    let (name, limit_ms) = (status.cluster.name.clone(), status.gap_limit_ms());
    let client = Activity::default().observe(&request.client);
    let load = async move || {
        client.cluster_timeline(&name, LogTime::from_millis(since_ms), limit_ms).await
    };
    cache.get(&status.cluster.cluster_id, version, lifetime, load)
}

/// The inputs of a timeline.
pub(crate) struct TimelineFacts<'a> {
    pub(crate) status: &'a ClusterStatusView,
    pub(crate) history: &'a ClusterTimeline,
    /// The cluster's open findings.
    pub(crate) findings: &'a [&'a FindingView],
    pub(crate) deletions: &'a Deletions,
    pub(crate) now: LogTime,
}

/// A timeline as it is displayed.
pub(crate) struct Timeline {
    pub(crate) range: &'static TimeRange,
    /// Oldest first. The last one includes the present.
    pub(crate) periods: Vec<Period>,
    /// The newest events, and the number of all events in the range.
    pub(crate) events: Vec<EventRow>,
    pub(crate) event_count: usize,
    /// The local times at the start and in the middle.
    pub(crate) axis: (String, String),
    /// Whether the range starts before the oldest backup that was listed.
    pub(crate) is_truncated: bool,
}

/// One bar of a timeline.
pub(crate) struct Period {
    pub(crate) start_ms: u64,
    /// `gap`, `failed`, `backup`, `quiet` (no kept backup is from this period) or `absent`.
    pub(crate) state: &'static str,
    pub(crate) has_deletion: bool,
    /// Empty on a tile.
    pub(crate) label: String,
    /// Opens the cluster as it was at the end of the period. `None` on a tile.
    pub(crate) url: Option<String>,
}

/// A gap, a failure or a deletion.
pub(crate) struct EventRow {
    /// `gap`, `failed` or `deletion`.
    pub(crate) state: &'static str,
    /// The period to mark. For a gap, it starts when the RPO was exceeded.
    start_ms: u64,
    end_ms: u64,
    pub(crate) time: String,
    pub(crate) text: Vec<ProseSpan>,
}

impl TimelineFacts<'_> {
    /// Builds the timeline of a cluster's page, for the range in the query.
    pub(crate) fn full(&self, request: &PageRequest) -> Timeline {
        self.build(request, false)
    }

    /// Builds the timeline of a tile, which has half as many periods and no links.
    pub(crate) fn small(&self, request: &PageRequest) -> Timeline {
        self.build(request, true)
    }

    fn build(&self, request: &PageRequest, is_small: bool) -> Timeline {
        let (cluster, now_ms) = (&self.status.cluster, self.now.as_millis());
        let listed = &self.history.backups;
        // The status can be newer than the history.
        let newest = self.status.newest.as_ref().map(TimelineBackup::of);
        let newest =
            newest.filter(|it| listed.last().is_none_or(|last| last.sequence < it.sequence));
        let oldest_ms = listed.first().or(newest.as_ref()).map(|it| it.committed_ms);
        let registered = cluster.registered.parse::<jiff::Timestamp>().unwrap_or_default();
        let born_ms = registered.as_millisecond().unsigned_abs().min(oldest_ms.unwrap_or(u64::MAX));
        let name = if is_small { "" } else { request.query.get("range") };
        let range = TimeRange::choose(name, now_ms.saturating_sub(born_ms));
        let scale = if is_small { 2 } else { 1 };
        let (period_ms, count) = (range.period_ms * scale, range.periods / scale);

        // Periods start at round local times, so that they stay the same when the page updates.
        let offset_ms =
            i64::from(request.zone().to_offset(jiff::Timestamp::now()).seconds()) * 1000;
        let end_ms = now_ms - now_ms.saturating_add_signed(offset_ms) % period_ms + period_ms;
        let first_ms = end_ms.saturating_sub(period_ms * count);
        let local = |ms: u64| datetime::local(LogTime::from_millis(ms), request.zone());
        let mut events = self.events(request);
        events.retain(|event| event.end_ms >= first_ms);

        let period = |index: u64| {
            let start_ms = first_ms + index * period_ms;
            let (end_ms, is_last) = (start_ms + period_ms, index + 1 == count);
            let is_within = |ms: u64| ms >= start_ms && (ms < end_ms || is_last);
            let later = &listed[listed.partition_point(|it| it.committed_ms < start_ms)..];
            let own = &later[..later.partition_point(|it| is_within(it.committed_ms))];
            let own = || own.iter().chain(newest.iter().filter(|it| is_within(it.committed_ms)));
            let has = |state: &str| {
                let mut of_state = events.iter().filter(|it| it.state == state);
                of_state.any(|it| it.end_ms >= start_ms && (it.start_ms < end_ms || is_last))
            };
            let has_backup = oldest_ms.is_some_and(|ms| ms < end_ms || is_last);
            let is_unlisted = !has_backup && self.history.is_truncated;
            let is_failed = has("failed") || own().any(|it| !it.is_usable());
            let state = match own().count() {
                _ if has("gap") => "gap",
                _ if is_failed => "failed",
                1.. => "backup",
                _ if is_unlisted || end_ms <= born_ms => "absent",
                _ => "quiet",
            };
            let has_deletion = has("deletion");
            if is_small {
                return Period { start_ms, state, has_deletion, label: String::new(), url: None };
            }
            let backups = match is_unlisted {
                true => "backups not listed".to_owned(),
                false => text::count(own().count(), "kept backup"),
            };
            let notes = [
                (has("gap"), ", gap in protection"),
                (is_failed, ", failure"),
                (has_deletion, ", deletion"),
            ];
            let notes: String = notes.iter().filter(|it| it.0).map(|it| it.1).collect();
            let until = if is_last { "now".to_owned() } else { local(end_ms) };
            let label = format!("{} to {until}: {backups}{notes}", local(start_ms));
            let url = (has_backup || is_unlisted).then(|| match is_last {
                true => format!("/backups/{}", cluster.name),
                false => Params::default()
                    .with("time", format_millis(end_ms - 1))
                    .url(&format!("/clusters/{}/at", cluster.name)),
            });
            Period { start_ms, state, has_deletion, label, url }
        };
        let periods = (0..count).map(period).collect();
        let event_count = events.len();
        events.truncate(EVENTS_LISTED);
        Timeline {
            range,
            periods,
            events,
            event_count,
            axis: (local(first_ms), local(first_ms + period_ms * count / 2)),
            is_truncated: self.history.is_truncated && oldest_ms.is_some_and(|ms| ms > first_ms),
        }
    }

    /// Returns the events of the history and of the open findings, newest first.
    fn events(&self, request: &PageRequest) -> Vec<EventRow> {
        let cluster = self.status.cluster.name.as_str();
        let local = |ms: u64| datetime::local(LogTime::from_millis(ms), request.zone());
        let row = |state: &'static str, at_ms: u64, text: &str| EventRow {
            state,
            start_ms: at_ms,
            end_ms: at_ms,
            time: local(at_ms),
            text: spans(text, Some(cluster)),
        };
        // Each deletion is listed once. The keys are the backups from before them.
        let mut deletions = std::collections::BTreeMap::<u64, EventRow>::new();
        let mut rows = Vec::new();
        for event in self.history.events(self.status, self.now) {
            match event.kind {
                TimelineEventKind::Gap { is_open } => {
                    let duration_ms = event.end_ms - event.start_ms;
                    let duration = datetime::age(LogTime::ZERO, LogTime::from_millis(duration_ms));
                    let until = if is_open { "now".to_owned() } else { local(event.end_ms) };
                    let text = format!("No complete backup for {duration}, until {until}");
                    let start_ms = event.start_ms + self.status.gap_limit_ms();
                    rows.push(EventRow {
                        start_ms,
                        end_ms: event.end_ms,
                        ..row("gap", event.start_ms, &text)
                    });
                }
                TimelineEventKind::Failure { backups, last, condition } => {
                    let last = BackupId::new(cluster, last);
                    let text = match backups {
                        1 => format!("Backup {last} has the status {condition}"),
                        _ => format!("{backups} backups up to {last} have the status {condition}"),
                    };
                    rows.push(row("failed", event.end_ms, &text));
                }
                TimelineEventKind::Deletion { before, items } => {
                    let text =
                        format!("{items} fewer items than in {}", BackupId::new(cluster, before));
                    deletions.insert(before, row("deletion", event.end_ms, &text));
                }
                _ => {}
            }
        }
        for finding in self.findings {
            let mut namespaces = self.deletions.of(finding);
            namespaces.sort_by_key(|it| it.last_backup);
            for group in namespaces.chunk_by(|a, b| a.last_backup == b.last_backup) {
                let (before, at_ms) = (group[0].last_backup, group[0].deleted.as_millis());
                let backup = BackupId::new(cluster, before);
                let text = format!("{}, after {backup}", deletion_title(request, group));
                deletions.insert(before, row("deletion", at_ms, &text));
            }
            if finding.is_data_loss() {
                if let Some(held) = finding.last_good_backup().filter(|_| namespaces.is_empty()) {
                    let backup = BackupId::new(cluster, held);
                    let text = format!("Data loss after {backup} ({})", finding.kind);
                    deletions
                        .entry(held)
                        .or_insert_with(|| row("deletion", finding.since_ms, &text));
                }
            } else if finding.severity == "critical" && finding.kind != kind::RPO_MISSED {
                // An attempt that fails entirely leaves no backup, only a finding.
                let text = format!("The critical finding {} was raised", finding.kind);
                rows.push(row("failed", finding.since_ms, &text));
            }
        }
        rows.extend(deletions.into_values());
        rows.sort_by_key(|it| std::cmp::Reverse(it.end_ms));
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_range_covers_the_age_of_the_cluster() {
        for (name, age_ms, expected) in [
            ("", 2 * MINUTE_MS, "15min"),
            ("", HOUR_MS, "24h"),
            ("other", 9000 * HOUR_MS, "30d"),
            ("7d", 0, "7d"),
        ] {
            assert_eq!(TimeRange::choose(name, age_ms).name, expected);
        }
    }
}

//! Output of `strongroom changes`: groups of changes, and notes about missing information per
//! cluster. This module does no I/O.

use std::collections::BTreeSet;

use agent::escape::plain;
use agent::history::{
    self, ChangeBurst, ChangeEvent, ContentComparison, ItemChangeKind, ItemGrouping, RenderedChange,
};
use agent::inspect::item_kind_name;
use agent::stored_text;
use bundle::ProofState;
use client::{Result, datetime};
use jiff::tz::TimeZone;
use proto_types::LogTime;
use serde::Serialize;

use super::{ChangesArgs, ClusterChanges};
use crate::commands::backup_history::{DiffOutputArgs, gaps_note, indented_diff, path_of};
use crate::output::count;

/// Maximum number of changes or clusters listed per group, and of names per sentence, without
/// `--full`.
const LISTED_MAX: usize = 20;

#[derive(Serialize)]
pub(super) struct ChangesView {
    since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    until: Option<String>,
    /// Newest first.
    groups: Vec<GroupView>,
    /// Number of routine changes, such as timestamps and counters, that are hidden.
    left_out: usize,
    /// All selected clusters.
    clusters: Vec<ClusterView>,
}

#[derive(Serialize)]
struct GroupView {
    source: String,
    #[serde(flatten)]
    home: ItemGrouping,
    /// Newest first.
    clusters: Vec<BurstView>,
    /// The changes in the first of the clusters, newest first.
    changes: Vec<ChangeView>,
}

#[derive(Serialize)]
struct BurstView {
    cluster: String,
    /// The last backup without any of the changes.
    old_point: String,
    /// The first backup with all of the changes.
    new_point: String,
    /// Commit time of the earliest retained backup with one of the changes. `last_at` is that of
    /// the last change.
    first_at: String,
    last_at: String,
    /// Set if backups are missing: the first change happened between this time and `first_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<String>,
    #[serde(skip)]
    said: String,
}

#[derive(Serialize)]
struct ChangeView {
    path: String,
    kind: &'static str,
    change: ItemChangeKind,
    point: String,
    at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<String>,
    #[serde(skip)]
    said: String,
    #[serde(flatten)]
    told: RenderedChange,
}

#[derive(Default, Serialize)]
struct ClusterView {
    cluster: String,
    /// Commit time of the cluster's latest backup. Later changes are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    newest_at: Option<String>,
    /// `proven` or `unproven`, if the backup was decrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<&'static str>,
    /// Sources that only scheduled and manual backups read, so that their changes appear late.
    late_sources: Vec<String>,
    /// Notes about missing information.
    notes: Vec<String>,
    /// Backups that exist but could not be read.
    unread: Vec<UnreadView>,
    /// The error that prevented reading the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorView>,
    #[serde(skip)]
    is_quiet: bool,
}

#[derive(Serialize)]
struct UnreadView {
    point: String,
    reason: String,
}

#[derive(Serialize)]
struct ErrorView {
    code: &'static str,
    message: String,
}

impl ChangesView {
    pub(super) fn of(
        answers: &[(&str, Result<Option<ClusterChanges>>)],
        (since, until): (LogTime, Option<LogTime>),
        arguments: &ChangesArgs,
        zone: &TimeZone,
    ) -> Self {
        let mut all = Vec::new();
        for (cluster, answer) in answers {
            all.extend(answer.iter().flatten().flat_map(|answer| events(cluster, answer)));
        }
        let found = all.len();
        all.retain(|event| arguments.all || event.told.is_significant());
        let left_out = found - all.len();
        let group =
            |bursts: Vec<ChangeBurst<'_>>| GroupView::of(&bursts, arguments.lines.brief, zone);
        let cluster =
            |(name, answer): &(&str, _)| ClusterView::of(name, answer, (since, until), zone);
        Self {
            since: datetime::rfc3339(since),
            until: until.map(datetime::rfc3339),
            groups: history::groups(all).into_iter().map(group).collect(),
            left_out,
            clusters: answers.iter().map(cluster).collect(),
        }
    }

    pub(super) fn describe(&self, lines: &DiffOutputArgs) -> String {
        let most = if lines.full { usize::MAX } else { LISTED_MAX };
        let mut text: String =
            self.groups.iter().map(|group| group.describe(most) + "\n").collect();
        let changes: usize =
            self.groups.iter().map(|of| of.changes.len() * of.clusters.len()).sum();
        let read = self.clusters.iter().filter(|cluster| cluster.error.is_none()).count();
        let of = if read < self.clusters.len() { format!("{read} of ") } else { String::new() };
        text.push_str(&format!(
            "{} in {}; {of}{} read\n",
            count(changes as u64, "change"),
            count(self.groups.len() as u64, "group"),
            count(self.clusters.len() as u64, "cluster"),
        ));
        if self.left_out > 0 {
            let number = self.left_out;
            text.push_str(&format!(
                "{} hidden (timestamps, counters or snapshot bytes); use --all to show them\n",
                count(number as u64, "routine change")
            ));
        }
        let mut name = |what: &str, is_so: fn(&ClusterView) -> bool| {
            let names = self.clusters.iter().filter(|of| is_so(of)).map(|of| of.cluster.as_str());
            let names: Vec<&str> = names.collect();
            let more = names.len().saturating_sub(most);
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            let named = names[..names.len().min(most)].join(", ");
            text.extend((!names.is_empty()).then(|| format!("{what}: {}{more}\n", plain(&named))));
        };
        name("no backups in this time range (nothing changed, or no backup ran)", |of| of.is_quiet);
        name("origin unverified (the signing key is not pinned on this machine)", |of| {
            of.origin == Some("unproven")
        });
        let late = self.clusters.iter().flat_map(|of| &of.late_sources).map(String::as_str);
        let late = Vec::from_iter(late.collect::<BTreeSet<_>>()).join(", ");
        if !late.is_empty() {
            let words =
                "changes in these sources appear only after the next scheduled or manual backup";
            text.push_str(&format!("{words}: {}\n", plain(&late)));
        }
        for ClusterView { cluster, notes, unread, error, .. } in &self.clusters {
            let unread = unread.chunk_by(|one, other| one.reason == other.reason).map(|run| {
                let more = (run.len() > 1).then(|| format!(" and {} older", run.len() - 1));
                format!("NOT READ: {}{}: {}", run[0].point, more.unwrap_or_default(), run[0].reason)
            });
            let error = error.iter().map(|of| format!("NOT READ: {}: {}", of.code, of.message));
            for line in notes.iter().cloned().chain(unread).chain(error) {
                text.push_str(&(plain(&format!("{cluster}: {line}")) + "\n"));
            }
        }
        text
    }
}

fn events<'e>(
    cluster: &'e str,
    answer: &'e ClusterChanges,
) -> impl Iterator<Item = ChangeEvent<'e>> {
    let timeline = &answer.timeline;
    timeline.steps.iter().zip(&answer.told).flat_map(move |(step, told)| {
        let points = [step.newer + 1, step.newer].map(|place| timeline.points[place].info.sequence);
        let (after, at) = timeline.time_of(step.newer);
        step.pairs.iter().zip(told).filter_map(move |(pair, told)| {
            let is_as_before =
                pair.before.as_ref().is_some_and(|old| old.same_metadata(&pair.item));
            let change = match (pair.change, told.likeness) {
                (ItemChangeKind::Sealed, ContentComparison::Same) if is_as_before => return None,
                (ItemChangeKind::Sealed, ContentComparison::Same) => ItemChangeKind::Attributes,
                (
                    ItemChangeKind::Sealed,
                    ContentComparison::Differs | ContentComparison::Restless,
                ) => ItemChangeKind::Changed,
                (change, _) => change,
            };
            Some(ChangeEvent { cluster, points, at, after, change, pair, told })
        })
    })
}

/// Formats a time, or the range in which it lies.
fn format_time_range(after: Option<LogTime>, at: LogTime, zone: &TimeZone) -> String {
    match after {
        Some(after) => {
            format!("between {} and {}", datetime::local(after, zone), datetime::local(at, zone))
        }
        None => datetime::local(at, zone),
    }
}

impl GroupView {
    fn of(bursts: &[ChangeBurst<'_>], is_brief: bool, zone: &TimeZone) -> Self {
        let burst = |events: &ChangeBurst<'_>| {
            let (newest, oldest) = (&events[0], &events[events.len() - 1]);
            let (cluster, [first, last]) =
                (newest.cluster, [oldest, newest].map(|of| datetime::local(of.at, zone)));
            BurstView {
                cluster: cluster.to_owned(),
                old_point: format!("{cluster}@{}", oldest.points[0]),
                new_point: format!("{cluster}@{}", newest.points[1]),
                first_at: datetime::rfc3339(oldest.at),
                last_at: datetime::rfc3339(newest.at),
                after: oldest.after.map(datetime::rfc3339),
                said: match oldest.after.or(newest.after) {
                    Some(after) => format_time_range(Some(after.min(oldest.at)), newest.at, zone),
                    None if first == last => last,
                    None => format!("{first} to {last}"),
                },
            }
        };
        let change = |event: &ChangeEvent<'_>| ChangeView {
            path: path_of(&event.pair.item),
            kind: item_kind_name(event.pair.item.kind),
            change: event.change,
            point: format!("{}@{}", event.cluster, event.points[1]),
            at: datetime::rfc3339(event.at),
            after: event.after.map(datetime::rfc3339),
            said: format_time_range(event.after, event.at, zone),
            told: if is_brief { RenderedChange::default() } else { event.told.clone() },
        };
        let newest = &bursts[0][0];
        Self {
            source: newest.pair.item.key.source.clone(),
            home: newest.told.home.clone(),
            clusters: bursts.iter().map(burst).collect(),
            changes: bursts[0].iter().map(change).collect(),
        }
    }

    fn describe(&self, most: usize) -> String {
        let names = [Some(&self.source), self.home.within.as_ref(), self.home.app.as_ref()];
        let names: Vec<&str> = names.into_iter().flatten().map(String::as_str).collect();
        let (name, newest) = (plain(&names.join(" / ")), &self.clusters[0]);
        let points = |of: &BurstView| plain(&format!("{} -> {}", of.old_point, of.new_point));
        let mut text = match self.clusters.len() {
            1 => format!("{}  {name}  {}\n", newest.said, points(newest)),
            number => {
                let each = self.clusters.iter().take(most);
                let each: String =
                    each.map(|of| format!("  {}  {}\n", of.said, points(of))).collect();
                let more = (number > most)
                    .then(|| format!("  ({} more; use --full to show all)\n", number - most));
                format!(
                    "{}  {name}  in {number} clusters\n{each}{}",
                    newest.said,
                    more.unwrap_or_default()
                )
            }
        };
        let has_several = self.changes.iter().any(|of| of.point != self.changes[0].point);
        for ChangeView { path, change, said, told, .. } in self.changes.iter().take(most) {
            let sign = match change {
                ItemChangeKind::Added => '+',
                ItemChangeKind::Deleted => '-',
                ItemChangeKind::Changed | ItemChangeKind::Attributes => '~',
                ItemChangeKind::Sealed => '?',
            };
            let at = if has_several { format!("  ({said})") } else { String::new() };
            text.push_str(&format!("  {sign} {}{at}\n{}", plain(path), indented_diff(told, 6)));
        }
        if let Some(rest) = self.changes.get(most..).filter(|rest| !rest.is_empty()) {
            let number = |change| rest.iter().filter(|of| of.change == change).count();
            let [added, deleted] = [ItemChangeKind::Added, ItemChangeKind::Deleted].map(number);
            let changed = rest.len() - added - deleted;
            let rest = format!("{added} added, {deleted} deleted, {changed} changed");
            text.push_str(&format!("  (more: {rest}; use --full to show all)\n"));
        }
        text
    }
}

impl ClusterView {
    fn of(
        cluster: &str,
        answer: &Result<Option<ClusterChanges>>,
        (since, until): (LogTime, Option<LogTime>),
        zone: &TimeZone,
    ) -> Self {
        let bare = Self { cluster: cluster.to_owned(), ..Self::default() };
        let answer = match answer {
            Ok(Some(answer)) => answer,
            Ok(None) => return Self { notes: vec!["no backups yet".to_owned()], ..bare },
            Err(error) => {
                let (code, message) = (error.code().as_str(), error.message().to_owned());
                return Self { error: Some(ErrorView { code, message }), ..bare };
            }
        };
        let unread = answer.unread.iter().map(|(sequence, reason)| UnreadView {
            point: format!("{cluster}@{sequence}"),
            reason: reason.clone(),
        });
        Self {
            newest_at: Some(datetime::rfc3339(answer.newest)),
            origin: Some(if answer.is_origin_proven { "proven" } else { "unproven" }),
            late_sources: answer.servers.clone(),
            notes: notes(cluster, answer, (since, until), zone),
            unread: unread.collect(),
            is_quiet: answer.newest < since,
            ..bare
        }
    }
}

/// Returns notes about changes that may be missing for a cluster.
fn notes(
    cluster: &str,
    ClusterChanges { timeline, removed, .. }: &ClusterChanges,
    (since, until): (LogTime, Option<LogTime>),
    zone: &TimeZone,
) -> Vec<String> {
    let points = &timeline.points;
    let name = |place: usize| {
        let info = &points[place].info;
        format!("{cluster}@{} ({})", info.sequence, datetime::local(info.committed_ms, zone))
    };
    let mut notes: Vec<String> = removed
        .iter()
        .map(|gone| format!("{cluster}@{gone} was pruned during the search"))
        .collect();
    let Some(oldest) = points.len().checked_sub(1) else { return notes };
    let gaps =
        (0..oldest).filter(|at| timeline.follows_gap(*at) && timeline.is_within(*at, since, until));
    notes.extend(Some(gaps.count()).filter(|gaps| *gaps > 0).map(gaps_note));
    if points[oldest].info.committed_ms >= since {
        notes.push(match timeline.follows_gap(oldest) {
            true => format!(
                "backups before {} are missing, so earlier changes are unknown",
                name(oldest)
            ),
            false => format!(
                "the first backup is {}; its contents are not listed as changes",
                name(oldest)
            ),
        });
    }
    let is_asked = |at: &usize| until.is_none_or(|until| points[*at].info.committed_ms <= until);
    let newest = (0..=oldest).find(is_asked).unwrap_or(oldest);
    notes.extend(points[newest].proofs.iter().filter_map(|proof| {
        let (ProofState::Failed(why) | ProofState::Unproved(why)) = &proof.state else {
            return None;
        };
        let why = stored_text::reason(why);
        Some(format!(
            "changes in source {} may be missing because it is not complete in {}: {why}",
            proof.source,
            name(newest)
        ))
    }));
    notes
}

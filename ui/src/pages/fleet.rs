//! The fleet overview: the summary of the verdicts, the worst problems, the clusters and the coordinators.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use askama::Template;
use client::fleet::status::cluster_health::ClusterHealth;
use client::fleet::status::problem_ranking::{ProblemRank, split_shown};
use client::fleet::status::{StatusFailure, StatusOptions, StatusReportView};
use client::selector::Selector;
use client::{Error, Observer, Result};

use crate::cluster_table::{self, ClusterRow, STATES};
use crate::deletions::Deletions;
use crate::layout::{IN_PROGRESS, LIVE, Reply};
use crate::params::Pager;
use crate::problems::{self, ProblemRow};
use crate::request::PageRequest;
use crate::text;
use crate::timeline::{self, Timeline, TimelineFacts};

/// A fleet with more clusters is shown as a table.
const TILES_MAX: usize = 24;
const PAGE_SIZES: [usize; 3] = [25, 100, 500];
const PROBLEMS_SHOWN: usize = 3;
const PROBLEMS_MAX: usize = 100;
/// With more tiles, the page does not wait for their timelines. They appear when it updates.
const AWAITED_TILES_MAX: usize = 12;
const TIMELINE_LIFETIME: Duration = Duration::from_secs(60);
const TIMELINE_WAIT: Duration = Duration::from_millis(300);
/// The value of `group` that turns grouping off. It is not a valid label key.
const NO_GROUP: &str = "-";

#[derive(Template)]
#[template(path = "fleet.html")]
struct FleetPage<'a> {
    request: &'a PageRequest,
    report: &'a StatusReportView,
    /// Set if the status comes from one coordinator, because there is no quorum.
    outage: Option<Error>,
    unhealthy: usize,
    /// The problems that are always visible, and those that the user can expand.
    problems: Vec<ProblemRow>,
    more_problems: Vec<ProblemRow>,
    /// Number of problems that are in neither list.
    omitted_problems: usize,
    /// Number of losses that are not among the visible problems.
    more_losses: usize,
    /// By cluster name. A timeline is absent while it is loading, or if it failed to load.
    timelines: BTreeMap<&'a str, Timeline>,
    is_table: bool,
    label_keys: BTreeSet<&'a str>,
    group_key: &'a str,
    reasons: BTreeSet<&'a str>,
    /// The value, the label and the number of clusters of each state, among those that the form selects.
    states: Vec<(&'static str, &'static str, usize)>,
    rows: &'a [ClusterRow<'a>],
    page_size: usize,
    pager: Pager,
}

impl<'a> FleetPage<'a> {
    /// Returns the style of the headline, which shows the worst state of any cluster.
    fn tone(&self) -> &'static str {
        let StatusReportView { standing, status, .. } = self.report;
        let is_idle = status.clusters.iter().all(|it| it.cluster.revoked);
        match self.unhealthy + status.clusters_missing_data().len() {
            _ if self.outage.is_some() || is_idle || !standing.clusters_unprotected.is_empty() => {
                "bad"
            }
            0 => "good",
            _ => "warn",
        }
    }

    /// Returns the value of the label by which the tiles are grouped.
    fn group_of(&self, tile: &ClusterRow<'a>) -> Option<&'a String> {
        tile.status.cluster.labels.get(self.group_key)
    }

    fn groups(&self) -> Vec<&'a [ClusterRow<'a>]> {
        self.rows.chunk_by(|a, b| self.group_of(a) == self.group_of(b)).collect()
    }

    fn is_filtered(&self) -> bool {
        ["name", "selector", "reason", "problems", "state"]
            .iter()
            .any(|it| self.request.query.has(it))
    }

    /// Returns the `aria-sort` of a column, and the address that sorts by it or reverses its order.
    fn sort_link(&self, column: &str) -> (&'static str, String) {
        let (direction, sign) = match cluster_table::order(&self.request.query) {
            (sorted, false) if sorted == column => ("ascending", "-"),
            (sorted, true) if sorted == column => ("descending", ""),
            _ => ("none", ""),
        };
        (direction, self.request.url_with("sort", format!("{sign}{column}")))
    }

    /// Returns the address that adds a label to the filter, unless a selector cannot express it.
    fn label_url(&self, key: &str, value: &str) -> Option<String> {
        let is_plain = |it: char| it.is_alphanumeric() || "-_./".contains(it);
        let term = format!("{key}={value}");
        let others = self.request.query.text("selector").into_iter().flat_map(|it| it.split(','));
        let terms = Vec::from_iter(others.filter(|it| *it != term).chain([term.as_str()]));
        let url = || self.request.url_with("selector", terms.join(","));
        key.chars().chain(value.chars()).all(is_plain).then(url)
    }

    fn timeline(&self, tile: &ClusterRow<'_>) -> Option<&Timeline> {
        self.timelines.get(tile.status.cluster.name.as_str())
    }

    fn backups(&self) -> u64 {
        self.report.status.clusters.iter().map(|cluster| cluster.points).sum()
    }

    fn stored_bytes(&self) -> u64 {
        self.report.status.clusters.iter().map(|cluster| cluster.stored_bytes).sum()
    }
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    let (selector, query) = (request.selector()?, &request.query);
    let options = StatusOptions { quiet: true, partial: true, ..Default::default() };
    let (status, outage) = match request.client.fleet_status(options).await {
        Ok(status) => (status, None),
        Err(StatusFailure { error, partial: Some(status) }) => (*status, Some(error)),
        Err(failure) => return Err(failure.error),
    };
    let now = request.client.env().clock.now();
    let report = &StatusReportView::new(status, &Selector::default(), now, request.zone())?;
    report.warnings.iter().for_each(|warning| request.activity.warn(warning));

    let label_keys = report.status.clusters.iter().flat_map(|it| it.cluster.labels.keys());
    let label_keys: BTreeSet<&str> = label_keys.map(String::as_str).collect();
    let usual_key = ["env", "environment"].into_iter().find(|key| label_keys.contains(key));
    let group_key = query.text("group").or(usual_key).unwrap_or(NO_GROUP);
    let mut rows = cluster_table::rows(report);
    let is_table = rows.len() > TILES_MAX;
    let unhealthy = rows.iter().filter(|it| it.health < ClusterHealth::Protected).count();
    let reasons = rows.iter().flat_map(|row| &row.problems).map(|it| it.0);
    let reasons = reasons.chain(query.text("reason")).collect();
    let name = query.get("name").trim().to_lowercase();
    rows.retain(|ClusterRow { status, health, .. }| {
        status.cluster.name.contains(&name)
            && selector.matches(|key| status.cluster.labels.get(key))
            && (!query.has("problems") || *health < ClusterHealth::Protected)
    });
    if let Some(reason) = query.text("reason") {
        rows.retain(|row| row.problems.iter().any(|it| it.0 == reason));
    }
    let number = |state| rows.iter().filter(|row| row.has_state(state)).count();
    let states = STATES.map(|(state, label)| (state, label, number(state))).into();
    rows.retain(|row| row.has_state(query.get("state")));
    cluster_table::sort(&mut rows, cluster_table::order(query));
    if !is_table {
        rows.sort_by_key(|row| row.status.cluster.labels.get(group_key).ok_or(()));
    }
    let page_size = PAGE_SIZES.into_iter().find(|it| it.to_string() == query.get("rows"));
    let page_size = page_size.unwrap_or(PAGE_SIZES[0]);
    let (rows, pager) = request.paginate(&rows, page_size);
    // Without a quorum, backups can be neither listed nor decrypted.
    let (deletions, timelines) = if outage.is_some() {
        (Deletions::default(), BTreeMap::new())
    } else {
        let deletions = Deletions::look_up(request, &report.status.findings).await;
        let timelines =
            timelines(request, report, if is_table { &[] } else { rows }, &deletions).await;
        (deletions, timelines)
    };
    let problems = problems::rows(request, &report.standing.needs, &deletions);
    let (problems, mut more_problems) =
        split_shown(problems, |row| row.rank, PROBLEMS_SHOWN, PROBLEMS_SHOWN);
    let more_losses = more_problems.iter().filter(|row| row.rank == ProblemRank::Loss).count();
    let omitted_problems = more_problems.len().saturating_sub(PROBLEMS_MAX);
    more_problems.truncate(PROBLEMS_MAX);
    let page = FleetPage {
        request,
        report,
        outage,
        unhealthy,
        problems,
        omitted_problems,
        more_problems,
        more_losses,
        is_table,
        timelines,
        label_keys,
        group_key,
        reasons,
        states,
        rows,
        page_size,
        pager,
    };
    Reply::page("Fleet", &page, Some(if deletions.is_loading() { IN_PROGRESS } else { LIVE }))
}

/// Returns the timelines of the tiles that have been loaded, and loads the others in the background.
async fn timelines<'a>(
    request: &PageRequest,
    report: &StatusReportView,
    tiles: &[ClusterRow<'a>],
    deletions: &Deletions,
) -> BTreeMap<&'a str, Timeline> {
    let (is_awaited, now) = (tiles.len() <= AWAITED_TILES_MAX, report.now);
    let mut histories = Vec::new();
    for tile in tiles {
        let version = if is_awaited { tile.status.cluster.head_sequence } else { 0 };
        let (cache, freshness) =
            (&request.state.tile_timelines, (version.to_string(), TIMELINE_LIFETIME));
        histories.push(timeline::load(request, cache, tile.status, freshness, now));
    }
    let deadline = Instant::now() + if is_awaited { TIMELINE_WAIT } else { Duration::ZERO };
    let mut timelines = BTreeMap::new();
    for (tile, history) in tiles.iter().zip(histories) {
        if let Some(Ok(history)) = history.wait_until(deadline).await {
            let (status, findings) = (tile.status, &tile.findings[..]);
            let facts = TimelineFacts { status, history: &history, findings, deletions, now };
            timelines.insert(status.cluster.name.as_str(), facts.small(request));
        }
    }
    timelines
}

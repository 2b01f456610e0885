//! The fleet overview: the summary of the verdicts, the worst problems, the clusters and the coordinators.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use askama::Template;
use client::fleet::findings::FindingView;
use client::fleet::status::cluster_health::ClusterHealth;
use client::fleet::status::health_summary::{HealthProblem, ProblemCause};
use client::fleet::status::{ClusterStatusView, StatusFailure, StatusOptions, StatusReportView};
use client::name_list::first_names;
use client::selector::Selector;
use client::{Error, Observer, Result};

use crate::deletions::Deletions;
use crate::layout::{IN_PROGRESS, LIVE, Reply};
use crate::params::Pager;
use crate::problems::{self, ProblemRow};
use crate::request::PageRequest;
use crate::text;
use crate::timeline::{self, Timeline, TimelineFacts};

const TILES_PER_PAGE: usize = 240;
/// With more tiles, each has only its name and status.
const DETAILED_TILES_MAX: usize = 24;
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
    protected: usize,
    unhealthy: usize,
    /// The problems that are always visible, and those that the user can expand.
    problems: Vec<ProblemRow>,
    more_problems: Vec<ProblemRow>,
    /// Number of problems that are in neither list.
    omitted_problems: usize,
    /// By cluster name. A timeline is absent while it is loading, or if it failed to load.
    timelines: BTreeMap<&'a str, Timeline>,
    is_compact: bool,
    label_keys: BTreeSet<&'a str>,
    group_key: &'a str,
    groups: Vec<&'a [ClusterTile<'a>]>,
    pager: Pager,
}

struct ClusterTile<'a> {
    status: &'a ClusterStatusView,
    findings: Vec<&'a FindingView>,
    health: ClusterHealth,
    /// The value of the label by which the tiles are grouped.
    group: Option<&'a String>,
    backup_age_ms: Option<u64>,
}

impl ClusterTile<'_> {
    fn badge(&self) -> (&'static str, String) {
        text::health(&self.status.verdict, self.health)
    }
}

impl FleetPage<'_> {
    /// Returns the style of the headline, which shows the worst state of any cluster.
    fn tone(&self) -> &'static str {
        let is_unprotected = !self.report.standing.clusters_unprotected.is_empty();
        match (self.protected, self.unhealthy) {
            _ if self.outage.is_some() || is_unprotected => "bad",
            (0, 0) => "bad",
            (_, 0) => "good",
            _ => "warn",
        }
    }

    /// Returns the summary, preceded by the clusters that have lost data.
    fn headline(&self) -> String {
        let (standing, summary) =
            (&self.report.standing, text::capitalized(&self.report.standing.summary));
        let clusters = standing.needs.iter().filter_map(|it| loss(it)?.cluster.clone());
        match &Vec::from_iter(clusters.collect::<BTreeSet<_>>())[..] {
            [] => summary,
            names => format!("Data is missing in {}. {summary}", first_names(names)),
        }
    }

    fn timeline(&self, tile: &ClusterTile<'_>) -> Option<&Timeline> {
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
    let mut tiles = tiles(report, group_key);
    let protected = tiles.iter().filter(|it| it.health == ClusterHealth::Protected).count();
    let unhealthy = tiles.iter().filter(|it| it.health < ClusterHealth::Protected).count();
    let name = query.get("name").trim().to_lowercase();
    tiles.retain(|ClusterTile { status, health, .. }| {
        status.cluster.name.contains(&name)
            && selector.matches(|key| status.cluster.labels.get(key))
            && (!query.has("problems") || *health < ClusterHealth::Protected)
    });
    let (tiles, pager) = request.paginate(&tiles, TILES_PER_PAGE);
    let groups = tiles.chunk_by(|a, b| a.group == b.group).collect();
    let is_compact = tiles.len() > DETAILED_TILES_MAX;
    // Without a quorum, backups can be neither listed nor decrypted.
    let (deletions, timelines) = if outage.is_some() {
        (Deletions::default(), BTreeMap::new())
    } else {
        let deletions = Deletions::look_up(request, &report.status.findings).await;
        let timelines =
            timelines(request, report, if is_compact { &[] } else { tiles }, &deletions).await;
        (deletions, timelines)
    };
    let [problems, mut more_problems] = problem_rows(request, &report.standing.needs, &deletions);
    let omitted_problems = more_problems.len().saturating_sub(PROBLEMS_MAX);
    more_problems.truncate(PROBLEMS_MAX);
    let page = FleetPage {
        request,
        report,
        outage,
        protected,
        unhealthy,
        problems,
        omitted_problems,
        more_problems,
        is_compact,
        timelines,
        label_keys,
        group_key,
        groups,
        pager,
    };
    Reply::page("Fleet", &page, Some(if deletions.is_loading() { IN_PROGRESS } else { LIVE }))
}

/// Returns the finding of a problem that is a data loss.
fn loss(problem: &HealthProblem) -> Option<&FindingView> {
    match &problem.cause {
        ProblemCause::Finding(finding) if finding.is_data_loss() => Some(finding),
        _ => None,
    }
}

/// Returns the rows that are always visible, and the others. The newest data losses come first, unless
/// the quorum that their restore needs is lost.
fn problem_rows(
    request: &PageRequest,
    all: &[HealthProblem],
    deletions: &Deletions,
) -> [Vec<ProblemRow>; 2] {
    let (mut losses, mut others): (Vec<_>, Vec<_>) = all.iter().partition(|it| loss(it).is_some());
    losses.sort_by_key(|it| std::cmp::Reverse(loss(it).map(|it| it.since_ms)));
    let is_outage = |it: &mut &HealthProblem| {
        matches!(it.cause, ProblemCause::CoordinatorUnreachable) && it.severity == "critical"
    };
    let outages = others.extract_if(.., is_outage).collect();
    let [mut first, mut losses, mut others] =
        [outages, losses, others].map(|it| problems::rows(request, it, deletions));
    first.extend(losses.drain(..losses.len().min(PROBLEMS_SHOWN)));
    let room = PROBLEMS_SHOWN.saturating_sub(first.len()).max(1);
    first.extend(others.drain(..others.len().min(room)));
    losses.append(&mut others);
    [first, losses]
}

/// Returns the timelines of the tiles that have been loaded, and loads the others in the background.
async fn timelines<'a>(
    request: &PageRequest,
    report: &StatusReportView,
    tiles: &[ClusterTile<'a>],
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

/// Returns the tiles by group, and worst first within a group.
fn tiles<'a>(report: &'a StatusReportView, group_key: &str) -> Vec<ClusterTile<'a>> {
    let mut findings = BTreeMap::<_, Vec<_>>::new();
    for finding in &report.status.findings {
        findings.entry(finding.cluster.as_ref()).or_default().push(finding);
    }
    let tiles = report.status.clusters.iter().map(|status| {
        let findings = findings.remove(&Some(&status.cluster.name)).unwrap_or_default();
        ClusterTile {
            status,
            health: status.health(&findings, report.now),
            findings,
            group: status.cluster.labels.get(group_key),
            backup_age_ms: status
                .last_good_backup_ms()
                .map(|at| report.now.as_millis().saturating_sub(at)),
        }
    });
    let mut tiles: Vec<_> = tiles.collect();
    tiles.sort_by_key(|it| (it.group.is_none(), it.group, it.health, &it.status.cluster.name));
    tiles
}

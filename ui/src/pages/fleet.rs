//! The fleet overview: the summary of the verdicts, the worst problems, the clusters and the coordinators.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use client::fleet::status::cluster_health::ClusterHealth;
use client::fleet::status::{ClusterStatusView, StatusFailure, StatusOptions, StatusReportView};
use client::selector::Selector;
use client::{Error, Observer, Result};

use crate::layout::{LIVE, Reply};
use crate::params::Pager;
use crate::request::PageRequest;
use crate::text;

const TILES_PER_PAGE: usize = 240;
const PROBLEMS_SHOWN: usize = 3;
const PROBLEMS_MAX: usize = 100;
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
    label_keys: BTreeSet<&'a str>,
    group_key: &'a str,
    groups: Vec<&'a [ClusterTile<'a>]>,
    pager: Pager,
}

struct ClusterTile<'a> {
    status: &'a ClusterStatusView,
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
    let page = FleetPage {
        request,
        report,
        outage,
        protected,
        unhealthy,
        label_keys,
        group_key,
        groups,
        pager,
    };
    Reply::page("Fleet", &page, Some(LIVE))
}

/// Returns the tiles by group, and worst first within a group.
fn tiles<'a>(report: &'a StatusReportView, group_key: &str) -> Vec<ClusterTile<'a>> {
    let mut findings = BTreeMap::<_, Vec<_>>::new();
    for finding in &report.status.findings {
        findings.entry(finding.cluster.as_ref()).or_default().push(finding);
    }
    let tiles = report.status.clusters.iter().map(|status| ClusterTile {
        status,
        health: status
            .health(&findings.remove(&Some(&status.cluster.name)).unwrap_or_default(), report.now),
        group: status.cluster.labels.get(group_key),
        backup_age_ms: status
            .last_good_backup_ms()
            .map(|at| report.now.as_millis().saturating_sub(at)),
    });
    let mut tiles: Vec<_> = tiles.collect();
    tiles.sort_by_key(|it| (it.group.is_none(), it.group, it.health, &it.status.cluster.name));
    tiles
}

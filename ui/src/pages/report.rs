//! The report on RPOs, drills and retention, as a page and as a printable file.

use askama::Template;
use client::Result;
use client::datetime::TimeArgumentUsage;
use client::fleet::report::{ClusterReport, FleetReport, ReportRequest, cells, html};

use crate::layout::Reply;
use crate::params::Pager;
use crate::request::PageRequest;
use crate::text;

const CLUSTERS_PER_PAGE: usize = 100;
const DEFAULT_PERIOD: &str = "30d";

#[derive(Template)]
#[template(path = "report.html")]
struct ReportPage<'a> {
    request: &'a PageRequest,
    report: &'a FleetReport,
    clusters: &'a [ClusterReport],
    pager: Pager,
}

async fn load(request: &PageRequest) -> Result<FleetReport> {
    let since = request.query.text("since").unwrap_or(DEFAULT_PERIOD);
    let since = request.parse_time("Since", since, TimeArgumentUsage::Since)?.time;
    let selector = request.selector()?;
    request.client.report(&ReportRequest { cluster: None, selector, since, expected: None }).await
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    let report = &load(request).await?;
    let (clusters, pager) = request.paginate(&report.clusters, CLUSTERS_PER_PAGE);
    Reply::page("Report", &ReportPage { request, report, clusters, pager }, None)
}

pub(crate) async fn download(request: &PageRequest) -> Result<Reply> {
    let content = html::render(&load(request).await?, request.zone());
    Ok(Reply::Download { name: "backup-report.html", content })
}

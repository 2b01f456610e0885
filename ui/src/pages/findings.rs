//! The open findings.

use askama::Template;
use client::Result;
use client::fleet::findings::{FindingKey, FindingView};

use crate::deletions::Deletions;
use crate::layout::{IN_PROGRESS, LIVE, Reply};
use crate::params::Pager;
use crate::problems::ProblemRow;
use crate::request::PageRequest;
use crate::text;

const FINDINGS_PER_PAGE: usize = 50;

#[derive(Template)]
#[template(path = "findings.html")]
struct FindingsPage<'a> {
    request: &'a PageRequest,
    findings: Vec<(&'a FindingView, ProblemRow)>,
    pager: Pager,
}

pub(crate) async fn list(request: &PageRequest) -> Result<Reply> {
    request.client.require_quorum().await?;
    let mut findings = request.client.list_findings(None, false).await?;
    findings.sort_by_key(|it| (it.severity != "critical", it.severity != "warning", it.since_ms));
    let deletions = Deletions::look_up(request, &findings).await;
    let (findings, pager) = request.paginate(&findings, FINDINGS_PER_PAGE);
    let findings = findings.iter().map(|it| (it, ProblemRow::of_finding(request, it, &deletions)));
    let page = FindingsPage { request, findings: findings.collect(), pager };
    Reply::page("Findings", &page, Some(if deletions.is_loading() { IN_PROGRESS } else { LIVE }))
}

pub(crate) async fn clear(request: &PageRequest) -> Result<Reply> {
    let form = &request.form;
    let key = FindingKey {
        kind: form.get("kind").to_owned(),
        cluster: form.text("cluster").map(str::to_owned),
        node: form.text("node").map(str::to_owned),
        subject: form.get("subject").to_owned(),
    };
    let cleared = match form.text("loss").map(str::parse) {
        Some(Ok(id)) => request.client.clear_loss(form.get("cluster"), id).await?,
        Some(Err(_)) => return Err(client::Error::usage("the loss ID is not a number")),
        None => request.client.clear_finding(&key).await?,
    };
    let name = cleared.name();
    let notice = format!(
        "Cleared {name}. It is raised again if its cause persists, unless clearing it accepts the condition."
    );
    Ok(Reply::Redirect { url: "/findings".to_owned(), notice })
}

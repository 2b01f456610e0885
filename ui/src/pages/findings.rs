//! The open findings.

use askama::Template;
use client::Result;
use client::fleet::findings::{FindingKey, FindingView};

use crate::layout::{LIVE, Reply};
use crate::params::Pager;
use crate::request::PageRequest;
use crate::text;

const FINDINGS_PER_PAGE: usize = 50;

#[derive(Template)]
#[template(path = "findings.html")]
struct FindingsPage<'a> {
    request: &'a PageRequest,
    findings: &'a [FindingView],
    pager: Pager,
}

pub(crate) async fn list(request: &PageRequest) -> Result<Reply> {
    let mut findings = request.client.list_findings(None, false).await?;
    findings.sort_by_key(|it| (it.severity != "critical", it.severity != "warning", it.since_ms));
    let (findings, pager) = request.paginate(&findings, FINDINGS_PER_PAGE);
    Reply::page("Findings", &FindingsPage { request, findings, pager }, Some(LIVE))
}

pub(crate) async fn clear(request: &PageRequest) -> Result<Reply> {
    let form = &request.form;
    let key = FindingKey {
        kind: form.get("kind").to_owned(),
        cluster: form.text("cluster").map(str::to_owned),
        node: form.text("node").map(str::to_owned),
        subject: form.get("subject").to_owned(),
    };
    let name = request.client.clear_finding(&key).await?.name();
    let notice = format!(
        "Cleared {name}. It is raised again if its cause persists, unless clearing it accepts the condition."
    );
    Ok(Reply::Redirect { url: "/findings".to_owned(), notice })
}

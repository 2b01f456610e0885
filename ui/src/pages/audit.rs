//! The audit log.

use askama::Template;
use client::access::audit::AuditFilter;
use client::access::audit::entry::EntryView;
use client::datetime::TimeArgumentUsage;
use client::{Observer, Result};

use crate::layout::Reply;
use crate::params::Pager;
use crate::request::PageRequest;
use crate::text;

const EVENTS_PER_PAGE: usize = 50;

#[derive(Template)]
#[template(path = "audit.html")]
struct AuditPage<'a> {
    request: &'a PageRequest,
    events: &'a [EntryView],
    pager: Pager,
}

pub(crate) async fn list(request: &PageRequest) -> Result<Reply> {
    let query = &request.query;
    let time =
        |name, usage| query.text(name).map(|it| request.parse_time(name, it, usage)).transpose();
    let since = time("since", TimeArgumentUsage::Since)?;
    let filter = AuditFilter {
        until: time("until", TimeArgumentUsage::Until(since.as_ref()))?.map(|it| it.time),
        since: since.as_ref().map(|it| it.time),
        actor: query.text("actor").map(str::to_owned),
        act: query.text("event").map(str::to_owned),
        cluster: query.text("cluster").map(str::to_owned),
        refused: query.has("refused"),
    };
    let limit = query.page() * EVENTS_PER_PAGE + 1;
    request.client.require_quorum().await?;
    let (events, is_truncated) = match query.has("routine") || filter.act.is_some() {
        true => (request.client.audit_events(&filter, limit as u64, false).await?, false),
        false => request.client.audit_events_without_routine(&filter, limit).await?,
    };
    if is_truncated {
        request.activity.warn(
            "older events were not searched, because the log has too many routine events. To find \
             them, set an action or an earlier time",
        );
    }
    let (events, pager) = request.paginate(&events, EVENTS_PER_PAGE);
    Reply::page(
        "Audit log",
        &AuditPage { request, events, pager: Pager { total: None, ..pager } },
        None,
    )
}

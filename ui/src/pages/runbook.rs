//! One runbook. It needs no coordinator.

use askama::Template;
use client::{Error, Result};
use proto_types::Code;

use crate::layout::Reply;
use crate::request::PageRequest;
use crate::runbooks::{find, render};

#[derive(Template)]
#[template(path = "runbook.html")]
struct RunbookPage<'a> {
    name: &'a str,
    title: &'a str,
    html: String,
}

pub(crate) fn show(request: &PageRequest) -> Result<Reply> {
    let (name, title, markdown) = find(&request.id)
        .ok_or_else(|| Error::new(Code::NothingMatches, "this runbook does not exist"))?;
    Reply::page(title, &RunbookPage { name, title, html: render(markdown) }, None)
}

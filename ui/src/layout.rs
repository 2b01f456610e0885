//! Turns the result of a handler into a response: a page with the navigation, a redirect, a file or
//! an error page.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use client::{Error, Result};
use proto_types::Code;

use crate::request::PageRequest;
use crate::text;

/// Seconds between the updates of a page, in general and while work is in progress.
pub(crate) const LIVE: u8 = 4;
pub(crate) const IN_PROGRESS: u8 = 1;

/// The path, icon and label of each navigation link.
const SECTIONS: [(&str, &str, &str); 8] = [
    ("/", "fleet", "Fleet"),
    ("/changes", "changes", "Changes"),
    ("/restores", "restore", "Restore"),
    ("/findings", "warn", "Findings"),
    ("/tasks", "tasks", "Tasks"),
    ("/pending", "busy", "Pending changes"),
    ("/audit", "audit", "Audit log"),
    ("/report", "file", "Report"),
];

/// The result of a handler.
pub(crate) enum Reply {
    Page {
        title: String,
        body: String,
        refresh_seconds: Option<u8>,
    },
    /// Opens another page, and shows the notice unless it is empty.
    Redirect {
        url: String,
        notice: String,
    },
    Download {
        name: &'static str,
        content: String,
    },
}

impl Reply {
    /// Renders a page. If it is refreshed, the elements with `data-live` are replaced.
    pub(crate) fn page(
        title: &str,
        body: &impl Template,
        refresh_seconds: Option<u8>,
    ) -> Result<Self> {
        let body = body.render().map_err(|error| {
            Error::new(Code::Internal, format!("cannot render the page: {error}"))
        })?;
        Ok(Self::Page { title: title.to_owned(), body, refresh_seconds })
    }
}

#[derive(Template)]
#[template(path = "layout.html")]
struct Layout<'a> {
    request: Option<&'a PageRequest>,
    title: &'a str,
    /// HTML from another template.
    body: &'a str,
    error: Option<&'a Error>,
    refresh_seconds: Option<u8>,
}

impl Layout<'_> {
    fn is_current(&self, section: &str) -> bool {
        let path = self.request.map_or("", |request| &request.path);
        let current = SECTIONS.iter().rfind(|(prefix, ..)| path.starts_with(prefix));
        path != "/search" && current.is_some_and(|it| it.0 == section)
    }

    fn response(&self, status: StatusCode) -> Response {
        (status, Html(self.to_string())).into_response()
    }
}

/// Builds the response. There is no `request` if the user's credentials are unusable.
pub(crate) fn respond(request: Option<&PageRequest>, reply: Result<Reply>) -> Response {
    match reply {
        Ok(Reply::Page { title, body, refresh_seconds }) => {
            Layout { request, title: &title, body: &body, error: None, refresh_seconds }
                .response(StatusCode::OK)
        }
        Ok(Reply::Redirect { url, notice }) => {
            ([("strongroom-location", url)], notice).into_response()
        }
        Ok(Reply::Download { name, content }) => {
            ([("content-disposition", format!("attachment; filename={name}"))], content)
                .into_response()
        }
        Err(error) => {
            let (status, title) = classify(error.code());
            let may_recover = status == StatusCode::SERVICE_UNAVAILABLE || request.is_none();
            let refresh_seconds = may_recover.then_some(LIVE);
            Layout { request, title, body: "", error: Some(&error), refresh_seconds }
                .response(status)
        }
    }
}

/// Returns the status and the title of an error page.
const fn classify(code: Code) -> (StatusCode, &'static str) {
    match code {
        Code::Unavailable | Code::DeadlineExceeded => {
            (StatusCode::SERVICE_UNAVAILABLE, "The coordinators are unreachable")
        }
        Code::Unauthenticated => (StatusCode::FORBIDDEN, "Your login is no longer valid"),
        Code::PermissionDenied => (StatusCode::FORBIDDEN, "Permission denied"),
        Code::WrongKey => (StatusCode::FORBIDDEN, "You need a key to read backups"),
        Code::ClusterNotFound | Code::PointNotFound | Code::NothingMatches => {
            (StatusCode::NOT_FOUND, "Not found")
        }
        Code::InvalidArgument => (StatusCode::BAD_REQUEST, "Invalid input"),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, "The request failed"),
    }
}

//! Maps URLs to pages, actions and embedded assets.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, RawPathParams, State};
use axum::http::request::Parts;
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodFilter, MethodRouter, get, on, post};
use client::{Error, Result};
use futures::future::LocalBoxFuture;
use proto_types::Code;

use crate::layout::{self, Reply};
use crate::pages::{
    audit, browse, changes, cluster, findings, fleet, history, pending, report, restore,
    restore_job, runbook, search, tasks, undo,
};
use crate::request::PageRequest;
use crate::security::{self, AccessGuard};
use crate::state::{UiState, run_detached};

const FORM_BYTES_MAX: usize = 64 << 10;

const ASSETS: [(&str, &str, &str); 3] = [
    ("/assets/app.css", "text/css; charset=utf-8", include_str!("../assets/app.css")),
    ("/assets/app.js", "text/javascript; charset=utf-8", include_str!("../assets/app.js")),
    ("/assets/icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

pub(crate) fn router(state: Arc<UiState>, guard: Arc<AccessGuard>) -> Router {
    const GET: MethodFilter = MethodFilter::GET;
    const POST: MethodFilter = MethodFilter::POST;
    let pages = Router::new()
        .route("/", handle(GET, fleet::show))
        .route("/clusters/{id}", handle(GET, cluster::show))
        .route("/clusters/{id}/at", handle(GET, cluster::open_time))
        .route("/clusters/{id}/tasks", handle(POST, cluster::start_task))
        .route("/clusters/{id}/holds", handle(POST, cluster::hold))
        // A POST request to these two pages reveals secret values.
        .route("/clusters/{id}/history", handle(GET.or(POST), history::show))
        .route("/backups/{id}", handle(GET.or(POST), browse::show))
        .route("/search", handle(GET, search::show))
        .route("/changes", handle(GET, changes::show))
        .route("/restores", handle(GET, restore::form).merge(handle(POST, restore::preview)))
        .route(
            "/restores/{id}",
            handle(GET, restore_job::show).merge(handle(POST, restore_job::confirm)),
        )
        .route("/restores/{id}/options", handle(POST, restore_job::change_options))
        .route("/restores/{id}/stop-waiting", handle(POST, restore_job::stop_waiting))
        .route("/restores/{id}/undo", handle(GET, undo::show).merge(handle(POST, undo::preview)))
        .route("/restores/{id}/undo/confirm", handle(POST, undo::confirm))
        .route("/findings", handle(GET, findings::list))
        .route("/findings/clear", handle(POST, findings::clear))
        .route("/runbooks/{id}", handle(GET, async |it: &PageRequest| runbook::show(it)))
        .route("/tasks", handle(GET, tasks::list))
        .route("/tasks/{id}", handle(GET, tasks::show))
        .route("/tasks/{id}/cancel", handle(POST, tasks::cancel))
        .route("/pending", handle(GET, pending::list))
        .route("/pending/{id}", handle(POST, pending::decide))
        .route("/audit", handle(GET, audit::list))
        .route("/report", handle(GET, report::show))
        .route("/report/download", handle(GET, report::download))
        .route("/{*id}", handle(GET, async |_: &PageRequest| Err(not_found())))
        .layer(from_fn_with_state(guard.clone(), security::require_session))
        .with_state(state);
    let mut public = Router::new()
        .route("/session", post(security::sign_in))
        .route("/session/link", post(security::print_link));
    for (path, media_type, content) in ASSETS {
        public = public.route(path, get(([("content-type", media_type)], content)));
    }
    pages
        .merge(public.with_state(guard.clone()))
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .layer(from_fn_with_state(guard, security::isolate))
}

fn not_found() -> Error {
    Error::new(Code::NothingMatches, "this page does not exist").with_remedy("check the address")
}

/// Adapts a page or an action to axum.
fn handle(
    methods: MethodFilter,
    handler: impl AsyncFn(&PageRequest) -> Result<Reply> + Copy + Send + Sync + 'static,
) -> MethodRouter<Arc<UiState>> {
    handle_boxed(methods, Arc::new(move |request| Box::pin(async move { handler(request).await })))
}

type Handler = dyn Fn(&PageRequest) -> LocalBoxFuture<'_, Result<Reply>> + Send + Sync;

/// The part of [`handle`] that is compiled once instead of for each page.
fn handle_boxed(methods: MethodFilter, handler: Arc<Handler>) -> MethodRouter<Arc<UiState>> {
    on(methods, move |State(state), path: RawPathParams, head: Parts, body: Bytes| async move {
        let id = path.iter().next().map(|(_, id)| id.to_owned()).unwrap_or_default();
        let response = run_detached(async move || {
            let request = PageRequest::new(state, id, &head, &body)?;
            let reply = match handler(&request).await {
                Err(error) => {
                    Err(client::fleet::lookup::with_cluster_names(&request.client, error).await)
                }
                reply => reply,
            };
            Ok(layout::respond(Some(&request), reply))
        });
        response.await.flatten().unwrap_or_else(|error| layout::respond(None, Err(error)))
    })
}

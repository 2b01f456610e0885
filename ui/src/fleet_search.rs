//! Searches the backups of the fleet in the background, so that a page can fill in progressively.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use client::backup::{
    BackupKey, ChangesRequest, ChangesView, ContentQuery, FindRequest, FindView, NameFilter,
};
use client::{Client, Result};
use tokio::sync::watch;

use crate::activity::{Activity, ActivitySnapshot};
use crate::request::PageRequest;
use crate::state::{lock, run_detached};

/// Number of searches of each type that are kept. An older one is canceled.
const SEARCHES_MAX: usize = 3;
const PUBLISH_INTERVAL: Duration = Duration::from_millis(700);
/// A search that ends within this time needs no progress bar.
const FIRST_WAIT: Duration = Duration::from_millis(150);

/// A search that can report its result after each cluster.
pub(crate) trait FleetSearch: Send + 'static {
    type View: Send + Sync + 'static;

    async fn run(
        &self,
        client: &Client,
        keys: &[BackupKey],
        on_cluster: impl FnMut(&dyn Fn() -> Self::View) -> ControlFlow<()>,
    ) -> Result<Self::View>;
}

impl FleetSearch for (ChangesRequest, NameFilter) {
    type View = ChangesView;

    async fn run(
        &self,
        client: &Client,
        keys: &[BackupKey],
        on_cluster: impl FnMut(&dyn Fn() -> ChangesView) -> ControlFlow<()>,
    ) -> Result<ChangesView> {
        client.change_feed(&self.0, &self.1, keys, on_cluster).await
    }
}

impl FleetSearch for (FindRequest, Option<ContentQuery>) {
    type View = FindView;

    async fn run(
        &self,
        client: &Client,
        keys: &[BackupKey],
        on_cluster: impl FnMut(&dyn Fn() -> FindView) -> ControlFlow<()>,
    ) -> Result<FindView> {
        client.repository().search(&self.0, self.1.as_ref(), keys, on_cluster).await
    }
}

/// The recent searches of one type, oldest first.
pub(crate) struct RecentSearches<V>(Mutex<Vec<Arc<BackgroundSearch<V>>>>);

/// A running or finished search.
struct BackgroundSearch<V> {
    url: String,
    activity: Activity,
    result: watch::Receiver<SearchResult<V>>,
}

struct SearchResult<V> {
    view: Option<Result<Arc<V>>>,
    is_complete: bool,
}

/// The state of a search when a page is rendered.
pub(crate) struct SearchSnapshot<V> {
    /// The result so far.
    pub(crate) view: Option<Arc<V>>,
    pub(crate) is_complete: bool,
    pub(crate) activity: ActivitySnapshot,
}

impl<V> RecentSearches<V> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Returns the state of the search for the request's URL, which it starts if necessary. Opening
    /// the page again repeats a finished search, and any request repeats a failed one.
    pub(crate) async fn snapshot(
        &self,
        request: &PageRequest,
        search: impl FleetSearch<View = V>,
    ) -> Result<SearchSnapshot<V>> {
        let search = self.get_or_start(request, search);
        let mut receiver = search.result.clone();
        let _ = tokio::time::timeout(FIRST_WAIT, receiver.wait_for(|it| it.is_complete)).await;
        let (view, is_complete) = {
            let result = receiver.borrow();
            (result.view.clone(), result.is_complete)
        };
        if matches!(view, Some(Err(_))) {
            lock(&self.0).retain(|kept| !Arc::ptr_eq(kept, &search));
        }
        let activity = search.activity.snapshot();
        Ok(SearchSnapshot { view: view.transpose()?, is_complete, activity })
    }

    fn get_or_start(
        &self,
        request: &PageRequest,
        search: impl FleetSearch<View = V>,
    ) -> Arc<BackgroundSearch<V>> {
        let (url, mut all) = (request.url_with("page", ""), lock(&self.0));
        let is_same_visit = request.is_refresh || request.is_return || request.query.has("page");
        all.retain(|it| it.url != url || is_same_visit || !it.result.borrow().is_complete);
        if let Some(kept) = all.iter().find(|it| it.url == url) {
            return kept.clone();
        }
        if all.len() == SEARCHES_MAX {
            all.remove(0);
        }
        let started = Arc::new(start(request, url, search));
        all.push(started.clone());
        started
    }
}

fn start<S: FleetSearch>(
    request: &PageRequest,
    url: String,
    search: S,
) -> BackgroundSearch<S::View> {
    let (sender, result) =
        watch::channel(SearchResult::<S::View> { view: None, is_complete: false });
    let activity = Activity::default();
    let (client, state, partial) =
        (activity.observe(&request.client), request.state.clone(), sender.clone());
    let workflow = run_detached(async move || {
        let mut published = Instant::now();
        let publish = |so_far: &dyn Fn() -> S::View| {
            if published.elapsed() >= PUBLISH_INTERVAL {
                let view = Some(Ok(Arc::new(so_far())));
                partial.send_replace(SearchResult { view, is_complete: false });
                published = Instant::now();
            }
            if partial.is_closed() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        search.run(&client, &state.options.keys, publish).await
    });
    tokio::spawn(async move {
        let view = Some(workflow.await.flatten().map(Arc::new));
        sender.send_replace(SearchResult { view, is_complete: true });
    });
    BackgroundSearch { url, activity, result }
}

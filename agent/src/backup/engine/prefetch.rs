//! Takes snapshots of slow servers before a backup starts, so that the engine stays free to back up
//! the other sources meanwhile.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backup::progress::Progress;
use backup::source::{Source, SourceConfig, SourceError, SourceOpenContext};
use bundle::Item;
use futures::future::{BoxFuture, join_all};
use proto_types::LogTime;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::Engine;
use crate::backup::assemble;
use crate::backup::previous::PreviousBackup;

/// Time limit for a snapshot server in a backup of the other sources, if its last snapshot cannot
/// be reused.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);

type OpenResult = Result<Arc<dyn Source>, SourceError>;

/// Sources that were opened ahead of a backup, by name.
#[derive(Clone, Default)]
pub(super) struct PrefetchedSources(Arc<Mutex<BTreeMap<String, PrefetchedSource>>>);

struct PrefetchedSource {
    opened: OpenResult,
    started: LogTime,
    /// The source's items in the newest backup when it was opened.
    base: Vec<Item>,
}

impl PrefetchedSources {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, PrefetchedSource>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes and returns a source, and when opening it began. Discards a snapshot if another
    /// backup has read the source since, because the snapshot may be the older of the two.
    pub(super) fn take(
        &self,
        name: &str,
        previous: Option<&PreviousBackup>,
    ) -> Option<(OpenResult, LogTime)> {
        let PrefetchedSource { opened, started, base } = self.lock().remove(name)?;
        (opened.is_err() || base == items_of(name, previous)).then_some((opened, started))
    }
}

fn items_of(source: &str, previous: Option<&PreviousBackup>) -> Vec<Item> {
    let items = previous.iter().flat_map(|previous| &previous.current.items);
    items.filter(|item| item.key.source == source).cloned().collect()
}

/// Opens a source, and gives up after [`RETRY_TIMEOUT`]. Blocking.
pub(super) fn open_briefly(config: &SourceConfig, opening: &SourceOpenContext<'_>) -> OpenResult {
    let over = opening.over.child_token();
    let _stops_timer = over.clone().drop_guard();
    let timer = over.clone();
    Handle::current().spawn(async move {
        let _ = tokio::time::timeout(RETRY_TIMEOUT, timer.cancelled()).await;
        timer.cancel();
    });
    let follower = opening.follower.clone();
    let opening = SourceOpenContext { over: &over, is_partial: true, follower, ..*opening };
    config.settings.open(&config.name, &opening)
}

impl Engine {
    /// Returns whether a prefetch would keep a source from delaying another one.
    pub(crate) fn benefits_from_prefetch(&self) -> bool {
        let sources = &self.config.sources;
        self.session.is_some()
            && sources.len() > 1
            && sources.iter().any(|source| source.settings.is_prefetched())
    }

    /// Returns whether a slow source can delay one that no watch backs up meanwhile.
    pub(crate) fn has_waiting_sources(&self) -> bool {
        self.config.sources.iter().filter(|source| !source.settings.is_watched()).count() > 1
    }

    /// Returns a future that opens the prefetched sources concurrently, without using the engine.
    /// If one source is `due`, it opens only that one, and does not wait for it to become ready.
    pub(crate) fn prefetch(
        &self,
        progress: &Arc<dyn Progress>,
        due: Option<&str>,
    ) -> BoxFuture<'static, ()> {
        // A backup can skip a source only if it knows that source's issues.
        let (only, is_partial) = (due.filter(|_| self.reported.is_some()), due.is_some());
        let (previous, over) = (self.previous.as_ref(), CancellationToken::new());
        let slow = self.config.sources.iter().filter(|source| source.settings.is_prefetched());
        let tasks: Vec<_> = slow
            .filter(|source| only.is_none_or(|only| only == source.name))
            .map(|config| {
                let (config, env, over) = (config.clone(), self.env.clone(), over.clone());
                let (sources, state_dir) =
                    (self.config.sources.clone(), self.config.state_dir.clone());
                let base = items_of(&config.name, previous);
                let metadata = assemble::metadata_of(previous, &config.name).to_vec();
                let (progress, started) = (Arc::downgrade(progress), env.clock.now());
                let (spool, prefetched) =
                    (self.state_dir.spool("prefetch"), self.prefetched.clone());
                let open = move || {
                    let opening = SourceOpenContext {
                        state_dir: &state_dir,
                        sources: &sources,
                        items: &base,
                        metadata: &metadata,
                        follower: None,
                        is_partial,
                        progress: &progress,
                        over: &over,
                        started,
                        spool: &spool,
                    };
                    let opened = config.settings.open(&config.name, &opening);
                    prefetched
                        .lock()
                        .insert(config.name, PrefetchedSource { opened, started, base });
                };
                async move { env.blocking("prefetch a source", open).await }
            })
            .collect();
        Box::pin(async move {
            let _cancels = over.drop_guard();
            // After a panic, the backup opens the source itself and reports the error.
            join_all(tasks).await;
        })
    }

    /// Removes and returns the error with which a prefetch of the source has failed.
    pub(crate) fn take_prefetch_error(&self, source: &str) -> Option<SourceError> {
        let mut all = self.prefetched.lock();
        all.get(source).filter(|it| it.opened.is_err())?;
        all.remove(source)?.opened.err()
    }

    /// Drops the snapshots that no backup has used.
    pub(crate) fn discard_prefetched(&mut self) {
        self.prefetched = PrefetchedSources::default();
    }
}

//! Change-triggered backups, which run seconds after a watched source changes. Failures are retried
//! for as long as the agent runs.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use backup::source::ChangeWatchers;
use futures::future::select_all;
use proto::backoff::doubling;
use proto::env::Env;
use proto_types::Code;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::backup::settle_changes;
use crate::backup_error::BackupError;
use crate::local_api::LocalAgentService;

/// Initial backoff after a failed backup. It doubles each time, and also delays the other sources.
const BACKOFF_INITIAL: Duration = Duration::from_secs(3);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Initial retry delay after an incomplete backup. It doubles while the same sources stay
/// incomplete.
const INCOMPLETE_RETRY_DELAY: Duration = Duration::from_secs(30);
const INCOMPLETE_RETRY_DELAY_MAX: Duration = Duration::from_secs(3600);

/// Starts watching all sources that have a watcher.
pub(crate) fn watch_all(followers: &ChangeWatchers, env: &Env, stop: &CancellationToken) {
    for (source, follower) in followers {
        let task = follower.clone().follow(source.clone(), env.clone(), stop.clone());
        env.spawn.task("watch a source", task);
    }
}

/// Backs up changes as they become due. Returns only on a fatal error.
pub(crate) async fn run_change_backups(
    service: &LocalAgentService,
    followers: &ChangeWatchers,
) -> BackupError {
    match change_backup_loop(service, followers).await {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

async fn change_backup_loop(
    service: &LocalAgentService,
    followers: &ChangeWatchers,
) -> Result<Infallible, BackupError> {
    let mut delays = doubling(BACKOFF_INITIAL, BACKOFF_MAX);
    let mut incomplete = IncompleteSourceRetry::default();
    loop {
        let due = followers.values().filter_map(|follower| follower.due_in_millis()).min();
        match due {
            Some(0) => match back_up(service, followers).await? {
                Some(sources) => {
                    delays = doubling(BACKOFF_INITIAL, BACKOFF_MAX);
                    incomplete.schedule(sources);
                }
                None => tokio::time::sleep(delays.next().unwrap_or(BACKOFF_MAX)).await,
            },
            Some(wait) => {
                tokio::select! {
                    () = tokio::time::sleep(Duration::from_millis(wait)) => {}
                    () = any_change(followers) => {}
                }
            }
            None => {
                let is_due = tokio::select! {
                    () = incomplete.due() => true,
                    () = any_change(followers) => false,
                };
                if is_due {
                    incomplete.again = None;
                    let sources = incomplete.sources.iter().filter_map(|name| followers.get(name));
                    sources.for_each(|follower| follower.requeue());
                }
            }
        }
    }
}

/// Retry state for sources that were incomplete in the last backup and may be readable later.
#[derive(Default)]
struct IncompleteSourceRetry {
    sources: BTreeSet<String>,
    pause: Duration,
    again: Option<Instant>,
}

impl IncompleteSourceRetry {
    /// Records the incomplete sources of the newest backup and schedules the retry.
    fn schedule(&mut self, sources: BTreeSet<String>) {
        self.pause = match sources == self.sources {
            true => (self.pause * 2).min(INCOMPLETE_RETRY_DELAY_MAX),
            false => INCOMPLETE_RETRY_DELAY,
        };
        self.again = (!sources.is_empty()).then(|| Instant::now() + self.pause);
        self.sources = sources;
    }

    async fn due(&self) {
        match self.again {
            Some(moment) => tokio::time::sleep_until(moment).await,
            None => std::future::pending().await,
        }
    }
}

/// Waits until any watcher signals a change.
async fn any_change(followers: &ChangeWatchers) {
    if followers.is_empty() {
        return std::future::pending().await;
    }
    select_all(followers.values().map(|follower| follower.changed())).await;
}

/// Runs one backup. Returns its incomplete sources if it captured every readable change, or `None`
/// if it must be retried.
async fn back_up(
    service: &LocalAgentService,
    followers: &ChangeWatchers,
) -> Result<Option<BTreeSet<String>>, BackupError> {
    let result = service.back_up_changes().await;
    let incomplete = settle_changes(followers, result.as_ref().ok());
    match result {
        // A newer agent of the cluster is active.
        Err(error) if error.code() == Code::StaleEpoch => Err(error),
        // The code that ran the backup has already logged any other error.
        _ => Ok(incomplete),
    }
}

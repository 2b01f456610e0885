//! Lists and then watches one Deployment or StatefulSet. Its pods are listed only when the workload
//! changes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use backup::retry_log::RetryLog;
use proto::backoff::retry_delays;
use proto_types::env::Clock;
use serde_json::Value;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::workload::{self, WorkloadSummary};
use crate::KubeConnection;
use crate::api::kinds::{ServedKind, ServedKinds};
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::api::watch_request::{WatchUpdate, watch};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::name::{KindName, ObjectName};

const RETRY_DELAY: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// The last observed state of a workload.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct WorkloadObservation {
    /// `None` if the workload does not exist.
    pub(crate) workload: Option<WorkloadSummary>,
    /// The number of nodes that run its pods, and the number of those pods.
    pub(crate) nodes: Option<(usize, usize)>,
}

/// Shares the latest observation, which is `None` before the first one and while the API server is
/// unreachable.
#[derive(Clone, Default)]
pub(crate) struct SharedObservation(Arc<Mutex<Option<WorkloadObservation>>>, Arc<AtomicU64>);

impl SharedObservation {
    pub(crate) fn get(&self) -> Option<WorkloadObservation> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the number of updates received for the workload.
    pub(crate) fn changes(&self) -> u64 {
        self.1.load(Ordering::Relaxed)
    }

    fn with(&self, change: impl FnOnce(&mut Option<WorkloadObservation>)) {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn record(&self, object: Option<&Value>) {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.with(|seen| {
            let nodes = seen.take().and_then(|observation| observation.nodes);
            *seen =
                Some(WorkloadObservation { workload: object.map(WorkloadSummary::read), nodes });
        });
    }
}

/// Watches a workload until `stop` is cancelled.
pub(crate) async fn watch_workload(
    connection: KubeConnection,
    name: ObjectName,
    seen: SharedObservation,
    clock: Arc<dyn Clock>,
    stop: CancellationToken,
) {
    let waits = RetryLog::new(&format!("controller's {}", name.kind), clock);
    let work = async {
        let mut delays = retry_delays(RETRY_DELAY, RETRY_DELAY_MAX);
        loop {
            let followed = list_and_watch(&connection, &name, &seen).await;
            // The workload was observed during this attempt, so reset the backoff.
            if seen.get().is_some() {
                waits.succeeded();
                delays = retry_delays(RETRY_DELAY, RETRY_DELAY_MAX);
            }
            if let Err(failure) = followed {
                waits.failed(failure.code(), &failure);
            }
            // An unknown state must not be mistaken for a stopped workload.
            seen.with(|seen| *seen = None);
            tokio::time::sleep(delays.next().unwrap_or(RETRY_DELAY_MAX)).await;
        }
    };
    tokio::select! {
        () = work => {}
        () = stop.cancelled() => {}
    }
}

async fn list_and_watch(
    connection: &KubeConnection,
    name: &ObjectName,
    seen: &SharedObservation,
) -> Result<(), ApiFailure> {
    let api = KubeApi::connect_agent(connection).await?;
    let kinds = ServedKinds::discover(&api).await?;
    let kind = kinds.get(&name.kind).ok_or(ApiFailure::NotFound)?;
    let pods = kinds.get(&KindName::new("", "Pod"));
    let which = ListSelector::named(name);
    let changed = Notify::new();
    let looking = async {
        loop {
            changed.notified().await;
            let selector =
                seen.get().and_then(|observation| observation.workload).map(|found| found.selector);
            let nodes = match (pods, selector.filter(|selector| !selector.is_empty())) {
                (Some(pods), Some(labels)) => nodes(&api, pods, name, labels).await,
                _ => None,
            };
            seen.with(|seen| {
                if let Some(observation) = seen {
                    observation.nodes = nodes;
                }
            });
        }
    };
    let notifier = async {
        loop {
            let mut found = None;
            let list = Lister::new(&api, kind, which.clone());
            let mut version = list
                .all(|listed| match listed {
                    ListEvent::Begin => found = None,
                    ListEvent::Object(object) => found = Some(*object),
                })
                .await?;
            seen.record(found.as_ref());
            changed.notify_one();
            loop {
                let watched = watch(&api, kind, &which, &mut version, |update| {
                    match update {
                        WatchUpdate::Something => return,
                        WatchUpdate::Present(object) => seen.record(Some(&object)),
                        WatchUpdate::Gone(_) => seen.record(None),
                    }
                    changed.notify_one();
                });
                match watched.await {
                    Ok(()) => {}
                    // The resource version has expired, so list again.
                    Err(ApiFailure::Gone) => break,
                    Err(failure) => return Err(failure),
                }
            }
        }
    };
    tokio::select! {
        ended = notifier => ended,
        never = looking => never,
    }
}

/// Returns the number of nodes that run the workload's pods, and the number of pods. Returns `None`
/// if the pods cannot be listed, in which case no node placement advice is given.
async fn nodes(
    api: &KubeApi,
    pods: &ServedKind,
    name: &ObjectName,
    labels: String,
) -> Option<(usize, usize)> {
    let which =
        ListSelector { namespace: name.namespace.clone(), labels, ..ListSelector::default() };
    let mut found = Vec::new();
    let listed = Lister::new(api, pods, which)
        .all(|listed| match listed {
            ListEvent::Begin => found.clear(),
            ListEvent::Object(pod) => found.push(*pod),
        })
        .await;
    match listed {
        Ok(_) => Some(workload::nodes(&found)),
        Err(failure) => {
            tracing::debug!(%failure, "cannot determine the controller's pods");
            None
        }
    }
}

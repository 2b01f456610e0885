//! Following one Deployment or StatefulSet: listed once, then watched. Its pods are looked at when
//! it changed, never else.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proto_types::env::Clock;
use serde_json::Value;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::workload::{self, Workload};
use crate::kubernetes::api::{Api, ApiFailure, Connection};
use crate::kubernetes::events::{Told, watch};
use crate::kubernetes::kinds::{Kind, Kinds};
use crate::kubernetes::list::{Listed, Lister, Which};
use crate::kubernetes::name::{KindName, ObjectName};
use crate::waits::{Waits, pauses};

const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A workload as it was seen last.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Sight {
    /// `None`: it is not there.
    pub(crate) workload: Option<Workload>,
    /// Nodes that its pods run on, and how many pods these are.
    pub(crate) nodes: Option<(usize, usize)>,
}

/// Where the newest sight is put; `None` before the first, and while the server is out of reach.
#[derive(Clone, Default)]
pub(crate) struct Seen(Arc<Mutex<Option<Sight>>>, Arc<AtomicU64>);

impl Seen {
    pub(crate) fn get(&self) -> Option<Sight> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// How often the workload was told of.
    pub(crate) fn changes(&self) -> u64 {
        self.1.load(Ordering::Relaxed)
    }

    fn with(&self, change: impl FnOnce(&mut Option<Sight>)) {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn note(&self, object: Option<&Value>) {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.with(|seen| {
            let nodes = seen.take().and_then(|sight| sight.nodes);
            *seen = Some(Sight { workload: object.map(Workload::read), nodes });
        });
    }
}

/// Follows a workload until `stop`.
pub(crate) async fn follow(
    connection: Connection,
    name: ObjectName,
    seen: Seen,
    clock: Arc<dyn Clock>,
    stop: CancellationToken,
) {
    let waits = Waits::new(&format!("controller's {}", name.kind), clock);
    let work = async {
        let mut delays = pauses(PAUSE, PAUSE_MAX);
        loop {
            let followed = follow_on(&connection, &name, &seen).await;
            // It was seen since the last try.
            if seen.get().is_some() {
                waits.is_over();
                delays = pauses(PAUSE, PAUSE_MAX);
            }
            if let Err(failure) = followed {
                waits.failed(failure.code(), &failure);
            }
            // Not known is not stopped.
            seen.with(|seen| *seen = None);
            tokio::time::sleep(delays.next().unwrap_or(PAUSE_MAX)).await;
        }
    };
    tokio::select! {
        () = work => {}
        () = stop.cancelled() => {}
    }
}

async fn follow_on(
    connection: &Connection,
    name: &ObjectName,
    seen: &Seen,
) -> Result<(), ApiFailure> {
    let api = Api::connect_agent(connection).await?;
    let kinds = Kinds::discover(&api).await?;
    let kind = kinds.get(&name.kind).ok_or(ApiFailure::NotFound)?;
    let pods = kinds.get(&KindName::new("", "Pod"));
    let which = Which::named(name);
    let changed = Notify::new();
    let looking = async {
        loop {
            changed.notified().await;
            let selector = seen.get().and_then(|sight| sight.workload).map(|found| found.selector);
            let nodes = match (pods, selector.filter(|selector| !selector.is_empty())) {
                (Some(pods), Some(labels)) => nodes(&api, pods, name, labels).await,
                _ => None,
            };
            seen.with(|seen| {
                if let Some(sight) = seen {
                    sight.nodes = nodes;
                }
            });
        }
    };
    let telling = async {
        loop {
            let mut found = None;
            let list = Lister::new(&api, kind, which.clone());
            let mut version = list
                .all(|listed| match listed {
                    Listed::Begin => found = None,
                    Listed::Object(object) => found = Some(*object),
                })
                .await?;
            seen.note(found.as_ref());
            changed.notify_one();
            loop {
                let watched = watch(&api, kind, &which, &mut version, |told| {
                    match told {
                        Told::Something => return,
                        Told::There(object) => seen.note(Some(&object)),
                        Told::Gone(_) => seen.note(None),
                    }
                    changed.notify_one();
                });
                match watched.await {
                    Ok(()) => {}
                    // Only a list can say what happened meanwhile.
                    Err(ApiFailure::Gone) => break,
                    Err(failure) => return Err(failure),
                }
            }
        }
    };
    tokio::select! {
        ended = telling => ended,
        never = looking => never,
    }
}

/// Nodes that a workload's pods run on, and how many pods these are; `None`: they cannot be read, and
/// the advice about nodes is not given.
async fn nodes(
    api: &Api,
    pods: &Kind,
    name: &ObjectName,
    labels: String,
) -> Option<(usize, usize)> {
    let which = Which { namespace: name.namespace.clone(), labels, ..Which::default() };
    let mut found = Vec::new();
    let listed = Lister::new(api, pods, which)
        .all(|listed| match listed {
            Listed::Begin => found.clear(),
            Listed::Object(pod) => found.push(*pod),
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

//! Runs a single watch request for one kind, from a resource version until the server closes it.

use std::time::Duration;

use ::kube::api::{Request, WatchEvent, WatchParams};
use backup::json::ValueSeed;
use futures::TryStreamExt;
use serde::de::{Deserialize, DeserializeSeed, Deserializer};
use serde_json::Value;

use super::kinds::ServedKind;
use super::list::ListSelector;
use super::{ApiFailure, KubeApi, failure_of, refusal};

/// Server-side watch timeout, after which the watch is resumed. It is shorter than the silence
/// limit, because a watch on an idle kind can go without events for ten minutes, which is etcd's
/// progress notification interval.
pub(crate) const WATCH_SECONDS: u32 = 110;
/// Timeout for starting a watch. A healthy server responds immediately.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// A watch that is silent for longer than its server-side timeout is considered dead.
const SILENCE_MAX: Duration = Duration::from_secs(150);

/// An update from a watch.
pub(crate) enum WatchUpdate {
    /// The watch is alive.
    Something,
    /// An object was added or modified.
    Present(Value),
    /// An object was deleted or no longer matches the selector. Contains its last state.
    Gone(Value),
}

/// The object of an event. It is [cut](backup::json::is_cut) if it is nested too deeply.
#[derive(Clone)]
struct WatchedObject(Value);

impl<'de> Deserialize<'de> for WatchedObject {
    fn deserialize<D: Deserializer<'de>>(object: D) -> Result<Self, D::Error> {
        ValueSeed::CUTTING.deserialize(object).map(Self)
    }
}

/// Watches from `version` until the server closes the stream. `version` is updated with each event,
/// so that the next watch resumes there.
pub(crate) async fn watch(
    api: &KubeApi,
    kind: &ServedKind,
    which: &ListSelector,
    version: &mut String,
    mut each: impl FnMut(WatchUpdate),
) -> Result<(), ApiFailure> {
    let parameters = WatchParams {
        label_selector: which.label_selector(),
        field_selector: which.field_selector(),
        timeout: Some(WATCH_SECONDS),
        bookmarks: true,
        ..WatchParams::default()
    };
    let namespace = which.namespace.as_deref();
    let operation = kind.describe_request("watch", namespace);
    let request = Request::new(kind.url(namespace))
        .watch(&parameters, version)
        .map_err(|error| ApiFailure::Invalid(error.to_string()))?;
    let events = api.client().request_events::<WatchedObject>(request);
    let begun = tokio::time::timeout(START_TIMEOUT, events).await;
    let silent = || ApiFailure::OutOfReach("the watch stopped receiving events".to_owned());
    let events = begun.map_err(|_| silent())?.map_err(|error| failure_of(error, &operation))?;
    futures::pin_mut!(events);
    loop {
        each(WatchUpdate::Something);
        let next =
            tokio::time::timeout(SILENCE_MAX, events.try_next()).await.map_err(|_| silent())?;
        // The end of the stream also shows that the server is alive.
        each(WatchUpdate::Something);
        let next = next.map_err(|error| failure_of(error, &operation))?;
        let (WatchedObject(object), exists) = match next {
            None => return Ok(()),
            Some(WatchEvent::Bookmark(bookmark)) => {
                *version = bookmark.metadata.resource_version;
                continue;
            }
            Some(WatchEvent::Error(status)) => return Err(refusal(&status, &operation)),
            Some(WatchEvent::Added(object) | WatchEvent::Modified(object)) => (object, true),
            Some(WatchEvent::Deleted(object)) => (object, false),
        };
        if let Some(newer) = object["metadata"]["resourceVersion"].as_str() {
            newer.clone_into(version);
        }
        each(if exists { WatchUpdate::Present(object) } else { WatchUpdate::Gone(object) });
    }
}

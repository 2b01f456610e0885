//! One watch of one kind: from a version to its end.

use std::time::Duration;

use ::kube::api::{Request, WatchEvent, WatchParams};
use futures::TryStreamExt;
use serde_json::Value;

use super::api::{Api, ApiFailure, failure_of, refusal};
use super::kinds::Kind;
use super::list::Which;

/// The server ends a watch after so many seconds; it is begun again where it was. Sooner than its silence counts:
/// of a kind that nobody writes a server may say nothing in ten minutes, which is how often its store tells it
/// that nothing happened.
pub(super) const WATCH_SECONDS: u32 = 110;
/// A server says at once that a watch begins.
const BEGIN_MAX: Duration = Duration::from_secs(30);
/// A watch that is silent for longer than it should last leads nowhere.
const SILENCE_MAX: Duration = Duration::from_secs(150);

/// What a watch tells.
pub(crate) enum Told {
    /// It goes on, whatever comes next.
    Something,
    /// An object is there, new or changed.
    There(Value),
    /// It is not there any more, or not chosen any more; as it was last.
    Gone(Value),
}

/// One watch, from a version to its end. The version follows what was told, so that the next watch
/// goes on there.
pub(crate) async fn watch(
    api: &Api,
    kind: &Kind,
    which: &Which,
    version: &mut String,
    mut each: impl FnMut(Told),
) -> Result<(), ApiFailure> {
    let parameters = WatchParams {
        label_selector: which.label_selector(),
        field_selector: which.field_selector(),
        timeout: Some(WATCH_SECONDS),
        bookmarks: true,
        ..WatchParams::default()
    };
    let namespace = which.namespace.as_deref();
    let asked = kind.asked("watch", namespace);
    let request = Request::new(kind.url(namespace))
        .watch(&parameters, version)
        .map_err(|error| ApiFailure::Invalid(error.to_string()))?;
    let events = api.client().request_events::<Value>(request);
    let begun = tokio::time::timeout(BEGIN_MAX, events).await;
    let silent = || ApiFailure::OutOfReach("the watch stopped receiving events".to_owned());
    let events = begun.map_err(|_| silent())?.map_err(|error| failure_of(error, &asked))?;
    futures::pin_mut!(events);
    loop {
        each(Told::Something);
        let next =
            tokio::time::timeout(SILENCE_MAX, events.try_next()).await.map_err(|_| silent())?;
        // An end, too, comes from the server.
        each(Told::Something);
        let next = next.map_err(|error| failure_of(error, &asked))?;
        let (object, is_there) = match next {
            None => return Ok(()),
            Some(WatchEvent::Bookmark(bookmark)) => {
                *version = bookmark.metadata.resource_version;
                continue;
            }
            Some(WatchEvent::Error(status)) => return Err(refusal(&status, &asked)),
            Some(WatchEvent::Added(object) | WatchEvent::Modified(object)) => (object, true),
            Some(WatchEvent::Deleted(object)) => (object, false),
        };
        if let Some(newer) = object["metadata"]["resourceVersion"].as_str() {
            newer.clone_into(version);
        }
        each(if is_there { Told::There(object) } else { Told::Gone(object) });
    }
}

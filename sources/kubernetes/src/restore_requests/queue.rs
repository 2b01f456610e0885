//! Decides which request runs next, so that no namespace starves another. Performs no I/O.

use std::collections::BTreeMap;

use proto_types::Code;
use serde_json::Value;

use super::WORKERS;
use super::resource::{RequestKey, is_open};
use crate::objects::json_fields::text;

/// A namespace may send this many requests at once, and then one per interval.
pub(super) const BURST: u64 = 20;
pub(super) const INTERVAL_MILLIS: u64 = 30_000;

/// The reason why a request has not started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    Queued,
    RateLimited,
    Retrying(Code),
}

#[derive(Default)]
struct OpenRequest {
    /// Its resource version, unless it is running.
    pending_version: Option<String>,
    explained: Option<Wait>,
}

#[derive(Default)]
struct NamespaceQueue {
    /// Oldest first.
    open: BTreeMap<RequestKey, OpenRequest>,
    is_running: bool,
    /// The error of the last attempt to run a request that is still open.
    failure: Option<Code>,
    /// The monotonic time at which a whole burst is allowed again.
    refilled_millis: u64,
}

impl NamespaceQueue {
    const fn is_limited(&self, now_millis: u64) -> bool {
        self.refilled_millis > now_millis + (BURST - 1) * INTERVAL_MILLIS
    }
}

/// The requests that have not finished.
#[derive(Default)]
pub(super) struct RequestQueue {
    namespaces: BTreeMap<String, NamespaceQueue>,
}

impl RequestQueue {
    /// Forgets the requests, before they are listed again.
    pub(super) fn clear(&mut self) {
        self.namespaces.values_mut().for_each(|queue| queue.open.clear());
    }

    /// Notes the latest state of a request.
    pub(super) fn observe(&mut self, object: &Value, exists: bool) {
        let key = RequestKey::of(object);
        let NamespaceQueue { open, failure, .. } =
            self.namespaces.entry(key.namespace.clone()).or_default();
        if exists && is_open(object) {
            open.entry(key).or_default().pending_version = (object["status"]["phase"] != "Running")
                .then(|| text(&object["metadata"]["resourceVersion"]).to_owned());
        } else {
            open.remove(&key);
            failure.take_if(|_| open.is_empty());
        }
    }

    /// Returns a request whose status lacks the present reason for its wait, with its resource version.
    /// The namespace with the fewest requests comes first.
    pub(super) fn take_unexplained(
        &mut self,
        now_millis: u64,
    ) -> Option<(RequestKey, String, Wait)> {
        let is_busy = self.namespaces.values().filter(|it| it.is_running).count() >= WORKERS;
        let mut queues = Vec::from_iter(self.namespaces.values_mut());
        queues.sort_by_key(|queue| queue.open.len());
        queues.into_iter().find_map(|queue| {
            let wait = match queue.failure {
                Some(code) => Wait::Retrying(code),
                // A request that starts at the limit keeps the others waiting for the same reason.
                None if queue.is_limited(now_millis.saturating_sub(INTERVAL_MILLIS)) => {
                    Wait::RateLimited
                }
                None => Wait::Queued,
            };
            let is_starting = queue.failure.is_none()
                && (queue.is_running || !is_busy && !queue.is_limited(now_millis));
            let mut waiting = queue.open.iter_mut().skip(is_starting.into());
            let (key, request) = waiting
                .find(|(_, it)| it.pending_version.is_some() && it.explained != Some(wait))?;
            request.explained = Some(wait);
            Some((key.clone(), request.pending_version.clone()?, wait))
        })
    }

    /// Notes that a request's status does not have its reason after all.
    pub(super) fn mark_unexplained(&mut self, key: &RequestKey) {
        let queue = self.namespaces.get_mut(&key.namespace);
        queue.and_then(|it| it.open.get_mut(key)).into_iter().for_each(|it| it.explained = None);
    }

    /// Returns the oldest request of the idle namespace that has been served least.
    pub(super) fn take(&mut self, now_millis: u64) -> Option<RequestKey> {
        self.namespaces.retain(|_, it| {
            it.is_running || !it.open.is_empty() || it.refilled_millis > now_millis
        });
        let may_run = |queue: &&mut NamespaceQueue| {
            !queue.is_running && !queue.open.is_empty() && !queue.is_limited(now_millis)
        };
        let queue =
            self.namespaces.values_mut().filter(may_run).min_by_key(|it| it.refilled_millis)?;
        queue.is_running = true;
        queue.open.keys().next().cloned()
    }

    /// Ends a namespace's turn. A request that is not done stays in the queue, behind the other
    /// namespaces, and does not count against the limit.
    pub(super) fn release(&mut self, key: &RequestKey, result: Result<(), Code>, now_millis: u64) {
        let Some(queue) = self.namespaces.get_mut(&key.namespace) else { return };
        (queue.is_running, queue.failure) = (false, result.err());
        queue.refilled_millis = queue.refilled_millis.max(now_millis);
        if result.is_ok() {
            queue.open.remove(key);
            queue.refilled_millis += INTERVAL_MILLIS;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn request(namespace: &str, number: u64) -> Value {
        json!({"metadata": {"namespace": namespace, "name": format!("r{number:04}")}})
    }

    #[test]
    fn a_waiting_request_gets_each_new_reason_once() {
        let mut queue = RequestQueue::default();
        let reasons = |queue: &mut RequestQueue| {
            Vec::from_iter(std::iter::from_fn(|| queue.take_unexplained(0)).map(|it| it.2))
        };
        (0..BURST + 2).for_each(|it| queue.observe(&request("shop", it), true));
        assert_eq!(reasons(&mut queue), [Wait::Queued; BURST as usize + 1]);
        for _ in 0..BURST {
            assert_eq!(reasons(&mut queue), []);
            let key = queue.take(0).unwrap();
            queue.release(&key, Ok(()), 0);
        }
        queue.observe(&request("lab", 0), true);
        assert_eq!(reasons(&mut queue), [Wait::RateLimited; 2]);
        let key = queue.take(0).unwrap();
        queue.release(&key, Err(Code::Unavailable), 0);
        assert_eq!(reasons(&mut queue), [Wait::Retrying(Code::Unavailable)]);
    }

    #[test]
    fn a_flood_is_limited_and_never_delays_another_namespace() {
        for seed in 0..20 {
            let (mut random, mut queue) = (fastrand::Rng::with_seed(seed), RequestQueue::default());
            (0..1000).for_each(|number| queue.observe(&request("flood", number), true));
            let (mut served, mut now) = (0, 0);
            for step in 0..500 {
                now += random.u64(..2000);
                let flood = queue.take(now);
                assert_eq!(queue.take(now), None, "a namespace has one worker at most");
                if random.u8(..10) == 0 {
                    queue.observe(&request(&format!("team-{step}"), 0), true);
                    let other = queue.take(now).expect("the other namespace is served");
                    queue.release(&other, Ok(()), now);
                }
                if let Some(key) = flood {
                    assert_eq!(key.name, format!("r{served:04}"));
                    queue.release(&key, Ok(()), now);
                    served += 1;
                }
            }
            assert!((BURST + 1..=BURST + now / INTERVAL_MILLIS).contains(&served), "seed {seed}");
        }
    }
}

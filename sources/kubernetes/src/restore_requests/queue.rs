//! Decides which request runs next, so that no namespace starves another. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::resource::{RequestKey, is_open};

/// A namespace may send this many requests at once, and then one per interval.
const BURST: u64 = 20;
const INTERVAL_MILLIS: u64 = 30_000;

#[derive(Default)]
struct NamespaceQueue {
    /// Oldest first.
    open: BTreeSet<RequestKey>,
    is_running: bool,
    /// The monotonic time at which a whole burst is allowed again.
    refilled_millis: u64,
}

/// The requests that have not finished.
#[derive(Default)]
pub(super) struct RequestQueue(BTreeMap<String, NamespaceQueue>);

impl RequestQueue {
    /// Forgets the requests, before they are listed again.
    pub(super) fn clear(&mut self) {
        self.0.values_mut().for_each(|queue| queue.open.clear());
    }

    /// Notes the latest state of a request.
    pub(super) fn observe(&mut self, object: &Value, exists: bool) {
        let key = RequestKey::of(object);
        let open = &mut self.0.entry(key.namespace.clone()).or_default().open;
        match exists && is_open(object) {
            true => open.insert(key),
            false => open.remove(&key),
        };
    }

    /// Returns the oldest request of the idle namespace that has been served least.
    pub(super) fn take(&mut self, now_millis: u64) -> Option<RequestKey> {
        self.0.retain(|_, it| {
            it.is_running || !it.open.is_empty() || it.refilled_millis > now_millis
        });
        let may_run = |queue: &&mut NamespaceQueue| {
            let is_within_limit =
                queue.refilled_millis <= now_millis + (BURST - 1) * INTERVAL_MILLIS;
            !queue.is_running && !queue.open.is_empty() && is_within_limit
        };
        let queue = self.0.values_mut().filter(may_run).min_by_key(|it| it.refilled_millis)?;
        queue.is_running = true;
        queue.open.first().cloned()
    }

    /// Ends a namespace's turn. A request that is not done stays in the queue, behind the other
    /// namespaces, and does not count against the limit.
    pub(super) fn release(&mut self, key: &RequestKey, is_done: bool, now_millis: u64) {
        let Some(queue) = self.0.get_mut(&key.namespace) else { return };
        queue.is_running = false;
        queue.refilled_millis = queue.refilled_millis.max(now_millis);
        if is_done {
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
                    queue.release(&other, true, now);
                }
                if let Some(key) = flood {
                    assert_eq!(key.name, format!("r{served:04}"));
                    queue.release(&key, true, now);
                    served += 1;
                }
            }
            assert!((BURST + 1..=BURST + now / INTERVAL_MILLIS).contains(&served), "seed {seed}");
        }
    }
}

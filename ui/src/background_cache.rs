//! Loads slow parts of a page in the background, so that the page appears first and fills in later.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use client::Result;
use tokio::sync::{Semaphore, watch};

use crate::state::{lock, run_detached};

const ENTRIES_MAX: usize = 300;
const CONCURRENT_LOADS: usize = 4;
/// A failed load is repeated after this time.
const ERROR_LIFETIME: Duration = Duration::from_secs(20);
/// A value is kept for at least this multiple of the time that it took to load.
const REST_FACTOR: u32 = 3;

/// Values by key, each with the time of its last use.
pub(crate) struct BackgroundCache<T> {
    entries: Mutex<HashMap<String, CacheEntry<T>>>,
    permits: Arc<Semaphore>,
}

struct CacheEntry<T> {
    used: Instant,
    version: String,
    slot: watch::Sender<CacheSlot<T>>,
}

struct CacheSlot<T> {
    result: Option<Result<Arc<T>>>,
    /// When the last load ended and how long it took. `None` while a load is in progress.
    loaded: Option<(Instant, Duration)>,
}

/// A value that may still be loading.
pub(crate) struct CachedValue<T>(watch::Receiver<CacheSlot<T>>);

impl<T> Default for BackgroundCache<T> {
    fn default() -> Self {
        Self { entries: Mutex::default(), permits: Arc::new(Semaphore::new(CONCURRENT_LOADS)) }
    }
}

impl<T> CacheSlot<T> {
    fn is_due(&self, is_outdated: bool, lifetime: Duration) -> bool {
        let lifetime = match self.result {
            _ if is_outdated => Duration::ZERO,
            Some(Err(_)) => ERROR_LIFETIME,
            _ => lifetime,
        };
        self.loaded.is_some_and(|(at, took)| at.elapsed() >= lifetime.max(took * REST_FACTOR))
    }
}

impl<T: Send + Sync + 'static> BackgroundCache<T> {
    /// Returns the value of a key. Starts `load` if the value is missing, has another version or is
    /// older than `lifetime`. The previous value remains available in the meantime.
    pub(crate) fn get(
        &self,
        key: &str,
        version: String,
        lifetime: Duration,
        load: impl AsyncFnOnce() -> Result<T> + Send + 'static,
    ) -> CachedValue<T> {
        let mut entries = lock(&self.entries);
        let is_new = !entries.contains_key(key);
        if is_new && entries.len() >= ENTRIES_MAX {
            let oldest = entries.iter().min_by_key(|it| it.1.used).map(|it| it.0.clone());
            entries.remove(&oldest.unwrap_or_default());
        }
        let entry = entries.entry(key.to_owned()).or_insert_with(|| CacheEntry {
            used: Instant::now(),
            version: String::new(),
            slot: watch::channel(CacheSlot { result: None, loaded: None }).0,
        });
        entry.used = Instant::now();
        let is_due = entry.slot.borrow().is_due(entry.version != version, lifetime);
        if is_new || is_due {
            entry.version = version;
            entry.slot.send_modify(|slot| slot.loaded = None);
            let (slot, permits) = (entry.slot.clone(), self.permits.clone());
            let workflow = run_detached(load);
            tokio::spawn(async move {
                let _permit = permits.acquire().await;
                let started = Instant::now();
                let result = Some(workflow.await.flatten().map(Arc::new));
                let loaded = Some((Instant::now(), started.elapsed()));
                slot.send_replace(CacheSlot { result, loaded });
            });
        }
        CachedValue(entry.slot.subscribe())
    }
}

impl<T> CachedValue<T> {
    /// Waits until a load has ended or the deadline has passed. Returns `None` if there is no result yet.
    pub(crate) async fn wait_until(mut self, deadline: Instant) -> Option<Result<Arc<T>>> {
        if Instant::now() < deadline {
            let loaded = self.0.wait_for(|slot| slot.loaded.is_some());
            let _ = tokio::time::timeout_at(deadline.into(), loaded).await;
        }
        self.0.borrow().result.clone()
    }
}

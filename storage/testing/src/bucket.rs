//! An in-memory object store with fault injection, for simulations. It responds immediately, and a
//! callback decides the outcome of each request.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use proto_types::lock;
use storage::bucket::Bucket;

/// The simulated outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimRequestOutcome {
    /// The request succeeds.
    Answered,
    /// The request has no effect and returns an error.
    Refused,
    /// The request takes effect, but its response is lost.
    Unanswered,
    /// The request succeeds, but the first byte of a read is corrupted in transit.
    Garbled,
}

/// A callback that decides the outcome of the next request.
pub type SimOutcomeSource = Arc<dyn Fn() -> SimRequestOutcome + Send + Sync>;

/// The simulated store. Clones share the objects and the callback.
#[derive(Clone)]
pub struct SimObjects {
    inner: Arc<InMemory>,
    outcome_source: SimOutcomeSource,
    /// The deletes that have not taken effect yet, or `None` if deletes are not delayed.
    delayed: Arc<Mutex<Option<Vec<String>>>>,
    /// The requests since [`Self::take_requests`] was last called, if it has been.
    requests: Arc<Mutex<Option<Vec<String>>>>,
    refused: Arc<Mutex<Option<String>>>,
}

impl SimObjects {
    /// Creates an empty store.
    pub fn new(outcome_source: SimOutcomeSource) -> Self {
        Self {
            inner: Arc::default(),
            outcome_source,
            delayed: Arc::default(),
            requests: Arc::default(),
            refused: Arc::default(),
        }
    }

    /// Returns a bucket for this store. It supports only objects that fit in one request.
    pub fn bucket(&self) -> Bucket {
        Bucket::from_immediate_store(Arc::new(self.clone()))
    }

    /// Returns a bucket for the same objects that never fails.
    pub fn without_faults(&self) -> Bucket {
        let (inner, delayed) = (self.inner.clone(), self.delayed.clone());
        Self { inner, delayed, ..Self::new(Arc::new(|| SimRequestOutcome::Answered)) }.bucket()
    }

    /// Returns the requests since the last call, as `METHOD NAME`. A listing counts once per page.
    pub fn take_requests(&self) -> Vec<String> {
        lock(&self.requests).replace(Vec::new()).unwrap_or_default()
    }

    /// Refuses the requests that start with this text, such as `PUT catalog/`.
    pub fn refuse(&self, requests: Option<String>) {
        *lock(&self.refused) = requests;
    }

    /// Accepts deletes from now on, but applies them only in [`Self::deliver_deletes`].
    pub fn delay_deletes(&self) {
        self.lock_delayed().get_or_insert_default();
    }

    /// Returns the object names of the delayed deletes.
    pub fn delayed_deletes(&self) -> Vec<String> {
        self.lock_delayed().clone().unwrap_or_default()
    }

    /// Applies the delayed deletes, and stops delaying.
    pub fn deliver_deletes(&self) {
        let names = self.lock_delayed().take().unwrap_or_default();
        let bucket = self.without_faults();
        for name in names {
            bucket.delete(&name).expect("a store without faults deletes");
        }
    }

    fn lock_delayed(&self) -> MutexGuard<'_, Option<Vec<String>>> {
        lock(&self.delayed)
    }

    fn may_begin(&self, method: &str, path: Option<&Path>) -> Result<SimRequestOutcome> {
        let request = format!("{method} {}", path.map_or("", AsRef::as_ref));
        if let Some(requests) = lock(&self.requests).as_mut() {
            let listed = (method == "LIST").then(|| self.inner.list(path).count().now_or_never());
            requests.extend(vec![request.clone(); 1 + listed.flatten().unwrap_or(0) / 1000]);
        }
        if lock(&self.refused).as_ref().is_some_and(|it| request.starts_with(it)) {
            return Err(unavailable());
        }
        match (self.outcome_source)() {
            SimRequestOutcome::Refused => Err(unavailable()),
            sim_outcome => Ok(sim_outcome),
        }
    }
}

fn unavailable() -> Error {
    Error::Generic { store: "simulated", source: "503 Slow Down".into() }
}

impl SimRequestOutcome {
    fn of<T>(self, done: Result<T>) -> Result<T> {
        if self == Self::Unanswered { Err(unavailable()) } else { done }
    }
}

impl fmt::Display for SimObjects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("sim://objects")
    }
}

impl fmt::Debug for SimObjects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[async_trait]
impl ObjectStore for SimObjects {
    async fn put_opts(
        &self,
        to: &Path,
        bytes: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let sim_outcome = self.may_begin("PUT", Some(to))?;
        sim_outcome.of(self.inner.put_opts(to, bytes, options).await)
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        // Parts are uploaded by spawned tasks, which this store cannot wait for.
        Err(Error::NotImplemented {
            operation: "a long upload".to_owned(),
            implementer: self.to_string(),
        })
    }

    async fn get_opts(&self, from: &Path, options: GetOptions) -> Result<GetResult> {
        let sim_outcome = self.may_begin("GET", Some(from))?;
        let found = sim_outcome.of(self.inner.get_opts(from, options).await)?;
        if sim_outcome != SimRequestOutcome::Garbled {
            return Ok(found);
        }
        let (meta, range) = (found.meta.clone(), found.range.clone());
        let (attributes, extensions) = (found.attributes.clone(), found.extensions.clone());
        let mut bytes = found.bytes().await?.to_vec();
        if let Some(first) = bytes.first_mut() {
            *first ^= 1;
        }
        let payload = GetResultPayload::Stream(futures::stream::iter([Ok(bytes.into())]).boxed());
        Ok(GetResult { payload, meta, range, attributes, extensions })
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        match self.may_begin("DELETE", None) {
            Err(error) => futures::stream::once(async { Err(error) }).boxed(),
            Ok(sim_outcome) if self.lock_delayed().is_some() => {
                let store = self.clone();
                let accepted = locations.map(move |location| {
                    if let (Ok(path), Some(names)) = (&location, store.lock_delayed().as_mut()) {
                        names.push(path.to_string());
                    }
                    sim_outcome.of(location)
                });
                accepted.boxed()
            }
            Ok(sim_outcome) => {
                let deleted = self.inner.delete_stream(locations);
                deleted.map(move |location| sim_outcome.of(location)).boxed()
            }
        }
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        match self.may_begin("LIST", prefix) {
            Err(error) => futures::stream::once(async { Err(error) }).boxed(),
            Ok(_) => self.inner.list(prefix),
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let sim_outcome = self.may_begin("LIST", prefix)?;
        sim_outcome.of(self.inner.list_with_delimiter(prefix).await)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let sim_outcome = self.may_begin("PUT", Some(to))?;
        sim_outcome.of(self.inner.copy_opts(from, to, options).await)
    }
}

#[cfg(test)]
mod tests {
    use storage::bucket::PutOutcome;

    use super::*;

    #[test]
    fn a_request_can_succeed_fail_or_lose_its_response() {
        let outcome_source = std::sync::Mutex::new(vec![
            SimRequestOutcome::Answered,
            SimRequestOutcome::Unanswered,
            SimRequestOutcome::Refused,
        ]);
        let next =
            move || outcome_source.lock().unwrap().pop().unwrap_or(SimRequestOutcome::Answered);
        let store = SimObjects::new(Arc::new(next));
        let (bucket, faultless) = (store.bucket(), store.without_faults());
        bucket.put_new("one", vec![1]).unwrap_err();
        assert_eq!(faultless.size("one").unwrap(), None);
        bucket.put_new("one", vec![1]).unwrap_err();
        assert_eq!(faultless.size("one").unwrap(), Some(1));
        assert_eq!(bucket.put_new("one", vec![2]).unwrap(), PutOutcome::Existed);
        bucket.delete("one").unwrap();
        assert_eq!(bucket.list("").unwrap(), []);
    }
}

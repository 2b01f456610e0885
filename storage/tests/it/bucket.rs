//! Tests for bundles in an object store: the bundle store conformance suite and injected faults.
//! The `tests` package runs the same suite against a real S3 server.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures::stream::BoxStream;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    UploadPart,
};
use proto_types::{BundleId, Code, LogIndex};
use storage::bucket::{Bucket, PART_BYTES};
use storage::bundles::{BucketBundleStore, BundleError, BundleStore};
use storage_testing::bundle_conformance;
use storage_testing::bundles::FaultyBundleStore;
use tokio::runtime::Runtime;

const GENERATION: LogIndex = LogIndex::new(7);

/// A fault that is injected once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StoreFault {
    /// A put fails with 503 and stores nothing.
    Put,
    /// A put succeeds, but its response is lost.
    PutAnswer,
    /// A put stores half of the bytes and reports success.
    PutTruncates,
    /// One part of a multipart upload fails.
    Part,
    /// The completion request of a multipart upload fails.
    Complete,
    /// A get fails with 503.
    Get,
    /// The object is not visible yet.
    NotFoundYet,
    /// A delete fails.
    Delete,
}

/// An in-memory object store with fault injection.
#[derive(Debug, Clone)]
struct FaultyObjectStore {
    inner: Arc<InMemory>,
    wrong: Arc<Mutex<Vec<StoreFault>>>,
    requests: Arc<AtomicUsize>,
}

impl FaultyObjectStore {
    fn new() -> Self {
        Self { inner: Arc::default(), wrong: Arc::default(), requests: Arc::default() }
    }

    fn inject(&self, wrong: StoreFault) {
        self.wrong.lock().unwrap().push(wrong);
    }

    fn take_fault(&self, wrong: StoreFault) -> bool {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let mut all = self.wrong.lock().unwrap();
        all.iter().position(|w| *w == wrong).map(|at| all.remove(at)).is_some()
    }
}

fn unavailable() -> Error {
    Error::Generic { store: "faulty", source: "503 Slow Down".into() }
}

impl fmt::Display for FaultyObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("faulty")
    }
}

#[async_trait]
impl ObjectStore for FaultyObjectStore {
    async fn put_opts(
        &self,
        to: &Path,
        bytes: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        if self.take_fault(StoreFault::Put) {
            return Err(unavailable());
        }
        if self.take_fault(StoreFault::PutTruncates) {
            let all: Vec<u8> = bytes.iter().flat_map(|b| b.to_vec()).collect();
            let half = PutPayload::from(all[..all.len() / 2].to_vec());
            return self.inner.put_opts(to, half, options).await;
        }
        let done = self.inner.put_opts(to, bytes, options).await;
        if self.take_fault(StoreFault::PutAnswer) { Err(unavailable()) } else { done }
    }

    async fn put_multipart_opts(
        &self,
        to: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let inner = self.inner.put_multipart_opts(to, options).await?;
        Ok(Box::new(FaultyUpload { inner, store: self.clone() }))
    }

    async fn get_opts(&self, from: &Path, options: GetOptions) -> Result<GetResult> {
        if self.take_fault(StoreFault::NotFoundYet) {
            return Err(Error::NotFound { path: from.to_string(), source: "not yet".into() });
        }
        if !options.head && self.take_fault(StoreFault::Get) {
            return Err(unavailable());
        }
        self.inner.get_opts(from, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        if self.take_fault(StoreFault::Delete) {
            return Box::pin(futures::stream::once(async { Err(unavailable()) }));
        }
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

#[derive(Debug)]
struct FaultyUpload {
    inner: Box<dyn MultipartUpload>,
    store: FaultyObjectStore,
}

#[async_trait]
impl MultipartUpload for FaultyUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        if self.store.take_fault(StoreFault::Part) {
            return Box::pin(async { Err(unavailable()) });
        }
        self.inner.put_part(data)
    }

    async fn complete(&mut self) -> Result<PutResult> {
        if self.store.take_fault(StoreFault::Complete) {
            return Err(unavailable());
        }
        self.inner.complete().await
    }

    async fn abort(&mut self) -> Result<()> {
        self.inner.abort().await
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

fn over(store: impl ObjectStore, runtime: &Runtime) -> BucketBundleStore {
    let bucket = Bucket::from_store(Arc::new(store), "fleet", runtime.handle().clone());
    BucketBundleStore::new(bucket, GENERATION)
}

fn put(store: &BucketBundleStore, content: &[u8]) -> std::result::Result<BundleId, BundleError> {
    let id = BundleId::of(content);
    let from = store.begin(&id, content.len() as u64)?;
    if from < content.len() as u64 {
        store.write(&id, from, &content[usize::try_from(from).unwrap()..])?;
    }
    store.finish(&id, content.len() as u64).map(|()| id)
}

fn multipart_content() -> Vec<u8> {
    (0..PART_BYTES * 2 + 12_345).map(|i| (i % 249) as u8).collect()
}

#[test]
fn bucket_store_conforms_on_every_backend() {
    let runtime = runtime();
    bundle_conformance::run(|| over(InMemory::new(), &runtime));
    bundle_conformance::run(|| over(FaultyObjectStore::new(), &runtime));
    bundle_conformance::run(|| FaultyBundleStore::new(Arc::new(over(InMemory::new(), &runtime))));
    let directory = tempfile::tempdir().unwrap();
    let next = AtomicUsize::new(0);
    bundle_conformance::run(|| {
        let own = directory.path().join(next.fetch_add(1, Ordering::Relaxed).to_string());
        std::fs::create_dir(&own).unwrap();
        over(LocalFileSystem::new_with_prefix(own).unwrap().with_fsync(true), &runtime)
    });
}

#[test]
fn bucket_generations_use_separate_object_names() {
    let runtime = runtime();
    let memory = Arc::new(InMemory::new());
    let bucket = Bucket::from_store(memory.clone(), "fleet", runtime.handle().clone());
    let store = BucketBundleStore::new(bucket, GENERATION);
    let id = put(&store, b"sealed").unwrap();
    let hex = id.to_string();
    let path = Path::from(format!("fleet/{}/{}/{hex}-7", &hex[..2], &hex[2..4]));
    let found = runtime.block_on(async { memory.get(&path).await?.bytes().await }).unwrap();
    assert_eq!(&found[..], b"sealed");
    let later = store.for_generation(LogIndex::new(9));
    assert!(!later.contains(&id).unwrap());
    put(&later, b"sealed").unwrap();
    // A late deletion of the first generation must not affect the later one.
    store.delete(&id).unwrap();
    assert_eq!(later.read(&id).unwrap(), b"sealed");
    let objects = later.objects().unwrap();
    assert_eq!(objects.len(), 1);
    assert_eq!((objects[0].0.id, objects[0].1), (id, LogIndex::new(9)));
}

#[test]
fn bucket_faults_are_reported_and_retries_succeed() {
    let runtime = runtime();
    for (wrong, content) in [
        (StoreFault::Put, b"short".to_vec()),
        (StoreFault::PutAnswer, b"short".to_vec()),
        (StoreFault::Get, b"short".to_vec()),
        (StoreFault::Part, multipart_content()),
        (StoreFault::Complete, multipart_content()),
        (StoreFault::Get, multipart_content()),
    ] {
        let faulty = FaultyObjectStore::new();
        let store = over(faulty.clone(), &runtime);
        faulty.inject(wrong);
        let error = put(&store, &content).unwrap_err();
        assert_eq!(error.code(), Code::Unavailable, "{wrong:?}: {error}");
        assert!(error.to_string().contains("503 Slow Down"), "{wrong:?}: {error}");
        let id = put(&store, &content).unwrap_or_else(|e| panic!("{wrong:?}, again: {e}"));
        store.verify(&id).unwrap();
        assert_eq!(store.partials().unwrap(), []);
    }
    let faulty = FaultyObjectStore::new();
    let store = over(faulty.clone(), &runtime);
    let id = put(&store, b"short").unwrap();
    faulty.inject(StoreFault::Delete);
    assert_eq!(store.delete(&id).unwrap_err().code(), Code::Unavailable);
    assert!(store.contains(&id).unwrap());
}

#[test]
fn bucket_corrupted_upload_is_detected_on_read_back() {
    let runtime = runtime();
    let faulty = FaultyObjectStore::new();
    let store = over(faulty.clone(), &runtime);
    faulty.inject(StoreFault::PutTruncates);
    let id = BundleId::of(b"sealed bytes");
    let error = put(&store, b"sealed bytes").unwrap_err();
    assert!(matches!(error, BundleError::Damaged { .. }), "{error}");
    assert!(!store.contains(&id).unwrap());
    assert_eq!(store.quarantined().unwrap()[0].bytes, 6);
    assert_eq!(put(&store, b"sealed bytes").unwrap(), id);
    assert_eq!(store.quarantined().unwrap(), []);
}

#[test]
fn bucket_object_survives_concurrent_quarantine() {
    let runtime = runtime();
    let store = over(InMemory::new(), &runtime);
    let id = put(&store, b"sealed").unwrap();
    store.quarantine(&id).unwrap();
    assert!(store.restore_from_quarantine(&id).unwrap());
    // A second reader has also copied the object to quarantine, and now deletes the original.
    let name = store.bucket().list("").unwrap().remove(0).name;
    assert!(name.ends_with(&format!("{id}-7")) && !name.starts_with("quarantine"), "{name}");
    store.bucket().delete(&name).unwrap();
    assert!(!store.contains(&id).unwrap());
    assert!(store.restore_from_quarantine(&id).unwrap());
    assert_eq!(store.read(&id).unwrap(), b"sealed");
    store.delete(&id).unwrap();
    assert!(!store.restore_from_quarantine(&id).unwrap(), "deleted is deleted");
    assert_eq!(store.bucket().list("").unwrap(), []);
}

#[test]
fn bucket_upload_is_not_acknowledged_until_visible() {
    let runtime = runtime();
    let faulty = FaultyObjectStore::new();
    let store = over(faulty.clone(), &runtime);
    let id = BundleId::of(b"sealed");
    store.begin(&id, 6).unwrap();
    store.write(&id, 0, b"sealed").unwrap();
    // The object is not visible yet when the upload is read back.
    faulty.inject(StoreFault::NotFoundYet);
    let error = store.finish(&id, 6).unwrap_err();
    assert!(matches!(error, BundleError::NotFound { .. }), "{error}");
    assert_eq!(put(&store, b"sealed").unwrap(), id, "it is there by now");
}

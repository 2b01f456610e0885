//! Blocking client for an object store: S3, Google Cloud Storage, Azure Blob Storage or a local
//! directory.
//!
//! It stores bundles and scheduled snapshots, but is unaware of their formats. Calls block on the
//! given runtime, so make them from a thread that may block.
//!
//! Large objects are read in chunks with one request each, so that every request has a bounded size
//! and is retried independently.

pub mod bundle_objects;
mod directory;
mod error;
mod open;
mod options;
mod past_view;
mod s3_client;
mod timeouts;
mod token_command;
mod transfer;
mod versions;

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{
    GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload,
};
use proto_types::{Code, Sha256};
use tokio::runtime::{EnterGuard, Handle};

pub use error::{BucketError, READ_ONLY_ADVICE};
use error::{BucketErrorCause, BucketOperation};
use open::Scheme;
pub use open::{BucketSettings, BucketSettingsError};
pub use options::PROFILE_VARIABLES;
pub use past_view::histories;
pub use transfer::{ObjectReader, ObjectWriter};
pub use versions::{DefaultRetention, StoredVersion};

/// Chunk size for reading large objects, and the minimum part size of a multipart upload.
pub const PART_BYTES: usize = 8 << 20;
/// Maximum number of attempts for a put that conflicts with a concurrent put of the same name.
const PUT_ATTEMPTS: u32 = 5;
/// Amount by which the delay between those attempts increases.
const PUT_PAUSE: Duration = Duration::from_millis(100);

/// Size limits and the request timeout of an object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BucketLimits {
    /// Maximum number of parts per upload. S3 and Google allow 10,000, and Azure more.
    pub parts_max: u64,
    /// Maximum size of an object in bytes.
    pub object_bytes_max: u64,
    /// Idle time after which a small request is resent. Large requests get a multiple of it.
    pub silence: Duration,
}

impl Default for BucketLimits {
    fn default() -> Self {
        Self { parts_max: 10_000, object_bytes_max: 5 << 40, silence: Duration::from_secs(15) }
    }
}

/// An object store and a key prefix under which all objects are kept. Cloning is cheap.
#[derive(Clone)]
pub struct Bucket {
    way: Arc<RwLock<StoreClient>>,
    prefix: Path,
    waits: BlockingMode,
    shown: Arc<str>,
    scheme: Scheme,
    limits: BucketLimits,
    delete_guard: Option<DeleteGuard>,
    /// Whether this is a view from [`Bucket::at`].
    is_past: bool,
    /// Whether the last put through any clone returned a version ID.
    last_put_versioned: Arc<RwLock<Option<bool>>>,
}

/// Runs before each delete, and returns the reason if the delete must not be sent.
type DeleteGuard = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// The client through which the store is accessed.
#[derive(Clone)]
struct StoreClient {
    store: Arc<dyn ObjectStore>,
    /// Fallback client for a store that turns out not to support checksums.
    without_checksums: Option<Arc<dyn ObjectStore>>,
    s3: Option<Arc<s3_client::S3Client>>,
}

impl StoreClient {
    fn new(store: Arc<dyn ObjectStore>) -> Self {
        Self { store, without_checksums: None, s3: None }
    }
}

/// Determines how a blocking call waits for a request.
#[derive(Clone)]
enum BlockingMode {
    /// Blocks on this runtime. The calling thread must be allowed to block.
    On(Handle),
    /// Never waits, because an in-memory store responds immediately.
    Never,
}

impl BlockingMode {
    fn block_on<F: Future>(&self, request: F) -> F::Output {
        // Tokio's code is compiled for each type of future.
        let request = request.boxed_local();
        match self {
            Self::On(runtime) => runtime.block_on(request),
            Self::Never => request.now_or_never().expect("a store in memory answers at once"),
        }
    }

    fn pause(&self, time: Duration) {
        if let Self::On(runtime) = self {
            runtime.block_on(async { tokio::time::sleep(time).await });
        }
    }

    /// Enters the runtime, for operations that spawn tasks.
    fn enter(&self) -> Option<EnterGuard<'_>> {
        match self {
            Self::On(runtime) => Some(runtime.enter()),
            Self::Never => None,
        }
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bucket").field(&self.shown).finish()
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

/// The result of a conditional put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutOutcome {
    /// The object did not exist and was created.
    Created,
    /// An object with this name already existed and was left unchanged.
    Existed,
}

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedObject {
    /// The name, relative to the prefix.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
}

impl Bucket {
    /// Wraps an existing store. All object names start with `prefix`.
    pub fn from_store(store: Arc<dyn ObjectStore>, prefix: &str, runtime: Handle) -> Self {
        let shown = store.to_string();
        let way = StoreClient::new(store);
        Self::new(way, Path::from(prefix), BlockingMode::On(runtime), &shown)
    }

    /// Wraps a store that completes every request immediately, such as one in memory, and so needs no
    /// runtime. A request that would wait panics, and objects must fit in one request.
    pub fn from_immediate_store(store: Arc<dyn ObjectStore>) -> Self {
        let shown = store.to_string();
        let way = StoreClient::new(store);
        Self::new(way, Path::default(), BlockingMode::Never, &shown)
    }

    /// Creates a bucket without provider-specific settings.
    fn new(way: StoreClient, prefix: Path, waits: BlockingMode, shown: &str) -> Self {
        let (way, shown) = (Arc::new(RwLock::new(way)), shown.into());
        Self {
            way,
            prefix,
            waits,
            shown,
            scheme: Scheme::File,
            limits: BucketLimits::default(),
            delete_guard: None,
            is_past: false,
            last_put_versioned: Arc::default(),
        }
    }

    /// Returns a handle that sends a delete only after `guard` has succeeded.
    #[must_use]
    pub fn with_delete_guard(
        &self,
        guard: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Self { delete_guard: Some(Arc::new(guard)), ..self.clone() }
    }

    /// Returns a handle whose deletes are not checked.
    #[must_use]
    pub fn without_delete_guard(&self) -> Self {
        Self { delete_guard: None, ..self.clone() }
    }

    /// Returns the part of this bucket under `directory`.
    #[must_use]
    pub fn subdirectory(&self, directory: &str) -> Self {
        let shown = format!("{}/{directory}", self.shown.trim_end_matches('/'));
        Self { prefix: self.path(directory), shown: shown.into(), ..self.clone() }
    }

    /// Switches this bucket and its clones to the client of `other`, which must be the same
    /// location with different credentials. Requests in progress keep the previous client.
    pub fn use_credentials_of(&self, other: &Self) {
        let way = other.client();
        *self.way.write().unwrap_or_else(PoisonError::into_inner) = way;
    }

    fn client(&self) -> StoreClient {
        self.way.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn store(&self) -> Arc<dyn ObjectStore> {
        self.client().store
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), |path, part| path.join(part))
    }

    fn failed(
        &self,
        action: BucketOperation,
        name: &str,
        cause: impl Into<BucketErrorCause>,
    ) -> BucketError {
        let what = if name.is_empty() { self.to_string() } else { format!("{name} in {self}") };
        BucketError::new(action, what, self.scheme, cause.into())
    }

    /// Builds the error for a failed read. Without permission to list the whole bucket, S3 returns
    /// the same error for a missing object as for a forbidden one. A listing shows which it is, or
    /// which permission is missing.
    fn read_error(&self, name: &str, error: object_store::Error) -> BucketError {
        if self.scheme != Scheme::S3
            || !matches!(error, object_store::Error::PermissionDenied { .. })
        {
            return self.failed(BucketOperation::Read, name, error);
        }
        if self.is_past {
            return self.failed(BucketOperation::ReadVersion, name, error);
        }
        let (path, store) = (self.path(name), self.store());
        match self.waits.block_on(store.list_with_delimiter(path.parent().as_ref())) {
            Ok(listed) if listed.objects.iter().any(|object| object.location == path) => {
                self.failed(BucketOperation::Read, name, error)
            }
            Ok(_) => {
                let absent = BucketErrorCause::Own(
                    Code::BundleNotFound,
                    "the object does not exist".to_owned(),
                );
                self.failed(BucketOperation::Read, name, absent)
            }
            Err(error) => self.failed(BucketOperation::List, "", error),
        }
    }

    /// Sends the first request of a write. If the store rejects the checksum header, checksums are
    /// disabled from then on.
    fn write<T>(
        &self,
        request: impl AsyncFn(&dyn ObjectStore) -> object_store::Result<T>,
    ) -> object_store::Result<T> {
        let StoreClient { store, without_checksums, s3 } = self.client();
        match (self.waits.block_on(request(&*store)), without_checksums) {
            (Err(error), Some(store)) if error::is_checksum_unsupported(&error) => {
                let written = self.waits.block_on(request(&*store))?;
                tracing::info!(bucket = %self, "the object store does not support checksums; disabling them");
                let mut way = self.way.write().unwrap_or_else(PoisonError::into_inner);
                // Do not overwrite a client that was replaced with new credentials in the meantime.
                if way.without_checksums.as_ref().is_some_and(|now| Arc::ptr_eq(now, &store)) {
                    *way = StoreClient { store, without_checksums: None, s3 };
                }
                Ok(written)
            }
            (written, _) => written,
        }
    }

    fn put(&self, name: &str, bytes: &PutPayload, mode: &PutMode) -> object_store::Result<()> {
        let path = self.path(name);
        let written = self.write(async |store| {
            let options = PutOptions { mode: mode.clone(), ..PutOptions::default() };
            store.put_opts(&path, bytes.clone(), options).await
        })?;
        // S3 returns the ID `null` while versioning is suspended.
        let is_versioned = written.version.is_some_and(|id| !id.is_empty() && id != "null");
        *self.last_put_versioned.write().unwrap_or_else(PoisonError::into_inner) =
            Some(is_versioned).filter(|_| self.reports_versions());
        Ok(())
    }

    /// Google returns a generation for every write, whether or not it keeps the earlier ones.
    const fn reports_versions(&self) -> bool {
        matches!(self.scheme, Scheme::S3 | Scheme::Azure)
    }

    /// Returns whether the last put created a version, if there was one and the store reports that.
    pub fn is_versioned(&self) -> Option<bool> {
        *self.last_put_versioned.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates [`Self::is_versioned`] by overwriting an object, unless the store cannot tell.
    pub fn probe_versioning(&self, name: &str) -> Result<(), BucketError> {
        if !self.reports_versions() {
            return Ok(());
        }
        let written = self.put(name, &PutPayload::from_static(b"probe\n"), &PutMode::Overwrite);
        written.map_err(|error| self.failed(BucketOperation::Write, name, error))
    }

    /// Puts an object of up to a few megabytes, unless one with this name exists.
    pub fn put_new(
        &self,
        name: &str,
        bytes: impl Into<PutPayload>,
    ) -> Result<PutOutcome, BucketError> {
        let bytes = bytes.into();
        for tried in 0..PUT_ATTEMPTS {
            self.waits.pause(PUT_PAUSE * tried);
            match self.put(name, &bytes, &PutMode::Create) {
                Ok(()) => return Ok(PutOutcome::Created),
                // `object_store` also returns this for S3's 409 response, which means that a
                // concurrent request conflicted and the put should be retried.
                Err(object_store::Error::AlreadyExists { .. }) => {
                    if self.size(name)?.is_some() {
                        return Ok(PutOutcome::Existed);
                    }
                }
                Err(error) => return Err(self.failed(BucketOperation::Write, name, error)),
            }
        }
        let text = format!(
            "the object store reported {PUT_ATTEMPTS} times that the object exists, but does not \
                 return it"
        );
        Err(self.failed(
            BucketOperation::Write,
            name,
            BucketErrorCause::Own(Code::Unavailable, text),
        ))
    }

    /// Returns whether the store refuses to create an object that exists. `content` must be that
    /// object's content, because a store that ignores the condition overwrites it.
    pub fn check_conditional_writes(
        &self,
        existing: &str,
        content: Vec<u8>,
    ) -> Result<bool, BucketError> {
        match self.put(existing, &content.into(), &PutMode::Create) {
            Ok(()) => Ok(false),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(true),
            Err(error) => Err(self.failed(BucketOperation::Write, existing, error)),
        }
    }

    /// Returns an object's size, or `None` if it does not exist.
    pub fn size(&self, name: &str) -> Result<Option<u64>, BucketError> {
        let found = self.waits.block_on(self.store().head(&self.path(name)));
        match found.map_err(|error| self.read_error(name, error)) {
            Ok(found) => Ok(Some(found.size)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads a range of an object. Returns fewer bytes than requested only at the object's end. Use
    /// [`BucketError::is_not_found`] to detect a missing object.
    pub fn read_range(
        &self,
        name: &str,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Vec<u8>, BucketError> {
        let path = self.path(name);
        let mut read = Vec::new();
        while read.len() < bytes_max {
            let from = offset + read.len() as u64;
            let length = (bytes_max - read.len()).min(PART_BYTES) as u64;
            let piece = self.waits.block_on(self.get_range(&path, from, length));
            let Some((piece, _)) = piece.map_err(|error| self.read_error(name, error))? else {
                break;
            };
            let is_last = (piece.len() as u64) < length;
            read.extend_from_slice(&piece);
            if is_last {
                break;
            }
        }
        Ok(read)
    }

    /// Reads a range with one request, and returns it with the object's size. Returns `None` if the
    /// range starts at or after the object's end.
    async fn get_range(
        &self,
        path: &Path,
        from: u64,
        length: u64,
    ) -> Result<Option<(bytes::Bytes, u64)>, object_store::Error> {
        let range = Some(GetRange::Bounded(from..from + length));
        let store = self.store();
        let asked = store.get_opts(path, GetOptions { range, ..GetOptions::default() }).await;
        match asked {
            Ok(answer) => {
                let size = answer.meta.size;
                Ok(Some((answer.bytes().await?, size)))
            }
            Err(
                error @ (object_store::Error::NotFound { .. }
                | object_store::Error::PermissionDenied { .. }),
            ) => Err(error),
            Err(error) if error.to_string().contains("<Code>InvalidRange<") => Ok(None),
            // Other stores return different errors for a range past the end, so check the object's
            // size.
            Err(error) => match store.head(path).await {
                Ok(found) if found.size <= from => Ok(None),
                _ => Err(error),
            },
        }
    }

    /// Reads a whole object and returns its SHA-256 and size. Use [`BucketError::is_not_found`] to
    /// detect a missing object.
    pub fn digest(&self, name: &str) -> Result<([u8; 32], u64), BucketError> {
        let path = self.path(name);
        let mut hash = Sha256::new();
        let (mut bytes, mut size) = (0_u64, 0_u64);
        loop {
            // The first response reveals the size. The remaining parts are then read concurrently.
            let offsets = (bytes..size.max(bytes + 1)).step_by(PART_BYTES);
            let mut parts = stream::iter(offsets)
                .map(|from| self.get_range(&path, from, PART_BYTES as u64))
                .buffered(transfer::PARTS_IN_FLIGHT);
            while let Some(part) = self.waits.block_on(parts.next()) {
                let part = part.map_err(|error| self.read_error(name, error))?;
                let (piece, object_size) = part.unwrap_or_default();
                hash.update(&piece);
                bytes += piece.len() as u64;
                size = object_size;
                if piece.len() < PART_BYTES {
                    return Ok((hash.finalize(), bytes));
                }
            }
        }
    }

    /// Returns a reader for the whole object.
    pub fn reader(&self, name: &str) -> ObjectReader {
        ObjectReader::new(self.clone(), name)
    }

    /// Deletes an object. Succeeds if it does not exist.
    pub fn delete(&self, name: &str) -> Result<(), BucketError> {
        if let Some(Err(reason)) = self.delete_guard.as_ref().map(|guard| guard()) {
            let cause = BucketErrorCause::Own(Code::Unavailable, reason);
            return Err(self.failed(BucketOperation::Delete, name, cause));
        }
        match self.waits.block_on(self.store().delete(&self.path(name))) {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(BucketOperation::Delete, name, error)),
        }
    }

    /// Lists the objects under `directory`, or all objects if it is empty, sorted by name. This is
    /// for display and reports only: a listing never decides which objects are deleted.
    pub fn list(&self, directory: &str) -> Result<Vec<ListedObject>, BucketError> {
        let prefix = if directory.is_empty() { self.prefix.clone() } else { self.path(directory) };
        let store = self.store();
        let listing = store.list(Some(&prefix)).try_collect::<Vec<_>>();
        let found = self
            .waits
            .block_on(listing)
            .map_err(|error| self.failed(BucketOperation::List, directory, error))?;
        let mut listed: Vec<ListedObject> = found
            .into_iter()
            .filter_map(|meta| {
                Some(ListedObject { name: self.name_of(&meta.location)?, bytes: meta.size })
            })
            .collect();
        listed.sort();
        Ok(listed)
    }

    /// Checks that the prefix can be listed, by requesting the first page. A wrong endpoint can
    /// accept reads and writes and fail only here.
    pub fn check_listable(&self) -> Result<(), BucketError> {
        let mut listing = self.store().list(Some(&self.prefix));
        let first = self.waits.block_on(listing.try_next());
        first.map(drop).map_err(|error| self.failed(BucketOperation::List, "", error))
    }

    /// Calls `each` with every object's name, size and version, fetching one page at a time. The
    /// version changes when the object is overwritten with different bytes. Some stores also change
    /// it for identical bytes.
    pub fn for_each_object(&self, mut each: impl FnMut(&str, u64, u64)) -> Result<(), BucketError> {
        let store = self.store();
        let listing = store.list(Some(&self.prefix)).try_for_each(|meta| {
            if let Some(name) = self.name_of(&meta.location) {
                each(&name, meta.size, version_hash(&meta));
            }
            std::future::ready(Ok(()))
        });
        self.waits.block_on(listing).map_err(|error| self.failed(BucketOperation::List, "", error))
    }

    /// Returns the name relative to the prefix.
    fn name_of(&self, path: &Path) -> Option<String> {
        let parts: Vec<_> =
            path.prefix_match(&self.prefix)?.map(|part| part.as_ref().to_owned()).collect();
        Some(parts.join("/"))
    }
}

/// Returns a hash that identifies an object's version. It is stable only within this process.
fn version_hash(meta: &ObjectMeta) -> u64 {
    let mut hasher = DefaultHasher::new();
    match &meta.e_tag {
        Some(tag) => tag.hash(&mut hasher),
        None => meta.last_modified.timestamp_millis().hash(&mut hasher),
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[test]
    fn an_object_can_be_put_read_listed_and_deleted() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let bucket = Bucket::from_store(store.clone(), "a/b", runtime.handle().clone());
        assert_eq!(bucket.put_new("x/one", vec![1; 10]).unwrap(), PutOutcome::Created);
        assert_eq!(bucket.put_new("x/one", vec![2; 99]).unwrap(), PutOutcome::Existed);
        assert_eq!(bucket.size("x/one").unwrap(), Some(10));
        assert_eq!(bucket.read_range("x/one", 8, 10).unwrap(), [1, 1]);
        assert_eq!(bucket.read_range("x/one", 10, 10).unwrap(), [0_u8; 0]);
        assert_eq!(bucket.read_range("x/one", 50, 10).unwrap(), [0_u8; 0]);
        assert!(bucket.read_range("x/two", 0, 10).unwrap_err().is_not_found());
        let digest = Sha256::digest([1; 10]);
        assert_eq!(bucket.copy("x/one", "z", &[0; 32]).unwrap(), digest, "not what was meant");
        assert_eq!(bucket.copy("x/one", "y", &digest).unwrap(), digest);
        let names: Vec<_> = bucket.list("").unwrap().into_iter().map(|o| o.name).collect();
        assert_eq!(names, ["x/one", "y"]);
        let other = Bucket::from_store(store, "", runtime.handle().clone());
        assert_eq!(other.list("").unwrap()[0].name, "a/b/x/one");
        bucket.delete("x/one").unwrap();
        bucket.delete("x/one").unwrap();
        assert_eq!(bucket.size("x/one").unwrap(), None);
    }

    #[test]
    fn a_failing_guard_prevents_the_delete() {
        let bucket = Bucket::from_immediate_store(Arc::new(InMemory::new()));
        let guarded = bucket.with_delete_guard(|| Err("claimed".to_owned()));
        guarded.put_new("x/one", vec![1]).unwrap();
        assert_eq!(guarded.delete("x/one").unwrap_err().code(), Code::Unavailable);
        guarded.subdirectory("x").delete("one").unwrap_err();
        assert_eq!(bucket.size("x/one").unwrap(), Some(1));
        guarded.without_delete_guard().delete("x/one").unwrap();
        assert_eq!(bucket.size("x/one").unwrap(), None);
    }

    #[test]
    fn a_multipart_object_appears_only_when_finished() {
        use std::io::{Read, Write};
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let bucket = Bucket::from_store(Arc::new(InMemory::new()), "", runtime.handle().clone());
        let content: Vec<u8> = (0..PART_BYTES * 2 + 777).map(|i| (i % 251) as u8).collect();
        let mut writer = bucket.writer("long", content.len() as u64).unwrap();
        for piece in content.chunks(1_000_003) {
            writer.write_all(piece).unwrap();
        }
        assert_eq!(bucket.size("long").unwrap(), None);
        writer.finish().unwrap();
        let mut read = Vec::new();
        bucket.reader("long").read_to_end(&mut read).unwrap();
        assert!(read == content);
        let digest: [u8; 32] = Sha256::digest(&content);
        assert_eq!(bucket.digest("long").unwrap(), (digest, content.len() as u64));
        let mut given_up = bucket.writer("given-up", content.len() as u64).unwrap();
        given_up.write_all(&content).unwrap();
        given_up.abort();
        assert_eq!(bucket.size("given-up").unwrap(), None);
    }
}

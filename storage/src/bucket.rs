//! An object store: S3, Google Cloud Storage, Azure Blob Storage, or a directory. What bundles
//! and scheduled snapshots are put into; it knows neither. Blocking, over the runtime that is
//! handed in: call it on a thread that may block.
//!
//! Long objects are read in pieces, each a request of its own, so that every request has a bounded
//! length and is tried again by itself.

mod directory;
mod error;
mod open;
mod options;
mod patience;
pub mod sim;
mod transfer;

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures::{FutureExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload,
};
use proto_types::{Code, Sha256};
use tokio::runtime::{EnterGuard, Handle};

use error::{Action, Cause};
pub use error::{BucketError, READ_ONLY_ADVICE};
use open::Scheme;
pub use open::{BucketSettings, SettingsError};
pub use transfer::{ObjectReader, ObjectWriter};

/// Bytes of one piece of a long read, and of one part of a long upload at least.
pub const PART_BYTES: usize = 8 << 20;
/// A put that meets another one of the same name is tried so often,
const PUTS: u32 = 5;
/// with pauses that grow by this.
const PUT_PAUSE: Duration = Duration::from_millis(100);

/// What stores take, and how long they may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Parts of one upload: S3 and Google take 10,000, Azure more.
    pub parts_max: u64,
    /// Bytes of one object.
    pub object_bytes_max: u64,
    /// After this a short request is sent again; long ones get a multiple.
    pub silence: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { parts_max: 10_000, object_bytes_max: 5 << 40, silence: Duration::from_secs(15) }
    }
}

/// Where objects are kept: a store and a prefix that all names begin with. Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    way: Arc<RwLock<Way>>,
    prefix: Path,
    waits: Waits,
    shown: Arc<str>,
    scheme: Scheme,
    limits: Limits,
}

/// How the store is asked.
#[derive(Clone)]
struct Way {
    store: Arc<dyn ObjectStore>,
    /// Takes its place when the store turns out to know no checksums.
    without_checksums: Option<Arc<dyn ObjectStore>>,
}

/// How a call waits for the store.
#[derive(Clone)]
enum Waits {
    /// On this runtime, from a thread that may block.
    On(Handle),
    /// Not at all: a store in memory answers at once.
    Never,
}

impl Waits {
    fn block_on<F: Future>(&self, request: F) -> F::Output {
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

    /// For what begins tasks of its own.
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

/// What a conditional put found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Put {
    /// The name was free, and the object is there now.
    Created,
    /// There is an object of this name already, and it was left alone.
    Existed,
}

/// An object, as a listing shows it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    /// Its name below the prefix.
    pub name: String,
    /// Its length.
    pub bytes: u64,
}

impl Bucket {
    /// Wraps a store that is there already; every name begins with `prefix`.
    #[must_use]
    pub fn over(store: Arc<dyn ObjectStore>, prefix: &str, runtime: Handle) -> Self {
        let shown = store.to_string();
        let way = Way { store, without_checksums: None };
        Self::new(way, Path::from(prefix), Waits::On(runtime), &shown)
    }

    /// Of no provider.
    fn new(way: Way, prefix: Path, waits: Waits, shown: &str) -> Self {
        let (way, shown) = (Arc::new(RwLock::new(way)), shown.into());
        Self { way, prefix, waits, shown, scheme: Scheme::File, limits: Limits::default() }
    }

    /// From now on, this bucket and its clones ask the way that `other` does: the same place, with
    /// other credentials. What is under way goes on as it began.
    pub fn go_as(&self, other: &Self) {
        let way = other.way();
        *self.way.write().unwrap_or_else(PoisonError::into_inner) = way;
    }

    fn way(&self) -> Way {
        self.way.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn store(&self) -> Arc<dyn ObjectStore> {
        self.way().store
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), |path, part| path.join(part))
    }

    fn failed(&self, action: Action, name: &str, cause: impl Into<Cause>) -> BucketError {
        let what = if name.is_empty() { self.to_string() } else { format!("{name} in {self}") };
        BucketError::new(action, what, self.scheme, cause.into())
    }

    /// Why an object was not read. S3 refuses a name that is free as it refuses one that is forbidden, to all
    /// who may not list the whole bucket: a list tells which it is, or which right is missing.
    fn unread(&self, name: &str, error: object_store::Error) -> BucketError {
        if self.scheme != Scheme::S3
            || !matches!(error, object_store::Error::PermissionDenied { .. })
        {
            return self.failed(Action::Read, name, error);
        }
        let (path, store) = (self.path(name), self.store());
        match self.waits.block_on(store.list_with_delimiter(path.parent().as_ref())) {
            Ok(listed) if listed.objects.iter().any(|object| object.location == path) => {
                self.failed(Action::Read, name, error)
            }
            Ok(_) => {
                let absent =
                    Cause::Own(Code::BundleNotFound, "the object does not exist".to_owned());
                self.failed(Action::Read, name, absent)
            }
            Err(error) => self.failed(Action::List, "", error),
        }
    }

    /// Makes the first request of a write. A store that refuses its checksum is sent none from now on.
    fn write<T>(
        &self,
        request: impl AsyncFn(&dyn ObjectStore) -> object_store::Result<T>,
    ) -> object_store::Result<T> {
        let Way { store, without_checksums } = self.way();
        match (self.waits.block_on(request(&*store)), without_checksums) {
            (Err(error), Some(store)) if error::knows_no_checksum(&error) => {
                let written = self.waits.block_on(request(&*store))?;
                tracing::info!(bucket = %self, "the object store does not support checksums; disabling them");
                let mut way = self.way.write().unwrap_or_else(PoisonError::into_inner);
                // Unless other credentials came meanwhile.
                if way.without_checksums.as_ref().is_some_and(|now| Arc::ptr_eq(now, &store)) {
                    *way = Way { store, without_checksums: None };
                }
                Ok(written)
            }
            (written, _) => written,
        }
    }

    fn put(&self, name: &str, bytes: &PutPayload, mode: &PutMode) -> object_store::Result<()> {
        let path = self.path(name);
        self.write(async |store| {
            let options = PutOptions { mode: mode.clone(), ..PutOptions::default() };
            store.put_opts(&path, bytes.clone(), options).await.map(drop)
        })
    }

    /// Puts an object of a few megabytes where there is none of this name.
    ///
    /// # Errors
    /// As the store reports it.
    pub fn put_new(&self, name: &str, bytes: impl Into<PutPayload>) -> Result<Put, BucketError> {
        let bytes = bytes.into();
        for tried in 0..PUTS {
            self.waits.pause(PUT_PAUSE * tried);
            match self.put(name, &bytes, &PutMode::Create) {
                Ok(()) => return Ok(Put::Created),
                // The library says so of S3's 409, too, which means: another request was at this name, try again.
                Err(object_store::Error::AlreadyExists { .. }) => {
                    if self.size(name)?.is_some() {
                        return Ok(Put::Existed);
                    }
                }
                Err(error) => return Err(self.failed(Action::Write, name, error)),
            }
        }
        let text = format!(
            "the object store reported {PUTS} times that the object exists, but does not \
                 return it"
        );
        Err(self.failed(Action::Write, name, Cause::Own(Code::Unavailable, text)))
    }

    /// The length of an object, if there is one.
    ///
    /// # Errors
    /// As the store reports it; absence is no error.
    pub fn size(&self, name: &str) -> Result<Option<u64>, BucketError> {
        let found = self.waits.block_on(self.store().head(&self.path(name)));
        match found.map_err(|error| self.unread(name, error)) {
            Ok(found) => Ok(Some(found.size)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Part of an object; fewer bytes than asked for only at its end.
    ///
    /// # Errors
    /// As the store reports it; see [`BucketError::is_not_found`].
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
            let piece = self.waits.block_on(self.piece(&path, from, length));
            let Some(piece) = piece.map_err(|error| self.unread(name, error))? else { break };
            let is_last = (piece.len() as u64) < length;
            read.extend_from_slice(&piece);
            if is_last {
                break;
            }
        }
        Ok(read)
    }

    /// One request; nothing when the range begins at the object's end or behind it.
    async fn piece(
        &self,
        path: &Path,
        from: u64,
        length: u64,
    ) -> Result<Option<bytes::Bytes>, object_store::Error> {
        let range = Some(GetRange::Bounded(from..from + length));
        let store = self.store();
        let asked = store.get_opts(path, GetOptions { range, ..GetOptions::default() }).await;
        match asked {
            Ok(answer) => answer.bytes().await.map(Some),
            Err(
                error @ (object_store::Error::NotFound { .. }
                | object_store::Error::PermissionDenied { .. }),
            ) => Err(error),
            // A range behind the end is an error of its own in every store: only the length tells.
            Err(error) => match store.head(path).await {
                Ok(found) if found.size <= from => Ok(None),
                _ => Err(error),
            },
        }
    }

    /// SHA-256 and length of a whole object, as the store gives it now.
    ///
    /// # Errors
    /// As the store reports it; see [`BucketError::is_not_found`].
    pub fn digest(&self, name: &str) -> Result<([u8; 32], u64), BucketError> {
        let path = self.path(name);
        let mut hash = Sha256::new();
        let mut bytes = 0;
        loop {
            let piece = self.waits.block_on(self.piece(&path, bytes, PART_BYTES as u64));
            let Some(piece) = piece.map_err(|error| self.unread(name, error))? else { break };
            hash.update(&piece);
            bytes += piece.len() as u64;
            if piece.len() < PART_BYTES {
                break;
            }
        }
        Ok((hash.finalize(), bytes))
    }

    /// Reads an object from its beginning.
    #[must_use]
    pub fn reader(&self, name: &str) -> ObjectReader {
        ObjectReader::new(self.clone(), name)
    }

    /// Deletes an object; fine when there is none.
    ///
    /// # Errors
    /// As the store reports it.
    pub fn delete(&self, name: &str) -> Result<(), BucketError> {
        match self.waits.block_on(self.store().delete(&self.path(name))) {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(Action::Delete, name, error)),
        }
    }

    /// The objects whose names begin with this directory (empty: all), by name. For people and
    /// reports: what is deleted is never decided by a listing.
    ///
    /// # Errors
    /// As the store reports it.
    pub fn list(&self, directory: &str) -> Result<Vec<Listed>, BucketError> {
        let prefix = if directory.is_empty() { self.prefix.clone() } else { self.path(directory) };
        let store = self.store();
        let listing = store.list(Some(&prefix)).try_collect::<Vec<_>>();
        let found = self
            .waits
            .block_on(listing)
            .map_err(|error| self.failed(Action::List, directory, error))?;
        let mut listed: Vec<Listed> = found
            .into_iter()
            .filter_map(|meta| {
                Some(Listed { name: self.name_of(&meta.location)?, bytes: meta.size })
            })
            .collect();
        listed.sort();
        Ok(listed)
    }

    /// Checks that the prefix can be listed, by requesting the first page. A wrong endpoint can accept reads
    /// and writes and fail only here.
    ///
    /// # Errors
    /// When the store rejects the listing.
    pub fn check_listable(&self) -> Result<(), BucketError> {
        let mut listing = self.store().list(Some(&self.prefix));
        let first = self.waits.block_on(listing.try_next());
        first.map(drop).map_err(|error| self.failed(Action::List, "", error))
    }

    /// Shows every object to `each`, a page of them at a time: its name, its length, and a number that changes when it
    /// is written with other bytes. Some stores change it with the same bytes, too.
    ///
    /// # Errors
    /// As the store reports it.
    pub fn show_all(&self, mut each: impl FnMut(&str, u64, u64)) -> Result<(), BucketError> {
        let store = self.store();
        let listing = store.list(Some(&self.prefix)).try_for_each(|meta| {
            if let Some(name) = self.name_of(&meta.location) {
                each(&name, meta.size, mark_of(&meta));
            }
            std::future::ready(Ok(()))
        });
        self.waits.block_on(listing).map_err(|error| self.failed(Action::List, "", error))
    }

    /// The name below the prefix.
    fn name_of(&self, path: &Path) -> Option<String> {
        let parts: Vec<_> =
            path.prefix_match(&self.prefix)?.map(|part| part.as_ref().to_owned()).collect();
        Some(parts.join("/"))
    }
}

/// The same for the same version of an object, in this process.
fn mark_of(meta: &ObjectMeta) -> u64 {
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
    fn an_object_is_put_once_read_in_pieces_and_listed_below_its_prefix() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let bucket = Bucket::over(store.clone(), "a/b", runtime.handle().clone());
        assert_eq!(bucket.put_new("x/one", vec![1; 10]).unwrap(), Put::Created);
        assert_eq!(bucket.put_new("x/one", vec![2; 99]).unwrap(), Put::Existed);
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
        let other = Bucket::over(store, "", runtime.handle().clone());
        assert_eq!(other.list("").unwrap()[0].name, "a/b/x/one");
        bucket.delete("x/one").unwrap();
        bucket.delete("x/one").unwrap();
        assert_eq!(bucket.size("x/one").unwrap(), None);
    }

    #[test]
    fn a_long_object_is_written_in_parts_and_is_there_only_when_it_is_finished() {
        use std::io::{Read, Write};
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let bucket = Bucket::over(Arc::new(InMemory::new()), "", runtime.handle().clone());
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

//! A read-only view of a versioned bucket at an earlier time.
//!
//! Delete markers are not locked, so an intruder can revive old objects. The view is therefore no
//! more trustworthy than the bucket.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, RwLock};

use async_trait::async_trait;
use futures::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use super::{Bucket, StoreClient, StoredVersion, bundle_objects};

/// Returns each object's versions and delete markers up to `time_ms`, newest first.
pub fn histories(versions: &[StoredVersion], time_ms: u64) -> BTreeMap<&str, Vec<&StoredVersion>> {
    let mut sorted: Vec<_> = versions.iter().filter(|it| it.modified_ms <= time_ms).collect();
    // The sort is stable, so the store's order decides between equal times.
    sorted.sort_by_key(|it| Reverse((it.is_latest, it.modified_ms)));
    let mut histories = BTreeMap::<_, Vec<_>>::new();
    sorted.into_iter().for_each(|it| histories.entry(it.name.as_str()).or_default().push(it));
    histories
}

impl Bucket {
    /// Returns a read-only view of the bucket at `time_ms`, given its [`Bucket::versions`]. Bundles
    /// are written once, so each has its oldest version, even if it had been overwritten or deleted.
    #[must_use]
    pub fn at(&self, versions: &[StoredVersion], time_ms: u64) -> Self {
        let objects = histories(versions, time_ms).into_iter().filter_map(|(name, history)| {
            let version = match bundle_objects::parse_path(name) {
                Some(_) => history.iter().rfind(|it| !it.is_delete_marker),
                None => history.first().filter(|it| !it.is_delete_marker),
            };
            let path = self.path(name);
            // strongroom writes no name that needs escaping, and `a//b` must not replace `a/b`.
            (!name.is_empty() && self.name_of(&path)? == name)
                .then_some((path, (*version?).clone()))
        });
        let store = Arc::new(PastStore { store: self.store(), objects: objects.collect() });
        Self { way: Arc::new(RwLock::new(StoreClient::new(store))), is_past: true, ..self.clone() }
    }
}

#[derive(Debug)]
struct PastStore {
    store: Arc<dyn ObjectStore>,
    objects: BTreeMap<Path, StoredVersion>,
}

impl fmt::Display for PastStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

fn unsupported<T>() -> Result<T> {
    Err(Error::NotSupported { source: "an earlier state of a bucket is read-only".into() })
}

#[async_trait]
impl ObjectStore for PastStore {
    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let Some(version) = self.objects.get(path) else {
            let source = "it did not exist at that time".into();
            return Err(Error::NotFound { path: path.to_string(), source });
        };
        self.store.get_opts(path, GetOptions { version: Some(version.id.clone()), ..options }).await
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let found =
            self.objects.iter().filter(|it| prefix.is_none_or(|of| it.0.prefix_matches(of)));
        let found = found.map(|(path, version)| ObjectMeta {
            location: path.clone(),
            last_modified: Default::default(),
            size: version.bytes,
            e_tag: None,
            version: Some(version.id.clone()),
        });
        stream::iter(found.map(Ok).collect::<Vec<_>>()).boxed()
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        unsupported()
    }

    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        unsupported()
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unsupported()
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        paths.map(|_| unsupported()).boxed()
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unsupported()
    }
}

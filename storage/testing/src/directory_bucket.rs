//! An object store in a real directory that responds immediately, for simulated tests that inspect or
//! change the objects as files.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use storage::bucket::Bucket;

#[derive(Debug)]
struct ImmediateDirectory {
    url: String,
    files: LocalFileSystem,
}

/// Makes this process use an immediate store for an existing directory, and returns its URL. The store
/// supports only objects that fit in one request.
pub fn simulate(directory: &std::path::Path) -> String {
    let url = format!("file://{}", directory.display());
    let files = LocalFileSystem::new_with_prefix(directory).expect("the directory exists");
    let store = ImmediateDirectory { url: url.clone(), files };
    Bucket::simulate(&url, Bucket::from_immediate_store(Arc::new(store)));
    url
}

/// Runs a request outside the Tokio runtime, where `LocalFileSystem` blocks instead of spawning a task.
fn immediately<T: Send>(request: impl Future<Output = T> + Send) -> T {
    let response = std::thread::scope(|scope| scope.spawn(|| request.now_or_never()).join());
    response.expect("the request does not panic").expect("the request does not wait")
}

impl fmt::Display for ImmediateDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

#[async_trait]
impl ObjectStore for ImmediateDirectory {
    async fn put_opts(
        &self,
        to: &Path,
        bytes: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        immediately(self.files.put_opts(to, bytes, options))
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let operation = "a multipart upload".to_owned();
        Err(Error::NotImplemented { operation, implementer: "a simulated directory".to_owned() })
    }

    async fn get_opts(&self, from: &Path, options: GetOptions) -> Result<GetResult> {
        immediately(async {
            let found = self.files.get_opts(from, options).await?;
            let (meta, range) = (found.meta.clone(), found.range.clone());
            let (attributes, extensions) = (found.attributes.clone(), found.extensions.clone());
            let payload = GetResultPayload::Stream(stream::iter([found.bytes().await]).boxed());
            Ok(GetResult { payload, meta, range, attributes, extensions })
        })
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let deleted = async { self.files.delete_stream(locations).collect::<Vec<_>>().await };
        stream::iter(immediately(deleted)).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let listed = async { self.files.list(prefix).collect::<Vec<_>>().await };
        stream::iter(immediately(listed)).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        immediately(self.files.list_with_delimiter(prefix))
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        immediately(self.files.copy_opts(from, to, options))
    }
}

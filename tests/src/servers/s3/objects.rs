//! Direct access to the S3 server's objects that bypasses fault injection, through either its files
//! or the backend's API.

use std::path::PathBuf;

use storage::bucket::{Bucket, BucketSettings, PutOutcome};
use tokio::runtime::Builder;

/// How the objects are accessed.
pub(super) enum S3ObjectAccess {
    /// Each object is a file in this directory.
    Files(PathBuf),
    /// The objects are only accessible through the backend's API.
    Asked(Box<BucketSettings>),
}

impl S3ObjectAccess {
    pub(super) fn put(&self, name: &str, content: &[u8]) {
        match self {
            Self::Files(root) => {
                let path = root.join(name);
                let directory = path.parent().expect("below the bucket");
                std::fs::create_dir_all(directory).expect("a directory can be made");
                std::fs::write(path, content).expect("a file can be made");
            }
            Self::Asked(settings) => with_bucket(settings, |bucket| {
                bucket.delete(name).expect("deleted");
                let put = bucket.put_new(name, content.to_vec()).expect("put");
                assert_eq!(put, PutOutcome::Created);
            }),
        }
    }

    pub(super) fn read(&self, name: &str) -> Vec<u8> {
        match self {
            Self::Files(root) => std::fs::read(root.join(name)).expect("readable"),
            Self::Asked(settings) => with_bucket(settings, |bucket| {
                let bytes = bucket.size(name).expect("an answer").expect("it is there");
                let bytes = usize::try_from(bytes).expect("it fits into memory");
                bucket.read_range(name, 0, bytes).expect("readable")
            }),
        }
    }

    pub(super) fn remove(&self, name: &str) {
        match self {
            Self::Files(root) => std::fs::remove_file(root.join(name)).expect("removed"),
            Self::Asked(settings) => {
                with_bucket(settings, |bucket| bucket.delete(name).expect("deleted"))
            }
        }
    }

    pub(super) fn names(&self, prefix: &str) -> Vec<String> {
        match self {
            Self::Files(root) => {
                let mut names: Vec<String> = walkdir::WalkDir::new(root.join(prefix))
                    .into_iter()
                    .filter_map(Result::ok)
                    .filter(|entry| entry.file_type().is_file())
                    .filter_map(|entry| {
                        Some(entry.path().strip_prefix(root).ok()?.display().to_string())
                    })
                    .collect();
                names.sort();
                names
            }
            Self::Asked(settings) => with_bucket(settings, |bucket| {
                let listed = bucket.list(prefix).expect("listed");
                listed.into_iter().map(|object| object.name).collect()
            }),
        }
    }
}

/// Runs `work` on a separate thread, because the caller's thread may belong to an async runtime and
/// cannot block on another.
fn with_bucket<T: Send>(settings: &BucketSettings, work: impl FnOnce(&Bucket) -> T + Send) -> T {
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| {
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
            let runtime = runtime.expect("a runtime");
            let bucket = Bucket::open(settings, runtime.handle().clone()).expect("settings");
            work(&bucket)
        });
        asking.join().expect("the server answers")
    })
}

//! Tests for storing scheduled coordinator snapshots.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use coordinator_core::{
    Command, InitFleet, LogContext, RecoveryPublicKey, Request, State, Voters, apply, codec,
};
use futures::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path as ObjectPath;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};
use proto::v1;
use proto_types::{FleetId, LogIndex, Sha256};

use super::*;
use coordinator_snapshot::{ChecksumList, STATE};

const FLEET: FleetId = FleetId::from_bytes([0xf1; 16]);
const NAME: &str = "fleet-41-7-20261121T023000Z.snapshot";

fn due() -> LogTime {
    let at: jiff::Timestamp = "2026-11-21T02:30:00Z".parse().unwrap();
    LogTime::from_millis(u64::try_from(at.as_millisecond()).unwrap())
}

/// Returns the parts that a leader sends. A deposed leader omits the final seal.
fn parts(is_sealed: bool) -> SnapshotParts {
    let mut state = State::new();
    let command = Command::InitFleet(InitFleet {
        fleet: FLEET,
        name: "home".to_owned(),
        recovery: RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] },
    });
    let request =
        Request { session: None, digest: 0, time: LogTime::from_millis(5), sender: None, command };
    let voters = Voters::default();
    let log = LogContext { index: LogIndex::new(1), voters: &voters };
    assert!(apply(&mut state, &request, &log).outcome.refusal().is_none());
    let mut encoded = Vec::new();
    codec::write_state(&state, &mut encoded).unwrap();
    let meta = SnapshotFileMeta::new(&state, (3, 7), (40, 41), false, [1, 2, 3].into()).unwrap();
    let mut sums = ChecksumList::default();
    let mut parts = Vec::new();
    for (name, bytes) in [(META, serde_json::to_vec(&meta).unwrap()), (STATE, encoded)] {
        let entry = v1::SnapshotEntry { name: name.to_owned(), bytes: bytes.len() as u64 };
        parts.push(Part::Entry(entry));
        sums.add(name, &Sha256::digest(&bytes));
        parts.push(Part::Data(bytes.into()));
    }
    if is_sealed {
        let seal = v1::SnapshotSeal {
            leader_id: 3,
            term: 7,
            sealed_index: 50,
            nonce: "07".repeat(16),
            sums_sha256: sums.sha256(),
        };
        parts.push(Part::Seal(seal));
    }
    Box::new(parts.into_iter())
}

/// An object store that reports success but flips one bit in each uploaded part.
#[derive(Debug, Default)]
struct CorruptingObjectStore(InMemory);

impl fmt::Display for CorruptingObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("garbling")
    }
}

#[async_trait]
impl ObjectStore for CorruptingObjectStore {
    async fn put_opts(
        &self,
        to: &ObjectPath,
        bytes: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.0.put_opts(to, bytes, options).await
    }
    async fn put_multipart_opts(
        &self,
        to: &ObjectPath,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Ok(Box::new(CorruptingUpload(self.0.put_multipart_opts(to, options).await?)))
    }
    async fn get_opts(&self, from: &ObjectPath, options: GetOptions) -> Result<GetResult> {
        self.0.get_opts(from, options).await
    }
    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<ObjectPath>>,
    ) -> BoxStream<'static, Result<ObjectPath>> {
        self.0.delete_stream(locations)
    }
    fn list(&self, prefix: Option<&ObjectPath>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.list(prefix)
    }
    async fn list_with_delimiter(&self, prefix: Option<&ObjectPath>) -> Result<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }
    async fn copy_opts(
        &self,
        from: &ObjectPath,
        to: &ObjectPath,
        options: CopyOptions,
    ) -> Result<()> {
        self.0.copy_opts(from, to, options).await
    }
}

#[derive(Debug)]
struct CorruptingUpload(Box<dyn MultipartUpload>);

#[async_trait]
impl MultipartUpload for CorruptingUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let mut bytes: Vec<u8> = data.iter().flat_map(|piece| piece.to_vec()).collect();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        self.0.put_part(bytes.into())
    }
    async fn complete(&mut self) -> Result<PutResult> {
        self.0.complete().await
    }
    async fn abort(&mut self) -> Result<()> {
        self.0.abort().await
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

#[test]
fn a_snapshot_is_saved_to_directory_and_bucket() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = runtime();
    let bucket = Bucket::from_store(Arc::new(InMemory::new()), "s", runtime.handle().clone());
    for target in [
        ScheduledSnapshotTarget::Directory(directory.path().to_owned()),
        ScheduledSnapshotTarget::Bucket(bucket),
    ] {
        let saved = target.save(due(), 0, parts(true)).unwrap();
        assert_eq!((&*saved.name, saved.index, saved.term), (NAME, 41, 7));
        assert_eq!(target.names().unwrap(), [NAME]);
        let listed = target.snapshots(due()).unwrap();
        assert_eq!(listed[0].1.as_ref().map(|it| (it.fleet, it.index)), Some((FLEET, 41)));
        // An existing snapshot is never overwritten.
        let error = target.save(due(), 0, parts(true)).unwrap_err();
        assert!(error.message().contains(NAME), "{error}");
        assert_eq!(target.names().unwrap(), [NAME]);
        target.remove(NAME).unwrap();
        // A leader that is deposed before sealing leaves no file.
        let error = target.save(due(), 0, parts(false)).unwrap_err();
        assert_eq!(error.code(), Code::Unavailable);
        assert_eq!(target.names().unwrap(), Vec::<String>::new());
    }
}

#[test]
fn only_own_partial_files_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let target = ScheduledSnapshotTarget::Directory(directory.path().to_owned());
    target.save(due(), 0, parts(true)).unwrap();
    let (other, old) = (FleetId::from_bytes([2; 16]), format!("{NAME}.partial"));
    fs::rename(directory.path().join(NAME), directory.path().join(&old)).unwrap();
    let [ours, theirs] = [FLEET, other].map(|fleet| format!("{NAME}.{fleet}.partial"));
    let unknown = "fleet-1-1-20200101T000000Z.snapshot.partial".to_owned();
    for name in [&ours, &theirs, &unknown] {
        fs::write(directory.path().join(name), "").unwrap();
    }
    let left_by = |fleet| {
        remove_leftovers(directory.path(), fleet).unwrap();
        std::collections::BTreeSet::from_iter(target.names().unwrap())
    };
    assert_eq!(left_by(other), [ours, old, unknown.clone()].into());
    assert_eq!(left_by(FLEET), [unknown].into());
}

#[test]
fn a_corrupted_bucket_snapshot_is_detected_and_removed() {
    let runtime = runtime();
    let bucket = Bucket::from_store(
        Arc::new(CorruptingObjectStore::default()),
        "s",
        runtime.handle().clone(),
    );
    let target = ScheduledSnapshotTarget::Bucket(bucket);
    let error = target.save(due(), 0, parts(true)).unwrap_err();
    assert_eq!(error.code(), Code::Damaged, "{error}");
    assert_eq!(target.names().unwrap(), Vec::<String>::new());
}

#[test]
fn a_snapshot_too_large_is_rejected_before_writing() {
    let runtime = runtime();
    let bucket = Bucket::from_store(Arc::new(InMemory::new()), "s", runtime.handle().clone());
    let target = ScheduledSnapshotTarget::Bucket(bucket);
    target.require_fitting(plan::bytes_max([64 << 30; 16].into_iter())).unwrap();
    let bytes_max = plan::bytes_max([64 << 30; 80].into_iter());
    let error = target.require_fitting(bytes_max).unwrap_err();
    assert!(error.message().contains("include_bundles = false"), "{error}");
    assert_eq!(target.save(due(), bytes_max, parts(true)).unwrap_err().code(), error.code());
    assert_eq!(target.names().unwrap(), Vec::<String>::new());
    ScheduledSnapshotTarget::Directory(PathBuf::new()).require_fitting(bytes_max).unwrap();
}

//! A cluster whose agent is played by the test. It drives the protocol one call at a time, so that
//! a test can stop halfway, send false data or respond late.

use std::time::Duration;

use bundle::{BundleIdentity, Kek, Keyring, RecoveryPublic, SigningKey};
use bytes::Bytes;
use proto::identity::{Principal as Who, Role};
use proto::{ApiError, v1};
use proto_types::{BackupStatement, BundleId, ClusterId, Epoch, FleetId, Level, Sequence};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::env;
use crate::fleet::Fleet;
use crate::protocol::client::{GrpcResultExt, TestPrincipal};
use crate::protocol::test_bundles::{BackupFiles, ParentBundles, TestBundle, TestFileContent};
use crate::wait::WAIT_TIMEOUT;

/// Size of one upload chunk, in bytes.
pub const PIECE_BYTES: usize = 1 << 20;
/// Upload lease TTL, which is longer than any test.
const TTL_MS: u64 = 3_600_000;
/// Number of attempts to open a lease. A coordinator that finds no leader gives up after a few
/// seconds.
const LEASE_TRIES: u32 = 3;

/// Returns the version that a current agent reports.
pub fn agent_version() -> v1::AgentVersion {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    v1::AgentVersion { version, level: Level::NEWEST.get().into() }
}

/// Repeats a request while it fails with a retryable error.
async fn retry_transient<T>(
    what: &str,
    mut ask: impl AsyncFnMut() -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    crate::wait::until(what, async || match ask().await {
        Err(error) if error.is_retryable() => None,
        answer => Some(answer),
    })
    .await
}

/// A registered cluster and its agent's keys and state.
pub struct RawCluster {
    pub name: String,
    pub id: ClusterId,
    /// The cluster key.
    pub kek: Kek,
    pub signing: SigningKey,
    pub keyring: Keyring,
    /// The principal that holds the agent's certificate.
    pub party: TestPrincipal,
    /// Epoch of the agent's session.
    pub epoch: u64,
    /// The last backup known to be committed.
    pub head: Option<v1::Point>,
    next: u64,
    fleet: FleetId,
    recovery: RecoveryPublic,
    instance: [u8; 16],
}

/// The lease of an upload in progress.
#[derive(Debug, Clone)]
pub struct RawUploadLease {
    pub id: Bytes,
    /// Log index at which the lease was opened.
    pub index: u64,
}

/// An open upload stream that the test feeds chunk by chunk.
pub struct RawUploadStream {
    pieces: mpsc::Sender<v1::UploadBundleRequest>,
    answer: tokio::task::JoinHandle<Result<v1::UploadBundleResponse, ApiError>>,
}

impl RawCluster {
    /// Registers a cluster with new keys, and opens its agent's session through node 1.
    pub async fn register(fleet: &Fleet, name: &str) -> Self {
        Self::register_at(fleet, name, 1).await
    }

    /// Like `register`, but through the given node.
    pub async fn register_at(fleet: &Fleet, name: &str, node: u64) -> Self {
        let random = env().random;
        let random = &*random;
        let signing = SigningKey::generate(random);
        let kek = Kek::generate(random);
        let admin = fleet.user(Role::Admin);
        let request = v1::RegisterClusterRequest {
            write_id: Some(admin.write_id()),
            name: name.to_owned(),
            signing_key: Bytes::copy_from_slice(signing.public().as_bytes()),
            ..Default::default()
        };
        let address = fleet.address(node);
        let registered = retry_transient("the cluster is registered", async || {
            admin.fleet(&address).register_cluster(request.clone()).await.answer()
        });
        let cluster = registered.await.expect("it is registered").cluster.expect("a cluster");
        let id = ClusterId::from_slice(&cluster.cluster_id).expect("a cluster id");
        let keyring = Keyring::create(0, &kek, &signing, env().clock.now(), random);
        let party =
            TestPrincipal::from_files(&fleet.pki.issue(&format!("raw-{name}"), Who::Agent(id)));
        let mut instance = [0; 16];
        random.fill(&mut instance);
        let mut raw = Self {
            name: name.to_owned(),
            id,
            kek,
            signing,
            keyring,
            party,
            epoch: 0,
            next: 1,
            head: None,
            fleet: fleet.id,
            recovery: fleet.recovery_public(),
            instance,
        };
        let opened = retry_transient("a session opens", async || raw.open_session(&address).await);
        opened.await.expect("a session opens");
        raw
    }

    /// Opens a session, which makes this the active agent.
    pub async fn open_session(&mut self, address: &str) -> Result<(), ApiError> {
        let request = v1::OpenAgentSessionRequest {
            write_id: Some(self.party.write_id()),
            instance_id: Bytes::copy_from_slice(&self.instance),
            agent: Some(agent_version()),
        };
        let session = self.party.backup(address).open_agent_session(request).await.answer()?;
        self.epoch = session.epoch;
        self.next = session.cluster.map_or(1, |cluster| cluster.next_sequence);
        self.head = session.head;
        Ok(())
    }

    /// Switches to a new agent instance ID, as after a move to another machine.
    pub fn new_instance(&mut self) {
        env().random.fill(&mut self.instance);
    }

    /// Returns the sequence number of the last known backup, or 0 if there is none.
    pub fn head_sequence(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.sequence)
    }

    /// Returns the sequence number of the next backup. After a loss of coordinators, it can skip
    /// ahead of the last one.
    pub fn next_sequence(&self) -> u64 {
        self.next.max(self.head_sequence() + 1)
    }

    /// Returns the identity for the next backup's bundles.
    pub fn identity(&self) -> BundleIdentity {
        BundleIdentity {
            fleet: self.fleet,
            cluster: self.id,
            lineage: 0,
            sequence: Sequence::new(self.next_sequence()),
            epoch: Epoch::new(self.epoch),
            created: env().clock.now(),
        }
    }

    /// Returns the parent of the next backup.
    pub fn parent(&self) -> ParentBundles {
        let id = |bytes: &[u8]| BundleId::from_slice(bytes).expect("a bundle id");
        self.head.as_ref().map_or(ParentBundles::NONE, |head| ParentBundles {
            manifest: id(&head.manifest_id),
            key_bundle: id(&head.key_bundle_id),
        })
    }

    /// Encrypts the next backup with this cluster's keys.
    pub fn encrypt(&self, contents: &[TestFileContent]) -> BackupFiles {
        self.encrypt_under(&self.keyring, contents)
    }

    /// Encrypts the next backup with another keyring.
    pub fn encrypt_under(&self, keyring: &Keyring, contents: &[TestFileContent]) -> BackupFiles {
        BackupFiles::encrypt(keyring, self.identity(), self.parent(), contents, &self.recovery)
    }

    /// Opens an upload lease for the next backup, retrying if an election interferes.
    pub async fn open_upload(&self, address: &str) -> Result<RawUploadLease, ApiError> {
        let request = v1::OpenUploadRequest {
            write_id: Some(self.party.write_id()),
            epoch: self.epoch,
            parent_sequence: self.head_sequence(),
            ttl_ms: TTL_MS,
        };
        let mut tries = 0;
        let opened = loop {
            tries += 1;
            match self.party.backup(address).open_upload(request.clone()).await.answer() {
                Err(error) if error.is_retryable() && tries < LEASE_TRIES => {}
                opened => break opened?,
            }
        };
        Ok(RawUploadLease { id: opened.lease_id, index: opened.log_index })
    }

    /// Returns how many bytes of a bundle a coordinator has, and whether the bundle is complete.
    pub async fn offset(
        &self,
        address: &str,
        lease: &RawUploadLease,
        bundle: BundleId,
    ) -> Result<(u64, bool), ApiError> {
        let request = v1::GetUploadOffsetRequest {
            lease_id: lease.id.clone(),
            bundle_id: Bytes::copy_from_slice(bundle.as_bytes()),
        };
        let found = self.party.backup(address).get_upload_offset(request).await.answer()?;
        Ok((found.offset, found.complete))
    }

    /// Starts a bundle upload and leaves the stream open.
    pub fn begin(&self, address: &str, begin: v1::UploadBundleBegin) -> RawUploadStream {
        let (pieces, receiver) = mpsc::channel(64);
        let first =
            v1::UploadBundleRequest { part: Some(v1::upload_bundle_request::Part::Begin(begin)) };
        pieces.try_send(first).expect("the channel is empty");
        let mut client = self.party.backup(address);
        let answer = tokio::spawn(async move {
            client.upload_bundle(ReceiverStream::new(receiver)).await.answer()
        });
        RawUploadStream { pieces, answer }
    }

    /// Builds the first message of a bundle upload that starts at `offset`.
    pub fn begin_message(
        lease: &RawUploadLease,
        encrypted: &TestBundle,
        offset: u64,
    ) -> v1::UploadBundleBegin {
        v1::UploadBundleBegin {
            lease_id: lease.id.clone(),
            lease_log_index: lease.index,
            bundle_id: encrypted.id_bytes(),
            bytes: encrypted.file.len() as u64,
            offset,
            kind: encrypted.kind().to_owned(),
        }
    }

    /// Uploads an entire bundle, and returns the nodes that hold it.
    pub async fn upload(
        &self,
        address: &str,
        lease: &RawUploadLease,
        encrypted: &TestBundle,
    ) -> Result<Vec<u64>, ApiError> {
        let sending = self.begin(address, Self::begin_message(lease, encrypted, 0));
        sending.send(&encrypted.file).await;
        Ok(sending.finish().await?.holders)
    }

    /// Like `upload`, but retries transient errors, such as a copy that is still arriving at the
    /// node or a peer. Panics on other errors.
    pub async fn upload_with_retries(
        &self,
        address: &str,
        lease: &RawUploadLease,
        encrypted: &TestBundle,
    ) -> Vec<u64> {
        crate::wait::until("the upload is acknowledged", async || {
            match self.upload(address, lease, encrypted).await {
                Ok(holders) => Some(holders),
                Err(error) if error.is_retryable() => None,
                Err(error) => panic!("refused: {}: {error}", error.code()),
            }
        })
        .await
    }

    /// Builds the commit content that replaces all of the parent's bundles with these files.
    pub fn changed(&self, files: &BackupFiles) -> v1::ChangedPoint {
        let dropped = self.head.as_ref().map_or_else(Vec::new, |head| {
            head.bundles.iter().map(|bundle| bundle.bundle_id.clone()).collect()
        });
        v1::ChangedPoint {
            added: files.all().iter().map(|encrypted| encrypted.id_bytes()).collect(),
            dropped,
            manifest_id: files.manifest.id_bytes(),
            key_bundle_id: files.key.id_bytes(),
            wraps_id: files.wraps.id_bytes(),
            carried: Vec::new(),
        }
    }

    /// Builds the request that commits this content as the next backup.
    pub fn commit_request(
        &self,
        lease: &RawUploadLease,
        changed: v1::ChangedPoint,
    ) -> v1::CommitPointRequest {
        v1::CommitPointRequest {
            write_id: Some(self.party.write_id()),
            epoch: self.epoch,
            lease_id: lease.id.clone(),
            sequence: self.next_sequence(),
            parent_manifest_id: self
                .head
                .as_ref()
                .map_or_else(Bytes::new, |head| head.manifest_id.clone()),
            taken_ms: env().clock.now().as_millis(),
            content: Some(v1::commit_point_request::Content::Changed(changed)),
            proofs: vec![v1::SourceProof {
                source: "directory".to_owned(),
                state: v1::ProofState::Proved.into(),
                reason: String::new(),
            }],
            items: 1,
            logical_bytes: 1,
            ..Default::default()
        }
    }

    /// Builds the request that commits a signed statement that nothing has changed since the head.
    /// Panics if there is no backup yet.
    pub fn unchanged_request(&self, write_id: v1::WriteId) -> v1::CommitPointRequest {
        let head = self.head.as_ref().expect("there is a first point");
        let taken = env().clock.now();
        let statement = BackupStatement {
            fleet: self.fleet,
            cluster: self.id,
            lineage: 0,
            sequence: Sequence::new(self.next_sequence()),
            epoch: Epoch::new(self.epoch),
            taken,
            manifest: self.parent().manifest,
            key_bundle: self.parent().key_bundle,
        };
        let signature = Bytes::copy_from_slice(&self.signing.sign_statement(&statement));
        let unchanged = v1::UnchangedPoint { signature };
        v1::CommitPointRequest {
            write_id: Some(write_id),
            epoch: self.epoch,
            lease_id: Bytes::new(),
            sequence: self.next_sequence(),
            parent_manifest_id: head.manifest_id.clone(),
            taken_ms: taken.as_millis(),
            content: Some(v1::commit_point_request::Content::Unchanged(unchanged)),
            proofs: head.proofs.clone(),
            items: head.items,
            logical_bytes: head.logical_bytes,
            ..Default::default()
        }
    }

    /// Commits a backup and makes it the head.
    pub async fn commit(
        &mut self,
        address: &str,
        request: v1::CommitPointRequest,
    ) -> Result<v1::Point, ApiError> {
        let done = self.party.backup(address).commit_point(request).await.answer()?;
        let backup = done.point.expect("a commit answers with the point");
        self.head = Some(backup.clone());
        Ok(backup)
    }

    /// Performs a full backup through one coordinator. Returns the first error.
    pub async fn try_backup(
        &mut self,
        address: &str,
        contents: &[TestFileContent],
    ) -> Result<v1::Point, ApiError> {
        let files = self.encrypt(contents);
        let lease = self.open_upload(address).await?;
        for encrypted in files.all() {
            self.upload(address, &lease, encrypted).await?;
        }
        let request = self.commit_request(&lease, self.changed(&files));
        self.commit(address, request).await
    }

    /// Performs a full backup, retrying transient errors as agents do. Panics if it does not
    /// succeed.
    pub async fn backup(&mut self, address: &str, contents: &[TestFileContent]) -> v1::Point {
        crate::wait::until("a backup is acknowledged", async || {
            self.backup_unless_busy(address, contents).await
        })
        .await
    }

    /// Makes one backup attempt, and returns `None` if a retry may succeed. A commit whose response
    /// was lost counts as a success. Panics on a non-retryable error.
    pub async fn backup_unless_busy(
        &mut self,
        address: &str,
        contents: &[TestFileContent],
    ) -> Option<v1::Point> {
        let number = self.next_sequence();
        match self.try_backup(address, contents).await {
            Ok(backup) => Some(backup),
            Err(error) if error.is_retryable() => {
                let begun = tokio::time::Instant::now();
                while let Err(error) = self.open_session(address).await {
                    let goes_away = error.is_retryable() && begun.elapsed() < WAIT_TIMEOUT;
                    assert!(goes_away, "no session: {}: {error}", error.code());
                    tokio::time::sleep(Duration::from_millis(25)).await;
                }
                self.head.clone().filter(|head| head.sequence == number)
            }
            Err(error) => panic!("backup refused: {}: {error}", error.code()),
        }
    }

    /// Builds a request that raises one finding.
    pub fn raise_request(&self, finding: v1::Finding) -> v1::ReportFindingsRequest {
        v1::ReportFindingsRequest {
            write_id: Some(self.party.write_id()),
            epoch: self.epoch,
            raise: vec![finding],
            ..Default::default()
        }
    }
}

impl RawUploadStream {
    /// Sends bytes in chunks. Stops early if the coordinator has closed the stream, in which case
    /// its response gives the reason.
    pub async fn send(&self, bytes: &[u8]) {
        for piece in bytes.chunks(PIECE_BYTES) {
            let data = v1::upload_bundle_request::Part::Data(Bytes::copy_from_slice(piece));
            if self.pieces.send(v1::UploadBundleRequest { part: Some(data) }).await.is_err() {
                return;
            }
        }
    }

    /// Closes the stream normally and waits for the response.
    pub async fn finish(self) -> Result<v1::UploadBundleResponse, ApiError> {
        drop(self.pieces);
        self.answer.await.expect("the sending task ends")
    }

    /// Aborts the upload, as a crashing agent does.
    pub async fn abort(self) {
        self.answer.abort();
        // The cancellation error is expected.
        let _ = self.answer.await;
    }
}

/// Reads an entire bundle from one coordinator.
pub async fn read_bundle(
    party: &TestPrincipal,
    address: &str,
    bundle: BundleId,
) -> Result<Vec<u8>, ApiError> {
    let request = v1::ReadBundleRequest {
        skip_verification: false,
        bundle_id: Bytes::copy_from_slice(bundle.as_bytes()),
        offset: 0,
        length: 0,
    };
    let mut stream = party.catalog(address).read_bundle(request).await.answer()?;
    let mut bytes = Vec::new();
    while let Some(message) = stream.message().await.map_err(ApiError::from)? {
        bytes.extend_from_slice(&message.data);
    }
    Ok(bytes)
}

/// Scrubs all bundles on a node and returns the final progress report.
pub async fn scrub(party: &TestPrincipal, address: &str) -> Result<v1::ScrubProgress, ApiError> {
    let request = v1::ScrubNodeRequest { node_id: 0, ..Default::default() };
    let mut stream = party.fleet(address).scrub_node(request).await.answer()?;
    let mut last = None;
    while let Some(message) = stream.message().await.map_err(ApiError::from)? {
        last = Some(message);
    }
    Ok(last.expect("a scrub ends with a report"))
}

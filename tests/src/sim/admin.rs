//! The simulated admin. It registers clusters, reads continuously, restores and verifies backups,
//! and executes the simulation's requests.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backup::keys::pin_store::KnownHeads;
use backup::progress::NoProgress;
use backup::restore::{RestoreOptions, RestoreRun};
use backup::store::{BackupSelector, FleetBackupStore, SharedStore};
use backup::{DecryptionKey, OpenedBackup};
use bundle::{RecoverySecret, SigningKey};
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::tls::TlsFiles;
use proto::v1::acts_client::ActsClient;
use proto::v1::catalog_client::CatalogClient;
use proto::v1::fleet_client::FleetClient as FleetService;
use proto::v1::keys_client::KeysClient;
use proto::{ApiError, v1};
use proto_types::{Code, Sequence};
use source_directory::restore::DirectoryTarget;

use super::checks::InvariantChecker;
use super::checks::oracle::{AcknowledgedBackup, Oracle};
use super::checks::retention::AcknowledgedHold;
use super::faults::total_rollback::RecoveryStep;
use super::host::trace::Trace;
use super::net::{HostId, address};
use super::snapshot;

/// A request from the simulation to the admin.
#[derive(Debug, Clone)]
pub enum SimAdminRequest {
    /// Register a cluster with this signing key.
    Register { cluster: String, signing_key: Vec<u8> },
    /// Register a cluster without an agent, to tag the current history.
    Mark(&'static str),
    /// Commit this many log entries that change nothing.
    Fill(u64),
    /// Fail if a linearizable read at this coordinator shows this cluster.
    RequireUnserved { node: HostId, cluster: &'static str },
    /// Hold the cluster's newest backup for this long.
    Hold { cluster: String, millis: u64 },
    /// Add a coordinator that will run on this host.
    Add(HostId),
    /// Promote a coordinator to a voter.
    Promote(HostId),
    /// Remove a coordinator.
    Remove(HostId),
    /// Abandon a stuck membership change.
    Abandon,
    /// Transfer leadership to this coordinator.
    Transfer(HostId),
    /// Rotate a cluster's keys.
    Keys { cluster: String, kek: bool },
    /// Move the bundles to the bucket or to the disks.
    Location { in_bucket: bool },
    /// Save a snapshot and check its contents.
    Snapshot,
    /// Confirm that the clocks are correct.
    ConfirmTime,
    /// Scrub a coordinator's bundles and repair any damage.
    Scrub(HostId),
    /// Restore these backups and compare them with their sources.
    Open { cluster: String, sequences: Vec<u64> },
    /// Check or recover a fleet whose disks were all rolled back.
    Recovery(RecoveryStep),
}

/// Outcome of a request to the admin.
#[derive(Debug, Clone)]
pub enum SimAdminOutcome {
    /// The cluster was registered with this ID.
    Registered { cluster: String, id: Vec<u8> },
    /// The coordinator on this host was added with this node ID.
    Added { host: HostId, node: u64 },
    /// Any other request succeeded.
    Other(SimAdminRequest),
    /// The request failed for this reason.
    Failed(SimAdminRequest, String),
}

#[derive(Default)]
struct SimAdminQueueState {
    orders: VecDeque<SimAdminRequest>,
    done: VecDeque<SimAdminOutcome>,
    clusters: Vec<String>,
}

/// Queues of requests to the admin and their outcomes. Clones share their state.
#[derive(Clone, Default)]
pub struct SimAdminQueue(Arc<Mutex<SimAdminQueueState>>);

impl SimAdminQueue {
    fn lock(&self) -> MutexGuard<'_, SimAdminQueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
    /// Queues a request.
    pub fn submit(&self, order: SimAdminRequest) {
        self.lock().orders.push_back(order);
    }
    /// Removes and returns the oldest outcome.
    pub fn pop_outcome(&self) -> Option<SimAdminOutcome> {
        self.lock().done.pop_front()
    }
    /// Returns whether no request is queued or in progress.
    pub fn is_idle(&self) -> bool {
        self.lock().orders.is_empty()
    }
    /// Stops the background reads.
    pub fn stop_reading(&self) {
        self.lock().clusters.clear();
    }
    fn next(&self) -> Option<SimAdminRequest> {
        self.lock().orders.front().cloned()
    }
    fn finish(&self, done: SimAdminOutcome) {
        let mut inner = self.lock();
        if let SimAdminOutcome::Registered { cluster, .. } = &done {
            inner.clusters.push(cluster.clone());
        }
        inner.orders.pop_front();
        inner.done.push_back(done);
    }
}

/// The simulated admin's credentials and shared state.
#[derive(Clone)]
pub struct SimAdmin {
    /// Certificate and key.
    pub tls: TlsFiles,
    /// Addresses of the coordinators.
    pub coordinators: Vec<String>,
    /// The fleet's recovery key, as text.
    pub recovery: String,
    /// Directory for restored files.
    pub directory: PathBuf,
    /// Queue of requests.
    pub admin_queue: SimAdminQueue,
    /// The applied states.
    pub checks: InvariantChecker,
    /// Record of acknowledged operations.
    pub oracle: Oracle,
    /// The simulation log.
    pub trace: Trace,
}

/// Runs the admin's loop forever.
pub async fn operate(admin: SimAdmin, env: Env, seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let tls = admin.tls.load().expect("the simulation's certificate");
    let policy = RetryPolicy::default();
    let client = FleetClient::new(env.clone(), admin.coordinators.clone(), &tls, policy);
    let client = client.expect("there are coordinators");
    loop {
        if let Some(order) = admin.admin_queue.next() {
            let done = match admin.execute(&order, &client, &env).await {
                Ok(done) => done,
                Err(error) => SimAdminOutcome::Failed(order, format!("{}: {error}", error.code())),
            };
            admin.trace.note(format!("{done:?}"));
            admin.admin_queue.finish(done);
            continue;
        }
        tokio::time::sleep(Duration::from_millis(random.u64(50..800))).await;
        let clusters = admin.admin_queue.lock().clusters.clone();
        if !clusters.is_empty() {
            admin.read(&clusters[random.usize(..clusters.len())], &client).await;
            if random.u8(0..8) == 0 {
                let created = admin.oracle.tasks.create(&client).await;
                admin.trace.note(format!("task: {:?}", created.map_err(|error| error.code())));
            }
        }
    }
}

impl SimAdmin {
    async fn read(&self, cluster: &str, client: &FleetClient) {
        let floor = self.oracle.floor(cluster);
        let request = v1::ListPointsRequest {
            cluster_name: cluster.to_owned(),
            stale: false,
            page_size: 1,
            page_token: String::new(),
            ..Default::default()
        };
        let listed = client
            .call("listing points", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).list_points(request).await }
            })
            .await;
        match listed {
            Ok(listed) => {
                let newest = listed.points.first();
                let (sequence, manifest) = newest
                    .map_or((0, &[][..]), |backup| (backup.sequence, &backup.manifest_id[..]));
                self.trace.note(format!("read {cluster}@{sequence}"));
                self.oracle.read(cluster, floor, sequence, manifest);
            }
            Err(error) => self.trace.note(format!("not read: {}", error.code())),
        }
    }

    async fn execute(
        &self,
        order: &SimAdminRequest,
        client: &Arc<FleetClient>,
        env: &Env,
    ) -> Result<SimAdminOutcome, ApiError> {
        let write_id = Some(client.next_write_id());
        match order.clone() {
            SimAdminRequest::Register { cluster, signing_key } => {
                let request = v1::RegisterClusterRequest {
                    write_id,
                    name: cluster.clone(),
                    signing_key: signing_key.into(),
                    ..v1::RegisterClusterRequest::default()
                };
                let answer = client.call("registering", |channel| {
                    let request = request.clone();
                    async move { FleetService::new(channel).register_cluster(request).await }
                });
                let id = answer.await?.cluster.unwrap_or_default().cluster_id.to_vec();
                return Ok(SimAdminOutcome::Registered { cluster, id });
            }
            SimAdminRequest::Mark(name) => {
                let key = SigningKey::generate(&*env.random).public();
                let request = v1::RegisterClusterRequest {
                    write_id,
                    name: name.to_owned(),
                    signing_key: key.as_bytes().to_vec().into(),
                    ..v1::RegisterClusterRequest::default()
                };
                let answer = client.call("registering", |channel| {
                    let request = request.clone();
                    async move { FleetService::new(channel).register_cluster(request).await }
                });
                match answer.await {
                    Err(error) if error.code() != Code::AlreadyExists => return Err(error),
                    _ => {}
                }
            }
            SimAdminRequest::Fill(count) => {
                let write = move |_: u64| async move {
                    let request = v1::ConfirmTimeRequest { write_id: Some(client.next_write_id()) };
                    let answer = client.call("filling the log", |channel| {
                        let request = request.clone();
                        async move { FleetService::new(channel).confirm_time(request).await }
                    });
                    answer.await
                };
                // Concurrent writes take less simulated time.
                for first in (0..count).step_by(16) {
                    futures::future::try_join_all((first..count.min(first + 16)).map(write))
                        .await?;
                }
            }
            SimAdminRequest::RequireUnserved { node, cluster } => {
                let limit = Duration::from_millis(500);
                let delay = Duration::from_millis(10);
                let policy = RetryPolicy {
                    call_timeout: limit,
                    total_timeout: limit,
                    delay_min: delay,
                    delay_max: delay,
                };
                let tls = self.tls.load().expect("the simulation's certificate");
                let client = FleetClient::new(env.clone(), vec![address(node)], &tls, policy)?;
                let answer = client.call("listing clusters", |channel| async move {
                    FleetService::new(channel)
                        .list_clusters(v1::ListClustersRequest::default())
                        .await
                });
                if answer.await?.clusters.iter().any(|listed| listed.name == cluster) {
                    self.oracle.fail(format!("invariant_r5: node-{node} served {cluster}"));
                }
            }
            SimAdminRequest::Hold { cluster, millis } => {
                let request = v1::HoldPointRequest {
                    write_id,
                    cluster_name: cluster.clone(),
                    sequence: 0,
                    until_ms: env.clock.now().as_millis() + millis,
                };
                let answer = client.call("holding a backup", |channel| {
                    let request = request.clone();
                    async move { ActsClient::new(channel).hold_point(request).await }
                });
                let v1::HoldPointResponse { sequence, until_ms } = answer.await?;
                self.oracle.record_hold(AcknowledgedHold { cluster, sequence, until_ms });
            }
            SimAdminRequest::Add(host) => {
                let request = v1::AddNodeRequest {
                    write_id,
                    name: format!("coordinator-{host}"),
                    address: address(host),
                };
                let answer = client.call("adding a node", |channel| {
                    let request = request.clone();
                    async move { FleetService::new(channel).add_node(request).await }
                });
                return Ok(SimAdminOutcome::Added { host, node: answer.await?.node_id });
            }
            SimAdminRequest::Promote(host) => {
                let request =
                    v1::PromoteNodeRequest { write_id, node_id: host.into(), ..Default::default() };
                let answer = client.call("promoting a node", |channel| {
                    let request = request.clone();
                    async move { FleetService::new(channel).promote_node(request).await }
                });
                answer.await?;
            }
            SimAdminRequest::Remove(host) => {
                let request =
                    v1::RemoveNodeRequest { write_id, node_id: host.into(), ..Default::default() };
                let answer = client.call("removing a node", |channel| {
                    let request = request.clone();
                    async move { FleetService::new(channel).remove_node(request).await }
                });
                answer.await?;
            }
            SimAdminRequest::Abandon => {
                let request = v1::AbandonChangeRequest { write_id };
                let answer = client.call("abandoning a change", |channel| {
                    let request = request.clone();
                    async move { FleetService::new(channel).abandon_change(request).await }
                });
                answer.await?;
            }
            SimAdminRequest::Transfer(host) => {
                let request =
                    v1::TransferLeaderRequest { node_id: host.into(), ..Default::default() };
                let answer = client.call("transferring leadership", |channel| {
                    let request = request.clone();
                    async move { FleetService::new(channel).transfer_leader(request).await }
                });
                answer.await?;
            }
            SimAdminRequest::Keys { cluster, kek } => {
                let request =
                    v1::OrderKeysRequest { write_id, cluster_name: cluster, kek, dek: !kek };
                let answer = client.call("ordering keys", |channel| {
                    let request = request.clone();
                    async move { KeysClient::new(channel).order_keys(request).await }
                });
                answer.await?;
            }
            SimAdminRequest::Location { in_bucket } => {
                let home = if in_bucket { v1::BundleHome::Bucket } else { v1::BundleHome::Disks };
                let request = v1::SetBundleHomeRequest { write_id, home: home.into() };
                let answer = client.call("moving the bundles", |channel| {
                    let request = request.clone();
                    async move { FleetService::new(channel).set_bundle_home(request).await }
                });
                answer.await?;
            }
            SimAdminRequest::ConfirmTime => {
                let request = v1::ConfirmTimeRequest { write_id };
                let answer = client.call("confirming the time", |channel| {
                    let request = request.clone();
                    async move { FleetService::new(channel).confirm_time(request).await }
                });
                answer.await?;
            }
            SimAdminRequest::Scrub(host) => {
                let request = v1::ScrubNodeRequest { node_id: host.into(), ..Default::default() };
                let asking = client.call("starting the scrub", |channel| {
                    let request = request.clone();
                    async move { FleetService::new(channel).scrub_node(request).await }
                });
                let (mut answer, mut last) = (asking.await?, None);
                while let Some(progress) = answer.message().await.map_err(ApiError::from)? {
                    last = Some(progress);
                }
                if !last.is_some_and(|last| last.done && last.unrepaired_ids.is_empty()) {
                    self.oracle.fail(format!("node {host} could not mend all its bundles"));
                }
            }
            SimAdminRequest::Recovery(step) => step.execute(self, client, env).await,
            SimAdminRequest::Snapshot => {
                let clusters = self.admin_queue.lock().clusters.clone();
                let floors: Vec<u64> = clusters.iter().map(|c| self.oracle.floor(c)).collect();
                client.fail_over();
                let state = snapshot::save(client).await?;
                for (cluster, floor) in clusters.iter().zip(floors) {
                    let row = state.cluster_named(cluster);
                    let head = row.map_or(0, |row| row.head.sequence.get());
                    if head < floor {
                        self.oracle.fail(format!(
                            "invariant_s1: a snapshot has {cluster}@{head}, and {floor} was known before it"
                        ));
                    }
                }
            }
            SimAdminRequest::Open { cluster, sequences } => {
                let known = self.oracle.backups(&cluster);
                for sequence in sequences {
                    let Some(expected) = known.get(&sequence) else { continue };
                    let opened =
                        self.restore_and_compare(&cluster, sequence, expected, client, env).await;
                    // The retention oracle checks whether pruning it was allowed.
                    let is_pruned = self.checks.was_pruned(&cluster, sequence);
                    if let Some(problem) = opened.err().filter(|_| !is_pruned) {
                        self.oracle
                            .fail(format!("{cluster}@{sequence} was acknowledged: {problem}"));
                    }
                }
            }
        }
        Ok(SimAdminOutcome::Other(order.clone()))
    }

    /// Restores a backup with the recovery key and compares it with the files that were backed up.
    pub(super) async fn restore_and_compare(
        &self,
        cluster: &str,
        sequence: u64,
        expected: &AcknowledgedBackup,
        client: &Arc<FleetClient>,
        env: &Env,
    ) -> Result<(), String> {
        let shown = |error: &dyn std::error::Error| format!("{error}");
        let recovery = RecoverySecret::from_text(&self.recovery).map_err(|e| shown(&e))?;
        let selector = BackupSelector::Sequence(Sequence::new(sequence));
        let purpose = v1::ReadPurpose::Drill;
        let store = FleetBackupStore::open(client.clone(), cluster, selector, purpose).await;
        let store: SharedStore = Arc::new(store.map_err(|e| shown(&e))?);
        let (opener, mut heads) = (DecryptionKey::Recovery(recovery), KnownHeads::in_memory());
        let backup = OpenedBackup::open(store, &opener, &mut heads, env).await;
        let backup = backup.map_err(|e| shown(&e))?;
        let to = self.directory.join(format!("{cluster}-{sequence}"));
        let (directory, request) = (DirectoryTarget { to: to.clone() }, RestoreOptions::default());
        let mut files = directory.plan_files(&backup, &request).await.map_err(|e| shown(&e))?;
        let run = RestoreRun::with_progress(Arc::new(NoProgress));
        files.write(&run).await.map_err(|e| shown(&e))?;
        let report = files.verify(&run).await.map_err(|e| shown(&e))?;
        for (name, content) in &*expected.files {
            let found = std::fs::read(to.join(name)).map_err(|e| format!("{name}: {e}"))?;
            if found != *content {
                return Err(format!("{name} has {} bytes that are others", found.len()));
            }
        }
        let count = std::fs::read_dir(&to).map_err(|e| shown(&e))?.count();
        if count != expected.files.len() || report.problem().is_some() {
            return Err(format!("{count} files are there, {} were", expected.files.len()));
        }
        std::fs::remove_dir_all(&to).map_err(|e| shown(&e))?;
        self.oracle.record_restore();
        self.trace.note(format!("opened {cluster}@{sequence}: {count} files are equal"));
        Ok(())
    }
}

//! Clients for the linearizability tests. Each reads and commits at random through any node and
//! records the responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proto::v1::backup_client::BackupClient;
use proto::v1::catalog_client::CatalogClient;
use proto::{ApiError, v1};
use proto_types::Code;
use tokio::task::JoinHandle;

use super::ReadConsistency;
use super::history::{CallHistory, HistoryCall, HistoryCallKind, HistoryCallOutcome};
use super::register::{CALL_TIMEOUT, ClusterRegister, POLICY};
use crate::fleet::Fleet;
use crate::protocol::client::GrpcResultExt as _;
use crate::wait::until;

/// Number of clusters. Each is a register that is checked independently.
const CLUSTERS: usize = 3;
/// Number of clients per cluster.
const CLIENTS: usize = 4;
/// Delay between a client's calls, because the fleet under test shares two cores.
const CALL_INTERVAL: Duration = Duration::from_millis(20);

/// The set of running clients.
pub(super) struct HistoryClients {
    registers: Vec<Arc<ClusterRegister>>,
    tasks: Vec<JoinHandle<Vec<String>>>,
    over: Arc<AtomicBool>,
    history: Arc<CallHistory>,
}

impl HistoryClients {
    /// Registers the clusters, records their initial state and starts the clients.
    pub(super) async fn begin(
        fleet: &Fleet,
        seed: u64,
        reads: ReadConsistency,
        history: &Arc<CallHistory>,
    ) -> Self {
        let mut clients = Self {
            registers: Vec::new(),
            tasks: Vec::new(),
            over: Arc::default(),
            history: history.clone(),
        };
        for cluster in 0..CLUSTERS {
            let register =
                ClusterRegister::create(fleet, &format!("cluster-{cluster}"), POLICY).await;
            clients.registers.push(Arc::new(register));
        }
        for (at, register) in clients.registers.iter().enumerate() {
            let head = register.raw.head.clone().expect("there is a first point");
            let number = at * CLIENTS;
            let first = HistoryClient::new(register, history, number, seed, head.clone());
            let begun = history.now();
            history.record(first.completed_call(
                HistoryCallKind::Start,
                begun,
                register.raw.epoch,
                &head,
            ));
            for number in number..number + CLIENTS {
                let mut client = HistoryClient::new(register, history, number, seed, head.clone());
                client.reads = reads;
                let over = clients.over.clone();
                clients.tasks.push(tokio::spawn(async move {
                    while !over.load(Ordering::Relaxed) {
                        client.random_call().await;
                        tokio::time::sleep(CALL_INTERVAL).await;
                    }
                    client.wrong
                }));
            }
        }
        clients
    }

    /// Stops the clients, then checks that every cluster accepts one more backup and that every
    /// node serves reads. Returns the violations.
    pub(super) async fn end(self, fleet: &Fleet) -> Vec<String> {
        self.over.store(true, Ordering::Relaxed);
        let mut wrong = Vec::new();
        for task in self.tasks {
            wrong.extend(task.await.expect("a client ends well"));
        }
        for (at, register) in self.registers.iter().enumerate() {
            let head = register.raw.head.clone().expect("there is a first point");
            let mut client = HistoryClient::new(register, &self.history, at, 0, head);
            // The commit builds on the head that was just read, which an unanswered earlier commit
            // may still replace.
            until("a point is taken after everything ended", async || {
                let served = client.read(0).await && client.commit(true, true, false).await;
                served.then_some(())
            })
            .await;
            for node in 0..fleet.addresses().len() {
                until("every node has it", async || client.read(node).await.then_some(())).await;
            }
            wrong.extend(client.wrong);
        }
        wrong
    }
}

struct HistoryClient {
    register: Arc<ClusterRegister>,
    history: Arc<CallHistory>,
    number: usize,
    random: fastrand::Rng,
    reads: ReadConsistency,
    /// The newest backup that this client has seen.
    head: v1::Point,
    wrong: Vec<String>,
}

impl HistoryClient {
    fn new(
        register: &Arc<ClusterRegister>,
        history: &Arc<CallHistory>,
        number: usize,
        seed: u64,
        head: v1::Point,
    ) -> Self {
        Self {
            register: register.clone(),
            history: history.clone(),
            number,
            random: fastrand::Rng::with_seed(seed ^ (number as u64 + 1) << 40),
            reads: ReadConsistency::Linearizable,
            head,
            wrong: Vec::new(),
        }
    }

    async fn random_call(&mut self) {
        match self.random.u32(0..100) {
            0..50 => {
                let node = self.random.usize(0..self.register.nodes.len());
                self.read(node).await;
            }
            50 => self.open().await,
            chance => {
                // Occasionally act as an agent that does not know it has been replaced.
                let is_old = chance == 51;
                let (is_patient, is_new) = (self.random.u32(0..3) == 0, self.random.u32(0..4) == 0);
                self.commit(is_patient, is_new, is_old).await;
            }
        }
    }

    fn completed_call(
        &self,
        kind: HistoryCallKind,
        begun: u64,
        epoch: u64,
        backup: &v1::Point,
    ) -> HistoryCall {
        HistoryCall {
            cluster: self.register.raw.name.clone(),
            client: self.number,
            begun,
            ended: self.history.now(),
            kind,
            answer: HistoryCallOutcome::Done,
            epoch,
            sequence: backup.sequence,
            manifest: hex::encode(&backup.manifest_id),
            mark: backup.taken_ms,
            parent: String::new(),
        }
    }

    /// Reads the newest backup from a node. Returns whether the node responded.
    async fn read(&mut self, node: usize) -> bool {
        let request = v1::GetPointRequest {
            cluster_name: self.register.raw.name.clone(),
            which: Some(v1::get_point_request::Which::Newest(true)),
            stale: self.reads == ReadConsistency::Local,
        };
        let begun = self.history.now();
        let mut catalog = CatalogClient::new(self.register.nodes[node].clone());
        let answer = with_timeout(catalog.get_point(request)).await;
        // An unanswered read observed nothing and changed nothing, so it is not recorded.
        let Some(answer) = self.accept("a read", answer) else { return false };
        let backup = answer.point.expect("a read answers with the point");
        let epoch = answer.cluster.expect("and with the cluster").epoch;
        self.history.record(self.completed_call(HistoryCallKind::Read, begun, epoch, &backup));
        self.register.epoch.fetch_max(epoch, Ordering::Relaxed);
        self.head = backup;
        true
    }

    /// Opens a session as a new agent instance, which becomes the active one.
    async fn open(&mut self) {
        let request = v1::OpenAgentSessionRequest {
            write_id: Some(self.register.patient.next_write_id()),
            instance_id: self.random.u128(..).to_be_bytes().to_vec().into(),
            agent: None,
        };
        let node = self.random.usize(0..self.register.nodes.len());
        let begun = self.history.now();
        let mut backup = BackupClient::new(self.register.nodes[node].clone());
        let answer = with_timeout(backup.open_agent_session(request)).await;
        let opened = self.accept("a session", answer);
        let mut call = self.completed_call(HistoryCallKind::Open, begun, 0, &v1::Point::default());
        match opened {
            None => (call.answer, call.ended) = (HistoryCallOutcome::Unknown, 0),
            Some(opened) => {
                call.epoch = opened.epoch;
                self.register.epoch.fetch_max(opened.epoch, Ordering::Relaxed);
            }
        }
        self.history.record(call);
    }

    /// Commits a backup. Returns whether the commit succeeded.
    async fn commit(&mut self, is_patient: bool, is_new: bool, is_old: bool) -> bool {
        let epoch = self.register.epoch.load(Ordering::Relaxed) - u64::from(is_old);
        let request = self.register.next_commit_request(&self.head, epoch.max(1), is_new);
        let mut call = HistoryCall {
            cluster: self.register.raw.name.clone(),
            client: self.number,
            begun: self.history.now(),
            ended: 0,
            kind: HistoryCallKind::Commit,
            answer: HistoryCallOutcome::Unknown,
            epoch: request.epoch,
            sequence: request.sequence,
            manifest: match &request.content {
                Some(v1::commit_point_request::Content::Changed(changed)) => {
                    hex::encode(&changed.manifest_id)
                }
                _ => hex::encode(&self.head.manifest_id),
            },
            mark: request.taken_ms,
            parent: hex::encode(&self.head.manifest_id),
        };
        let answer = if is_patient {
            let commit = |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).commit_point(request).await }
            };
            self.register.patient.call("a commit", commit).await
        } else {
            let node = self.random.usize(0..self.register.nodes.len());
            let mut backup = BackupClient::new(self.register.nodes[node].clone());
            with_timeout(backup.commit_point(request)).await
        };
        let ended = self.history.now();
        match answer {
            Ok(done) => {
                self.head = done.point.expect("a commit answers with the point");
                (call.answer, call.ended) = (HistoryCallOutcome::Done, ended);
            }
            Err(error) => match error.code() {
                Code::StaleHead => {
                    (call.answer, call.ended) = (HistoryCallOutcome::StaleHead, ended)
                }
                Code::StaleEpoch => {
                    (call.answer, call.ended) = (HistoryCallOutcome::StaleEpoch, ended)
                }
                _ => drop(self.accept::<()>("a commit", Err(error))),
            },
        }
        let is_done = call.answer == HistoryCallOutcome::Done;
        self.history.record(call);
        is_done
    }

    /// Returns the response, if any. Records a non-retryable error as a violation.
    fn accept<T>(&mut self, what: &str, answer: Result<T, ApiError>) -> Option<T> {
        match answer {
            Ok(answer) => Some(answer),
            Err(error) if error.is_retryable() => None,
            Err(error) => {
                self.wrong.push(format!("{what} was refused: {}: {error}", error.code()));
                None
            }
        }
    }
}

/// Makes a single attempt, with a timeout in case the node does not respond.
async fn with_timeout<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, ApiError> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(answer) => answer.answer(),
        Err(_) => Err(ApiError::new(Code::DeadlineExceeded, "no answer in time")),
    }
}

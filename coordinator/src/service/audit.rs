//! The `Audit` gRPC service, which lists, verifies and exports the audit log, and records restores
//! in it.
//!
//! Users of every role have access, so that an auditor needs no write permissions. An agent can
//! only record restores of its own cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use coordinator_core::{
    Actor, AuditEntry, AuditHead, AuditSubject, Command, Outcome, RecordEvent, State,
};
use futures::future::join_all;
use proto::identity::Role;
use proto::v1::audit_server::Audit;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, LogIndex, NodeId, Sequence};
use tokio::sync::mpsc;
use tonic::{Request, Status};

use super::request::adapter::grpc_service;
use super::request::{cluster_limit, convert, selection};
use super::{ServiceContext, members};
use crate::state::audit_store::{
    AuditSegmentError, ENTRIES_PER_SEGMENT, HashedAuditEntry, last_entry_number, with_chain_hashes,
};
use crate::streams::ReceiverStreamOf;

/// Maximum number of entries per page.
const PAGE_MAX: usize = 1000;
/// Default number of entries per page.
const DEFAULT_PAGE_SIZE: usize = 100;
/// Maximum number of segments scanned for matching entries per page.
const SEGMENTS_PER_PAGE: usize = 32;
/// Number of entries per export message, about 100 KiB.
const ENTRIES_PER_MESSAGE: usize = 256;
/// Maximum number of buffered export messages.
const MESSAGES_IN_FLIGHT: usize = 4;

pub(crate) struct AuditService(pub(crate) ServiceContext);

type ClusterNames = BTreeMap<ClusterId, String>;

fn names(state: &State) -> ClusterNames {
    state.clusters().map(|cluster| (cluster.id, cluster.name.clone())).collect()
}

fn place(at: AuditHead) -> v1::AuditPlace {
    v1::AuditPlace { number: at.number, hash: convert::bytes_of(&at.hash) }
}

fn actor(entry: &AuditEntry, names: &ClusterNames) -> v1::AuditActor {
    let sender = &entry.sender;
    let (role, cluster_name) = match &sender.actor {
        Actor::User { role, .. } => (role.as_str().to_owned(), String::new()),
        Actor::Agent(cluster) => (String::new(), names.get(cluster).cloned().unwrap_or_default()),
        Actor::Coordinator(_) | Actor::Token(_) | Actor::Console(_) => Default::default(),
    };
    v1::AuditActor {
        kind: sender.actor.kind().to_owned(),
        name: sender.actor.name(),
        role,
        certificate_sha256: sender.certificate.map_or(Bytes::new(), |d| convert::bytes_of(&d)),
        via: sender.via.get(),
        cluster_name,
    }
}

fn message_of((entry, hash): &HashedAuditEntry, names: &ClusterNames) -> v1::AuditEntry {
    let subject = &entry.subject;
    let cluster_name = subject.cluster.and_then(|id| names.get(&id).cloned()).unwrap_or_default();
    v1::AuditEntry {
        number: entry.number,
        time_ms: entry.time.as_millis(),
        log_index: entry.index.get(),
        actor: Some(actor(entry, names)),
        act: entry.act.clone(),
        cluster_id: subject.cluster.map_or(Bytes::new(), |id| convert::bytes_of(id.as_bytes())),
        sequence: subject.sequence.map(Sequence::get),
        node_id: subject.node.map(NodeId::get),
        text: subject.text.clone(),
        refusal: entry.refusal.clone(),
        count: entry.count,
        hash: convert::bytes_of(hash),
        cluster_name,
    }
}

/// Filter criteria for audit entries.
struct AuditFilter {
    since_ms: u64,
    until_ms: u64,
    actor: String,
    action: String,
    cluster: Option<ClusterId>,
    refused_only: bool,
}

impl AuditFilter {
    fn of(message: &v1::ListActsRequest, names: &ClusterNames) -> Result<Self, ApiError> {
        let cluster = match &*message.cluster {
            "" => None,
            wanted => {
                let named = names.iter().find(|(_, name)| *name == wanted).map(|(id, _)| *id);
                // A cluster ID also works for a deleted cluster.
                let cluster = named.or_else(|| wanted.parse().ok());
                Some(cluster.ok_or_else(|| {
                    let what = format!(
                        "there is no cluster named {wanted:?}, and it is not a valid cluster ID"
                    );
                    ApiError::new(Code::ClusterNotFound, what)
                })?)
            }
        };
        Ok(Self {
            since_ms: message.since_ms,
            until_ms: if message.until_ms == 0 { u64::MAX } else { message.until_ms },
            actor: message.actor.clone(),
            action: message.act.clone(),
            cluster,
            refused_only: message.refused_only,
        })
    }

    fn matches(&self, entry: &AuditEntry, names: &ClusterNames) -> bool {
        let time = entry.time.as_millis();
        let is_actor = || {
            let it = actor(entry, names);
            coordinator_messages::actor_matches(
                &self.actor,
                &it.kind,
                &it.role,
                [&it.name, &it.cluster_name],
            )
        };
        let is_of_cluster = |cluster| {
            entry.subject.cluster == Some(cluster) || entry.sender.actor == Actor::Agent(cluster)
        };
        (self.since_ms..=self.until_ms).contains(&time)
            && (self.action.is_empty() || entry.act == self.action)
            && (!self.refused_only || entry.is_refused())
            && self.cluster.is_none_or(is_of_cluster)
            && (self.actor.is_empty() || is_actor())
    }
}

/// Returns whether an entry concerns at least one cluster, and only clusters in `names`.
fn concerns_only(entry: &AuditEntry, names: &ClusterNames) -> bool {
    let agent = match entry.sender.actor {
        Actor::Agent(cluster) => Some(cluster),
        _ => None,
    };
    let mut clusters = entry.subject.cluster.into_iter().chain(agent).peekable();
    clusters.peek().is_some() && clusters.all(|cluster| names.contains_key(&cluster))
}

fn problem(problem: &AuditSegmentError) -> v1::AuditProblem {
    v1::AuditProblem {
        segment: problem.segment,
        // No earlier entry can be verified either, because the hash chain passes through the
        // damaged segment.
        first: 1,
        last: last_entry_number(problem.segment),
        what: problem.to_string(),
    }
}

impl ServiceContext {
    fn damaged_segment_error(&self, problem: &AuditSegmentError) -> ApiError {
        self.audit_store.request_recheck();
        ApiError::new(
            Code::Damaged,
            format!(
                "cannot read the audit log on coordinator {}: {problem}. An intact copy is being \
                 fetched from another coordinator. Try again shortly or connect to another \
                 coordinator, and check `strongroom finding list`",
                self.config.node_id
            ),
        )
    }

    async fn list_acts(
        &self,
        message: v1::ListActsRequest,
    ) -> Result<v1::ListActsResponse, ApiError> {
        let view = self.view(message.stale).await?;
        let names = names(&view.state);
        let filter = AuditFilter::of(&message, &names)?;
        let is_limited = cluster_limit::current(&view.state).is_some();
        let size = match usize::try_from(message.page_size) {
            Ok(0) | Err(_) => DEFAULT_PAGE_SIZE,
            Ok(size) => size.min(PAGE_MAX),
        };
        let before = if message.before == 0 { u64::MAX } else { message.before };
        let (audit_store, log) = (self.audit_store.clone(), view.state.audit().clone());
        let head = log.head();
        let search = move || {
            let mut entries = Vec::new();
            let mut is_over = false;
            let found = audit_store.visit_backward(&log, before, SEGMENTS_PER_PAGE, |hashed| {
                // An earlier entry has a later time only if that time was wrong and was corrected.
                is_over = hashed.0.time.as_millis() < filter.since_ms;
                if filter.matches(&hashed.0, &names)
                    && (!is_limited || concerns_only(&hashed.0, &names))
                {
                    entries.push(message_of(&hashed, &names));
                }
                !is_over && entries.len() < size
            });
            (entries, found, is_over)
        };
        let searched = self.env.blocking("list-acts", search).await;
        let (entries, found, is_over) =
            searched.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        let next_before = match found {
            Ok(_) if is_over => 0,
            // The first entry of the log has been reached.
            Ok(next) if next <= 1 => 0,
            Ok(next) => next,
            // Return the entries found so far. The request for the next page reports the error.
            Err(problem) if !entries.is_empty() => {
                self.audit_store.request_recheck();
                last_entry_number(problem.segment) + 1
            }
            Err(problem) => return Err(self.damaged_segment_error(&problem)),
        };
        Ok(v1::ListActsResponse {
            read: Some(self.read_info(&view, message.stale)),
            entries,
            next_before,
            head: Some(place(head)),
        })
    }

    /// Verifies this node's copy of the audit log.
    pub(super) async fn check_local_audit(
        &self,
        index: LogIndex,
        number: u64,
    ) -> Result<v1::NodeAudit, ApiError> {
        let view = self.raft.applied(index).await?;
        let (audit_store, log) = (self.audit_store.clone(), view.state.audit().clone());
        let head = log.head();
        let checked =
            self.env.blocking("verify-audit", move || audit_store.check(&log, number)).await;
        let verdict = checked.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        if verdict.problem.is_some() {
            self.audit_store.request_recheck();
        }
        Ok(v1::NodeAudit {
            node_id: self.config.node_id.get(),
            reachable: true,
            head: Some(place(head)),
            compared: verdict.compared.map(place),
            segments: verdict.segments,
            problems: verdict.problem.iter().map(problem).collect(),
        })
    }

    async fn verify_audit(&self, node: u64) -> Result<v1::VerifyAuditResponse, ApiError> {
        let view = self.view(false).await?;
        let head = view.state.audit().head();
        let known = members::all_coordinators(&view);
        let wanted: Vec<NodeId> = match node {
            0 => known.keys().copied().collect(),
            node if known.contains_key(&NodeId::new(node)) => vec![NodeId::new(node)],
            node => {
                return Err(convert::invalid(format!(
                    "there is no coordinator {node}; run `strongroom status` to list the coordinators"
                )));
            }
        };
        let asked = wanted.into_iter().map(|node| async move {
            let away = v1::NodeAudit { node_id: node.get(), ..Default::default() };
            if node == self.config.node_id {
                return self.check_local_audit(view.applied, head.number).await.unwrap_or(away);
            }
            let Some(mut peer) = self.peers.for_bundles(node) else { return away };
            let request =
                v1::CheckAuditRequest { log_index: view.applied.get(), number: head.number };
            // There is no timeout. The call is cancelled when the client disconnects.
            match peer.check_audit(request).await {
                Ok(answer) => answer.into_inner(),
                Err(_) => away,
            }
        });
        let nodes = join_all(asked).await;
        Ok(v1::VerifyAuditResponse {
            read: Some(self.read_info(&view, false)),
            head: Some(place(head)),
            nodes,
        })
    }

    async fn export_audit(&self) -> Result<ReceiverStreamOf<v1::ExportAuditPart>, ApiError> {
        self.record_event("export-audit", AuditSubject::default()).await?;
        let view = self.view(false).await?;
        let (sender, receiver) = mpsc::channel(MESSAGES_IN_FLIGHT);
        let shared = self.clone();
        self.env.spawn.task(
            "export-audit",
            Box::pin(async move {
                if let Err(error) = shared.send_audit(&view.state, &sender).await {
                    // Sending fails only if the client has stopped reading.
                    let _ = sender.send(Err(error.into())).await;
                }
            }),
        );
        Ok(ReceiverStreamOf::new(receiver))
    }

    async fn send_audit(
        &self,
        state: &State,
        out: &mpsc::Sender<Result<v1::ExportAuditPart, Status>>,
    ) -> Result<(), ApiError> {
        use v1::export_audit_part::Part;
        let names = names(state);
        let log = state.audit();
        let send = async |part| {
            let sent = out.send(Ok(v1::ExportAuditPart { part: Some(part) })).await;
            sent.map_err(|_| {
                ApiError::new(
                    Code::Unavailable,
                    "the audit log export was interrupted: the client that requested it stopped \
                     reading",
                )
            })
        };
        send(Part::Opening(v1::ExportAuditOpening {
            fleet_id: convert::bytes_of(self.config.fleet.id.as_bytes()),
            fleet_name: state.fleet().map(|fleet| fleet.name.clone()).unwrap_or_default(),
            head: Some(place(log.head())),
        }))
        .await?;
        let send_all = async |entries: Vec<HashedAuditEntry>| {
            for some in entries.chunks(ENTRIES_PER_MESSAGE) {
                let entries = some.iter().map(|entry| message_of(entry, &names)).collect();
                send(Part::Entries(v1::ExportAuditEntries { entries })).await?;
            }
            Ok::<_, ApiError>(())
        };
        let base = log.base();
        for segment in 0..base.number / ENTRIES_PER_SEGMENT {
            let audit_store = self.audit_store.clone();
            let read = move || audit_store.entries_of(base, segment);
            let read = self.env.blocking("export-audit", read).await;
            let read = read.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
            let entries = read.map_err(|problem| self.damaged_segment_error(&problem))?;
            send_all(entries).await?;
        }
        let tail: Vec<_> = log.tail().cloned().collect();
        send_all(with_chain_hashes(base, &tail)).await
    }

    /// Returns a closed segment as stored on this node. The caller verifies its integrity.
    pub(super) async fn audit_segment(
        &self,
        segment: u64,
    ) -> Result<v1::FetchAuditSegmentResponse, ApiError> {
        let audit_store = self.audit_store.clone();
        let read = self.env.blocking("read-audit-segment", move || audit_store.raw(segment)).await;
        let read = read.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        let bytes = read.map_err(|error| ApiError::new(Code::LocalIo, error.to_string()))?;
        Ok(v1::FetchAuditSegmentResponse { segment: bytes.unwrap_or_default().into() })
    }
}

grpc_service!(Audit for AuditService {
    type ExportAuditStream = ReceiverStreamOf<v1::ExportAuditPart>;

    fn list_acts(v1::ListActsRequest) -> v1::ListActsResponse as "ListActs", Filtered;
    fn verify_audit(v1::VerifyAuditRequest) -> v1::VerifyAuditResponse as "VerifyAudit";
    fn export_audit(v1::ExportAuditRequest)
        -> ReceiverStreamOf<v1::ExportAuditPart> as "ExportAudit";
    fn record_backup_use(v1::RecordBackupUseRequest)
        -> v1::RecordBackupUseResponse as "RecordBackupUse", Filtered;
});

impl AuditService {
    async fn list_acts(
        &self,
        request: Request<v1::ListActsRequest>,
    ) -> Result<v1::ListActsResponse, ApiError> {
        self.0.caller(&request)?.require_user("read the audit log", Role::Viewer)?;
        self.0.list_acts(request.into_inner()).await
    }

    async fn verify_audit(
        &self,
        request: Request<v1::VerifyAuditRequest>,
    ) -> Result<v1::VerifyAuditResponse, ApiError> {
        self.0.caller(&request)?.require_user("verify the audit log", Role::Viewer)?;
        let message = request.get_ref();
        let node = self.0.resolve_node(message.node_id, &message.node_name).await?;
        self.0.verify_audit(node.get()).await
    }

    async fn export_audit(
        &self,
        request: Request<v1::ExportAuditRequest>,
    ) -> Result<ReceiverStreamOf<v1::ExportAuditPart>, ApiError> {
        self.0.caller(&request)?.require_user("export the audit log", Role::Viewer)?;
        self.0.export_audit().await
    }

    async fn record_backup_use(
        &self,
        request: Request<v1::RecordBackupUseRequest>,
    ) -> Result<v1::RecordBackupUseResponse, ApiError> {
        let (caller, message) = (self.0.caller(&request)?, request.get_ref());
        let is_own_restore =
            caller.restricted_to().is_some_and(|own| own.as_bytes()[..] == message.cluster_id)
                && matches!(message.usage, Some(v1::record_backup_use_request::Usage::Restore(_)));
        if !is_own_restore {
            caller.require_user("record the use of a backup", Role::Viewer)?;
        }
        let cluster = convert::cluster_id(&message.cluster_id, "cluster_id")?;
        // The backup itself may have been pruned since it was read.
        let name = self.0.view(false).await?.state.cluster(&cluster).map(|row| row.name.clone());
        let name = name.ok_or_else(|| selection::unknown_cluster(&cluster.to_string()))?;
        let (action, text) = proto::messages::backup_use::describe(message)?;
        let sequence = (message.sequence > 0).then(|| Sequence::new(message.sequence));
        let subject = AuditSubject { sequence, ..AuditSubject::cluster(cluster) }.with_text(&text);
        let event =
            RecordEvent { action: action.to_owned(), subject, refusal: String::new(), count: 1 };
        match self.0.write(message.write_id.as_ref(), Command::RecordEvent(Box::new(event))).await?
        {
            Outcome::EventRecorded { .. } => {}
            outcome => return Err(super::unexpected(&outcome)),
        }
        if let Some(v1::record_backup_use_request::Usage::Restore(restore)) = &message.usage
            && !restore.dry_run
            && matches!(restore.result(), v1::RestoreResult::Succeeded | v1::RestoreResult::Failed)
        {
            let has_succeeded = restore.result() == v1::RestoreResult::Succeeded;
            crate::telemetry::restore_finished(&name, has_succeeded);
        }
        Ok(v1::RecordBackupUseResponse {})
    }
}

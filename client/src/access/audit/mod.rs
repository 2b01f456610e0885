//! Lists, verifies and exports the audit log.

pub mod entry;
pub mod file;
#[cfg(feature = "server")]
pub(crate) mod recovery;
mod text;

use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::env::Env;
use proto::v1::audit_client::AuditClient;
use proto::v1::export_audit_part::Part;
use proto::{ApiError, v1};
use proto_types::{Code, LogTime};
use serde::Serialize;

use self::entry::{AuditPositionView, EntryView};
use crate::{Client, Error, Result};

/// Long, because verification reads the entire log on every coordinator.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Maximum number of events that one listing skips.
const SKIPPED_EVENTS_MAX: u64 = 50_000;

/// The actions that agents and coordinators repeat without a request.
const ROUTINE_ACTIONS: [&str; 6] = [
    "commit-point",
    "replace-wraps",
    "open-agent-session",
    "renew-certificate",
    "save-scheduled-snapshot",
    "remove-points",
];

/// Returns whether an event is a read for browsing or searching.
fn is_read(event: &EntryView) -> bool {
    event.act == "read-bundle" || event.act == "open-read-lease" && event.subject.text == "read"
}

/// Idle timeout for the export stream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A range of damaged audit log entries.
#[derive(Debug, Serialize)]
pub struct ProblemView {
    pub first: u64,
    pub last: u64,
    pub what: String,
}

/// The state of the audit log on one coordinator.
#[derive(Debug, Serialize)]
pub struct NodeAuditView {
    pub node_id: u64,
    /// `good`, `damaged`, `different` or `unreachable`.
    pub verdict: &'static str,
    pub head: Option<AuditPositionView>,
    pub segments: u64,
    pub problems: Vec<ProblemView>,
}

/// A verified audit log.
#[derive(Debug, Serialize)]
pub struct AuditVerificationView {
    /// Always `good`, meaning that the hash chain is consistent. Other outcomes are errors.
    pub verdict: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    pub head: AuditPositionView,
    /// Number of entries missing from a snapshot.
    pub missing: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeAuditView>,
    /// The last entry of the earlier file that the log continues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub continues: Option<AuditPositionView>,
}

/// A finished audit log export.
#[derive(Debug, Serialize)]
pub struct AuditExportView {
    pub file: PathBuf,
    pub entries: u64,
    pub head: AuditPositionView,
}

/// Selects audit events. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct AuditFilter {
    pub since: Option<LogTime>,
    pub until: Option<LogTime>,
    /// A name, a kind of actor, or both, such as "agent harbour".
    pub actor: Option<String>,
    /// The action, such as "hold-point".
    pub act: Option<String>,
    /// The cluster that the event is about, or whose agent caused it.
    pub cluster: Option<String>,
    /// Select only refused requests.
    pub refused: bool,
}

fn does_not_continue(before: &AuditPositionView) -> Error {
    Error::new(
        Code::Rollback,
        format!(
            "the audit log does not continue from entry {}, where the --continues file ends. \
             Either the fleet's log was replaced, or it is older than that file",
            before.number
        ),
    )
    .with_flags()
    .with_remedy("keep that file, and investigate which of the two logs is authentic")
}

/// Returns an error that names the recovery at which a log diverges from the file `earlier`, if there
/// is one. `recoveries` are the log's `finish-restore` events.
#[proto::boxed]
pub async fn explain_divergence(
    earlier: &Path,
    recoveries: Vec<EntryView>,
    env: &Env,
) -> Result<Option<Error>> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let events = recoveries.clone();
    let loaded = file::read(earlier, env, move |entry| {
        // A recovery's text ends with the hash of the last entry that it found.
        if events.iter().any(|it| it.hash == entry.hash || it.subject.text.ends_with(&entry.hash)) {
            let _ = sender.send((entry.number, entry.hash.clone()));
        }
    });
    let last = loaded.await?.head.number;
    let known: Vec<(u64, String)> = receiver.try_iter().collect();
    let is_new =
        |it: &&EntryView| it.code.is_none() && known.iter().all(|(_, hash)| *hash != it.hash);
    let Some(event) = recoveries.iter().filter(is_new).min_by_key(|it| it.number) else {
        return Ok(None);
    };
    let loss = match known.iter().find(|(_, hash)| event.subject.text.ends_with(hash)) {
        _ if !event.subject.text.contains("continues from") => "started a new log".to_owned(),
        Some((kept, _)) => {
            format!("lost entries {} to {last} of that file. The earlier entries match", kept + 1)
        }
        None => return Ok(None),
    };
    let message = format!(
        "the audit log does not continue the earlier file: the fleet's recovery at {} (entry {}) {loss}",
        event.time, event.number
    );
    Ok(Some(Error::new(Code::Rollback, message).with_remedy(
        "confirm that this recovery was yours. Keep the file as the record of the lost entries, and \
         save a new one for later checks with `strongroom audit export FILE`",
    )))
}

fn evaluate_node(node: &v1::NodeAudit, head: &AuditPositionView) -> NodeAuditView {
    let problems: Vec<ProblemView> = node
        .problems
        .iter()
        .map(|problem| ProblemView {
            first: problem.first,
            last: problem.last,
            what: problem.what.clone(),
        })
        .collect();
    let compared = node.compared.as_ref().map(AuditPositionView::from);
    let verdict = match (node.reachable, problems.is_empty()) {
        (false, _) => "unreachable",
        (true, false) => "damaged",
        (true, true) if head.number > 0 && compared.as_ref() != Some(head) => "different",
        (true, true) => "good",
    };
    NodeAuditView {
        node_id: node.node_id,
        verdict,
        head: node.head.as_ref().map(AuditPositionView::from),
        segments: node.segments,
        problems,
    }
}

fn bad_node(node: &NodeAuditView, head: &AuditPositionView) -> Error {
    let text = match node.problems.first() {
        Some(problem) => {
            format!("the audit log of coordinator {} is damaged: {}", node.node_id, problem.what)
        }
        None => format!(
            "coordinator {} differs from the others at audit entry {}: one of the logs was \
             modified",
            node.node_id, head.number
        ),
    };
    Error::new(Code::Damaged, text).with_remedy(
        "a damaged file is quarantined and fetched from another coordinator, so verify again in a \
         minute and check `strongroom finding list`; to compare with an earlier export, run \
         `strongroom audit verify --continues FILE`",
    )
}

/// Verifies an audit export or a snapshot, and that it contains the entry `before`.
#[proto::boxed]
pub async fn verify_file(
    path: &Path,
    before: Option<&AuditPositionView>,
    env: &Env,
) -> Result<AuditVerificationView> {
    let wanted = before.cloned();
    let found = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(
        wanted.as_ref().is_none_or(|before| before.number == 0),
    ));
    let seen = found.clone();
    let loaded = file::read(path, env, move |entry| {
        if wanted.as_ref().is_some_and(|b| b.number == entry.number && b.hash == entry.hash) {
            seen.store(true, std::sync::atomic::Ordering::Relaxed);
        }
    })
    .await?;
    if let Some(before) = before
        && !found.load(std::sync::atomic::Ordering::Relaxed)
    {
        return Err(does_not_continue(before));
    }
    Ok(AuditVerificationView {
        verdict: "good",
        file: Some(path.to_owned()),
        head: loaded.head,
        missing: loaded.missing,
        nodes: Vec::new(),
        continues: before.cloned(),
    })
}

fn list_request(filter: &AuditFilter, stale: bool) -> v1::ListActsRequest {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    v1::ListActsRequest {
        stale,
        since_ms: filter.since.map_or(0, LogTime::as_millis),
        until_ms: filter.until.map_or(0, LogTime::as_millis),
        actor: text(&filter.actor),
        act: text(&filter.act),
        cluster: text(&filter.cluster),
        refused_only: filter.refused,
        page_size: 0,
        before: 0,
    }
}

impl Client {
    /// Lists up to `limit` matching audit events, newest first.
    #[proto::boxed]
    pub async fn audit_events(
        &self,
        filter: &AuditFilter,
        limit: u64,
        stale: bool,
    ) -> Result<Vec<EntryView>> {
        self.audit_pages(list_request(filter, stale), limit).await
    }

    /// Like [`Self::audit_events`], but skips accepted bundle reads, and the leases for browsing and
    /// searching. Also returns whether it stopped early because there were too many of those.
    #[proto::boxed]
    pub async fn audit_events_without_reads(
        &self,
        filter: &AuditFilter,
        limit: usize,
    ) -> Result<(Vec<EntryView>, bool)> {
        self.audit_events_without(is_read, filter, limit).await
    }

    /// Like [`Client::audit_events_without_reads`], but also omits the scheduled work of agents and
    /// coordinators, unless it was refused.
    #[proto::boxed]
    pub async fn audit_events_without_routine(
        &self,
        filter: &AuditFilter,
        limit: usize,
    ) -> Result<(Vec<EntryView>, bool)> {
        let is_routine = |it: &EntryView| {
            is_read(it) || it.actor.role.is_none() && ROUTINE_ACTIONS.contains(&it.act.as_str())
        };
        self.audit_events_without(is_routine, filter, limit).await
    }

    /// Lists the events except the accepted ones that `is_omitted` selects.
    async fn audit_events_without(
        &self,
        is_omitted: fn(&EntryView) -> bool,
        filter: &AuditFilter,
        limit: usize,
    ) -> Result<(Vec<EntryView>, bool)> {
        let is_skipped = |it: &EntryView| it.outcome == "accepted" && is_omitted(it);
        let mut request = v1::ListActsRequest { page_size: 1000, ..list_request(filter, false) };
        let (mut entries, mut skipped) = (Vec::new(), 0);
        loop {
            let page =
                rpc!(self, "listing audit events", AuditClient::list_acts, request.clone()).await?;
            let (omitted, others): (Vec<_>, Vec<_>) =
                page.entries.iter().map(EntryView::of).partition(is_skipped);
            skipped += omitted.len() as u64;
            entries.extend(others);
            let is_complete = page.next_before == 0 || entries.len() >= limit;
            if is_complete || skipped >= SKIPPED_EVENTS_MAX {
                entries.truncate(limit);
                return Ok((entries, !is_complete));
            }
            request.before = page.next_before;
        }
    }

    /// Reads pages of audit events until there are `limit` of them.
    pub(crate) async fn audit_pages(
        &self,
        mut request: v1::ListActsRequest,
        limit: u64,
    ) -> Result<Vec<EntryView>> {
        let mut entries: Vec<EntryView> = Vec::new();
        loop {
            let left = limit - entries.len() as u64;
            request.page_size = u32::try_from(left.min(1000)).unwrap_or(1000);
            let page =
                rpc!(self, "listing audit events", AuditClient::list_acts, request.clone()).await?;
            entries.extend(page.entries.iter().map(EntryView::of));
            if page.next_before == 0 || entries.len() as u64 >= limit {
                return Ok(entries);
            }
            request.before = page.next_before;
        }
    }

    /// Verifies the audit log on one or all coordinators, and that it contains the entry `before`.
    #[proto::boxed]
    pub async fn verify_audit(
        &self,
        node: Option<u64>,
        before: Option<&AuditPositionView>,
    ) -> Result<AuditVerificationView> {
        let slow = self.session.connect_with(self.config().clone(), Some(VERIFY_TIMEOUT))?;
        let request = v1::VerifyAuditRequest { node_id: node.unwrap_or(0), ..Default::default() };
        let answer =
            rpc!(slow, "verifying the audit log", AuditClient::verify_audit, request).await?;
        let head = answer.head.as_ref().map(AuditPositionView::from);
        let head = head.ok_or_else(|| {
            Error::new(
                Code::Internal,
                "the coordinator's response does not include the last audit entry",
            )
        })?;
        let nodes: Vec<NodeAuditView> =
            answer.nodes.iter().map(|node| evaluate_node(node, &head)).collect();
        if let Some(bad) =
            nodes.iter().find(|node| ["damaged", "different"].contains(&node.verdict))
        {
            return Err(bad_node(bad, &head));
        }
        if nodes.iter().all(|node| node.verdict == "unreachable") {
            return Err(Error::new(
                Code::Unavailable,
                "cannot verify the audit log: none of the queried coordinators responded",
            ));
        }
        if let Some(before) = before.filter(|before| before.number > 0) {
            let request = v1::ListActsRequest {
                before: before.number + 1,
                page_size: 1,
                ..v1::ListActsRequest::default()
            };
            let page = self.audit_pages(request, 1).await?;
            let has_next_page = page
                .first()
                .is_some_and(|entry| entry.number == before.number && entry.hash == before.hash);
            if !has_next_page {
                return Err(does_not_continue(before));
            }
        }
        Ok(AuditVerificationView {
            verdict: "good",
            file: None,
            head,
            missing: 0,
            nodes,
            continues: before.cloned(),
        })
    }

    /// Exports the audit log to a new file, verifying its hash chain on the way.
    #[proto::boxed]
    pub async fn export_audit(&self, out: &Path) -> Result<AuditExportView> {
        let mut stream = rpc!(
            self,
            "exporting the audit log",
            AuditClient::export_audit,
            v1::ExportAuditRequest {}
        )
        .await?;
        let mut writer = None;
        let broken = |what: &str| Error::new(Code::Damaged, format!("the export {what}"));
        loop {
            let message = tokio::time::timeout(IDLE_TIMEOUT, stream.message()).await;
            let silent = |_| {
                ApiError::new(
                    Code::Unavailable,
                    "timed out waiting for the coordinator to send the audit log",
                )
            };
            let Some(message) = message.map_err(silent)?.map_err(ApiError::from)? else { break };
            match (message.part, &mut writer) {
                (Some(Part::Opening(opening)), None) => {
                    writer = Some(file::AuditExportWriter::new(out, &opening)?)
                }
                (Some(Part::Entries(entries)), Some(writer)) => {
                    for entry in &entries.entries {
                        writer.entry(EntryView::of(entry).without_names())?;
                    }
                }
                _ => return Err(broken("does not start with a header")),
            }
        }
        let head = writer.ok_or_else(|| broken("is empty"))?.finish()?;
        Ok(AuditExportView { file: out.to_owned(), entries: head.number, head })
    }
}

//! `strongroom audit`: lists, verifies and exports the audit log.

mod file;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use client::datetime::TimeArgumentUsage;
use client::{Client, Error, Result};
use proto::ApiError;
use proto::v1;
use proto::v1::audit_client::AuditClient;
use proto::v1::export_audit_part::Part;
use proto_types::{Code, LogTime};
use serde::Serialize;

use crate::context::Context;
use crate::out_file::OutFile;
use crate::output::count;
use crate::views::{AuditPositionView, EntryView, entry_rows};

/// Long, because verification reads the entire log on every coordinator.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Idle timeout for the export stream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Commands for the audit log.
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// List audit events, newest first (requires the viewer role)
    #[command(after_help = "Examples:
  # List the events of one cluster from the last day
  strongroom audit list harbour --since \"1d ago\"

  # List refused requests
  strongroom audit list --refused

  # List one user's events from an export
  strongroom audit list --file audit.jsonl --actor alice")]
    List(ListArgs),
    /// Verify the audit log's hash chain, on every coordinator or in a file
    #[command(after_help = "Examples:
  # Verify the log on every coordinator
  strongroom audit verify

  # Also check that the log continues an earlier export
  strongroom audit verify --continues audit.jsonl

  # Verify an export offline
  strongroom audit verify audit.jsonl")]
    Verify(VerifyArgs),
    /// Export the audit log to a file that you can verify offline
    #[command(after_help = "Examples:
  # Export the log as JSON lines
  strongroom audit export audit.jsonl")]
    Export(ExportArgs),
}

/// Arguments of `audit list`.
#[derive(Debug, Clone, Default, Args)]
pub struct ListArgs {
    /// Show only events about this cluster or from its agent
    #[arg(value_name = "CLUSTER", conflicts_with = "cluster")]
    pub cluster_name: Option<String>,
    /// Show only events since this time, such as 14:05, "2026-11-21 14:05" or "2h ago". A date
    /// means the start of that day
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Show only events until this time. A date means the end of that day
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Filter by actor: a name, a kind (operator, agent, coordinator, token, console), or both,
    /// such as "agent harbour"
    #[arg(long, value_name = "ACTOR")]
    pub actor: Option<String>,
    /// Filter by action, as shown in the ACTION column
    #[arg(long, value_name = "ACTION")]
    pub act: Option<String>,
    /// Same as the CLUSTER argument
    #[arg(long, value_name = "CLUSTER")]
    pub cluster: Option<String>,
    /// Show only refused requests
    #[arg(long)]
    pub refused: bool,
    /// Maximum number of events. 0 means unlimited
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    pub limit: u64,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
    /// Read the events from an audit export or a snapshot instead of the coordinators
    #[arg(long, value_name = "FILE", conflicts_with = "stale")]
    pub file: Option<PathBuf>,
}

/// Arguments of `audit verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Audit export or snapshot to verify [default: the log on the coordinators]
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Verify only the coordinator with this node ID [default: all]
    #[arg(long, value_name = "NODE", conflicts_with = "file")]
    pub node: Option<u64>,
    /// Check that the audit log was not replaced or rolled back since this earlier audit export
    /// or coordinator snapshot
    #[arg(long, value_name = "FILE")]
    pub continues: Option<PathBuf>,
}

/// Arguments of `audit export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The file to write.
    #[command(flatten)]
    pub to: OutFile,
}

#[derive(Debug, Serialize)]
struct ProblemView {
    first: u64,
    last: u64,
    what: String,
}

#[derive(Debug, Serialize)]
struct NodeAuditView {
    node_id: u64,
    /// `good`, `damaged`, `different` or `unreachable`.
    verdict: &'static str,
    head: Option<AuditPositionView>,
    segments: u64,
    problems: Vec<ProblemView>,
}

#[derive(Debug, Serialize)]
struct AuditVerificationView {
    /// Always `good`, meaning that the hash chain is consistent. Other outcomes are errors.
    verdict: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<PathBuf>,
    head: AuditPositionView,
    /// Number of entries missing from a snapshot.
    missing: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<NodeAuditView>,
    /// The last entry of the earlier file that the log continues.
    #[serde(skip_serializing_if = "Option::is_none")]
    continues: Option<AuditPositionView>,
}

#[derive(Debug, Serialize)]
struct AuditExportView {
    file: PathBuf,
    entries: u64,
    head: AuditPositionView,
}

pub(crate) async fn run(verb: AuditCommand, context: &Context) -> Result<()> {
    match verb {
        AuditCommand::List(mut arguments) => {
            arguments.cluster = arguments.cluster.take().or(arguments.cluster_name.take());
            list(&arguments, context).await
        }
        AuditCommand::Verify(arguments) => verify(&arguments, context).await,
        AuditCommand::Export(arguments) => export(&arguments, context).await,
    }
}

async fn list(arguments: &ListArgs, context: &Context) -> Result<()> {
    let since = arguments.since.as_ref();
    let since = since
        .map(|text| context.parse_time("--since", text, TimeArgumentUsage::Since))
        .transpose()?;
    let until = arguments.until.as_ref().map(|text| {
        let sense = TimeArgumentUsage::Until(since.as_ref());
        context.parse_time("--until", text, sense)
    });
    let until = until.transpose()?.map(|until| until.time);
    let since = since.map(|since| since.time);
    if since.zip(until).is_some_and(|(since, until)| since > until) {
        return Err(Error::usage("--since is later than --until"));
    }
    let limit = if arguments.limit == 0 { u64::MAX } else { arguments.limit };
    let entries = find(arguments, since, until, limit, context).await?;
    if entries.is_empty() {
        warn_unmatched(arguments, context).await?;
    }
    context.screen.show(&entries, |entries| match entries.is_empty() {
        true => "No audit events found.\n".to_owned(),
        false => entry_rows(entries, context.now.time_zone()),
    })
}

async fn find(
    arguments: &ListArgs,
    since: Option<LogTime>,
    until: Option<LogTime>,
    limit: u64,
    context: &Context,
) -> Result<Vec<EntryView>> {
    match &arguments.file {
        Some(path) => {
            let filter = file::AuditEntryFilter::of(arguments, since, until);
            file::list(path, filter, limit, context).await
        }
        None => {
            let client = context.connect()?;
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            let request = v1::ListActsRequest {
                stale: arguments.stale,
                since_ms: since.map_or(0, LogTime::as_millis),
                until_ms: until.map_or(0, LogTime::as_millis),
                actor: text(&arguments.actor),
                act: text(&arguments.act),
                cluster: text(&arguments.cluster),
                refused_only: arguments.refused,
                page_size: 0,
                before: 0,
            };
            pages(&client, request, limit).await
        }
    }
}

/// Explains an empty list: names each filter that matches no event in the whole log, or else the combination.
async fn warn_unmatched(arguments: &ListArgs, context: &Context) -> Result<()> {
    let ListArgs { file, stale, act, actor, cluster, since, until, refused, .. } =
        arguments.clone();
    let all = ListArgs { file, stale, ..ListArgs::default() };
    let mut is_combination = since.is_some() || until.is_some() || refused;
    let mut is_explained = false;
    for (flag, value, alone) in [
        ("--act", &act, ListArgs { act: act.clone(), ..all.clone() }),
        ("--actor", &actor, ListArgs { actor: actor.clone(), ..all.clone() }),
        ("--cluster", &cluster, ListArgs { cluster: cluster.clone(), ..all.clone() }),
    ] {
        let Some(value) = value else { continue };
        is_combination = true;
        if find(&alone, None, None, 1, context).await?.is_empty() {
            context.screen.warn(&format!("{flag} {value:?} matches no event in the audit log"));
            is_explained = true;
        }
    }
    if is_combination && !is_explained {
        context.screen.warn("no audit event matches all of the given filters");
    }
    Ok(())
}

pub(crate) async fn pages(
    client: &Client,
    mut request: v1::ListActsRequest,
    limit: u64,
) -> Result<Vec<EntryView>> {
    let mut entries: Vec<EntryView> = Vec::new();
    loop {
        let left = limit - entries.len() as u64;
        request.page_size = u32::try_from(left.min(1000)).unwrap_or(1000);
        let page = client
            .call("listing audit events", |channel| {
                let request = request.clone();
                async move { AuditClient::new(channel).list_acts(request).await }
            })
            .await?;
        entries.extend(page.entries.iter().map(EntryView::of));
        if page.next_before == 0 || entries.len() as u64 >= limit {
            return Ok(entries);
        }
        request.before = page.next_before;
    }
}

async fn verify(arguments: &VerifyArgs, context: &Context) -> Result<()> {
    let before = match &arguments.continues {
        Some(path) => Some(file::read(path, context, |_| {}).await?.head),
        None => None,
    };
    let mut view = match &arguments.file {
        Some(path) => verify_file(path, before.as_ref(), context).await?,
        None => verify_fleet(arguments, before.as_ref(), context).await?,
    };
    view.continues = before;
    context.screen.show(&view, describe)
}

fn does_not_continue(before: &AuditPositionView) -> Error {
    Error::new(
        Code::Rollback,
        format!(
            "the audit log does not continue from entry {} of the --continues file: it was \
             replaced, or is older than that file",
            before.number
        ),
    )
    .with_remedy("keep that file, and investigate which of the two logs is authentic")
}

async fn verify_file(
    path: &Path,
    before: Option<&AuditPositionView>,
    context: &Context,
) -> Result<AuditVerificationView> {
    let wanted = before.cloned();
    let found = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(
        wanted.as_ref().is_none_or(|before| before.number == 0),
    ));
    let seen = found.clone();
    let loaded = file::read(path, context, move |entry| {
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
        continues: None,
    })
}

async fn verify_fleet(
    arguments: &VerifyArgs,
    before: Option<&AuditPositionView>,
    context: &Context,
) -> Result<AuditVerificationView> {
    let client = context.connect()?;
    let slow = context.session.connect_with(client.config().clone(), Some(VERIFY_TIMEOUT))?;
    let request =
        v1::VerifyAuditRequest { node_id: arguments.node.unwrap_or(0), ..Default::default() };
    let answer = slow
        .call("verifying the audit log", |channel| {
            let request = request.clone();
            async move { AuditClient::new(channel).verify_audit(request).await }
        })
        .await?;
    let head = answer.head.as_ref().map(AuditPositionView::from);
    let head = head.ok_or_else(|| {
        Error::new(
            Code::Internal,
            "the coordinator's response does not include the last audit entry",
        )
    })?;
    let nodes: Vec<NodeAuditView> =
        answer.nodes.iter().map(|node| evaluate_node(node, &head)).collect();
    if let Some(bad) = nodes.iter().find(|node| ["damaged", "different"].contains(&node.verdict)) {
        return Err(bad_node(bad, &head));
    }
    if nodes.iter().all(|node| node.verdict == "unreachable") {
        return Err(Error::new(Code::Unavailable, "none of the queried coordinators responded"));
    }
    if let Some(before) = before.filter(|before| before.number > 0) {
        let request = v1::ListActsRequest {
            before: before.number + 1,
            page_size: 1,
            ..v1::ListActsRequest::default()
        };
        let page = pages(&client, request, 1).await?;
        let goes_on = page
            .first()
            .is_some_and(|entry| entry.number == before.number && entry.hash == before.hash);
        if !goes_on {
            return Err(does_not_continue(before));
        }
    }
    Ok(AuditVerificationView {
        verdict: "good",
        file: None,
        head,
        missing: 0,
        nodes,
        continues: None,
    })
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
            format!("the audit log of node {} is damaged: {}", node.node_id, problem.what)
        }
        None => format!(
            "node {} differs from the other coordinators at audit entry {}: one of the logs was \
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

fn describe(view: &AuditVerificationView) -> String {
    let mut text = format!("intact: {}", count(view.head.number, "entry"));
    if let Some(file) = &view.file {
        text = format!("{}: {text}", agent::escape::path(file));
    }
    text.push_str(&format!("\nlast hash {}\n", view.head.hash));
    if view.missing > 0 {
        text.push_str(&format!(
            "missing from the file: {}, which the coordinator that saved it did not have\n",
            count(view.missing, "entry")
        ));
    }
    for node in &view.nodes {
        let head = node.head.as_ref().map_or(0, |head| head.number);
        text.push_str(&match node.verdict {
            "unreachable" => format!("node {}: unreachable\n", node.node_id),
            _ => format!("node {}: intact, {}\n", node.node_id, count(head, "entry")),
        });
    }
    if let Some(before) = &view.continues {
        text.push_str(&format!("continues from entry {} of the earlier file\n", before.number));
    }
    text
}

async fn export(arguments: &ExportArgs, context: &Context) -> Result<()> {
    let out = &arguments.to.path();
    // Check first, because the export request is recorded as an audit event.
    file::refuse_existing(out)?;
    let client = context.connect()?;
    let mut stream = client
        .call("exporting the audit log", |channel| async move {
            AuditClient::new(channel).export_audit(v1::ExportAuditRequest {}).await
        })
        .await?;
    let mut writer = None;
    let broken = |what: &str| Error::new(Code::Damaged, format!("the export {what}"));
    loop {
        let message = tokio::time::timeout(IDLE_TIMEOUT, stream.message()).await;
        let silent = |_| ApiError::new(Code::Unavailable, "timed out waiting for the coordinator");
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
    let view = AuditExportView { file: out.clone(), entries: head.number, head };
    context.screen.show(&view, |view| {
        format!(
            "exported {} to {}\nlast hash {}\n",
            count(view.entries, "audit event"),
            agent::escape::path(&view.file),
            view.head.hash
        )
    })
}

//! `strongroom audit`: lists, verifies and exports the audit log.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::access::audit::entry::EntryView;
use client::access::audit::{
    AuditFilter, AuditVerificationView, explain_divergence, file, verify_file,
};
use client::datetime::TimeArgumentUsage;
use client::{Error, Result};
use proto_types::{Code, LogTime};

use crate::commands::flags::out_file::OutFile;
use crate::context::Context;
use crate::output::count;
use crate::views::entry_rows;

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

  # Also check that the log was not rewritten after an earlier export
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
    /// Filter by actor: a name, a kind (user, agent, coordinator, token, console), or the text
    /// of the ACTOR column, such as "admin alice". `token` is a client that used a token. `console` is a command
    /// run on a stopped coordinator's files
    #[arg(long, value_name = "ACTOR")]
    pub actor: Option<String>,
    /// Filter by action, as shown in the ACTION column: `restore`, or `commit-point` for a backup
    #[arg(id = "act", long = "action", value_name = "ACTION")]
    pub action: Option<String>,
    /// The same as the CLUSTER argument
    #[arg(long, value_name = "NAME")]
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
    /// Earlier audit export or coordinator snapshot to compare with. Detects a log that was
    /// replaced or rolled back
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
        let time_usage = TimeArgumentUsage::Until(since.as_ref());
        context.parse_time("--until", text, time_usage)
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
    let ListArgs { actor, action, cluster, refused, .. } = arguments.clone();
    let mut filter = AuditFilter { since, until, actor, act: action, cluster, refused };
    match &arguments.file {
        Some(path) => file::list(path, &filter, limit, &context.env).await,
        None => {
            let client = context.connect()?;
            if let Some(actor) = &mut filter.actor {
                *actor = client.resolve_user(actor).await?;
            }
            client.audit_events(&filter, limit, arguments.stale).await
        }
    }
}

/// Explains an empty list: names each filter that matches no event in the whole log, or else the combination.
async fn warn_unmatched(arguments: &ListArgs, context: &Context) -> Result<()> {
    let ListArgs { file, stale, action, actor, cluster, since, until, refused, .. } =
        arguments.clone();
    let all = ListArgs { file, stale, ..ListArgs::default() };
    let mut is_combination = since.is_some() || until.is_some() || refused;
    let mut is_explained = false;
    for (flag, value, alone) in [
        ("--action", &action, ListArgs { action: action.clone(), ..all.clone() }),
        ("--actor", &actor, ListArgs { actor: actor.clone(), ..all.clone() }),
        ("--cluster", &cluster, ListArgs { cluster: cluster.clone(), ..all.clone() }),
    ] {
        let Some(value) = value else { continue };
        is_combination = true;
        if find(&alone, None, None, 1, context).await?.is_empty() {
            let names_cluster = flag == "--cluster" || value.starts_with("agent ");
            let hint = if names_cluster && all.file.is_some() {
                "; for an audit export, pass the cluster's ID instead of its name"
            } else {
                ""
            };
            context
                .screen
                .warn(&format!("{flag} {value:?} matches no event in the audit log{hint}"));
            is_explained = true;
        }
    }
    if is_combination && !is_explained {
        context.screen.warn("no audit event matches all of the given filters");
    }
    Ok(())
}

async fn verify(arguments: &VerifyArgs, context: &Context) -> Result<()> {
    let before = match &arguments.continues {
        Some(path) => Some(file::read(path, &context.env, |_| {}).await?.head),
        None => None,
    };
    let verified = match &arguments.file {
        Some(path) => verify_file(path, before.as_ref(), &context.env).await,
        None => context.connect()?.verify_audit(arguments.node, before.as_ref()).await,
    };
    if let (Err(error), Some(earlier)) = (&verified, &arguments.continues)
        && error.code() == Code::Rollback
    {
        let (file, action) = (arguments.file.clone(), Some("finish-restore".to_owned()));
        let filter = ListArgs { file, action, ..ListArgs::default() };
        let recoveries = find(&filter, None, None, u64::MAX, context).await.unwrap_or_default();
        if let Some(error) = explain_divergence(earlier, recoveries, &context.env).await? {
            return Err(error);
        }
    }
    context.screen.show(&verified?, describe)
}

fn describe(view: &AuditVerificationView) -> String {
    let mut text = format!("intact: {}", count(view.head.number, "entry"));
    if let Some(file) = &view.file {
        text = format!("{}: {text}", backup::text::escape::path(file));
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
    let view = client.export_audit(out).await?;
    context.screen.show(&view, |view| {
        format!(
            "exported {} to {}\nlast hash {}\n",
            count(view.entries, "audit event"),
            backup::text::escape::path(&view.file),
            view.head.hash
        )
    })
}

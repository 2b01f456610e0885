//! `strongroom cluster erased`: shows whether each coordinator has erased the keys of deleted
//! clusters, and which snapshots and exports may still contain them.

use agent::escape::plain;
use clap::Args;
use client::{Client, Error, Result};
use proto::v1;
use proto::v1::acts_client::ActsClient;
use serde::Serialize;

use crate::commands;
use crate::commands::audit::pages;
use crate::context::Context;
use crate::output::{TextTable, count};
use crate::views::{self, EntryView};

/// Arguments of `cluster erased`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Check that a deleted cluster's keys are erased everywhere
  strongroom cluster erased harbour")]
pub struct ErasedArgs {
    /// Show only deleted clusters with this name
    pub name: Option<String>,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// A copy that was made while the keys existed, and that strongroom cannot erase.
#[derive(Debug, Serialize)]
pub(crate) struct KeyCopyView {
    /// `export`, `snapshot`, `scheduled-snapshot`, or `disk` for a removed coordinator.
    what: &'static str,
    /// Number of the audit log entry.
    entry: u64,
    time: String,
    by: String,
    /// The backup, snapshot name or node.
    of: String,
}

#[derive(Serialize)]
struct NodeErasureView {
    node_id: u64,
    /// `erased`, `waiting`, or `removed` if the node left the fleet without confirming.
    state: &'static str,
    since: Option<String>,
}

#[derive(Serialize)]
struct ErasedView {
    cluster: String,
    cluster_id: String,
    act: u64,
    erased: String,
    requested_by: String,
    approved_by: String,
    /// Whether every current coordinator has confirmed the erasure and the bucket has no keys left.
    complete: bool,
    nodes: Vec<NodeErasureView>,
    /// Number of objects with keys that remain in the bucket.
    objects_left: u64,
    copies: Vec<KeyCopyView>,
}

impl NodeErasureView {
    fn of(node: &v1::ErasedOnNode) -> Self {
        let since = (node.acknowledged_ms > 0).then(|| views::time(node.acknowledged_ms));
        let state = match (&since, node.removed) {
            (Some(_), _) => "erased",
            (None, true) => "removed",
            (None, false) => "waiting",
        };
        Self { node_id: node.node_id, state, since }
    }
}

/// Searches the audit log for copies of a cluster's keys, between its registration (`since_ms`) and
/// its erasure (`until_ms`, or 0 if it still exists).
pub(crate) async fn copies(
    client: &Client,
    cluster: &str,
    since_ms: u64,
    until_ms: u64,
) -> Result<Vec<KeyCopyView>> {
    let mut found = Vec::new();
    for (act, what, of_cluster) in [
        ("open-read-lease", "export", true),
        ("save-snapshot", "snapshot", false),
        ("save-scheduled-snapshot", "scheduled-snapshot", false),
        ("remove-node", "disk", false),
    ] {
        let request = v1::ListActsRequest {
            since_ms,
            until_ms,
            act: act.to_owned(),
            cluster: if of_cluster { cluster.to_owned() } else { String::new() },
            ..v1::ListActsRequest::default()
        };
        let entries = pages(client, request, u64::MAX).await?;
        found.extend(entries.iter().filter_map(|entry| copy(what, entry)));
    }
    found.sort_by_key(|copy| copy.entry);
    Ok(found)
}

fn copy(what: &'static str, entry: &EntryView) -> Option<KeyCopyView> {
    let subject = &entry.subject;
    let of = match what {
        // A restore reads the same data but keeps no copy.
        "export" => (subject.text == "export").then(|| {
            subject.sequence.map_or_else(String::new, |sequence| format!("point {sequence}"))
        }),
        // A snapshot without bundles contains only the state, which has no keys.
        "snapshot" => (subject.text == "state and bundles").then(|| subject.text.clone()),
        "disk" => subject.node_id.map(|node| format!("node {node}")),
        _ => Some(subject.text.clone()),
    };
    let is_accepted = entry.code.is_none();
    let by = format!("{} {}", entry.actor.kind, entry.actor.name);
    let (entry, time) = (entry.number, entry.time.clone());
    of.filter(|_| is_accepted).map(|of| KeyCopyView { what, entry, time, by, of })
}

/// Renders the copies as a table, or a message if there are none.
pub(crate) fn copy_rows(copies: &[KeyCopyView], zone: &jiff::tz::TimeZone) -> String {
    if copies.is_empty() {
        return "No known export or snapshot with bundles contains the cluster's keys.\n"
            .to_owned();
    }
    let mut rows = TextTable::new(&["COPY", "CREATED", "BY", "SUBJECT"]);
    for copy in copies {
        let made = crate::views::local(&copy.time, zone);
        // JSON keeps the API's term.
        let subject = match copy.of.strip_prefix("point ") {
            Some(sequence) => format!("backup {sequence}"),
            None => copy.of.clone(),
        };
        rows.push([copy.what.to_owned(), made, plain(&copy.by), plain(&subject)]);
    }
    // The audit log does not record whether these include bundles.
    let is_scheduled = copies.iter().any(|copy| copy.what == "scheduled-snapshot");
    let unless = "A scheduled snapshot contains no keys if [snapshots] excludes bundles.\n";
    format!(
        "These copies may contain the cluster's keys. Anyone with a copy and a matching key can \
         decrypt it:\n\
         {}{}",
        rows.render(),
        if is_scheduled { unless } else { "" }
    )
}

pub(super) async fn run(arguments: &ErasedArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let stale = arguments.stale;
    let listed = client
        .call("listing erased keys", |channel| async move {
            ActsClient::new(channel).list_erasures(v1::ListErasuresRequest { stale }).await
        })
        .await?;
    let wanted =
        |row: &&v1::ErasedKeys| arguments.name.as_ref().is_none_or(|name| row.cluster == *name);
    let mut all = Vec::new();
    for row in listed.erasures.iter().filter(wanted) {
        let cluster_id = hex::encode(&row.cluster_id);
        let nodes: Vec<NodeErasureView> = row.nodes.iter().map(NodeErasureView::of).collect();
        let is_waiting = nodes.iter().any(|node| node.state == "waiting");
        all.push(ErasedView {
            cluster: row.cluster.clone(),
            act: row.act,
            erased: views::time(row.erased_ms),
            requested_by: row.requested_by.clone(),
            approved_by: row.approved_by.clone(),
            complete: !is_waiting && row.objects_left == 0,
            nodes,
            objects_left: row.objects_left,
            copies: copies(&client, &cluster_id, row.registered_ms, row.erased_ms).await?,
            cluster_id,
        });
    }
    if let Some(name) = arguments.name.as_ref().filter(|_| all.is_empty()) {
        context.screen.warn(&format!("no erased cluster is named {name:?}"));
    }
    context.screen.show(&all, |all| {
        if all.is_empty() {
            return "No erased clusters found.\n".to_owned();
        }
        all.iter()
            .map(|view| describe(view, context.now.time_zone()))
            .collect::<Vec<_>>()
            .join("\n")
    })
}

fn describe(view: &ErasedView, zone: &jiff::tz::TimeZone) -> String {
    let mut text = format!(
        "{} ({})\nerased       {}, requested by {}, approved by {}\n",
        plain(&view.cluster),
        view.cluster_id,
        view.erased,
        plain(&view.requested_by),
        plain(&view.approved_by)
    );
    for node in &view.nodes {
        let said = match (node.state, &node.since) {
            (_, Some(since)) => format!("erasure confirmed at {since}"),
            ("removed", _) => {
                "removed from the fleet before it confirmed the erasure; destroy its disk"
                    .to_owned()
            }
            _ => "erasure not confirmed yet".to_owned(),
        };
        text.push_str(&format!("node {:<8}{said}\n", node.node_id));
    }
    if view.objects_left > 0 {
        text.push_str(&format!(
            "bucket       {} not deleted yet\n",
            count(view.objects_left, "object")
        ));
    }
    text + &copy_rows(&view.copies, zone)
}

/// `cluster delete`: requests the deletion and lists the copies that it cannot erase.
pub(super) async fn delete(name: &str, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let clusters = client.clusters(false).await?;
    let cluster = clusters.iter().find(|cluster| cluster.name == name).ok_or_else(|| {
        Error::new(proto_types::Code::ClusterNotFound, format!("cluster {name:?} not found"))
            .with_remedy("list the clusters with `strongroom cluster list`")
    })?;
    let id = hex::encode(&cluster.cluster_id);
    let copies = copies(&client, &id, cluster.registered_ms, 0).await?;
    commands::pending::request(name, 0, Some(copies), context).await
}

//! `strongroom finding`: lists and clears findings.

use agent::escape::plain;
use clap::{Args, Subcommand};
use client::{Error, Result};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::Code;
use serde::Serialize;

use crate::context::Context;
use crate::selector::ClusterArgs;
use crate::views::{FindingView, finding_rows};

/// Commands for findings.
#[derive(Debug, Subcommand)]
pub enum FindingCommand {
    /// List the findings of the fleet, its coordinators and its clusters
    List(ListArgs),
    /// Clear a finding that you have dealt with
    ///
    /// The finding is raised again if its cause persists. Without --cluster or --node, this clears a fleet-wide finding.
    Clear(ClearArgs),
}

/// Arguments of `finding list`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # List the active findings
  strongroom finding list
  # List the findings of the production clusters
  strongroom finding list -l env=prod
  # List the findings while the coordinators have no quorum
  strongroom finding list --stale")]
pub struct ListArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Arguments of `finding clear`. Without --cluster and --node, it clears a fleet-wide finding.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Confirm that a source was emptied on purpose
  strongroom finding clear --kind source-emptied --cluster prod-eu --subject vault")]
pub struct ClearArgs {
    /// Kind of the finding, as shown by `finding list`
    #[arg(long, value_name = "KIND")]
    pub kind: String,
    /// Cluster that the finding belongs to
    #[arg(long, value_name = "NAME", conflicts_with = "node")]
    pub cluster: Option<String>,
    /// Node ID or name of the coordinator that the finding belongs to
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Subject of the finding, as shown by `finding list`, if it has one
    #[arg(long, value_name = "SUBJECT", default_value = "")]
    pub subject: String,
}

#[derive(Serialize)]
struct ClearView {
    cleared: FindingView,
}

pub(crate) async fn run(verb: FindingCommand, context: &Context) -> Result<()> {
    match verb {
        FindingCommand::List(arguments) => list(&arguments, context).await,
        FindingCommand::Clear(arguments) => clear(&arguments, context).await,
    }
}

async fn list(arguments: &ListArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let names = arguments.clusters.names(&client, arguments.stale).await?;
    let mut status = client.full_status(arguments.stale).await?;
    if let Some(names) = names {
        status.findings.retain(|finding| names.contains(&finding.cluster_name));
    }
    let views: Vec<FindingView> = status.findings.iter().map(FindingView::from).collect();
    context.screen.show(&views, |views| match views.is_empty() {
        true => "no findings\n".to_owned(),
        false => finding_rows(views, context.now.time_zone()),
    })?;
    if !views.is_empty() {
        context
            .screen
            .note("run `strongroom explain KIND` for the meaning of a finding and how to fix it");
    }
    Ok(())
}

async fn clear(arguments: &ClearArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    // The clear request succeeds even if there is no such finding. Do a linearizable read first to
    // catch a mistyped kind.
    let status = client.full_status(false).await?;
    let found = select_finding(&status, arguments)?;
    let request = v1::ClearFindingRequest {
        write_id: Some(client.next_write_id()),
        cluster_id: found.cluster_id.clone(),
        node_id: found.node_id,
        kind: found.kind.clone(),
        subject: found.subject.clone(),
        ..Default::default()
    };
    client
        .call("clearing the finding", |channel| {
            let request = request.clone();
            async move { FleetClient::new(channel).clear_finding(request).await }
        })
        .await?;
    let view = ClearView { cleared: FindingView::from(found) };
    context.screen.show(&view, |ClearView { cleared }| {
        format!(
            "cleared {}: {}\nthe finding is raised again if its cause persists\n",
            plain(&cleared.name()),
            plain(&cleared.message)
        )
    })
}

/// Returns the finding that the arguments identify, or an error that lists the alternatives.
fn select_finding<'s>(
    status: &'s v1::GetStatusResponse,
    arguments: &ClearArgs,
) -> Result<&'s v1::Finding> {
    let (cluster_id, node_id) = scope(status, arguments)?;
    let of_kind: Vec<&v1::Finding> = status
        .findings
        .iter()
        .filter(|finding| finding.cluster_id == cluster_id && finding.node_id == node_id)
        .filter(|finding| finding.kind == arguments.kind)
        .collect();
    if let Some(found) = of_kind.iter().find(|finding| finding.subject == arguments.subject) {
        return Ok(found);
    }
    let of = match (&arguments.cluster, &arguments.node) {
        (Some(cluster), _) => format!("cluster {cluster}"),
        (None, Some(node)) => format!("node {node}"),
        (None, None) => "the fleet".to_owned(),
    };
    let about = match arguments.subject.as_str() {
        "" => "without a subject".to_owned(),
        subject => format!("with subject {subject:?}"),
    };
    let kind = &arguments.kind;
    let message = match of_kind.is_empty() {
        true => format!("nothing was cleared: {of} has no finding {kind:?}"),
        false => format!("nothing was cleared: {of} has no finding {kind:?} {about}"),
    };
    let subjects: Vec<String> =
        of_kind.iter().map(|finding| format!("{:?}", finding.subject)).collect();
    Err(Error::new(Code::NothingMatches, message).with_remedy(match subjects.is_empty() {
        true => "run `strongroom finding list` to see the active findings".to_owned(),
        false => format!("pass --subject {}", subjects.join(" or ")),
    }))
}

/// Resolves the arguments to the cluster ID and node ID that a finding belongs to.
fn scope(status: &v1::GetStatusResponse, arguments: &ClearArgs) -> Result<(bytes::Bytes, u64)> {
    if let Some(wanted) = &arguments.cluster {
        let clusters = status.clusters.iter().filter_map(|status| status.cluster.as_ref());
        let mut named = clusters.filter(|cluster| cluster.name == *wanted);
        return named.next().map(|cluster| (cluster.cluster_id.clone(), 0)).ok_or_else(|| {
            Error::new(Code::ClusterNotFound, format!("cluster {wanted:?} not found"))
        });
    }
    let Some(wanted) = &arguments.node else { return Ok((bytes::Bytes::new(), 0)) };
    let mut named = status.nodes.iter().filter(|node| node.name == *wanted);
    if let Some(node) = named.next() {
        return Ok((bytes::Bytes::new(), node.node_id));
    }
    // Accept the ID of a removed node, because its findings may outlive it.
    match wanted.parse::<u64>() {
        Ok(node_id) if node_id != 0 => Ok((bytes::Bytes::new(), node_id)),
        _ => {
            let names: Vec<&str> = status.nodes.iter().map(|node| node.name.as_str()).collect();
            Err(Error::usage(format!("coordinator {wanted:?} not found"))
                .with_remedy(format!("the coordinators are {}", names.join(", "))))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorExt;

    fn status() -> v1::GetStatusResponse {
        let finding = |kind: &str, cluster: &[u8], node_id, subject: &str| v1::Finding {
            kind: kind.to_owned(),
            cluster_id: bytes::Bytes::copy_from_slice(cluster),
            node_id,
            subject: subject.to_owned(),
            message: "something".to_owned(),
            ..v1::Finding::default()
        };
        let cluster = |name: &str, id: &[u8]| v1::ClusterStatus {
            cluster: Some(v1::Cluster {
                name: name.to_owned(),
                cluster_id: bytes::Bytes::copy_from_slice(id),
                ..v1::Cluster::default()
            }),
            ..v1::ClusterStatus::default()
        };
        let node = |node_id, name: &str| v1::NodeStatus {
            node_id,
            name: name.to_owned(),
            ..v1::NodeStatus::default()
        };
        v1::GetStatusResponse {
            nodes: vec![node(1, "one"), node(2, "two")],
            clusters: vec![cluster("harbour", b"h"), cluster("quay", b"q")],
            findings: vec![
                finding("source-unreadable", b"h", 0, "conf"),
                finding("source-unreadable", b"q", 0, "conf"),
                finding("head-rolled-back", b"h", 0, ""),
                finding("disk-full", b"", 2, ""),
                finding("disk-full", b"", 7, ""),
                finding("clock-jumped", b"", 0, ""),
            ],
            ..v1::GetStatusResponse::default()
        }
    }

    #[test]
    fn a_finding_is_chosen_by_kind_scope_and_subject() {
        let status = status();
        for (kind, cluster, node, subject, expected) in [
            ("source-unreadable", Some("harbour"), None, "conf", Ok(0)),
            ("source-unreadable", Some("quay"), None, "conf", Ok(1)),
            ("head-rolled-back", Some("harbour"), None, "", Ok(2)),
            ("disk-full", None, Some("2"), "", Ok(3)),
            ("disk-full", None, Some("two"), "", Ok(3)),
            // A removed node, by ID.
            ("disk-full", None, Some("7"), "", Ok(4)),
            ("clock-jumped", None, None, "", Ok(5)),
            // Cluster and node findings are distinct from fleet findings.
            ("disk-full", None, None, "", Err((5, "the fleet has no finding \"disk-full\""))),
            ("clock-jumped", None, Some("1"), "", Err((5, "node 1 has no finding"))),
            ("head-rolled-back", Some("quay"), None, "", Err((5, "cluster quay has no finding"))),
            ("source-unreadable", Some("quay"), None, "", Err((5, "--subject \"conf\""))),
            ("source-unreadable", Some("quay"), None, "x", Err((5, "with subject \"x\""))),
            ("disk-full", Some("pier"), None, "", Err((5, "cluster \"pier\" not found"))),
            ("disk-full", None, Some("three"), "", Err((2, "the coordinators are one, two"))),
            ("disk-full", None, Some("0"), "", Err((2, "coordinator \"0\" not found"))),
        ] {
            let arguments = ClearArgs {
                kind: kind.to_owned(),
                cluster: cluster.map(str::to_owned),
                node: node.map(str::to_owned),
                subject: subject.to_owned(),
            };
            match (select_finding(&status, &arguments), expected) {
                (Ok(found), Ok(at)) => assert_eq!(*found, status.findings[at], "{arguments:?}"),
                (Err(error), Err((exit, said))) => {
                    assert_eq!(error.code().exit_code(), exit, "{arguments:?}");
                    let text = error.render(crate::args::Format::Table).unwrap();
                    assert!(text.contains(said), "{arguments:?}: {text}");
                }
                (found, expected) => panic!("{arguments:?}: {found:?}, not {expected:?}"),
            }
        }
    }
}

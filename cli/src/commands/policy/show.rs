//! `strongroom policy show`: shows the active policies and their effect on a cluster.

use clap::Args;
use client::{Client, Result, datetime};
use proto::v1;
use proto::v1::policies_client::PoliciesClient;
use proto_types::LogTime;
use serde::Serialize;

use super::{RetentionDetailArgs, evaluate_retention, selectors};
use crate::context::Context;
use crate::selector::ClusterArgs;
use crate::views;
use crate::views::policy::{ClusterVerdictView, PolicySetView};

/// Arguments of `policy show`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Show the active policies
  strongroom policy show
  # Show why each backup of a cluster is kept
  strongroom policy show harbour --backups
  # Show the rules for each production cluster
  strongroom policy show -l env=prod")]
#[command(group(clap::ArgGroup::new("one_cluster").args(["cluster", "cluster_name"])))]
pub struct ShowArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    /// List each backup of the cluster, and why it is kept or pruned
    #[arg(long, visible_alias = "backups", requires = "one_cluster", conflicts_with = "selector")]
    points: bool,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

#[derive(Serialize)]
struct PolicyShowView {
    in_force: Option<PolicySetView>,
    applied_by: Option<String>,
    since: Option<String>,
    waiting: Option<PolicySetView>,
    act: Option<u64>,
    frozen: bool,
    restored: bool,
    stale: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterVerdictView>,
    /// The clusters that match `--selector`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    clusters: Vec<ClusterVerdictView>,
}

pub(crate) async fn policies(client: &Client, stale: bool) -> Result<v1::GetPoliciesResponse> {
    let found = client.call("getting the policies", |channel| async move {
        PoliciesClient::new(channel).get_policies(v1::GetPoliciesRequest { stale }).await
    });
    Ok(found.await?)
}

pub(super) async fn run(arguments: &ShowArgs, context: &Context) -> Result<()> {
    let selector = arguments.clusters.selector.parse()?;
    let client = context.connect()?;
    let stale = arguments.stale;
    let found = policies(&client, stale).await?;
    let policies = found.in_force.iter().flat_map(|set| &set.policies);
    for policy in policies.filter(|policy| policy.clusters == 0 && !policy.selector.is_empty()) {
        context.screen.warn(&selectors::unused_policy(&policy.name));
    }
    let detail = RetentionDetailArgs {
        cluster: arguments.clusters.name().map(str::to_owned),
        points: arguments.points,
    };
    let cluster = match detail.cluster {
        Some(_) => evaluate_retention(&client, None, &detail, stale).await?.clusters.pop(),
        None => None,
    };
    let mut clusters = Vec::new();
    if !selector.is_empty() {
        let selected = client.select_clusters(&selector, stale).await?;
        let mut verdicts = evaluate_retention(&client, None, &detail, stale).await?;
        verdicts.retain(&selected);
        clusters = verdicts.clusters;
    }
    let view = PolicyShowView {
        since: found.in_force.as_ref().map(|_| views::time(found.since_ms)),
        in_force: found.in_force.map(PolicySetView::from),
        applied_by: Some(found.applied_by).filter(|name| !name.is_empty()),
        waiting: found.waiting.map(PolicySetView::from),
        act: Some(found.act).filter(|act| *act != 0),
        frozen: found.frozen,
        restored: found.restored,
        stale,
        cluster,
        clusters,
    };
    let zone = context.now.time_zone();
    let since = datetime::local(LogTime::from_millis(found.since_ms), zone);
    context.screen.show(&view, |view| {
        let file = view.in_force.as_ref().map_or("", |set| &set.file);
        let clusters = view.cluster.iter().chain(&view.clusters);
        let clusters: Vec<String> = clusters.map(|cluster| cluster.describe_rule_origins(file, zone)).collect();
        let mut text = match &view.in_force {
            _ if !clusters.is_empty() => clusters.join("\n"),
            Some(set) => {
                let by = view.applied_by.as_deref().unwrap_or("fleet init");
                format!("{}, applied by {by}, in effect since {since}\n{}", set.file, set.describe())
            }
            None => "no retention policy: all backups are kept. Run `strongroom policy default` \
                     for a starting point\n"
                .to_owned(),
        };
        if let Some((set, act)) = view.waiting.as_ref().zip(view.act) {
            let file = &set.file;
            text += &format!("{file} is pending as change {act}: run `strongroom pending show {act}`\n");
        }
        if view.frozen {
            text += "time is frozen: nothing is pruned until you run `strongroom fleet confirm-time`\n";
        }
        if view.restored && view.in_force.is_some() {
            text +=
                "the coordinators were restored from a snapshot: nothing is pruned until you clear the finding `restored`\n";
        }
        if view.stale {
            text += "stale: this response is from one coordinator, and not confirmed by a quorum\n";
        }
        text
    })
}

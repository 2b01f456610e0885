//! `strongroom policy show`: shows the active policies, whether the agents have applied them, and
//! which of a cluster's backups they keep or prune.

use clap::Args;
use client::fleet::policies::RetentionScope;
use client::fleet::policies::views::ClusterVerdictView;
use client::{Result, datetime};
use proto_types::LogTime;

use crate::commands::flags::selector::ClusterArgs;
use crate::context::Context;
use crate::views::policy::{ClusterVerdictText, PolicySetText};
use crate::views::protection::{describe_protection, describe_rollout};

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
    #[arg(id = "points", long = "backups", requires = "one_cluster", conflicts_with = "selector")]
    backups: bool,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

pub(super) async fn run(arguments: &ShowArgs, context: &Context) -> Result<()> {
    let selector = arguments.clusters.selector.parse()?;
    let client = context.connect()?;
    let detail = RetentionScope {
        cluster: arguments.clusters.name().map(str::to_owned),
        points: arguments.backups,
    };
    let view = client.show_policies(&detail, &selector, arguments.stale).await?;
    let zone = context.now.time_zone();
    let since = datetime::local(LogTime::from_millis(view.since_ms), zone);
    context.screen.show(&view, |view| {
        let active = view.in_force.as_ref().map_or(("", ""), |set| (&*set.file, &*set.time_zone));
        let describe = |cluster: &ClusterVerdictView| {
            let protection = cluster.protection.as_ref();
            let protection = protection.map(|it| describe_protection(it, active, zone));
            cluster.describe_rule_origins(active.0, zone) + &protection.unwrap_or_default()
        };
        let clusters = view.cluster.iter().chain(&view.clusters);
        let clusters: Vec<String> = clusters.map(describe).collect();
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
        let rollout = view.rollout.as_ref().filter(|_| view.cluster.is_none());
        if let Some(lines) = rollout.map(describe_rollout).filter(|lines| !lines.is_empty()) {
            text += &format!("\n{lines}");
        }
        if let Some((set, change_id)) = view.waiting.as_ref().zip(view.act) {
            let file = &set.file;
            text += &format!("{file} is pending as change {change_id}: run `strongroom pending show {change_id}`\n");
        }
        if view.frozen {
            text += "time is frozen: nothing is pruned until you run `strongroom fleet confirm-time`\n";
        }
        if view.restored && view.in_force.is_some() {
            text +=
                "the coordinators were restored from a snapshot: nothing is pruned until you clear the finding `restored`\n";
        }
        text.extend(view.cluster_limit.as_deref().map(crate::views::policy::limit_line));
        if view.stale {
            text += "stale: this response is from one coordinator, and not confirmed by a quorum\n";
        }
        text
    })
}

//! `strongroom cluster show`: everything about one cluster, like `kubectl describe`.

use std::collections::BTreeSet;

use agent::escape::plain;
use clap::Args;
use client::backup::{HoldView, ListOptions, PointView, ProofView, status_word};
use client::findings::FindingView;
use client::policies::RetentionScope;
use client::policies::views::ClusterVerdictView;
use client::selector::unknown_cluster;
use client::status::health_summary::{HealthProblem, HealthSummary};
use client::status::{ClusterStatusView, StatusView, reference_time, retain_clusters};
use client::{Client, Result};
use jiff::tz::TimeZone;
use proto_types::{ByteCount, Code, LogTime};
use serde::Serialize;

use crate::commands::backup::hold::hold_rows;
use crate::context::Context;
use crate::output::{TextTable, count, is_wide};
use crate::views::policy::{ClusterVerdictText, labels_text};
use crate::views::{
    self, ClusterText, describe_problems, point_rows, revoked_line, show_with_warnings,
};

const RECENT_BACKUPS: u64 = 5;

/// Arguments of `cluster show`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Show a cluster
  strongroom cluster show harbour
  # Include its ID, signing key and epoch
  strongroom cluster show harbour -o wide")]
pub struct ShowArgs {
    /// The cluster's name
    name: String,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    stale: bool,
}

#[derive(Serialize)]
struct ClusterDetailView {
    #[serde(flatten)]
    status: ClusterStatusView,
    /// Newest first.
    recent_points: Vec<PointView>,
    /// The sources of the newest backup.
    sources: Vec<ProofView>,
    /// `None` if the coordinators are too old to have retention policies.
    policy: Option<PolicyView>,
    holds: Vec<HoldView>,
    findings: Vec<FindingView>,
    /// The findings and the other problems that `status` reports, worst first.
    needs: Vec<HealthProblem>,
    stale: bool,
}

#[derive(Serialize)]
struct PolicyView {
    /// `None` if no policy file is applied.
    file: Option<String>,
    #[serde(flatten)]
    verdict: ClusterVerdictView,
}

pub(super) async fn run(arguments: &ShowArgs, context: &Context) -> Result<()> {
    let (name, stale) = (&arguments.name, arguments.stale);
    let names = BTreeSet::from([name.clone()]);
    let client = context.connect()?;
    let mut status = client.full_status(stale).await?;
    retain_clusters(&mut status, &names);
    status.findings.retain(|finding| finding.cluster_name == *name);
    status.nodes.clear();
    let (now, skew) = reference_time(&status, context.log_now());
    let mut status = StatusView::from(&status);
    let zone = context.now.time_zone();
    let standing = HealthSummary::of(&status, zone, now);
    let cluster = status.clusters.pop().ok_or_else(|| unknown_cluster(name))?;
    let recent = ListOptions {
        cluster: Some(name.to_owned()),
        limit: Some(RECENT_BACKUPS),
        stale,
        ..Default::default()
    };
    let (recent, policy, holds) = futures::try_join!(
        client.list_backups(&recent),
        policy(&client, name, stale),
        client.list_holds(Some(&names), stale),
    )?;
    let view = ClusterDetailView {
        sources: cluster.newest.as_ref().map(|point| point.proofs.clone()).unwrap_or_default(),
        status: cluster,
        recent_points: recent.backups,
        policy,
        holds,
        findings: status.findings,
        needs: standing.needs.clone(),
        stale: status.stale,
    };
    let revoked = revoked_line(&[name.as_str()]).filter(|_| view.status.cluster.revoked);
    let warnings: Vec<String> = skew.into_iter().chain(revoked).collect();
    let text = |view: &ClusterDetailView| {
        view.describe(zone, now) + "\nProblems:\n" + &describe_problems(&view.needs, true)
    };
    show_with_warnings(&context.screen, &view, text, &warnings)
}

async fn policy(client: &Client, name: &str, stale: bool) -> Result<Option<PolicyView>> {
    let file = match client.get_policies(stale).await {
        Err(error) if error.code() == Code::UnsupportedVersion => return Ok(None),
        found => found?.in_force.map(|set| set.file),
    };
    let detail = RetentionScope { cluster: Some(name.to_owned()), points: false };
    let verdict = client.evaluate_retention(None, &detail, stale).await?.clusters.pop();
    Ok(verdict.map(|verdict| PolicyView { file, verdict }))
}

impl ClusterDetailView {
    fn describe(&self, zone: &TimeZone, now: LogTime) -> String {
        let ClusterStatusView { cluster, newest_proved, points, stored_bytes, .. } = &self.status;
        let agent = match (cluster.state(), cluster.last_seen()) {
            ("-", _) if cluster.epoch == 0 => "never connected".to_owned(),
            ("-", _) => "unknown".to_owned(),
            (state, seen) if seen == "-" => state.to_owned(),
            (state, seen) => {
                format!("{state}, last seen {seen} ago, version {}", cluster.agent_version())
            }
        };
        let complete = newest_proved.as_ref().map(|point| match point.condition() {
            "complete" => point.point.clone(),
            condition => format!("{} ({condition})", point.point),
        });
        let mut facts = vec![
            ("name", cluster.name.clone()),
            ("labels", labels_text(&cluster.labels)),
            ("registered", views::local(&cluster.registered, zone)),
            ("agent", agent),
            ("stored", format!("{}, {}", count(*points, "backup"), ByteCount::new(*stored_bytes))),
            ("last complete", complete.unwrap_or_else(|| "none".to_owned())),
        ];
        if is_wide() {
            facts.push(("id", cluster.cluster_id.clone()));
            facts.push(("signing key", cluster.signing_key_fingerprint.clone()));
            facts.extend(cluster.kube_system_uid.clone().map(|uid| ("kube-system", uid)));
            facts.push(("epoch", cluster.epoch.to_string()));
        }
        facts.extend(self.stale.then(|| ("stale", "not confirmed by a quorum".to_owned())));
        let mut text: String =
            facts.iter().map(|(name, value)| format!("{name:<14} {}\n", plain(value))).collect();
        if !self.recent_points.is_empty() {
            text += &format!("\nRecent backups:\n{}", point_rows(&self.recent_points, zone, now));
        }
        if !self.sources.is_empty() {
            let mut rows = TextTable::new(&["SOURCE", "STATUS", "REASON"]);
            for ProofView { source, state, reason } in &self.sources {
                rows.push([
                    source.as_str(),
                    status_word(state),
                    if reason.is_empty() { "-" } else { reason },
                ]);
            }
            text += &format!("\nSources in the newest backup:\n{}", rows.render());
        }
        if let Some(PolicyView { file, verdict }) = &self.policy {
            text += &format!(
                "\nRetention:\n{}",
                verdict.describe_rule_origins(file.as_deref().unwrap_or_default(), zone)
            );
        }
        text + "\nHolds:\n" + &hold_rows(&self.holds, zone)
    }
}

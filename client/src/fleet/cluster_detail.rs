//! Fetches the details of one cluster: recent backups, sources, retention policy and problems.

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use proto_types::LogTime;
use serde::Serialize;

use crate::backup::{BackupView, HoldView, ListOptions, SourceStatusView};
use crate::fleet::findings::FindingView;
use crate::fleet::policies::RetentionScope;
use crate::fleet::policies::views::ClusterVerdictView;
use crate::fleet::status::health_summary::{HealthProblem, HealthSummary};
use crate::fleet::status::{ClusterStatusView, StatusView, reference_time, retain_clusters};
use crate::selector::unknown_cluster;
use crate::{Client, Result};

/// A cluster with its recent backups, retention, holds and problems.
#[derive(Debug, Serialize)]
pub struct ClusterDetailView {
    #[serde(flatten)]
    pub status: ClusterStatusView,
    /// Newest first.
    pub recent_points: Vec<BackupView>,
    /// The sources of the newest backup.
    pub sources: Vec<SourceStatusView>,
    pub policy: Option<ClusterPolicyView>,
    pub holds: Vec<HoldView>,
    pub findings: Vec<FindingView>,
    /// The findings and the other problems that `status` reports, worst first.
    pub needs: Vec<HealthProblem>,
    pub stale: bool,
    /// The coordinators' time, from which ages are measured.
    #[serde(skip)]
    pub now: LogTime,
    /// A warning if this machine's clock differs from the coordinators'.
    #[serde(skip)]
    pub clock_warning: Option<String>,
}

/// The retention of one cluster.
#[derive(Debug, Serialize)]
pub struct ClusterPolicyView {
    /// `None` if no policy file is applied.
    pub file: Option<String>,
    /// The time zone of that file.
    pub time_zone: Option<String>,
    #[serde(flatten)]
    pub verdict: ClusterVerdictView,
}

const RECENT_BACKUPS: u64 = 5;

async fn policy(client: &Client, name: &str, stale: bool) -> Result<Option<ClusterPolicyView>> {
    let in_force = client.get_policies(stale).await?.in_force;
    let (file, time_zone) = in_force.map(|set| (set.file, set.time_zone)).unzip();
    let detail = RetentionScope { cluster: Some(name.to_owned()), points: false };
    let verdict = client.evaluate_retention(None, &detail, stale).await?.clusters.pop();
    Ok(verdict.map(|verdict| ClusterPolicyView { file, time_zone, verdict }))
}

impl Client {
    /// Returns everything about one cluster. Problems are described with times in `zone`.
    #[proto::boxed]
    pub async fn show_cluster(
        &self,
        name: &str,
        stale: bool,
        zone: &TimeZone,
    ) -> Result<ClusterDetailView> {
        let names = BTreeSet::from([name.to_owned()]);
        let mut status = self.full_status(stale).await?;
        retain_clusters(&mut status, &names);
        status.findings.retain(|finding| finding.cluster_name == name);
        status.nodes.clear();
        let (now, skew) = reference_time(&status, self.env().clock.now());
        let mut status = StatusView::from(&status);
        let standing = HealthSummary::of(&status, zone, now);
        let cluster = status.clusters.pop().ok_or_else(|| unknown_cluster(name))?;
        let recent = ListOptions {
            cluster: Some(name.to_owned()),
            limit: Some(RECENT_BACKUPS),
            stale,
            ..Default::default()
        };
        let (recent, policy, holds) = futures::try_join!(
            self.list_backups(&recent),
            policy(self, name, stale),
            self.list_holds(Some(&names), stale),
        )?;
        Ok(ClusterDetailView {
            sources: cluster
                .newest
                .as_ref()
                .map(|backup| backup.proofs.clone())
                .unwrap_or_default(),
            status: cluster,
            recent_points: recent.backups,
            policy,
            holds,
            findings: status.findings,
            needs: standing.needs,
            stale: status.stale,
            now,
            clock_warning: skew,
        })
    }
}

//! Checks, previews and applies policies.

pub(crate) mod file;
mod selectors;
pub mod setting_changes;
pub mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use coordinator_policy::PolicyFile;
use proto::v1::judge_points_request::Change;
use proto::v1::policies_client::PoliciesClient;
use proto::{ApiError, v1};
use serde::Serialize;

use self::views::{ClusterVerdictView, PolicySetView, RetentionChangeView, VerdictsView};
use crate::datetime::format_millis;
use crate::fleet::protection::{PolicyRolloutView, PolicySettingView, ProtectionView};
use crate::selector::Selector;
use crate::{Client, Result, Session};

/// Returns whether any policy in the file selects clusters by label.
fn has_selectors(file: &PolicyFile) -> bool {
    file.policies.list.iter().any(|policy| !policy.clusters.0.is_empty())
}

/// Selects the retention decisions to return.
#[derive(Debug, Clone, Default)]
pub struct RetentionScope {
    /// Return only this cluster.
    pub cluster: Option<String>,
    /// Include each backup of that cluster, and why it is kept or pruned.
    pub points: bool,
}

/// A valid policy file.
#[derive(Debug, Serialize)]
pub struct PolicyCheckView {
    pub file: String,
    pub time_zone: String,
    pub policies: usize,
    pub tests: usize,
    /// Whether the tests were run. If so, they passed.
    pub tests_run: bool,
    /// The schedules, RPOs and drills of all policies.
    pub settings: Vec<PolicySettingView>,
}

/// The result of applying a policy file.
#[derive(Debug, Serialize)]
pub struct PolicyApplyView {
    #[serde(flatten)]
    pub change: RetentionChangeView,
    pub policies: PolicySetView,
    pub diff: VerdictsView,
    /// The state of the agents right after the change, if it sets a schedule, RPO or drill.
    pub rollout: Option<PolicyRolloutView>,
}

/// The active and pending policies.
#[derive(Debug, Serialize)]
pub struct PolicyShowView {
    pub in_force: Option<PolicySetView>,
    pub applied_by: Option<String>,
    pub since: Option<String>,
    /// The same time in Unix milliseconds.
    #[serde(skip)]
    pub since_ms: u64,
    pub waiting: Option<PolicySetView>,
    pub act: Option<u64>,
    pub frozen: bool,
    pub restored: bool,
    pub stale: bool,
    /// The state of all agents, or of those that the name or selector selects.
    pub rollout: Option<PolicyRolloutView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterVerdictView>,
    /// The clusters that match `--selector`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clusters: Vec<ClusterVerdictView>,
    /// The user's cluster limit, which hides the other clusters and their policies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_limit: Option<String>,
}

/// Validates the policy file at `path`, or the built-in policy if `path` is `default`. Unless
/// `offline` is set, also runs its tests and warns about selectors that match no cluster.
#[proto::boxed]
pub async fn check(path: &Path, offline: bool, session: &Session) -> Result<PolicyCheckView> {
    let (message, file) = file::read(path)?;
    file::warn(&file, session.observer());
    if file.tests() > 0 && !offline {
        let remedy =
            "pass --offline to validate the file without its tests, which need the coordinators";
        let client = session.connect().map_err(|error| error.and_remedy(remedy))?;
        client.check_policies(&message).await?;
        client.check_selectors(&file).await?;
    } else if !offline {
        check_selectors_if_reachable(&file, session).await;
    }
    Ok(PolicyCheckView {
        tests: file.tests(),
        tests_run: !offline,
        settings: setting_changes::settings(&file, None),
        time_zone: file.policies.zone.name().to_owned(),
        policies: file.policies.list.len(),
        file: file.policies.file,
    })
}

/// Previews the effect of a policy file on the clusters that `scope` and `selector` select.
#[proto::boxed]
pub async fn diff(
    path: &Path,
    scope: &RetentionScope,
    selector: &Selector,
    session: &Session,
) -> Result<VerdictsView> {
    let (message, file) = file::read(path)?;
    file::warn(&file, session.observer());
    let client = session.connect()?;
    let mut view = client.evaluate_retention(Some(Change::File(message)), scope, false).await?;
    let clusters = client.select_clusters(selector, false).await?;
    if !selector.is_empty() {
        view.retain(&clusters);
    }
    client.add_setting_changes(&mut view, &clusters, &file).await?;
    client.check_selectors(&file).await?;
    Ok(view)
}

/// Replaces all retention policies with those in a file. A change that keeps fewer backups becomes
/// a pending change.
#[proto::boxed]
pub async fn apply(path: &Path, session: &Session) -> Result<PolicyApplyView> {
    let (message, file) = file::read(path)?;
    file::warn(&file, session.observer());
    session.connect()?.apply_policies(message, &file).await
}

/// How long [`check`] waits for coordinators that it does not need otherwise.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks the selectors of a file, but only warns if the coordinators are unreachable.
async fn check_selectors_if_reachable(file: &PolicyFile, session: &Session) {
    if !has_selectors(file) {
        return;
    }
    let checking = async { session.connect()?.check_selectors(file).await };
    let cause = match tokio::time::timeout(OPTIONAL_TIMEOUT, checking).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.cli_message().to_owned(),
        Err(_) => "the coordinators did not respond".to_owned(),
    };
    session.observer().warn(&format!(
        "cannot check whether the selectors match any cluster: {cause}. Pass --offline to skip this check"
    ));
}

impl Client {
    /// Returns the user's cluster limit, if there is one.
    async fn own_cluster_limit(&self, stale: bool) -> Result<Option<String>> {
        Ok(Some(self.brief_status(stale).await?.cluster_limit).filter(|limit| !limit.is_empty()))
    }

    /// Warns about selectors in the file that match no registered cluster.
    async fn check_selectors(&self, file: &PolicyFile) -> Result<()> {
        if has_selectors(file) {
            let mut warnings = selectors::unmatched(file, &self.clusters(false).await?);
            if !warnings.is_empty()
                && let Some(limit) = self.own_cluster_limit(false).await?
            {
                warnings = vec![selectors::unchecked(&limit)];
            }
            warnings.iter().for_each(|warning| self.observer().warn(warning));
        }
        Ok(())
    }

    /// Evaluates which backups are kept and pruned, under the current policies or after `change`.
    pub(crate) async fn evaluate_retention(
        &self,
        change: Option<Change>,
        detail: &RetentionScope,
        stale: bool,
    ) -> Result<VerdictsView> {
        let cluster_name = detail.cluster.clone().unwrap_or_default();
        let cluster_limit = match change {
            Some(_) => self.own_cluster_limit(stale).await?,
            None => None,
        };
        let request = v1::JudgePointsRequest { change, cluster_name, points: detail.points, stale };
        let mut stream =
            rpc!(self, "evaluating the retention policies", PoliciesClient::judge_points, request)
                .await?;
        let mut view = VerdictsView { cluster_limit, ..VerdictsView::default() };
        while let Some(message) = stream.message().await.map_err(ApiError::from)? {
            view.add(message);
        }
        Ok(view)
    }

    /// Adds the changes that `file` makes to the schedules, RPOs and drills of the view's clusters.
    async fn add_setting_changes(
        &self,
        view: &mut VerdictsView,
        clusters: &[v1::Cluster],
        file: &PolicyFile,
    ) -> Result<()> {
        let mut protections = clusters.iter().filter_map(|cluster| cluster.protection.as_ref());
        let active = match protections.any(|protection| !protection.settings.is_empty()) {
            true => self.get_policies(false).await?.in_force.unwrap_or_default(),
            false => v1::PolicySet::default(),
        };
        let names: BTreeSet<&String> = view.clusters.iter().map(|row| &row.cluster).collect();
        let clusters = clusters.iter().filter(|cluster| names.contains(&cluster.name));
        view.setting_changes = Some(setting_changes::between(clusters, &active.time_zone, file));
        Ok(())
    }

    /// Validates a policy file and runs its tests on the coordinators.
    async fn check_policies(&self, file: &v1::PolicyFile) -> Result<v1::CheckPoliciesResponse> {
        let checked = self.call("checking the policy file", |channel| {
            let request = v1::CheckPoliciesRequest { file: Some(file.clone()) };
            async move { PoliciesClient::new(channel).check_policies(request).await }
        });
        Ok(checked.await?)
    }

    async fn apply_policies(
        &self,
        file: v1::PolicyFile,
        read: &PolicyFile,
    ) -> Result<PolicyApplyView> {
        let policies =
            PolicySetView::from(self.check_policies(&file).await?.policies.unwrap_or_default());
        self.check_selectors(read).await?;
        let mut diff = self
            .evaluate_retention(Some(Change::File(file.clone())), &RetentionScope::default(), false)
            .await?;
        let clusters = self.clusters(false).await?;
        self.add_setting_changes(&mut diff, &clusters, read).await?;
        let write_id = Some(self.next_write_id());
        let request = v1::ApplyPoliciesRequest { write_id, file: Some(file) };
        let change =
            rpc!(self, "applying the policy file", PoliciesClient::apply_policies, request).await?;
        let mut rollout = None;
        if policies.policies.iter().any(|policy| !policy.settings.is_empty()) {
            // The file is already applied, so a failure here must not fail the command.
            match self.clusters(false).await {
                Ok(clusters) => rollout = PolicyRolloutView::of(&clusters),
                Err(error) => self.observer().warn(&format!(
                    "cannot read the state of the agents: {}. Run `strongroom policy show`",
                    error.cli_message()
                )),
            }
        }
        Ok(PolicyApplyView { change: change.into(), policies, diff, rollout })
    }

    /// Returns the active and pending policies.
    pub(crate) async fn get_policies(&self, stale: bool) -> Result<v1::GetPoliciesResponse> {
        rpc!(
            self,
            "getting the policies",
            PoliciesClient::get_policies,
            v1::GetPoliciesRequest { stale }
        )
        .await
    }

    /// Returns the active policies, and their effect on the clusters that `detail` or `selector`
    /// selects.
    #[proto::boxed]
    pub async fn show_policies(
        &self,
        detail: &RetentionScope,
        selector: &Selector,
        stale: bool,
    ) -> Result<PolicyShowView> {
        let found = self.get_policies(stale).await?;
        let policies = found.in_force.iter().flat_map(|set| &set.policies);
        for policy in policies.filter(|policy| policy.clusters == 0 && !policy.selector.is_empty())
        {
            self.observer().warn(&selectors::unused_policy(&policy.name));
        }
        let mut cluster = match detail.cluster {
            Some(_) => self.evaluate_retention(None, detail, stale).await?.clusters.pop(),
            None => None,
        };
        let mut selected = self.select_clusters(selector, stale).await?;
        selected.retain(|row| cluster.as_ref().is_none_or(|only| only.cluster == row.name));
        let mut clusters = Vec::new();
        if !selector.is_empty() {
            let mut verdicts = self.evaluate_retention(None, detail, stale).await?;
            verdicts.retain(&selected);
            clusters = verdicts.clusters;
        }
        let by_name: BTreeMap<_, _> = selected.iter().map(|row| (&row.name, row)).collect();
        for view in cluster.iter_mut().chain(&mut clusters) {
            view.protection = by_name.get(&view.cluster).and_then(|row| ProtectionView::of(row));
        }
        Ok(PolicyShowView {
            rollout: PolicyRolloutView::of(&selected),
            since: found.in_force.as_ref().map(|_| format_millis(found.since_ms)),
            since_ms: found.since_ms,
            in_force: found.in_force.map(PolicySetView::from),
            applied_by: Some(found.applied_by).filter(|name| !name.is_empty()),
            waiting: found.waiting.map(PolicySetView::from),
            act: Some(found.act).filter(|change_id| *change_id != 0),
            frozen: found.frozen,
            restored: found.restored,
            stale,
            cluster,
            clusters,
            cluster_limit: self.own_cluster_limit(stale).await?,
        })
    }
}

//! The steps of a full restore that restore custom resources and verify the policy that NeuVector
//! derives from them.

use backup::restore::{ItemOutcome, RestoreAction, RestoreError, RestoreRun, TargetReport};
use neuvector_format::{ExportPair, ResourcePolicyDifference, endpoint};
use proto_types::{BackupId, Sequence, count};
use source_http::ServerPlanEntry;
use source_kubernetes::{AgentSecret, ApiFailure, SecretData, SecretLocation};

use super::super::super::cluster::{PROGRESS_SECRET, kube_error};
use super::super::RestoreInitiator;
use super::super::connection::{NeuVectorConnection, RequiredAccess};
use super::super::lines::SET_BY_RESOURCE;
use super::super::resources::{self, ResourcePhase};
use super::{FullNeuVectorRestore, LiveControllerState};

/// Records which later backup still has to supply its custom resources. After a restore has created
/// the first resource, nothing else in the cluster shows that they were all lost.
pub(super) struct RestoreProgress {
    secret: AgentSecret,
    /// The cluster's name in the fleet.
    cluster: String,
}

impl RestoreProgress {
    pub(super) fn new(connection: &NeuVectorConnection<'_>, cluster: &str) -> Self {
        let location = SecretLocation {
            connection: connection.target.connection.clone(),
            namespace: connection.cluster.route.namespace.clone(),
            name: PROGRESS_SECRET.to_owned(),
        };
        let secret =
            AgentSecret::at(connection.cluster.api.clone(), &location).excluded_from_backups();
        Self { secret, cluster: cluster.to_owned() }
    }

    /// Returns the backup that an interrupted restore recorded.
    pub(super) async fn pending(&self) -> Result<Option<Sequence>, RestoreError> {
        let data = match self.secret.read().await {
            // These credentials cannot have written a record either.
            Err(ApiFailure::Forbidden { .. }) => return Ok(None),
            data => data.map_err(kube_error)?,
        };
        let id = data.get("backup").and_then(|id| std::str::from_utf8(&id.0).ok());
        let id = id.and_then(|id| id.parse::<BackupId>().ok());
        Ok(id.filter(|id| id.cluster == self.cluster).map(|id| id.sequence))
    }

    /// Stores or clears the record. Returns `false` if the credentials do not permit that.
    async fn record(&self, backup: Option<Sequence>) -> Result<bool, RestoreError> {
        let change = |data: &mut SecretData| {
            data.clear();
            if let Some(backup) = backup {
                let id = BackupId::new(&self.cluster, backup).to_string();
                data.entry("backup".to_owned()).or_default().0 = id.into_bytes();
            }
        };
        match self.secret.update(change).await {
            Ok(()) => Ok(true),
            Err(ApiFailure::Forbidden { .. }) => Ok(false),
            Err(failure) => Err(kube_error(failure).into()),
        }
    }
}

impl FullNeuVectorRestore<'_> {
    fn progress(&self) -> RestoreProgress {
        RestoreProgress::new(&self.connection, &self.input.opened.info().cluster_name)
    }

    /// Returns whether the plan needs an import to reset policy that custom resources manage.
    pub(super) fn resets_resource_policy(&self) -> bool {
        self.lines.iter().any(|line| line.reason == SET_BY_RESOURCE && line.action.writes())
    }

    /// Restores the objects that must exist before the import.
    pub(super) async fn begin_resources(
        &self,
        run: &RestoreRun<'_>,
    ) -> Result<TargetReport, RestoreError> {
        let (mut report, opened) = (TargetReport::default(), self.input.opened);
        self.resources(opened, ResourcePhase::Namespace).restore(run, &mut report).await?;
        if let Some(later) = &self.later
            && !self.progress().record(Some(later.info().sequence)).await?
        {
            report.notes.push(format!(
                "no permission to record the progress in the Secret {PROGRESS_SECRET}; update \
                 the RBAC permissions with `strongroom agent rbac --restore`"
            ));
        }
        self.resources(opened, ResourcePhase::Before).restore(run, &mut report).await?;
        Ok(report)
    }

    /// Restores the objects that follow the import, and verifies the resulting policy.
    pub(super) async fn finish_resources(
        &self,
        run: &RestoreRun<'_>,
        report: &mut TargetReport,
    ) -> Result<(), RestoreError> {
        self.resources(self.input.opened, ResourcePhase::After).restore(run, report).await?;
        let before = report.items.len();
        if let Some(later) = &self.later {
            self.resources(later, ResourcePhase::Later).restore(run, report).await?;
            if report.items.len() > before || self.pending.is_some() {
                self.reload_custom_resources().await?;
            }
        }
        // A restore from an export file cannot read the later backup, so it leaves the record.
        let is_finished = (self.later.is_some() || self.pending.is_none())
            && report.items[before..].iter().all(|item| !item.outcome.is_bad());
        if is_finished && self.connection.target.restorer == RestoreInitiator::Person {
            self.progress().record(None).await?;
        }
        let had_resources = matches!(&self.found,
            LiveControllerState::Empty(live) | LiveControllerState::State(live)
                if live.has_resources());
        if had_resources || self.input.backup.export.has_resources() || !report.items.is_empty() {
            self.verify_resource_policy(report).await?;
        }
        Ok(())
    }

    async fn resource_differences(&self) -> Result<Vec<ResourcePolicyDifference>, RestoreError> {
        let (wanted, login_state) =
            (&self.input.backup.export, self.connection.try_login(RequiredAccess::Read).await?);
        let (found, _) = self.connection.login_and_export(login_state, wanted).await?;
        Ok(ExportPair { wanted, found: &found }.resource_differences())
    }

    async fn verify_resource_policy(&self, report: &mut TargetReport) -> Result<(), RestoreError> {
        let mut differences = self.resource_differences().await?;
        let writes = |lines: &[ServerPlanEntry]| lines.iter().any(|line| line.action.writes());
        let may_be_corrected = |difference: &ResourcePolicyDifference| match writes(&self.lines) {
            // The import has already applied newer resources, of which it had no record.
            true => !difference.is_newer,
            false => difference.is_newer && writes(&self.objects),
        };
        if differences.iter().any(|it| it.is_weaker && may_be_corrected(it)) {
            // After an import, NeuVector takes a group's mode from the imported record of the
            // resource, which can be out of date. It updates the record, so a reload corrects that.
            self.reload_custom_resources().await?;
            differences = self.resource_differences().await?;
        }
        let is_resource = resources::wanted_later();
        let has_resources = self.input.opened.manifest().items.iter().any(|item| is_resource(item));
        let mut kept = Vec::new();
        for ResourcePolicyDifference { key, fields, is_weaker, .. } in differences {
            let (outcome, cause) = match (is_weaker, has_resources) {
                (true, _) => (
                    ItemOutcome::NotEqual,
                    "the mode is weaker than in the backup; correct its custom resource",
                ),
                (false, false) => {
                    (ItemOutcome::NotEqual, "the backup does not contain its custom resource")
                }
                (false, true) => (ItemOutcome::Skipped, "it follows its custom resource"),
            };
            let line =
                ServerPlanEntry::new(&endpoint::path_of(&key), "key", RestoreAction::Skip, "");
            let state = match fields.is_empty() {
                true => "missing".to_owned(),
                false => format!("differs in {}", fields.join(", ")),
            };
            report.items.push(line.report_with(outcome, format!("{state}: {cause}")));
            kept.extend((outcome == ItemOutcome::Skipped).then_some(key));
        }
        report.notes.extend((!kept.is_empty()).then(|| {
            format!(
                "the cluster's custom resources are newer than the backup's NeuVector export, \
                 and override {}: {}",
                count(kept.len() as u64, "key"),
                resources::first_names(&kept)
            )
        }));
        Ok(())
    }
}

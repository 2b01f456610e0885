//! Runs a drill that restores into a scratch cluster, and looks up the result of an agent's drill.

use std::collections::BTreeMap;

use backup::OpenedBackup;
use backup::restore::{
    ConflictPolicy, ItemOutcome, ItemReport, ReadinessReport, RestoreAction, RestoreError,
    RestoreItemSelection, RestoreMode, RestoreOptions, RestorePlan, RestoreRun, RestoreTarget,
    incomplete_sources,
};
use backup::source::drill::{error_text, is_backup_defect};
use backup::store::BackupInfo;
use backup::text::escape::plain;
use proto::identity::{Principal, Role};
use proto::tls::TlsMaterial;
use proto::v1::tasks_client::TasksClient;
use proto::v1::{self, ReadPurpose};
use proto_types::{BackupId, Code, DrillDepth, DrillResult, count};
use serde::Serialize;
use source_kubernetes::KubeConnection;
use source_kubernetes::restore::ScratchCluster;

use crate::backup::{BackupKey, BackupRef, LocatedBackup, TrustView};
use crate::datetime::format_millis;
use crate::restore::RestoreAudit;
use crate::{Client, Error, Result};

/// The recorded result of a drill.
#[derive(Debug, Serialize)]
pub struct DrillRecordView {
    pub point: String,
    pub passed: bool,
    /// `decrypt`, `validate` or `restore`.
    pub depth: &'static str,
    pub items: u64,
    pub duration_ms: u64,
    /// An error code, and the sources that it concerns.
    pub error: Option<String>,
}

impl DrillRecordView {
    fn of(cluster: &str, result: &DrillResult) -> Self {
        Self {
            point: BackupId::new(&plain(cluster), result.sequence).to_string(),
            passed: result.has_passed(),
            depth: result.depth.as_str(),
            items: result.items,
            duration_ms: result.duration_ms,
            error: (!result.has_passed()).then(|| plain(&result.error)),
        }
    }
}

/// Describes a drill that restores a backup's Kubernetes objects into a scratch cluster.
#[derive(Debug)]
pub struct RestoreDrillRequest {
    pub backup: BackupRef,
    /// Restores only this source, for a backup of several Kubernetes clusters.
    pub source: Option<String>,
    pub connection: KubeConnection,
    /// The scratch cluster's name in the kubeconfig. It is required if the fleet does not know the
    /// UID of every cluster.
    pub into_cluster: Option<String>,
    /// Also restores the objects that can start pods or affect other systems.
    pub allow_workloads: bool,
    /// How long to wait for those workloads to become ready.
    pub wait_timeout: std::time::Duration,
}

/// The result of a drill that restored into a scratch cluster.
#[derive(Debug, Serialize)]
pub struct RestoreDrillView {
    pub drill: DrillRecordView,
    /// The scratch cluster's name in the kubeconfig.
    pub target: String,
    #[serde(flatten)]
    pub objects: DrillObjects,
}

/// The objects that a drill did not restore successfully.
#[derive(Debug, Default, Serialize)]
pub struct DrillObjects {
    /// The number of objects of each kind that were held back.
    pub held_back: BTreeMap<String, u64>,
    /// The number of objects that the scratch cluster already had with the same content.
    pub unchanged: u64,
    /// Objects that exist with other content, or that no restore copies to another cluster.
    pub skipped: Vec<ItemReport>,
    /// Objects that were not restored, or that differ from the backup afterward.
    pub failed: Vec<ItemReport>,
    /// `None` if workloads were held back, or the scratch cluster has no nodes.
    pub readiness: Option<ReadinessReport>,
}

impl RestoreDrillView {
    /// Fails unless the drill passed.
    pub fn require_passed(&self) -> Result<()> {
        let Some(error) = &self.drill.error else { return Ok(()) };
        let message = format!("the drill of {} failed: {error}", self.drill.point);
        Err(Error::new(Code::Partial, message).with_remedy(
            "fix the reported problems, and repeat the drill with a new scratch cluster",
        ))
    }
}

/// The outcome of the restore, before it is signed.
#[derive(Default)]
struct RestoreDrillOutcome {
    /// Number of objects that were created and match the backup.
    items: u64,
    error: String,
    objects: DrillObjects,
}

impl Client {
    /// Returns the record of the agent's drill of `backup` that was recorded at `time`
    /// (RFC 3339), if the coordinators still have it.
    #[proto::boxed]
    pub async fn find_agent_drill(
        &self,
        backup: &str,
        time: &str,
    ) -> Result<Option<DrillRecordView>> {
        let cluster = BackupId::cluster_of(backup);
        let drills = self.recent_drills(cluster).await?.into_iter().rev();
        let drills =
            drills.filter(|it| it.user.is_empty() && format_millis(it.recorded_ms) == time);
        let results = drills.filter_map(|drill| DrillResult::try_from(&drill.result?).ok());
        Ok(results
            .map(|result| DrillRecordView::of(cluster, &result))
            .find(|it| it.point == backup))
    }

    /// Returns the drills of a cluster that the coordinators still have, oldest first.
    #[proto::boxed]
    pub async fn list_drills(&self, cluster: &str) -> Result<Vec<DrillRecordView>> {
        let drills = self.recent_drills(cluster).await?.into_iter();
        let results = drills.filter_map(|drill| DrillResult::try_from(&drill.result?).ok());
        Ok(results.map(|result| DrillRecordView::of(cluster, &result)).collect())
    }

    async fn recent_drills(&self, cluster: &str) -> Result<Vec<v1::Drill>> {
        let request =
            v1::ListClusterHistoriesRequest { cluster: cluster.to_owned(), ..Default::default() };
        let listed = rpc!(self, "listing drills", TasksClient::list_cluster_histories, request);
        let clusters = listed.await?.clusters;
        Ok(clusters.into_iter().flat_map(|history| history.drills).collect())
    }

    /// Restores into a scratch cluster, compares it with the backup, and records the signed result.
    ///
    /// A failed drill is returned as a result. An error means that nothing was recorded. The future
    /// is not `Send`.
    #[proto::boxed]
    pub async fn run_restore_drill(
        &self,
        request: &RestoreDrillRequest,
        key: &BackupKey,
    ) -> Result<RestoreDrillView> {
        let (tls, backup) = (self.config.tls.load()?, &request.backup);
        if !matches!(tls.identity().party, Principal::User { role, .. } if role >= Role::Operator) {
            let message = "cannot run a drill: it requires the operator role";
            return Err(Error::new(Code::PermissionDenied, message));
        }
        let scratch = ScratchCluster::connect(
            request.connection.clone(),
            request.allow_workloads,
            request.wait_timeout,
        );
        let scratch = scratch.await?;
        self.require_scratch_cluster(request, key, &scratch).await?;

        let clock = &self.session.env().clock;
        let started = clock.elapsed_millis();
        let found = self.locate(&backup.cluster, backup.selector(), ReadPurpose::Drill).await?;
        let store = found.store.clone();
        let RestoreDrillOutcome { items, error, objects } =
            self.open_and_restore(found, key, request, &scratch).await?;
        let (info, depth) = (store.backup(), DrillDepth::Restore);
        let (sequence, manifest) = (info.sequence, info.manifest);
        let (duration_ms, finished) = (clock.elapsed_millis().saturating_sub(started), clock.now());
        let result = DrillResult { sequence, manifest, depth, items, duration_ms, finished, error };
        self.record_drill(&tls, info, &result).await?;
        let drill = DrillRecordView::of(&info.cluster_name, &result);
        Ok(RestoreDrillView { drill, target: plain(&scratch.name), objects })
    }

    /// Turns the errors that show a defect of the backup into a failed outcome.
    async fn open_and_restore(
        &self,
        found: LocatedBackup,
        key: &BackupKey,
        request: &RestoreDrillRequest,
        scratch: &ScratchCluster,
    ) -> Result<RestoreDrillOutcome> {
        let restored = match found.open(key, &self.session).await {
            Ok(opened) => self.restore_into(&opened, request, scratch).await,
            Err(error) => Err(error),
        };
        // The user chooses the key and the target, so errors about those are usage errors.
        let usage = [Code::WrongKey, Code::KeyMissing, Code::WrongCluster];
        match restored {
            Err(error) if is_backup_defect(error.code()) && !usage.contains(&error.code()) => {
                self.observer().warn(error.cli_message());
                let error = error_text(error.code(), &[]);
                Ok(RestoreDrillOutcome { error, ..RestoreDrillOutcome::default() })
            }
            restored => restored,
        }
    }

    async fn restore_into(
        &self,
        opened: &OpenedBackup,
        request: &RestoreDrillRequest,
        scratch: &ScratchCluster,
    ) -> Result<RestoreDrillOutcome> {
        TrustView::of(opened).warn_of_problems(self.observer());
        if !opened.lost().is_empty() {
            let lost = count(opened.lost().len() as u64, "item");
            return Err(Error::new(Code::Damaged, format!("the data of {lost} is lost")));
        }
        if scratch.is_origin_of(opened).await? {
            return Err(super::drill_target::protected_error(
                &scratch.name,
                &request.backup.cluster,
            ));
        }
        let sources = request.source.clone().map(|source| [source].into());
        let choice = RestoreItemSelection { sources, ..RestoreItemSelection::default() };
        let on_conflict = ConflictPolicy::Skip;
        let options = RestoreOptions { choice, on_conflict, safety_directory: None };
        let targets: [Box<dyn RestoreTarget>; 1] = [Box::new(scratch.clone())];
        let plan = match RestorePlan::make(opened, &options, &targets).await {
            Err(RestoreError::NothingMatches) => {
                let message =
                    "cannot run the drill: the backup or source has no Kubernetes objects";
                return Err(Error::new(Code::NothingMatches, message)
                    .with_remedy("check --source, or run the drill without --to-kubernetes"));
            }
            plan => plan?,
        };
        require_new_objects(&plan, &scratch.name)?;
        self.session.set_interrupt_message("the drill was interrupted, and is not recorded")?;
        let connection = Some(self.connection.clone());
        let audit = RestoreAudit::new(
            &self.session,
            connection,
            opened.info(),
            &targets,
            RestoreMode::Apply,
        );
        audit.record_start(&plan).await;
        let (bar, progress) = self.session.byte_progress();
        let restored = plan.apply(opened, None, &RestoreRun::with_progress(progress), None).await;
        bar.finish();
        let code = match &restored {
            Ok(restored) => {
                audit.set_outcome(restored);
                restored.outputs.iter().find_map(|output| output.report.as_ref()?.problem())
            }
            Err(error) => Some(error.code()),
        };
        audit.record_result(code).await;
        let restored = restored?;
        let mut outcome = RestoreDrillOutcome::default();
        let reports = restored.outputs.iter().filter_map(|output| output.report.as_ref());
        for (part, report) in restored.plan.parts().zip(reports.clone()) {
            let held = part.planned().filter_map(|planned| {
                Some((planned.path, ScratchCluster::held_back_kind(&planned)?))
            });
            outcome.add(&report.items, &held.collect());
            outcome.objects.readiness.clone_from(&report.readiness);
        }
        let sources: Vec<&str> = restored.plan.sources().iter().map(String::as_str).collect();
        let incomplete = incomplete_sources(opened);
        let incomplete = incomplete.iter().find(|status| sources.contains(&status.source.as_str()));
        if let Some(code) = reports.clone().find_map(|report| report.problem()) {
            // Objects also fail when the scratch cluster goes away, which says nothing about them.
            scratch.check_reachable().await?;
            outcome.error = error_text(code, &sources);
        } else if let Some(status) = incomplete {
            let (source, reason) = (plain(&status.source), plain(&status.reason));
            self.observer().warn(&format!("the source {source} is not complete: {reason}"));
            outcome.error = error_text(Code::Partial, &[&status.source]);
        }
        Ok(outcome)
    }

    async fn record_drill(
        &self,
        tls: &TlsMaterial,
        info: &BackupInfo,
        result: &DrillResult,
    ) -> Result<()> {
        let request = v1::RecordDrillRequest {
            write_id: Some(self.next_write_id()),
            cluster: info.cluster_name.clone(),
            result: Some(result.into()),
            signature: tls.sign(&result.signing_input(info.fleet, info.cluster))?.into(),
            task: 0,
        };
        rpc!(self, "recording the drill", TasksClient::record_drill, request).await?;
        Ok(())
    }
}

impl RestoreDrillOutcome {
    /// Counts restored objects. `held` has the path and the kind of those that were held back.
    fn add(&mut self, items: &[ItemReport], held: &BTreeMap<&[u8], String>) {
        let objects = &mut self.objects;
        for item in items {
            match (held.get(item.path.as_bytes()), item.outcome) {
                (_, outcome) if outcome.is_bad() => objects.failed.push(item.clone()),
                (Some(kind), _) => *objects.held_back.entry(kind.clone()).or_default() += 1,
                (None, ItemOutcome::Skipped) => objects.skipped.push(item.clone()),
                (None, ItemOutcome::Unchanged) => objects.unchanged += 1,
                (None, _) => self.items += 1,
            }
        }
    }
}

/// Fails if the restore would try to create nothing, and would therefore prove nothing.
fn require_new_objects(plan: &RestorePlan<'_>, target: &str) -> Result<()> {
    let mut actions = plan.parts().flat_map(|part| part.planned()).map(|planned| planned.action);
    if actions.any(|action| matches!(action, RestoreAction::Create | RestoreAction::Refused)) {
        return Ok(());
    }
    let message = format!(
        "cannot run the drill: every object of the backup is held back or already exists in {:?}",
        plain(target)
    );
    Err(Error::new(Code::Conflict, message).with_remedy("use a new scratch cluster"))
}

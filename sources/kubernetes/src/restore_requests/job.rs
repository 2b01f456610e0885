//! Runs one request, from its claim to its final status.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup::history::items::find;
use backup::history::{BackupItems, HistoryReader, everything};
use backup::opened::OpenedBackup;
use backup::progress::NoProgress;
use backup::restore::{
    Fence, RestoreAction, RestoreError, RestoreOptions, RestorePlan, RestoreRun, RestoreVerdict,
    hold, incomplete_sources,
};
use backup::source::{AgentBackupAccess, GuardHost};
use backup::store::BackupSelector;
use backup::timeline::{BackupMetadata, Basis, ItemHistories, LostItems};
use proto::ApiError;
use proto::env::{BoxFuture, Env};
use proto::v1::audit_client::AuditClient;
use proto::v1::record_backup_use_request::Usage;
use proto::v1::{RecordBackupUseRequest, RestoreResult, RestoreTargetKind, RestoreUse};
use proto_types::{BackupId, Code, LogTime, count};
use serde::Deserialize;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::advice::{Team, admin_step};
use super::backups::{NamespaceBackups, history_entries};
use super::deletion::{before_deletion, other_version};
use super::ledger::{LedgerEntry, LedgerFile};
use super::resource::{RequestKey, RestoreSpec, is_open};
use super::selection::{NOT_IN_BACKUP, RequestSelection};
use super::status::{Refusal, RestoreStatus, reference, timestamp};
use super::{ACCOUNT, QUEUE_POLL_INTERVAL};
use crate::api::RequestDescription;
use crate::backup::mirror::ClusterMirror;
use crate::objects::json_fields::text;
use crate::objects::namespace_owner::{OWNER_ANNOTATION, owner_of};
use crate::restore::{PlannedObject, plan_in_namespace};
use crate::{ApiFailure, KubeApi, KubeConnection, ServedKinds, TIMELINE_RULES};

const TIMEOUT: Duration = Duration::from_secs(600);
/// How often, and at which interval, to check whether the objects to overwrite are backed up.
const SAVE_CHECKS_MAX: u32 = 20;
const SAVE_INTERVAL: Duration = Duration::from_secs(3);
/// The status says when a backup's objects were read, if its commit was later by more than this.
const READING_MILLIS_MAX: u64 = 60_000;

/// What all requests of a cluster share.
pub(super) struct RequestContext {
    pub(super) host: Arc<dyn GuardHost>,
    pub(super) env: Env,
    pub(super) source: String,
    pub(super) connection: KubeConnection,
    pub(super) state_dir: PathBuf,
    pub(super) ledger: LedgerFile,
    pub(super) mirror: Arc<ClusterMirror>,
    pub(super) stop: CancellationToken,
}

impl RequestContext {
    /// Brings a request to its final status. After an error, it must be called again.
    pub(super) async fn serve(&self, key: &RequestKey) -> Result<(), ApiError> {
        let of_api = |failure: ApiFailure| ApiError::new(failure.code(), failure.to_string());
        let inactive =
            || ApiError::new(Code::Busy, "this agent is on standby, or has no backup yet");
        let access = self.host.access().await.ok_or_else(inactive)?;
        access.require_active().await?;
        let api = KubeApi::connect_agent(&self.connection).await.map_err(of_api)?;
        let Some(request) = key.read(&api).await.map_err(of_api)?.filter(is_open) else {
            return Ok(());
        };
        let job = RequestJob { context: self, access, api, key, spec: &request["spec"] };
        // No other worker has this namespace, so an earlier attempt left a running request behind.
        let is_interrupted = request["status"]["phase"] == "Running";
        let mut status = match is_interrupted {
            true => RestoreStatus::deserialize(&request["status"]).unwrap_or_default(),
            false => RestoreStatus::running(self.env.clock.now()),
        };
        let version = ("resourceVersion", text(&request["metadata"]["resourceVersion"]));
        key.write_status(&job.api, &status, version).await.map_err(of_api)?;
        let result = match is_interrupted {
            true => Err(Refusal::interrupted("The request was interrupted", &status)),
            false => {
                tokio::time::timeout(TIMEOUT, Box::pin(job.run(&mut status))).await.unwrap_or_else(
                    |_| Err(Refusal::interrupted("The request took over ten minutes", &status)),
                )
            }
        };
        job.finish(status, result).await.map_err(of_api)
    }
}

struct RequestJob<'a> {
    context: &'a RequestContext,
    access: AgentBackupAccess,
    /// The agent's own client.
    api: KubeApi,
    key: &'a RequestKey,
    spec: &'a Value,
}

macro_rules! internal_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for Refusal {
            fn from(error: $error) -> Self {
                Self::internal(error.code(), &error)
            }
        }
    )*};
}
internal_errors!(ApiFailure, ApiError, backup::opened::BackupReadError, backup::files::HomeError);

impl From<RestoreError> for Refusal {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::NothingMatches => Self::new(
                NOT_IN_BACKUP,
                Code::NothingMatches,
                "The backup has no objects to restore.",
            ),
            RestoreError::Unfinished { source, .. } => (*source).into(),
            error => Self::internal(error.code(), &error),
        }
    }
}

impl RequestJob<'_> {
    async fn run(&self, status: &mut RestoreStatus) -> Result<(), Refusal> {
        let RequestContext { env, ledger, .. } = self.context;
        let backups = self.backups().await?;
        let spec = RestoreSpec::parse(self.spec, &self.access.cluster_name, env.clock.now())?;
        let is_current = self.await_backup().await;
        // Without a backup of the latest deletion, the request would restore the version before an earlier one.
        if !is_current && spec.backup.is_none() {
            let message = "The cluster's latest changes were not backed up within a minute, so the deletion \
                cannot be found. Choose a backup from the status.history of a dry run, and set spec.backup.";
            return Err(Refusal::new("NotBackedUp", Code::Unavailable, message));
        }
        let (backup, selection, since) = self.select(&backups, &spec, status).await?;
        status.set_backup(backup.info());
        let reading = metadata_of(&backup).reading(&self.context.source);
        if backup.info().committed_ms.millis_since(reading.time) > READING_MILLIS_MAX {
            let bound = if reading.is_exact { "at" } else { "at or before" };
            let time = timestamp(reading.time);
            status.choice_notes.push(format!("the objects in the backup were read {bound} {time}"));
        }
        let choice = selection.resolve(&backup).await?;
        let entry = LedgerEntry::new(&self.key.namespace, self.spec, env.clock.now());
        if let Some(expires) = spec.expires {
            ledger.update(env.clock.now(), |it| it.admit(&entry, since, expires))??;
        }
        let safety_directory = Some(self.context.state_dir.clone());
        let options = RestoreOptions { choice, on_conflict: spec.on_conflict, safety_directory };
        for _ in 0..SAVE_CHECKS_MAX {
            let latest = backups.open(BackupSelector::Newest).await?.ok();
            let current = latest.as_ref().filter(|_| is_current);
            let plan = self.plan(&backup, current, options.clone(), status).await?;
            selection.check_deletions(&plan)?;

            if spec.expires.is_none() {
                status.advice = match plan.conflicts() {
                    0 => plan.preview(false).await?.advice(),
                    _ => plan.conflict_advice(),
                };
                return Ok(());
            }
            refuse_conflicts(&plan, status)?;
            if let Some(latest) = latest.filter(|latest| plan.is_kept_in(latest)) {
                return self.write(plan, (&backup, &latest), entry, status).await;
            }
            tokio::time::sleep(SAVE_INTERVAL).await;
        }
        let message = "The restore could not be reversed, because the objects that it would overwrite \
            were not backed up within a minute. They keep changing, or backups fail or exclude them.";
        Err(Refusal::new("NotBackedUp", Code::Unavailable, message))
    }

    /// Waits until the changes from before the request are backed up, and returns whether they are.
    async fn await_backup(&self) -> bool {
        let (mirror, deadline) = (&self.context.mirror, SAVE_INTERVAL * SAVE_CHECKS_MAX);
        let (change, _) = mirror.change_marker();
        let wait = async {
            while !mirror.is_committed(change) {
                tokio::time::sleep(QUEUE_POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(deadline, wait).await.is_ok()
    }

    /// Opens the request's backup. Returns it with the selection, and a time before which the request cannot have run.
    async fn select<'s>(
        &self,
        backups: &NamespaceBackups<'_>,
        spec: &'s RestoreSpec,
        status: &mut RestoreStatus,
    ) -> Result<(OpenedBackup, RequestSelection<'s>, LogTime), Refusal> {
        let last = backups.open(spec.backup.unwrap_or(BackupSelector::Newest)).await??;
        let mut catalog = ServedKinds::discover(&self.api).await?.catalog().clone();
        catalog.add_backup(&last).await?;
        let selection = RequestSelection::new(spec, &self.key.namespace, catalog);
        let parts = selection.parts(&backups.own_objects());
        // A dry run that names no backup also finds deleted objects.
        let missing = match spec.backup {
            Some(BackupSelector::Newest) => selection.resolve(&last).await.err(),
            _ => None,
        };
        let (is_search, is_dry_run) =
            (spec.backup.is_none() || missing.is_some(), spec.expires.is_none());
        if is_search || is_dry_run {
            let (timeline, since) = backups.timeline((&last, None), &parts).await?;
            let reader = HistoryReader::of(&last);
            let lost = LostItems::find(&reader, ItemHistories::new(&timeline), &parts).await?;
            if is_dry_run {
                status.history = history_entries(&lost);
            }
            if is_search {
                let found = before_deletion(&lost, &parts, &mut status.choice_notes).await?;
                let sequence = found
                    .map_err(|it| missing.filter(|_| it.reason != NOT_IN_BACKUP).unwrap_or(it))?;
                let backup = backups.open(BackupSelector::Sequence(sequence)).await??;
                return Ok((backup, selection, since));
            }
        }
        let (sequence, since) = (last.info().sequence, last.info().committed_ms);
        if let Some(BackupSelector::At(time)) = spec.backup {
            let newest = backups.open(BackupSelector::Newest).await??;
            let (timeline, _) = backups.timeline((&newest, Some(since)), &parts).await?;
            let reader = HistoryReader::of(&newest);
            let lost = LostItems::find(&reader, ItemHistories::new(&timeline), &parts).await?;
            match other_version(&lost, (sequence, &self.context.source), time).await? {
                Some((Basis::Gap, text)) if !is_dry_run => {
                    return Err(Refusal::new("Ambiguous", Code::ChoiceNeeded, text + "."));
                }
                other => status.choice_notes.extend(other.map(|it| it.1)),
            }
        }
        Ok((last, selection, since))
    }

    /// Returns the backups of the request's namespace, if an admin has opted it in.
    async fn backups(&self) -> Result<NamespaceBackups<'_>, Refusal> {
        let operation = RequestDescription { verb: "get", resource: "namespaces".to_owned() };
        let namespace = self.api.get(&operation, "/api/v1/namespaces", &self.key.namespace).await?;
        let owner = owner_of(&namespace).ok_or_else(|| {
            let message = format!(
                "Restores are not enabled for this namespace. A cluster admin enables them with the \
                 annotation {OWNER_ANNOTATION} and a RoleBinding for the ServiceAccount {ACCOUNT}."
            );
            Refusal::new("NotEnabled", Code::PermissionDenied, message)
        })?;
        Ok(NamespaceBackups {
            access: &self.access,
            env: &self.context.env,
            source: self.context.source.clone(),
            namespace: self.key.namespace.clone(),
            owner: owner.to_owned(),
            cluster_uid: self.api.cluster_uid().await?,
        })
    }

    /// Plans and validates the restore, and describes it in the status. `latest` has the changes
    /// from before the request.
    async fn plan<'p>(
        &self,
        backup: &'p OpenedBackup,
        latest: Option<&OpenedBackup>,
        options: RestoreOptions,
        status: &mut RestoreStatus,
    ) -> Result<RestorePlan<'p>, Refusal> {
        let (connection, account) =
            (&self.context.connection, [self.key.namespace.as_str(), ACCOUNT]);
        let mut objects =
            plan_in_namespace(&self.api, connection, account, backup, options).await?;
        if let Some(paths) = objects.paths_for_admin() {
            let step = admin_step(&backup.info().id().to_string(), &paths, self.spec);
            let message = format!(
                "The request would write a resource of Flux or Argo CD, which can respond by deleting PVCs, and \
                 the volume guard is not in force. {step}"
            );
            return Err(Refusal::new("DataLoss", Code::Conflict, message));
        }
        // Nearly every namespace has objects that the account may not read, such as its RoleBindings.
        // They are a problem only if they have changed.
        let is_unchanged = |path: &[u8]| {
            let key = bundle::ItemKey { source: self.context.source.clone(), path: path.to_vec() };
            let [then, now] = [Some(backup), latest].map(|it| find(&it?.manifest().items, &key));
            then.zip(now).is_some_and(|(then, now)| then.same_content(now))
        };
        let planned = &mut objects.plan.objects;
        let is_blind =
            planned.iter().all(|it| it.is_unreadable() || it.action() == RestoreAction::Skip);
        if is_blind && planned.iter().any(PlannedObject::is_unreadable) {
            let paths = Vec::from_iter(
                planned.iter().filter(|it| it.is_unreadable()).map(|it| it.path.clone()),
            );
            let step = admin_step(&backup.info().id().to_string(), &paths, self.spec);
            let message = format!(
                "The ServiceAccount {ACCOUNT} may not read any of the selected objects, because no RoleBinding in \
                 this namespace allows that. {step}"
            );
            return Err(Refusal::new("NotEnabled", Code::PermissionDenied, message));
        }
        status.unreadable_unchanged.clear();
        for object in
            planned.iter_mut().filter(|it| it.is_unreadable() && is_unchanged(it.path.as_bytes()))
        {
            object.exclude(None);
            status.unreadable_unchanged.insert(object.path.clone().into_bytes());
        }
        status.effects = objects.side_effects().await;
        status.pending_claims = objects.plan.pending_claims.len() as u64;
        status.pausing = objects
            .plan
            .objects
            .iter()
            .filter(|it| it.is_paused_by_restore())
            .map(|it| it.path.clone())
            .collect();
        if incomplete_sources(backup).iter().any(|it| it.source == self.context.source) {
            objects
                .warn("the backup is incomplete, so objects may be missing or older than its time");
        }
        let mut plan = RestorePlan::of(vec![Box::new(objects)]);
        plan.validate(&RestoreRun::with_progress(Arc::new(NoProgress))).await?;
        status.precautions = plan.precautions();
        plan.validated_parts().for_each(|(part, it)| status.set_plan(part, it.report.as_ref()));
        Ok(plan)
    }

    /// Records the start everywhere, and then applies the plan.
    async fn write(
        &self,
        plan: RestorePlan<'_>,
        (backup, latest): (&OpenedBackup, &OpenedBackup),
        entry: LedgerEntry,
        status: &mut RestoreStatus,
    ) -> Result<(), Refusal> {
        let RequestContext { env, ledger, host, .. } = self.context;
        if plan.needs_backup() && !hold(latest).await {
            return Err(Refusal::internal(Code::Unavailable, &"cannot hold the latest backup"));
        }
        self.audit(status, RestoreResult::Started, None).await?;
        ledger.update(env.clock.now(), |it| it.entries.push(entry))?;
        host.persist_state().await?;
        status.previous_backup = Some(latest.info().id().to_string());
        self.key.write_status(&self.api, status, ("uid", &self.key.uid)).await?;
        self.key.emit(&self.api, "Started", &status.summary().unwrap_or_default(), false).await;
        let run = RestoreRun {
            newest: Some(latest),
            fence: Some(self),
            writes: status.writes.clone(),
            ..RestoreRun::with_progress(Arc::new(NoProgress))
        };
        let outcome = match plan.apply(backup, None, &run, None).await {
            Err(error) if error.code() == Code::StaleEpoch => {
                tracing::warn!(%error, "stopped a restore request");
                return Err(Refusal::interrupted("The request was stopped", status));
            }
            outcome => outcome?,
        };
        status.advice = outcome.advice();
        let mut terminating = 0;
        for (part, output) in outcome.plan.parts().zip(&outcome.outputs) {
            status.set_plan(part, output.report.as_ref());
            terminating += part.skipped_terminating().len() as u64;
        }
        let carried = carried_over(&outcome.plan, backup, &self.context.source);
        let message = match outcome.verdict {
            RestoreVerdict::ItemsFailed { .. } => {
                let failed = count(status.counts.map_or(0, |it| it.failed), "object");
                let others = if status.writes.has_changes() {
                    " The other objects were restored."
                } else {
                    ""
                };
                format!("Cannot restore {failed}.{}{others}", status.example("Failed"))
            }
            _ if terminating > 0 => format!(
                "Skipped {} that the backup shows as being deleted. To restore such an object, name it in `include`, \
                 or select an earlier backup.",
                count(terminating, "object")
            ),
            _ if let Some(name) = &carried => format!(
                "The restored objects may be outdated, because the agent could not read them for this backup, and \
                 kept earlier versions. For example: {name}."
            ),
            RestoreVerdict::AllSkipped { .. } => {
                format!("Every object was skipped.{}", status.example("Skip"))
            }
            _ => return Ok(()),
        };
        Err(Refusal::new("Partial", Code::Partial, message))
    }

    async fn finish(
        &self,
        mut status: RestoreStatus,
        result: Result<(), Refusal>,
    ) -> Result<(), ApiFailure> {
        status.finish(&result, self.spec, self.context.env.clock.now());
        let code = result.as_ref().err().map(|refusal| refusal.code);
        let outcome = if code.is_some() { RestoreResult::Failed } else { RestoreResult::Succeeded };
        // A namespace that is not opted in has used no backup, and must not be able to fill the audit log.
        let is_opted_in = status.backup.is_some() || code != Some(Code::PermissionDenied);
        if is_opted_in && let Err(error) = self.audit(&status, outcome, code).await {
            tracing::warn!(%error, "the audit log may lack the result of a restore request");
        }
        let (request, backup, reason) = (&self.key.uid, &status.backup, &status.reason);
        tracing::info!(
            event = "restore_request_finished",
            request,
            backup,
            reason,
            "finished a restore request"
        );
        // Clients wait for the status, so it is written last.
        self.key.emit(&self.api, reason, &status.event(), code.is_some()).await;
        self.key.write_status(&self.api, &status, ("uid", request)).await
    }

    /// Records the request in the audit log, with counts only (invariant K1).
    async fn audit(
        &self,
        status: &RestoreStatus,
        result: RestoreResult,
        code: Option<Code>,
    ) -> Result<(), ApiError> {
        let client = &self.access.client;
        let backup = status.backup.as_ref().and_then(|id| id.parse::<BackupId>().ok());
        let request = RecordBackupUseRequest {
            write_id: Some(client.next_write_id()),
            cluster_id: self.access.cluster.as_bytes().to_vec().into(),
            sequence: backup.map_or(0, |it| it.sequence.get()),
            usage: Some(Usage::Restore(RestoreUse {
                targets: vec![RestoreTargetKind::Kubernetes.into()],
                dry_run: self.spec["dryRun"] == true,
                counts: status.counts.map(Into::into),
                result: result.into(),
                error_code: code.map(|code| code.as_str().to_owned()).unwrap_or_default(),
                undo: false,
            })),
        };
        let call = client.call("recording the restore in the audit log", |channel| {
            let request = request.clone();
            async move { AuditClient::new(channel).record_backup_use(request).await }
        });
        call.await.map(drop)
    }
}

impl Fence for RequestJob<'_> {
    fn check(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            self.access.require_active().await.map_err(|error| error.to_string())?;
            let request = self.key.read(&self.api).await.map_err(|error| error.to_string())?;
            request.filter(is_open).map(drop).ok_or_else(|| "the request was deleted".to_owned())
        })
    }
}

fn metadata_of(backup: &OpenedBackup) -> BackupMetadata {
    BackupMetadata::of(&BackupItems::of(backup, &everything()), &TIMELINE_RULES)
}

/// Names a restored object that the backup carried over from an earlier one, if there is any.
fn carried_over(plan: &RestorePlan<'_>, backup: &OpenedBackup, source: &str) -> Option<String> {
    let metadata = metadata_of(backup);
    let planned = plan.parts().flat_map(|part| part.planned());
    planned.filter(|it| it.action != RestoreAction::Skip).find_map(|it| {
        let key = bundle::ItemKey { source: source.to_owned(), path: it.path.to_vec() };
        metadata.unknown(find(&backup.manifest().items, &key)?).map(|_| reference(it.path))
    })
}

fn refuse_conflicts(plan: &RestorePlan<'_>, status: &mut RestoreStatus) -> Result<(), Refusal> {
    if let Some(example) = plan.data_loss_conflicts().first() {
        let team = Team { backup: status.backup.as_deref().unwrap_or_default() };
        let message = format!(
            "The restore would delete a volume: {example}. Change that object yourself. To restore \
             only the missing objects, {}.",
            team.request(" and `onConflict: skip`")
        );
        return Err(Refusal::new("DataLoss", Code::Conflict, message));
    }
    match plan.conflicts() {
        0 => Ok(()),
        conflicts => {
            status.advice = plan.conflict_advice();
            let message = format!(
                "The namespace has a different version of {}.{}",
                count(conflicts, "object"),
                status.example("Conflict")
            );
            Err(Refusal::new("Conflict", Code::Conflict, message))
        }
    }
}

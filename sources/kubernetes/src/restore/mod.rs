//! The Kubernetes restore target. It plans each object, saves those it will overwrite, writes them
//! in waves and compares each with the backup.

mod agent_keys;
mod apply;
mod consequences;
mod diff;
pub(crate) mod manifests;
mod one_namespace;
mod plan;
mod planner;
mod prune;
mod reference;
pub(crate) mod rules;
mod scratch;
mod side_effects;
mod tokens;
pub(crate) mod transform;
mod undo;
mod volume_plan;
mod wait;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use backup::opened::{BackupReadError, OpenedBackup};
use backup::progress::{Phase, ProgressEvent};
use backup::restore::{
    ConflictPolicy, ExtraItem, FailureReason, ItemDifference, ItemOutcome, JournalRecord,
    MissingAgent, PlannedItemView, RestoreError, RestoreItemSelection, RestoreOptions, RestoreRun,
    RestoreStep, RestoreTarget, ReviewedState, SafetyCopy, TargetFit, TargetReport, TargetRestore,
    WriteLog, contents, hold,
};
use bundle::{Item, ItemKind, Keyring};
use proto_types::Code;
use proto_types::shell::quoted;

pub(crate) use self::planner::dependencies::collect_references;
pub(crate) use self::tokens::remove_generated_keys;
use super::api::ApiFailure;
use super::objects::autoscaler::is_autoscaler;
use super::{CLUSTER_ITEM, KubeConnection, ObjectName, OperatorRules, RestoreTransforms};
pub use agent_keys::{agent_location, write_agent_keys, write_agent_token};
use apply::AppliedPlan;
use consequences::DataLossPolicy;
pub(crate) use one_namespace::{admin_command, plan_in_namespace};
use plan::KubePlan;
pub use plan::PlannedObject;
pub(crate) use plan::join_names;
pub use planner::own_releases::agent_release;
pub(crate) use planner::own_releases::has_own_label;
pub use planner::terminating_objects::terminating_items;
pub use prune::ExtraObjectPolicy;
pub use reference::{ObjectReference, default_namespace};
pub use scratch::ScratchCluster;
pub(crate) use side_effects::SideEffects;
pub use undo::plan_undo;
pub(crate) use undo::safety::BackupObjects;
pub use wait::readiness_summary;

/// A Kubernetes cluster to restore into.
#[derive(Debug, Clone, Default)]
pub struct KubernetesTarget {
    pub connection: KubeConnection,
    /// A mapping from namespaces in the backup to namespaces in the target.
    pub namespaces: BTreeMap<String, String>,
    /// The kubeconfig name of the target cluster, which permits restoring into a cluster other than
    /// the one backed up.
    pub into_cluster: Option<String>,
    pub transforms: RestoreTransforms,
    /// Rules in addition to the built-in ones.
    pub rules: OperatorRules,
    /// How long to wait for the objects to become ready. `None` does not check readiness.
    pub wait: Option<Duration>,
    /// How to handle objects that are not in the backup.
    pub extras: ExtraObjectPolicy,
    /// Whether to make writes after which the cluster deletes volumes, or fields of other objects.
    pub allows_data_loss: bool,
    /// Whether to replace PVCs, and delete their pods, to bind them to their backed-up volumes.
    pub reattaches_volumes: bool,
    /// Whether an agent runs the restore. It then never uses `~/.kube/config`, and skips such writes.
    pub is_automatic: bool,
}

/// The options of a Kubernetes restore.
#[derive(Debug, Clone)]
struct KubeOptions {
    connection: KubeConnection,
    choice: RestoreItemSelection,
    namespaces: BTreeMap<String, String>,
    on_conflict: ConflictPolicy,
    on_data_loss: DataLossPolicy,
    into_cluster: Option<String>,
    transforms: RestoreTransforms,
    rules: OperatorRules,
    caller: RestoreCaller,
    safety_directory: Option<PathBuf>,
    /// In an undo, the objects that the restore changed.
    journaled: HashSet<ObjectName>,
    reattaches_volumes: bool,
    /// In an undo, the PVCs that the restore replaced.
    swapped: HashSet<ObjectName>,
    /// Objects that a prune or an undo deletes. An autoscaler among them manages no replica count.
    deleted: HashSet<ObjectName>,
}

/// The user or agent that runs a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RestoreCaller {
    /// A user, with their own kubeconfig.
    User,
    /// An agent that restores a controller automatically.
    Agent,
    /// An agent that runs a team's request, and impersonates this ServiceAccount.
    Team { account: String },
}

impl KubeOptions {
    const fn is_for_team(&self) -> bool {
        matches!(self.caller, RestoreCaller::Team { .. })
    }

    fn is_undo(&self) -> bool {
        !self.journaled.is_empty()
    }

    fn may_swap(&self, claim: &ObjectName) -> bool {
        self.reattaches_volumes || self.swapped.contains(claim)
    }

    fn kubectl(&self, arguments: &str) -> String {
        self.for_cluster(&format!("kubectl {arguments}"))
    }

    /// Points a command at the target cluster. A team does not see the agent's settings.
    fn for_cluster(&self, command: &str) -> String {
        let KubeConnection { kubeconfig, context } = &self.connection;
        // Unlike the flag, the variable accepts a list of files.
        let variable = kubeconfig
            .iter()
            .map(|it| format!("KUBECONFIG={} ", quoted(&it.display().to_string())));
        let flag = context.iter().map(|it| format!(" --context {}", quoted(it)));
        let (variable, flag): (String, String) =
            self.for_reader((variable.collect(), flag.collect()), Default::default());
        format!("{variable}{command}{flag}")
    }

    /// Returns the wording of a hint for the caller. A team has fields instead of flags.
    fn for_reader<T>(&self, cli: T, team: T) -> T {
        if self.is_for_team() { team } else { cli }
    }
}

impl RestoreTarget for KubernetesTarget {
    fn kind(&self) -> &'static str {
        "kubernetes"
    }

    fn supports_policy(&self, _policy: ConflictPolicy) -> bool {
        true
    }

    fn fit(&self, item: &Item) -> TargetFit {
        match item.kind {
            ItemKind::Object => TargetFit::Home,
            _ => TargetFit::Never,
        }
    }

    fn plan<'a>(
        &'a self,
        backup: &'a OpenedBackup,
        request: RestoreOptions,
    ) -> RestoreStep<'a, Box<dyn TargetRestore + 'a>> {
        Box::pin(async move {
            let objects = self.plan_objects(backup, request).await?;
            Ok(Box::new(objects) as Box<dyn TargetRestore>)
        })
    }
}

impl KubernetesTarget {
    /// Returns the backup's sources that were read from the cluster with this UID.
    #[proto::boxed]
    pub async fn sources_in(
        backup: &OpenedBackup,
        uid: &str,
    ) -> Result<BTreeSet<String>, BackupReadError> {
        let items = &backup.manifest().items;
        let is_cluster_item = |index: &usize| items[*index].key.path == CLUSTER_ITEM;
        let indexes: Vec<usize> = (0..items.len()).filter(is_cluster_item).collect();
        let has_uid = |bytes: &[u8]| {
            backup::json::parse(bytes).is_ok_and(|about| about["kubeSystemUid"] == uid)
        };
        let found =
            contents(backup, &indexes).await?.into_iter().filter(|(_, bytes)| has_uid(bytes));
        Ok(found.map(|(index, _)| items[index].key.source.clone()).collect())
    }

    /// Inspects the cluster and plans an action for every selected object. Changes nothing.
    #[proto::boxed]
    pub async fn plan_objects<'p>(
        &self,
        backup: &'p OpenedBackup,
        request: RestoreOptions,
    ) -> Result<KubernetesRestore<'p>, RestoreError> {
        self.plan_with(backup, self.options(request)).await
    }

    async fn plan_with<'p>(
        &self,
        backup: &'p OpenedBackup,
        mut options: KubeOptions,
    ) -> Result<KubernetesRestore<'p>, RestoreError> {
        let (mut plan, kept_extras) = loop {
            let mut plan = planner::plan(backup, &options).await?;
            consequences::check_writes(&mut plan, &options, &BTreeSet::new()).await;
            let kept_extras = prune::plan_extras(&mut plan, backup, &options, self.extras).await;
            // The workload of a pruned autoscaler needs its backed-up count, so plan again without it.
            let known = options.deleted.len();
            let pruned = plan
                .deletions
                .iter()
                .filter(|it| !it.is_indirect() && is_autoscaler(&it.name.kind));
            options.deleted.extend(pruned.map(|it| it.name.clone()));
            if options.deleted.len() == known {
                break (plan, kept_extras);
            }
        };
        planner::volumes::safety::plan(&mut plan, backup, &options).await;
        Ok(KubernetesRestore { backup, kept_extras, plan, options, wait: self.wait, applied: None })
    }

    fn options(&self, request: RestoreOptions) -> KubeOptions {
        let RestoreOptions { mut choice, on_conflict, safety_directory } = request;
        // Objects are not in directories, so a pattern with a trailing `/` also matches them.
        choice.exclude = choice.exclude.without_directory_only();
        KubeOptions {
            connection: self.connection.clone(),
            choice,
            namespaces: self.namespaces.clone(),
            on_conflict,
            on_data_loss: match self.is_automatic {
                true => DataLossPolicy::Skip,
                false => DataLossPolicy::of(self.allows_data_loss, on_conflict),
            },
            into_cluster: self.into_cluster.clone(),
            transforms: self.transforms.clone(),
            rules: self.rules.clone(),
            caller: if self.is_automatic { RestoreCaller::Agent } else { RestoreCaller::User },
            safety_directory,
            journaled: HashSet::new(),
            reattaches_volumes: self.reattaches_volumes,
            swapped: HashSet::new(),
            deleted: HashSet::new(),
        }
    }
}

/// A planned restore into a Kubernetes cluster.
pub struct KubernetesRestore<'p> {
    backup: &'p OpenedBackup,
    pub plan: KubePlan,
    /// The objects that are not in the backup and are not deleted.
    kept_extras: Vec<ExtraItem>,
    options: KubeOptions,
    wait: Option<Duration>,
    applied: Option<AppliedPlan>,
}

impl KubernetesRestore<'_> {
    /// Makes the volumes in reach safe. Only a user who accepts the loss of data continues without that.
    async fn secure_volumes(&mut self) -> Result<(), RestoreError> {
        let result = apply::reclaim_policies::secure_reach(&self.plan).await;
        if result.is_err() && self.options.on_data_loss == DataLossPolicy::Allow {
            self.plan.volumes.safety.has_failed = true;
            return Ok(());
        }
        result
    }

    /// Returns the note on the cluster key, if the plan restores it. `verb` sets the tense.
    fn cluster_key_note(&self, verb: &str) -> Option<String> {
        let secret = &self.plan.objects[self.plan.key_secret_index()?];
        Some(format!(
            "The cluster key {verb} restored to {}. The agent's certificate is not in backups. \
             If it is lost too, the agent needs a new token from `strongroom cluster enroll {} \
             --again`.",
            secret.path,
            backup::text::escape::plain(&self.backup.info().cluster_name)
        ))
    }
}

impl TargetRestore for KubernetesRestore<'_> {
    fn target(&self) -> &'static str {
        "kubernetes"
    }

    fn destination(&self) -> String {
        self.plan.cluster.clone()
    }

    fn context(&self) -> Option<&str> {
        self.plan.api.context()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        Box::new(self.plan.planned())
    }

    fn excludable(&self) -> Vec<(String, Vec<u8>)> {
        let objects = self.plan.objects.iter();
        objects.map(|object| (object.path.clone(), object.backup_path().into_bytes())).collect()
    }

    fn access_grants(&self) -> Vec<Vec<u8>> {
        let objects = &self.plan.objects;
        let action_of = |name: &ObjectName| self.plan.index_of(name).map(|at| objects[at].action);
        let grants = objects
            .iter()
            .filter(|_| !self.plan.is_other_cluster)
            .filter(|it| rules::access::grants_access(&it.name, &it.bytes, action_of));
        grants.map(|it| it.path.clone().into_bytes()).collect()
    }

    fn extras(&self) -> Vec<ExtraItem> {
        let deleted = self.plan.deletions.iter().map(plan::PlannedDeletion::view);
        let mut extras: Vec<ExtraItem> = deleted.chain(self.kept_extras.iter().cloned()).collect();
        extras.sort_by(|a, b| a.path.cmp(&b.path));
        extras
    }

    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>> {
        Box::pin(async move { Ok(diff::diff(&self.plan)) })
    }

    fn warnings(&self) -> Vec<String> {
        self.plan
            .own_releases
            .warnings
            .iter()
            .chain(&self.plan.release_warnings)
            .cloned()
            .chain(self.plan.warnings.iter().cloned())
            .chain(self.plan.volumes.safety.warning.clone())
            .chain(self.plan.validation.warnings.iter().cloned())
            .chain(self.cluster_key_note("will be"))
            .chain(self.plan.own_releases.notes.iter().cloned())
            .collect()
    }

    fn precaution(&self) -> Option<String> {
        let volumes = Some(&self.plan.volumes.endangered).filter(|it| !it.is_empty())?;
        let names: String = volumes.keys().map(|name| quoted(name) + " ").collect();
        let may_patch = volumes.keys().all(|name| {
            let volume_plan::VolumePlan { steps, early, .. } = &self.plan.volumes;
            steps.contains_key(&volume_plan::volume_name(name).to_string())
                && early.changes.get(name).is_none_or(|(_, failure)| failure.is_none())
        });
        let patch = r#"'{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'"#;
        let arguments = format!("patch pv {names}-p {patch}");
        let step = match may_patch {
            true => format!("run `{}`", self.options.kubectl(&arguments)),
            false => format!("ask a cluster admin to run `kubectl {arguments}`"),
        };
        let number = proto_types::count(volumes.len() as u64, "volume");
        Some(format!(
            "an unfinished deletion is about to erase {number}; to keep the data, {step} now"
        ))
    }

    fn applied_rules(&self) -> Vec<String> {
        let usage = planner::adapt::usage(&self.plan.objects).into_iter();
        usage
            .map(|(name, objects)| format!("{name} ({})", proto_types::count(objects, "object")))
            .collect()
    }

    fn restores_cluster_keys(&self) -> bool {
        self.plan.key_secret_index().is_some()
    }

    fn set_cluster_keys(&mut self, keyring: Option<&Keyring>) {
        self.plan.set_cluster_keys(keyring);
    }

    fn missing_agent(&self) -> Option<&MissingAgent> {
        self.plan.own_releases.missing_agent.as_ref()
    }

    fn is_live(&self) -> bool {
        true
    }

    fn is_saved_in(&self, newest: &OpenedBackup) -> bool {
        undo::safety::contains_overwritten(newest, &self.plan)
    }

    fn dry_run<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, Option<TargetReport>> {
        Box::pin(async move {
            apply::validation::validate(&mut self.plan, self.options.on_conflict, run)
                .await
                .map(Some)
        })
    }

    fn unvalidated_reason(&self) -> Option<String> {
        self.plan.validation.unvalidated_reason.clone()
    }

    fn reviewed_state(&self) -> RestoreStep<'_, ReviewedState> {
        let mut state = ReviewedState::default();
        for object in self.plan.overwritten() {
            if let Some(live) = &object.target.live {
                state.insert(object.path.as_bytes(), &live.reviewed_form(Some(object)));
            }
        }
        for deletion in self.plan.deletions.iter().filter(|deletion| !deletion.is_indirect()) {
            state.insert(&deletion.name.path(), &deletion.live.reviewed_form(None));
        }
        for object in &self.plan.pruned_objects {
            state.insert(&object.name.path(), &object.live.reviewed_form(None));
        }
        Box::pin(async move { Ok(state) })
    }

    fn logs_writes(&self) -> bool {
        true
    }

    fn take_precaution<'a>(&'a mut self, writes: WriteLog) -> RestoreStep<'a, ()> {
        Box::pin(async move {
            self.plan.api.write_log = Some(writes);
            self.plan.volumes.early = apply::retain_doomed(&self.plan).await;
            self.secure_volumes().await
        })
    }

    fn save_existing<'a>(
        &'a mut self,
        run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>> {
        Box::pin(async move {
            if undo::safety::objects_to_save(&self.plan).next().is_none() {
                return Ok(None);
            }
            if let Some(newest) = run.newest.filter(|newest| self.is_saved_in(newest))
                && hold(newest).await
            {
                return Ok(Some(SafetyCopy::Backup(newest.info().id().to_string())));
            }
            let directory = self.options.safety_directory.as_deref().unwrap_or(Path::new("."));
            let file = undo::safety::create_safety_file(self.backup, &self.plan, directory).await?;
            Ok(Some(SafetyCopy::File(file)))
        })
    }

    fn journal_plan(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        Box::pin(async { self.record_plan().await.map(Some) })
    }

    fn journal_result(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        Box::pin(async { Ok(self.record_result()) })
    }

    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(async move {
            self.plan.api.write_log = Some(run.writes.clone());
            if !self.plan.volumes.safety.reach.is_empty() {
                run.check_fence().await?;
                self.secure_volumes().await?;
            }
            let mut applied =
                apply::apply(&self.plan, self.options.on_conflict, false, run).await?;
            self.plan.volumes.endangered.retain(|name, _| !applied.volumes.retained.contains(name));
            applied.volumes.prepend(std::mem::take(&mut self.plan.volumes.early));
            // The journal and the report share one read of the objects.
            run.progress.on(ProgressEvent::begin(Phase::Comparing));
            apply::compare(&self.plan, &mut applied).await;
            self.applied = Some(applied);
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport> {
        Box::pin(async move {
            // There is nothing to compare if the plan was not applied.
            let Some(applied) = self.applied.take() else { return Ok(TargetReport::default()) };
            let restored = applied.restored(&self.plan);
            let (mut readiness, mut notes) = (None, Vec::new());
            if let Some(timeout) = self.wait {
                let waiter = wait::ReadinessWaiter {
                    api: &self.plan.api,
                    kinds: &applied.kinds,
                    started: applied.started,
                };
                notes = readiness_summary(
                    readiness.insert(waiter.wait(restored, timeout, &*run.progress).await),
                );
            }
            let is_readiness_unchecked = readiness.is_none();
            let mut report = TargetReport {
                readiness,
                notes,
                is_readiness_unchecked,
                ..applied.report(&self.plan)
            };
            if let Some(secret) =
                self.plan.key_secret_index().map(|index| &self.plan.objects[index])
                && report
                    .items
                    .iter()
                    .any(|item| item.path == secret.path && item.outcome == ItemOutcome::Created)
            {
                report.notes.extend(self.cluster_key_note("was"));
            }
            report.notes.extend_from_slice(&self.plan.own_releases.notes);
            let safety = &self.plan.volumes.safety;
            if safety.has_failed {
                report.notes.push("Some volumes could not be protected first.".to_owned());
            }
            if safety.has_retained.load(Ordering::Relaxed) {
                report.notes.push(format!(
                    "Volumes were set to Retain. Once their PVCs are in use and no deletion is pending, put \
                     their reclaim policies back with `{}`.",
                    self.options.for_cluster("strongroom volumes put-back")
                ));
            }
            Ok(report)
        })
    }
}

/// An error that prevents a Kubernetes restore from starting.
#[derive(Debug, thiserror::Error)]
pub enum KubeRestoreError {
    /// The backup could not be read.
    #[error(transparent)]
    Backup(#[from] BackupReadError),
    /// A Kubernetes API request failed.
    #[error(transparent)]
    Api(#[from] ApiFailure),
    /// A transform or rule cannot be applied to an object.
    #[error("{0}; nothing was changed")]
    Transform(String),
    #[error("no object in the backup matches the selection")]
    NothingMatches,
    #[error(
        "--map-namespace maps the namespace {namespace}, but no selected object is in it; nothing was changed"
    )]
    NothingMoved { namespace: String },
    #[error("item {index} of the backup is not a valid Kubernetes object")]
    NotAnObject {
        /// The item's index in the manifest.
        index: usize,
    },
    #[error(
        "two objects would both be restored as {path}: map their namespaces to different names, or select \
         one --source"
    )]
    Collision { path: String },
    #[error(
        "the kubeconfig points to cluster {name:?}, which is not the cluster that was backed up (its \
         kube-system UID is {found}, not {expected}); nothing was changed"
    )]
    OtherCluster {
        /// The `kube-system` UID in the backup.
        expected: String,
        /// The `kube-system` UID of the target.
        found: String,
        /// The target's name in the kubeconfig.
        name: String,
    },
    #[error(
        "cannot verify that {name:?} is the cluster that was backed up, because {cause}; nothing was \
         changed"
    )]
    Unidentified {
        /// The target's name in the kubeconfig.
        name: String,
        cause: &'static str,
    },
    #[error(
        "--into-cluster is {expected:?}, but the kubeconfig points to cluster {found:?}: correct \
         --into-cluster, or use another kubeconfig context"
    )]
    OtherName {
        /// The value of `--into-cluster`.
        expected: String,
        /// The target's name in the kubeconfig.
        found: String,
    },
}

impl KubeRestoreError {
    fn code(&self) -> Code {
        match self {
            Self::Backup(error) => error.code(),
            Self::Api(error) => error.code(),
            Self::NothingMatches => Code::NothingMatches,
            Self::NotAnObject { .. } => Code::Damaged,
            Self::Transform(_) | Self::Collision { .. } | Self::NothingMoved { .. } => {
                Code::InvalidArgument
            }
            Self::OtherCluster { .. } | Self::OtherName { .. } | Self::Unidentified { .. } => {
                Code::WrongCluster
            }
        }
    }
}

impl From<ApiFailure> for RestoreError {
    fn from(failure: ApiFailure) -> Self {
        KubeRestoreError::Api(failure).into()
    }
}

impl From<KubeRestoreError> for RestoreError {
    fn from(error: KubeRestoreError) -> Self {
        match error {
            KubeRestoreError::Backup(error) => Self::Backup(error),
            KubeRestoreError::NothingMatches => Self::NothingMatches,
            KubeRestoreError::OtherCluster { ref name, .. }
            | KubeRestoreError::Unidentified { ref name, .. } => {
                let failure = FailureReason::OtherCluster.with_step(name);
                Self::Target { code: error.code(), remedy: None, source: Box::new(error) }
                    .because(failure)
            }
            KubeRestoreError::Transform(_)
            | KubeRestoreError::NothingMoved { .. }
            | KubeRestoreError::Collision { .. }
            | KubeRestoreError::OtherName { .. } => {
                Self::Target { code: error.code(), remedy: None, source: Box::new(error) }
                    .with_flags()
            }
            error => {
                let remedy = match &error {
                    KubeRestoreError::Api(failure) => failure.remedy(),
                    _ => None,
                };
                Self::Target { code: error.code(), remedy, source: Box::new(error) }
            }
        }
    }
}

//! Restores the Kubernetes objects that belong to a full NeuVector restore.
//!
//! At the end of an import, NeuVector removes the policy of custom resources that do not exist, so
//! they are restored first. An existing custom resource that differs follows the conflict policy,
//! and other existing objects are kept.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use backup::history::HistoryItemFilter;
use backup::opened::OpenedBackup;
use backup::patterns::Patterns;
use backup::restore::{
    ConflictPolicy, FailureReason, ItemOutcome, ItemReport, RestoreAction, RestoreError,
    RestoreItemSelection, RestoreOptions, RestoreRun, ReviewedState, SafetyCopy, TargetReport,
    TargetRestore, contents,
};
use bundle::{Item, ItemKind};
use neuvector_format::{Export, missing_webhook};
use proto_types::shell::quoted;
use proto_types::{BackupId, Code};
use serde_json::Value;
use source_http::{ServerPlanEntry, refusal};
use source_kubernetes::restore::{KubernetesRestore, KubernetesTarget};
use source_kubernetes::{ApiFailure, ObjectName};

use super::super::cluster::{CUSTOM_RULES, GROUP, INIT};
use super::super::items::NeuVectorInstallation;
use super::RestoreInitiator;
use super::backup_contents::NeuVectorRestoreInput;
use super::connection::NeuVectorConnection;

/// Restore phase, relative to the import, which determines the objects to restore.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ResourcePhase {
    /// NeuVector's namespace.
    Namespace,
    /// The backup's custom resources with their CRDs.
    Before,
    /// The initial configuration. If it were restored earlier, replaced controllers could start
    /// with a different admin password.
    After,
}

pub(super) fn wanted_later() -> HistoryItemFilter {
    let group = format!("{GROUP}/");
    Arc::new(move |item: &Item| {
        item.kind == ItemKind::Object && item.key.path.starts_with(group.as_bytes())
    })
}

/// NeuVector's custom resources. An export's records of them can be out of date.
pub(super) type CustomResources = BTreeMap<ObjectName, Value>;

/// Returns the cluster's custom resources, except those that are being deleted.
pub(super) async fn live_resources(
    connection: &NeuVectorConnection<'_>,
) -> Result<CustomResources, ApiFailure> {
    let mut all = connection.cluster.api.objects_of(GROUP, true).await?;
    all.retain(|_, object| object["metadata"]["deletionTimestamp"].is_null());
    Ok(all)
}

pub(super) async fn backed_up_resources(
    opened: &OpenedBackup,
) -> Result<CustomResources, RestoreError> {
    let (items, is_resource) = (&opened.manifest().items, wanted_later());
    let places = Vec::from_iter((0..items.len()).filter(|at| is_resource(&items[*at])));
    let resources = contents(opened, &places).await?.into_iter().filter_map(|(at, bytes)| {
        Some((
            ObjectName::parse(&items[at].key.path)?,
            serde_json::from_slice::<Value>(&bytes).ok()?,
        ))
    });
    Ok(resources.collect())
}

/// Names the resources that use a webhook which `settings` lacks, if there are any.
pub(super) fn rejected_names(resources: &CustomResources, settings: &Export) -> Option<String> {
    let names = Vec::from_iter(resources.iter().filter_map(|(name, resource)| {
        Some(format!("{name} (webhook {})", missing_webhook(resource, settings)?))
    }));
    (!names.is_empty()).then(|| first_names(&names))
}

/// Names the custom resources that `later` has added or changed. They are not restored, because the
/// user may have chosen `opened` to revert them.
pub(super) fn newer_resources_warning(
    opened: &OpenedBackup,
    later: &OpenedBackup,
) -> Option<String> {
    let is_resource = wanted_later();
    let restored: HashMap<_, _> =
        opened.manifest().items.iter().map(|item| (&item.key, &item.content)).collect();
    let items = later.manifest().items.iter().filter(|item| is_resource(item));
    let newer = items.filter(|item| restored.get(&item.key) != Some(&&item.content));
    let paths = Vec::from_iter(newer.map(|item| String::from_utf8_lossy(&item.key.path)));
    let id = BackupId::new(&later.info().cluster_name, later.info().sequence).to_string();
    (!paths.is_empty()).then(|| {
        format!(
            "a later backup has new or changed custom resources, which this restore does not \
             apply: {}. Afterward, review them with `strongroom restore {} --to-kubernetes \
             --include '{GROUP}/**' --on-conflict overwrite --diff` and your key and cluster \
             flags. To apply them, omit --diff",
            first_names(&paths),
            quoted(&id)
        )
    })
}

/// Refuses an import that would make NeuVector delete one of the `existing` custom resources.
/// `restored` has the resources that the restore covers, and `lines` is the whole plan.
pub(super) fn require_valid_resources(
    input: &NeuVectorRestoreInput<'_>,
    [live, imported]: [&Export; 2],
    [existing, restored]: [&CustomResources; 2],
    lines: &[&ServerPlanEntry],
) -> Result<(), RestoreError> {
    let settings = if imported.pairs.contains_key("system") { imported } else { live };
    // A plan with conflicts is shown, but does not run.
    let runs = lines.iter().all(|line| line.action != RestoreAction::Conflict);
    let Some(names) = rejected_names(existing, settings).filter(|_| runs) else { return Ok(()) };
    let message = format!(
        "the import would make NeuVector delete these custom resources, because the resulting \
         system settings lack their webhooks: {names}"
    );
    let mut own = existing.keys().filter_map(|name| restored.get(name));
    let remedy = if own.any(|resource| missing_webhook(resource, settings).is_some()) {
        "restore a backup whose export has those webhooks. To keep the current system settings \
         and custom resources instead, pass --exclude system"
    } else if input.opened.is_safety_file() || rejected_names(existing, live).is_some() {
        "remove the webhooks from those resources, and retry"
    } else {
        "remove the webhooks from those resources, and retry. To keep the current system \
         settings instead, pass --exclude system"
    };
    Err(refusal(Code::Conflict, message, remedy).with_flags())
}

/// Reports the `expected` custom resources that NeuVector has deleted, or is about to delete.
pub(super) async fn report_lost_resources(
    connection: &NeuVectorConnection<'_>,
    expected: &CustomResources,
    found: &Export,
    report: &mut TargetReport,
) -> Result<(), RestoreError> {
    if expected.is_empty() {
        return Ok(());
    }
    let live = live_resources(connection).await?;
    for (name, resource) in expected {
        let (note, step) = match missing_webhook(live.get(name).unwrap_or(resource), found) {
            Some(webhook) => (
                format!("NeuVector deletes it, because its webhook {webhook} is not defined"),
                "create the webhook in NeuVector's console",
            ),
            None if live.contains_key(name) => continue,
            None => (
                "missing after the restore; NeuVector deletes invalid custom resources".to_owned(),
                "check NeuVector's event log",
            ),
        };
        let path = name.to_string();
        report.items.retain(|item| item.path != path || item.outcome.is_bad());
        if report.items.iter().all(|item| item.path != path) {
            let step = format!("{step}, and then restore the resource with --to-kubernetes");
            let item = ItemReport::new(path, ItemOutcome::NotEqual, note);
            report.items.push(item.because(FailureReason::Unverified.with_step(step)));
        }
    }
    Ok(())
}

/// Joins the first few names of a list for a message.
pub(super) fn first_names(names: &[impl AsRef<str>]) -> String {
    const NAMES_MAX: usize = 10;
    let shown: Vec<&str> = names.iter().take(NAMES_MAX).map(AsRef::as_ref).collect();
    let more = if names.len() > NAMES_MAX { ", ..." } else { "" };
    backup::text::escape::plain(&(shown.join(", ") + more))
}

/// Tells the user of an undo how to reverse the write of an object. `saved` has its earlier version,
/// if it had one.
fn reversal(path: &str, saved: Option<&SafetyCopy>) -> String {
    let from = match saved {
        None => return "the restore created it; delete it with kubectl".to_owned(),
        Some(SafetyCopy::Backup(id)) => quoted(id),
        Some(SafetyCopy::File(file)) => {
            let file = std::path::absolute(file).unwrap_or_else(|_| file.clone());
            format!("--from {}", quoted(&file.to_string_lossy()))
        }
    };
    format!(
        "the restore overwrote it; put it back with `strongroom restore {from} --to-kubernetes \
         --include {} --on-conflict overwrite`",
        quoted(path)
    )
}

/// The Kubernetes objects to restore from one backup.
pub(super) struct NeuVectorResources<'a> {
    pub(super) opened: &'a OpenedBackup,
    pub(super) connection: &'a NeuVectorConnection<'a>,
    /// The installation that was backed up.
    pub(super) installation: &'a NeuVectorInstallation,
    pub(super) turn: ResourcePhase,
    /// The policy for existing custom resources that differ from the restored backup.
    pub(super) on_conflict: ConflictPolicy,
    pub(super) safety_directory: Option<PathBuf>,
    /// Receives the [`reversal`] of each written custom resource, by path.
    pub(super) reversals: &'a RefCell<BTreeMap<String, String>>,
}

impl NeuVectorResources<'_> {
    /// Plans the restore. Returns `None` if the backup has no matching objects.
    async fn plan(&self) -> Result<Option<KubernetesRestore<'_>>, RestoreError> {
        let (was, is) =
            (&*self.installation.route.namespace, &self.connection.cluster.route.namespace);
        let globs = match self.turn {
            ResourcePhase::Namespace => vec![format!("core/Namespace/{was}")],
            ResourcePhase::After => {
                [("Secret", INIT), ("ConfigMap", INIT), ("ConfigMap", CUSTOM_RULES)]
                    .map(|(kind, name)| format!("core/{kind}/{was}/{name}"))
                    .to_vec()
            }
            ResourcePhase::Before => {
                vec![
                    format!("{GROUP}/**"),
                    format!("apiextensions.k8s.io/CustomResourceDefinition/*.{GROUP}"),
                ]
            }
        };
        let include = Patterns::new(&globs).unwrap_or_default();
        let items = self.opened.manifest().items.iter();
        let chosen: Vec<&Item> = items
            .filter(|item| item.kind == ItemKind::Object && include.matches(&item.key.path))
            .collect();
        if chosen.is_empty() {
            return Ok(None);
        }
        let is_within =
            |item: &&Item| item.key.path.split(|byte| *byte == b'/').nth(2) == Some(was.as_bytes());
        let moved =
            (was != is && chosen.iter().any(is_within)).then(|| (was.to_owned(), is.clone()));
        let cluster = KubernetesTarget {
            connection: self.connection.target.connection.clone(),
            namespaces: moved.into_iter().collect(),
            into_cluster: self.connection.target.into_cluster.clone(),
            is_automatic: self.connection.target.restorer != RestoreInitiator::Person,
            ..KubernetesTarget::default()
        };
        let sources =
            Some(KubernetesTarget::sources_in(self.opened, &self.installation.cluster).await?);
        let on_conflict = match self.turn {
            ResourcePhase::Before => self.on_conflict,
            _ => ConflictPolicy::Skip,
        };
        let request = RestoreOptions {
            choice: RestoreItemSelection { sources, include, ..RestoreItemSelection::default() },
            on_conflict,
            safety_directory: self.safety_directory.clone(),
        };
        let mut objects = match cluster.plan_objects(self.opened, request).await {
            Err(RestoreError::NothingMatches) => return Ok(None),
            objects => objects?,
        };
        for object in &mut objects.plan.objects {
            // An existing CRD belongs to the installed chart.
            let stays =
                matches!(object.action(), RestoreAction::Overwrite | RestoreAction::Conflict)
                    && !object.path.starts_with(GROUP);
            if stays || object.was_terminating() {
                object.exclude(None);
            }
        }
        Ok(Some(objects))
    }

    /// Returns plan lines for the objects that will be written or refused, and for the custom
    /// resources that differ.
    pub(super) async fn lines(&self) -> Result<Vec<ServerPlanEntry>, RestoreError> {
        let Some(objects) = self.plan().await? else { return Ok(Vec::new()) };
        let when = match self.turn {
            ResourcePhase::Namespace | ResourcePhase::Before => "before the import",
            ResourcePhase::After => "after the import",
        };
        let is_compared = self.turn == ResourcePhase::Before;
        let planned = objects.planned().filter(|of| match of.action {
            RestoreAction::Unchanged => false,
            RestoreAction::Skip => is_compared && of.path.starts_with(GROUP.as_bytes()),
            _ => true,
        });
        let line = |planned: backup::restore::PlannedItemView<'_>| {
            let (action, reason) = match planned.action {
                RestoreAction::Overwrite if is_compared => (planned.action, planned.reason),
                action if action.writes() => (RestoreAction::Create, when),
                action => (action, planned.reason),
            };
            let line = ServerPlanEntry::new(
                &String::from_utf8_lossy(planned.path),
                "object",
                action,
                reason,
            );
            ServerPlanEntry {
                bytes: planned.bytes,
                is_companion: action == RestoreAction::Create
                    && matches!(self.turn, ResourcePhase::Namespace | ResourcePhase::Before),
                ..line
            }
        };
        Ok(planned.map(line).collect())
    }

    /// Returns the current state of the objects that will be overwritten.
    pub(super) async fn reviewed_state(&self) -> Result<ReviewedState, RestoreError> {
        let Some(objects) = self.plan().await? else { return Ok(ReviewedState::default()) };
        objects.reviewed_state().await
    }

    /// Restores the objects, and adds those that were written or failed to `report`. Plans again
    /// first, because another target may have restored them already.
    pub(super) async fn restore(
        &self,
        run: &RestoreRun<'_>,
        report: &mut TargetReport,
    ) -> Result<(), RestoreError> {
        let Some(mut objects) = self.plan().await? else { return Ok(()) };
        let saved = objects.save_existing(run).await?;
        let place = saved.as_ref().map(|copy| match copy {
            SafetyCopy::File(file) => backup::text::escape::path(file),
            SafetyCopy::Backup(id) => format!("backup {}", backup::text::escape::plain(id)),
        });
        let note = |place| format!("the overwritten custom resources are saved in {place}");
        report.notes.extend(place.map(note));
        // A resource that was edited after the plan was confirmed is kept.
        for object in &mut objects.plan.objects {
            if object.action() == RestoreAction::Conflict {
                object.exclude(None);
            }
        }
        let written = objects.planned().filter(|it| it.action.writes());
        for object in written.filter(|it| it.path.starts_with(GROUP.as_bytes())) {
            let path = String::from_utf8_lossy(object.path).into_owned();
            let saved = saved.as_ref().filter(|_| object.action == RestoreAction::Overwrite);
            self.reversals.borrow_mut().entry(path).or_insert_with_key(|it| reversal(it, saved));
        }
        objects.apply(run).await?;
        let TargetReport { mut items, notes, .. } = objects.compare(run).await?;
        report.notes.extend(notes);
        items.retain(|item| !matches!(item.outcome, ItemOutcome::Unchanged | ItemOutcome::Skipped));
        report.items.extend(items);
        Ok(())
    }
}

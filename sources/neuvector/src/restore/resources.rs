//! Restores the Kubernetes objects that belong to a full NeuVector restore.
//!
//! At the end of an import, NeuVector removes the policy of custom resources that do not exist, so
//! they are restored first. An existing custom resource that differs follows the conflict policy,
//! and other existing objects are kept.

use std::path::PathBuf;
use std::sync::Arc;

use backup::history::HistoryItemFilter;
use backup::opened::OpenedBackup;
use backup::patterns::Patterns;
use backup::restore::{
    ConflictPolicy, ItemOutcome, RestoreAction, RestoreError, RestoreItemSelection, RestoreOptions,
    RestoreRun, ReviewedState, SafetyCopy, TargetReport, TargetRestore,
};
use bundle::{Item, ItemKind};
use source_http::ServerPlanEntry;
use source_kubernetes::restore::{KubernetesRestore, KubernetesTarget};

use super::super::cluster::{CUSTOM_RULES, GROUP, INIT};
use super::super::items::NeuVectorInstallation;
use super::RestoreInitiator;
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
    /// The custom resources of a later backup, which replace those from `Before`.
    Later,
}

pub(super) fn wanted_later() -> HistoryItemFilter {
    let group = format!("{GROUP}/");
    Arc::new(move |item: &Item| {
        item.kind == ItemKind::Object && item.key.path.starts_with(group.as_bytes())
    })
}

/// Joins the first few names of a list for a message.
pub(super) fn first_names(names: &[impl AsRef<str>]) -> String {
    const NAMES_MAX: usize = 10;
    let shown: Vec<&str> = names.iter().take(NAMES_MAX).map(AsRef::as_ref).collect();
    let more = if names.len() > NAMES_MAX { ", ..." } else { "" };
    backup::text::escape::plain(&(shown.join(", ") + more))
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
    /// Whether this restore continues an interrupted one, which wrote some custom resources.
    pub(super) is_resumed: bool,
    pub(super) safety_directory: Option<PathBuf>,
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
            ResourcePhase::Before | ResourcePhase::Later => {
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
            ResourcePhase::Before if !self.is_resumed => self.on_conflict,
            ResourcePhase::Later => ConflictPolicy::Overwrite,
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
            ResourcePhase::Namespace | ResourcePhase::Before => "before the import".to_owned(),
            ResourcePhase::After => "after the import".to_owned(),
            ResourcePhase::Later => {
                format!("after the import, from backup {}", self.opened.info().sequence)
            }
        };
        let is_compared = self.turn == ResourcePhase::Before && !self.is_resumed;
        let planned = objects.planned().filter(|of| match of.action {
            RestoreAction::Unchanged => false,
            RestoreAction::Skip => is_compared && of.path.starts_with(GROUP.as_bytes()),
            _ => true,
        });
        let line = |planned: backup::restore::PlannedItemView<'_>| {
            let (action, reason) = match planned.action {
                RestoreAction::Overwrite if is_compared => (planned.action, planned.reason),
                RestoreAction::Overwrite if self.is_resumed => (planned.action, &*when),
                action if action.writes() => (RestoreAction::Create, &*when),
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
        // Otherwise, a later backup overwrites only objects that this restore has just created.
        if self.turn != ResourcePhase::Later || self.is_resumed {
            let place = objects.save_existing(run).await?.map(|copy| match copy {
                SafetyCopy::File(file) => backup::text::escape::path(&file),
                SafetyCopy::Backup(id) => format!("backup {}", backup::text::escape::plain(&id)),
            });
            let note = |place| format!("the overwritten custom resources are saved in {place}");
            report.notes.extend(place.map(note));
        }
        // A resource that was edited after the plan was confirmed is kept.
        for object in &mut objects.plan.objects {
            if object.action() == RestoreAction::Conflict {
                object.exclude(None);
            }
        }
        objects.apply(run).await?;
        let mut items = objects.compare(run).await?.items;
        items.retain(|item| !matches!(item.outcome, ItemOutcome::Unchanged | ItemOutcome::Skipped));
        report.items.extend(items);
        Ok(())
    }
}

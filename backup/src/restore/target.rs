//! Traits that restore targets implement.
//!
//! A target plans its part of a restore. [`super::RestorePlan`] then drives that part through the
//! validate, save, apply and compare steps.

use std::path::PathBuf;
use std::sync::Arc;

use bundle::{Item, Keyring};
use futures::future::LocalBoxFuture;
use proto::env::BoxFuture;

use super::journal::JournalRecord;
use super::plan::{ConflictPolicy, DanglingLink, ItemDifference, OmissionReason, PlannedItemView};
use super::report::{ItemOutcome, ItemReport, SafetyCopy, TargetReport};
use super::{
    ExtraItem, FailureReason, MissingAgent, RestoreError, RestoreItemSelection, ReviewedState,
    UndoItem, WriteLog,
};
use crate::history::HistoryItemFilter;
use crate::opened::OpenedBackup;
use crate::progress::Progress;
use crate::source::KubeConnection;
use crate::text::escape;

/// The future of one restore step. It is not `Send`, so it can borrow from the calling thread.
pub type RestoreStep<'a, T> = LocalBoxFuture<'a, Result<T, RestoreError>>;

/// Restore options that apply to all targets.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// The items to restore.
    pub choice: RestoreItemSelection,
    pub on_conflict: ConflictPolicy,
    /// Directory for safety files. If `None`, the target chooses it.
    pub safety_directory: Option<PathBuf>,
}

/// How well an item fits a target. A source goes to the target with the best fit for any of its
/// items.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetFit {
    /// The target cannot restore the item.
    Never,
    /// The target can write a copy of the item, regardless of its origin.
    Copy,
    /// The item is native to this kind of target.
    Home,
}

/// A destination to which backup items can be restored.
pub trait RestoreTarget {
    /// Returns the name of the corresponding source kind in `agent.toml`.
    fn kind(&self) -> &'static str;
    /// Returns whether the target supports the conflict policy. Unsupported policies are rejected.
    fn supports_policy(&self, policy: ConflictPolicy) -> bool;
    /// Returns how well the item fits this target.
    fn fit(&self, item: &Item) -> TargetFit;
    /// Returns the cluster through which a server is reached, for the undo journal.
    fn kube_connection(&self) -> Option<&KubeConnection> {
        None
    }
    /// Inspects the target and plans an action for every selected item. Changes nothing.
    fn plan<'a>(
        &'a self,
        backup: &'a OpenedBackup,
        request: RestoreOptions,
    ) -> RestoreStep<'a, Box<dyn TargetRestore + 'a>>;
    /// Plans one restore of a source's items from several backups, oldest first. Returns `None` if
    /// each backup is to be planned separately.
    fn plan_versions<'a>(
        &'a self,
        _versions: Vec<(&'a OpenedBackup, RestoreOptions)>,
    ) -> Option<RestoreStep<'a, Box<dyn TargetRestore + 'a>>> {
        None
    }
}

/// One target's part of a restore. The steps are called in the order in which they are declared.
pub trait TargetRestore {
    /// Returns the kind of the target.
    fn target(&self) -> &'static str;
    /// Returns the path or name of the destination.
    fn destination(&self) -> String;
    /// Returns the kubeconfig context used for writing, if any.
    fn context(&self) -> Option<&str> {
        None
    }
    /// Formats an item's location for display.
    fn display_location(&self, path: &[u8]) -> String {
        escape::plain(&String::from_utf8_lossy(path))
    }
    /// Returns the planned items, sorted by name.
    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_>;
    /// Returns the planned items that can be excluded one by one. Each has its name at the target,
    /// and the path that an exclude pattern must match.
    fn excludable(&self) -> Vec<(String, Vec<u8>)> {
        let items = self.planned().filter(|item| !item.is_companion && !item.path.is_empty());
        items
            .map(|item| (String::from_utf8_lossy(item.path).into_owned(), item.path.to_vec()))
            .collect()
    }
    /// Returns the planned paths of the items that the plan writes, and that grant access. A restore
    /// of a whole server has none.
    fn access_grants(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }
    /// Returns whether the plan replaces the entire target, so that leaving out an item would make
    /// it another kind of restore.
    fn is_indivisible(&self) -> bool {
        false
    }

    /// Adapts the credential flags of this restore, each followed by its value, to its undo. A value
    /// that the user must supply is a placeholder in the same string, as in `--flag FILE`.
    fn adapt_undo_args(&self, _args: &mut Vec<String>) {}

    /// Returns whether an undo could reverse any of the planned writes.
    fn is_reversible(&self) -> bool {
        true
    }

    /// Returns the number of selected Secrets that are left out, because they would not be encrypted.
    fn omitted_secrets(&self) -> u64 {
        0
    }

    /// Returns the existing items that are not in the backup, sorted by name.
    fn extras(&self) -> Vec<ExtraItem> {
        Vec::new()
    }
    /// Returns the paths of the selected items that are skipped because they were being deleted at
    /// the time of the backup.
    fn skipped_terminating(&self) -> Vec<String> {
        let skipped = self.planned().filter(|item| item.left_out == Some(OmissionReason::Ending));
        skipped.map(|item| String::from_utf8_lossy(item.path).into_owned()).collect()
    }
    /// Returns human-readable descriptions of the planned changes.
    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>>;
    /// Returns warnings to show before the restore starts, one sentence each.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
    /// Returns the step that the user must take at once to prevent a loss, unless the restore has
    /// taken it. It precedes the output of a run that changes nothing.
    fn precaution(&self) -> Option<String> {
        None
    }
    /// Returns the rules that adapted the plan, one line each.
    fn applied_rules(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the items, now lost, whose history after the backup the target wants to inspect.
    fn history_request(&self) -> Option<HistoryItemFilter> {
        None
    }
    /// Tells the part that another part of the same plan writes to its target first.
    fn follow_earlier_part(&mut self) {}
    /// Passes the last backup from before the loss of those items to the part.
    fn add_from_later_backup(&mut self, _later: Arc<OpenedBackup>) -> RestoreStep<'_, ()> {
        Box::pin(async { Ok(()) })
    }
    /// Returns whether the plan stores the backup's keys for the cluster's agent.
    fn restores_cluster_keys(&self) -> bool {
        false
    }
    /// Makes the plan store the cluster's current keys instead, or none if they are unknown.
    fn set_cluster_keys(&mut self, _keyring: Option<&Keyring>) {}
    /// Returns the backed-up cluster's agent, if it has to be installed after the restore.
    fn missing_agent(&self) -> Option<&MissingAgent> {
        None
    }
    /// Returns the links that would be restored without their targets.
    fn dangling(&self) -> Vec<DanglingLink> {
        Vec::new()
    }
    /// Returns whether the target is itself backed up, so that the newest backup may contain the
    /// data about to be overwritten.
    fn is_live(&self) -> bool {
        false
    }
    /// Returns whether the backup contains the current state of everything about to be overwritten.
    fn is_saved_in(&self, _newest: &OpenedBackup) -> bool {
        false
    }
    /// Returns whether the target has checked its source itself, and found that `reason`, for which the
    /// backup marks the source as not complete, does not hold.
    fn disproves(&self, _reason: &str) -> bool {
        false
    }
    /// Returns whether a restore that failed is known to have changed no data at the target. Its
    /// safety file is then deleted.
    fn is_untouched(&self) -> bool {
        false
    }
    /// Returns whether `apply` records all of its writes in [`RestoreRun::writes`]. Otherwise, the
    /// state of every planned write is unknown after a failure.
    fn logs_writes(&self) -> bool {
        false
    }
    /// Validates the plan without changing anything, and returns the predicted report. It may refine
    /// the planned items and the warnings. Drills and automatic restores skip this step.
    fn dry_run<'a>(
        &'a mut self,
        _run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<TargetReport>> {
        Box::pin(async move { Ok(None) })
    }
    /// Returns the reason why the dry run did not validate some or all writes.
    fn unvalidated_reason(&self) -> Option<String> {
        Some("the server has no dry run, so it may still reject a write".to_owned())
    }
    /// Returns the current state of each item that the plan overwrites or deletes.
    fn reviewed_state(&self) -> RestoreStep<'_, ReviewedState> {
        Box::pin(async { Ok(ReviewedState::default()) })
    }
    /// Takes the step of [`Self::precaution`] ahead of the rest, because saving data can take long.
    fn take_precaution(&mut self, _writes: WriteLog) -> RestoreStep<'_, ()> {
        Box::pin(async { Ok(()) })
    }
    /// Saves the data about to be overwritten and returns its location (invariant P1). No target
    /// has been changed at this stage.
    fn save_existing<'a>(
        &'a mut self,
        run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>>;
    /// Returns the data that undoes the plan, or `None` if only the safety file can do that.
    fn journal_plan(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        Box::pin(async { Ok(None) })
    }
    /// Applies the plan.
    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()>;
    /// Returns the facts about the written items that the plan could not know, if there are any.
    /// A record with [`JournalRecord::written`] replaces the one from [`Self::journal_plan`].
    fn journal_result(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        Box::pin(async { Ok(None) })
    }
    /// Returns the step that deletes a planned item unless it has changed since planning, or `None`
    /// if the target cannot delete it. An undo uses it for the items that a restore created.
    fn deletion<'a>(&'a self, _path: &str) -> Option<LocalBoxFuture<'a, Result<(), String>>> {
        None
    }
    /// Changes an undo's action for those `created` items that it must not delete. The undo first
    /// puts back the `reverted` paths.
    fn review_deletions(&self, created: Vec<&mut UndoItem>, _reverted: &[String]) {
        for item in created.into_iter().filter(|item| self.deletion(&item.path).is_none()) {
            let reason = "the restore created it, and undo cannot delete such an item";
            item.remain(FailureReason::NotDeleted, reason);
        }
    }
    /// Deletes the items that passed [`Self::review_deletions`], and returns the failures.
    fn delete<'a>(&'a mut self, paths: &'a [&'a str]) -> RestoreStep<'a, Vec<ItemReport>> {
        Box::pin(async move {
            let mut failed = Vec::new();
            for path in paths {
                if let Some(deletion) = self.deletion(path)
                    && let Err(note) = deletion.await
                {
                    failed.push(ItemReport::new(*path, ItemOutcome::Failed, note));
                }
            }
            Ok(failed)
        })
    }
    /// Reads back every item that the plan did not skip and compares it with the backup.
    fn compare<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport>;
}

/// The context in which a restore plan is executed.
#[derive(Clone)]
pub struct RestoreRun<'a> {
    pub progress: Arc<dyn Progress>,
    /// The newest backup on the coordinators. A target needs no safety file if this backup contains
    /// the data about to be overwritten.
    pub newest: Option<&'a OpenedBackup>,
    /// Checked repeatedly to confirm that the restore may continue.
    pub fence: Option<&'a dyn Fence>,
    /// Receives each write as it happens.
    pub writes: WriteLog,
}

impl RestoreRun<'_> {
    /// Creates the context for a user-run restore, which has no fence.
    pub fn with_progress(progress: Arc<dyn Progress>) -> Self {
        Self { progress, newest: None, fence: None, writes: WriteLog::default() }
    }

    /// Fails if another instance has taken over.
    #[proto::boxed]
    pub async fn check_fence(&self) -> Result<(), RestoreError> {
        match self.fence {
            Some(fence) => fence.check().await.map_err(RestoreError::Fenced),
            None => Ok(()),
        }
    }
}

/// Checks that the restoring instance is still allowed to write (invariant E1).
pub trait Fence: Send + Sync {
    /// Returns the reason as an error if the restore must stop.
    fn check(&self) -> BoxFuture<'_, Result<(), String>>;
}

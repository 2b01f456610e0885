//! The status of a request, the only details that its namespace receives. Performs no I/O.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;

use backup::items::secret_objects::HELM_RECORD_PREFIX;
use backup::restore::{
    Advice, FailureReason, RestoreAction, TargetReport, TargetRestore, WriteLog, count_outcomes,
};
use backup::store::BackupInfo;
use proto::v1::RestoreCounts;
use proto_types::{Code, LogTime, count};
use serde::{Deserialize, Serialize};

use super::ACCOUNT;
use super::advice::{Team, admin_step};
use super::queue::{BURST, INTERVAL_MILLIS, Wait};
use crate::restore::SideEffects;
use crate::{KindName, ObjectName};

/// Limits that keep the status far below the size limit of an object.
const OBJECTS_MAX: usize = 100;
const WARNINGS_MAX: usize = 20;
const TEXT_CHARS_MAX: usize = 1000;

/// The reason why a request failed.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) reason: &'static str,
    pub(super) code: Code,
    message: String,
}

impl Refusal {
    pub(super) fn new(reason: &'static str, code: Code, message: impl Into<String>) -> Self {
        Self { reason, code, message: message.into() }
    }

    /// Logs an error whose text may describe the coordinators or other namespaces, and hides that text.
    pub(super) fn internal(code: Code, error: &dyn Display) -> Self {
        tracing::warn!(%code, %error, "cannot run a restore request");
        let message =
            format!("The agent failed with {code}. A cluster admin can find the cause in its log.");
        Self::new("Error", code, message)
    }

    /// Describes a request that did not run to its end.
    pub(super) fn interrupted(cause: &str, status: &RestoreStatus) -> Self {
        let step = match &status.backup {
            Some(backup) => Team { backup }.request(""),
            None => "create a request with a new name and `expires`".to_owned(),
        };
        let message = format!(
            "{cause}, and does not continue. To complete it, and to resume any objects that it left paused, {step}."
        );
        Self::new("Interrupted", Code::Unavailable, message)
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct RestoreStatus {
    pub(super) phase: String,
    pub(super) reason: String,
    message: String,
    pub(super) backup: Option<String>,
    backup_time: Option<String>,
    /// Set before the first write.
    pub(super) previous_backup: Option<String>,
    pub(super) counts: Option<ObjectCounts>,
    objects: Vec<ObjectStatus>,
    warnings: Vec<String>,
    pub(super) history: Vec<HistoryEntry>,
    conditions: Vec<serde_json::Value>,
    /// The paths of the objects that are paused while the restore runs.
    #[serde(skip)]
    pub(super) pausing: HashSet<String>,
    /// The number of restored PVCs that need an admin to reattach their volumes.
    #[serde(skip)]
    pub(super) pending_claims: u64,
    #[serde(skip)]
    pub(super) writes: WriteLog,
    /// The next steps for the objects that fail or conflict.
    #[serde(skip)]
    pub(super) advice: Advice,
    /// See [`TargetRestore::precaution`].
    #[serde(skip)]
    pub(super) precautions: Vec<String>,
    /// The paths of the objects that the account may not read, and that need no restore.
    #[serde(skip)]
    pub(super) unreadable_unchanged: HashSet<Vec<u8>>,
    /// Whether the plan changes no existing object.
    #[serde(skip)]
    only_creates: bool,
    /// The paths of the objects that fail.
    #[serde(skip)]
    failed: HashSet<Vec<u8>>,
    #[serde(skip)]
    pub(super) effects: SideEffects,
    /// Remarks on the choice of the backup.
    #[serde(skip)]
    pub(super) choice_notes: Vec<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct ObjectCounts {
    created: u64,
    overwritten: u64,
    unchanged: u64,
    skipped: u64,
    pub(super) failed: u64,
}

impl From<ObjectCounts> for RestoreCounts {
    fn from(
        ObjectCounts { created, overwritten, unchanged, skipped, failed }: ObjectCounts,
    ) -> Self {
        Self { created, overwritten, unchanged, skipped, failed }
    }
}

#[derive(Serialize, Deserialize)]
struct ObjectStatus {
    name: String,
    action: String,
    message: String,
}

/// A backup in which the selected objects differ from the previous entry.
#[derive(Serialize, Deserialize)]
pub(super) struct HistoryEntry {
    pub(super) backup: String,
    pub(super) time: String,
    pub(super) changes: String,
}

/// Formats a time as Kubernetes does.
pub(super) fn timestamp(time: LogTime) -> String {
    let time = i64::try_from(time.as_millis()).ok();
    let time = time.and_then(|it| jiff::Timestamp::from_millisecond(it).ok());
    time.unwrap_or(jiff::Timestamp::MAX).strftime("%FT%TZ").to_string()
}

/// Returns an object's name as kubectl prints it, and as `spec.include` accepts it.
pub(super) fn reference(path: &[u8]) -> String {
    ObjectName::parse(path).map(|it| it.reference()).unwrap_or_default()
}

fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).chain(['.']).collect()
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

impl RestoreStatus {
    pub(super) fn running(now: LogTime) -> Self {
        let mut status = Self::default();
        status.set_phase("Running", "Running", "The request is running.".to_owned(), now);
        status
    }

    pub(super) fn waiting(wait: Wait, now: LogTime) -> Self {
        let (reason, message) = match wait {
            Wait::Queued => {
                ("Queued", "The request waits until earlier requests have finished.".to_owned())
            }
            Wait::RateLimited => (
                "RateLimited",
                format!(
                    "This namespace has run {BURST} requests in quick succession, including dry runs. Its requests now \
                     start {} seconds apart, oldest first. Delete those that you no longer need.",
                    INTERVAL_MILLIS / 1000
                ),
            ),
            Wait::Retrying(code) => (
                "Retrying",
                format!(
                    "The agent cannot start requests ({code}), for example because the coordinators are down. It keeps \
                     trying. A cluster admin can find the cause in its log."
                ),
            ),
        };
        let mut status = Self::default();
        status.set_phase("Pending", reason, message, now);
        status
    }

    pub(super) fn set_backup(&mut self, info: &BackupInfo) {
        (self.backup, self.backup_time) =
            (Some(info.id().to_string()), Some(timestamp(info.committed_ms)));
    }

    /// Describes the plan, with the predicted or the actual `report`. Problems come first.
    pub(super) fn set_plan(&mut self, plan: &dyn TargetRestore, report: Option<&TargetReport>) {
        let mut counts = RestoreCounts::default();
        count_outcomes(&mut counts, plan, report);
        let RestoreCounts { created, overwritten, unchanged, skipped, failed } = counts;
        let hidden = self.unreadable_unchanged.len() as u64;
        let (unchanged, skipped) = (unchanged + hidden, skipped.saturating_sub(hidden));
        self.counts = Some(ObjectCounts { created, overwritten, unchanged, skipped, failed });
        let reported = report.iter().flat_map(|it| &it.items).filter(|it| it.outcome.is_bad());
        let mut failures: HashMap<&[u8], &str> =
            reported.map(|it| (it.path.as_bytes(), it.note.as_str())).collect();
        let object = |path: &[u8], action: &str, message: &str| ObjectStatus {
            name: reference(path),
            action: action.to_owned(),
            message: shortened(message),
        };
        let mut objects = Vec::new();
        self.failed.clear();
        let replaces = |action| matches!(action, RestoreAction::Overwrite | RestoreAction::Adjust);
        self.only_creates =
            plan.extras().is_empty() && !plan.planned().any(|it| replaces(it.action));
        for item in plan.planned().filter(|it| !self.unreadable_unchanged.contains(it.path)) {
            let (action, message) = match (item.action, failures.remove(item.path)) {
                (RestoreAction::Conflict, _) => ("Conflict", item.reason),
                (_, Some(note)) => ("Failed", note),
                (RestoreAction::Refused, _) => ("Failed", item.reason),
                (RestoreAction::Create, _) => ("Create", item.reason),
                (RestoreAction::Overwrite | RestoreAction::Adjust, _) => ("Overwrite", item.reason),
                (RestoreAction::Skip, _) => ("Skip", item.reason),
                (RestoreAction::Unchanged, _) => continue,
            };
            self.failed.extend((action == "Failed").then(|| item.path.to_vec()));
            objects.push(object(item.path, action, message));
        }
        for extra in plan.extras() {
            let failure = failures.remove(extra.path.as_bytes()).map(|note| ("Failed", note));
            let (action, message) = failure.unwrap_or(("Delete", &extra.reason));
            objects.push(object(extra.path.as_bytes(), action, message));
        }
        let order = ["Failed", "Conflict", "Delete", "Overwrite", "Create", "Skip"];
        objects.sort_by_key(|it| order.iter().position(|action| *action == it.action));
        let omitted = objects.len().saturating_sub(OBJECTS_MAX);
        objects.truncate(OBJECTS_MAX);
        let omitted = (omitted > 0).then(|| format!("status.objects omits {omitted} more objects"));
        let notes = report.iter().flat_map(|it| it.missing_data.iter().chain(&it.notes)).cloned();
        let warnings = omitted.into_iter().chain(notes).chain(plan.unvalidated_reason());
        let warnings = warnings.chain(plan.warnings()).take(WARNINGS_MAX);
        (self.objects, self.warnings) = (objects, warnings.map(|it| shortened(&it)).collect());
    }

    /// Returns the counts as a sentence, if there is a plan.
    pub(super) fn summary(&self) -> Option<String> {
        let ObjectCounts { created, overwritten, unchanged, skipped, failed } = self.counts?;
        let backup = self.backup.as_ref()?;
        Some(
            match self.previous_backup.is_some()
                && self.phase != "Running"
                && self.reason != "Interrupted"
            {
                true => format!(
                    "Restored from {backup}: {created} created, {overwritten} overwritten, {unchanged} \
                 unchanged, {skipped} skipped, {failed} failed."
                ),
                false => format!(
                    "Plan for {backup}: {created} to create, {overwritten} to overwrite, {unchanged} \
                 unchanged, {skipped} to skip, {failed} with problems."
                ),
            },
        )
    }

    /// Describes the first object with this action.
    pub(super) fn example(&self, action: &str) -> String {
        let Some(it) = self.objects.iter().find(|it| it.action == action) else {
            return String::new();
        };
        format!(" For example, {}: {}.", it.name, it.message)
    }

    /// Returns the advice as sentences.
    fn next_steps(&self, spec: &serde_json::Value) -> Vec<String> {
        let backup = self.backup.as_deref().unwrap_or_default();
        let steps = self.advice.render(&Team { backup });
        let forbidden = self.advice.items(FailureReason::Forbidden);
        let account = (!forbidden.is_empty()).then(|| {
            let step = admin_step(backup, &forbidden, spec);
            format!(
                "A restore has the permissions of this namespace's ServiceAccount {ACCOUNT}. {step} \
                 If the admin does that, skip the following steps for those objects."
            )
        });
        let steps = steps.lines().filter(|step| !self.precautions.iter().any(|it| it == step));
        account.into_iter().chain(steps.map(sentence)).collect()
    }

    /// Returns the message of the Event for a finished request. It names no object. Nothing else
    /// remains of a deleted request, so it repeats the steps after an interruption.
    pub(super) fn event(&self) -> String {
        let writes = self.writes.snapshot();
        let paused = writes.items().filter(|(_, item)| self.pausing.contains(&item.path)).count();
        match (self.phase.as_str(), self.reason.as_str()) {
            (_, "Interrupted") if paused > 0 => {
                format!("{} may still be paused. {}", count(paused as u64, "object"), self.message)
            }
            (_, "Interrupted") => self.message.clone(),
            ("Failed", _) => "The request failed. See status.message.".to_owned(),
            _ => self.summary().unwrap_or_default(),
        }
    }

    /// Sets the final phase.
    pub(super) fn finish(
        &mut self,
        result: &Result<(), Refusal>,
        spec: &serde_json::Value,
        now: LogTime,
    ) {
        let (phase, reason) = match result {
            Ok(()) if self.previous_backup.is_some() => ("Succeeded", "Restored"),
            Ok(()) => ("Planned", "DryRun"),
            Err(refusal) => ("Failed", refusal.reason),
        };
        (self.phase, self.reason) = (phase.to_owned(), reason.to_owned());
        let mut sentences: Vec<String> = self.precautions.iter().map(|it| sentence(it)).collect();
        sentences.push(match result {
            Ok(()) => self.summary().unwrap_or_default(),
            Err(refusal) => refusal.message.clone(),
        });
        // The Event of an interrupted request repeats its message, which must therefore name no object.
        let may_name = reason != "Interrupted";
        sentences.extend(self.choice_notes.iter().filter(|_| may_name).map(|it| sentence(it)));
        sentences.extend(self.next_steps(spec));
        if may_name && (result.is_ok() || self.previous_backup.is_some()) {
            sentences.extend(self.effects.describe(&|path| !self.failed.contains(path.as_bytes())));
        }
        // The status of an interrupted request may be gone.
        if !self.warnings.is_empty() && reason != "Interrupted" {
            sentences.push(match self.pending_claims {
                0 => "See status.warnings.".to_owned(),
                number => format!(
                    "Pods cannot start until a cluster admin reattaches {}, with the command in status.warnings.",
                    count(number, "volume")
                ),
            });
        }
        let is_untouched = result.is_ok() && self.objects.iter().all(|it| it.action == "Skip")
            || reason == "Partial" && !self.writes.has_changes();
        let is_new_claim = |it: &ObjectStatus| {
            let kind = it.name.split('/').next().unwrap_or_default();
            let is_custom = kind
                .split_once('.')
                .is_some_and(|(_, group)| KindName::new(group, "").is_extension());
            it.action == "Create"
                && (is_custom
                    || ["persistentvolumeclaim", "statefulset.apps", "statefulset"].contains(&kind))
        };
        let holds_volumes = self.objects.iter().any(is_new_claim);
        if self.previous_backup.is_some() && !is_untouched && holds_volumes {
            sentences.push("Deleting a PVC, a StatefulSet or a custom resource can erase volumes, so keep those if you reverse this.".to_owned());
        }
        let has_release = self
            .objects
            .iter()
            .any(|it| it.action == "Overwrite" && it.name.contains(HELM_RECORD_PREFIX));

        sentences.push(match self.previous_backup.as_ref().filter(|_| !is_untouched) {
            None => "Nothing was changed.".to_owned(),
            Some(_) if self.only_creates && holds_volumes => "To reverse it, delete the other created objects.".to_owned(),
            Some(_) if self.only_creates => "To reverse it, delete the created objects.".to_owned(),
            // Repeating a wider request would also revert later changes of other objects.
            Some(backup) if has_release => format!(
                "To reverse it, restore the overwritten objects from {backup} with `onConflict: overwrite`. Select each \
                 Helm release with `helmRelease`, in a request of its own. Then delete the created objects, except Helm's release records."
            ),
            Some(backup) => format!( "To reverse it, restore the overwritten objects from {backup} with `onConflict: overwrite`, and \
                 delete the created ones."
            ),
        });
        self.set_phase(phase, reason, sentences.join(" "), now);
    }

    fn set_phase(&mut self, phase: &str, reason: &str, message: String, now: LogTime) {
        let (finished, succeeded) = match phase {
            "Pending" | "Running" => ("False", "Unknown"),
            "Failed" => ("True", "False"),
            _ => ("True", "True"),
        };
        // Cutting a message could change a command in it.
        let repeated =
            if message.len() > 4 * TEXT_CHARS_MAX { "See status.message." } else { &message };
        let condition = |(kind, status): (&str, &str)| {
            serde_json::json!({"type": kind, "status": status, "reason": reason, "message": repeated,
                "lastTransitionTime": timestamp(now)})
        };
        // Flux and other users of the kstatus library read the last two.
        let stalled = if phase == "Failed" { "True" } else { "False" };
        self.conditions = [
            ("Finished", finished),
            ("Succeeded", succeeded),
            ("Ready", succeeded),
            ("Stalled", stalled),
        ]
        .map(condition)
        .into();
        (self.phase, self.reason, self.message) = (phase.to_owned(), reason.to_owned(), message);
    }
}

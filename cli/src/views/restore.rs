//! Text output for the plan and the result of each restore target.

use backup::restore::{
    ConflictPolicy, ItemDifference, ItemOutcome, ItemReport, PlanTotals, PlanValidation,
    PlannedItemView, RestoreAction, RestorePlan, RestoreTargetOutput, RestoreWrites, SafetyCopy,
    TargetReport, TargetRestore, collapse_skipped,
};
use backup::text::escape::{self, plain};
use client::restore::agent_reinstall::AgentInstallView;
use client::restore::{RestoreOutputOptions, RestoreReport, cli_remarks, cli_warnings};
use proto_types::ByteCount;

use super::diff::diff_text;
use crate::output::count;

/// Maximum number of plan lines printed, apart from those that delete. `--dry-run` prints all lines.
const LINES_MAX: usize = 20;
/// Maximum number of changes printed in one plan line. `--diff` prints all changes.
const CHANGES_MAX: usize = 20;
/// Maximum number of writes listed in text after a failure. JSON has all of them.
const WRITES_MAX: usize = 200;

/// One item of a plan.
struct PlanLine {
    label: &'static str,
    path: String,
    reason: String,
    wave: usize,
    /// Whether the line shows a deletion or a loss of data, which is never left out.
    is_destructive: bool,
}

impl PlanLine {
    /// Describes an item. A predicted failure replaces its action and its reason.
    fn new(label: &'static str, path: &str, reason: String, validation: &PlanValidation) -> Self {
        let (label, reason) = match validation.failures.get(path) {
            Some(failure) => ("FAILED", format!("cannot {label}: {}", plain(failure))),
            None if validation.recreated.contains(path) => {
                ("recreate", format!("deleted and created again; {reason}"))
            }
            None => (label, reason),
        };
        Self {
            label,
            path: if path.is_empty() { ".".to_owned() } else { plain(path) },
            reason,
            wave: 0,
            is_destructive: matches!(label, "delete" | "recreate"),
        }
    }
}

/// Renders the plan as text: problems first, then deletions, then the other items in restore order.
pub(crate) fn plan_lines(
    part: &dyn TargetRestore,
    validation: &PlanValidation,
    all: bool,
) -> String {
    // By default, created items and adjustments such as directory timestamps appear only in the
    // totals. An adjustment to the target root is always shown, because the root existed before the
    // restore.
    let is_shown = |planned: &PlannedItemView<'_>| match planned.action {
        _ if validation.failures.contains_key(&*String::from_utf8_lossy(planned.path)) => true,
        RestoreAction::Unchanged => false,
        RestoreAction::Create => all,
        RestoreAction::Adjust => all || planned.path.is_empty(),
        RestoreAction::Overwrite
        | RestoreAction::Skip
        | RestoreAction::Conflict
        | RestoreAction::Refused => true,
    };
    let line = |planned: PlannedItemView<'_>| {
        let (label, path) = (action_label(planned.action), String::from_utf8_lossy(planned.path));
        let line = PlanLine::new(label, &path, reason_text(&planned), validation);
        let is_destructive = line.is_destructive || planned.is_data_loss_conflict();
        PlanLine { wave: planned.wave, is_destructive, ..line }
    };
    let mut lines: Vec<PlanLine> = part.planned().filter(is_shown).map(line).collect();
    let (mut deletions, mut kept) = (0, Vec::new());
    for extra in part.extras() {
        let label = if extra.is_deleted { "delete" } else { "extra" };
        let line = PlanLine::new(label, &extra.path, plain(&extra.reason), validation);
        deletions += u64::from(extra.is_deleted);
        if extra.is_deleted { lines.push(line) } else { kept.push(line) }
    }
    let first = ["CONFLICT", "FAILED", "REFUSED", "delete", "recreate"];
    let rank = |label: &str| first.iter().position(|it| *it == label).unwrap_or(first.len());
    lines.sort_by_key(|line| (rank(line.label), line.wave));
    let mut text = format!("plan for {} ({})\n", plain(&destination(part)), part.target());
    text += &list_lines(lines, all);
    text += &totals_line(&PlanTotals::of(part.planned()), deletions);
    if !kept.is_empty() {
        text += &format!(
            "  the restore itself keeps {} that the backup lacks:\n",
            count(kept.len() as u64, "item")
        );
        text += &list_lines(kept, all);
    }
    text.extend(part.applied_rules().iter().map(|rule| format!("  rule: {}\n", plain(rule))));
    text.extend(
        cli_warnings(part).iter().map(|warning| format!("  warning: {}\n", plain(warning))),
    );
    text
}

/// Renders the lines of a plan. Without `all`, it shortens the list.
fn list_lines(lines: Vec<PlanLine>, all: bool) -> String {
    let limit = if all { usize::MAX } else { LINES_MAX };
    let lines =
        collapse_skipped(lines, |line| (!all && line.label == "skip").then(|| line.reason.clone()));
    let (mut text, mut shown, mut hidden) = (String::new(), 0, 0);
    for (PlanLine { label, path, reason, is_destructive, .. }, others) in &lines {
        shown += usize::from(!is_destructive);
        match *is_destructive || shown <= limit {
            true => text += &format!("  {label:<9} {path}{} ({reason})\n", and_more(*others)),
            false => hidden += 1 + others,
        }
    }
    match hidden {
        0 => text,
        more => format!("{text}  ... and {more} more; use --dry-run to list all\n"),
    }
}

fn and_more(others: usize) -> String {
    if others == 0 { String::new() } else { format!(" and {others} more") }
}

/// Renders the items that a failed or interrupted restore changed.
pub(crate) fn write_lines(writes: &RestoreWrites) -> String {
    let mut text = String::new();
    let listed = writes.items().take(WRITES_MAX);
    let targets: std::collections::BTreeSet<&str> = writes.items().map(|(_, it)| &*it.to).collect();
    for (state, item) in listed {
        let to = if targets.len() > 1 { format!(" in {}", plain(&item.to)) } else { String::new() };
        text += &format!("  {state:<11} {}{to}\n", plain(&item.path));
    }
    match writes.items().count().saturating_sub(WRITES_MAX) {
        0 => text,
        more => format!("{text}  ... and {more} more; use --dry-run to list the remaining items\n"),
    }
}

/// Names the target. For Kubernetes, it includes the context, which the user may not have typed.
fn destination(part: &dyn TargetRestore) -> String {
    match part.context() {
        Some(context) => format!("context {context}, cluster {}", part.destination()),
        None => part.destination(),
    }
}

fn totals_line(totals: &PlanTotals, deletions: u64) -> String {
    let deletions = if deletions == 0 { String::new() } else { format!("{deletions} to delete, ") };
    format!(
        "  {} to create, {} to overwrite, {deletions}{} to adjust, {} already equal, {} skipped, \
         {} in conflict, {} refused; {} to write\n",
        totals.create,
        totals.overwrite,
        totals.adjust,
        totals.unchanged,
        totals.skip,
        totals.conflict,
        totals.refused,
        ByteCount::new(totals.bytes)
    )
}

/// Formats the reason for an action and, for a partial update, the changes.
fn reason_text(planned: &PlannedItemView<'_>) -> String {
    let (shown, hidden) = planned.changes.split_at(planned.changes.len().min(CHANGES_MAX));
    let (reason, mut changes) = (plain(planned.reason), plain(&shown.join(", ")));
    if !hidden.is_empty() {
        changes += &format!(", and {} more; use --diff to list all", hidden.len());
    }
    match planned.action {
        _ if changes.is_empty() => reason,
        RestoreAction::Adjust => changes,
        _ => format!("{reason}: {changes}"),
    }
}

const fn action_label(action: RestoreAction) -> &'static str {
    match action {
        RestoreAction::Create => "create",
        RestoreAction::Overwrite => "overwrite",
        RestoreAction::Adjust => "adjust",
        RestoreAction::Unchanged => "equal",
        RestoreAction::Skip => "skip",
        RestoreAction::Conflict => "CONFLICT",
        RestoreAction::Refused => "REFUSED",
    }
}

const fn outcome_label(outcome: ItemOutcome) -> &'static str {
    match outcome {
        ItemOutcome::Created => "created",
        ItemOutcome::Overwritten => "overwritten",
        ItemOutcome::Recreated => "recreated",
        ItemOutcome::Unchanged => "equal",
        ItemOutcome::Skipped => "skipped",
        ItemOutcome::Failed => "FAILED",
        ItemOutcome::NotEqual => "NOT EQUAL",
        ItemOutcome::NotCompared => "UNCHECKED",
    }
}

/// Renders the output that follows the plans: differences, item outcomes and summaries.
pub(crate) fn end_lines(
    restored: &RestoreReport,
    plan: &RestorePlan<'_>,
    outputs: &[RestoreTargetOutput],
    asked: RestoreOutputOptions,
    session: &client::Session,
) -> String {
    let mut text = String::new();
    for (part, output) in plan.parts().zip(outputs) {
        // The plan already counts the skipped items that have nothing to show.
        let differences = collapse_skipped(
            output.differences.iter().flatten().collect(),
            |it: &&ItemDifference| {
                (it.action == RestoreAction::Skip && it.rendered.lines.is_empty())
                    .then(|| it.changes.join("\n") + &it.reason)
            },
        );
        text.extend(differences.into_iter().map(|(difference, _)| difference_lines(difference)));
        let skipped = match asked.on_conflict {
            ConflictPolicy::Skip => part.planned().filter(is_left_different).count() as u64,
            ConflictPolicy::Overwrite | ConflictPolicy::Recreate | ConflictPolicy::Fail => 0,
        };
        let terminating = part.skipped_terminating().len() as u64;
        if let Some(report) = output.report.as_ref().filter(|_| !asked.is_dry_run) {
            text.push_str(&item_lines(report));
            let ages = restored.sources.iter().filter(|it| it.target == part.target());
            let ages: String = ages.map(|it| format!("; {}", it.summary(session))).collect();
            let backup = &restored.point;
            text.push_str(&report_lines(
                (backup, &ages),
                &destination(part),
                report,
                skipped,
                terminating,
            ));
            let kept = part.extras().iter().filter(|extra| !extra.is_deleted).count() as u64;
            if kept > 0 {
                let kept = count(kept, "item");
                text.push_str(&format!(
                    "the restore itself kept {kept} that the backup lacks; see the plan\n"
                ));
            }
        }
        text.push_str(&skipped_line(skipped));
    }
    if asked.is_dry_run {
        text.push_str(&preview_lines(plan));
        if let Some(problem) = &restored.problem {
            text += &format!("the restore would stop: {}\n", plain(problem));
            text.extend(
                restored.choices.iter().map(|it| crate::error::help_lines(&it.instruction())),
            );
        }
    }
    text
}

/// Renders the conclusion of a preview.
fn preview_lines(plan: &RestorePlan<'_>) -> String {
    let mut text = "preview only: nothing was changed\n".to_owned();
    for (part, validation) in plan.validated_parts() {
        if let Some(reason) = &validation.unvalidated_reason {
            text += &format!("not validated ({}): {}\n", part.target(), plain(reason));
        }
    }
    if plan.predicted_failures() > 0 {
        let items = count(plan.predicted_failures(), "item");
        text +=
            &format!("the restore would fail for {items}, marked FAILED or REFUSED in the plan\n");
    }
    // A PVC that lacks its volume has its own advice, which covers the other conflicts too.
    if plan.conflicts() > 0 && plan.parts().any(|part| part.planned().any(|it| it.is_detached())) {
        return text
            + &format!(
                "the restore would fail because of {}\n",
                count(plan.conflicts(), "conflict")
            );
    }
    text + &conflict_lines("restore", plan.conflicts(), plan.data_loss_conflicts().len() as u64)
}

/// Tells how to resolve the conflicts in a preview, of which `losses` would lose data.
pub(super) fn conflict_lines(action: &str, conflicts: u64, losses: u64) -> String {
    let groups = [
        (conflicts - losses, "; use --on-conflict to skip or overwrite"),
        (
            losses,
            " that would lose data; pass --allow-data-loss to accept that, or --on-conflict skip",
        ),
    ];
    let line = |(number, advice): (u64, &str)| {
        format!("the {action} would fail because of {}{advice}\n", count(number, "conflict"))
    };
    groups.into_iter().filter(|(number, _)| *number > 0).map(line).collect()
}

/// Renders the data that the restored items lack. It ends the result, where it is seen.
pub(crate) fn missing_data_lines(
    plan: &RestorePlan<'_>,
    outputs: &[RestoreTargetOutput],
    asked: RestoreOutputOptions,
) -> String {
    let reports = plan.validated_parts().zip(outputs);
    let reports =
        reports.filter_map(|((_, it), output)| output.report.as_ref().or(it.report.as_ref()));
    let prefix = if asked.is_dry_run { "expected result: " } else { "" };
    reports.flat_map(|it| &it.missing_data).map(|text| format!("{prefix}{text}\n")).collect()
}

/// Renders the steps that protect a restored cluster again. The last line is the command to run.
pub(crate) fn agent_lines(agent: &AgentInstallView) -> String {
    let mut text =
        "\nThe agent is not installed, so this cluster is not being backed up.\n".to_owned();
    if let Some(approve) = &agent.approve_command {
        text += &format!(
            "The command below starts it with new keys, which a signer then approves with \
             `{approve}`.\n\
             To keep the old keys instead, add `{}` to its `cluster enroll`.\n",
            agent.old_keys_flags
        );
    }
    text += "Afterward, run `strongroom fleet recover --finish`, which takes any remaining steps and checks a new backup.\n";
    let step = match agent.needs_manifests {
        true => "apply the agent's manifests as before, and give it a token",
        false => "install the agent from a clone of the repository",
    };
    format!(
        "{text}If this cluster replaces the original, log in as an admin and {step}:\n\n  {}\n",
        agent.install_command
    )
}

/// Explains how to start an agent whose Secrets have its keys and a token.
pub(crate) fn agent_next_step(needs_manifests: bool, install_command: &str) -> String {
    let start = "The token is in the agent's identity Secret.";
    match needs_manifests {
        true => format!(
            "{start} Apply the agent's manifests unchanged, or let your GitOps tool apply them."
        ),
        false => format!(
            "{start} Let your GitOps tool install the agent, or run:\n\n  {install_command}"
        ),
    }
}

/// Returns whether the item is skipped although the target has different content.
fn is_left_different(planned: &PlannedItemView<'_>) -> bool {
    planned.action == RestoreAction::Skip && planned.left_out.is_none()
}

fn difference_lines(difference: &ItemDifference) -> String {
    let (action, path) = (action_label(difference.action), plain(&difference.path));
    let changes: String =
        difference.changes.iter().map(|it| format!("  {}\n", plain(it))).collect();
    let rendered = difference.rendered.clone().finished(crate::output::is_wide());
    format!("{action} {path}\n{changes}{}", diff_text(&rendered, 2, "-o wide"))
}

/// Renders item outcomes. The summary counts the equal items.
fn item_lines(report: &TargetReport) -> String {
    let is_shown = |item: &&ItemReport| {
        item.outcome != ItemOutcome::Unchanged || !item.note.is_empty() || crate::output::is_wide()
    };
    let items =
        collapse_skipped(report.items.iter().filter(is_shown).collect(), |item: &&ItemReport| {
            (item.outcome == ItemOutcome::Skipped).then(|| item.note.clone())
        });
    let line = |(item, others): (&ItemReport, usize)| {
        let (label, path) = (outcome_label(item.outcome), plain(&item.path) + &and_more(others));
        match item.note.as_str() {
            "" => format!("  {label:<11} {path}\n"),
            note => format!("  {label:<11} {path} ({})\n", plain(note)),
        }
    };
    let deleted = report.deleted().map(|path| format!("  {:<11} {}\n", "deleted", plain(path)));
    items.into_iter().map(line).chain(deleted).collect()
}

/// Renders the summary for one target.
fn report_lines(
    (backup, ages): (&str, &str),
    to: &str,
    report: &TargetReport,
    skipped: u64,
    terminating: u64,
) -> String {
    let saved = match &report.kept {
        Some(SafetyCopy::Backup(backup)) => {
            format!("the overwritten data is saved in backup {}\n", plain(backup))
        }
        Some(SafetyCopy::File(file)) => format!(
            "the overwritten data is saved, encrypted, in {}; restore it with `strongroom restore --from FILE --to DIR`\n",
            escape::path(file)
        ),
        None => String::new(),
    };
    let bad = report.items.iter().filter(|item| item.outcome.is_bad()).count();
    let deleted = match report.deleted().count() as u64 {
        0 => String::new(),
        deleted => format!("{} deleted, ", count(deleted, "item")),
    };
    let is_untouched =
        |it: &ItemReport| matches!(it.outcome, ItemOutcome::Failed | ItemOutcome::Skipped);
    let is_failure = bad > 0 && report.compared == 0 && report.items.iter().all(is_untouched);
    let verb = if is_failure { "could not restore" } else { "restored" };
    let mut text = format!(
        "{verb} {} to {}: {} written, {deleted}{} compared{}{ages}\n",
        plain(backup),
        plain(to),
        ByteCount::new(report.bytes_written),
        count(report.compared, "item"),
        match bad {
            0 if terminating > 0 =>
                format!(", {} skipped", count(terminating, "terminating object")),
            // Skipped items are not compared.
            0 if skipped > 0 => " and equal".to_owned(),
            0 => ", all equal".to_owned(),
            bad => format!(", {bad} with problems"),
        }
    );
    // A count would be no shorter than one remark.
    let remarks = cli_remarks(report);
    let is_wide = crate::output::is_wide() || remarks.len() == 1;
    let notes = report.notes.iter().chain(remarks.iter().filter(|_| is_wide));
    text.extend(notes.map(|note| format!("{note}\n")));
    if !is_wide && !remarks.is_empty() {
        let notes = count(remarks.len() as u64, "other note");
        text += &format!("{notes}, which -o wide shows\n");
    }
    text + &saved
}

/// Formats the number of differing items that `--on-conflict skip` left unchanged.
fn skipped_line(skipped: u64) -> String {
    let (are, was) = if skipped == 1 { ("is", "was") } else { ("are", "were") };
    match skipped {
        0 => String::new(),
        _ => format!(
            "{} {are} different from the backup and {was} skipped (--on-conflict skip)\n",
            count(skipped, "item")
        ),
    }
}

#[cfg(test)]
#[path = "restore_tests.rs"]
mod tests;

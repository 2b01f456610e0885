//! Text output for the plan and the result of each restore target.

use client::agent_reinstall::AgentInstallView;
use client::restore::RestoreOutputOptions;
use point::escape::{self, plain};
use point::restore::{
    ConflictPolicy, ItemDifference, ItemOutcome, ItemReport, PlanTotals, PlannedItemView,
    RestoreAction, RestorePlan, RestoreTargetOutput, SafetyCopy, TargetReport, TargetRestore,
};
use proto_types::ByteCount;

use crate::commands::item_args::diff_text;
use crate::output::count;

/// Maximum number of plan lines printed. `--dry-run` prints all lines.
const LINES_MAX: usize = 20;

/// Renders the plan as text: conflicts first, then the other items in restore order.
pub(crate) fn plan_lines(part: &dyn TargetRestore, all: bool) -> String {
    let limit = if all { usize::MAX } else { LINES_MAX };
    // By default, created items and adjustments such as directory timestamps appear only in the
    // totals. An adjustment to the target root is always shown, because the root existed before the
    // restore.
    let is_shown = |planned: &PlannedItemView<'_>| match planned.action {
        RestoreAction::Unchanged => false,
        RestoreAction::Create => all,
        RestoreAction::Adjust => all || planned.path.is_empty(),
        RestoreAction::Overwrite
        | RestoreAction::Skip
        | RestoreAction::Conflict
        | RestoreAction::Refused => true,
    };
    let mut lines: Vec<PlannedItemView<'_>> = part.planned().filter(is_shown).collect();
    lines.sort_by_key(|planned| (planned.action != RestoreAction::Conflict, planned.wave));
    let mut text = format!("plan for {} ({})\n", plain(&destination(part)), part.target());
    for planned in lines.iter().take(limit) {
        let path = match planned.path {
            b"" => ".".to_owned(),
            path => plain(&String::from_utf8_lossy(path)),
        };
        let (action, why) = (action_word(planned.action), reason_text(planned));
        text.push_str(&format!("  {action:<9} {path} ({why})\n"));
    }
    if lines.len() > limit {
        text.push_str(&format!(
            "  ... and {} more; use --dry-run to list all\n",
            lines.len() - limit
        ));
    }
    text += &totals_line(&PlanTotals::of(part.planned()));
    text.extend(part.applied_rules().iter().map(|rule| format!("  rule: {}\n", plain(rule))));
    text.extend(part.warnings().iter().map(|warning| format!("  warning: {}\n", plain(warning))));
    text
}

/// Names the target. For Kubernetes, it includes the context, which the user may not have typed.
fn destination(part: &dyn TargetRestore) -> String {
    match part.context() {
        Some(context) => format!("context {context}, cluster {}", part.destination()),
        None => part.destination(),
    }
}

fn totals_line(totals: &PlanTotals) -> String {
    format!(
        "  {} to create, {} to overwrite, {} to adjust, {} already equal, {} skipped, {} in \
         conflict, {} refused; {} to write\n",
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
    let (reason, changes) = (plain(planned.reason), plain(&planned.changes.join(", ")));
    match planned.action {
        _ if changes.is_empty() => reason,
        RestoreAction::Adjust => changes,
        _ => format!("{reason}: {changes}"),
    }
}

const fn action_word(action: RestoreAction) -> &'static str {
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

const fn outcome_word(outcome: ItemOutcome) -> &'static str {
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
    point: &str,
    plan: &RestorePlan<'_>,
    outputs: &[RestoreTargetOutput],
    asked: RestoreOutputOptions,
) -> String {
    let mut text = String::new();
    for (part, output) in plan.parts().zip(outputs) {
        text.extend(output.differences.iter().flatten().map(difference_lines));
        let skipped = match asked.on_conflict {
            ConflictPolicy::Skip => part.planned().filter(is_left_different).count() as u64,
            ConflictPolicy::Overwrite | ConflictPolicy::Recreate | ConflictPolicy::Fail => 0,
        };
        let terminating = part.skipped_terminating().len() as u64;
        if let Some(report) = &output.report {
            text.push_str(&item_lines(part, report, asked));
            if !asked.is_dry_run {
                text.push_str(&report_lines(
                    point,
                    &destination(part),
                    report,
                    skipped,
                    terminating,
                ));
            }
        }
        text.push_str(&skipped_line(skipped));
    }
    if asked.is_dry_run {
        text.push_str("preview only: nothing was changed\n");
        let conflicts = |part: &dyn TargetRestore| PlanTotals::of(part.planned()).conflict;
        let conflicts = plan.parts().map(conflicts).sum::<u64>();
        if conflicts > 0 {
            let conflicts = count(conflicts, "conflict");
            text.push_str(&format!(
                "the restore would fail because of {conflicts}; use --on-conflict to skip or overwrite\n"
            ));
        }
    }
    text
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
    let step = match agent.needs_manifests {
        true => "apply the agent's manifests as before, and give it a token",
        false => "install the agent from a clone of the repository",
    };
    format!(
        "{text}If this cluster replaces the original, log in as an admin and {step}:\n\n  {}\n",
        agent.install_command
    )
}

/// Returns whether the item is skipped although the target has different content.
fn is_left_different(planned: &PlannedItemView<'_>) -> bool {
    planned.action == RestoreAction::Skip && planned.left_out.is_none()
}

fn difference_lines(difference: &ItemDifference) -> String {
    let (action, path) = (action_word(difference.action), plain(&difference.path));
    let changes: String =
        difference.changes.iter().map(|it| format!("  {}\n", plain(it))).collect();
    let rendered = difference.rendered.clone().finished(crate::output::is_wide());
    format!("{action} {path}\n{changes}{}", diff_text(&rendered, 2, "-o wide"))
}

/// Renders item outcomes. A preview shows only problems that the plan has not already reported.
fn item_lines(
    part: &dyn TargetRestore,
    report: &TargetReport,
    asked: RestoreOutputOptions,
) -> String {
    let conflicts = part.planned().filter(|planned| planned.action == RestoreAction::Conflict);
    let conflicts: std::collections::BTreeSet<&[u8]> =
        conflicts.filter(|_| asked.is_dry_run).map(|planned| planned.path).collect();
    let is_news = |item: &&ItemReport| {
        !asked.is_dry_run || item.outcome.is_bad() && !conflicts.contains(item.path.as_bytes())
    };
    let line = |item: &ItemReport| {
        let (word, path) = (outcome_word(item.outcome), plain(&item.path));
        match item.note.as_str() {
            "" => format!("  {word:<11} {path}\n"),
            note => format!("  {word:<11} {path} ({})\n", plain(note)),
        }
    };
    report.items.iter().filter(is_news).map(line).collect()
}

/// Renders the summary for one target.
fn report_lines(
    point: &str,
    to: &str,
    report: &TargetReport,
    skipped: u64,
    terminating: u64,
) -> String {
    let mut text = match &report.kept {
        Some(SafetyCopy::Point(point)) => {
            format!("the overwritten data is saved in backup {}\n", plain(point))
        }
        Some(SafetyCopy::File(file)) => format!(
            "the overwritten data is saved, encrypted, in {}; restore it with `strongroom restore --from`\n",
            escape::path(file)
        ),
        None => String::new(),
    };
    let bad = report.items.iter().filter(|item| item.outcome.is_bad()).count();
    text.push_str(&format!(
        "restored {} to {}: {} written, {} compared{}\n",
        plain(point),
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
    ));
    text.extend(report.notes.iter().map(|note| format!("{note}\n")));
    text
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

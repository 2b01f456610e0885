//! Converts the result of a failed or partial restore into an error with a suggested fix.

use backup::OpenedBackup;
use backup::restore::{
    FailureReason, ItemOutcome, ItemReport, RestoreOutcome, RestoreVerdict, TargetReport,
};
use backup::text::escape::plain;
use bundle::Item;
use proto_types::{BackupId, Code, count};

use crate::backup::deletions::titles;
use crate::backup::status_word;
use crate::restore::RestoreContext;
use crate::restore::selection::terminating;
use crate::{Error, Result};

/// Fails unless the restore or the preview succeeded. `advice` names a complete backup.
pub(crate) async fn check(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    outcome: &RestoreOutcome<'_>,
    (carried, advice): (&[Item], Option<String>),
) -> Result<()> {
    let cluster = plain(&opened.info().cluster_name);
    Err(match &outcome.verdict {
        RestoreVerdict::Restored if !carried.is_empty() => {
            let message = format!(
                "the restore finished, but {} may be outdated, because the agent could not read them and kept \
                 earlier versions: {}",
                count(carried.len() as u64, "item"),
                titles(carried)
            );
            Error::new(Code::Partial, message)
                .with_remedy("check those items; `strongroom history NAME` lists their versions")
        }
        RestoreVerdict::Restored | RestoreVerdict::Previewed => return Ok(()),
        RestoreVerdict::SkippedTerminating { is_everything } => {
            let paths = terminating::skipped(&outcome.plan);
            terminating::error(context, opened, (&paths, &outcome.plan), *is_everything).await
        }
        RestoreVerdict::AllSkipped { path, reason, .. } => {
            let (path, reason) = (plain(path), plain(reason));
            let message = format!(
                "nothing was restored: every selected item was skipped, for example {path} ({reason})"
            );
            Error::new(Code::NothingMatches, message)
                .with_flags_in(&reason)
                .with_detail(proto::detail::UNCHANGED, "true")
                .with_remedy("select the items by name with --include")
        }
        RestoreVerdict::EmptyBackup => {
            let backup = BackupId::new(&cluster, opened.info().sequence);
            let message = format!("no files were restored: backup {backup} is empty");
            let remedy = format!(
                "choose an earlier backup from `strongroom backup list --cluster {cluster}`"
            );
            Error::new(Code::NothingMatches, message).with_remedy(remedy)
        }
        RestoreVerdict::ItemsFailed { target, code } => problem(
            outcome,
            outcome.outputs[*target].report.as_ref().unwrap_or(&TargetReport::default()),
            *code,
        ),
        RestoreVerdict::IncompleteSource(status) => {
            let (source, reason) = (plain(&status.source), plain(&status.reason));
            let state = status_word(&status.state);
            let message = format!(
                "the restore finished, but data may be missing because source {source} is {state} in this \
                 backup: {reason}"
            );
            Error::new(Code::Partial, message).with_remedy(advice.unwrap_or_else(|| {
                "run `strongroom backup list` to find an earlier complete backup, and `strongroom backup diff` to \
                 compare the two".to_owned()
            }))
        }
    })
}

fn problem(outcome: &RestoreOutcome<'_>, report: &TargetReport, code: Code) -> Error {
    if let (Code::NotReady, Some(stuck @ [first, ..])) =
        (code, report.readiness.as_ref().map(|it| &it.not_ready[..]))
    {
        let objects = count(stuck.len() as u64, "restored object");
        let message = format!(
            "{objects} did not become ready, for example {} ({})",
            first.path, first.reason
        );
        return Error::new(code, plain(&message)).with_advice(FailureReason::NotReady);
    }

    let text = match (code, report.count(ItemOutcome::Failed)) {
        (Code::Partial, 0) => {
            let unread = report.count(ItemOutcome::NotCompared);
            format!("{} could not be compared with the backup", count(unread as u64, "item"))
        }
        (Code::Partial, failed) => {
            format!("{} could not be restored", count(failed as u64, "item"))
        }
        _ => {
            let unequal = report.count(ItemOutcome::NotEqual);
            format!("{} did not match the backup after the restore", count(unequal as u64, "item"))
        }
    };
    let describe = |item: &ItemReport| format!("{} ({})", plain(&item.path), item.note);
    let is_withheld =
        |item: &&ItemReport| item.failure == Some(FailureReason::ControlWithheld.into());
    let withheld: Vec<String> = report.items.iter().filter(is_withheld).map(describe).collect();
    let warning = match withheld.len() as u64 {
        0 => String::new(),
        number => format!(
            "the cluster does not enforce {} from the backup: {}. In all, ",
            count(number, "admission control"),
            withheld.join(", ")
        ),
    };
    let (example, note) =
        report.first_bad().map(|it| (describe(it), it.note.as_str())).unwrap_or_default();
    let error =
        Error::new(code, format!("{warning}{text}, for example {example}")).with_flags_in(note);
    report
        .advice
        .iter()
        .fold(error.with_advice(outcome.advice()), |error, hint| error.and_remedy(hint))
}

//! Suggests an earlier backup when the selected one is empty or was made after a data loss.

use std::collections::BTreeSet;
use std::time::Duration;

use backup::OpenedBackup;
use backup::history::last_good::is_open_loss;
use backup::restore::is_empty_backup;
use backup::source::source_finding_kinds::OTHER_CLUSTER;
use backup::text::escape::plain;
use futures::future::{Either, select};
use proto::v1;
use proto_types::Code;
use serde::Serialize;

use super::intact_backup::{self, BackupSearch, Recommendation, SearchStart};
use super::loss;
use crate::backup::BackupLocation;
use crate::restore::RestoreContext;
use crate::{Error, Result};

/// Timeout for listing the findings, and for listing the backups.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The number of losses that a restore mentions. The newest ones take precedence.
const LOSSES_MAX: usize = 5;
/// The notice for a command that is not limited to the items of a loss.
const REVERSAL: &str = "an earlier backup also restores any selected items that were changed or removed on purpose since";

/// An earlier backup with data that the chosen one lacks.
#[derive(Debug, Clone, Serialize)]
pub struct HeldBackup {
    pub point: String,
    /// The kind of the finding for the loss. Without one, it is the last backup before an empty one.
    pub finding: Option<String>,
    pub source: Option<String>,
    /// The command that restores it.
    pub command: String,
}

/// A checked backup from before a loss.
pub(crate) struct BackupBeforeLoss {
    backup: Recommendation,
    finding: Option<v1::Finding>,
    command: String,
    advice: Option<String>,
}

impl BackupBeforeLoss {
    pub(crate) fn view(&self) -> HeldBackup {
        HeldBackup {
            point: self.backup.id.clone(),
            finding: self.finding.as_ref().map(|finding| finding.kind.clone()),
            source: self.finding.as_ref().map(|finding| finding.subject.clone()),
            command: self.command.clone(),
        }
    }

    pub(crate) fn warning(&self) -> String {
        let cause = match &self.finding {
            Some(v1::Finding { subject, kind, .. }) => {
                plain(&format!("source {subject} lost data before this backup was made ({kind})"))
            }
            None => "this backup is empty".to_owned(),
        };
        self.advice.iter().fold(cause, |cause, advice| format!("{cause}; {advice}"))
    }
}

/// Awaits `locate`, and meanwhile fetches the findings that [`find`] needs. They are `None` if
/// their lookup fails. Its timeout starts when the backup is located, which may need a failover.
pub(crate) async fn with_losses<T>(
    context: &RestoreContext<'_>,
    locate: impl Future<Output = Result<T>>,
) -> Result<(T, Option<Vec<v1::Finding>>)> {
    let BackupLocation::Fleet { cluster, .. } = context.backup else {
        return Ok((locate.await?, None));
    };
    let losses = Box::pin(open_losses(BackupSearch::of(context), cluster));
    Ok(match select(Box::pin(locate), losses).await {
        Either::Left((found, losses)) => {
            (found?, tokio::time::timeout(TIMEOUT, losses).await.ok().and_then(Result::ok))
        }
        Either::Right((losses, locate)) => (locate.await?, losses.ok()),
    })
}

/// Returns the earlier backups to recommend, oldest first. A failed lookup does not fail the
/// restore.
pub(crate) async fn find(
    opened: &OpenedBackup,
    losses: Option<Vec<v1::Finding>>,
    context: &RestoreContext<'_>,
) -> Vec<BackupBeforeLoss> {
    if context.backup.is_file() || context.versions.is_some() {
        return Vec::new();
    }
    if let Some(losses) = losses
        && let Ok(Ok(held)) = tokio::time::timeout(TIMEOUT, look_up(opened, &losses, context)).await
        && let Ok(checked) = check(held, opened, context).await
    {
        return checked;
    }
    context.session.observer().warn(
        "cannot check whether this backup follows a loss of data; see `strongroom finding list`",
    );
    Vec::new()
}

/// Drops the losses that do not overlap the selection, and replaces each held backup with one that
/// restores it. Older agents hold backups that were taken after a deletion had started.
async fn check(
    held: Vec<(u64, Option<v1::Finding>)>,
    opened: &OpenedBackup,
    context: &RestoreContext<'_>,
) -> Result<Vec<BackupBeforeLoss>> {
    let mut checked = Vec::new();
    let (search, mut seen) = (BackupSearch::of(context), BTreeSet::new());
    for (sequence, finding) in held.into_iter().rev() {
        if checked.len() == LOSSES_MAX || seen.contains(&sequence) {
            continue;
        }
        let overlap = match &finding {
            Some(finding) => {
                loss::overlap(search, finding, sequence, opened).await.map(|it| it.len())
            }
            None => Ok(usize::MAX),
        };
        let overlap = match overlap {
            Ok(0) => continue,
            Err(error) if error.code().is_retryable() => return Err(error),
            // A damaged or pruned backup may have an intact predecessor.
            overlap => overlap.unwrap_or(usize::MAX),
        };
        seen.insert(sequence);
        if let Some(backup) =
            intact_backup::find(search, opened, SearchStart::Held(sequence)).await?
        {
            // The rest of the selection must not go back to that backup.
            let mut narrowed = backup.clone();
            // In a rebuilt cluster, the objects that exist are outdated too.
            let partial = finding.as_ref().filter(|it| it.kind != OTHER_CLUSTER.name);
            if let Some(loss) = partial.and_then(|it| it.loss.as_ref())
                && overlap < backup.items
                && backup.sequence == sequence
            {
                narrowed.flags += &format!(" --loss {}", loss.id);
            }
            let (command, advice) =
                (narrowed.command(context.observer), narrowed.advice(context.observer));
            let advice = match narrowed.flags == backup.flags {
                true => advice.map(|advice| format!("{REVERSAL}; {advice}")),
                false => advice,
            };
            checked.push(BackupBeforeLoss { backup, finding, command, advice });
        }
    }
    checked.sort_by_key(|it| it.backup.sequence);
    checked.dedup_by_key(|it| it.backup.sequence);
    Ok(checked)
}

/// Returns the findings for data that the restored sources have lost.
pub(crate) async fn open_losses(
    search: BackupSearch<'_>,
    cluster: &str,
) -> Result<Vec<v1::Finding>> {
    let mut findings = search.session.repository()?.findings(cluster).await?;
    let source = &search.request.source;
    findings
        .retain(|it| is_open_loss(it) && source.as_ref().is_none_or(|name| *name == it.subject));
    Ok(findings)
}

async fn look_up(
    opened: &OpenedBackup,
    findings: &[v1::Finding],
    context: &RestoreContext<'_>,
) -> Result<Vec<(u64, Option<v1::Finding>)>> {
    let (info, repository) = (opened.info(), context.session.repository()?);
    let (cluster, chosen) = (&info.cluster_name, info.sequence.get());
    // An emptied source and its mass deletion are one loss, but only the latter holds later backups.
    let holds_chosen = |finding: &v1::Finding| {
        findings.iter().any(|it| {
            (&it.subject, it.held_points.first()) == (&finding.subject, finding.held_points.first())
                && it.held_points.contains(&chosen)
        })
    };
    let relevant = findings.iter().filter(|finding| !holds_chosen(finding));
    // A record has one last good backup. A finding of an older agent holds one for each of its losses.
    let held = relevant.flat_map(|it| {
        let is_last_good = |held: &&u64| {
            it.loss
                .as_ref()
                .is_none_or(|loss| loss.last_good_point == **held || !loss.merged.is_empty())
        };
        it.held_points.iter().filter(is_last_good).map(move |held| (*held, it))
    });
    let mut held: Vec<_> = held.filter(|(held, _)| *held < chosen).collect();
    // Of the findings for one backup, the first in the list is tried first.
    held.reverse();
    held.sort_by_key(|(held, _)| *held);
    if held.is_empty() && is_empty_backup(opened, |_| true) {
        let backups = repository.backups(cluster).await?;
        let earlier = backups.iter().find(|it| it.sequence < chosen && it.logical_bytes > 0);
        return Ok(earlier.map(|it| (it.sequence, None)).into_iter().collect());
    }
    Ok(held.into_iter().map(|(held, finding)| (held, Some(finding.clone()))).collect())
}

/// Adds the command that restores a backup from before a loss to an error about finding nothing, unless the
/// error has one.
pub(crate) fn advise(error: Error, context: &RestoreContext<'_>) -> Error {
    if error.code() != Code::NothingMatches || Recommendation::is_in(&error) {
        return error;
    }
    // On a tie, the backup from before the first loss wins.
    let held = context.before_loss.iter().rev();
    match held.max_by_key(|it| (it.backup.is_intact(), it.backup.items)) {
        Some(held) => held.backup.add_to(error, context.observer),
        None => error,
    }
}

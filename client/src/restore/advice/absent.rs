//! Suggests another backup when a restore fails because the coordinators lack a backup, or
//! some of its data files (bundles).

use std::time::Duration;

use backup::store::{BackupInfo, BackupSelector};
use backup::text::escape::plain;
use proto::v1::{self, ProofState};
use proto_types::{BackupId, Code, LogTime, count};

use crate::backup::BackupLocation;
use crate::restore::RestoreContext;
use crate::{Error, Result, Session, datetime};

/// Maximum time spent looking up a suggestion.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Coordinators record a missing bundle shortly after a read finds it missing.
const POLLS: u32 = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Adds the cause and an alternative to the error of a restore that could not read a bundle.
pub(crate) async fn explain(
    error: Error,
    failed: &BackupInfo,
    context: &RestoreContext<'_>,
) -> Error {
    let is_by_time =
        matches!(context.backup, BackupLocation::Fleet { selector: BackupSelector::At(_), .. });
    // Nothing proves that a backup was pruned rather than hidden.
    if error.code() == Code::Rollback && is_by_time {
        return error.and_command(&format!(
            "if retention has pruned that backup, run `{}`",
            context.backup_command(&plain(&failed.id().to_string()))
        ));
    }
    if error.code() != Code::BundleNotFound {
        return error;
    }
    let listing = tokio::time::timeout(TIMEOUT, list_once_absent(failed, context.session)).await;
    let Ok(Ok(Some((missing, backups)))) = listing else { return error };
    let (cluster, sequence) = (plain(&failed.cluster_name), failed.sequence.get());
    let is_unreadable =
        backups.iter().any(|it| it.sequence == sequence && it.unreadable_bundles > 0);
    let (cause, finding) = if is_unreadable {
        // The coordinator's error has the bucket's reason.
        (error.cli_message().to_owned(), "bundles-unreadable")
    } else {
        let verb = if missing == 1 { "is" } else { "are" };
        let cause = format!("{} that it needs {verb} missing or damaged", count(missing, "bundle"));
        (cause, "bundles-absent")
    };
    let message = format!("cannot restore {}: {cause}", BackupId::new(&cluster, sequence));
    // An older backup is the closest match for a point in time; a complete one beats an incomplete one.
    let is_complete = |backup: &v1::Point| {
        backup.proofs.iter().all(|status| status.state() == ProofState::Proved)
    };
    let intact = backups.iter().filter(|backup| backup.absent_bundles == 0);
    let best = intact.max_by_key(|p| (is_complete(p), p.sequence < sequence, p.sequence));
    let remedy = match best {
        Some(backup) => {
            let name = BackupId::new(&cluster, backup.sequence).to_string();
            let committed = LogTime::from_millis(backup.committed_ms);
            format!(
                "the newest {}{} backup with all its bundles is {name}, committed {}: {}",
                if backup.sequence < sequence { "earlier " } else { "" },
                if is_complete(backup) { "complete" } else { "incomplete" },
                datetime::local(committed, context.session.time_zone()),
                context.observer.how_to_select(&name),
            )
        }
        None => format!(
            "no other backup of {cluster} has all its bundles; restore from an export, or run \
             `strongroom explain {finding}`"
        ),
    };
    Error::new(error.code(), message).with_remedy(remedy)
}

/// Adds the command that restores the intact items of a backup whose manifest and keys are intact.
pub(crate) fn offer_intact_items(
    error: Error,
    failed: &BackupInfo,
    context: &RestoreContext<'_>,
) -> Error {
    let is_data_lost = match error.code() {
        Code::BundleNotFound => true,
        // Unlike the coordinators, a bucket serves a damaged object.
        code => code == Code::Damaged && !context.has_coordinators(),
    };
    if !is_data_lost || context.request.accepts_damage {
        return error;
    }
    let command = context.backup_command(&plain(&failed.id().to_string()));
    error.and_command(&format!(
        "to restore the intact items and list the others, run `{command} --partial`"
    ))
}

/// Waits until the coordinators have recorded the loss, then returns the number of missing bundles
/// and the cluster's backups.
async fn list_once_absent(
    failed: &BackupInfo,
    session: &Session,
) -> Result<Option<(u64, Vec<v1::Point>)>> {
    let repository = session.repository()?;
    for _ in 0..POLLS {
        let backups = repository.backups(&failed.cluster_name).await?;
        match backups.iter().find(|backup| backup.sequence == failed.sequence.get()) {
            None => break,
            Some(backup) if backup.absent_bundles > 0 => {
                return Ok(Some((backup.absent_bundles, backups)));
            }
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
    Ok(None)
}

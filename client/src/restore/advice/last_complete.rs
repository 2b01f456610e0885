//! Finds the latest earlier backup that is listed as complete, for when a restored
//! source is not complete.

use std::collections::BTreeSet;
use std::time::Duration;

use backup::OpenedBackup;
use backup::restore::incomplete_sources;
use backup::text::escape::plain;
use proto::v1::{self, ProofState};
use proto_types::{BackupId, LogTime};
use serde::Serialize;

use crate::restore::RestoreContext;
use crate::{Result, Session, datetime};

/// Maximum time spent looking up a suggestion.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// A complete backup to suggest instead.
#[derive(Debug, Clone, Serialize)]
pub struct CompleteBackup {
    pub point: String,
    pub committed: String,
    #[serde(skip)]
    committed_ms: LogTime,
}

/// The result of searching for an earlier complete backup.
pub(crate) enum EarlierCompleteBackup {
    /// The latest earlier complete backup.
    Complete(CompleteBackup),
    /// No earlier backup is complete.
    Nothing,
}

impl EarlierCompleteBackup {
    /// Runs the search. Returns `None` if `sources` are complete in `opened` or the lookup fails.
    pub(crate) async fn find(
        opened: &OpenedBackup,
        sources: &BTreeSet<String>,
        session: &Session,
    ) -> Option<Self> {
        incomplete_sources(opened).iter().find(|status| sources.contains(&status.source))?;
        tokio::time::timeout(LOOKUP_TIMEOUT, search(opened, sources, session)).await.ok()?.ok()
    }

    pub(crate) fn backup(&self) -> Option<CompleteBackup> {
        match self {
            Self::Complete(complete) => Some(complete.clone()),
            Self::Nothing => None,
        }
    }

    /// Returns the suggestion as text.
    pub(crate) fn advice(&self, context: &RestoreContext<'_>) -> String {
        let Self::Complete(CompleteBackup { point: backup, committed_ms, .. }) = self else {
            return "no earlier backup is complete either".to_owned();
        };
        let (backup, committed) =
            (plain(backup), datetime::local(*committed_ms, context.session.time_zone()));
        format!(
            "the newest earlier complete backup is {backup}, committed {committed}: to restore it, {}",
            context.observer.how_to_select(&backup)
        )
    }
}

/// Searches the backups, newest first, for a complete one.
async fn search(
    opened: &OpenedBackup,
    sources: &BTreeSet<String>,
    session: &Session,
) -> Result<EarlierCompleteBackup> {
    let info = opened.info();
    let backups = session.repository()?.backups(&info.cluster_name).await?;
    let is_it = |backup: &&v1::Point| {
        let is_complete = |source: &String| {
            let mut source_statuses = backup.proofs.iter();
            source_statuses
                .any(|status| status.source == *source && status.state() == ProofState::Proved)
        };
        backup.sequence < info.sequence.get()
            && backup.absent_bundles == 0
            && sources.iter().all(is_complete)
    };
    let Some(found) = backups.iter().find(is_it) else { return Ok(EarlierCompleteBackup::Nothing) };
    let committed_ms = LogTime::from_millis(found.committed_ms);
    Ok(EarlierCompleteBackup::Complete(CompleteBackup {
        point: BackupId::new(&info.cluster_name, found.sequence).to_string(),
        committed: datetime::rfc3339(committed_ms),
        committed_ms,
    }))
}

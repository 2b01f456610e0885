//! Selects the backups to export and finds their missing bundles. Bundle checks are passed in as a
//! callback, so the selection can be tested without a disk.

use coordinator_core::{BackupRow, Cluster, State};
use proto::ApiError;
use proto_types::{BundleId, Code, LogTime, Sequence};

/// Specifies which backups of a cluster to select.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OfflineBackupSelector {
    /// The newest backup with intact bundles, optionally committed at or before this time. A
    /// complete backup is preferred.
    Newest(Option<LogTime>),
    /// The backup with this sequence number.
    Sequence(Sequence),
    /// All backups.
    All,
}

/// A required bundle that is missing or damaged in this directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnavailableBundle {
    /// The bundle's ID.
    pub bundle: BundleId,
    /// The bundle's kind: `config`, `key`, `manifest` or `wraps`.
    pub kind: &'static str,
    /// File size as committed.
    pub bytes: u64,
    /// Description of the problem.
    pub what: &'static str,
}

type BackupWithUnavailableBundles<'a> = (&'a BackupRow, Vec<UnavailableBundle>);

/// Returns the backups with intact bundles and those skipped for missing or damaged bundles, each
/// newest first. `problem` checks one bundle, given its committed size.
pub(super) fn choose<'a>(
    state: &'a State,
    cluster: &Cluster,
    which: OfflineBackupSelector,
    problem: impl Fn(&BundleId, u64) -> Result<Option<&'static str>, ApiError>,
) -> Result<(Vec<&'a BackupRow>, Vec<BackupWithUnavailableBundles<'a>>), ApiError> {
    let not_found = |what: String| {
        ApiError::new(
            Code::PointNotFound,
            format!("cluster {} has no {what} in this data directory", cluster.name),
        )
    };
    let all = || state.backups(&cluster.id).rev();
    let (candidates, one_is_enough): (Vec<&BackupRow>, bool) = match which {
        OfflineBackupSelector::All => (all().collect(), false),
        OfflineBackupSelector::Sequence(sequence) => {
            let backup = state.backup(&cluster.id, sequence);
            let backup = backup.ok_or_else(|| not_found(format!("backup {sequence}")))?;
            (vec![backup], true)
        }
        OfflineBackupSelector::Newest(at) => {
            let in_time = || all().filter(|row| at.is_none_or(|at| row.committed <= at));
            let complete = in_time().filter(|row| row.is_complete());
            (complete.chain(in_time().filter(|row| !row.is_complete())).collect(), true)
        }
    };
    if candidates.is_empty() {
        let when = if matches!(which, OfflineBackupSelector::Newest(Some(_))) {
            " at or before that time"
        } else {
            ""
        };
        return Err(not_found(format!("backup{when}")));
    }
    let (mut complete, mut incomplete) = (Vec::new(), Vec::new());
    for row in candidates {
        let lacks = lacks(state, row, &problem)?;
        if !lacks.is_empty() {
            incomplete.push((row, lacks));
            continue;
        }
        complete.push(row);
        if one_is_enough {
            break;
        }
    }
    Ok((complete, incomplete))
}

fn lacks(
    state: &State,
    row: &BackupRow,
    problem: impl Fn(&BundleId, u64) -> Result<Option<&'static str>, ApiError>,
) -> Result<Vec<UnavailableBundle>, ApiError> {
    let mut lacks = Vec::new();
    for (bundle, needed) in state.bundles_of(row) {
        let bytes = needed.facts.bytes;
        if let Some(what) = problem(bundle, bytes)? {
            let what = if needed.object.is_some() { "is in the bucket, not here" } else { what };
            lacks.push(UnavailableBundle {
                bundle: *bundle,
                kind: needed.facts.kind.as_str(),
                bytes,
                what,
            });
        }
    }
    Ok(lacks)
}

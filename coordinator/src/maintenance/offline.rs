//! Read-only access to the data directory of a stopped coordinator (invariant A1): the state
//! rebuilt from its snapshot and log, and its bundles.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use coordinator_core::{BackupRow, Cluster, State};
use proto::{ApiError, v1};
use proto_types::{BundleId, Code, FleetId, LogIndex, LogTime, NodeId, lock};
use storage::bundles::{BundleError, BundleStore, FileBundleStore};
use storage::data_dir::DataDir;
use storage::disk::ReadOnlyDisk;
use storage::raft::log_store::LogContents;
use storage::snapshots::{SnapshotStore, StoredSnapshot};

use crate::errors::error_chain;
use crate::raft::{ReplayedState, replay};
use crate::service::request::convert;

pub use super::export_selection::{OfflineBackupSelector, UnavailableBundle};

/// An open data directory of a stopped coordinator. It holds the directory's lock, so that no
/// coordinator can start on it.
pub struct OfflineDataDir {
    about: OfflineDataDirSummary,
    state: State,
    bundles: FileBundleStore,
    /// Inline bundles that are still in the log. A power failure may have lost their files.
    in_log: BTreeMap<BundleId, Vec<u8>>,
    /// Cached problem of each checked bundle, so that it is read only once however many backups
    /// need it.
    looked_at: Mutex<BTreeMap<BundleId, Option<&'static str>>>,
}

/// Summary of a data directory.
#[derive(Debug, Clone)]
pub struct OfflineDataDirSummary {
    /// Fleet ID.
    pub fleet: FleetId,
    /// Fleet name.
    pub fleet_name: String,
    /// The coordinator's node ID.
    pub node: NodeId,
    /// Index of the last log entry.
    pub last_index: LogIndex,
    /// Highest index known to be committed. Later entries were written here but may never have been
    /// acknowledged.
    pub committed_index: LogIndex,
    /// Log time of the last entry. Nothing in the directory is newer.
    pub log_time: LogTime,
    /// Descriptions of damaged data that was skipped.
    pub problems: Vec<String>,
}

/// A backup in the offline state.
#[derive(Debug, Clone)]
pub struct OfflineBackup {
    /// The backup's metadata, including its bundles.
    pub point: v1::Point,
    /// Whether the backup is known to be committed, and not only written to this node's log.
    pub committed_known: bool,
    /// Whether every source is complete.
    pub proved: bool,
    /// The bundles that are missing or damaged here. The backup can be restored only if there are
    /// none.
    pub lacks: Vec<UnavailableBundle>,
}

/// The backups that match a selection.
#[derive(Debug, Clone, Default)]
pub struct OfflineBackupSelection {
    /// Backups whose bundles are all intact, newest first.
    pub complete: Vec<OfflineBackup>,
    /// Backups with missing or damaged bundles that were requested or would have been preferred.
    pub incomplete: Vec<OfflineBackup>,
}

fn error_of(code: Code, error: &dyn std::error::Error) -> ApiError {
    ApiError::new(code, error_chain(error))
}

/// Reads the snapshot and the log, and lists the parts that could not be read.
fn read_parts(
    data_dir: &DataDir,
) -> Result<(Option<StoredSnapshot>, LogContents, Vec<String>), ApiError> {
    let (snapshot, damaged) =
        SnapshotStore::inspect(data_dir).map_err(|error| error_of(error.code(), &error))?;
    let mut problems: Vec<String> = damaged.iter().map(|error| error_chain(error)).collect();
    let log = match LogContents::read(data_dir) {
        Ok(log) => log,
        // An older state is better than none, and the snapshot has its own checksums.
        Err(error) if error.code() == Code::Damaged && snapshot.is_some() => {
            problems.push(format!(
                "{}; changes after the Raft snapshot are not shown",
                error_chain(&error)
            ));
            LogContents::default()
        }
        Err(error) => return Err(error_of(error.code(), &error)),
    };
    Ok((snapshot, log, problems))
}

impl OfflineDataDir {
    /// Opens a data directory read-only. This call blocks.
    ///
    /// Fails with `BUSY` while a coordinator runs on it. It also fails if the path is not a data
    /// directory, is too damaged to use, or was written by a newer version.
    pub fn open(path: &Path) -> Result<Self, ApiError> {
        let data_dir = DataDir::open_any(Arc::new(ReadOnlyDisk), path)
            .map_err(|error| error_of(error.code(), &error))?;
        let (snapshot, log, mut problems) = read_parts(&data_dir)?;
        let ReplayedState { state, last, committed, has_gap, inline, .. } =
            replay(snapshot.as_ref(), &log)?;
        if has_gap {
            if snapshot.is_none() {
                return Err(ApiError::new(
                    Code::Damaged,
                    format!(
                        "cannot rebuild the coordinators' state from {}: it has no intact Raft \
                         snapshot, and the oldest Raft log entries were already deleted. Use \
                         another coordinator's data directory. Do not delete the damaged \
                         directory: its backup data can replace damaged copies elsewhere",
                        path.display()
                    ),
                ));
            }
            problems.push(
                "there is a gap between the newest intact Raft snapshot and the start of the log; \
                 changes after that snapshot are not shown"
                    .to_owned(),
            );
        }
        let Some(fleet) = state.fleet() else {
            return Err(ApiError::new(
                Code::PointNotFound,
                format!(
                    "the data directory {} contains no backups: its coordinator was never part of \
                     an initialized fleet",
                    path.display()
                ),
            ));
        };
        let about = OfflineDataDirSummary {
            fleet: fleet.id,
            fleet_name: fleet.name.clone(),
            node: data_dir.identity().node,
            last_index: LogIndex::new(last.map_or(0, |id| id.index)),
            committed_index: committed,
            log_time: state.log_time(),
            problems,
        };
        let bundles = FileBundleStore::open_read_only(&data_dir);
        Ok(Self { about, state, bundles, in_log: inline, looked_at: Mutex::default() })
    }

    /// Returns the summary of the directory.
    pub const fn summary(&self) -> &OfflineDataDirSummary {
        &self.about
    }

    /// Returns the fleet's root certificate and encrypted root key, if the state has them.
    pub fn authority(&self) -> Option<(&[u8], &[u8])> {
        let authority = self.state.authority()?;
        Some((&authority.root_certificate, &authority.sealed_root_key))
    }

    /// Returns the names of all clusters, sorted.
    pub fn clusters(&self) -> Vec<String> {
        let mut names: Vec<String> = self.state.clusters().map(|c| c.name.clone()).collect();
        names.sort();
        names
    }

    /// Selects backups and verifies every bundle that they need. This call blocks and may take a
    /// long time.
    ///
    /// Fails with `CLUSTER_NOT_FOUND`, `POINT_NOT_FOUND` or an I/O error.
    pub fn choose(
        &self,
        cluster: &str,
        which: OfflineBackupSelector,
    ) -> Result<OfflineBackupSelection, ApiError> {
        let Some(row) = self.state.cluster_named(cluster) else {
            return Err(ApiError::new(
                Code::ClusterNotFound,
                format!(
                    "cluster {cluster:?} not found in this data directory; available clusters: {}",
                    self.clusters().join(", ")
                ),
            ));
        };
        let (complete, incomplete) =
            super::export_selection::choose(&self.state, row, which, |bundle, bytes| {
                self.problem_of(bundle, bytes)
            })?;
        let backup = |(backup, lacks)| self.backup(row, backup, lacks);
        Ok(OfflineBackupSelection {
            complete: complete.into_iter().map(|row| backup((row, Vec::new()))).collect(),
            incomplete: incomplete.into_iter().map(backup).collect(),
        })
    }

    fn backup(
        &self,
        cluster: &Cluster,
        row: &BackupRow,
        lacks: Vec<UnavailableBundle>,
    ) -> OfflineBackup {
        OfflineBackup {
            point: convert::backup_with_bundles(&self.state, row, cluster),
            committed_known: row.index <= self.about.committed_index,
            proved: row.is_complete(),
            lacks,
        }
    }

    /// Describes the problem with a bundle's file, if there is one.
    fn problem_of(&self, bundle: &BundleId, bytes: u64) -> Result<Option<&'static str>, ApiError> {
        if self.in_log.contains_key(bundle) {
            return Ok(None);
        }
        let known = || lock(&self.looked_at);
        if let Some(problem) = known().get(bundle) {
            return Ok(*problem);
        }
        let problem = match self.bundles.size(bundle) {
            Ok(None) => Some("is not here"),
            Ok(Some(have)) if have != bytes => Some("has another length here"),
            Ok(Some(_)) => match self.bundles.verify(bundle) {
                Ok(()) => None,
                Err(BundleError::Damaged { .. }) => Some("is damaged here"),
                Err(BundleError::NotFound { .. }) => Some("is not here"),
                // Treat a bad sector as damage, because other backups may still be intact.
                Err(BundleError::Io { .. }) => Some("cannot be read here"),
                Err(error) => return Err(error_of(error.code(), &error)),
            },
            Err(error) => return Err(error_of(error.code(), &error)),
        };
        known().insert(*bundle, problem);
        Ok(problem)
    }

    /// Reads part of a bundle. This call blocks.
    pub fn read(&self, bundle: BundleId, offset: u64, max: usize) -> Result<Vec<u8>, ApiError> {
        if let Some(bytes) = self.in_log.get(&bundle) {
            let from = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
            return Ok(bytes[from..bytes.len().min(from.saturating_add(max))].to_vec());
        }
        self.bundles.read_range(&bundle, offset, max).map_err(|e| error_of(e.code(), &e))
    }
}

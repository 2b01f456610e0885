//! Exports backups from the data directory of a stopped coordinator, and reports the bundles that
//! are missing from it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::export::write_export;
use backup::store::BackupInfo;
use coordinator::maintenance::offline::{
    OfflineBackup, OfflineBackupSelection, OfflineBackupSelector, OfflineDataDir,
    OfflineDataDirSummary,
};
use proto_types::{BackupId, Code, LogTime};
use serde::Serialize;

use super::offline_store::OfflineBackupStore;
use crate::backup::backup_not_found_at;
use crate::datetime::TimeArgument;
use crate::{Error, Result, Session, datetime};

/// Selects backups in a data directory. By default, it selects the newest one of every cluster.
#[derive(Debug, Clone, Default)]
pub struct OfflineExportRequest {
    /// Exactly this backup.
    pub point: Option<BackupId>,
    /// Only this cluster.
    pub cluster: Option<String>,
    /// The newest backup at or before this time.
    pub at: Option<TimeArgument>,
    /// Every backup whose bundles are all on the disk.
    pub all: bool,
    /// The file to create, or a directory that gets one file per backup.
    pub out: PathBuf,
}

/// The result of an export from a data directory.
#[derive(Serialize)]
pub struct OfflineView {
    pub data_dir: PathBuf,
    pub node_id: u64,
    pub fleet: String,
    pub fleet_id: String,
    /// Index of the last log entry on disk. `committed_index` is the last one known to be
    /// committed.
    pub last_index: u64,
    pub committed_index: u64,
    pub log_time: String,
    pub log_time_ms: u64,
    /// Always `unproven`, because a single coordinator cannot rule out newer backups.
    pub freshness: &'static str,
    pub problems: Vec<String>,
    pub exported: Vec<ExportedView>,
    pub incomplete: Vec<IncompleteView>,
    #[serde(skip)]
    pub log_time_local: String,
    /// The requested backups or clusters for which nothing could be exported.
    #[serde(skip)]
    pub failed: Vec<String>,
}

/// An exported backup.
#[derive(Serialize)]
pub struct ExportedView {
    pub point: String,
    pub file: PathBuf,
    pub bytes: u64,
    pub bundles: u64,
    pub proved: bool,
    /// Whether the backup is known to be committed, and not only present in this node's log.
    pub committed_known: bool,
    pub committed: String,
    pub committed_ms: u64,
    #[serde(skip)]
    pub committed_local: String,
}

/// A backup that was skipped because bundles are missing.
#[derive(Serialize)]
pub struct IncompleteView {
    pub point: String,
    pub proved: bool,
    pub committed: String,
    pub committed_ms: u64,
    pub lacks: Vec<MissingBundleView>,
}

/// A bundle that is missing or damaged on the disk.
#[derive(Serialize)]
pub struct MissingBundleView {
    pub id: String,
    pub kind: &'static str,
    pub bytes: u64,
    pub what: &'static str,
}

/// The backups to export, with one entry per cluster.
type OfflineExportSelection = Vec<(String, OfflineBackupSelector)>;

/// Exports backups from the data directory of a stopped coordinator, without modifying it.
#[proto::boxed]
pub async fn export_offline(
    session: &Session,
    directory: &Path,
    options: &OfflineExportRequest,
) -> Result<OfflineView> {
    let at = &options.at;
    let opened = directory.to_owned();
    let offline =
        session.env().blocking("open a data directory", move || OfflineDataDir::open(&opened));
    let offline = Arc::new(offline.await.map_err(backup::export::ExportError::from)??);
    let wanted = select_backups(&offline, options, at.as_ref().map(|at| at.time));
    let about = offline.summary().clone();
    for problem in &about.problems {
        session.observer().warn(&problem.to_string());
    }
    let mut view = OfflineView::of(directory, &about, session);
    let into = ExportDestination::of(options, &wanted)?;
    for (cluster, which) in wanted {
        let reader = offline.clone();
        let name = cluster.clone();
        let choosing =
            session.env().blocking("inspect bundles", move || reader.choose(&name, which));
        let chosen = match choosing.await.map_err(backup::export::ExportError::from)? {
            Ok(chosen) => chosen,
            // When exporting all clusters, some may have no backup yet.
            Err(error) if error.code() == Code::PointNotFound && !options.is_single_cluster() => {
                session.observer().warn(error.message());
                continue;
            }
            Err(error) => return Err(backup_not_found_at(error.into(), &cluster, at.as_ref())),
        };
        if chosen.complete.is_empty() {
            view.failed
                .push(chosen.incomplete.first().map_or(cluster, |it| it.point.id().to_string()));
        }
        write(&offline, &chosen, &into, &mut view, session).await?;
        view.incomplete.extend(chosen.incomplete.iter().map(IncompleteView::from));
    }
    Ok(view)
}

impl OfflineExportRequest {
    const fn is_single_cluster(&self) -> bool {
        self.point.is_some() || self.cluster.is_some()
    }
}

fn select_backups(
    offline: &OfflineDataDir,
    options: &OfflineExportRequest,
    at: Option<LogTime>,
) -> OfflineExportSelection {
    if let Some(BackupId { cluster, sequence }) = &options.point {
        return vec![(cluster.clone(), OfflineBackupSelector::Sequence(*sequence))];
    }
    let which =
        if options.all { OfflineBackupSelector::All } else { OfflineBackupSelector::Newest(at) };
    match &options.cluster {
        Some(cluster) => vec![(cluster.clone(), which)],
        None => offline.clusters().into_iter().map(|name| (name, which)).collect(),
    }
}

/// The destination of the export files.
enum ExportDestination {
    File(PathBuf),
    Directory(PathBuf),
}

impl ExportDestination {
    /// Uses `--out` as the file name for a single backup, unless it is a directory.
    fn of(options: &OfflineExportRequest, wanted: &OfflineExportSelection) -> Result<Self> {
        let out = options.out.clone();
        let is_one = options.is_single_cluster()
            && wanted.iter().all(|(_, which)| *which != OfflineBackupSelector::All);
        if is_one && !out.is_dir() {
            return Ok(Self::File(out));
        }
        std::fs::create_dir_all(&out).map_err(|e| Error::io("create the directory", &out, &e))?;
        Ok(Self::Directory(out))
    }

    fn path(&self, info: &BackupInfo) -> PathBuf {
        match self {
            Self::File(file) => file.clone(),
            Self::Directory(directory) => {
                directory.join(format!("{}-{}.srx", info.cluster_name, info.sequence))
            }
        }
    }
}

async fn write(
    offline: &Arc<OfflineDataDir>,
    chosen: &OfflineBackupSelection,
    into: &ExportDestination,
    view: &mut OfflineView,
    session: &Session,
) -> Result<()> {
    for found in &chosen.complete {
        let info = BackupInfo::from_wire(offline.summary().fleet, found.point.clone())?;
        let file = into.path(&info);
        let committed = info.committed_ms;
        let store = Arc::new(OfflineBackupStore::new(offline.clone(), info, session.env().clone()));
        let (bar, progress) = session.byte_progress();
        let written = write_export(&(store as _), &file, session.env(), progress).await;
        bar.finish();
        let written = written?;
        view.exported.push(ExportedView {
            point: found.point.id().to_string(),
            file: written.path,
            bytes: written.bytes,
            bundles: written.bundles,
            proved: found.proved,
            committed_known: found.committed_known,
            committed: datetime::rfc3339(committed),
            committed_ms: committed.as_millis(),
            committed_local: datetime::local(committed, session.time_zone()),
        });
    }
    Ok(())
}

impl From<&OfflineBackup> for IncompleteView {
    fn from(found: &OfflineBackup) -> Self {
        let committed = LogTime::from_millis(found.point.committed_ms);
        let lacks = found.lacks.iter().map(|lack| MissingBundleView {
            id: lack.bundle.to_string(),
            kind: lack.kind,
            bytes: lack.bytes,
            what: lack.what,
        });
        Self {
            point: found.point.id().to_string(),
            proved: found.proved,
            committed: datetime::rfc3339(committed),
            committed_ms: committed.as_millis(),
            lacks: lacks.collect(),
        }
    }
}

impl OfflineView {
    fn of(directory: &Path, about: &OfflineDataDirSummary, session: &Session) -> Self {
        Self {
            data_dir: directory.to_owned(),
            node_id: about.node.get(),
            fleet: about.fleet_name.clone(),
            fleet_id: about.fleet.to_string(),
            last_index: about.last_index.get(),
            committed_index: about.committed_index.get(),
            log_time: datetime::rfc3339(about.log_time),
            log_time_ms: about.log_time.as_millis(),
            log_time_local: datetime::local(about.log_time, session.time_zone()),
            freshness: "unproven",
            problems: about.problems.clone(),
            exported: Vec::new(),
            incomplete: Vec::new(),
            failed: Vec::new(),
        }
    }
}

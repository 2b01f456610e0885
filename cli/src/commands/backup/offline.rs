//! `strongroom backup export --offline`: exports backups from the data directory of a stopped
//! coordinator, and reports the bundles that are missing from it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use agent::escape;
use agent::export::write_export;
use agent::point_store::PointInfo;
use clap::Args;
use client::backup::point_not_found_at;
use client::datetime::TimeArgumentUsage;
use client::{Error, Result, datetime};
use coordinator::offline::{
    OfflineDataDir, OfflineDataDirSummary, OfflinePoint, OfflinePointSelection,
    OfflinePointSelector,
};
use proto_types::{ByteCount, Code, LogTime, PointName};
use serde::Serialize;

use super::ExportArgs;
use crate::context::Context;
use crate::offline_store::OfflinePointStore;
use crate::output::count;
use crate::progress;

/// Selects backups when no backup ID is given.
#[derive(Debug, Args)]
pub struct ChoiceArgs {
    /// A backup ID, or a cluster name for its newest backup. With --offline, the newest backup whose bundles
    /// are all on that disk [default with --offline: every cluster]
    #[arg(value_name = "CLUSTER[@NUMBER]")]
    pub cluster: Option<String>,
    /// Export the newest backup committed at or before this time; a date alone means the end of that day
    #[arg(long, value_name = "TIME", conflicts_with_all = ["point", "all"])]
    pub at: Option<String>,
    /// With --offline, export every backup whose bundles are all on that disk
    #[arg(long, requires = "offline", conflicts_with = "point")]
    pub all: bool,
}

#[derive(Serialize)]
struct OfflineView {
    data_dir: PathBuf,
    node_id: u64,
    fleet: String,
    fleet_id: String,
    /// Index of the last log entry on disk. `committed_index` is the last one known to be
    /// committed.
    last_index: u64,
    committed_index: u64,
    log_time: String,
    log_time_ms: u64,
    /// Always `unproven`, because a single coordinator cannot rule out newer backups.
    freshness: &'static str,
    problems: Vec<String>,
    exported: Vec<ExportedView>,
    incomplete: Vec<IncompleteView>,
    #[serde(skip)]
    log_time_local: String,
}

#[derive(Serialize)]
struct ExportedView {
    point: String,
    file: PathBuf,
    bytes: u64,
    bundles: u64,
    proved: bool,
    /// Whether the backup is known to be committed, and not only present in this node's log.
    committed_known: bool,
    committed: String,
    committed_ms: u64,
    #[serde(skip)]
    committed_local: String,
}

#[derive(Serialize)]
struct IncompleteView {
    point: String,
    proved: bool,
    committed: String,
    committed_ms: u64,
    lacks: Vec<MissingBundleView>,
}

#[derive(Serialize)]
struct MissingBundleView {
    id: String,
    kind: &'static str,
    bytes: u64,
    what: &'static str,
}

/// The backups to export, with one entry per cluster.
type OfflineExportSelection = Vec<(String, OfflinePointSelector)>;

pub(super) async fn export(
    directory: &Path,
    arguments: &ExportArgs,
    context: &Context,
) -> Result<()> {
    let at = &arguments.choice.at;
    let at = at
        .as_ref()
        .map(|text| context.parse_time("--at", text, TimeArgumentUsage::AsOf))
        .transpose()?;
    let opened = directory.to_owned();
    let offline =
        context.env.blocking("open a data directory", move || OfflineDataDir::open(&opened));
    let offline = Arc::new(offline.await.map_err(agent::export::ExportError::from)??);
    let wanted = select_backups(&offline, arguments, at.as_ref().map(|at| at.time));
    let about = offline.summary().clone();
    for problem in &about.problems {
        context.screen.warn(&problem.to_string());
    }
    let mut view = OfflineView::of(directory, &about, context);
    let into = ExportDestination::of(arguments, &wanted)?;
    let mut unanswered = Vec::new();
    for (cluster, which) in wanted {
        let reader = offline.clone();
        let name = cluster.clone();
        let choosing = context.env.blocking("inspect bundles", move || reader.choose(&name, which));
        let chosen = match choosing.await.map_err(agent::export::ExportError::from)? {
            Ok(chosen) => chosen,
            // When exporting all clusters, some may have no backup yet.
            Err(error) if error.code() == Code::PointNotFound && !arguments.is_single_cluster() => {
                context.screen.warn(error.message());
                continue;
            }
            Err(error) => return Err(point_not_found_at(error.into(), &cluster, at.as_ref())),
        };
        if chosen.complete.is_empty() {
            unanswered.push(chosen.incomplete.first().map_or(cluster, name_of));
        }
        write(&offline, &chosen, &into, &mut view, context).await?;
        view.incomplete.extend(chosen.incomplete.iter().map(IncompleteView::from));
    }
    context.screen.show(&view, OfflineView::describe)?;
    if let Some(at) = at.filter(|_| view.exported.is_empty() && view.incomplete.is_empty()) {
        let words = format!("no cluster has a backup at or before {}", at.said);
        return Err(Error::new(Code::PointNotFound, words));
    }
    if unanswered.is_empty() {
        return Ok(());
    }
    Err(Error::new(
        Code::BundleNotFound,
        format!(
            "cannot export {}: bundles are missing from this data directory",
            unanswered.join(", ")
        ),
    )
    .with_remedy(
        "try the data directory of another coordinator, or an older backup with --at or --all",
    ))
}

impl ExportArgs {
    const fn is_single_cluster(&self) -> bool {
        self.point.is_some() || self.choice.cluster.is_some()
    }
}

fn select_backups(
    offline: &OfflineDataDir,
    arguments: &ExportArgs,
    at: Option<LogTime>,
) -> OfflineExportSelection {
    if let Some(PointName { cluster, sequence }) = &arguments.point {
        return vec![(cluster.clone(), OfflinePointSelector::Sequence(*sequence))];
    }
    let which = if arguments.choice.all {
        OfflinePointSelector::All
    } else {
        OfflinePointSelector::Newest(at)
    };
    match &arguments.choice.cluster {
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
    fn of(arguments: &ExportArgs, wanted: &OfflineExportSelection) -> Result<Self> {
        let out = arguments.out.clone();
        let is_one = arguments.is_single_cluster()
            && wanted.iter().all(|(_, which)| *which != OfflinePointSelector::All);
        if is_one && !out.is_dir() {
            return Ok(Self::File(out));
        }
        std::fs::create_dir_all(&out).map_err(|e| Error::io("create the directory", &out, &e))?;
        Ok(Self::Directory(out))
    }

    fn path(&self, info: &PointInfo) -> PathBuf {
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
    chosen: &OfflinePointSelection,
    into: &ExportDestination,
    view: &mut OfflineView,
    context: &Context,
) -> Result<()> {
    for found in &chosen.complete {
        let info = PointInfo::from_wire(offline.summary().fleet, found.point.clone())?;
        let file = into.path(&info);
        let committed = info.committed_ms;
        let store = Arc::new(OfflinePointStore::new(offline.clone(), info, context.env.clone()));
        let (bar, progress) = progress::bar_with_listener(&context.screen);
        let written = write_export(&(store as _), &file, &context.env, progress).await;
        bar.finish_and_clear();
        let written = written?;
        view.exported.push(ExportedView {
            point: name_of(found),
            file: written.path,
            bytes: written.bytes,
            bundles: written.bundles,
            proved: found.proved,
            committed_known: found.committed_known,
            committed: datetime::rfc3339(committed),
            committed_ms: committed.as_millis(),
            committed_local: datetime::local(committed, context.now.time_zone()),
        });
    }
    Ok(())
}

fn name_of(found: &OfflinePoint) -> String {
    format!("{}@{}", found.point.cluster_name, found.point.sequence)
}

impl From<&OfflinePoint> for IncompleteView {
    fn from(found: &OfflinePoint) -> Self {
        let committed = LogTime::from_millis(found.point.committed_ms);
        let lacks = found.lacks.iter().map(|lack| MissingBundleView {
            id: lack.bundle.to_string(),
            kind: lack.kind,
            bytes: lack.bytes,
            what: lack.what,
        });
        Self {
            point: name_of(found),
            proved: found.proved,
            committed: datetime::rfc3339(committed),
            committed_ms: committed.as_millis(),
            lacks: lacks.collect(),
        }
    }
}

/// Maximum number of missing bundles listed per skipped backup.
const MAX_MISSING_BUNDLES_SHOWN: usize = 5;
/// Maximum number of skipped backups listed.
const INCOMPLETE_SHOWN: usize = 20;

impl OfflineView {
    fn of(directory: &Path, about: &OfflineDataDirSummary, context: &Context) -> Self {
        Self {
            data_dir: directory.to_owned(),
            node_id: about.node.get(),
            fleet: about.fleet_name.clone(),
            fleet_id: about.fleet.to_string(),
            last_index: about.last_index.get(),
            committed_index: about.committed_index.get(),
            log_time: datetime::rfc3339(about.log_time),
            log_time_ms: about.log_time.as_millis(),
            log_time_local: datetime::local(about.log_time, context.now.time_zone()),
            freshness: "unproven",
            problems: about.problems.clone(),
            exported: Vec::new(),
            incomplete: Vec::new(),
        }
    }

    fn describe(&self) -> String {
        let mut text = format!(
            "{}: coordinator {} of fleet {}, last updated at {}\n",
            escape::path(&self.data_dir),
            self.node_id,
            escape::plain(&self.fleet),
            self.log_time_local,
        );
        for point in &self.exported {
            text.push_str(&format!(
                "exported {} (committed {}) to {} ({}, {}, read back and verified)\n",
                escape::plain(&point.point),
                point.committed_local,
                escape::path(&point.file),
                ByteCount::new(point.bytes),
                count(point.bundles, "bundle"),
            ));
            if !point.proved {
                text.push_str(
                    "  incomplete: not every source was read fully and passed its checks\n",
                );
            }
            if !point.committed_known {
                text.push_str(
                    "  possibly uncommitted: it is in this coordinator's log, but may never have been \
                     acknowledged to the agent\n",
                );
            }
        }
        for point in self.incomplete.iter().take(INCOMPLETE_SHOWN) {
            text.push_str(&format!(
                "skipped {}: {} missing or damaged on this disk\n",
                escape::plain(&point.point),
                count(point.lacks.len() as u64, "bundle"),
            ));
            for lack in point.lacks.iter().take(MAX_MISSING_BUNDLES_SHOWN) {
                text.push_str(&format!(
                    "  {} {} ({}) {}\n",
                    lack.kind,
                    lack.id,
                    ByteCount::new(lack.bytes),
                    lack.what
                ));
            }
            if point.lacks.len() > MAX_MISSING_BUNDLES_SHOWN {
                text.push_str(&format!(
                    "  and {} more\n",
                    point.lacks.len() - MAX_MISSING_BUNDLES_SHOWN
                ));
            }
        }
        if self.incomplete.len() > INCOMPLETE_SHOWN {
            let more = self.incomplete.len() - INCOMPLETE_SHOWN;
            text.push_str(&format!("and {more} more skipped backups\n"));
        }
        text.push_str(
            "freshness: unverified. Another coordinator may have newer backups\n\
             to restore without a coordinator, run `strongroom restore --from FILE`\n",
        );
        text
    }
}

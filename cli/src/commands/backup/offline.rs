//! `strongroom backup export --data-dir`: exports backups from the data directory of a stopped
//! coordinator, and reports the bundles that are missing from it.

use std::path::Path;

use backup::text::escape;
use clap::Args;
use client::backup::{OfflineExportRequest, OfflineView};
use client::datetime::TimeArgumentUsage;
use client::{Error, Result};
use proto_types::{ByteCount, Code};

use super::ExportArgs;
use crate::context::Context;
use crate::output::count;

/// Selects backups when no backup ID is given.
#[derive(Debug, Args)]
pub struct ChoiceArgs {
    /// A backup ID, or a cluster name for its newest backup. With --data-dir, backups for which
    /// that coordinator lacks some data are skipped [default with --data-dir: every cluster]
    #[arg(value_name = "CLUSTER[@NUMBER]")]
    pub cluster: Option<String>,
    /// Export the newest backup committed at or before this time; a date alone means the end of that day
    #[arg(long, value_name = "TIME", conflicts_with_all = ["point", "all"])]
    pub at: Option<String>,
    /// With --data-dir, export every backup that is fully stored there
    #[arg(long, requires = "offline", conflicts_with_all = ["point", "from"])]
    pub all: bool,
}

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
    let request = OfflineExportRequest {
        point: arguments.backup.clone(),
        cluster: arguments.choice.cluster.clone(),
        at: at.clone(),
        all: arguments.choice.all,
        out: arguments.out.clone(),
    };
    let view = client::backup::export_offline(&context.session, directory, &request).await?;
    context.screen.show(&view, describe)?;
    if let Some(at) = at.filter(|_| view.exported.is_empty() && view.incomplete.is_empty()) {
        let message = format!("no cluster has a backup at or before {}", at.description);
        return Err(Error::new(Code::PointNotFound, message));
    }
    if view.failed.is_empty() {
        return Ok(());
    }
    Err(Error::new(
        Code::BundleNotFound,
        format!(
            "cannot export {}: bundles are missing from this data directory",
            view.failed.join(", ")
        ),
    )
    .with_remedy(
        "try the data directory of another coordinator, or an older backup with --at or --all",
    ))
}

/// Maximum number of missing bundles listed per skipped backup.
const MAX_MISSING_BUNDLES_SHOWN: usize = 5;
/// Maximum number of skipped backups listed.
const INCOMPLETE_SHOWN: usize = 20;

fn describe(view: &OfflineView) -> String {
    let mut text = format!(
        "{}: coordinator {} of fleet {}, last updated at {}\n",
        escape::path(&view.data_dir),
        view.node_id,
        escape::plain(&view.fleet),
        view.log_time_local,
    );
    for backup in &view.exported {
        text.push_str(&format!(
            "exported {} (committed {}) to {} ({}, {}, read back and verified)\n",
            escape::plain(&backup.point),
            backup.committed_local,
            escape::path(&backup.file),
            ByteCount::new(backup.bytes),
            count(backup.bundles, "bundle"),
        ));
        if !backup.proved {
            text.push_str("  incomplete: not every source was read fully and passed its checks\n");
        }
        if !backup.committed_known {
            text.push_str(
                "  possibly uncommitted: it is in this coordinator's log, but may never have been \
                     acknowledged to the agent\n",
            );
        }
    }
    for backup in view.incomplete.iter().take(INCOMPLETE_SHOWN) {
        text.push_str(&format!(
            "skipped {}: {} missing or damaged on this disk\n",
            escape::plain(&backup.point),
            count(backup.lacks.len() as u64, "bundle"),
        ));
        for lack in backup.lacks.iter().take(MAX_MISSING_BUNDLES_SHOWN) {
            text.push_str(&format!(
                "  {} {} ({}) {}\n",
                lack.kind,
                lack.id,
                ByteCount::new(lack.bytes),
                lack.what
            ));
        }
        if backup.lacks.len() > MAX_MISSING_BUNDLES_SHOWN {
            text.push_str(&format!(
                "  and {} more\n",
                backup.lacks.len() - MAX_MISSING_BUNDLES_SHOWN
            ));
        }
    }
    if view.incomplete.len() > INCOMPLETE_SHOWN {
        let more = view.incomplete.len() - INCOMPLETE_SHOWN;
        text.push_str(&format!("and {more} more skipped backups\n"));
    }
    text.push_str(
        "freshness: unverified. Another coordinator may have newer backups\n\
             to restore without a coordinator, run `strongroom restore --from FILE --to DIR`\n",
    );
    text
}

//! `strongroom key recover`: extracts the keys of lost clusters from exported backups, using the
//! recovery key or a cluster key. The keys are written in the agent's format, for `restore --kek` or
//! a new agent.

use std::path::PathBuf;

use backup::text::escape;
use clap::Args;
use client::Result;
use client::access::keys::recover::{KeyRecoveryView, recover_keys};
use client::backup::BackupKey;

use super::super::flags::key_args::RecoveryArgs;
use crate::context::Context;

/// Arguments of `key recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Backup file from `strongroom backup export`. Can be repeated
    #[arg(long, value_name = "FILE", required = true)]
    pub from: Vec<PathBuf>,
    /// Use only the backups of this cluster; separate several with commas, or repeat the flag
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub cluster: Vec<String>,
    /// Directory for the keys, created if necessary. Each backup gets a subdirectory
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// Cluster key to use instead of the recovery key, to recover a lost signing key
    #[arg(long, value_name = "FILE", conflicts_with_all = ["recovery_key", "share", "shares", "identity"])]
    pub kek: Option<PathBuf>,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

pub(super) async fn run(arguments: &RecoverArgs, context: &Context) -> Result<()> {
    let key = match &arguments.kek {
        Some(path) => BackupKey::from_cluster_key_file(path)?,
        None => arguments.recovery.require(context)?.into(),
    };
    let RecoverArgs { from, cluster, out, .. } = arguments;
    let view = recover_keys(from, cluster, out, &key, &context.session).await?;
    context.screen.show(&view, describe)
}

fn describe(view: &KeyRecoveryView) -> String {
    let mut text = String::new();
    for backup in &view.recovered {
        let (name, kek) = (escape::plain(&backup.point), escape::path(&backup.kek));
        text.push_str(&format!(
            "Recovered the keys of {name} to {}. To restore the backup, run:\n",
            escape::path(&backup.directory)
        ));
        text.push_str(&format!("  strongroom restore --from FILE --to DIR --kek {kek}\n"));
    }
    text.push_str(
        "\n\
         These keys decrypt backups without the recovery key. Delete them when you are done, \
         or give\n\
         them to the cluster's new agent.\n",
    );
    text
}

//! `strongroom snapshot fetch`: downloads a scheduled snapshot of the coordinators' state from its
//! directory or bucket, without needing a coordinator.

use std::path::PathBuf;

use clap::Args;
use client::Result;
use client::server::snapshots::fetch::{FetchOptions, fetch_scheduled};

use crate::context::Context;

/// Arguments of `snapshot fetch`.
#[derive(Debug, Args)]
pub struct FetchArgs {
    /// File to write. It must not exist
    pub file: PathBuf,
    /// Coordinator config, or a file with only its [snapshots] or [bucket] section
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Name of the snapshot to download [default: the newest]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Keep the file even if it is damaged
    #[arg(long)]
    pub partial: bool,
}

pub(super) async fn run(arguments: &FetchArgs, context: &Context) -> Result<()> {
    let FetchArgs { file, config, name, partial } = arguments;
    let options = FetchOptions { config: config.clone(), name: name.clone(), partial: *partial };
    let (name, view) = fetch_scheduled(file, &options, &context.env).await?;
    for skipped in &view.skipped {
        context
            .screen
            .warn(&format!("skipped {skipped}, which is of another fleet without clusters"));
    }
    if view.state.clusters == 0 {
        context.screen.warn(&format!("{name} has no clusters, so it restores no backups"));
    }
    context.screen.show(&view, |view| format!("fetched {name}\n{}", super::describe(view)))
}

//! `strongroom snapshot fetch`: downloads a scheduled snapshot from its directory or bucket,
//! without needing a coordinator.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use client::{Error, Result};
use coordinator::SnapshotRepository;
use proto::ApiError;
use proto_types::Code;

use super::{SnapshotView, inspect, publish, require_absent, temp_path_for};
use crate::context::Context;

/// Arguments of `snapshot fetch`.
#[derive(Debug, Args)]
pub struct FetchArgs {
    /// File to write. It must not exist
    pub file: PathBuf,
    /// Coordinator config, or a file with only its [snapshots] section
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
    let out = &arguments.file;
    require_absent(out)?;
    let shelf = Arc::new(SnapshotRepository::open(&arguments.config)?);
    let partial = temp_path_for(out, context);
    let (path, name) = (partial.clone(), arguments.name.clone());
    let fetched = context.env.blocking("fetch a snapshot", move || fetch(&shelf, name, &path));
    let fetched = fetched.await.map_err(|error| Error::new(Code::Internal, error.to_string()))?;
    let found = match fetched {
        Ok(name) => inspect(&partial, context).await.map(|found| (name, found)),
        Err(error) => Err(error),
    };
    let is_damaged = found.as_ref().is_err_and(|error| error.code() == Code::Damaged);
    let published = match &found {
        Err(_) if !(is_damaged && arguments.partial) => Ok(()),
        _ => publish(&partial, out).map_err(|error| Error::io("create", out, &error)),
    };
    // Remove the partial file, and report the original error.
    let _ = std::fs::remove_file(&partial);
    published?;
    let (name, (found, bytes)) = match found {
        // Inspect again, so that the error shows the final file name.
        Err(_) if is_damaged && arguments.partial => return inspect(out, context).await.map(drop),
        Err(error) if is_damaged => {
            return Err(error.and_remedy(
                "pass --name to fetch an older snapshot, or --partial to keep this damaged one",
            ));
        }
        found => found?,
    };
    let view = SnapshotView::of(out, bytes, found.summary, 0);
    context.screen.show(&view, |view| format!("fetched {name}\n{}", view.describe()))
}

fn fetch(shelf: &SnapshotRepository, name: Option<String>, to: &Path) -> Result<String> {
    let name = match name {
        Some(name) => name,
        None => shelf.newest()?.ok_or_else(|| {
            ApiError::new(
                Code::NothingMatches,
                "no scheduled snapshot found in the configured location",
            )
        })?,
    };
    let mut from = shelf.read(&name)?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(to)
        .map_err(|error| Error::io("write", to, &error))?;
    io::copy(&mut from, &mut file)
        .and_then(|_| file.sync_all())
        .map_err(|error| Error::io("copy the snapshot to", to, &error))?;
    Ok(name)
}

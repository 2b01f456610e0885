//! Downloads a scheduled snapshot of the coordinators' state from its directory or bucket, without
//! a running coordinator.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coordinator::{NewestSnapshot, SnapshotRepository};
use proto::ApiError;
use proto::atomic_file;
use proto::env::Env;
use proto_types::{Code, LogTime};

use super::{SnapshotView, inspect, require_absent, temp_path_for};
use crate::{Error, Result};

/// Options of [`fetch_scheduled`].
#[derive(Debug, Clone)]
pub struct FetchOptions {
    /// A coordinator config, or a file with only its `[snapshots]` or `[bucket]` section.
    pub config: PathBuf,
    /// Name of the snapshot. The default is the newest one of the only fleet that has clusters.
    pub name: Option<String>,
    /// Keep the file even if it is damaged.
    pub partial: bool,
}

/// Downloads a snapshot to the new file `out` and verifies it. Returns its name and summary.
#[proto::boxed]
pub async fn fetch_scheduled(
    out: &Path,
    options: &FetchOptions,
    env: &Env,
) -> Result<(String, SnapshotView)> {
    require_absent(out)?;
    let repository = Arc::new(SnapshotRepository::open(&options.config)?);
    let partial = temp_path_for(out, env);
    let (path, name, now) = (partial.clone(), options.name.clone(), env.clock.now());
    let fetched = env.blocking("fetch a snapshot", move || fetch(&repository, name, now, &path));
    let fetched = fetched.await.map_err(|error| Error::new(Code::Internal, error.to_string()))?;
    let found = match fetched {
        Ok(chosen) => inspect(&partial, env).await.map(|found| (chosen, found)),
        Err(error) => Err(error),
    };
    let is_damaged = found.as_ref().is_err_and(|error| error.code() == Code::Damaged);
    let published = match &found {
        Err(_) if !(is_damaged && options.partial) => Ok(()),
        _ => atomic_file::publish(&partial, out).map_err(|error| Error::io("create", out, &error)),
    };
    // Remove the partial file, and report the original error.
    let _ = std::fs::remove_file(&partial);
    published?;
    let (NewestSnapshot { name, skipped }, (found, bytes)) = match found {
        // Inspect again, so that the error shows the final file name.
        Err(error) if is_damaged && options.partial => {
            return Err(inspect(out, env).await.err().unwrap_or(error));
        }
        Err(error) if is_damaged => {
            return Err(error.and_remedy(
                "pass --name to fetch an older snapshot, or --partial to keep this damaged one",
            ));
        }
        found => found?,
    };
    Ok((name, SnapshotView { skipped, ..SnapshotView::of(out, bytes, found.summary, 0) }))
}

fn fetch(
    repository: &SnapshotRepository,
    name: Option<String>,
    now: LogTime,
    to: &Path,
) -> Result<NewestSnapshot> {
    let chosen = match name {
        Some(name) => NewestSnapshot { name, skipped: Vec::new() },
        None => repository.newest(now)?.ok_or_else(|| {
            ApiError::new(
                Code::NothingMatches,
                "no scheduled snapshot found in the configured location: check the [snapshots] \
                 section of the config",
            )
        })?,
    };
    let mut from = repository.read(&chosen.name)?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(to)
        .map_err(|error| Error::io("write", to, &error))?;
    io::copy(&mut from, &mut file)
        .and_then(|_| atomic_file::sync(&file))
        .map_err(|error| Error::io("copy the snapshot to", to, &error))?;
    Ok(chosen)
}

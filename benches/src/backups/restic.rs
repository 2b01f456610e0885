//! Runs Debian's restic as the baseline for backups, with its default settings and cache, and a
//! repository on the same disk or in a bucket. The repository uses format 2 with compression.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::process::{self, CommandResult};

/// Installation hint.
pub(crate) const INSTALL_HINT: &str = "not installed: apt-get install restic";
const PASSWORD: &str = "a password for a benchmark";

/// The installed restic binary.
#[derive(Debug, Clone)]
pub(crate) struct Restic {
    path: PathBuf,
    /// Output of `restic version`.
    pub(crate) version: String,
}

/// A restic repository with its own cache.
#[derive(Debug)]
pub(crate) struct ResticRepository {
    restic: Restic,
    /// A directory, or the URL of a bucket.
    location: OsString,
    cache: PathBuf,
    /// The environment variables for a bucket.
    variables: Vec<(String, String)>,
}

impl Restic {
    /// Looks for restic on the `PATH`.
    pub(crate) fn find() -> Result<Option<Self>> {
        let Some(path) = process::find("restic") else { return Ok(None) };
        let output = process::run(Command::new(&path).arg("version"))?;
        let version = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        Ok(Some(Self { path, version }))
    }

    /// Creates an empty repository in `directory`.
    pub(crate) fn init(&self, directory: &Path) -> Result<ResticRepository> {
        self.init_at(directory.join("repository").into(), directory, Vec::new())
    }

    /// Creates an empty repository at `location`, with its cache in `directory`.
    pub(crate) fn init_at(
        &self,
        location: OsString,
        directory: &Path,
        variables: Vec<(String, String)>,
    ) -> Result<ResticRepository> {
        let repository = ResticRepository {
            restic: self.clone(),
            location,
            cache: directory.join("cache"),
            variables,
        };
        std::fs::create_dir_all(directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
        process::run(repository.command().args(["init", "--repository-version", "2"]))?;
        Ok(repository)
    }
}

impl ResticRepository {
    /// Backs up `source`.
    pub(crate) fn backup(&self, source: &Path) -> Result<CommandResult> {
        // Run inside the source, so that stored paths have the same root as ours.
        process::run(self.command().args(["backup", "."]).current_dir(source))
    }

    /// Restores the newest snapshot into `target`.
    pub(crate) fn restore(&self, target: &Path) -> Result<CommandResult> {
        process::run(self.command().args(["restore", "latest", "--target"]).arg(target))
    }

    /// Restores one file of the newest snapshot into `target`.
    pub(crate) fn restore_file(&self, path: &str, target: &Path) -> Result<CommandResult> {
        let arguments = ["restore", "latest", "--include", path, "--target"];
        process::run(self.command().args(arguments).arg(target))
    }

    /// Downloads and checks all data.
    pub(crate) fn verify(&self) -> Result<CommandResult> {
        process::run(self.command().args(["check", "--read-data"]))
    }

    /// Copies all snapshots of `other` into this repository.
    pub(crate) fn copy_from(&self, other: &Self) -> Result<CommandResult> {
        let mut command = self.command();
        command.arg("copy").arg("--from-repo").arg(&other.location);
        process::run(command.env("RESTIC_FROM_PASSWORD", PASSWORD).envs(other.variables.clone()))
    }

    /// Empties the cache.
    pub(crate) fn clear_cache(&self) -> Result<()> {
        if self.cache.exists() {
            std::fs::remove_dir_all(&self.cache)?;
        }
        // Without the directory, `check` would run with no cache at all.
        Ok(std::fs::create_dir(&self.cache)?)
    }

    /// Returns the total size of a repository on disk.
    pub(crate) fn bytes(&self) -> Result<u64> {
        crate::files::bytes_below(Path::new(&self.location))
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.restic.path);
        command
            .arg("--quiet")
            .env("RESTIC_REPOSITORY", &self.location)
            .env("RESTIC_CACHE_DIR", &self.cache)
            .env("RESTIC_PASSWORD", PASSWORD)
            .envs(self.variables.clone());
        command
    }
}

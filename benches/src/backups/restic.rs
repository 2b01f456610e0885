//! Runs Debian's restic as the baseline for backups, with its default settings and cache, and a
//! repository on the same disk. The repository uses format 2 with compression.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::process::{self, CommandResult};

/// Installation hint.
pub(crate) const INSTALL_HINT: &str = "not installed: apt-get install restic";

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
    path: PathBuf,
    cache: PathBuf,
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
        let repository = ResticRepository {
            restic: self.clone(),
            path: directory.join("repository"),
            cache: directory.join("cache"),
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

    /// Returns the total size of the repository.
    pub(crate) fn bytes(&self) -> Result<u64> {
        crate::files::bytes_below(&self.path)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.restic.path);
        command
            .arg("--quiet")
            .env("RESTIC_REPOSITORY", &self.path)
            .env("RESTIC_CACHE_DIR", &self.cache)
            .env("RESTIC_PASSWORD", "a password for a benchmark");
        command
    }
}

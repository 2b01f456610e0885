//! `dev --once`: runs the demo non-interactively on a given directory. It succeeds only if every
//! check passes.

use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use client::{Error, Result};
use proto_types::{ByteCount, Code};

use super::demo::Demo;
use super::files::compare::TreeSnapshot;
use super::files::copy;
use super::steps::{DemoBackup, DemoRestoreKey, require_equal};
use crate::output::count;

/// Patterns for files that are treated as keys, broad enough to match some real manifests.
const KEYS: [&str; 3] = ["**/*[Ss]ecret*", "**/*.key", "**/*unseal*"];
/// Minimum number of items at which one changed file must produce a delta instead of a full
/// manifest.
const DELTA_ITEMS: u64 = 16;

/// The source and output directories of a `--once` run.
#[derive(Debug)]
pub(super) struct OnceJob {
    source: PathBuf,
    out: PathBuf,
}

impl OnceJob {
    /// Validates the directories before anything starts. Fails if they overlap or the output
    /// directory is not empty.
    pub(super) fn check(source: &Path, out: &Path, data: &Path) -> Result<Self> {
        if !source.is_dir() {
            return Err(Error::usage(format!(
                "{} is not a directory",
                backup::text::escape::path(source)
            ))
            .with_remedy("pass the directory to back up to --source"));
        }
        let source = source.canonicalize().map_err(|error| Error::io("resolve", source, &error))?;
        let out = resolve(out)?;
        let data = resolve(data)?;
        for (name, path) in [("--restore-to", &out), ("--data", &data)] {
            if path.starts_with(&source) {
                return Err(Error::usage(format!(
                    "{name} {} is inside --source, which must stay unchanged",
                    backup::text::escape::path(path)
                ))
                .with_remedy("choose a different directory"));
            }
        }
        for (name, path) in [("--source", &source), ("--restore-to", &out)] {
            if *path == data || (name == "--source" && path.starts_with(&data)) {
                return Err(Error::usage(format!(
                    "{name} {} is inside --data, which the demo manages",
                    backup::text::escape::path(path)
                ))
                .with_remedy("choose a different directory"));
            }
        }
        if std::fs::read_dir(&source).is_ok_and(|mut entries| entries.next().is_none()) {
            let message = format!(
                "{} is empty, so there is nothing to back up and restore",
                backup::text::escape::path(&source)
            );
            return Err(Error::new(Code::NothingMatches, message)
                .with_remedy("pass a directory that contains files to --source"));
        }
        let is_empty = std::fs::read_dir(&out).map_or(true, |mut entries| entries.next().is_none());
        if !is_empty || (out.exists() && !out.is_dir()) {
            return Err(Error::new(
                Code::Conflict,
                format!("{} is not an empty directory", backup::text::escape::path(&out)),
            )
            .with_remedy("pass an empty or new directory to --restore-to"));
        }
        Ok(Self { source, out })
    }
}

/// Canonicalizes a path that may not exist yet.
fn resolve(path: &Path) -> Result<PathBuf> {
    let absolute = std::path::absolute(path).map_err(|error| Error::io("resolve", path, &error))?;
    let mut existing = absolute.as_path();
    let mut rest = Vec::new();
    loop {
        if let Ok(real) = existing.canonicalize() {
            return Ok(rest.iter().rev().fold(real, |path: PathBuf, name| path.join(name)));
        }
        match (existing.parent(), existing.file_name()) {
            (Some(parent), Some(name)) => {
                rest.push(name.to_owned());
                existing = parent;
            }
            _ => return Ok(absolute),
        }
    }
}

/// Runs all steps of the `--once` demo.
pub(super) async fn run(job: &OnceJob, demo: &mut Demo<'_>) -> Result<()> {
    demo.start_fleet().await?;
    let original = demo.copy_source(&job.source)?;
    let name = demo.next_cluster_name("once")?;
    demo.enroll(&name, &KEYS).await?;
    demo.start_agent().await?;
    let first = demo.first_backup(&original).await?;
    demo.check_keyless_commit_rejected().await?;
    demo.change_one_file(&original)?;
    demo.delta_backup(&original).await?;
    let (newest, killed) = demo.kill_leader_during_upload().await?;
    demo.restart_coordinator(killed).await?;
    let latest = TreeSnapshot::read(&demo.state.path("source"))?;
    demo.restore_first(&first, &job.out, &original).await?;
    demo.restore_newest(&newest, &latest).await?;
    let file = demo.export(&newest).await?;
    demo.destroy_cluster().await?;
    demo.recover_from_fleet(&newest, &latest).await?;
    demo.recover_from_file(&file, &latest).await?;
    demo.confirm_untouched(job, &original)
}

impl Demo<'_> {
    /// Copies the source into the agent's source directory and returns a snapshot of the original.
    fn copy_source(&mut self, from: &Path) -> Result<TreeSnapshot> {
        self.reporter.begin("copying the source");
        self.state.destroy("source")?;
        let original = TreeSnapshot::read(from)?;
        copy::copy_tree(from, &self.state.path("source"))?;
        require_equal(&original, &self.state.path("source"))?;
        let skipped = match original.skipped() {
            0 => String::new(),
            skipped => format!(" Skipped sockets, pipes and devices: {skipped}."),
        };
        self.reporter.report(&format!(
            "Copied the source ({}, {}). The original is only read.{skipped}",
            count(original.len(), "item"),
            ByteCount::new(original.bytes())
        ))?;
        Ok(original)
    }

    pub(super) async fn first_backup(&mut self, source: &TreeSnapshot) -> Result<DemoBackup> {
        self.reporter.begin("the first backup");
        let backup = self.backup().await?;
        self.reporter.report(&format!(
            "Backed up {} as {} ({}). The agent encrypts each backup, so the \
             coordinators cannot read it.",
            count(source.len(), "item"),
            backup.name,
            ByteCount::new(backup.added_bytes)
        ))?;
        Ok(backup)
    }

    /// Changes the smallest file, or creates one if there is none.
    fn change_one_file(&mut self, original: &TreeSnapshot) -> Result<()> {
        self.reporter.begin("changing one file");
        let source = self.state.path("source");
        let name = original.smallest_file().unwrap_or_else(|| PathBuf::from("made-by-the-story"));
        let path = source.join(&name);
        let change = |error| Error::io("change", &path, &error);
        if let Ok(metadata) = path.metadata() {
            // The file may be read-only.
            let mode = metadata.permissions().mode() | 0o200;
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode))
                .map_err(change)?;
        }
        let mut file = OpenOptions::new().create(true).append(true).open(&path).map_err(change)?;
        file.write_all(b"\nchanged by the story\n").map_err(change)?;
        self.reporter.report(&format!("Changed one file: {}", backup::text::escape::path(&name)))
    }

    /// Takes the second backup, and checks that it is incremental if the source is large enough.
    async fn delta_backup(&mut self, original: &TreeSnapshot) -> Result<()> {
        self.reporter.begin("the second backup");
        let backup = self.backup().await?;
        if original.len() >= DELTA_ITEMS && backup.form != "incremental" {
            return Err(Error::new(
                Code::Internal,
                format!("expected {} to be incremental, but it is {}", backup.name, backup.form),
            ));
        }
        self.reporter.report(&format!(
            "Backup {} ({}) uploaded only the change: {}.",
            backup.name,
            backup.form,
            ByteCount::new(backup.added_bytes)
        ))
    }

    /// Restores the first backup to `out`, selecting it by time.
    async fn restore_first(
        &mut self,
        first: &DemoBackup,
        out: &Path,
        original: &TreeSnapshot,
    ) -> Result<()> {
        self.reporter.begin("restoring the first point by its time");
        let cluster = self.cluster.name.clone();
        let selection = ["--cluster", &cluster, "--at", &first.committed].map(OsStr::new);
        self.restore(&selection, out, DemoRestoreKey::Kek, original).await?;
        self.reporter.report(&format!(
            "Restored the state at {} to {}. It matches the original byte for byte.",
            first.committed,
            backup::text::escape::path(out)
        ))
    }

    /// Restores the latest backup and compares it with `latest`.
    async fn restore_newest(&mut self, newest: &DemoBackup, latest: &TreeSnapshot) -> Result<()> {
        self.reporter.begin("restoring the newest point");
        let to = self.clean_path("restored/newest")?;
        let selection = [OsStr::new("--backup"), OsStr::new(&newest.name)];
        self.restore(&selection, &to, DemoRestoreKey::Kek, latest).await?;
        self.reporter.report(&format!(
            "Restored {} ({}, {}). It matches the files that were backed up.",
            newest.name,
            count(latest.len(), "item"),
            ByteCount::new(latest.bytes())
        ))
    }

    /// Checks that the source is unchanged and that the output directory still matches it.
    fn confirm_untouched(&mut self, job: &OnceJob, original: &TreeSnapshot) -> Result<()> {
        self.reporter.begin("comparing at the end");
        require_equal(original, &job.source)?;
        require_equal(original, &job.out)?;
        self.reporter.report(&format!(
            "{} is unchanged, and {} matches it.",
            backup::text::escape::path(&job.source),
            backup::text::escape::path(&job.out)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_that_overlap_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        std::fs::create_dir_all(at("source/inner")).unwrap();
        std::fs::create_dir(at("full")).unwrap();
        std::fs::write(at("full/file"), "").unwrap();
        std::fs::create_dir(at("empty")).unwrap();
        let check = |source: &str, out: &str, data: &str| {
            OnceJob::check(&at(source), &at(out), &at(data)).map_err(|error| error.code())
        };
        assert!(check("source", "out", "state").is_ok());
        assert!(check("source", "empty", "state").is_ok());
        for (source, out, data, code) in [
            ("absent", "out", "state", Code::InvalidArgument),
            ("full/file", "out", "state", Code::InvalidArgument),
            ("source", "source/out", "state", Code::InvalidArgument),
            ("source", "out", "source/state", Code::InvalidArgument),
            ("source/inner", "out", "source", Code::InvalidArgument),
            ("source", "state", "state", Code::InvalidArgument),
            ("source", "full", "state", Code::Conflict),
            ("source", "full/file", "state", Code::Conflict),
        ] {
            assert_eq!(check(source, out, data).err(), Some(code), "{source} {out} {data}");
        }
    }
}

//! `dev --once`: runs the demo non-interactively on a given directory. It succeeds only if every
//! backup is complete, and every restore matches its backup.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use client::{Error, Result};
use proto_types::Code;
use serde_json::json;

use super::demo::Demo;
use super::steps::DemoRestoreKey;

/// Patterns for files that are treated as keys, broad enough to match some real manifests.
const KEYS: [&str; 3] = ["**/*[Ss]ecret*", "**/*.key", "**/*unseal*"];
/// The name of the agent's source for the user's directory.
const SOURCE: &str = "files";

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
            .with_remedy("pass the directory to back up to --source-dir"));
        }
        let source = source.canonicalize().map_err(|error| Error::io("resolve", source, &error))?;
        if source.to_str().is_none() {
            let path = backup::text::escape::path(&source);
            return Err(Error::usage(format!("cannot back up {path}: its path is not UTF-8"))
                .with_remedy("rename the directory, or pass a copy of it to --source-dir"));
        }
        let out = resolve(out)?;
        let data = resolve(data)?;
        for (name, path) in [("--restore-to", &out), ("--data", &data)] {
            if path.starts_with(&source) {
                return Err(Error::usage(format!(
                    "{name} {} is inside --source-dir, which must stay unchanged",
                    backup::text::escape::path(path)
                ))
                .with_remedy("choose a different directory"));
            }
        }
        for (name, path) in [("--source-dir", &source), ("--restore-to", &out)] {
            if *path == data || (name == "--source-dir" && path.starts_with(&data)) {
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
                .with_remedy("pass a directory that contains files to --source-dir"));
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
    let name = demo.next_cluster_name("once")?;
    // The user's directory is only read, so the failover's large file needs a second source.
    let own = demo.state.path("source");
    demo.state.destroy("source")?;
    std::fs::create_dir(&own)
        .and_then(|()| std::fs::write(own.join("README"), "The demo adds a large file here.\n"))
        .map_err(|error| Error::io("create", &own, &error))?;
    let sources = json!([
        {"name": SOURCE, "kind": "directory", "path": job.source.to_string_lossy(), "keys": KEYS},
        {"name": "demo", "kind": "directory", "path": own.to_string_lossy()},
    ]);
    demo.enroll(&name, sources).await?;
    let first = demo.first_backup().await?;
    let newest = demo.fail_over().await?;

    demo.reporter.begin("restoring the first backup");
    let at = first.committed.as_str();
    let selection = ["--cluster", name.as_str(), "--at", at, "--source", SOURCE].map(OsStr::new);
    let result = demo.restore(&selection, &job.out, DemoRestoreKey::Kek).await?;
    let out = backup::text::escape::path(&job.out);
    demo.reporter.report(&format!("Restored the state at {at} to {out}. {result}"))?;
    demo.destroy_and_recover(&newest).await?;
    Ok(())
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

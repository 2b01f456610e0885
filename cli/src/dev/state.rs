//! The demo fleet's state directory, which records its files, ports and progress. It contains:
//!
//! - `dev.json`: the persisted demo state
//! - `coordinator-1` to `coordinator-3`: each coordinator's config, certificates and data
//! - `agent`: config, certificate, cluster key, signing key and cache
//! - `operator`: `operator.toml`, the admin's certificate, pins and the recovery key
//! - `logs`: one JSON log per process
//! - `exports`: exported backups
//! - `source`: the files that the agent backs up
//! - `examples`: the objects and the agent of each simulated Kubernetes cluster
//! - `restored`: restored files

use std::fs::File;
use std::path::{Path, PathBuf};

use backup::files::git_ignore;
use client::files::private;
use client::{Error, Result};
use proto_types::{Code, FleetId};
use serde::{Deserialize, Serialize};

use super::ports;
use crate::context::Context;

/// Coordinator names in node ID order, starting at 1.
pub(super) const COORDINATORS: [&str; 3] = ["coordinator-1", "coordinator-2", "coordinator-3"];
/// The CA and certificates of a demo that version 0.2.0 or earlier created.
pub(super) const LEGACY_PKI: &str = "pki";
/// The entries that the demo creates. It removes nothing else.
const MANAGED_ENTRIES: [&str; 12] = [
    "coordinator-1",
    "coordinator-2",
    "coordinator-3",
    "agent",
    "operator",
    LEGACY_PKI,
    "logs",
    "exports",
    "examples",
    "source",
    "restored",
    "dev.lock",
];
/// File in the operator directory that holds the unsplit recovery key. The demo needs no share
/// holders.
pub(super) const RECOVERY_KEY: &str = "recovery.key";
/// A kubeconfig without contexts, which keeps the UI and the suggested commands off the user's clusters.
pub(super) const EMPTY_KUBECONFIG: &str = "operator/empty.kubeconfig";
const STATE_FILE: &str = "dev.json";
const VERSION: u32 = 1;

/// Demo state that persists across runs.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PersistedDemoState {
    /// Format version.
    pub(super) version: u32,
    /// Zero until the fleet is created.
    pub(super) fleet: FleetId,
    /// Three gRPC ports, then three metrics ports.
    pub(super) ports: [u16; 6],
    /// Number of `--tour` and `--once` runs started. Each run uses its own clusters.
    pub(super) stories: u32,
    /// The cluster whose agent keeps running after the tour.
    pub(super) live_cluster: Option<String>,
    /// The cluster that the tour destroyed and the commit time of its first backup, for the
    /// suggested commands.
    pub(super) lost_cluster: Option<(String, String)>,
}

/// The state directory, locked by this process.
pub(super) struct DemoStateDir {
    root: PathBuf,
    pub(super) saved: PersistedDemoState,
    /// Whether the state existed before this run.
    pub(super) is_used_again: bool,
    _lock: File,
}

impl DemoStateDir {
    /// Opens the directory, or initializes it for a new fleet. Fails if it contains unrelated files
    /// or is in use.
    pub(super) fn open(root: &Path, context: &Context, usual_ports: bool) -> Result<Self> {
        let root = std::path::absolute(root).map_err(|error| Error::io("resolve", root, &error))?;
        let saved_path = root.join(STATE_FILE);
        if !saved_path.exists() {
            reject_unrelated_files(&root)?;
        }
        private::make_directory(&root)?;
        // The directory has no unrelated files yet, but the user may add some.
        for name in MANAGED_ENTRIES.into_iter().chain([STATE_FILE]) {
            git_ignore::ignore(&root.join(name))?;
        }
        let lock = lock(&root)?;
        let (saved, is_used_again) = match read(&saved_path)? {
            Some(saved) => (saved, true),
            None => {
                let saved = PersistedDemoState {
                    version: VERSION,
                    fleet: FleetId::ZERO,
                    ports: ports::choose(&*context.env.random, usual_ports)?,
                    stories: 0,
                    live_cluster: None,
                    lost_cluster: None,
                };
                (saved, false)
            }
        };
        ports::require_free(&saved.ports)?;
        let state = Self { root, saved, is_used_again, _lock: lock };
        for name in ["logs", "exports", "restored"] {
            private::make_directory(&state.path(name))?;
        }
        state.save()?;
        Ok(state)
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of `name` in the directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns the path of a process's log file.
    pub(super) fn log(&self, name: &str) -> PathBuf {
        self.root.join("logs").join(format!("{name}.log"))
    }

    /// Returns each coordinator's `host:port`.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.saved.ports[..3].iter().map(|port| format!("127.0.0.1:{port}")).collect()
    }

    /// Returns the `host:port` of each coordinator's metrics endpoint.
    pub(super) fn metrics_addresses(&self) -> Vec<String> {
        self.saved.ports[3..].iter().map(|port| format!("127.0.0.1:{port}")).collect()
    }

    /// Atomically writes the persisted state.
    pub(super) fn save(&self) -> Result<()> {
        let text = serde_json::to_string_pretty(&self.saved).map_err(|error| {
            Error::new(Code::Internal, format!("cannot encode the demo state as JSON: {error}"))
        })?;
        let (path, partial) = (self.path(STATE_FILE), self.path("dev.json.partial"));
        std::fs::write(&partial, text)
            .and_then(|()| File::open(&partial)?.sync_all())
            .and_then(|()| std::fs::rename(&partial, &path))
            .map_err(|error| Error::io("write", &path, &error))
    }

    /// Recursively removes the entry `name`, if it exists.
    pub(super) fn destroy(&self, name: &str) -> Result<()> {
        remove(&self.path(name))
    }

    /// Removes everything that the demo creates, and the directory if it is then empty.
    pub(super) fn remove(&self) -> Result<()> {
        for name in MANAGED_ENTRIES {
            self.destroy(name)?;
        }
        // Remove this last, so that the directory is still recognized after an interrupted removal.
        remove(&self.path(STATE_FILE))?;
        // The `.gitignore` may also have rules for the user's files.
        if std::fs::read_dir(&self.root).is_ok_and(|entries| entries.count() == 1)
            && git_ignore::is_generated_in(&self.root)
        {
            self.destroy(git_ignore::FILE)?;
        }
        // This fails if the directory contains the user's files, which is intended.
        let _ = std::fs::remove_dir(&self.root);
        Ok(())
    }
}

fn read(path: &Path) -> Result<Option<PersistedDemoState>> {
    if !path.exists() {
        return Ok(None);
    }
    let text = std::fs::read(path).map_err(|error| Error::io("read", path, &error))?;
    let unusable = |reason: String| {
        Error::new(
            Code::InvalidConfig,
            format!("{} cannot be used: {reason}", backup::text::escape::path(path)),
        )
        .with_remedy("use another --data directory, or remove this one")
    };
    let saved: PersistedDemoState =
        serde_json::from_slice(&text).map_err(|error| unusable(error.to_string()))?;
    if saved.version != VERSION {
        return Err(unusable(format!("it has version {}, not {VERSION}", saved.version)));
    }
    Ok(Some(saved))
}

/// Rejects a directory that contains files that the demo did not create.
fn reject_unrelated_files(root: &Path) -> Result<()> {
    let Ok(mut entries) = std::fs::read_dir(root) else { return Ok(()) };
    let foreign = entries.find_map(|entry| {
        let name = entry.ok()?.file_name();
        // A start that was interrupted before writing `dev.json` leaves only these.
        let ours = MANAGED_ENTRIES.iter().any(|own| name == *own)
            || name == "dev.json.partial"
            || name == git_ignore::FILE;
        (!ours).then_some(name)
    });
    match foreign {
        None => Ok(()),
        Some(name) => Err(Error::new(
            Code::AlreadyExists,
            format!(
                "{} contains {} and is not a demo directory; nothing was changed",
                backup::text::escape::path(root),
                name.to_string_lossy()
            ),
        )
        .with_remedy("pass an empty or new directory to --data")),
    }
}

fn lock(root: &Path) -> Result<File> {
    let path = root.join("dev.lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(|error| Error::io("open", &path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => Err(Error::new(
            Code::Busy,
            format!("another `strongroom dev` is running in {}", backup::text::escape::path(root)),
        )
        .with_remedy("stop it, or use another --data directory")),
        Err(std::fs::TryLockError::Error(error)) => Err(Error::io("lock", &path, &error)),
    }
}

fn remove(path: &Path) -> Result<()> {
    let removed = match path.symlink_metadata() {
        Err(_) => return Ok(()),
        Ok(found) if found.is_dir() => std::fs::remove_dir_all(path),
        Ok(_) => std::fs::remove_file(path),
    };
    removed.map_err(|error| Error::io("remove", path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::global_args::Format;

    fn context() -> Context {
        let global = crate::global_args::GlobalArgs {
            user_dir: None,
            output: Format::Table,
            log: crate::global_args::LogFormat::Text,
            log_level: None,
        };
        let (screen, env) =
            (crate::output::Screen::capturing(global.output), proto::env::Env::system());
        Context::new(&global, screen, env, None, || clap::Command::new("strongroom"))
    }

    #[test]
    fn a_state_directory_is_locked_reused_and_removed() {
        let _alone = crate::dev::PROCESS_TEST_LOCK.blocking_lock();
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("state");
        let first = DemoStateDir::open(&root, &context(), false).unwrap();
        assert!(!first.is_used_again);
        assert_eq!(DemoStateDir::open(&root, &context(), false).err().unwrap().code(), Code::Busy);
        let ports = first.saved.ports;
        drop(first);
        let second = DemoStateDir::open(&root, &context(), false).unwrap();
        assert!(second.is_used_again);
        assert_eq!(second.saved.ports, ports);
        second.remove().unwrap();
        assert!(!root.exists());
    }

    #[test]
    fn a_directory_with_unrelated_files_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("thesis.txt"), "precious").unwrap();
        let error = DemoStateDir::open(directory.path(), &context(), false).err().unwrap();
        assert_eq!(error.code(), Code::AlreadyExists);
        assert!(error.cli_message().contains("thesis.txt"));
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}

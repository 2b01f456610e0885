//! Runs a source command in its own process group, with a timeout.

use std::fs::File;
use std::io::{Error, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, ChildStdout, Command};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

use super::config::{CommandConfig, OUTPUT_PLACEHOLDER};

/// Number of bytes kept from the end of standard error to explain a failure.
const STDERR_TAIL_BYTES: u64 = 2000;

/// A running source command.
pub(super) struct CommandProcess<'t> {
    child: Child,
    traces: &'t ProcessCleanup,
    file: Option<PathBuf>,
    stderr: File,
    limit: CommandDeadline,
}

/// The command's process group and temporary directory. Threads other than the waiting one can
/// clean them up.
#[derive(Default)]
pub(super) struct ProcessCleanup(Mutex<CleanupState>);

#[derive(Default)]
struct CleanupState {
    /// The process group, until the command exits.
    group: Option<Pid>,
    /// The command's temporary directory.
    directory: Option<PathBuf>,
    /// Whether starting further commands is forbidden.
    is_closed: bool,
}

impl ProcessCleanup {
    fn state(&self) -> MutexGuard<'_, CleanupState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Kills the command, removes its output and prevents further commands from starting.
    pub(super) fn close(&self) {
        let mut state = self.state();
        state.is_closed = true;
        state.clear();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state().is_closed
    }
}

impl CleanupState {
    fn clear(&mut self) {
        // Kill the whole group, because the output of child processes is no longer needed.
        if let Some(group) = self.group.take() {
            let _ = kill_process_group(group, Signal::KILL);
        }
        if let Some(Err(error)) = self.directory.take().map(std::fs::remove_dir_all) {
            tracing::warn!(%error, "cannot remove the command's temporary output");
        }
    }
}

/// The deadline for blocking waits on the command.
#[derive(Clone)]
struct CommandDeadline {
    runtime: Handle,
    end: Instant,
}

impl CommandDeadline {
    fn wait<T>(&self, for_it: impl Future<Output = std::io::Result<T>>) -> std::io::Result<T> {
        let waited = self.runtime.block_on(async { timeout_at(self.end, for_it).await });
        let message = "timed out (see timeout_seconds)";
        waited.unwrap_or_else(|_| Err(Error::new(ErrorKind::TimedOut, message)))
    }
}

impl<'t> CommandProcess<'t> {
    /// Starts the command. Its output files are kept in a directory under `spool` while they are
    /// read.
    pub(super) fn spawn(
        config: &CommandConfig,
        spool: &Path,
        runtime: &Handle,
        traces: &'t ProcessCleanup,
    ) -> Result<Self, Error> {
        let mut state = traces.state();
        if state.is_closed {
            return Err(ErrorKind::Interrupted.into());
        }
        // The path must be absolute, because the command has a different working directory. A fixed
        // name is safe, because sources are read sequentially.
        let directory = std::path::absolute(spool)?.join("command");
        backup::files::make_directory(&directory).map_err(Error::other)?;
        let begun = Self::spawn_in(config, state.directory.insert(directory), runtime, traces);
        let process = begun.inspect_err(|_| state.clear())?;
        state.group = process.child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        Ok(process)
    }

    fn spawn_in(
        config: &CommandConfig,
        directory: &Path,
        runtime: &Handle,
        traces: &'t ProcessCleanup,
    ) -> Result<Self, Error> {
        let stderr = directory.join("said");
        let (errors, stderr) = (File::create(&stderr)?, File::open(stderr)?);
        let writes = config.command.iter().any(|part| part.contains(OUTPUT_PLACEHOLDER));
        let file = writes.then(|| directory.join("output"));
        let path = file.as_deref().unwrap_or(Path::new("")).to_string_lossy();
        let mut parts = config.command.iter().map(|part| part.replace(OUTPUT_PLACEHOLDER, &path));
        let program = parts.next().unwrap_or_default();
        let mut command = Command::new(&program);
        command
            .args(parts)
            .current_dir(&config.directory)
            .stdin(Stdio::null())
            .stdout(if writes { Stdio::null() } else { Stdio::piped() })
            .stderr(errors)
            .process_group(0);
        let child = {
            let _within = runtime.enter();
            let named = |error: Error| Error::other(format!("cannot run {program:?}: {error}"));
            command.spawn().map_err(named)?
        };
        let end = Instant::now() + Duration::from_secs(config.timeout_seconds);
        let limit = CommandDeadline { runtime: runtime.clone(), end };
        Ok(Self { child, traces, file, stderr, limit })
    }

    /// Returns a reader for the command's standard output or, after the command has exited, for its
    /// output file.
    pub(super) fn output(&mut self) -> Result<Box<dyn Read + Send>, Error> {
        let Some(path) = self.file.clone() else {
            let from = self.child.stdout.take().ok_or(ErrorKind::NotFound)?;
            return Ok(Box::new(TimedStdout { from, limit: self.limit.clone() }));
        };
        let group = self.traces.state().group;
        self.wait()?;
        // Background processes may still be writing, and their exit status cannot be observed.
        if group.is_some_and(|group| test_kill_process_group(group).is_ok()) {
            self.traces.state().group = group;
            return Err(Error::other(
                "it left background processes running: make it wait for them",
            ));
        }
        // Opening a FIFO would block forever.
        if !path.is_file() {
            return Err(Error::other(format!(
                "it exited successfully but wrote no file to {OUTPUT_PLACEHOLDER}"
            )));
        }
        Ok(Box::new(File::open(path)?))
    }

    /// Waits for the command to exit, and fails unless it succeeded.
    pub(super) fn wait(&mut self) -> Result<(), Error> {
        let status = self.limit.wait(self.child.wait())?;
        self.traces.state().group = None;
        match (status.code(), status.signal()) {
            (Some(0), _) => Ok(()),
            (Some(code), _) => Err(Error::other(format!("exit code {code}"))),
            (None, signal) => {
                Err(Error::other(format!("killed by signal {}", signal.unwrap_or_default())))
            }
        }
    }

    /// Returns the end of the command's standard error.
    pub(super) fn stderr_tail(&mut self) -> String {
        let mut text = Vec::new();
        let length = self.stderr.metadata().map_or(0, |found| found.len());
        let from = SeekFrom::Start(length.saturating_sub(STDERR_TAIL_BYTES));
        let read = self.stderr.seek(from).and_then(|_| self.stderr.read_to_end(&mut text));
        read.map_or_else(|_| String::new(), |_| String::from_utf8_lossy(&text).trim().to_owned())
    }
}

impl Drop for CommandProcess<'_> {
    fn drop(&mut self) {
        self.traces.state().clear();
    }
}

/// Reads the command's standard output, subject to the timeout.
struct TimedStdout {
    from: ChildStdout,
    limit: CommandDeadline,
}

impl Read for TimedStdout {
    fn read(&mut self, bytes: &mut [u8]) -> std::io::Result<usize> {
        let Self { from, limit } = self;
        limit.wait(from.read(bytes))
    }
}

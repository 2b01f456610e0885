//! Uses strace to kill a program just before a chosen file system operation, for crash tests.
//!
//! strace briefly delays each system call that changes a directory entry or syncs, and reports it
//! first. The product needs no instrumentation, so any program can be killed at any step as
//! shipped.

use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use storage_testing::steps::{self, FileAction};

use crate::host::process::{Process, wait_for_all_threads};

/// System calls that are delayed and reported. Writes are excluded, because the data that a killed
/// process wrote is kept.
const TRACED_SYSCALLS: &str = "fsync,fdatasync,syncfs,rename,renameat,renameat2,unlink,unlinkat,mkdir,mkdirat,\
                     link,linkat,symlink,symlinkat,ftruncate";
/// Delay of each call, in microseconds. It is long enough for the test to see the call and kill the
/// process.
const SYSCALL_DELAY_MICROS: u64 = 15_000;
/// Maximum time to wait for a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// A file system operation that a program was about to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TracedStep {
    thread: i32,
    pub action: FileAction,
    /// The affected file or directory.
    pub path: PathBuf,
    /// The new path, for a rename.
    pub to: Option<PathBuf>,
}

impl TracedStep {
    /// Returns the step's name, in the format used for a coordinator's durable steps.
    pub fn name(&self) -> String {
        steps::name(self.action, &self.path, self.to.as_deref())
    }
}

/// Selects the step before which a program is killed.
pub type KillPredicate<'a> = Box<dyn FnMut(&TracedStep) -> bool + Send + 'a>;

/// How a traced program ended.
#[derive(Debug)]
pub enum TracedExit {
    /// It was killed before this step.
    Before(TracedStep),
    /// It exited on its own.
    Alone(ExitStatus),
}

/// A program running under strace.
pub struct TracedProcess {
    process: Option<Process>,
    /// The strace output file, of which `read` bytes have been consumed.
    trace: PathBuf,
    read: u64,
    /// The current incomplete line.
    line: String,
    line_reported: bool,
}

impl TracedProcess {
    /// Starts a command under strace. Its output goes to `log`, and the trace to a file next to it.
    /// Panics if strace is missing.
    pub fn start(name: &str, command: &Command, log: &Path) -> Self {
        let trace = log.with_extension("strace");
        std::fs::write(&trace, b"").expect("a file can be made");
        let mut traced = Command::new("strace");
        traced.args(["-f", "-qq", "-y", "-s", "0", "-o"]).arg(&trace);
        traced.args(["-e", &format!("trace={TRACED_SYSCALLS}")]);
        traced
            .args(["-e", &format!("inject={TRACED_SYSCALLS}:delay_enter={SYSCALL_DELAY_MICROS}")]);
        traced.arg("--").arg(command.get_program()).args(command.get_args());
        for (variable, value) in command.get_envs() {
            match value {
                Some(value) => traced.env(variable, value),
                None => traced.env_remove(variable),
            };
        }
        if let Some(directory) = command.get_current_dir() {
            traced.current_dir(directory);
        }
        let process = Process::start(name, &mut traced, log);
        Self { process: Some(process), trace, read: 0, line: String::new(), line_reported: false }
    }

    /// Returns the steps that have started since the last call.
    fn read_new_steps(&mut self) -> Vec<TracedStep> {
        let mut file = std::fs::File::open(&self.trace).expect("strace's file");
        file.seek(SeekFrom::Start(self.read)).expect("a plain file");
        let mut bytes = Vec::new();
        self.read += file.read_to_end(&mut bytes).expect("strace's file") as u64;
        let mut steps = Vec::new();
        for piece in String::from_utf8_lossy(&bytes).split_inclusive('\n') {
            self.line.push_str(piece);
            if !self.line_reported
                && let Some(step) = parse(&self.line)
            {
                steps.push(step);
                self.line_reported = true;
            }
            if self.line.ends_with('\n') {
                self.line.clear();
                self.line_reported = false;
            }
        }
        steps
    }

    /// Kills the program just before the first step for which `is_last` returns true. Panics if it
    /// neither reaches that step nor exits in time.
    pub async fn kill_before(mut self, mut is_last: KillPredicate<'_>) -> TracedExit {
        let started = Instant::now();
        loop {
            let last = self.read_new_steps().into_iter().find(|step| is_last(step));
            if let Some(step) = last {
                let thread = Pid::from_raw(step.thread).expect("a thread has a number");
                let program = process_of(thread);
                // The process may have just exited.
                let _ = kill_process(thread, Signal::KILL);
                let mut process = self.process.take().expect("it runs");
                while process.exit_status().is_none() {
                    assert!(started.elapsed() < 2 * STEP_TIMEOUT, "it outlives SIGKILL");
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                // strace sometimes exits before the program does.
                wait_for_all_threads(program.unwrap_or(thread));
                return TracedExit::Before(step);
            }
            if let Some(status) = self.process.as_mut().expect("it runs").exit_status() {
                return TracedExit::Alone(status);
            }
            assert!(started.elapsed() < STEP_TIMEOUT, "no such step in {STEP_TIMEOUT:?}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

impl Drop for TracedProcess {
    fn drop(&mut self) {
        // Killing strace alone would leave the program running.
        let Some(process) = &self.process else { return };
        let id = process.id();
        let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children"));
        let children = children.unwrap_or_default();
        let children = children.split_whitespace().filter_map(|child| child.parse().ok());
        for child in children.filter_map(Pid::from_raw) {
            let _ = kill_process(child, Signal::KILL);
            wait_for_all_threads(child);
        }
    }
}

/// Returns the process that a live thread belongs to.
fn process_of(thread: Pid) -> Option<Pid> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", thread.as_raw_nonzero()));
    let status = status.ok()?;
    let group = status.lines().find_map(|line| line.strip_prefix("Tgid:"))?;
    group.trim().parse().ok().and_then(Pid::from_raw)
}

/// Parses a line of strace output, or the partial line that strace writes before the call proceeds.
fn parse(line: &str) -> Option<TracedStep> {
    // strace appends this marker when another thread's call interrupts the line. It is not a path.
    let line = line.trim().trim_end_matches("<unfinished ...>");
    let (thread, rest) = line.split_once(' ')?;
    let (call, arguments) = rest.trim_start().split_once('(')?;
    let action = match call {
        "fsync" | "fdatasync" => FileAction::Sync,
        "syncfs" => FileAction::SyncFileSystem,
        "rename" | "renameat" | "renameat2" => FileAction::Rename,
        "unlink" | "unlinkat" => FileAction::Remove,
        "mkdir" | "mkdirat" => FileAction::MakeDirectory,
        "link" | "linkat" | "symlink" | "symlinkat" => FileAction::Create,
        "ftruncate" => FileAction::Truncate,
        _ => return None,
    };
    let mut paths = paths(arguments).into_iter();
    let path = paths.next()?;
    let to = if action == FileAction::Rename { Some(paths.next()?) } else { None };
    let is_directory = action == FileAction::Sync && path.is_dir();
    let action = if is_directory { FileAction::SyncDirectory } else { action };
    Some(TracedStep { thread: thread.parse().ok()?, action, path, to })
}

/// Extracts a call's paths, from descriptors such as `3</the/path>` and from quoted strings. A
/// quoted path is resolved against the preceding descriptor.
fn paths(arguments: &str) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = Vec::new();
    let mut base: Option<PathBuf> = None;
    let mut rest = arguments;
    while let Some(at) = rest.find(['<', '"']) {
        let close = if rest.as_bytes()[at] == b'<' { '>' } else { '"' };
        let inside = &rest[at + 1..];
        let Some(end) = inside.find(close) else { break };
        let path = Path::new(&inside[..end]);
        if close == '"' {
            found.push(base.take().map_or_else(|| path.to_owned(), |base| base.join(path)));
        } else {
            base = Some(path.to_owned());
        }
        rest = &inside[end + 1..];
    }
    // A descriptor with no quoted path after it.
    found.extend(base);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traced_lines_parse_into_steps() {
        let read = |line: &str| {
            let step = parse(line)?;
            Some((step.thread, step.name()))
        };
        let step = |name: &str| Some((17, name.to_owned()));
        assert_eq!(read("17 fdatasync(9</d/log/0000000000000001.wal>"), step("sync segment"));
        assert_eq!(
            read("17 rename(\"/d/snapshots/writing-1.tmp\", \"/d/snapshots/01-02.snap\") = 0\n"),
            step("rename snapshot.tmp to snapshot")
        );
        assert_eq!(
            read("17 renameat(5</d/log>, \"NEXT.tmp\", 5</d/log>, \"0001.wal.tmp\""),
            step("rename next segment to segment.tmp")
        );
        assert_eq!(read("17 unlink(\"/d/HOME.tmp\""), step("remove HOME.tmp"));
        assert_eq!(
            read("17  fsync(34</d/log/NEXT.tmp> <unfinished ...>\n"),
            step("sync next segment")
        );
        assert_eq!(read("17 <... fsync resumed>) = 0\n"), None);
        assert_eq!(read("17 +++ killed by SIGKILL +++\n"), None);
        assert_eq!(read("17 fsy"), None);
    }
}

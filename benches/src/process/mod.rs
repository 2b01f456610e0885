//! Child process helpers: timed commands that run to completion, and servers that are stopped
//! through their own handle on every exit path. CPU time is measured the same way for both.

pub(crate) mod interrupt;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ::tests::host::process::Process;
use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use crate::process::interrupt::ChildRegistration;

/// Polling interval for waits.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a server may take to exit after SIGTERM.
const STOP_DEADLINE: Duration = Duration::from_secs(20);

/// Timing and output of a successful command.
#[derive(Debug)]
pub(crate) struct CommandResult {
    /// Wall time from before the start until after the exit.
    pub(crate) wall: Duration,
    /// User and system time of the command and the children that it waited for, with the kernel's
    /// 10 ms resolution.
    pub(crate) cpu: Duration,
    /// Standard output.
    pub(crate) stdout: Vec<u8>,
}

/// Runs a command to completion. If it fails, the error includes the end of its standard error.
pub(crate) fn run(command: &mut Command) -> Result<CommandResult> {
    let shown = command_line(command);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let cpu_before = reaped_children_cpu()?;
    let start = Instant::now();
    let mut child = command.spawn().with_context(|| format!("cannot start {shown}"))?;
    let registration =
        interrupt::register(child.id()).inspect_err(|_| drop((child.kill(), child.wait())))?;
    let output = child.wait_with_output().with_context(|| format!("cannot wait for {shown}"))?;
    let wall = start.elapsed();
    drop(registration);
    interrupt::check()?;
    if !output.status.success() {
        bail!("{shown} failed with {}: {}", output.status, last_lines(&output.stderr));
    }
    let cpu = reaped_children_cpu()?.saturating_sub(cpu_before);
    Ok(CommandResult { wall, cpu, stdout: output.stdout })
}

/// A server or other background process that is killed on drop and on an interrupt.
#[derive(Debug)]
pub(crate) struct ServerProcess {
    name: String,
    child: Process,
    _registration: ChildRegistration,
}

impl ServerProcess {
    /// Starts a process whose output is appended to `log`.
    pub(crate) fn start(name: &str, command: &mut Command, log: &Path) -> Result<Self> {
        let child = Process::start(name, command, log);
        let registration = interrupt::register(child.id())?;
        Ok(Self { name: name.to_owned(), child, _registration: registration })
    }

    /// Returns whether the process succeeded, or `None` if it is still running.
    pub(crate) fn succeeded(&mut self) -> Option<bool> {
        self.child.exit_status().map(|status| status.success())
    }

    /// Fails with the end of the server's log if it has exited.
    pub(crate) fn require_alive(&mut self) -> Result<()> {
        interrupt::check()?;
        if let Some(status) = self.child.exit_status() {
            bail!("{} exited unexpectedly ({status}): {}", self.name, log_tail(self.child.log()));
        }
        Ok(())
    }

    /// Returns the user and system time since the start, with the kernel's 10 ms resolution.
    pub(crate) fn cpu(&self) -> Result<Duration> {
        cpu(self.child.id())
    }

    /// Returns the peak resident set size in bytes.
    pub(crate) fn peak_resident_bytes(&self) -> Result<u64> {
        self.status_bytes("VmHWM:")
    }

    /// Returns the current resident anonymous memory in bytes.
    pub(crate) fn anonymous_bytes(&self) -> Result<u64> {
        self.status_bytes("RssAnon:")
    }

    fn status_bytes(&self, field: &str) -> Result<u64> {
        let path = format!("/proc/{}/status", self.child.id());
        let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        let kib = text.lines().find_map(|line| {
            line.strip_prefix(field)?.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()
        });
        Ok(kib.with_context(|| format!("{path} has no `{field}` line"))? * 1024)
    }

    /// Kills the server with SIGKILL, so that it cannot flush data or notify its peers.
    pub(crate) fn kill(self) {
        self.child.kill();
    }

    /// Suspends the server with SIGSTOP.
    pub(crate) fn freeze(&mut self) {
        self.child.signal(Signal::STOP);
    }

    /// Sends SIGTERM and waits for the server to exit.
    pub(crate) fn stop(mut self) -> Result<()> {
        self.child.signal(Signal::TERM);
        let what = format!("shutdown of {} after SIGTERM", self.name);
        until(&what, STOP_DEADLINE, || Ok(self.succeeded().map(drop)))
    }
}

/// Polls `look` until it returns a value. Fails on timeout, on interrupt, or if `look` fails.
pub(crate) fn until<T>(
    what: &str,
    deadline: Duration,
    mut look: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let start = Instant::now();
    loop {
        interrupt::check()?;
        if let Some(found) = look()? {
            return Ok(found);
        }
        if start.elapsed() > deadline {
            bail!("timed out waiting for {what} after {} s", deadline.as_secs());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Sleeps for `length`, unless the program is interrupted.
pub(crate) fn pause(length: Duration) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < length {
        interrupt::check()?;
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Finds an executable on the `PATH`.
pub(crate) fn find(name: &str) -> Option<PathBuf> {
    let paths = std::env::var_os("PATH")?;
    std::env::split_paths(&paths).map(|directory| directory.join(name)).find(|path| path.is_file())
}

/// Returns the ID of the child process with this name, for servers that the test harness starts.
pub(crate) fn child_named(name: &str) -> Result<u32> {
    let (name_field, own) = (format!(" ({name}) "), std::process::id().to_string());
    let child = std::fs::read_dir("/proc")?.find_map(|entry| {
        let stat = std::fs::read_to_string(entry.ok()?.path().join("stat")).ok()?;
        let (id, rest) = stat.split_once(&name_field)?;
        // The name is followed by the state and the parent's ID.
        id.parse::<u32>().ok().filter(|_| rest.split(' ').nth(1) == Some(own.as_str()))
    });
    child.with_context(|| format!("{name} is not running"))
}

/// Returns a process's user and system time, with the kernel's 10 ms resolution.
pub(crate) fn cpu(id: u32) -> Result<Duration> {
    // Fields 14 and 15 of proc_pid_stat(5).
    cpu_fields(&format!("/proc/{id}/stat"), 14)
}

fn reaped_children_cpu() -> Result<Duration> {
    // Fields 16 and 17 of proc_pid_stat(5) have the CPU time of reaped children.
    cpu_fields("/proc/self/stat", 16)
}

/// Sums the user and system time from two adjacent fields of a stat file. `first` is one-based.
fn cpu_fields(path: &str, first: usize) -> Result<Duration> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    // The second field is in parentheses and may contain anything, so split at the last `)`.
    let (_, rest) = text.rsplit_once(')').with_context(|| format!("{path} has no fields"))?;
    let mut ticks = 0;
    for field in rest.split_whitespace().skip(first - 3).take(2) {
        ticks += field.parse::<u64>().with_context(|| format!("{path} has an invalid field"))?;
    }
    Ok(Duration::from_secs(ticks) / u32::try_from(rustix::param::clock_ticks_per_second())?)
}

fn command_line(command: &Command) -> String {
    let args = std::iter::once(command.get_program()).chain(command.get_args());
    args.map(|arg| arg.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Returns the last lines of a log file.
pub(crate) fn log_tail(log: &Path) -> String {
    last_lines(&std::fs::read(log).unwrap_or_default())
}

fn last_lines(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    if lines.is_empty() {
        return "no output".to_owned();
    }
    lines[lines.len().saturating_sub(5)..].join("\n")
}

#[cfg(test)]
mod tests;

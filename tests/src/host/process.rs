//! Manages a test's child process and captures its output in a log file.
//!
//! The process is stopped, paused or killed only through its own handle, and is never leaked. It
//! also exits if the test process dies. In a simulated test, it is a simulated host instead.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::sim::scenario::programs::SimServer;
use crate::sim::scenario::{self};
use crate::wait::{WAIT_TIMEOUT, until_with_timeout};

/// Maximum time for a graceful shutdown. The last of two voters tries to transfer leadership, waits
/// for a quorum, and lets in-flight requests finish.
pub const STOP_DEADLINE: Duration = Duration::from_secs(60);

/// A running child process.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: ChildKind,
    log: PathBuf,
}

#[derive(Debug)]
enum ChildKind {
    Real(Child),
    Simulated(SimServer),
}

impl Process {
    /// Starts a command with standard output and standard error appended to `log`. Its standard
    /// input stays open while the test runs.
    pub fn start(name: &str, command: &mut Command, log: &Path) -> Self {
        let child = match scenario::current() {
            Some(scenario) => ChildKind::Simulated(scenario.start_server(name, command, log)),
            None => ChildKind::Real(Self::spawn(name, command, log)),
        };
        Self { name: name.to_owned(), child, log: log.to_owned() }
    }

    fn spawn(name: &str, command: &mut Command, log: &Path) -> Child {
        let output = OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .unwrap_or_else(|error| panic!("cannot open the log {}: {error}", log.display()));
        let errors = output.try_clone().expect("a file can be opened twice");
        command
            .stdin(Stdio::piped())
            .stdout(output)
            .stderr(errors)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {name}: {error}"))
    }

    /// Returns the process ID. Panics in a simulated test.
    pub fn id(&self) -> u32 {
        let ChildKind::Real(child) = &self.child else { panic!("{} is simulated", self.name) };
        child.id()
    }

    /// Sets the offset of the wall clock while the process runs. Panics unless it is simulated.
    pub fn set_clock_offset(&self, millis: i64) {
        let ChildKind::Simulated(server) = &self.child else { panic!("{} is real", self.name) };
        server.set_clock_offset(millis);
    }

    /// Returns the path of the log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Returns the exit status if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        match &mut self.child {
            ChildKind::Real(child) => child.try_wait().expect("a child can be waited for"),
            ChildKind::Simulated(server) => server.exit_status(),
        }
    }

    /// Kills the process with SIGKILL, so it cannot flush data or notify peers.
    pub fn kill(self) {
        drop(self);
    }

    /// Sends a signal, unless the process has already exited.
    pub fn signal(&mut self, signal: Signal) {
        if self.exit_status().is_some() {
            return;
        }
        if let ChildKind::Simulated(server) = &self.child {
            return server.signal(signal);
        }
        let id = i32::try_from(self.id()).ok().and_then(Pid::from_raw);
        kill_process(id.expect("a child has a process id"), signal).expect("a signal can be sent");
    }

    /// Sends SIGTERM and returns the exit status. Panics if the process does not exit within
    /// [`STOP_DEADLINE`].
    pub async fn stop(mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait(STOP_DEADLINE).await
    }

    /// Waits for the process to exit. Panics after `deadline`.
    pub async fn wait(&mut self, deadline: Duration) -> ExitStatus {
        let what = format!("{} ended", self.name);
        until_with_timeout(deadline, &what, async || self.exit_status()).await
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        match &mut self.child {
            // The process may have exited already.
            ChildKind::Real(child) => drop((child.kill(), child.wait())),
            ChildKind::Simulated(server) => server.kill(),
        }
    }
}

/// Waits until all threads of a killed process have exited.
///
/// Locks and sockets are released by the last thread, which need not be the one that was killed.
/// Without this wait, the next process could find the socket still briefly accepting connections.
pub(crate) fn wait_for_all_threads(program: Pid) {
    let threads = format!("/proc/{}/task", program.as_raw_nonzero());
    let lives = || {
        let mut threads = std::fs::read_dir(&threads).into_iter().flatten().flatten();
        threads.any(|thread| {
            let stat = std::fs::read_to_string(thread.path().join("stat"));
            stat.is_ok_and(|text| !text.contains(") Z") && !text.contains(") X"))
        })
    };
    let started = Instant::now();
    while lives() && started.elapsed() < WAIT_TIMEOUT {
        std::thread::sleep(Duration::from_millis(2));
    }
}

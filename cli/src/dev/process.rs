//! The demo's child processes. Each logs to a file and is signaled only through its own handle.
//! Children exit automatically when the driver exits for any reason.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use client::{Error, Result};
use proto_types::Code;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, ChildStdin, Command};

/// Time that a server has to exit after SIGTERM. When all stop together, each first tries to hand
/// over to another node and drains its requests.
const STOP_DEADLINE: Duration = Duration::from_secs(60);

/// A running server process.
pub(super) struct ServerProcess {
    name: String,
    child: Child,
    log: PathBuf,
    /// The child detects the driver's exit when this pipe closes.
    _stdin: Option<ChildStdin>,
}

impl ServerProcess {
    /// Starts `exe` with `arguments`, appending its standard error to `log`.
    pub(super) fn start(
        exe: &Path,
        name: &str,
        arguments: Vec<OsString>,
        log: &Path,
    ) -> Result<Self> {
        let output = OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .map_err(|error| Error::io("open the log", log, &error))?;
        let mut command = Command::new(exe);
        command
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(output)
            // Use a separate process group, so that Ctrl-C reaches only the driver, which stops the
            // children in order.
            .process_group(0)
            .kill_on_drop(true);
        clear_strongroom_env(&mut command);
        let mut child = command.spawn().map_err(|error| Error::io("start", exe, &error))?;
        let stdin = child.stdin.take();
        Ok(Self { name: name.to_owned(), child, log: log.to_owned(), _stdin: stdin })
    }

    /// Fails with the last log line if the process has exited unexpectedly.
    pub(super) fn require_alive(&mut self) -> Result<()> {
        match self.child.try_wait() {
            Ok(None) => Ok(()),
            Ok(Some(status)) => Err(Error::new(
                Code::Unavailable,
                format!("{} exited unexpectedly ({status}): {}", self.name, last_line(&self.log)),
            )
            .with_remedy(format!("see its log, {}", backup::text::escape::path(&self.log)))),
            Err(error) => Err(Error::io("watch", &self.log, &error)),
        }
    }

    /// Sends SIGKILL, so that the process can neither flush data nor notify its peers.
    pub(super) async fn kill(mut self) -> Result<()> {
        self.child.kill().await.map_err(|error| {
            Error::new(Code::Internal, format!("cannot kill {}: {error}", self.name))
                .caused_by(&error)
        })
    }

    /// Sends SIGTERM and waits for the process to exit. Kills it on a timeout.
    pub(super) async fn stop(mut self) -> Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        if let Some(pid) = pid {
            // The process may already have exited.
            let _ = kill_process(pid, Signal::TERM);
        }
        match tokio::time::timeout(STOP_DEADLINE, self.child.wait()).await {
            Ok(_) => Ok(()),
            Err(_) => {
                let name = self.name.clone();
                self.kill().await?;
                Err(Error::new(
                    Code::DeadlineExceeded,
                    format!(
                        "{name} did not stop within {} s of SIGTERM and was killed",
                        STOP_DEADLINE.as_secs()
                    ),
                ))
            }
        }
    }
}

/// Removes the driver's `STRONGROOM_*` settings. Children are configured only by arguments.
pub(super) fn clear_strongroom_env(command: &mut Command) {
    for name in [
        "STRONGROOM_USER_DIR",
        "STRONGROOM_OUTPUT",
        "STRONGROOM_LOG",
        "STRONGROOM_LOG_LEVEL",
        "STRONGROOM_CONFIG",
        "STRONGROOM_SOCKET",
    ] {
        command.env_remove(name);
    }
}

/// Returns the last relevant line of a log, for an error message.
fn last_line(log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text[text.len().saturating_sub(4096)..]).into_owned();
    let line = text.lines().rfind(|line| !line.trim().is_empty() && !line.starts_with("  help: "));
    line.unwrap_or("its log is empty").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_exit_reports_its_last_log_line() {
        let _alone = crate::dev::PROCESS_TEST_LOCK.lock().await;
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        let arguments = ["-c", "echo one >&2; echo 'the last words' >&2; exit 3"];
        let mut server = ServerProcess::start(
            Path::new("/bin/sh"),
            "coordinator-1",
            arguments.map(OsString::from).to_vec(),
            &log,
        )
        .unwrap();
        server.child.wait().await.unwrap();
        let error = server.require_alive().unwrap_err();
        assert!(error.cli_message().contains("the last words"), "{error}");
        assert!(error.cli_message().contains("coordinator-1"), "{error}");
    }

    #[tokio::test]
    async fn a_server_stops_on_sigterm_and_driver_exit() {
        let _alone = crate::dev::PROCESS_TEST_LOCK.lock().await;
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        let start = |script: &str| {
            let arguments = vec![OsString::from("-c"), OsString::from(script)];
            ServerProcess::start(Path::new("/bin/sh"), "agent", arguments, &log).unwrap()
        };
        // `cat` exits at EOF, so dropping the pipe simulates the driver's exit.
        let mut reader = start("cat; echo done >&2");
        reader._stdin = None;
        reader.child.wait().await.unwrap();
        assert_eq!(last_line(&log), "done");
        start("exec cat").stop().await.unwrap();
    }
}

//! Runs CLI commands for the demo as subprocesses of this binary, so that the demo uses the same
//! interface as a user.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use client::{Error, Result};
use proto_types::Code;
use serde_json::Value;
use tokio::process::Command;

use super::process::clear_strongroom_env;

/// Timeout per command, long enough for a debug build on a slow disk.
const DEADLINE: Duration = Duration::from_secs(900);

/// Runs this binary as a user of one fleet.
#[derive(Debug, Clone)]
pub(super) struct CliRunner {
    exe: PathBuf,
    user_dir: PathBuf,
}

/// A running CLI command.
pub(super) struct RunningCliCommand {
    what: String,
    child: tokio::process::Child,
}

impl CliRunner {
    pub(super) const fn new(exe: PathBuf, user_dir: PathBuf) -> Self {
        Self { exe, user_dir }
    }

    /// Runs a command to completion and returns its JSON output, or its error with the original
    /// code.
    pub(super) async fn run<S: AsRef<OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = S>,
    ) -> Result<Value> {
        self.start(arguments)?.finish().await
    }

    /// Starts a command without waiting for it.
    pub(super) fn start<S: AsRef<OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = S>,
    ) -> Result<RunningCliCommand> {
        let arguments: Vec<OsString> =
            arguments.into_iter().map(|argument| argument.as_ref().to_owned()).collect();
        let args = arguments.iter().take(2).map(|arg| arg.to_string_lossy());
        let what = args.filter(|arg| !arg.starts_with('-')).collect::<Vec<_>>().join(" ");
        let mut command = Command::new(&self.exe);
        command
            .arg("--user-dir")
            .arg(&self.user_dir)
            .args(["--output", "json"])
            .args(&arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true);
        clear_strongroom_env(&mut command);
        // The demo's restores must not become the ones that `strongroom undo` reverses.
        command.env_remove("HOME").env_remove("XDG_STATE_HOME");
        let child = command.spawn().map_err(|error| Error::io("start", &self.exe, &error))?;
        Ok(RunningCliCommand { what, child })
    }
}

impl RunningCliCommand {
    /// Returns whether the command has exited, successfully or not.
    pub(super) fn has_exited(&mut self) -> Result<bool> {
        self.child.try_wait().map(|status| status.is_some()).map_err(|error| {
            Error::new(Code::Internal, format!("`strongroom {}`: {error}", self.what))
                .caused_by(&error)
        })
    }

    /// Waits for the command and returns its JSON output, or its error with the original code.
    pub(super) async fn finish(self) -> Result<Value> {
        let what = self.what;
        let output = tokio::time::timeout(DEADLINE, self.child.wait_with_output())
            .await
            .map_err(|_| {
                Error::new(
                    Code::DeadlineExceeded,
                    format!("`strongroom {what}` did not finish within {} s", DEADLINE.as_secs()),
                )
            })?
            .map_err(|error| {
                Error::new(Code::Internal, format!("`strongroom {what}`: {error}"))
                    .caused_by(&error)
            })?;
        if !output.status.success() {
            return Err(read_error(&what, &output.stderr));
        }
        let answer = output.stdout.split(|byte| *byte == b'\n').rfind(|line| !line.is_empty());
        serde_json::from_slice(answer.unwrap_or_default()).map_err(|error| {
            Error::new(Code::Internal, format!("`strongroom {what}` printed invalid JSON: {error}"))
        })
    }
}

/// Parses the JSON error on the last line of a command's standard error.
fn read_error(what: &str, stderr: &[u8]) -> Error {
    let text = String::from_utf8_lossy(stderr);
    let line = text.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no message");
    let parsed: Option<Value> = serde_json::from_str(line).ok();
    let field = |name: &str| {
        let error = parsed.as_ref()?.get("error")?;
        error.get(name)?.as_str().map(str::to_owned)
    };
    let code = field("code").and_then(|code| code.parse().ok()).unwrap_or(Code::Internal);
    let message = field("message").unwrap_or_else(|| line.to_owned());
    let error = Error::new(code, format!("`strongroom {what}`: {message}"));
    match field("remedy") {
        Some(remedy) => error.with_remedy(remedy),
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_error_keeps_its_code() {
        let error = read_error(
            "backup now",
            b"noise\n{\"error\":{\"code\":\"BUSY\",\"message\":\"one is running\"}}\n",
        );
        assert_eq!(error.code(), Code::Busy);
        assert_eq!(error.message(), "`strongroom backup now`: one is running");
        assert_eq!(read_error("x", b"what?").code(), Code::Internal);
    }
}

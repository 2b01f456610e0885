//! Integration tests of the `strongroom` binary: help, exit codes, errors and created files.
//!
//! These tests need no coordinators. End-to-end tests with real processes are in the `tests`
//! package.

mod configs;
mod explain;
mod input_limits;
mod key_init;
mod keys;
mod offline_commands;
mod platforms;
mod reference;
mod shares;
mod terminal;
mod usage;
mod wrong_files;

use std::ffi::OsStr;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// The exit code and output of one run of the binary.
struct CliRunOutput {
    code: i32,
    stdout: String,
    stderr: String,
}

impl From<Output> for CliRunOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().expect("it ended by itself"),
            stdout: String::from_utf8(output.stdout).expect("standard output is UTF-8"),
            stderr: String::from_utf8(output.stderr).expect("standard error is UTF-8"),
        }
    }
}

/// Returns a command that runs the binary with an empty environment.
fn strongroom() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_strongroom"));
    command.env_clear().stdin(Stdio::null());
    command
}

/// Returns an output on which every write fails with `EPIPE`.
///
/// A real pipe would not do: children of concurrent tests can briefly keep its read end open.
fn broken_pipe() -> Stdio {
    let (writer, _reader) = UnixStream::pair().expect("a socket pair");
    writer.shutdown(Shutdown::Write).expect("the socket is connected");
    OwnedFd::from(writer).into()
}

fn run<S: AsRef<OsStr>>(arguments: impl IntoIterator<Item = S>) -> CliRunOutput {
    strongroom().args(arguments).output().expect("the binary runs").into()
}

/// Runs the binary in `directory`, so that messages contain short paths.
fn run_in<S: AsRef<OsStr>>(
    directory: &Path,
    arguments: impl IntoIterator<Item = S>,
) -> CliRunOutput {
    strongroom().current_dir(directory).args(arguments).output().expect("the binary runs").into()
}

impl CliRunOutput {
    /// Parses the JSON error on standard error.
    fn error(&self) -> serde_json::Value {
        let value: serde_json::Value = serde_json::from_str(&self.stderr)
            .unwrap_or_else(|error| panic!("{error}: {:?}", self.stderr));
        value["error"].clone()
    }
}

//! Runs the `strongroom` CLI as a subprocess, or in the simulation, and parses its output.

pub mod dialog;
pub mod machines;
pub mod runbook;
pub mod terminal;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use proto::tls::TlsFiles;
use serde_json::Value;

use crate::host::binary::strongroom;
use crate::sim::scenario;

/// A command that runs longer than this fails the test.
const DEADLINE: Duration = Duration::from_secs(300);

/// Runs CLI commands with a user's directory (`--user-dir`).
#[derive(Debug, Clone)]
pub struct Cli {
    user_dir: Option<PathBuf>,
    program: Option<PathBuf>,
}

/// Exit code and output of a finished command.
#[derive(Debug, Clone)]
pub struct CliOutput {
    pub exit: i32,
    pub stdout: String,
    pub stderr: String,
}

/// Prevents `command` from inheriting the test process's strongroom, Vault, Consul and proxy
/// environment variables, and from writing undo journals into the user's home directory.
pub fn clear_inherited_env(command: &mut Command) {
    // The thread is named after the test. Later runs remove the expired journals.
    let test = std::thread::current().name().unwrap_or("unnamed").replace("::", "-");
    command.env("XDG_STATE_HOME", strongroom().with_file_name("test-state").join(test));
    for (name, _) in std::env::vars_os() {
        if [
            "STRONGROOM_",
            "VAULT_",
            "BAO_",
            "CONSUL_",
            "HTTPS_PROXY",
            "https_proxy",
            "NO_PROXY",
            "no_proxy",
        ]
        .iter()
        .any(|of| name.to_string_lossy().starts_with(of))
        {
            command.env_remove(name);
        }
    }
}

impl Cli {
    /// Creates a runner with no user directory.
    pub const fn without_user() -> Self {
        Self { user_dir: None, program: None }
    }

    /// Creates a runner for an existing user directory.
    pub fn with_user_dir(directory: &Path) -> Self {
        Self { user_dir: Some(directory.to_owned()), program: None }
    }

    /// Returns a runner for the same user that runs a different build of the product.
    pub fn with_program(&self, program: &Path) -> Self {
        Self { program: Some(program.to_owned()), ..self.clone() }
    }

    /// Returns the path of the binary to run.
    pub fn program(&self) -> PathBuf {
        self.program.clone().unwrap_or_else(strongroom)
    }

    /// Creates a user directory for the given coordinators, and returns a runner for it.
    pub fn for_fleet(directory: &Path, addresses: &[String], tls: &TlsFiles) -> Self {
        std::fs::create_dir_all(directory).expect("a directory can be made");
        let list: Vec<String> = addresses.iter().map(|address| format!("\"{address}\"")).collect();
        let text = format!(
            "coordinators = [{}]\n[tls]\nca = \"{}\"\ncertificate = \"{}\"\nkey = \"{}\"\n",
            list.join(", "),
            tls.ca.display(),
            tls.certificate.display(),
            tls.key.display()
        );
        std::fs::write(directory.join("operator.toml"), text).expect("a file can be made");
        Self { user_dir: Some(directory.to_owned()), program: None }
    }

    /// Builds a command with JSON output.
    pub fn command<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Command {
        self.command_as("json", arguments)
    }

    /// Builds a command with human-readable table output.
    pub fn table_command<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Command {
        self.command_as("table", arguments)
    }

    fn command_as<S: AsRef<OsStr>>(&self, output: &str, arguments: &[S]) -> Command {
        let mut command = Command::new(self.program());
        clear_inherited_env(&mut command);
        command.args(["--output", output]);
        if let Some(user_dir) = &self.user_dir {
            command.arg("--user-dir").arg(user_dir);
        }
        command.args(arguments);
        command
    }

    /// Runs a CLI command with JSON output to completion. Panics on a timeout or if a signal
    /// terminates it.
    pub async fn run<S: AsRef<OsStr>>(&self, arguments: &[S]) -> CliOutput {
        Self::finish(self.command(arguments)).await
    }

    /// Runs `command` to completion. Panics on a timeout or if a signal terminates it.
    pub async fn finish(command: Command) -> CliOutput {
        let shown = format!("{command:?}");
        let simulated = scenario::current().map(|scenario| scenario.run_command(&command));
        let running = async {
            if let Some(simulated) = simulated {
                return simulated.await.map_err(std::io::Error::other);
            }
            let mut command = tokio::process::Command::from(command);
            command.stdin(std::process::Stdio::null()).kill_on_drop(true).output().await
        };
        let output: Output = tokio::time::timeout(DEADLINE, running)
            .await
            .unwrap_or_else(|_| panic!("does not end: {shown}"))
            .unwrap_or_else(|error| panic!("cannot run {shown}: {error}"));
        CliOutput {
            exit: output.status.code().unwrap_or_else(|| panic!("{}: {shown}", output.status)),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs a CLI command, asserts that it succeeds, and returns its JSON output.
    pub async fn json<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Value {
        self.run(arguments).await.success().json()
    }
}

impl CliOutput {
    /// Asserts that the command succeeded, and returns `self`.
    #[track_caller]
    pub fn success(self) -> Self {
        assert_eq!(self.exit, 0, "failed: {}{}", self.stderr, self.stdout);
        self
    }

    /// Parses standard output as JSON. Panics if it is invalid.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout)
            .unwrap_or_else(|error| panic!("no JSON ({error}): {:?}", self.stdout))
    }

    /// Returns the code and message of the JSON error, with the remedy appended to the message.
    /// Panics if the command printed none.
    #[track_caller]
    pub fn error(&self) -> (String, String) {
        let found = self.stderr.lines().rev().find_map(|line| {
            let value: Value = serde_json::from_str(line).ok()?;
            let error = value.get("error")?;
            let text = |key: &str| error.get(key).and_then(Value::as_str).unwrap_or("").to_owned();
            Some((text("code"), format!("{} {}", text("message"), text("remedy"))))
        });
        found.unwrap_or_else(|| panic!("no JSON error: exit {} {:?}", self.exit, self.stderr))
    }

    /// Asserts that the command failed with `code` and the matching exit code, and that the message
    /// contains each of `parts`.
    #[track_caller]
    pub fn assert_refused(&self, what: &str, code: proto_types::Code, parts: &[&str]) {
        if let Err(problem) = self.check_refused(what, code, parts) {
            panic!("{problem}");
        }
    }

    /// Like `assert_refused`, but returns the mismatch as an error, so that a table-driven test can
    /// check its other rows.
    ///
    /// Panics if the command failed without a JSON error.
    #[track_caller]
    pub fn check_refused(
        &self,
        what: &str,
        code: proto_types::Code,
        parts: &[&str],
    ) -> Result<(), String> {
        if self.exit == 0 {
            return Err(format!("{what}: was not refused: {}", self.stdout));
        }
        let (found, message) = self.error();
        if found != code.as_str() || self.exit != i32::from(code.exit_code()) {
            return Err(format!("{what}: {found}, exit {}, not {code}: {message}", self.exit));
        }
        match parts.iter().find(|part| !message.contains(**part)) {
            Some(part) => Err(format!("{what}: {part:?} is not in {message:?}")),
            None => Ok(()),
        }
    }
}

/// Collects the failures of a table-driven test, to be asserted at the end.
#[derive(Debug, Default)]
pub struct TableTestFailures(Vec<String>);

impl TableTestFailures {
    /// Records the outcome of one row.
    pub fn record(&mut self, row: Result<(), String>) {
        self.0.extend(row.err());
    }
    /// Asserts that no row failed. The panic message lists all failures.
    #[track_caller]
    pub fn assert_none(&self) {
        assert!(self.0.is_empty(), "{} rows are wrong:\n{}", self.0.len(), self.0.join("\n"));
    }
}

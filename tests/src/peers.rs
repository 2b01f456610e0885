//! Programs of Kubernetes that the tests talk to: found or built by `tests/peers/find`, which says in
//! what order; and Vault, Consul and MinIO, as `tests/peers/servers` installs them. Nothing stands in for them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use crate::binary::workspace;

/// What a server with its controllers takes.
const ALL: [&str; 3] = ["etcd", "kube-apiserver", "kube-controller-manager"];

fn find(arguments: &[&str]) -> Result<String, String> {
    script("tests/peers/find", arguments)
}

fn script(path: &str, arguments: &[&str]) -> Result<String, String> {
    let found = Command::new(workspace().join(path))
        .args(arguments)
        .output()
        .map_err(|error| format!("{path} cannot be run: {error}"))?;
    if found.status.success() {
        return Ok(String::from_utf8_lossy(&found.stdout).trim().to_owned());
    }
    Err(String::from_utf8_lossy(&found.stderr).trim().to_owned())
}

/// Whether all of them can be had: there already, or a Go is here that can build them. Builds nothing.
///
/// # Errors
/// In words why not.
pub fn available() -> Result<(), String> {
    find(&[&["--try"][..], &ALL].concat()).map(drop)
}

/// Finds all that a server takes, and builds what is missing: some minutes, once on a machine.
///
/// # Errors
/// In words why they cannot be had here.
pub fn prepare() -> Result<(), String> {
    ALL.into_iter().try_for_each(|name| program(name).map(drop))
}

fn program(name: &'static str) -> Result<PathBuf, String> {
    static FOUND: Mutex<BTreeMap<&str, Result<PathBuf, String>>> = Mutex::new(BTreeMap::new());
    let mut found = FOUND.lock().unwrap_or_else(PoisonError::into_inner);
    found.entry(name).or_insert_with(|| find(&[name]).map(PathBuf::from)).clone()
}

/// The command that runs one of them for as long as its standard input is open.
///
/// # Errors
/// In words why it cannot be had here.
pub fn command(name: &'static str) -> Result<Command, String> {
    Ok(tied(&program(name)?))
}

/// The command that runs any program for as long as its standard input is open.
#[must_use]
pub fn tied(program: &Path) -> Command {
    let mut command = Command::new(workspace().join("tests/peers/run"));
    command.arg(program);
    command
}

/// Where this version of Vault, Consul or MinIO is.
///
/// # Errors
/// In words what to do where it is not.
pub fn server(name: &str, version: &str) -> Result<PathBuf, String> {
    let home = || std::env::home_dir().unwrap_or_default().join(".cache/strongroom-tools");
    let tools = std::env::var_os("STRONGROOM_TOOLS").map_or_else(home, PathBuf::from);
    let program = tools.join(format!("{name}-{version}/bin/{name}"));
    program
        .exists()
        .then_some(program)
        .ok_or(format!("{name} {version} is missing: tests/peers/servers installs it"))
}

/// Whether the example clients can be made ready here.
///
/// # Errors
/// In words why not.
pub fn clients_available() -> Result<(), String> {
    script("tests/peers/clients", &["--try"]).map(drop)
}

/// What runs the example client in `python` or `go`; made ready once on a machine.
///
/// # Errors
/// In words why it cannot be had here.
pub fn client(language: &str) -> Result<PathBuf, String> {
    script("tests/peers/clients", &[language]).map(PathBuf::from)
}

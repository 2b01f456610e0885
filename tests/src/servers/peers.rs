//! Locates the real third-party programs that the tests use.
//!
//! `tests/peers/install` installs them, and `tests/peers/find` documents the search order. Tests
//! never download or build them. Errors have the format that [`crate::skip::skip`] expects.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use crate::host::binary::workspace;

/// The programs required for an API server with controllers.
const ALL: [&str; 3] = ["etcd", "kube-apiserver", "kube-controller-manager"];

/// Locates a dependency that the given group of `tests/peers/install` provides.
fn find(group: &str, name: &str) -> Result<String, String> {
    let found = Command::new(workspace().join("tests/peers/find")).arg(name).output();
    let found = found.expect("tests/peers/find starts");
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    if found.status.success() {
        return Ok(text(&found.stdout));
    }
    assert_eq!(found.status.code(), Some(3), "{}", text(&found.stderr));
    Err(format!("{group}: {}", text(&found.stderr)))
}

/// Checks that all Kubernetes components are installed.
pub fn prepare() -> Result<(), String> {
    ALL.into_iter().try_for_each(|name| program(name).map(drop))
}

/// Returns the path of a Kubernetes program, such as `kubectl`.
pub fn program(name: &'static str) -> Result<PathBuf, String> {
    static FOUND: Mutex<BTreeMap<&str, Result<PathBuf, String>>> = Mutex::new(BTreeMap::new());
    let mut found = FOUND.lock().unwrap_or_else(PoisonError::into_inner);
    found.entry(name).or_insert_with(|| find("kubernetes", name).map(PathBuf::from)).clone()
}

/// Returns a command that runs a Kubernetes component until its standard input closes.
pub fn command(name: &'static str) -> Result<Command, String> {
    Ok(tied_to_stdin(&program(name)?))
}

/// Returns a command that runs any program until its standard input closes.
pub fn tied_to_stdin(program: &Path) -> Command {
    let mut command = Command::new(workspace().join("tests/peers/run"));
    command.arg(program);
    command
}

/// Returns the path of a version of Vault, Consul, MinIO, Helm, k9s or moto.
pub fn server(name: &str, version: &str) -> Result<PathBuf, String> {
    let home = || std::env::home_dir().unwrap_or_default().join(".cache/strongroom-tools");
    let tools = std::env::var_os("STRONGROOM_TOOLS").map_or_else(home, PathBuf::from);
    let program = tools.join(format!("{name}-{version}/bin/{name}"));
    let group = match name {
        "moto_server" => "kms",
        "k9s" => "helm",
        name => name,
    };
    program.exists().then_some(program).ok_or(format!("{group}: {name} {version} is missing"))
}

/// Checks that Chromium, Node.js and the packages of the browser tests are installed.
pub fn browser() -> Result<(), String> {
    find("browser", "browser").map(drop)
}

/// Returns the path of the blob service of Azurite, the Azure Storage emulator.
pub fn azurite() -> Result<PathBuf, String> {
    find("azurite", "azurite").map(PathBuf::from)
}

/// Returns the directory of npm's `oidc-provider` package.
pub fn oidc_provider() -> Result<PathBuf, String> {
    find("oidc-provider", "oidc-provider").map(PathBuf::from)
}

/// Checks that both example clients are installed.
pub fn clients_available() -> Result<(), String> {
    client("python").and_then(|_| client("go")).map(drop)
}

/// Returns the launcher for the `python` or `go` example client.
pub fn client(language: &str) -> Result<PathBuf, String> {
    find("clients", &format!("{language}-client")).map(PathBuf::from)
}

/// Returns the path of the linearizability checker.
pub fn checker() -> Result<PathBuf, String> {
    find("checker", "checker").map(PathBuf::from)
}

/// Returns the path of the program that runs an Argo CD health check.
pub fn argocd_health() -> Result<PathBuf, String> {
    find("argocd", "argocd-health").map(PathBuf::from)
}

/// Returns the directory with Flux's controllers and manifests.
pub fn flux() -> Result<PathBuf, String> {
    find("flux", "flux").map(PathBuf::from)
}

/// Returns the directory with the CSI host-path driver and its sidecars.
pub fn csi() -> Result<PathBuf, String> {
    find("csi", "csi").map(PathBuf::from)
}

/// Returns a `PATH` with the programs of the pod tests, including the Helm that `STRONGROOM_HELM`
/// selects.
pub fn pods_path() -> Result<String, String> {
    find("pods", "pods")
}

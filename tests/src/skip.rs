//! Optional test prerequisites and the reporting of skipped tests.
//!
//! A test whose prerequisite is missing calls [`skip`], and `tests/summary.rs` counts those tests at
//! the end of the run. `STRONGROOM_E2E` turns skips into failures: `required` allows none, and
//! `programs` allows only those for inputs in `../shared`.

use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use crate::host::binary::workspace;

/// Returns the directory of real kube-prometheus manifests, which is kept next to the repository.
pub fn kube_prometheus() -> Option<PathBuf> {
    let path = workspace().parent()?.join("shared/data/kube-prometheus");
    path.is_dir().then_some(path)
}

/// Returns the directory of real `vault` or `consul` snapshots or `neuvector` exports, with their
/// expected results. It is kept next to the repository.
pub fn data(product: &str) -> Result<PathBuf, String> {
    let path = workspace().join("../shared/data").join(product);
    let reason = format!("../shared/data/{product} is missing");
    path.is_dir().then_some(path).ok_or(reason)
}

/// Checks that these programs from the `tools` group of `tests/peers/install` are in `PATH`.
pub fn programs(names: &[&str]) -> Result<(), String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |name| std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
    match names.iter().copied().find(|name| !is_installed(*name)) {
        Some(name) => Err(format!("tools: {name} is missing")),
        None => Ok(()),
    }
}

/// Checks that restic is installed. It is the reference for the retention rules.
pub fn restic() -> Result<(), String> {
    programs(&["restic"])
}

/// Checks that the shells for completion tests and the man page formatter are installed.
pub fn shells() -> Result<(), String> {
    programs(&["bash", "zsh", "fish", "groff"])
}

/// Checks that strace is installed and may trace a child process.
pub fn strace() -> Result<(), String> {
    programs(&["strace"])?;
    let traced = Command::new("strace").args(["-qq", "-e", "trace=none", "true"]).output();
    let works = traced.is_ok_and(|traced| traced.status.success());
    if works { Ok(()) } else { Err("tracing processes is not permitted".to_owned()) }
}

/// Returns the path of libfaketime, which fakes a program's wall clock.
pub fn faketime() -> Result<PathBuf, String> {
    let library =
        format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    let library = PathBuf::from(library);
    if library.exists() { Ok(library) } else { Err("tools: libfaketime is missing".to_owned()) }
}

/// Returns environment variables that set a program's clock `hours` ahead. Panics if [`faketime`]
/// is unavailable.
pub fn clock_ahead(hours: u64) -> Vec<(&'static str, String)> {
    clock_off(&format!("+{hours}h"))
}

/// Returns environment variables that set a program's clock `hours` behind. Panics if [`faketime`]
/// is unavailable.
pub fn clock_behind(hours: u64) -> Vec<(&'static str, String)> {
    clock_off(&format!("-{hours}h"))
}

fn clock_off(by: &str) -> Vec<(&'static str, String)> {
    if crate::sim::scenario::current().is_some() {
        return vec![("FAKETIME", by.to_owned())];
    }
    let library = faketime().expect("libfaketime is installed");
    vec![
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME", by.to_owned()),
        // Fake only the wall clock, so that durations are unaffected.
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}

/// Checks that `systemd-analyze` is installed. It validates unit files without running systemd.
pub fn systemd_analyze() -> Result<(), String> {
    programs(&["systemd-analyze"])
}

/// Returns the file that lists the skips of this `cargo test` run, one `REASON<tab>TEST` per line.
///
/// All test binaries of a run have the same parent process. The `neuvector-mock` package's tests write
/// to this file too.
pub fn skip_log() -> PathBuf {
    std::env::temp_dir().join(format!("strongroom-skips-{}", std::os::unix::process::parent_id()))
}

/// Reports that `test` was skipped in whole or in part, and why. Panics if `STRONGROOM_E2E` forbids
/// the skip.
///
/// `why` selects the group in the summary. It starts with `GROUP: ` if that group of
/// `tests/peers/install` is missing, or with the path of a missing input in `../shared`. If the test
/// needs root, it contains "not permitted".
pub fn skip(test: &str, reason: &str) {
    let mode = std::env::var("STRONGROOM_E2E").unwrap_or_default();
    let is_required =
        mode == "required" || (mode == "programs" && !reason.starts_with("../shared"));
    assert!(!is_required, "{test} cannot run: {reason}, and STRONGROOM_E2E={mode}");
    print_uncaptured(&format!("skipped: {test}: {reason}"));
    // A single write keeps the lines of concurrent tests apart.
    let line = format!("{}\t{test}\n", reason.replace(['\n', '\t'], " "));
    let log = std::fs::File::options().create(true).append(true).open(skip_log());
    log.and_then(|mut log| log.write_all(line.as_bytes())).expect("the skip log is writable");
}

/// Prints a line to standard error, bypassing the test runner's output capture.
pub fn print_uncaptured(line: &str) {
    // A failed write means that the output has no reader.
    let _ = writeln!(std::io::stderr(), "{line}");
}

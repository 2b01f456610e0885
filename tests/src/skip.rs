//! Tests that cannot run everywhere say so, and on a machine where they must run they fail
//! instead: `STRONGROOM_E2E=required`. The conditions stand here, so that the last test can list
//! what was not shown.

use std::io::Write;
use std::path::PathBuf;

use crate::binary::workspace;
use crate::netns::Net;
use crate::tmpfs::Tmpfs;

/// Real manifests, kept beside the repository.
#[must_use]
pub fn kube_prometheus() -> Option<PathBuf> {
    let path = workspace().parent()?.join("shared/data/kube-prometheus");
    path.is_dir().then_some(path)
}

/// Real snapshots of `vault` or `consul`, or exports of `neuvector`, with what must come out of them, kept beside the repository.
///
/// # Errors
/// In words that they are not there.
pub fn data(product: &str) -> Result<PathBuf, String> {
    let path = workspace().join("../shared/data").join(product);
    let why = format!("../shared/data/{product} is missing; it ran on our own fixtures");
    path.is_dir().then_some(path).ok_or(why)
}

fn servers() -> Result<(), String> {
    let vaults = crate::vault::VERSIONS.map(|version| ("vault", version));
    let mut all = vaults.into_iter().chain([("consul", crate::consul::VERSION)]);
    all.try_for_each(|(name, version)| crate::peers::server(name, version).map(drop))
}

/// What some tests need beyond a Linux machine, each there or in words why not.
pub fn conditions() -> [Result<(), String>; 14] {
    let here = tempfile::tempdir().expect("a directory can be made");
    [
        kube_prometheus().map(drop).ok_or_else(|| {
            "story_once_on_kube_prometheus: ../shared/data/kube-prometheus is missing; it ran on \
             deploy/examples"
                .to_owned()
        }),
        crate::released::all()
            .map(drop)
            .map_err(|why| format!("compatibility_*, upgrade_*: {why}")),
        Tmpfs::mount(&here.path().join("probe"), 1).map(drop).ok_or_else(|| {
            "bad_input_no_space_*, bucket_or_snapshots_in_*: mounting a tmpfs is not permitted to this user".to_owned()
        }),
        Net::make(1).map(drop).ok_or_else(|| {
            "hosts_three_*: network namespaces are not permitted to this user".to_owned()
        }),
        faketime().map(drop).map_err(|why| {
            format!(
                "erasure_waits_*, compatibility_a_released_fleet_keeps_*, \
                 retention_a_new_fleet_*, kubernetes_points_too_old_*: {why}"
            )
        }),
        restic().map_err(|why| format!("retention_keeps_what_real_restic_keeps: {why}")),
        shells().map_err(|why| format!("shells_complete_*, package_*: {why}")),
        crate::s3::minio_program().map(drop).map_err(|why| format!("bucket_of_minio_*: {why}")),
        crate::peers::clients_available().map_err(|why| format!("grpc_clients_*: {why}")),
        systemd_analyze().map_err(|why| format!("units_are_accepted_*: {why}")),
        crate::prometheus::available()
            .map_err(|why| format!("alerts_*, dashboards_promtool_*: {why}")),
        data("vault")
            .and(data("consul"))
            .and(data("neuvector"))
            .map(drop)
            .map_err(|why| format!("*_snapshot_files_*, neuvector_files_*: {why}")),
        servers().map_err(|why| format!("vault_*, consul_*, operations_vault_lost_*: {why}")),
        crate::peers::available().map_err(|why| {
            format!(
                "kubernetes_*, neuvector_*, operations_cluster_lost_*, schedule_of_an_agent_*, \
                 invariant_e1_a_controller_*, invariant_e1_an_agent_that_*: {why}"
            )
        }),
    ]
}

/// Whether restic is here, which judges the rules of retention.
///
/// # Errors
/// In words why it is not.
pub fn restic() -> Result<(), String> {
    let ran = std::process::Command::new("restic").arg("version").output();
    ran.map(drop).map_err(|_| "install the package restic".to_owned())
}

/// Whether the shells are here that complete, and what reads manual pages.
///
/// # Errors
/// In words why not.
pub fn shells() -> Result<(), String> {
    ["bash", "zsh", "fish", "groff"].into_iter().try_for_each(|program| {
        let ran = std::process::Command::new(program).arg("--version").output();
        ran.map(drop).map_err(|_| "install the packages zsh, fish and groff-base".to_owned())
    })
}

/// The library that shows a program another time of day.
///
/// # Errors
/// In words why it is not here.
pub fn faketime() -> Result<PathBuf, String> {
    let library =
        format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    let library = PathBuf::from(library);
    if library.exists() { Ok(library) } else { Err("install the package libfaketime".to_owned()) }
}

/// What makes a program's clock be so many hours ahead.
///
/// # Panics
/// When [`faketime`] is not there.
#[must_use]
pub fn clock_ahead(hours: u64) -> Vec<(&'static str, String)> {
    clock_off(&format!("+{hours}h"))
}

/// What makes a program's clock be so many hours behind.
///
/// # Panics
/// When [`faketime`] is not there.
#[must_use]
pub fn clock_behind(hours: u64) -> Vec<(&'static str, String)> {
    clock_off(&format!("-{hours}h"))
}

fn clock_off(by: &str) -> Vec<(&'static str, String)> {
    let library = faketime().expect("libfaketime is installed");
    vec![
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME", by.to_owned()),
        // Only what time of day it is; nothing lasts longer or shorter.
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}

/// Whether `systemd-analyze` is here, which checks unit files without running systemd.
///
/// # Errors
/// In words why not.
pub fn systemd_analyze() -> Result<(), String> {
    let found = std::process::Command::new("systemd-analyze").arg("--version").output();
    match found {
        Ok(done) if done.status.success() => Ok(()),
        Ok(_) | Err(_) => Err("systemd-analyze is missing; install the package systemd".to_owned()),
    }
}

/// Notes that `test` does not show what it should, and why.
///
/// # Panics
/// When the environment says that everything must run.
pub fn skip(test: &str, why: &str) {
    assert!(
        std::env::var_os("STRONGROOM_E2E").is_none_or(|value| value != "required"),
        "{test} cannot run: {why}, and STRONGROOM_E2E=required"
    );
    say(&format!("skipped: {test}: {why}"));
}

/// A line for whoever watches the tests, not caught by the test runner.
pub fn say(line: &str) {
    // Nobody watches: nothing is lost.
    let _ = writeln!(std::io::stderr(), "{line}");
}

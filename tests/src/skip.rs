//! Optional test prerequisites and the reporting of skipped tests.
//!
//! A test whose prerequisite is missing reports that it was skipped, or fails if
//! `STRONGROOM_E2E=required` is set. All conditions are defined here, so that the last test can
//! list what was not covered.

use std::io::Write;
use std::path::PathBuf;

use crate::binary::workspace;
use crate::netns::NamespaceNetwork;
use crate::tmpfs::Tmpfs;

/// Returns the directory of real kube-prometheus manifests, which is kept next to the repository.
pub fn kube_prometheus() -> Option<PathBuf> {
    let path = workspace().parent()?.join("shared/data/kube-prometheus");
    path.is_dir().then_some(path)
}

/// Returns the directory of real `vault` or `consul` snapshots or `neuvector` exports, with their
/// expected results. It is kept next to the repository.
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

/// Checks each prerequisite beyond a plain Linux machine. An error names the affected tests and the
/// reason.
pub fn conditions() -> [Result<(), String>; 14] {
    let here = tempfile::tempdir().expect("a directory can be made");
    [
        kube_prometheus().map(drop).ok_or_else(|| {
            "dev_once_restores_kube_prometheus: ../shared/data/kube-prometheus is missing; it ran on \
             deploy/examples"
                .to_owned()
        }),
        crate::released::all()
            .map(drop)
            .map_err(|why| format!("compatibility_*, upgrade_*: {why}")),
        Tmpfs::mount(&here.path().join("probe"), 1).map(drop).ok_or_else(|| {
            "bad_input_no_space_*, bucket_or_snapshots_in_*: mounting a tmpfs is not permitted to this user".to_owned()
        }),
        NamespaceNetwork::create(1).map(drop).ok_or_else(|| {
            "hosts_three_*: network namespaces are not permitted to this user".to_owned()
        }),
        faketime().map(drop).map_err(|why| {
            format!(
                "erasure_waits_*, compatibility_a_released_fleet_keeps_*, \
                 retention_a_new_fleet_*, kubernetes_points_too_old_*: {why}"
            )
        }),
        restic().map_err(|why| format!("retention_keeps_the_same_backups_as_restic: {why}")),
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

/// Checks that restic is installed. It is the reference for the retention rules.
pub fn restic() -> Result<(), String> {
    let ran = std::process::Command::new("restic").arg("version").output();
    ran.map(drop).map_err(|_| "install the package restic".to_owned())
}

/// Checks that the shells for completion tests and the man page formatter are installed.
pub fn shells() -> Result<(), String> {
    ["bash", "zsh", "fish", "groff"].into_iter().try_for_each(|program| {
        let ran = std::process::Command::new(program).arg("--version").output();
        ran.map(drop).map_err(|_| "install the packages zsh, fish and groff-base".to_owned())
    })
}

/// Returns the path of libfaketime, which fakes a program's wall clock.
pub fn faketime() -> Result<PathBuf, String> {
    let library =
        format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    let library = PathBuf::from(library);
    if library.exists() { Ok(library) } else { Err("install the package libfaketime".to_owned()) }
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
    let found = std::process::Command::new("systemd-analyze").arg("--version").output();
    match found {
        Ok(done) if done.status.success() => Ok(()),
        Ok(_) | Err(_) => Err("systemd-analyze is missing; install the package systemd".to_owned()),
    }
}

/// Reports that `test` was skipped, and why. Panics if `STRONGROOM_E2E=required` is set.
pub fn skip(test: &str, why: &str) {
    assert!(
        std::env::var_os("STRONGROOM_E2E").is_none_or(|value| value != "required"),
        "{test} cannot run: {why}, and STRONGROOM_E2E=required"
    );
    print_uncaptured(&format!("skipped: {test}: {why}"));
}

/// Prints a line to standard error, bypassing the test runner's output capture.
pub fn print_uncaptured(line: &str) {
    // A failed write means that the output has no reader.
    let _ = writeln!(std::io::stderr(), "{line}");
}

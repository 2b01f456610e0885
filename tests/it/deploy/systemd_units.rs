//! Checks that the systemd units are valid and hardened.

use std::path::PathBuf;
use std::process::Command;

use tests::host::binary::{strongroom, workspace};
use tests::skip::{skip, systemd_analyze};

/// Maximum exposure score from `systemd-analyze security` for each unit, in tenths: 0 is fully
/// sandboxed and 100 is unrestricted.
const EXPOSURE: [(&str, u32); 2] = [("strongroom-coordinator", 15), ("strongroom-agent", 20)];

fn unit(name: &str) -> PathBuf {
    workspace().join("deploy/systemd").join(format!("{name}.service"))
}

#[tests::second_tier]
fn units_are_accepted_by_systemd_and_hardened() {
    if let Err(reason) = systemd_analyze() {
        skip("units_are_accepted_by_systemd_and_hardened", &reason);
        return;
    }
    let directory = tempfile::tempdir().expect("a directory");
    for (name, exposure) in EXPOSURE {
        // The binary is not installed, so use the path of the built one.
        let text = std::fs::read_to_string(unit(name)).expect("the unit");
        let binary = strongroom();
        let text = text.replace("/usr/bin/strongroom", binary.to_str().expect("UTF-8"));
        let path = directory.path().join(format!("{name}.service"));
        std::fs::write(&path, text).expect("a file");
        let threshold = format!("--threshold={exposure}");
        for arguments in [&["verify", "--man=no"][..], &["security", "--offline=true", &threshold]]
        {
            let done = Command::new("systemd-analyze")
                .args(arguments)
                .arg(&path)
                .output()
                .expect("systemd-analyze runs");
            let stderr = String::from_utf8_lossy(&done.stderr);
            assert!(done.status.success(), "{name}: {arguments:?}: {stderr}");
            // `verify` only warns about unknown settings, so require empty stderr.
            assert_eq!(stderr, "", "{name}: {arguments:?}");
        }
    }
}

/// Checks the settings that users rely on, independently of `systemd-analyze`.
#[tests::second_tier]
fn units_restart_on_transient_failures_and_stop_gracefully() {
    for (name, _) in EXPOSURE {
        let text = std::fs::read_to_string(unit(name)).expect("the unit");
        for line in [
            "Restart=on-failure",
            "RestartPreventExitStatus=2 4 6 7",
            "StartLimitIntervalSec=0",
            "KillSignal=SIGTERM",
            "ExecReload=/bin/sh -c \"kill -HUP $MAINPID\"",
            // Allows time to transfer leadership, drain for five seconds and shut down cleanly.
            "TimeoutStopSec=60",
            "NoNewPrivileges=yes",
            "ProtectSystem=strict",
            "StateDirectoryMode=0700",
            "LimitCORE=0",
        ] {
            assert!(text.lines().any(|found| found == line), "{name} lacks {line}");
        }
        // A full disk is temporary, so its exit code must not prevent restarts.
        let useless = text.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
        let no_space = proto_types::Code::NoSpace.exit_code().to_string();
        assert!(!useless.expect("some are").split(' ').any(|code| code == no_space));
        let start = text.lines().find_map(|line| line.strip_prefix("ExecStart=")).expect("a start");
        let arguments: Vec<&str> = start.split_whitespace().skip(1).collect();
        let known =
            Command::new(strongroom()).args(arguments).arg("--help").output().expect("it runs");
        assert!(known.status.success(), "{start}: {}", String::from_utf8_lossy(&known.stderr));
    }
}

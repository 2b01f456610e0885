//! Tests the parts of the macOS port that can run on Linux.

use std::process::Command;

use cli::args::{ParseOutcome, parse};

#[test]
fn smoke_test_passes_with_native_and_portable_code() {
    for platform in ["linux", "macos"] {
        let mut smoke = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/smoke"));
        smoke.arg(env!("CARGO_BIN_EXE_strongroom")).env("STRONGROOM_TEST_PLATFORM", platform);
        let done = smoke.output().expect("the script runs");
        let stderr = String::from_utf8_lossy(&done.stderr);
        assert_eq!(
            String::from_utf8_lossy(&done.stdout),
            "smoke: passed\n",
            "{platform}: {stderr}"
        );
    }
}

#[test]
fn only_server_commands_are_refused_without_linux() {
    for (line, is_refused) in [
        ("coordinator run", true),
        ("agent run --config agent.toml", true),
        ("agent enroll --token-file token --dir agent", true),
        ("dev", true),
        ("fleet init --name prod --recovery-pub r.pub --dir d --listen 127.0.0.1:7401", true),
        ("fleet renew --config coordinator.toml", true),
        ("fleet recover --from s3://b/p --shares --dir d --listen 127.0.0.1:7401", true),
        ("fleet recover --namespace strongroom --shares", false),
        ("fleet confirm-time", false),
        ("agent rbac --config agent.toml", false),
        ("key init", false),
        ("status", false),
    ] {
        let arguments = std::iter::once("strongroom").chain(line.split(' ')).map(Into::into);
        let ParseOutcome::Run(command) = parse(arguments) else { panic!("cannot parse {line}") };
        assert!(cli::check_platform(&command, true).is_ok(), "{line}");
        assert_eq!(cli::check_platform(&command, false).is_err(), is_refused, "{line}");
    }
}

//! Tests help, version output, usage errors and broken pipes.

use std::process::Stdio;

use crate::{broken_pipe, run, strongroom};

#[test]
fn help_fits_one_screen_and_names_every_command() {
    let help = run(["--help"]);
    assert_eq!((help.code, help.stderr.as_str()), (0, ""));
    assert_eq!(run(["-h"]).stdout, help.stdout);
    let lines: Vec<&str> = help.stdout.lines().collect();
    assert!(lines.len() <= 40 && lines.iter().all(|line| line.len() <= 80), "{}", help.stdout);
    let names = lines.iter().flat_map(|line| line.split("  ")).flat_map(|cell| cell.split(", "));
    let names: Vec<&str> = names.map(str::trim).collect();
    for command in <cli::args::Cli as clap::CommandFactory>::command().get_subcommands() {
        assert!(command.is_hide_set() || names.contains(&command.get_name()), "{command}");
    }
    let exit_codes = run(["explain", "exit-codes"]).stdout;
    assert!(exit_codes.contains("\n  7  wrong or missing key\n"), "{exit_codes}");
    let version = format!("strongroom {}", env!("CARGO_PKG_VERSION"));
    assert!(run(["--version"]).stdout.starts_with(&version));
    for args in [
        &["restore", "--help"][..],
        &["backup", "now", "--help"],
        &["dev", "--help"],
        &["user", "list", "--help"],
        &["backup", "show", "--help"],
        &["finding", "clear", "--help"],
        &["coordinator", "run", "--help"],
    ] {
        assert_eq!(run(args).code, 0, "{args:?}");
    }
}

#[test]
fn yaml_output_has_the_data_of_json_output() {
    for args in [&["version"][..], &["explain"], &["explain", "nonsense"], &["frobnicate"]] {
        let [json, yaml] = ["-ojson", "-oyaml"].map(|format| run([args, &[format]].concat()));
        assert_eq!(json.code, yaml.code);
        let (json, yaml) = (json.stdout + &json.stderr, yaml.stdout + &yaml.stderr);
        assert!(!yaml.starts_with('{'), "{yaml}");
        let json: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!(serde_saphyr::from_str::<serde_json::Value>(&yaml).unwrap(), json, "{args:?}");
    }
}

#[test]
fn usage_errors_keep_their_line_breaks() {
    let error = run(["status", "--wiat"]).stderr;
    assert!(error.contains("\n  tip: ") && error.contains("\nUsage: strongroom status"), "{error}");
}

#[test]
fn usage_errors_exit_2_with_a_one_line_message() {
    for (args, expected) in [
        (&[][..], "command"),
        (&["frobnicate"], "'frobnicate'"),
        (&["status", "--loud"], "'--loud'"),
        (&["key", "attest"], "--recovery-pub"),
        (&["backup", "show", "non@sense"], "\"non@sense\""),
        (&["backup", "now", "--socket", "x", "--limit-rate", "fast"], "\"fast\""),
        (&["backup", "now"], "--socket"),
        (&["cluster", "register", "UPPER", "--signing-key", "x"], "\"UPPER\""),
        (&["cluster", "register", "a", "--signing-key", "x", "--label", "k"], "KEY=VALUE"),
        (&["restore", "a", "--kek", "k"], "no restore target"),
        (&["backup", "verify"], "no backup"),
        (&["backup", "show"], "no backup"),
        (&["finding", "clear"], "--kind"),
        (&["finding", "clear", "--kind", "a", "--cluster", "b", "--node", "1"], "--node"),
        (&["dev", "--once"], "--source-dir"),
        (&["dev", "--tour", "--once", "--source-dir", "a", "--restore-to", "b"], "--tour"),
        (&["dev", "--tour", "--clean"], "--tour"),
        (&["--log-level", "a=b=c", "status"], "--log-level"),
    ] {
        let ran = run(args);
        assert_eq!(ran.code, 2, "{args:?}: {}", ran.stderr);
        assert!(ran.stderr.starts_with("error[INVALID_ARGUMENT]: "), "{args:?}: {}", ran.stderr);
        let first = ran.stderr.lines().next().unwrap();
        assert!(first.contains(expected), "{args:?}: {first}");
        assert_eq!(ran.stdout, "", "{args:?}");
    }
}

#[test]
fn usage_errors_honor_json_output() {
    for args in [
        &["--output", "json", "frobnicate"][..],
        &["frobnicate", "--output=json"],
        &["frobnicate", "-o", "json"],
        &["frobnicate", "-ojson"],
        &["frobnicate", "-o=json"],
    ] {
        let ran = run(args);
        assert_eq!(ran.code, 2);
        assert_eq!(ran.error()["code"], "INVALID_ARGUMENT", "{args:?}");
    }
    let by_environment =
        strongroom().env("STRONGROOM_OUTPUT", "json").arg("status").output().unwrap();
    let error: serde_json::Value = serde_json::from_slice(&by_environment.stderr).unwrap();
    assert_eq!(error["error"]["code"], "INVALID_ARGUMENT");
}

#[test]
fn a_broken_pipe_is_not_an_error() {
    let ran =
        strongroom().arg("--help").stdout(broken_pipe()).stderr(Stdio::piped()).output().unwrap();
    assert_eq!(ran.status.code(), Some(0));
    assert_eq!(String::from_utf8_lossy(&ran.stderr), "");
}

#[test]
fn help_and_version_work_as_commands() {
    for verb in [&[][..], &["restore"], &["backup", "show"], &["fleet", "authority"]] {
        let (by_verb, by_option) =
            (run([&["help"], verb].concat()), run([verb, &["--help"]].concat()));
        assert_eq!((by_verb.code, &by_verb.stdout), (0, &by_option.stdout), "{verb:?}");
        let (own, common) = by_verb.stdout.split_once("\nCommon options:\n").unwrap();
        assert!(common.contains("--user-dir") && !own.contains("--log-level"), "{verb:?}");
    }
    assert_eq!(run(["help", "frobnicate"]).code, 2);
    assert_eq!(run(["version"]).stdout, run(["--version"]).stdout);
    let version: serde_json::Value =
        serde_json::from_str(&run(["version", "--output", "json"]).stdout).unwrap();
    assert_eq!(version["version"], env!("CARGO_PKG_VERSION"));
    assert!(version.get("commit").is_some(), "{version}");
}

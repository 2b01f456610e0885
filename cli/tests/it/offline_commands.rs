//! Tests commands without a running fleet: local validation, and errors that name the unreachable
//! component.

use crate::{run_in, strongroom};

#[test]
fn backup_now_reports_an_unreachable_agent() {
    let directory = tempfile::tempdir().unwrap();
    let args = ["--output", "json", "backup", "now", "--socket", "agent.sock", "--full"];
    let ran = run_in(directory.path(), args.into_iter().chain(["--limit-rate", "16MiB"]));
    assert_eq!(ran.code, 3, "{}", ran.stderr);
    assert_eq!(ran.error()["code"], "UNAVAILABLE");
    assert!(ran.error()["message"].as_str().unwrap().contains("agent.sock"));
}

#[test]
fn restore_rejects_missing_or_conflicting_selectors() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(run_in(directory.path(), ["agent", "init", "--dir", "agent"]).code, 0);
    let restore = |args: &[&str]| {
        let mut all = vec!["restore", "--to", "out", "--kek", "agent/kek.key"];
        all.extend(args);
        run_in(directory.path(), all)
    };
    for (args, expected) in [
        (&[][..], "--from FILE"),
        (&["--at", "14:05"], "--from FILE"),
        (&["--cluster", "a", "--at", "tomorrow"], "\"tomorrow\""),
        (&["--cluster", "a", "--at", "now", "--backup", "1"], "'--at <TIME>'"),
        (&["--cluster", "a", "--from", "file"], "--from FILE"),
        (&["--at", "now", "--from", "file"], "--from FILE"),
        (&["a@1", "--from", "file"], "--from FILE"),
        (&["a", "--deleted", "--since", "1h", "--partial"], "--partial"),
        (&["a", "--from", "ftp://none"], "s3://BUCKET/PREFIX"),
        (&["a", "--fingerprint", "abc"], "--fingerprint"),
        (&["--backup", "7"], "cluster name"),
        (&["--backup", "a"], "CLUSTER@NUMBER"),
        (&["--cluster", "a", "--backup", "b@1"], "b@1"),
        (&["--cluster", "a", "--include", "*[z-"], "--include: "),
        (&["--cluster", "a", "--on-conflict", "ask"], "invalid value 'ask'"),
        (&["a", "--cluster", "a"], "--cluster"),
        (&["a@1", "--at", "now"], "--at"),
        (&["a", "secret", "db"], "KIND/NAME"),
        (&["a", "secret/db", "-l", "x"], "--selector"),
        (&["a", "secret/db", "-n", "b,c"], "more than one"),
        (&["a", "secret/db", "--to-vault"], "--include"),
        // Flags that do not apply to a directory target, then invalid label selectors.
        (&["--cluster", "a", "--map-namespace", "shop=x"], "'--map-namespace'"),
        (&["--cluster", "a", "--into-cluster", "b"], "'--into-cluster'"),
        (&["--cluster", "a", "--context", "b"], "'--context'"),
        (&["--cluster", "a", "--kubeconfig", "f"], "'--kubeconfig'"),
        (&["--cluster", "a", "--socket", "s"], "'--socket'"),
        (&["--cluster", "a", "--selector", "x=1", "--selector", "x=2"], "\"2\""),
        (&["--cluster", "a", "--selector", "x=1,x==2"], "\"2\""),
        (&["--cluster", "a", "--selector", "x>1"], "\"x>1\""),
        (&["--cluster", "a", "--selector", "x in (1,2"], "\"x in (1,2\""),
    ] {
        let ran = restore(args);
        assert_eq!(ran.code, 2, "{args:?}: {}", ran.stderr);
        assert!(ran.stderr.contains(expected), "{args:?}: {}", ran.stderr);
    }
}

#[test]
fn what_kubernetes_variables_set_is_ignored_for_directories() {
    let mut command = strongroom();
    command.env("KUBECONFIG", "nowhere").env("STRONGROOM_SOCKET", "nowhere");
    let args = ["restore", "--from", "none.srx", "--to", "out", "--kek", "none.key"];
    let ran = command.args(args).output().unwrap();
    let stderr = String::from_utf8(ran.stderr).unwrap();
    assert!(stderr.starts_with("error[KEY_MISSING]"), "{stderr}");
}

#[test]
fn empty_variables_are_treated_as_unset() {
    const VARIABLES: [&str; 6] = [
        "KUBECONFIG",
        "STRONGROOM_SOCKET",
        "STRONGROOM_OUTPUT",
        "STRONGROOM_USER_DIR",
        "STRONGROOM_OPERATOR_DIR",
        "HOME",
    ];
    for (args, expected) in [
        (&["restore", "--cluster", "harbour", "--to-kubernetes"][..], "--kek"),
        (&["status"], "HOME"),
    ] {
        let mut command = strongroom();
        command.envs(VARIABLES.map(|name| (name, "")));
        let ran = command.args(args).output().unwrap();
        let stderr = String::from_utf8(ran.stderr).unwrap();
        assert!(stderr.contains(expected), "{args:?}: {stderr}");
    }
}

#[test]
fn a_non_export_file_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(run_in(directory.path(), ["agent", "init", "--dir", "agent"]).code, 0);
    std::fs::write(directory.path().join("file"), "something else entirely").unwrap();
    for args in [
        &["restore", "--from", "file", "--to", "out", "--kek", "agent/kek.key"][..],
        &["backup", "verify", "--from", "file"],
        &["backup", "show", "--from", "file"],
    ] {
        let ran = run_in(directory.path(), args);
        assert_eq!(ran.code, 6, "{args:?}: {}", ran.stderr);
        assert!(ran.stderr.contains("not a strongroom export"), "{args:?}: {}", ran.stderr);
    }
    assert!(!directory.path().join("out").exists());
}

#[test]
fn dev_rejects_unsafe_data_and_target_directories() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    std::fs::create_dir_all(at("source")).unwrap();
    std::fs::write(at("source/config.yaml"), "replicas: 3").unwrap();
    std::fs::create_dir_all(at("mine")).unwrap();
    std::fs::write(at("mine/thesis"), "precious").unwrap();
    for (out, data, code, expected) in [
        ("mine", "state", 8, "mine"),
        ("out", "mine", 4, "thesis"),
        ("source/out", "state", 2, "source/out"),
    ] {
        let ran = run_in(
            directory.path(),
            ["dev", "--once", "--source-dir", "source", "--restore-to", out, "--data", data],
        );
        assert_eq!(ran.code, code, "{}", ran.stderr);
        assert!(ran.stderr.contains(expected), "{}", ran.stderr);
    }
    assert_eq!(std::fs::read_to_string(at("mine/thesis")).unwrap(), "precious");
    assert!(!at("state").exists());
}

#[test]
fn findings_commands_require_user_credentials() {
    let directory = tempfile::tempdir().unwrap();
    for args in [&["finding", "list"][..], &["finding", "clear", "--kind", "disk-full"]] {
        let ran = run_in(directory.path(), ["--user-dir", "nowhere"].iter().chain(args));
        assert_eq!(ran.code, 2, "{args:?}: {}", ran.stderr);
        assert!(ran.stderr.starts_with("error[INVALID_CONFIG]: "), "{}", ran.stderr);
        assert!(ran.stderr.contains("nowhere/operator.toml"), "{}", ran.stderr);
    }
}

#[test]
fn the_removed_variable_for_the_user_directory_is_refused() {
    for (new, old, line, expected) in [
        ("/new", "", "status", "/new/operator.toml"),
        ("/new", "", "--user-dir /flag backup list", "/flag/operator.toml"),
        ("", "/old", "status", "set STRONGROOM_USER_DIR instead"),
        ("/new", "/old", "status", "set STRONGROOM_USER_DIR instead"),
    ] {
        let variables = [("STRONGROOM_USER_DIR", new), ("STRONGROOM_OPERATOR_DIR", old)];
        let ran = strongroom().envs(variables).args(line.split(' ')).output().unwrap();
        let text = String::from_utf8(ran.stderr).unwrap();
        assert_eq!(ran.status.code(), Some(2), "{text}");
        assert!(text.contains(expected), "{variables:?} {line}: {text}");
    }
}

#[test]
fn every_time_flag_prints_the_parsed_time() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(run_in(directory.path(), ["agent", "init", "--dir", "agent"]).code, 0);
    let restore = ["restore", "--cluster", "a", "--to", "out", "--kek", "agent/kek.key", "--at"];
    let export = ["backup", "export", "--data-dir", "agent", "--out", "out", "--at"];
    let run = |args: &[&str], moment: &str| {
        let mut command = strongroom();
        command.current_dir(directory.path()).env("TZ", "Europe/Berlin");
        command.args(["--user-dir", "nowhere"]).args(args).arg(moment);
        let ran = command.output().unwrap();
        assert!(!ran.status.success(), "{args:?}");
        String::from_utf8(ran.stderr).unwrap()
    };
    for (args, option) in [(&restore[..], "--at"), (&export, "--at")] {
        let stderr = run(args, "2020-12-24 00:50");
        let understood = format!("{option} is 2020-12-24 00:50:00 +01:00 (");
        assert!(stderr.starts_with(&understood), "{args:?}: {stderr}");
    }
    for (args, option, day) in [
        (&restore[..], "--at", "23:59:59"),
        (&export, "--at", "23:59:59"),
        (&["audit", "list", "--since"], "--since", "00:00:00"),
        (&["audit", "list", "--until"], "--until", "23:59:59"),
    ] {
        let stderr = run(args, "2020-12-24");
        assert!(stderr.starts_with(&format!("{option} is 2020-12-24 {day} +01:00 (")), "{stderr}");
        let refused = run(args, "12/24/2020");
        assert!(refused.starts_with("error[INVALID_ARGUMENT]: "), "{refused}");
        let parts = [option, "\"12/24/2020\"", "ambiguous"];
        assert!(parts.iter().all(|part| refused.contains(part)), "{refused}");
    }
    let hold = ["backup", "hold", "a@1", "--until"];
    assert!(run(&hold, "2035-06-30").starts_with("--until is 2035-06-30 23:59:59 +02:00 (in "));
    assert!(run(&hold, "2020-06-30").contains("past"));
}

//! Tests that config errors report the file, line, key and suggested fix.

use std::path::Path;

use crate::{CliRunOutput, run_in};

const AGENT: &str = "cluster = \"a\"\ncoordinators = [\"127.0.0.1:1\"]\nstate_dir = \".\"\n\
    recovery_key = \"recovery.pub\"\n[tls]\nca = \"c\"\ncertificate = \"c\"\nkey = \"k\"\n\
    [[sources]]\nkind = \"directory\"\npath = \"x\"\n";
const USER_CONFIG: &str = "coordinators = [\"127.0.0.1:1\"]\n[tls]\nca = \"c\"\ncertificate = \"c\"\n\
    key = \"k\"\n";

fn run_with_config(directory: &Path, name: &str, text: &str, words: &[&str]) -> CliRunOutput {
    std::fs::write(directory.join(name), text).unwrap();
    run_in(directory, words)
}

#[test]
fn config_errors_name_file_line_key_and_remedy() {
    let directory = tempfile::tempdir().unwrap();
    let agent = |text: &str| {
        run_with_config(
            directory.path(),
            "agent.toml",
            text,
            &["agent", "run", "--config", "agent.toml"],
        )
    };
    let coordinator = |text: &str| {
        let words = ["coordinator", "run", "--config", "coordinator.toml"];
        run_with_config(directory.path(), "coordinator.toml", text, &words)
    };
    let user = |text: &str| {
        run_with_config(directory.path(), "operator.toml", text, &["--user-dir", ".", "status"])
    };
    for (ran, expected) in [
        (agent(&AGENT.replace("path =", "pathh =")), &["agent.toml", "11", "pathh", "path"][..]),
        (agent(&AGENT.replace("state_dir", "statedir")), &["agent.toml", "3", "statedir"]),
        (agent("cluster = \"a\"\n"), &["agent.toml", "`coordinators`"]),
        (agent("cluster = \n"), &["agent.toml", "1"]),
        (agent(&AGENT.replace("\"directory\"", "\"tape\"")), &["agent.toml", "tape"]),
        (coordinator("node_idd = 1\n"), &["coordinator.toml", "line 1", "node_idd", "remove"]),
        (coordinator("node_id = 1\n"), &["coordinator.toml", "`name`"]),
        (user(&USER_CONFIG.replace("ca =", "caa =")), &["operator.toml line 3", "caa", "`ca`?"]),
        (user("[tls]\n"), &["operator.toml", "`ca`"]),
        (
            user(&USER_CONFIG.replace("[\"127.0.0.1:1\"]", "[]")),
            &["operator.toml", "coordinators", "HOST:PORT"],
        ),
        (user(&USER_CONFIG.replace("[\"127.0.0.1:1\"]", "7")), &["operator.toml line 1", "type"]),
    ] {
        assert_eq!(ran.code, 2, "{}", ran.stderr);
        assert!(ran.stderr.starts_with("error[INVALID_CONFIG]: "), "{}", ran.stderr);
        for words in expected {
            assert!(ran.stderr.contains(words), "{words}: {}", ran.stderr);
        }
    }
}

#[test]
fn missing_files_are_reported_with_a_fix() {
    let directory = tempfile::tempdir().unwrap();
    let ran = run_in(directory.path(), ["--user-dir", "nowhere", "status"]);
    assert_eq!(ran.code, 2);
    assert!(ran.stderr.starts_with("error[INVALID_CONFIG]: "), "{}", ran.stderr);
    assert!(ran.stderr.contains("nowhere/operator.toml"), "{}", ran.stderr);
    assert!(ran.stderr.contains("--user-dir"), "{}", ran.stderr);
    for words in
        [["agent", "run", "--config", "absent"], ["coordinator", "run", "--config", "absent"]]
    {
        let ran = run_in(directory.path(), words);
        assert_eq!(ran.code, 2, "{}", ran.stderr);
        assert!(ran.stderr.starts_with("error[INVALID_CONFIG]: "), "{}", ran.stderr);
        assert!(ran.stderr.contains("absent"), "{}", ran.stderr);
    }
    std::fs::write(directory.path().join("operator.toml"), USER_CONFIG).unwrap();
    let ran = run_in(directory.path(), ["--user-dir", ".", "status"]);
    assert_eq!(ran.code, 4, "{}", ran.stderr);
    assert!(ran.stderr.contains(" ./c: "), "{}", ran.stderr);
}

//! Tests include and exclude patterns for files: unmatched patterns are reported, and printed
//! restore commands work in every shell.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use serde_json::json;
use tests::cli::Cli;
use tests::{Agent, SharedFleet};

use crate::cli::warnings::warnings;

#[tests::simulated]
async fn filters_without_a_match_are_reported() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    std::fs::create_dir(source.join("cache1")).expect("created");
    for name in ["a", "b"] {
        std::fs::write(source.join(name), name).expect("written");
    }
    let table = format!(
        "[[sources]]\nkind = \"directory\"\npath = {source:?}\nexclude = [\"cache*/\", \"*.tpm\"]\n"
    );
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &source, &table).await;
    agent.backup().await;
    let findings = agent.findings().await;
    assert_eq!(findings[0]["kind"], "source-pattern-unused", "{findings}");
    assert!(
        findings[0]["message"].as_str().is_some_and(|text| text.starts_with("1 ")),
        "{findings}"
    );

    let flags = ["--include", "a", "--include", "b", "--exclude", "b", "--exclude", "*.bak"];
    let report = agent.restore(&flags, &fleet.scratch("out")).await.success().json();
    assert_eq!(report["unmet"], json!(["--include b", "--exclude *.bak"]));
    assert_eq!(warnings(&report).len(), 2, "{report}");

    let erased = agent.cli.run(&["cluster", "erased", "nosuch"]).await.success();
    assert_eq!(warnings(&serde_json::from_str(&erased.stderr).expect("JSON")).len(), 1);
}

#[tests::second_tier]
async fn filters_printed_by_history_work_in_every_shell() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    let names: [&[u8]; 8] = [
        b"red\x1b[31m.conf",
        b"line\n*",
        br"line\n*",
        br"a\\b[",
        br"it\'s",
        br"end\",
        b"\xff\xfe",
        b"$(x) {a,b}\t!",
    ];
    for name in names {
        std::fs::write(source.join(OsStr::from_bytes(name)), name).expect("written");
    }
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    agent.backup().await;
    let kek = agent.kek();
    let history = [
        "history",
        "*",
        "--output=wide",
        "--cluster",
        &agent.cluster,
        "--kek",
        kek.to_str().expect("UTF-8"),
    ];
    let table = Cli::finish(agent.cli.table_command(&history)).await.success().stdout;
    let commands = table.lines().filter_map(|line| Some(&line[line.find("strongroom restore")?..]));
    let commands: Vec<&str> = commands.filter(|command| command.contains("--include")).collect();
    assert_eq!(commands.len(), names.len(), "{table}");

    let program = agent.cli.command(&[""; 0]);
    let words = std::iter::once(program.get_program()).chain(program.get_args());
    let program = words.map(|word| format!("{word:?}")).collect::<Vec<_>>().join(" ");
    // CI has all three; `shells` reports a missing one.
    for shell in ["bash", "zsh", "fish"]
        .into_iter()
        .filter(|shell| Command::new(shell).arg("--version").output().is_ok())
    {
        let mut restored = Vec::new();
        for (number, command) in commands.iter().enumerate() {
            let directory = fleet.scratch(&format!("{shell}-{number}"));
            let mut run = Command::new(shell);
            run.arg("-c").arg(command.replacen("strongroom", &program, 1)).current_dir(&directory);
            let done = Cli::finish(run).await;
            assert_eq!(done.exit, 0, "{shell}: {command}: {}", done.stderr);
            let files = std::fs::read_dir(directory.join("restored")).expect("listed");
            restored.extend(
                files.map(|file| std::fs::read(file.expect("listed").path()).expect("read")),
            );
        }
        let mut expected = names.to_vec();
        expected.sort_unstable();
        restored.sort_unstable();
        assert_eq!(restored, expected, "{shell}");
    }
}

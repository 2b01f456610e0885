//! Tests `restore --at before-deletion` with files.

use std::collections::BTreeMap;

use proto_types::Code;
use tests::{Agent, Fleet};

#[tests::simulated(second_tier)]
async fn before_deletion_finds_deleted_files() {
    let fleet = Fleet::start_single().await;
    let source = fleet.scratch("source");
    std::fs::create_dir(source.join("conf")).expect("made");
    let write = |name: &str, text: &str| std::fs::write(source.join(name), text).expect("written");
    let remove = |name: &str| std::fs::remove_file(source.join(name)).expect("removed");
    for name in ["conf/a", "conf/b", "conf/c", "conf/d", "early", "late", "log"] {
        write(name, "one");
    }
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    let before_early = agent.backup().await;
    remove("early");
    write("late", "second");
    write("conf/a", "second");
    let before_conf = agent.backup().await;
    agent.cli.json(&["cluster", "rotate-kek", "harbour"]).await;
    remove("conf/a");
    agent.backup().await;
    remove("conf/b");
    let before_late = agent.backup().await;
    for name in ["conf/c", "conf/d", "late"] {
        remove(name);
    }
    write("new", "one");
    // The deletions are further back than the first batch of a search.
    let mut newest = 0;
    for length in 4..24 {
        write("log", &"x".repeat(length));
        newest = agent.backup().await;
    }

    let out = fleet.scratch("out");
    let restore = async |patterns: &str| {
        let mut flags = vec!["--at", "before-deletion"];
        flags.extend(patterns.split_whitespace().flat_map(|pattern| ["--include", pattern]));
        agent.restore(&flags, &out.join(format!("of {patterns}"))).await
    };
    let expected = BTreeMap::from([
        ("early", before_early),
        ("late", before_late),
        ("early late", before_early),
        ("conf", before_conf),
        ("log", newest),
    ]);
    for (patterns, sequence) in expected {
        let report = restore(patterns).await.success().json();
        assert_eq!(report["point"], format!("harbour@{sequence}"), "{patterns}");
    }
    assert_eq!(std::fs::read(out.join("of conf/conf/a")).expect("restored"), b"second");
    restore("never").await.assert_refused("no such file", Code::NothingMatches, &["never"]);
    restore("early new").await.assert_refused("no overlap", Code::NothingMatches, &["separate"]);
    restore("").await.assert_refused("no selection", Code::InvalidArgument, &["--include"]);

    let (kek, file) = (agent.kek(), out.join("export"));
    let (kek, file) = (kek.to_str().expect("UTF-8"), file.to_str().expect("UTF-8"));
    let from_file =
        ["restore", "--from", file, "--at", "before-deletion", "--to", file, "--kek", kek];
    agent.cli.run(&from_file).await.assert_refused("an export", Code::InvalidArgument, &["--at"]);
    let export = ["backup", "export", "harbour", "--at", "before-deletion", "--out", file];
    let refused = agent.cli.run(&export).await;
    refused.assert_refused("another command", Code::InvalidArgument, &["strongroom restore"]);
}

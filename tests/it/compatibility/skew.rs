//! Tests that released CLIs can save snapshots from upgraded coordinators.

use std::path::{Path, PathBuf};

use proto_types::{Code, Level};
use tests::fleet::NODES;
use tests::skip::skip;
use tests::tree::{Tree, assert_same};
use tests::wait::until_true;
use tests::{Agent, Fleet, TestFleetSettings, released};

use crate::retention::pruning::text;

const POLICY: &str = "version: 1\npolicies:\n  - {name: all, clusters: {}, keep: {daily: 7}}\n";

#[tokio::test(flavor = "multi_thread")]
async fn compatibility_old_cli_saves_snapshot_or_reports_version() {
    let releases = match released::all() {
        Ok(releases) => releases,
        Err(why) => return skip("compatibility_old_cli_saves_snapshot_or_reports_version", &why),
    };
    let directory = tempfile::tempdir().expect("a directory");
    let programs: Vec<PathBuf> = releases.iter().map(|r| r.unpack(directory.path())).collect();
    tokio::join!(save_at_level(7, &programs), save_at_level(Level::NEWEST.get(), &programs));
}

async fn save_at_level(level: u16, programs: &[PathBuf]) {
    let extra = format!("[upgrade]\nlevel_max = {level}\n");
    let mut fleet =
        Fleet::start_with(TestFleetSettings { extra, ..TestFleetSettings::default() }).await;
    until_true("the level rises", async || fleet.status(1).await.level == u32::from(level)).await;
    let (cli, source, files) = (fleet.admin_cli(), fleet.scratch("source"), fleet.scratch("files"));
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    for content in ["first", "second"] {
        std::fs::write(source.join("app.yaml"), content).expect("written");
        agent.backup().await;
    }
    // The cached result of this command has a kind that release 47aa29c does not know.
    cli.json(&["cluster", "label", "harbour", "env=prod"]).await;
    let save = async |program: &Path, name: &str| {
        let file = files.join(name);
        let arguments = ["snapshot", "save", text(&file), "--include-bundles"];
        (cli.with_program(program).run(&arguments).await, file)
    };

    // Without a policy, level 6 can represent the state.
    let mut saved = Vec::new();
    for (number, old) in programs.iter().enumerate() {
        let (done, file) = save(old, &number.to_string()).await;
        assert_eq!(done.success().json()["state"]["points"], 2);
        saved.push(file);
    }

    // A snapshot without the policy would restore a different fleet.
    let policy = files.join("policy.yaml");
    std::fs::write(&policy, POLICY).expect("written");
    cli.json(&["policy", "apply", text(&policy)]).await;
    let (done, newer) = save(&cli.program(), "newer").await;
    let _ = done.success();
    for old in programs {
        let (done, file) = save(old, "refused").await;
        done.assert_refused("a policy", Code::UnsupportedVersion, &["newer strongroom"]);
        assert!(!file.exists());
        if level > 7 {
            let done = cli.with_program(old).run(&["snapshot", "inspect", text(&newer)]).await;
            done.assert_refused("a newer file", Code::UnsupportedVersion, &["newer strongroom"]);
        }
    }
    // A fleet that can still be rolled back saves files that the previous release reads.
    if let Some(old) = programs.iter().find(|old| level == 7 && text(old).ends_with("06320ed")) {
        cli.with_program(old).json(&["snapshot", "inspect", text(&newer)]).await;
    }

    // The converted snapshot is enough after losing every coordinator.
    agent.kill();
    for id in NODES {
        fleet.node_mut(id).kill();
        std::fs::remove_dir_all(fleet.node(id).data()).expect("removed");
    }
    fleet.start_all();
    fleet.ready().await;
    let key = fleet.recovery_files();
    cli.json(&["snapshot", "restore", text(&saved[0]), "--recovery-key", text(&key)]).await;
    let to = fleet.scratch("restored");
    let _ = agent.restore(&[], &to).await.success();
    assert_same(&Tree::read(&source), &Tree::read(&to));
    assert_eq!(cli.json(&["cluster", "list"]).await[0]["labels"]["env"], "prod");
}

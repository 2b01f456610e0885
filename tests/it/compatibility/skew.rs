//! Tests that released CLIs can save snapshots from upgraded coordinators.

use std::path::Path;

use proto_types::{Code, Level};
use tests::host::released;
use tests::host::released::{LEVEL_0_2_0, ReleasedVersion};
use tests::host::tree::{Tree, assert_same};
use tests::wait::until_true;
use tests::{Agent, Fleet, TestFleetSettings, text};

const POLICY: &str = "version: 1\npolicies:\n  - {name: all, clusters: {}, keep: {daily: 7}}\n";

#[tests::second_tier(flavor = "multi_thread")]
async fn compatibility_old_cli_saves_snapshot_or_reports_version() {
    let releases = released::all("compatibility_old_cli_saves_snapshot_or_reports_version");
    if !releases.is_empty() {
        tokio::join!(save_at_level(7, releases), save_at_level(Level::NEWEST.get(), releases));
    }
}

async fn save_at_level(level: u16, releases: &[ReleasedVersion]) {
    let extra = format!("[upgrade]\nlevel_max = {level}\n");
    let mut fleet =
        Fleet::start_with(TestFleetSettings { extra, ..TestFleetSettings::single() }).await;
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
    for release in releases {
        let (done, file) = save(&release.program, &release.commit).await;
        assert_eq!(done.success().json()["state"]["points"], 2);
        saved.push(file);
    }

    // A snapshot without the policy would restore a different fleet.
    let policy = files.join("policy.yaml");
    std::fs::write(&policy, POLICY).expect("written");
    cli.json(&["policy", "apply", text(&policy)]).await;
    let (done, newer) = save(&cli.program(), "newer").await;
    let _ = done.success();
    for release in releases {
        let supports_level = release.level.get() >= level;
        let (done, file) = save(&release.program, &format!("{}-policy", release.commit)).await;
        // Releases before 0.2.0 do not send their level, so they count as level 6.
        if release.level >= LEVEL_0_2_0 {
            let _ = done.success();
            // Only a release with a lower level receives a converted snapshot.
            saved.extend((!supports_level).then_some(file));
        } else {
            done.assert_refused("a policy", Code::UnsupportedVersion, &["newer strongroom"]);
            assert!(!file.exists());
        }
        let (old, inspect) =
            (cli.with_program(&release.program), ["snapshot", "inspect", text(&newer)]);
        if supports_level {
            // A fleet that can still be rolled back saves files that the previous release reads.
            old.json(&inspect).await;
        } else if level > 7 {
            let done = old.run(&inspect).await;
            done.assert_refused("a newer file", Code::UnsupportedVersion, &["newer strongroom"]);
        }
    }

    // A converted snapshot is enough after losing every coordinator.
    agent.kill();
    fleet.node_mut(1).kill();
    std::fs::remove_dir_all(fleet.node(1).data()).expect("removed");
    fleet.start_and_wait().await;
    let key = fleet.recovery_files();
    let converted = if level == 7 { saved.first() } else { saved.last() }.expect("a snapshot");
    cli.json(&["snapshot", "restore", text(converted), "--recovery-key", text(&key)]).await;
    let to = fleet.scratch("restored");
    let _ = agent.restore(&[], &to).await.success();
    assert_same(&Tree::read(&source), &Tree::read(&to));
    assert_eq!(cli.json(&["cluster", "list"]).await[0]["labels"]["env"], "prod");
}

//! Tests that retention keeps the last good backup despite damage, data loss and old agents, and
//! that `status` reports these conditions.

use std::path::Path;

use proto::identity::Role;
use proto::v1;
use proto_types::BundleId;
use serde_json::{Value, json};
use tests::faults::crash_points::noise;
use tests::fleet::NODES;
use tests::host::released;
use tests::host::tree::Tree;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, GrpcResultExt, S3, until};

use crate::bucket::store::{is_settled, wait_for_bundle_status};
use crate::retention::pruning::{
    agent_of, assert_restores, backup_sequences, start_fleet_keeping_last_two, until_left,
};

/// Returns the ID of a backup's largest bundle, which is the config bundle that it added to those
/// of its parent.
pub(crate) async fn largest_bundle(fleet: &Fleet, number: u64) -> BundleId {
    let which = Some(v1::get_point_request::Which::Sequence(number));
    let request = v1::GetPointRequest { cluster_name: "harbour".into(), which, stale: false };
    let mut catalog = fleet.user(Role::Viewer).catalog(&fleet.address(1));
    let backup = catalog.get_point(request).await.answer().expect("it exists").point;
    let largest = backup.expect("a backup").bundles.into_iter().max_by_key(|bundle| bundle.bytes);
    BundleId::from_slice(&largest.expect("a bundle").bundle_id).expect("an id")
}

async fn status_of_cluster(cli: &Cli) -> Value {
    cli.json(&["status"]).await["clusters"][0].clone()
}

/// Backup 1 is good. Backup 2 adds a large file, whose bundle `damage` corrupts everywhere. Later
/// backups depend on that bundle, and must not displace backup 1.
async fn assert_survives_damage(fleet: &Fleet, agent: &Agent, damage: impl AsyncFnOnce(BundleId)) {
    let cli = fleet.admin_cli();
    let good = Tree::read(&agent.source);
    std::fs::write(agent.source.join("large"), noise(200_000, 2)).expect("written");
    assert_eq!(agent.backup().await, 2);
    damage(largest_bundle(fleet, 2).await).await;
    assert_eq!(agent.backup().await, 3);
    until_true("the damage is found without a scrub or a restore", async || {
        assert!(
            backup_sequences(&cli, "harbour").await.contains(&1),
            "the last good backup was pruned"
        );
        cli.json(&["status"]).await["absent_bundles"] != 0
    })
    .await;
    assert_restores(fleet, agent, 1, &good).await;
    let status = cli.json(&["status"]).await;
    // If the damage was found before backup 3, that one is already a new full backup.
    if status["clusters"][0]["newest"]["absent_bundles"] != 0 {
        assert_eq!(status["clusters"][0]["newest_proved"]["sequence"], 1, "{status}");
        assert_eq!(status["clusters_with_loss"], json!(["harbour"]), "{status}");
    }
    // Once intact backups replace it, it is pruned as usual.
    for _ in 0..2 {
        until("a full backup", async || (agent.try_backup().await.exit == 0).then_some(())).await;
    }
    until_left(&cli, "harbour", &[4, 5]).await;
    assert_restores(fleet, agent, 5, &Tree::read(&agent.source)).await;
}

#[tests::simulated(second_tier)]
async fn invariant_b5_bit_flip_on_all_disks_keeps_the_older_backup() {
    let fleet = start_fleet_keeping_last_two("").await;
    let agent = agent_of(&fleet).await;
    agent.backup().await;
    assert_survives_damage(&fleet, &agent, async |bundle| {
        let has_it = |node| fleet.node(node).bundle_path(bundle).exists();
        until_true("every disk has the bundle", async || NODES.into_iter().all(has_it)).await;
        NODES.into_iter().for_each(|node| fleet.node(node).flip_bit(bundle));
    })
    .await;
}

#[tests::second_tier(flavor = "multi_thread")]
async fn invariant_b5_bit_flip_in_the_bucket_keeps_the_older_backup() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let fleet =
        start_fleet_keeping_last_two(&format!("[bucket]\n{}", s3.config("url", "bundles"))).await;
    let agent = agent_of(&fleet).await;
    agent.backup().await;
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "the bundles are in the bucket", |status| {
        is_settled(status, "bucket")
    })
    .await;
    assert_survives_damage(&fleet, &agent, async |bundle| {
        let files = walkdir::WalkDir::new(directory.path()).into_iter().flatten();
        let is_object = |file: &walkdir::DirEntry| {
            file.file_type().is_file()
                && file.file_name().to_string_lossy().contains(&bundle.to_string())
        };
        let path = files.into_iter().find(is_object).expect("its object").into_path();
        // Like real bit rot, this leaves the length and the modification time as they were.
        let modified = path.metadata().and_then(|file| file.modified()).expect("a time");
        let mut bytes = std::fs::read(&path).expect("read");
        bytes[1000] ^= 1;
        std::fs::write(&path, bytes).expect("written");
        let file = std::fs::File::options().write(true).open(&path).expect("opened");
        file.set_modified(modified).expect("set");
    })
    .await;
}

fn fill(source: &Path) {
    for number in 0..20 {
        let text = format!("setting = {number}\n");
        std::fs::write(source.join(format!("{number}.conf")), text).expect("written");
    }
}

fn delete(source: &Path, numbers: std::ops::Range<u32>) {
    numbers.for_each(|n| std::fs::remove_file(source.join(format!("{n}.conf"))).expect("removed"));
}

#[tests::second_tier(flavor = "multi_thread")]
async fn invariant_b6_last_good_backup_survives_current_and_previous_agent() {
    let test = "invariant_b6_last_good_backup_survives_current_and_previous_agent";
    if let Err(reason) = tests::skip::faketime() {
        return tests::skip::skip(test, &reason);
    }
    let fleet = start_fleet_keeping_last_two("").await;
    let cli = fleet.admin_cli();
    let mut programs = vec![tests::host::binary::strongroom()];
    programs.extend(released::previous(test).map(ToOwned::to_owned));
    let (fleet, cli) = (&fleet, &cli);
    let trials = programs.iter().enumerate().map(async |(index, program)| {
        let cluster = format!("cluster-{index}");
        let source = fleet.scratch(&cluster);
        fill(&source);
        let full = Tree::read(&source);
        let tables = format!("[[sources]]\nkind = \"directory\"\npath = {source:?}\n");
        let mut agent =
            Agent::enroll_with_cli(cli.with_program(program), fleet, &cluster, &source, &tables)
                .await;
        // A clock this far ahead used to make the coordinators reject the agent's hold.
        agent.kill();
        agent.set_clock_ahead(48);
        agent.start().await;
        assert_eq!(agent.backup().await, 1);
        for step in 0..5 {
            delete(&source, step * 4..step * 4 + 4);
            agent.backup().await;
        }
        until_true("a finding holds backup 1", async || {
            !findings_holding_first_backup(cli, &cluster).await.is_empty()
        })
        .await;

        // A reinstalled agent has lost its state files.
        agent.kill();
        for name in ["emptied.json", "losses.json"] {
            let _ = std::fs::remove_file(agent.directory().join(name));
        }
        agent.start().await;
        for _ in 0..3 {
            agent.backup().await;
        }
        until_true("other backups are pruned", async || {
            !backup_sequences(cli, &cluster).await.contains(&7)
        })
        .await;
        assert_restores(fleet, &agent, 1, &full).await;
        let status = cli.json(&["status"]).await;
        assert!(status["clusters_with_loss"].as_array().expect("a list").contains(&json!(cluster)));
        let holds = cli.json(&["backup", "holds"]).await;
        let is_listed =
            |hold: &Value| hold["point"] == format!("{cluster}@1") && hold["finding"].is_string();
        assert!(holds.as_array().expect("a list").iter().any(is_listed), "{holds}");
        (cluster, (agent, source))
    });
    let agents = futures::future::join_all(trials).await;

    for (cluster, (agent, source)) in &agents {
        for finding in findings_holding_first_backup(cli, cluster).await {
            let field = |name: &str| finding[name].as_str().expect("text");
            let mut clear = vec!["finding", "clear", "--cluster", cluster, "--kind", field("kind")];
            clear.extend(
                ["--subject", field("subject")]
                    .into_iter()
                    .filter(|_| !field("subject").is_empty()),
            );
            cli.json(&clear).await;
        }
        // The largest recent backup is kept regardless of the findings.
        fill(source);
        std::fs::write(source.join("added"), "more").expect("written");
        agent.backup().await;
        until_true("the released backup is pruned", async || {
            !backup_sequences(cli, cluster).await.contains(&1)
        })
        .await;
    }
}

/// Returns the open findings of a cluster that hold its backup 1.
async fn findings_holding_first_backup(cli: &Cli, cluster: &str) -> Vec<Value> {
    let findings = cli.json(&["status"]).await["findings"].clone();
    let holds_first = |finding: &&Value| {
        finding["cluster"] == cluster
            && finding["held_points"].as_array().is_some_and(|held| held.contains(&json!(1)))
    };
    findings.as_array().expect("a list").iter().filter(holds_first).cloned().collect()
}

#[tests::second_tier(flavor = "multi_thread")]
async fn status_shows_empty_backups_stopped_agents_and_clock_skew() {
    if let Err(reason) = tests::skip::faketime() {
        return tests::skip::skip(
            "status_shows_empty_backups_stopped_agents_and_clock_skew",
            &reason,
        );
    }
    let fleet = Fleet::start().await;
    let (cli, source) = (fleet.admin_cli(), fleet.scratch("source"));
    std::fs::create_dir(source.join("mount-point")).expect("made");
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    let status = cli.json(&["status"]).await;
    assert_eq!(status["clusters_behind"], json!(["harbour"]), "{status}");
    fill(&source);
    agent.backup().await;

    let mut skewed = cli.table_command(&["status"]);
    skewed.envs(tests::skip::clock_ahead(48));
    let skewed = Cli::finish(skewed).await.success();
    assert!(
        crate::cli::status::summary(&skewed.stdout).starts_with("the only cluster is protected"),
        "{}",
        skewed.stdout
    );
    assert!(
        skewed.stderr.contains(" 2d ahead") || skewed.stderr.contains(" 47h ahead"),
        "{}",
        skewed.stderr
    );

    let running = status_of_cluster(&cli).await["cluster"]["agent"].clone();
    assert_eq!(
        (&running["version"], &running["stopped"]),
        (&json!(env!("CARGO_PKG_VERSION")), &json!(false))
    );
    let process =
        rustix::process::Pid::from_raw(agent.process_id().cast_signed()).expect("a process");
    rustix::process::kill_process(process, rustix::process::Signal::TERM).expect("it runs");
    for node in NODES {
        until_true("every coordinator knows that the agent stopped", async || {
            let cluster = fleet.status(node).await.clusters[0].cluster.clone();
            cluster.and_then(|cluster| cluster.agent).is_some_and(|agent| agent.stopped)
        })
        .await;
    }
    assert_eq!(cli.json(&["cluster", "list"]).await[0]["agent"]["stopped"], true);
    assert!(cli.json(&["status"]).await["needs"].to_string().contains("stopped"));
}

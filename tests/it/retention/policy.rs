//! Tests the policy and label commands as admins use them, and applying the first policy to a fleet
//! upgraded from a released version.

use std::path::Path;

use proto::identity::{Principal as Who, Role};
use proto_types::Code;
use serde_json::json;
use tests::fleet::NODES;
use tests::fleet::bootstrapped::{BootstrappedFleet, CoordinatorHost};
use tests::skip::clock_ahead;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, TestFleetSettings, text, until};

use crate::retention::pruning::{
    assert_restores, backup_sequences, change_and_back_up, until_disks_hold_only_needed_bundles,
    until_left, without_grace,
};

const FLEET: &str = "\
version: 1
time_zone: Europe/Berlin
policies:
  - name: everywhere
    clusters: {}
    keep: {last: 1, yearly: 1}
  - name: production
    clusters: {env: prod}
    keep: {last: 2, yearly: 1}
tests:
  - cluster: harbour
    expect: {keep: {last: 2}}
";

fn user(fleet: &Fleet, name: &str, role: Role) -> Cli {
    let files = fleet.pki.issue(name, Who::User { name: name.to_owned(), role });
    Cli::for_fleet(&fleet.scratch(name), &fleet.addresses(), &files)
}

async fn text_output(cli: &Cli, arguments: &[&str]) -> String {
    let stdout = Cli::finish(cli.table_command(arguments)).await.success().stdout;
    stdout.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Upgrades a fleet of the released binary `old`, and applies its first policy.
pub(crate) async fn first_policy_after(old: &Path) {
    // Take Raft snapshots often, so that the released binary writes backups into them.
    let settings = TestFleetSettings {
        snapshot_every_entries: 10,
        snapshot_keep_entries: 2,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::prepare(settings);
    NODES.into_iter().for_each(|id| fleet.node_mut(id).set_program(old));
    fleet.start_and_wait().await;
    let (ann, bo) = (user(&fleet, "ann", Role::Admin), user(&fleet, "bo", Role::Admin));
    let source = fleet.scratch("source");
    let tables = format!("[[sources]]\nkind = \"directory\"\npath = {source:?}\n");
    let agent =
        Agent::enroll_with_cli(ann.with_program(old), &fleet, "harbour", &source, &tables).await;
    std::fs::write(source.join("lasting"), "from the first point on\n").expect("written");
    for number in 1..=3 {
        change_and_back_up(&agent, number).await;
    }
    let fourth = change_and_back_up(&agent, 4).await;
    assert_eq!(agent.backup().await, 5, "one that says only that nothing changed");
    let file = fleet.scratch("files").join("fleet.yaml");
    std::fs::write(&file, FLEET).expect("written");
    let (file, label) = (text(&file), ["cluster", "label", "harbour", "env=prod"]);
    for node in NODES {
        assert!(fleet.node_mut(node).stop().await.success());
        fleet.node_mut(node).set_program(&tests::host::binary::strongroom());
        without_grace(&fleet, node);
        fleet.start_node(node).await;
        fleet.caught_up(node).await;
    }
    assert!(text_output(&ann, &["policy", "show"]).await.starts_with("no retention policy"));

    let failed = ann.run(&["policy", "apply", file]).await;
    let expected = ["fleet.yaml line 11: test failed: harbour has last: 1, expected 2"];
    failed.assert_refused("a label is missing", Code::InvalidConfig, &expected);
    let other = user(&fleet, "otto", Role::Operator);
    other.run(&label).await.assert_refused("no admin", Code::PermissionDenied, &[]);
    assert_eq!(ann.json(&label).await["counts"], true);
    assert!(text_output(&other, &["policy", "check", file]).await.ends_with("1 test passed"));
    let refused = other.run(&["policy", "apply", file]).await;
    refused.assert_refused("no admin", Code::PermissionDenied, &[]);
    let diff = other.json(&["policy", "diff", file]).await;
    assert_eq!(
        (&diff["keeps_less"], &diff["clusters"][0]["going"]),
        (&json!(true), &json!([[1, 3]]))
    );
    let diff =
        text_output(&other, &["policy", "diff", file, "--cluster", "harbour", "--backups"]).await;
    assert!(diff.contains("everything -> last: 2, yearly: 1 5 3 1-3"), "{diff}");
    assert!(diff.contains("(backup 5) is newer in the same year"), "{diff}");

    let applied = ann.json(&["policy", "apply", file]).await;
    assert_eq!((&applied["counts"], &applied["due"]), (&json!(false), &json!(null)));
    let change_id = applied["act"].to_string();
    assert_eq!(bo.json(&["pending", "show", &change_id]).await["points_going"], 3);
    let own = ann.run(&["pending", "approve", &change_id]).await;
    own.assert_refused("her own", Code::PermissionDenied, &[]);
    assert!(
        text_output(&bo, &["pending", "approve", &change_id])
            .await
            .contains("3 backups would be pruned")
    );
    // After downtime, log time advances by at most one day, so move the clock in steps.
    for day in 1..=4 {
        assert_eq!(backup_sequences(&ann, "harbour").await, [1, 2, 3, 4, 5]);
        // With SIGTERM, the last coordinator would wait to transfer leadership to a stopped one.
        NODES.into_iter().for_each(|id| fleet.node_mut(id).kill());
        NODES.into_iter().for_each(|id| fleet.node_mut(id).set_clock_ahead(23 * day));
        fleet.start_and_wait().await;
        // Write an entry to advance log time.
        until("it writes", async || {
            (ann.run(&["cluster", "label", "harbour", &format!("day={day}")]).await.exit == 0)
                .then_some(())
        })
        .await;
    }
    until_left(&ann, "harbour", &[4, 5]).await;
    until_disks_hold_only_needed_bundles(&fleet).await;
    // The released agent and CLI still work.
    assert_restores(&fleet, &agent, 5, &fourth).await;
    let sixth = change_and_back_up(&agent, 6).await;
    until_left(&ann, "harbour", &[5, 6]).await;
    assert_restores(&fleet, &agent, 6, &sixth).await;

    let shown = text_output(&other, &["policy", "show", "--cluster", "harbour"]).await;
    assert!(
        shown.contains("last: 2 production fleet.yaml line 9 1 in everywhere (line 6)"),
        "{shown}"
    );
    let lost = ann.json(&["cluster", "label", "harbour", "env-"]).await;
    assert_eq!(
        (&lost["counts"], &lost["diff"]["clusters"][0]["going"]),
        (&json!(false), &json!([[5, 5]]))
    );
    assert_eq!(ann.json(&["cluster", "list"]).await[0]["labels"]["env"], "prod");
    assert_eq!(
        ann.json(&["cluster", "label", "harbour", "rack=7"]).await["withdrawn_act"],
        lost["act"]
    );
    std::fs::write(file, FLEET.replace("last: 2", "last: 3")).expect("written");
    assert_eq!(ann.json(&["policy", "apply", file]).await["counts"], true, "it keeps more");
}

#[tests::simulated]
async fn retention_a_new_fleet_sole_admin_needs_no_approval() {
    let mut founded =
        BootstrappedFleet::prepare(|root| vec![CoordinatorHost::on_loopback(root, 1)]).await;
    let file = founded.directory().join("fleet.yaml");
    std::fs::write(&file, FLEET.replace("keep: {last: 1,", "rto: 1h\n    keep: {"))
        .expect("written");
    let refused = founded.init(&["--policy", text(&file)]).await;
    refused.assert_refused("a key of later", Code::InvalidConfig, &["fleet.yaml line 6", "rto"]);
    assert!(!founded.hosts[0].directory().exists());
    let made = founded.init(&["--policy", "default"]).await.success().json();
    assert!(made["keeps"].as_str().is_some_and(|keeps| keeps.contains("daily: 30")), "{made}");
    founded.hosts[0].start();
    founded.wait_until_serving().await;
    let key = "11".repeat(32);
    founded.json(0, &["cluster", "register", "harbour", "--signing-key", &key]).await;
    let shown = until("the policy counts and the first admin is known", async || {
        let shown = founded.json(0, &["policy", "show", "--cluster", "harbour"]).await;
        let users = founded.json(0, &["user", "list"]).await.to_string();
        (!shown["in_force"].is_null() && users.contains("admin")).then_some(shown)
    })
    .await;
    assert_eq!(shown["cluster"]["now"]["keep"]["within"], 2 * 86_400);
    // Encode the file as Windows does: UTF-16 with a BOM and CRLF line endings.
    let less = FLEET.replace("last: 2}", "last: 1}").replace('\n', "\r\n");
    let less = format!("\u{feff}{less}");
    std::fs::write(&file, less.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
        .expect("written");
    let offline = Cli::without_user().json(&["policy", "check", "--offline", text(&file)]).await;
    assert_eq!((&offline["tests"], &offline["tests_run"]), (&json!(1), &json!(false)));
    let applied = founded.json(0, &["policy", "apply", text(&file)]).await;
    assert!(applied["counts"] == false && applied["due"].is_string(), "{applied}");
    assert_eq!(founded.json(0, &["pending", "list"]).await["acts"][0]["due"], applied["due"]);

    let file_in_force = async |founded: &BootstrappedFleet| {
        founded.json(0, &["policy", "show"]).await["in_force"]["file"].take()
    };
    // After downtime, log time advances by at most one day, so move the clock in steps.
    for day in 1..=4 {
        assert_eq!(file_in_force(&founded).await, shown["in_force"]["file"]);
        assert!(founded.hosts[0].stop().await.success());
        founded.hosts[0].start_with(clock_ahead(23 * day));
        founded.wait_until_serving().await;
        // Write an entry to advance log time.
        founded.json(0, &["cluster", "label", "harbour", &format!("day={day}")]).await;
    }
    until_true("the act is done", async || file_in_force(&founded).await == "fleet.yaml").await;
    assert_eq!(founded.json(0, &["pending", "list"]).await["acts"], json!([]));
}

#[tests::simulated]
async fn retention_reinitialized_fleet_takes_policy_from_snapshot() {
    for policy in [&["--policy", "default"][..], &[]] {
        let mut founded =
            BootstrappedFleet::prepare(|root| vec![CoordinatorHost::on_loopback(root, 1)]).await;
        let _ = founded.init(policy).await.success();
        founded.hosts[0].start();
        founded.wait_until_serving().await;
        let before = until("the policy counts, if there is one", async || {
            let in_force = founded.json(0, &["policy", "show"]).await["in_force"].take();
            (in_force.is_null() == policy.is_empty()).then_some(in_force)
        })
        .await;
        let [snapshot, key] =
            ["fleet.snapshot", "keys/recovery.key"].map(|name| founded.directory().join(name));
        let (snapshot, key) = (text(&snapshot), text(&key));
        founded.json(0, &["snapshot", "save", snapshot]).await;
        founded.hosts[0].kill();

        let host = &founded.hosts[0];
        std::fs::remove_dir_all(host.directory()).expect("removed");
        let again = ["fleet", "init", "--from-snapshot", snapshot, "--recovery-key", key];
        let place = ["--dir", text(host.directory()), "--listen", host.address()];
        let again = [&again[..], &place].concat();
        let both = host.run(&[&again[..], &["--policy", "default"]].concat()).await;
        assert_eq!(both.exit, 2, "{}", both.stderr);
        let _ = host.run(&again).await.success();
        founded.hosts[0].start();
        founded.wait_until_serving().await;
        founded.json(0, &["snapshot", "restore", snapshot, "--recovery-key", key]).await;
        assert_eq!(founded.json(0, &["policy", "show"]).await["in_force"], before);
    }
}

#[tests::second_tier]
async fn retention_file_named_default_is_rejected_as_ambiguous() {
    let directory = tempfile::tempdir().expect("a directory");
    let check = async |file: &str| {
        let mut command = Cli::without_user().command(&["policy", "check", "--offline", file]);
        command.current_dir(directory.path());
        Cli::finish(command).await
    };
    assert_eq!(check("default").await.success().json()["policies"], 1);
    std::fs::write(directory.path().join("default"), FLEET).expect("written");
    check("default").await.assert_refused("either", Code::InvalidArgument, &["./default"]);
    assert_eq!(check("./default").await.success().json()["policies"], 2);
}

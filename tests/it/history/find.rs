//! Tests `find`, which searches names in all clusters and kept backups.

use proto_types::Code;
use serde_json::{Value, json};
use tests::{Agent, Cli, Fleet};

use super::changes::{backup, entry, run_human_output, run_json_output};
use crate::keys::personal::User;

fn column(list: &Value, key: &str) -> Value {
    list.as_array().expect("a list").iter().map(|one| one[key].clone()).collect()
}

#[tests::simulated]
async fn find_reports_lifetimes_and_working_restore_commands() {
    let fleet = Fleet::start_single().await;
    let dock = Agent::enroll_labeled(&fleet, "dock", &fleet.scratch("dock"), &["env=prod"]).await;
    let quay = Agent::enroll_labeled(&fleet, "quay", &fleet.scratch("quay"), &["env=lab"]).await;
    for name in ["menu.old", "prices"] {
        std::fs::write(dock.source.join(name), "kept").expect("written");
    }
    dock.backup().await;
    std::fs::write(quay.source.join("prices"), "kept").expect("written");
    let (menu, mut backups) = (quay.source.join("Menu"), Vec::new());
    for dish in [Some("soup"), None, Some("stew"), Some("salad"), None] {
        match dish {
            Some(dish) => std::fs::write(&menu, dish).expect("written"),
            None => std::fs::remove_file(&menu).expect("removed"),
        }
        backups.push(backup(&quay, quay.backup().await));
        if backups.len() == 2 {
            quay.cli.json(&["cluster", "rotate-kek", "quay"]).await;
        }
    }

    let both = [&dock, &quay];
    let found = run_json_output(&both, &["find", "mENU"]).await;
    assert_eq!(column(&found["items"], "state"), json!(["deleted", "present"]));
    assert_eq!(column(&found["items"], "last_point"), json!([backups[3], "dock@1"]));
    let periods = &found["items"][0]["periods"];
    // The third `backup now` commits its change, and then a second backup with the new key.
    assert_eq!(column(periods, "first_point"), json!(["quay@3", "quay@1"]));
    assert!(periods[0]["deleted"].is_string() && periods[1]["deleted"].is_string(), "{periods}");

    // The command has only the key of its own cluster.
    let (command, out) = (tests::agent::text(&found["items"][0], "command"), fleet.scratch("out"));
    assert!(command.starts_with("strongroom restore quay --deleted --since "), "{command}");
    let history = run_json_output(&[&quay], &["history", "quay", "Menu"]).await;
    let states = history["items"][0]["states"].as_array().expect("a list");
    let mut commands = states.iter().filter_map(|it| it["command"].as_str());
    assert_eq!(commands.next(), Some(&*command));
    assert!(commands.all(|it| it.starts_with("strongroom restore --backup quay@")), "{history}");
    let out = out.join("restored");
    let words = command.split(' ').skip(1);
    let words = words.map(|word| if word == "restored" { tests::text(&out) } else { word });
    let _ = Cli::finish(quay.cli.command(&words.collect::<Vec<_>>())).await.success();
    assert_eq!(std::fs::read(out.join("Menu")).expect("restored"), b"salad");

    for (flags, total, paths) in [
        ("--deleted", 1, json!(["Menu"])),
        ("menu --cluster-selector env=prod", 1, json!(["menu.old"])),
        ("*.OLD", 1, json!(["menu.old"])),
        ("menu --limit 1", 2, json!(["Menu"])),
    ] {
        let arguments: Vec<&str> = ["find"].into_iter().chain(flags.split(' ')).collect();
        let found = run_json_output(&both, &arguments).await;
        assert_eq!((&found["total"], column(&found["items"], "path")), (&json!(total), paths));
    }
    let table = run_human_output(&both, &["find", "menu"]).await.success().stdout;
    let mut rows = table.lines().take_while(|line| !line.is_empty());
    assert!(rows.all(|row| row.len() <= 100) && table.contains(&command), "{table}");
    let none = run_human_output(&both, &["find", "quay", "menu", "--kind", "secret"]).await;
    assert_eq!(none.exit, i32::from(Code::NothingMatches.exit_code()));
    for expected in ["matches quay menu --kind secret", "pass --cluster quay"] {
        assert!(none.stderr.replace('\n', " ").contains(expected), "{}", none.stderr);
    }

    // A cluster that cannot be read may have the item, so this is not "nothing matches".
    let part = run_human_output(&[&dock], &["find", "menu", "--deleted"]).await;
    assert_eq!(part.exit, i32::from(Code::Partial.exit_code()));
    assert!(part.stdout.contains("quay: NOT READ: WRONG_KEY"), "{}", part.stdout);
}

#[tests::simulated]
async fn find_does_not_report_unreachable_sources_as_deleted() {
    let fleet = Fleet::start_single().await;
    let (volume, steady) = (fleet.scratch("mount").join("volume"), fleet.scratch("steady"));
    std::fs::create_dir(&volume).expect("made");
    std::fs::write(volume.join("ledger"), "rows").expect("written");
    std::fs::write(steady.join("other"), "rows").expect("written");
    let tables = format!(
        "[[sources]]\nkind = 'directory'\nname = 'volume'\npath = {volume:?}\n\
         [[sources]]\nkind = 'directory'\nname = 'steady'\npath = {steady:?}\n"
    );
    let agent = Agent::enroll_with(&fleet, "dock", &steady, &tables).await;
    agent.backup().await;
    std::fs::remove_dir_all(&volume).expect("removed");
    agent.backup().await;

    let found = run_json_output(&[&agent], &["find", "ledger"]).await;
    let item = entry(&found["items"], "/path", "ledger");
    assert_eq!((&item["state"], &item["last_point"]), (&json!("unknown"), &json!("dock@1")));
    let notes = found["clusters"][0]["notes"].to_string();
    assert!(notes.contains("source volume may be out of date"), "{notes}");
}

#[tests::simulated]
async fn find_shortens_cluster_lists_and_respects_existing_grants() {
    let fleet = Fleet::start_single().await;
    let dock = Agent::enroll_labeled(&fleet, "dock", &fleet.scratch("dock"), &[]).await;
    std::fs::write(dock.source.join("menu"), "soup").expect("written");
    dock.backup().await;
    for number in 0..6 {
        tests::RawCluster::register(&fleet, &format!("new-{number}")).await;
    }
    // The revoked agent cannot apply the grant.
    dock.cli.json(&["cluster", "revoke", "dock"]).await;
    let admin = User::first_signer(&fleet).await;
    let _ = admin.run(&format!("{} --timeout 1s", admin.grant("--cluster dock"))).await;

    let found = Cli::finish(admin.cli.table_command(&["find", "menu"])).await;
    assert!(found.stdout.contains("no backups yet: new-0, new-1, new-2 and 3 more"), "{found:?}");
    assert!(
        found.stderr.contains("access sync") && !found.stderr.contains("access grant"),
        "{found:?}"
    );
}

#[tests::simulated(second_tier)]
async fn find_gives_up_early_during_a_bucket_outage() {
    let directory = tempfile::tempdir().unwrap();
    let bucket = directory.path().join("bucket");
    std::fs::create_dir(&bucket).unwrap();
    let extra = format!("[bucket]\nurl = {:?}\n", tests::bucket_url(&bucket));
    let fleet =
        Fleet::start_with(tests::fleet::TestFleetSettings { extra, ..Default::default() }).await;
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    for name in (0..24).map(|number| format!("edge-{number:02}")) {
        let agent = Agent::enroll_labeled(&fleet, &name, &fleet.scratch(&name), &[]).await;
        std::fs::write(agent.source.join("menu"), "soup").expect("written");
        agent.backup().await;
    }
    let is_settled =
        async || fleet.admin_cli().json(&["fleet", "bundles", "status"]).await["settled"] == true;
    tests::wait::until_true("the bundles are in the bucket", is_settled).await;
    std::fs::rename(&bucket, directory.path().join("away")).unwrap();
    std::fs::write(&bucket, "no directory").unwrap();
    let is_reported = async || {
        fleet
            .admin_cli()
            .json(&["finding", "list"])
            .await
            .to_string()
            .contains("bucket-unreachable")
    };
    tests::wait::until_true("the outage is reported", is_reported).await;
    let key = fleet.recovery_files();
    let found = fleet.admin_cli().run(&["find", "menu", "--recovery-key", tests::text(&key)]).await;
    assert!(found.exit != 0 && found.stdout.contains("skipped, because"), "{found:?}");
    assert!(format!("{found:?}").contains("cannot reach the bucket, so"), "{found:?}");
}

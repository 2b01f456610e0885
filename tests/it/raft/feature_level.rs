//! Tests the warnings about a low feature level, and those that precede its rise.

use tests::wait::until_true;
use tests::{BootstrappedFleet, Cli, Fleet, TestFleetSettings};

use crate::access::enroll::{enroll_user, loopback};

#[tests::simulated]
async fn rise_of_feature_level_is_announced_first() {
    let pin = "[upgrade]\nlevel_max = 8\n";
    let settings = TestFleetSettings { extra: pin.to_owned(), ..TestFleetSettings::default() };
    let mut fleet = Fleet::start_with(settings).await;
    fleet.status_when("level 8", |status| status.level == 8).await;
    fleet.stop_all().await;
    for id in [1, 2] {
        fleet.node(id).edit_config(pin, "");
    }
    fleet.start_and_wait().await;
    let warnings = [1, 2, 3].map(|id| fleet.node(id).log().named("level_will_rise").len());
    assert_eq!(warnings, [1, 1, 0]);
    assert_eq!(fleet.status(1).await.level, 8);

    let removed = fleet.admin_cli().json(&["node", "remove", "3"]).await;
    assert!(removed["warnings"].to_string().contains("from 8 to"), "{removed}");
    fleet.status_when("a higher level", |status| status.level > 8).await;
}

#[tests::simulated]
async fn pinned_level_shows_what_it_turns_off() {
    let pin = "[upgrade]\nlevel_max = 7\n";
    let extra = format!("{pin}[[notify]]\nname = \"pager\"\nurl = \"http://127.0.0.1:9\"\n");
    let mut fleet =
        Fleet::start_with(TestFleetSettings { extra, ..TestFleetSettings::default() }).await;
    until_true("the setting is reported", async || fleet.has_finding("setting-inactive").await)
        .await;
    let admin = fleet.admin_cli();
    let status = async || Cli::finish(admin.table_command(&["status"])).await.stdout;
    let shown = status().await;
    for part in ["pinned by upgrade.level_max", "join tokens outlive", "notify has no effect"] {
        assert!(shown.contains(part), "{part} in {shown}");
    }

    fleet.stop_all().await;
    for id in [1, 2, 3] {
        fleet.node(id).edit_config(pin, "");
    }
    fleet.start_and_wait().await;
    until_true("nothing is off", async || !status().await.contains("feature level")).await;
    assert!(!fleet.has_finding("setting-inactive").await);
}

#[tests::simulated]
async fn revocation_warns_of_a_join_token_that_outlives_it() {
    let mut fleet = BootstrappedFleet::prepare(loopback(1)).await;
    let _ = fleet.init(&[]).await.success();
    let config = fleet.hosts[0].directory().join("coordinator.toml");
    let pinned = std::fs::read_to_string(&config).unwrap() + "\n[upgrade]\nlevel_max = 9\n";
    std::fs::write(&config, pinned).unwrap();
    fleet.start_first_host().await;
    until_true("level 9", async || fleet.json(0, &["status"]).await["level"] == 9).await;
    let ann = Cli::with_user_dir(&enroll_user(&fleet, "ann", "admin", &[]).await);
    enroll_user(&fleet, "bob", "admin", &[]).await;
    ann.json(&["node", "token", "spare", "--address", "127.0.0.1:9"]).await;
    for (name, has_token) in [("ann", true), ("bob", false)] {
        let revoked = fleet.run_as_admin(0, &["user", "revoke", name]).await.success();
        assert_eq!(
            (revoked.stdout + &revoked.stderr).contains("tokens outlive"),
            has_token,
            "{name}"
        );
    }
}

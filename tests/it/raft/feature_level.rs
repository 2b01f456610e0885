//! Tests the warnings that precede a rise of the feature level.

use tests::{Fleet, TestFleetSettings};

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

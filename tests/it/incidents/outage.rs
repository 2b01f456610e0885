//! An outage of all coordinators that lasts for days.

use super::installation::Installation;

#[tests::second_tier]
async fn incident_long_coordinator_outage() {
    let Some(mut site) = Installation::prepare("incident_long_coordinator_outage") else { return };
    site.use_directory(&site.home().join("data"));
    site.run("echo monday > data/ledger").await;
    site.install().await;
    for day in ["tuesday", "wednesday", "thursday", "friday"] {
        site.run(&format!("echo {day} > data/ledger")).await;
        site.back_up().await;
    }

    // As soon as the coordinators answer again, the newest backup is four days old.
    site.stop_fleet().await;
    site.expect_risk().await;
    site.start_coordinators_days_later().await;
    // Meanwhile, the ledger was spoiled. The agent backs that up before an admin arrives.
    site.run("echo spoiled > data/ledger").await;
    site.start_agent().await;
    site.back_up().await;
    assert_eq!(restore_two_days_ago(&site, "frozen").await, "friday\n");

    site.end_risk();
    site.confirm_time().await;
    site.wait_for_pruning().await;
    assert_eq!(restore_two_days_ago(&site, "pruned").await, "friday\n");
    site.expect_green().await;
}

async fn restore_two_days_ago(site: &Installation, to: &str) -> String {
    // The time of the damage is unknown, so the user has to accept the older version.
    let command = format!("strongroom restore harbour --at '2d ago' --to {to}");
    assert_eq!(site.try_run(&command).await.exit, 2);
    site.run(&format!("{command} --allow-gap 3d")).await;
    site.run(&format!("cat {to}/ledger")).await
}

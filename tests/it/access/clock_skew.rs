//! Tests that when a wrong local clock makes TLS fail, the error names the clock and shows readable
//! dates.

use jiff::{SignedDuration, Timestamp};
use proto_types::Code;
use tests::host::process::Process;
use tests::skip::{clock_ahead, clock_behind, faketime, skip};
use tests::wait::until_true;
use tests::{BootstrappedFleet, Cli, text};

use crate::access::enroll::{EnrolledAgent, cluster_token, loopback};

/// Returns whether a message names the local clock and shows its wrong date.
fn names_clock(message: &str, hours: i64) -> bool {
    // The date may have changed since the message was written.
    let dates =
        [hours - 1, hours].map(|hours| Timestamp::now() + SignedDuration::from_hours(hours));
    let has_date = dates.iter().any(|date| message.contains(&date.strftime("%F").to_string()));
    has_date && message.contains("clock") && !message.contains("UNIX")
}

#[tests::second_tier]
async fn clock_skew_is_named_by_cli_and_agent() {
    if let Err(reason) = faketime() {
        return skip("clock_skew_is_named_by_cli_and_agent", &reason);
    }
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&cluster_token(&fleet, &["harbour"]).await, &[]).await.success();
    agent.start().await;
    agent.process.take().expect("it runs").stop().await;
    let (token, new) = (cluster_token(&fleet, &["quay"]).await, fleet.directory().join("quay"));

    for (hours, clock) in [(-72, clock_behind(72)), (24_000, clock_ahead(24_000))] {
        for arguments in
            [&["cluster", "list"][..], &["agent", "enroll", &token, "--dir", text(&new)]]
        {
            let mut command = Cli::with_user_dir(&fleet.user_dir()).command(arguments);
            command.envs(clock.clone());
            let (code, message) = Cli::finish(command).await.error();
            assert_eq!(code, Code::Unauthenticated.as_str(), "{message}");
            assert!(names_clock(&message, hours), "{message}");
        }
        let mut command =
            Cli::without_user().command(&["--log", "json", "agent", "run", "--stop-with-stdin"]);
        command.arg("--config").arg(agent.directory.join("agent.toml")).envs(clock);
        let process = Process::start("agent", &mut command, &agent.directory.join("log.json"));
        let is_logged = async || agent.log().text().lines().any(|line| names_clock(line, hours));
        until_true("the agent logs the cause", is_logged).await;
        process.stop().await;
    }
}

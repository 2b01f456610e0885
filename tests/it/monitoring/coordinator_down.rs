//! Tests a coordinator that is short of file descriptors and one that is down. Both are reported
//! without flooding the logs.

use std::net::TcpStream;

use tests::fleet::metrics::value;
use tests::host::binary::{strongroom, write_program};
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::{until, until_true};
use tests::{Fleet, RawCluster, TestFleetSettings};

#[tests::second_tier]
async fn one_down_coordinator_is_logged_briefly_and_raises_finding() {
    let extra = "[findings]\ncoordinator_silent_after_seconds = 2\n".to_owned();
    let mut fleet = Fleet::prepare(TestFleetSettings { extra, ..TestFleetSettings::default() });
    // Simulate the low file descriptor limits of a shell or an old container, scaled down.
    let program = fleet.scratch("bin").join("few-handles");
    let text = format!(
        "#!/bin/sh\nulimit -Sn 32\nulimit -Hn 64\nexec {} \"$@\"\n",
        strongroom().display()
    );
    write_program(&program, text.as_bytes());
    fleet.node_mut(3).set_program(&program);
    fleet.start_and_wait().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    fleet.make_leader(1).await;
    fleet.caught_up(3).await;

    // Open more connections than the node has file descriptors.
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", fleet.node(3).process_id()));
    let limits = limits.expect("its limits");
    let files = limits.lines().find(|line| line.starts_with("Max open files")).expect("a line");
    assert_eq!(files.split_whitespace().filter(|word| *word == "64").count(), 2, "{files}");
    let address = fleet.address(3);
    let held: Vec<TcpStream> = (0..100).filter_map(|_| TcpStream::connect(&address).ok()).collect();
    let refused = "strongroom_connections_refused_total";
    let metrics = fleet.node(3).metrics_address();
    until_true("they are refused", async || value(&metrics, refused).await >= Some(60.0)).await;
    for round in 0..3_u8 {
        cluster
            .backup(
                &fleet.address(1),
                &[TestFileContent::file(
                    "a",
                    &tests::faults::crash_points::noise(50_000, round.into()),
                )],
            )
            .await;
    }
    fleet.caught_up(3).await;
    drop(held);
    cluster.backup(&address, &[TestFileContent::file("a", b"through it")]).await;
    assert_eq!(fleet.node(3).log().named("few_files").len(), 1);
    assert_eq!(fleet.node(3).log().named("connections_refused").len(), 1);

    let log = fleet.node(1).log();
    let before = log.events().len();
    fleet.node_mut(3).kill();
    let silent = async || {
        let findings = fleet.status(1).await.findings;
        findings.into_iter().find(|found| found.kind == "coordinator-silent" && found.node_id == 3)
    };
    let finding = until("people hear of it", silent).await;
    assert!(finding.message.contains("coordinator-3 (ID 3"), "{}", finding.message);
    let gone = log.wait_for("coordinator_gone", |event| event.field("peer") == "3").await;
    assert_eq!(gone.field("name"), "coordinator-3");
    let lines: Vec<String> = log.events()[before..].iter().map(|event| event.line()).collect();
    assert!(lines.len() < 8, "{}", lines.join("\n"));

    fleet.start_node(3).await;
    log.wait_for("coordinator_back", |event| event.field("peer") == "3").await;
    until_true("the finding ends by itself", async || {
        fleet.status(1).await.findings.iter().all(|finding| finding.kind != "coordinator-silent")
    })
    .await;
    fleet.assert_no_logged_errors(&[]);
}

#[tests::second_tier]
async fn log_text_has_no_colors_when_piped() {
    let fleet = Fleet::prepare(TestFleetSettings::default());
    let mut command = std::process::Command::new(strongroom());
    tests::cli::clear_inherited_env(&mut command);
    command
        .args(["coordinator", "run", "--stop-with-stdin", "--config"])
        .arg(fleet.node(1).config());
    command.env("TERM", "xterm-256color").env_remove("NO_COLOR");
    let log = tests::Cli::finish(command).await.stderr;
    assert!(log.contains(" INFO ") && !log.contains('\u{1b}'), "{log:?}");
}

//! Tests signal handling in the coordinator and agent. Unexpected signals are logged and ignored,
//! `SIGHUP` rechecks the config and certificate, and `SIGUSR1` reopens the log. Other
//! commands exit on a termination signal, also as PID 1.

use std::process::{Command, Stdio};
use std::time::Duration;

use client::access::tokens::enroll::{EnrollToken, TokenKind};
use proto_types::env::SystemRandom;
use proto_types::{FleetId, KeyFingerprint};
use rustix::process::{Pid, Signal, kill_process};
use tests::host::binary::strongroom;
use tests::host::process::Process;
use tests::protocol::test_bundles::TestFileContent;
use tests::skip::skip;
use tests::wait::{until, until_true};
use tests::{Agent, Fleet, RawCluster};

fn send_signal(process: u32, signal: Signal) {
    let process = Pid::from_raw(process.try_into().expect("a process id")).expect("not 0");
    kill_process(process, signal).expect("an own process gets signals");
}

#[tests::second_tier]
async fn signals_trigger_reloads_without_terminating_the_process() {
    let mut fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    std::fs::create_dir_all(&source).expect("made");
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    let servers = [
        (fleet.node(1).process_id(), fleet.node(1).log(), fleet.node(1).config()),
        (agent.process_id(), agent.log(), agent.config()),
    ];
    for ((process, log, config), changed) in
        servers.iter().zip(["config_changed", "config_reloaded"])
    {
        for signal in [Signal::USR2, Signal::ALARM, Signal::PROF, Signal::XFSZ, Signal::XCPU] {
            send_signal(*process, signal);
        }
        until_true("it says of each that it heard it", async || {
            log.named("signal_ignored").len() == 5
        })
        .await;
        // `SIGHUP` comes from a closed terminal or a reload. Nothing has changed yet.
        send_signal(*process, Signal::HUP);
        log.wait_for("config_unchanged", |_| true).await;
        log.wait_for("certificate_unchanged", |_| true).await;

        // Log rotation.
        let path = config.with_file_name("log.json");
        std::fs::rename(&path, path.with_extension("1")).expect("renamed");
        send_signal(*process, Signal::USR1);
        log.wait_for("log_reopened", |_| true).await;

        // An invalid config, which would prevent a restart, is reported. The agent applies a valid
        // change, and the coordinator asks for a restart.
        let text = std::fs::read_to_string(config).expect("a config");
        std::fs::write(config, format!("typo = 1\n{text}")).expect("written");
        send_signal(*process, Signal::HUP);
        log.wait_for("config_refused", |event| event.field("error").contains("typo")).await;
        std::fs::write(config, format!("# new\n{text}")).expect("written");
        send_signal(*process, Signal::HUP);
        log.wait_for(changed, |_| true).await;
    }
    // Replace the certificate with a new one for the same principal, as external tooling would.
    let node = proto::identity::Principal::Coordinator(proto_types::NodeId::new(1));
    let _ = fleet.pki.issue("node-1", node);
    send_signal(fleet.node(1).process_id(), Signal::HUP);
    fleet.node(1).log().wait_for("certificate_reread", |_| true).await;
    agent.backup().await;

    // Close the pipe to which node 3 writes its log.
    assert!(fleet.node_mut(3).stop().await.success());
    let mut command = fleet.node(3).command();
    let mut third = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    drop(third.stderr.take());
    fleet.node_mut(2).kill();
    let mut cluster = RawCluster::register(&fleet, "quay").await;
    cluster.backup(&fleet.address(3), &[TestFileContent::file("a", b"with the first")]).await;
    send_signal(third.id(), Signal::TERM);
    let ended = until("it ends in order", async || third.try_wait().expect("a child")).await;
    assert!(ended.success(), "{ended}");
}

#[tests::second_tier]
async fn waiting_command_exits_on_sigterm_as_pid_1() {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork", "--kill-child"]);
        command
    };
    if !unshare().arg("true").output().is_ok_and(|done| done.status.success()) {
        return skip(
            "waiting_command_exits_on_sigterm_as_pid_1",
            "PID namespaces are not permitted to this user",
        );
    }
    // This coordinator never responds.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addresses = [listener.local_addr().expect("an address").to_string()];
    let (fleet, recovery) = (FleetId::from_bytes([1; 16]), KeyFingerprint::from_bytes([2; 32]));
    let token = EnrollToken::generate(
        TokenKind::Agent,
        fleet,
        [3; 32],
        recovery,
        &addresses,
        &SystemRandom,
    );
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = unshare();
    command.arg(strongroom()).args([
        "agent",
        "enroll",
        &token.expect("a token").to_text(),
        "--dir",
    ]);
    command.arg(directory.path().join("agent"));
    tests::cli::clear_inherited_env(&mut command);
    let mut parent = Process::start("agent enroll", &mut command, &directory.path().join("log"));
    let connected = tokio::time::timeout(Duration::from_secs(60), listener.accept()).await;
    let _connection = connected.expect("the command connects").expect("a connection");
    let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", parent.id()));
    send_signal(children.expect("a child").trim().parse().expect("one child"), Signal::TERM);
    assert_eq!(parent.wait(Duration::from_secs(20)).await.code(), Some(143));
}

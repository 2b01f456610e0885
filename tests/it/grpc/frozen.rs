//! Tests that the example gRPC clients fail over from a frozen coordinator to the next one.

use std::time::Duration;

use proto::identity::Role;
use tests::host::binary::workspace;
use tests::host::process::Process;
use tests::servers::peers::{client, clients_available};
use tests::wait::{until_true, until_with_timeout};
use tests::{Agent, Fleet};

/// The clients wait 10 seconds. gRPC's own keepalive takes 30 in Go, and 70 in Python.
const FAILOVER_DEADLINE: Duration = Duration::from_secs(25);

#[tests::second_tier]
async fn grpc_clients_leave_a_frozen_coordinator() {
    if let Err(reason) = clients_available() {
        return tests::skip::skip("grpc_clients_leave_a_frozen_coordinator", &reason);
    }
    let [python, go] = ["python", "go"].map(|language| client(language).expect("a client"));
    let mut fleet = Fleet::start().await;
    let agent = Agent::enroll(&fleet, "harbour", &fleet.scratch("source"), &[]).await;
    agent.backup().await;
    let (viewer, directory) = (fleet.user(Role::Viewer), fleet.scratch("viewer"));
    let tls = viewer.files();
    for (from, to) in
        [(&tls.ca, "ca.pem"), (&tls.certificate, "operator.pem"), (&tls.key, "operator.key")]
    {
        std::fs::copy(from, directory.join(to)).expect("copied");
    }
    let [frozen, other] = Fleet::others(fleet.leader().await);
    let mut in_python = tests::servers::peers::tied_to_stdin(&python);
    in_python.arg(workspace().join("deploy/examples/python/client.py"));
    in_python.env("PYTHONPATH", workspace().join("proto"));
    let clients = [("python", in_python), ("go", tests::servers::peers::tied_to_stdin(&go))].map(
        |(name, mut command)| {
            command.arg(fleet.id.to_string()).arg(&directory);
            command.args([fleet.address(frozen), fleet.address(other)]);
            Process::start(name, &mut command, &directory.join(name))
        },
    );
    let output = |client: &Process| std::fs::read_to_string(client.log()).expect("a log");
    let all_printed = |text: &str| clients.iter().all(|client| output(client).contains(text));
    until_true("both clients have listed the clusters", async || all_printed("harbour has 1"))
        .await;
    agent.backup().await;
    until_true("both clients watch", async || all_printed("harbour@2\n")).await;

    fleet.node_mut(frozen).pause();
    let have_left =
        async || clients.iter().all(|c| !output(c).ends_with("harbour@2\n")).then_some(());
    until_with_timeout(FAILOVER_DEADLINE, "both clients report the frozen coordinator", have_left)
        .await;
    fleet.node_mut(frozen).kill();
    agent.backup().await;
    until_true("both clients resume the watch", async || all_printed("harbour@3\n")).await;
}

//! Tests that a rolling update that waits only for `/ready` fails no write.

use std::cell::Cell;

use tests::faults::crash_points::noise;
use tests::faults::proxy::BlackholeProxy;
use tests::fleet::NODES;
use tests::fleet::metrics::raw_response;
use tests::host::ports::Port;
use tests::wait::until_true;
use tests::{Agent, Fleet, TestFleetSettings};

/// Returns whether the response to `/ready` has this status, and a body that contains `text`.
async fn reports(address: &str, status: u16, text: &str) -> bool {
    let response = raw_response(address, "/ready").await.unwrap_or_default();
    response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text)
}

async fn wait_for_status(address: &str, status: u16, text: &str) {
    let what = format!("{address}/ready returns {status} {text}");
    until_true(&what, async || reports(address, status, text).await).await;
}

#[tests::simulated(second_tier)]
async fn rolling_update_under_load_fails_no_write() {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    // The other coordinators reach node 3 through a proxy, which stands in for its Service.
    let service = BlackholeProxy::start(&fleet.address(3)).await;
    let member = |address: String| format!("address = {address:?}");
    for node in NODES {
        fleet.node(node).edit_config(&member(fleet.address(3)), &member(service.address()));
    }
    fleet.start_and_wait().await;
    fleet.make_leader(1).await;

    let source = fleet.scratch("source");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    let agent_port = Port::reserve();
    let agent_address = agent_port.address();
    let config = std::fs::read_to_string(agent.config()).unwrap();
    agent.kill();
    std::fs::write(agent.config(), format!("metrics_listen = {agent_address:?}\n{config}"))
        .unwrap();
    agent.start().await;
    wait_for_status(&agent_address, 200, "ready").await;

    let (backups, writes, is_done) = (Cell::new(0), Cell::new(0), Cell::new(false));
    let back_up = async {
        while !is_done.get() {
            // The file is too large to travel in the Raft log, so it needs the bundle connections.
            std::fs::write(source.join("data"), noise(200_000, backups.get())).unwrap();
            agent.try_backup().await.success();
            assert!(reports(&agent_address, 200, "ready").await, "the agent stays ready");
            backups.set(backups.get() + 1);
        }
    };
    let write = async {
        while !is_done.get() {
            let label = format!("round={}", writes.get());
            agent.cli.json(&["cluster", "label", "harbour", &label]).await;
            writes.set(writes.get() + 1);
        }
    };
    let progress = async || {
        let before = (backups.get(), writes.get());
        let has_grown = async || backups.get() > before.0 && writes.get() > before.1;
        until_true("a backup and a write succeed", has_grown).await;
    };
    let update = async {
        progress().await;
        // A follower goes first, and its connections hang. The leader is next.
        for node in [3, 1, 2] {
            let address = fleet.node(node).metrics_address();
            if node == 3 {
                service.blackhole();
            }
            // Node 3 takes a while to stop, because it waits for its connections to close.
            let (status, ()) = tokio::join!(fleet.node_mut(node).stop(), async {
                if node == 3 {
                    wait_for_status(&address, 503, "shutting down").await;
                }
            });
            assert!(status.success());
            progress().await;
            fleet.node_mut(node).start();
            if node == 3 {
                // It can call the others, but the leader cannot reach it yet.
                wait_for_status(&address, 503, "no leader has reached").await;
                service.recover();
            }
            wait_for_status(&address, 200, "ready").await;
        }
        progress().await;
        is_done.set(true);
    };
    tokio::join!(back_up, write, update);
    for node in [1, 2] {
        let restarts = fleet.node(node).log().named("coordinator_restarted");
        assert!(restarts.iter().any(|event| event.field("peer") == "3"), "node {node} reconnects");
    }
    fleet.assert_no_logged_errors(&[]);

    agent.cli.json(&["cluster", "revoke", "harbour"]).await;
    wait_for_status(&agent_address, 503, "rejected this agent").await;

    let leader = fleet.leader().await;
    for node in Fleet::others(leader) {
        fleet.node_mut(node).kill();
    }
    wait_for_status(&fleet.node(leader).metrics_address(), 503, "not ready").await;
}

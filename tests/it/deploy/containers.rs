//! Tests of coordinators run as in a container: configured by environment variables and files, with
//! the same command at every start.

use proto_types::Code;
use tests::fleet::metrics::scrape;
use tests::host::ports::Port;
use tests::wait::until_true;
use tests::{BootstrappedFleet, Cli, CoordinatorHost};

use crate::access::enroll::loopback;

#[tests::second_tier]
async fn container_init_from_environment_is_idempotent() {
    let mut fleet = BootstrappedFleet::prepare(loopback(1)).await;
    let recovery = fleet.directory().join("keys/recovery.pub");
    let founding = |host: &CoordinatorHost, name: &str| {
        let mut command = host.command(&["--log", "json", "--log-level", "info"]);
        command.args(["fleet", "init", "--stop-with-stdin"]);
        command.env("STRONGROOM_INIT_RECOVERY_PUB", &recovery);
        command.env("STRONGROOM_INIT_NAME", name);
        command.env("STRONGROOM_INIT_DIR", host.directory());
        command.env("STRONGROOM_INIT_LISTEN", host.address());
        command.env("STRONGROOM_INIT_RUN", "true");
        command
    };
    for again in ["false", "true"] {
        let command = founding(&fleet.hosts[0], "home");
        fleet.hosts[0].start_with_command(command);
        let log = fleet.hosts[0].log();
        log.wait_for("founded", |event| event.field("already") == again).await;
        fleet.wait_until_serving().await;
        if again == "false" {
            let key = hex::encode([7; 32]);
            fleet.json(0, &["cluster", "register", "harbour", "--signing-key", &key]).await;
            // Later starts do not need the key.
            std::fs::remove_file(&recovery).expect("removed");
        }
        fleet.hosts[0].kill();
    }
    let other = Cli::finish(founding(&fleet.hosts[0], "other")).await;
    other.assert_refused("another fleet's home", Code::WrongFleet, &["fleet home", "not other"]);
    // It is still the same fleet.
    fleet.start_first_host().await;
    let clusters = fleet.json(0, &["cluster", "list"]).await.to_string();
    assert!(clusters.contains("harbour"), "{clusters}");
}

#[tests::second_tier]
async fn container_configures_coordinator_from_environment_only() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    assert!(fleet.hosts[0].stop().await.success());
    let host_dir = fleet.hosts[0].directory().to_owned();
    std::fs::remove_file(host_dir.join("coordinator.toml")).expect("removed");
    let file = |name: &str| host_dir.join(name).display().to_string();
    let id = fleet.admin().load().expect("the operator's files").identity().fleet;
    let (recovery, address) = (fleet.recovery.public(), fleet.hosts[0].address().to_owned());
    let metrics = Port::reserve();
    let mut command = fleet.hosts[0].command(&["--log", "json", "--log-level", "info"]);
    command.args(["coordinator", "run", "--stop-with-stdin"]).current_dir("/");
    for (key, value) in [
        ("NODE_ID", "1".to_owned()),
        ("NAME", "coordinator-1".to_owned()),
        ("DATA_DIR", file("data")),
        ("LISTEN", address.clone()),
        ("METRICS_LISTEN", metrics.address()),
        ("TLS__CA", file("tls/ca.pem")),
        ("TLS__CERTIFICATE", file("tls/node.pem")),
        ("TLS__KEY", file("tls/node.key")),
        ("AUTHORITY__CERTIFICATE", file("tls/authority.pem")),
        ("AUTHORITY__KEY", file("tls/authority.key")),
        ("FLEET__ID", id.to_string()),
        ("FLEET__NAME", "home".to_owned()),
        ("FLEET__RECOVERY_HPKE", hex::encode(recovery.hpke)),
        ("FLEET__RECOVERY_SIGNING", hex::encode(recovery.signing)),
        ("MEMBERS", format!("[{{id = 1, name = \"coordinator-1\", address = \"{address}\"}}]")),
    ] {
        command.env(format!("STRONGROOM_COORDINATOR_{key}"), value);
    }
    fleet.hosts[0].start_with_command(command);
    fleet.wait_until_serving().await;
    until_true("it says that it leads", async || {
        scrape(&metrics.address()).await.contains("strongroom_raft_is_leader 1")
    })
    .await;
}

//! Tests upgrades that involve the feature level (the version of the replicated state): from a
//! fleet that is pinned below the running level, and to a level that no release has.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use coordinator::StorageBackends;
use coordinator::config::Config;
use proto::env::Env;
use proto::identity::Role;
use proto::v1;
use proto_types::{Code, Level};
use tests::fleet::NODES;
use tests::host::binary::strongroom;
use tests::host::released;
use tests::protocol::client::TestPrincipal;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Cli, Fleet, GrpcResultExt, RawCluster, TestFleetSettings};
use tokio::task::JoinHandle;

use crate::raft::in_process::InProcessCoordinator;

/// A background task that continuously sends sequential writes to a selectable node.
pub(crate) struct BackgroundWriter {
    to: Arc<AtomicU64>,
    /// The node that received the last write.
    wrote: Arc<AtomicU64>,
    /// The task, which returns the number of writes.
    ended: JoinHandle<u64>,
}

impl BackgroundWriter {
    pub(crate) fn begin(fleet: &Fleet, node: u64) -> Self {
        let (to, wrote) = (Arc::new(AtomicU64::new(node)), Arc::default());
        let writing =
            write(fleet.user(Role::Admin), fleet.addresses(), Arc::clone(&to), Arc::clone(&wrote));
        Self { to, wrote, ended: tokio::spawn(writing) }
    }

    /// Redirects writes to `node`, and returns once no more writes go to the previous node.
    pub(crate) async fn redirect_to(&self, node: u64) {
        self.to.store(node, Ordering::SeqCst);
        until_true("writes go there", async || self.wrote.load(Ordering::SeqCst) == node).await;
    }

    /// Stops the task and returns the number of writes. Panics if any write failed.
    pub(crate) async fn end(self) -> u64 {
        self.to.store(0, Ordering::SeqCst);
        self.ended.await.expect("no write failed")
    }
}

async fn write(
    admin: TestPrincipal,
    addresses: Vec<String>,
    to: Arc<AtomicU64>,
    wrote: Arc<AtomicU64>,
) -> u64 {
    let (mut written, mut late) = (0, 0);
    loop {
        let node = to.load(Ordering::SeqCst);
        let Some(place) = usize::try_from(node).expect("small").checked_sub(1) else {
            return written;
        };
        let request = v1::ClearFindingRequest {
            write_id: Some(admin.write_id()),
            kind: "none".to_owned(),
            ..Default::default()
        };
        let ask = || admin.fleet(&addresses[place]);
        let mut answer = ask().clear_finding(request.clone()).await.answer();
        // A test machine can stall for seconds, so retry one timed-out write with the same ID, as
        // any client would. Further timeouts count as a failure of the fleet.
        if late == 0 && answer.as_ref().is_err_and(|e| e.code() == Code::DeadlineExceeded) {
            late += 1;
            answer = ask().clear_finding(request).await.answer();
        }
        answer.unwrap_or_else(|e| panic!("write {written} through {node}: {}: {e}", e.code()));
        wrote.store(node, Ordering::SeqCst);
        written += 1;
    }
}

#[tests::second_tier(flavor = "multi_thread")]
async fn upgraded_coordinator_waits_while_a_pinned_fleet_serves() {
    let test = "upgraded_coordinator_waits_while_a_pinned_fleet_serves";
    let Some(old) = released::previous(test) else { return };
    let pin = "[upgrade]\nlevel_max = 10\n";
    let settings = TestFleetSettings { extra: pin.to_owned(), ..TestFleetSettings::default() };
    let mut fleet = Fleet::prepare(settings);
    NODES.into_iter().for_each(|id| fleet.node_mut(id).set_program(old));
    fleet.start_and_wait().await;
    fleet.status_when("level 10", |status| status.level == 10).await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let mut backups =
        vec![cluster.backup(&fleet.address(1), &[TestFileContent::file("a", b"1")]).await];

    assert!(fleet.node_mut(1).stop().await.success());
    fleet.node_mut(1).set_program(&strongroom());
    let mut command = fleet.node(1).command();
    command.args(["--output", "json"]);
    Cli::finish(command).await.assert_refused("a pin", Code::InvalidConfig, &["upgrade.level_max"]);
    fleet.node(1).edit_config(pin, "");
    fleet.node_mut(1).start();
    let (admin, log) = (fleet.user(Role::Admin), fleet.node(1).log());
    let reason = "supports only level 10";
    log.wait_for("waiting", |event| event.field("message").contains(reason)).await;
    until_true("its error has the reason", async || {
        let request = v1::GetStatusRequest { stale: false, brief: true };
        let answer = admin.fleet(&fleet.address(1)).get_status(request).await.answer();
        let error = answer.expect_err("it must not serve");
        error.code() == Code::Unavailable && error.message().contains(reason)
    })
    .await;

    // As the leader, it yields to a coordinator that can serve.
    until_true("it has led", async || {
        let request = v1::TransferLeaderRequest { node_id: 1, ..Default::default() };
        // The request fails if the leadership moves on before it is answered.
        let _ = admin.fleet(&fleet.address(2)).transfer_leader(request).await;
        !log.named("leadership_leaves_for_older").is_empty()
    })
    .await;
    fleet.status_when("an old leader", |status| status.leader_id > 1).await;
    // It also completes their quorum.
    assert!(fleet.node_mut(3).stop().await.success());
    fleet.status_when("node 2 leads", |status| status.leader_id == 2).await;
    backups.push(cluster.backup(&fleet.address(2), &[TestFileContent::file("a", b"2")]).await);
    fleet.start_node(3).await;

    assert!(fleet.node_mut(1).stop().await.success());
    assert!(read_home_file(&fleet, 1).contains("version 10\n"));
    fleet.node(1).edit_config("[tls]", &format!("{pin}[tls]"));
    fleet.node_mut(1).set_program(old);
    fleet.start_node(1).await;
    assert_eq!(fleet.status(1).await.level, 10);
    crate::raft::restart::assert_all_nodes_serve(&fleet, &cluster, &backups).await;
}

fn read_home_file(fleet: &Fleet, node: u64) -> String {
    std::fs::read_to_string(fleet.node(node).data().join("HOME")).expect("there is one")
}

/// A simulated feature level of the next release.
const NEXT: Level = Level::new(Level::NEWEST.get() + 1);

/// Starts an in-process coordinator that simulates the next release by claiming to support its
/// level.
fn start_next(fleet: &Fleet, node: u64) -> InProcessCoordinator {
    let mut config = Config::load(&fleet.node(node).config()).expect("a config");
    config.upgrade.level_max = Some(NEXT.get());
    InProcessCoordinator::start(config, Env::system(), StorageBackends::system())
}

#[tests::second_tier(flavor = "multi_thread")]
async fn upgrade_to_a_simulated_feature_level_prevents_downgrade() {
    let (newest, next) = (u32::from(Level::NEWEST.get()), u32::from(NEXT.get()));
    let mut fleet = Fleet::start().await;
    let writing = BackgroundWriter::begin(&fleet, 3);
    let mut running = Vec::new();
    for node in NODES {
        let [one, other] = Fleet::others(node);
        writing.redirect_to(one).await;
        assert!(fleet.node_mut(node).stop().await.success());
        let nodes = fleet.status(other).await.nodes;
        let goal = nodes.iter().map(|known| known.applied_index).max().expect("some run");
        running.push(start_next(&fleet, node));
        until_true("the newer program follows", async || {
            let status = fleet.status(other).await;
            let mut nodes = status.nodes.iter().filter(|known| known.node_id == node);
            nodes.any(|known| known.level_max == next && known.applied_index >= goal)
        })
        .await;
        if node != 3 {
            assert!(
                read_home_file(&fleet, node).contains(&format!("version {newest}\n")),
                "not before all"
            );
        }
    }
    for node in NODES {
        until_true("the level rises", async || fleet.status(node).await.level == next).await;
        assert!(read_home_file(&fleet, node).contains(&format!("version {next}\nupgrade none\n")));
    }
    assert!(writing.end().await > 10);

    // The next release restarts at its level, and the current one rejects the data directory.
    running.remove(0).stop().await;
    let (version, known) = (format!("version {next}"), format!(" up to {newest}"));
    let mut command = fleet.node(1).command();
    command.args(["--output", "json"]);
    let parts = [version.as_str(), known.as_str()];
    Cli::finish(command).await.assert_refused("an older program", Code::UnsupportedVersion, &parts);
    running.push(start_next(&fleet, 1));
    until_true("it is back", async || {
        fleet.status(2).await.nodes.iter().all(|node| node.reachable)
    })
    .await;
    for coordinator in running {
        coordinator.stop().await;
    }
}

//! Tests rolling upgrades, one coordinator at a time, to a higher feature level (the version of the
//! replicated state). The old binary is a released one. It is either capped with
//! `upgrade.level_max`, or runs uncapped against a level that no release has.

use std::path::Path;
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
use tests::host::released::ReleasedVersion;
use tests::protocol::client::{TestPrincipal, assert_refused};
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Cli, Fleet, GrpcResultExt, RawCluster, TestFleetSettings};
use tokio::task::JoinHandle;

use crate::raft::in_process::InProcessCoordinator;

const LEVEL_CAP_CONFIG: &str = "[upgrade]\nlevel_max = 1\n";

/// Sends `ConfirmTime`, a command that requires level 2.
async fn confirm_time(admin: &TestPrincipal, address: &str) -> Result<(), proto::ApiError> {
    let request = v1::ConfirmTimeRequest { write_id: Some(admin.write_id()) };
    admin.fleet(address).confirm_time(request).await.answer().map(drop)
}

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
async fn upgrade_one_node_at_a_time_fails_no_write() {
    for release in released::for_mixed_fleets("upgrade_one_node_at_a_time_fails_no_write") {
        rise_from_the_first_level(&release.program).await;
    }
}

async fn rise_from_the_first_level(old: &Path) {
    let newest = u32::from(Level::NEWEST.get());
    let settings =
        TestFleetSettings { extra: LEVEL_CAP_CONFIG.to_owned(), ..TestFleetSettings::default() };
    let mut fleet = Fleet::prepare(settings);
    NODES.into_iter().for_each(|id| fleet.node_mut(id).set_program(old));
    fleet.start_and_wait().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let mut backups =
        vec![cluster.backup(&fleet.address(1), &[TestFileContent::file("a", b"1")]).await];
    let admin = fleet.user(Role::Admin);
    assert_eq!(fleet.status(1).await.level, 1);
    let refused = confirm_time(&admin, &fleet.address(1)).await;
    assert!(refused.is_err(), "an older program does not know it");

    let writing = BackgroundWriter::begin(&fleet, 3);
    // Upgrade the leader second, so that leadership passes from an old binary to a new one and from
    // a new one to an old one.
    let leader = fleet.leader().await;
    let [first, last] = Fleet::others(leader);
    for node in [first, leader, last] {
        writing.redirect_to(Fleet::others(node)[0]).await;
        assert!(fleet.node_mut(node).stop().await.success());
        fleet.node(node).edit_config(LEVEL_CAP_CONFIG, "");
        fleet.node_mut(node).set_program(&strongroom());
        let other = fleet.address(Fleet::others(node)[1]);
        backups.push(
            cluster
                .backup(&other, &[TestFileContent::file("a", &[u8::try_from(node).unwrap()])])
                .await,
        );
        fleet.start_node(node).await;
        fleet.caught_up(node).await;
        if node != last {
            assert_eq!(fleet.status(node).await.level, 1, "after node {node}");
            assert!(read_home_file(&fleet, node).contains("version 1\n"));
        }
        if node == leader {
            let names = format!("coordinator {last} ");
            let refused = confirm_time(&admin, &fleet.address(first)).await;
            // The error depends on the leader's version. A new leader names the node that is still
            // old.
            let error = refused.expect_err("one is left");
            assert_eq!(error.code(), expected_level_error(&fleet, last).await, "{error}");
            if error.code() == Code::LevelTooLow {
                assert_refused(
                    "too early",
                    Err::<(), _>(error),
                    Code::LevelTooLow,
                    &[names.as_str()],
                );
            }
        }
    }
    until_true("the level rises", async || fleet.status(1).await.level == newest).await;
    assert!(writing.end().await > 10);
    confirm_time(&admin, &fleet.address(2)).await.expect("level 2 has it");
    for node in NODES {
        fleet.caught_up(node).await;
        assert!(
            read_home_file(&fleet, node).contains(&format!("version {newest}\nupgrade none\n")),
            "{}",
            read_home_file(&fleet, node)
        );
    }
    crate::raft::restart::assert_all_nodes_serve(&fleet, &cluster, &backups).await;

    // The old binary refuses to start on the upgraded data directory and does not modify it.
    assert!(fleet.node_mut(2).stop().await.success());
    fleet.node_mut(2).set_program(old);
    fleet.node(2).edit_config("[tls]", &format!("{LEVEL_CAP_CONFIG}[tls]"));
    let mut command = fleet.node(2).command();
    command.args(["--output", "json"]);
    let done = Cli::finish(command).await;
    let version = format!("version {newest}");
    let parts = [version.as_str(), " up to "];
    done.assert_refused("an older program", Code::UnsupportedVersion, &parts);
    fleet.node(2).edit_config(LEVEL_CAP_CONFIG, "");
    fleet.node_mut(2).set_program(&strongroom());
    fleet.start_node(2).await;
    fleet.caught_up(2).await;

    // It also cannot join a fleet at a higher level.
    let joining = fleet.add_node().await;
    let status = fleet.node_mut(joining).wait_for_exit().await;
    assert_eq!(status.code(), Some(i32::from(Code::UnsupportedVersion.exit_code())));
    let log = fleet.node(joining).log().tail();
    assert!(
        log.contains("error[UNSUPPORTED_VERSION]") && log.contains(&format!("level {newest},")),
        "{log}"
    );
    assert!(log.contains("upgrade.level_max"), "{log}");
}

/// Returns the error code for a command above the fleet's level. It depends on the leader, because
/// an old one does not know the command.
async fn expected_level_error(fleet: &Fleet, old: u64) -> Code {
    if fleet.leader().await == old { Code::UnsupportedVersion } else { Code::LevelTooLow }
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
    let test = "upgrade_to_a_simulated_feature_level_prevents_downgrade";
    for release in released::for_mixed_fleets(test) {
        rise_to_the_next_level(release).await;
    }
}

async fn rise_to_the_next_level(release: &ReleasedVersion) {
    let (old, released) = (release.program.as_path(), u32::from(release.level.get()));
    let (newest, next) = (u32::from(Level::NEWEST.get()), u32::from(NEXT.get()));
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    NODES.into_iter().for_each(|id| fleet.node_mut(id).set_program(old));
    fleet.start_and_wait().await;
    until_true("the fleet reaches the release's level", async || {
        fleet.status(1).await.level == released
    })
    .await;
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
                read_home_file(&fleet, node).contains(&format!("version {released}\n")),
                "not before all"
            );
        }
    }
    for node in NODES {
        until_true("the level rises", async || fleet.status(node).await.level == next).await;
        assert!(read_home_file(&fleet, node).contains(&format!("version {next}\nupgrade none\n")));
    }
    assert!(writing.end().await > 10);

    // The next release restarts at its level. Both the released binary and the current one reject
    // the data directory.
    running.remove(0).stop().await;
    for (program, knows) in [(old, released), (&strongroom(), newest)] {
        let (version, known) = (format!("version {next}"), format!(" up to {knows}"));
        fleet.node_mut(1).set_program(program);
        let mut command = fleet.node(1).command();
        command.args(["--output", "json"]);
        let parts = [version.as_str(), known.as_str()];
        let done = Cli::finish(command).await;
        done.assert_refused("an older program", Code::UnsupportedVersion, &parts);
    }
    running.push(start_next(&fleet, 1));
    until_true("it is back", async || {
        fleet.status(2).await.nodes.iter().all(|node| node.reachable)
    })
    .await;
    for coordinator in running {
        coordinator.stop().await;
    }
}

//! Starts the data directories that each release stored. They must rise to the running feature
//! level, and every replica must reach the same state at each log index.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coordinator_core::{State, Voters};
use proto::tls::TlsFiles;
use proto::v1;
use proto_types::{Level, LogIndex, lock};
use tests::fleet::NODES;
use tests::host::binary::strongroom;
use tests::host::process::Process;
use tests::host::released;
use tests::host::test_directory::TestDirectory;
use tests::sim::scenario::observe_states;
use tests::{GrpcResultExt, TestPrincipal, until};

/// A simulated fleet that runs on the stored data of one release.
struct StoredFleet {
    commit: String,
    running: Vec<Process>,
    /// The state at each index that a coordinator has published.
    states: Arc<Mutex<BTreeMap<LogIndex, State>>>,
    /// Number of backups that the release listed.
    backups: usize,
    user: TestPrincipal,
    directory: TestDirectory,
}

impl StoredFleet {
    fn unpack(commit: String) -> Self {
        let directory = TestDirectory::new("srt-");
        let packed = File::open(released::fixtures().join(&commit).join("fleet.tar.zst")).unwrap();
        let mut archive = tar::Archive::new(zstd::Decoder::new(packed).unwrap());
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let top = path.split('/').nth(1).unwrap_or_default();
            let is_needed = ["c1", "c2", "c3", "operator"].contains(&top)
                || path.ends_with("/expected/points.json");
            // The disk reserve is large, and holds no data.
            if is_needed && !path.contains("/RESERVE-") {
                assert!(entry.unpack_in(directory.path()).unwrap());
            }
        }
        let root = directory.path().join("strongroom-released");
        for node in NODES {
            let config = root.join(format!("c{node}/coordinator.toml"));
            let text = std::fs::read_to_string(&config).unwrap();
            std::fs::write(&config, text + "\n[limits]\ndisk_reserve_bytes = 1048576\n").unwrap();
        }
        let listed = std::fs::read(root.join("expected/points.json")).unwrap();
        let backups = serde_json::from_slice::<Vec<serde_json::Value>>(&listed).unwrap().len();
        let user = TestPrincipal::from_files(&TlsFiles {
            ca: root.join("operator/ca.pem"),
            certificate: root.join("operator/operator.pem"),
            key: root.join("operator/operator.key"),
        });

        let states = Arc::new(Mutex::new(BTreeMap::<LogIndex, State>::new()));
        let (seen, name) = (states.clone(), commit.clone());
        observe_states(Arc::new(move |state: &State, index: LogIndex, _: &Voters| {
            let is_same = *lock(&seen).entry(index).or_insert_with(|| state.clone()) == *state;
            assert!(is_same, "{name}: the replicas' states differ at index {index}");
        }));
        Self { commit, running: Vec::new(), states, backups, user, directory }
    }

    fn start(&mut self, nodes: &[u64]) {
        for node in nodes {
            let home = self.directory.path().join(format!("strongroom-released/c{node}"));
            let mut command = Command::new(strongroom());
            command.args(["coordinator", "run", "--config"]).arg(home.join("coordinator.toml"));
            let name = format!("coordinator-{node}");
            self.running.push(Process::start(&name, &mut command, &home.join("log.json")));
        }
    }

    fn kill_all(&mut self) {
        self.running.drain(..).for_each(Process::kill);
    }

    async fn status(&self, node: u64, stale: bool) -> Option<v1::GetStatusResponse> {
        let mut client = self.user.fleet(&format!("127.0.0.1:2840{node}"));
        client.get_status(v1::GetStatusRequest { stale, brief: true }).await.answer().ok()
    }

    /// Returns whether any coordinator has applied the running level.
    fn has_risen(&self) -> bool {
        lock(&self.states).values().any(|state| state.level() >= Level::RUNNING)
    }

    /// Waits until `node` serves, and asserts that it is at the running level.
    async fn assert_serves(&self, node: u64) {
        let what = format!("{}: node {node} serves", self.commit);
        let status = until(&what, async || self.status(node, false).await).await;
        assert!(status.level >= u32::from(Level::RUNNING.get()), "{what} at {}", status.level);
    }

    /// Waits until all replicas are at the same index, where the observer has compared them.
    async fn assert_whole(&self) {
        for node in NODES {
            self.assert_serves(node).await;
        }
        let index = until("the replicas are at one index", async || {
            let nodes = self.status(1, false).await?.nodes;
            let index = nodes.first()?.applied_index;
            let is_there = |node: &v1::NodeStatus| node.reachable && node.applied_index == index;
            (nodes.len() == 3 && nodes.iter().all(is_there)).then_some(LogIndex::new(index))
        })
        .await;
        let states = lock(&self.states);
        assert!(states[&index].level() >= Level::RUNNING, "{}", self.commit);
        // Retention may prune afterward.
        let is_whole = |state: &State| {
            let backups: usize = state.clusters().map(|it| state.backups(&it.id).count()).sum();
            state.level() >= Level::RUNNING && backups >= self.backups
        };
        assert!(states.values().any(is_whole), "{}: backups are missing", self.commit);
    }
}

#[tests::simulated(second_tier)]
async fn stored_fleets_rise_despite_crashes_around_the_raise() {
    for commit in released::commits() {
        let mut fleet = StoredFleet::unpack(commit);
        // `until` would poll too slowly to hit these moments.
        let pause = || tokio::time::sleep(Duration::from_millis(1));
        fleet.start(&NODES);
        while fleet.status(1, true).await.is_none_or(|status| status.leader_id == 0) {
            pause().await;
        }
        fleet.kill_all();
        fleet.start(&NODES);
        while !fleet.has_risen() {
            pause().await;
        }
        fleet.kill_all();
        fleet.start(&NODES);
        fleet.assert_whole().await;
    }
}

#[tests::simulated(second_tier)]
async fn stored_fleets_rise_without_a_dead_member_that_returns_later() {
    for commit in released::commits() {
        let mut fleet = StoredFleet::unpack(commit);
        fleet.start(&[1, 2]);
        fleet.assert_serves(1).await;
        fleet.start(&[3]);
        fleet.assert_whole().await;
    }
}

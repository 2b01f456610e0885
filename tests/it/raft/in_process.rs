//! Test fixture that runs a fleet's coordinators inside the test process, so that tests can block
//! their threads. The simulation has only one thread, so it cannot do that.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use coordinator::config::Config;
use coordinator::{StorageBackends, run_on};
use proto::env::Env;
use proto::identity::Role;
use proto::v1;
use proto_types::env::Clock;
use proto_types::{Code, Level, LogTime};
use storage::disk::{Disk, DiskEntry, DiskFile, DiskLock, RealDisk};
use tests::fleet::NODES;
use tests::wait::until_with_timeout;
use tests::{Fleet, GrpcResultExt, TestFleetSettings};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Speed of the coordinators' clocks relative to real time. It shortens waits but also tightens
/// their deadlines, so it is kept small.
const CLOCK_SPEED: u64 = 3;
/// Timeout for every wait in this module.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A clock that runs at [`CLOCK_SPEED`].
struct FastClock {
    started: Instant,
    wall: u64,
}

impl Clock for FastClock {
    fn now(&self) -> LogTime {
        LogTime::from_millis(self.wall + self.elapsed_millis())
    }
    fn elapsed_millis(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).expect("not that long") * CLOCK_SPEED
    }
}

/// A disk that delays syncs of the log.
#[derive(Debug, Default)]
pub(crate) struct SlowDisk {
    delay_ms: Arc<AtomicU64>,
}

impl SlowDisk {
    pub(crate) fn set_delay(&self, delay: Duration) {
        let millis = u64::try_from(delay.as_millis()).expect("short");
        self.delay_ms.store(millis, Ordering::SeqCst);
    }

    fn slow(&self, path: &Path, file: Box<dyn DiskFile>) -> Box<dyn DiskFile> {
        let is_log = path.extension().is_some_and(|e| e == "wal");
        let delay_ms = if is_log { self.delay_ms.clone() } else { Arc::default() };
        Box::new(SlowFile { file, delay_ms })
    }
}

impl Disk for SlowDisk {
    fn create(&self, path: &Path) -> std::io::Result<Box<dyn DiskFile>> {
        Ok(self.slow(path, RealDisk.create(path)?))
    }
    fn open(&self, path: &Path) -> std::io::Result<Box<dyn DiskFile>> {
        Ok(self.slow(path, RealDisk.open(path)?))
    }
    fn rename(&self, from: &Path, to: &Path) -> std::io::Result<()> {
        RealDisk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> std::io::Result<()> {
        RealDisk.remove(path)
    }
    fn remove_dir(&self, path: &Path) -> std::io::Result<()> {
        RealDisk.remove_dir(path)
    }
    fn create_dir_all(&self, path: &Path) -> std::io::Result<()> {
        RealDisk.create_dir_all(path)
    }
    fn list(&self, dir: &Path) -> std::io::Result<Vec<DiskEntry>> {
        RealDisk.list(dir)
    }
    fn exists(&self, path: &Path) -> std::io::Result<bool> {
        RealDisk.exists(path)
    }
    fn sync_dir(&self, dir: &Path) -> std::io::Result<()> {
        RealDisk.sync_dir(dir)
    }
    fn sync_all(&self, dir: &Path) -> std::io::Result<()> {
        Disk::sync_all(&RealDisk, dir)
    }
    fn free_bytes(&self, dir: &Path) -> std::io::Result<u64> {
        RealDisk.free_bytes(dir)
    }
    fn lock(&self, path: &Path) -> std::io::Result<Box<dyn DiskLock>> {
        RealDisk.lock(path)
    }
}

#[derive(Debug)]
struct SlowFile {
    file: Box<dyn DiskFile>,
    delay_ms: Arc<AtomicU64>,
}

impl SlowFile {
    fn wait(&self) {
        // This sleep is the injected latency, not a wait for a condition.
        std::thread::sleep(Duration::from_millis(self.delay_ms.load(Ordering::SeqCst)));
    }
}

impl DiskFile for SlowFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> std::io::Result<()> {
        self.file.write_at(offset, bytes)
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.file.read_at(offset, buffer)
    }
    fn len(&self) -> std::io::Result<u64> {
        self.file.len()
    }
    fn truncate(&self, bytes: u64) -> std::io::Result<()> {
        self.file.truncate(bytes)
    }
    fn sync_data(&self) -> std::io::Result<()> {
        self.wait();
        self.file.sync_data()
    }
    fn sync_all(&self) -> std::io::Result<()> {
        self.wait();
        self.file.sync_all()
    }
}

/// Pauses a coordinator's application of log entries.
#[derive(Debug, Default)]
pub(crate) struct ApplyGate {
    is_on: Mutex<bool>,
    changed: Condvar,
}

impl ApplyGate {
    pub(crate) fn set(&self, is_on: bool) {
        *self.is_on.lock().expect("no panic") = is_on;
        self.changed.notify_all();
    }

    fn pass(&self) {
        let is_on = self.is_on.lock().expect("no panic");
        if *is_on {
            tokio::task::block_in_place(|| {
                drop(self.changed.wait_while(is_on, |is_on| *is_on).expect("no panic"));
            });
        }
    }
}

/// A coordinator that runs in this process.
pub(crate) struct InProcessCoordinator {
    stop: CancellationToken,
    ended: JoinHandle<Result<(), proto::ApiError>>,
}

impl InProcessCoordinator {
    pub(crate) fn start(mut config: Config, env: Env, machine: StorageBackends) -> Self {
        // A process has only one metrics recorder, which three coordinators cannot share.
        config.metrics_listen = None;
        let stop = CancellationToken::new();
        let until = stop.clone();
        // Threads of the previous instance may briefly still hold the directory lock.
        let give_up = Instant::now() + WAIT_TIMEOUT;
        let ended = tokio::spawn(async move {
            loop {
                let (config, env, machine) = (config.clone(), env.clone(), machine.clone());
                match run_on(config, env, machine, until.clone()).await {
                    Err(error) if error.code() == Code::Busy && Instant::now() < give_up => {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                    ended => return ended,
                }
            }
        });
        Self { stop, ended }
    }

    /// Shuts the coordinator down gracefully.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        self.ended.await.expect("no panic").expect("it ends well");
    }
}

/// Three coordinators in this process.
pub(crate) struct InProcessFleet {
    pub(crate) fleet: Fleet,
    clock: Arc<FastClock>,
    disks: Vec<Arc<SlowDisk>>,
    brakes: Vec<Arc<ApplyGate>>,
    running: Vec<Option<InProcessCoordinator>>,
}

fn at(node: u64) -> usize {
    usize::try_from(node - 1).expect("a small number")
}

impl InProcessFleet {
    /// Starts the fleet and waits until it serves requests.
    pub(crate) async fn start() -> Self {
        let fleet = Fleet::prepare(TestFleetSettings::default());
        let wall = proto_types::env::SystemClock.now().as_millis();
        let clock = Arc::new(FastClock { started: Instant::now(), wall });
        let disks = NODES.map(|_| Arc::new(SlowDisk::default())).into();
        let brakes = NODES.map(|_| Arc::new(ApplyGate::default())).into();
        let mut inside = Self { fleet, clock, disks, brakes, running: NODES.map(|_| None).into() };
        inside.start_all().await;
        inside
    }

    pub(crate) fn disk(&self, node: u64) -> &SlowDisk {
        &self.disks[at(node)]
    }

    pub(crate) fn brake(&self, node: u64) -> &ApplyGate {
        &self.brakes[at(node)]
    }

    pub(crate) async fn start_all(&mut self) {
        for node in NODES {
            self.start_node(node);
        }
        self.status_when("every node runs at the newest level", |status| {
            // The fleet is initialized at that level.
            let is_founded =
                status.level == u32::from(Level::NEWEST.get()) && !status.fleet_name.is_empty();
            is_founded && status.nodes.iter().all(|node| node.reachable)
        })
        .await;
    }

    fn start_node(&mut self, node: u64) {
        let config = Config::load(&self.fleet.node(node).config()).expect("a config");
        let env = Env { clock: self.clock.clone(), ..Env::system() };
        let brake = self.brakes[at(node)].clone();
        let machine = StorageBackends {
            disk: self.disks[at(node)].clone(),
            witness: Some(Arc::new(move |_, _, _| brake.pass())),
            ..StorageBackends::system()
        };
        self.running[at(node)] = Some(InProcessCoordinator::start(config, env, machine));
    }

    /// Shuts one node down gracefully.
    pub(crate) async fn stop(&mut self, node: u64) {
        self.running[at(node)].take().expect("it runs").stop().await;
    }

    pub(crate) async fn stop_all(&mut self) {
        for node in NODES {
            if self.running[at(node)].is_some() {
                self.stop(node).await;
            }
        }
    }

    /// Polls the fleet's status until `predicate` accepts it, and returns that status.
    pub(crate) async fn status_when(
        &self,
        what: &str,
        predicate: impl Fn(&v1::GetStatusResponse) -> bool,
    ) -> v1::GetStatusResponse {
        let viewer = self.fleet.user(Role::Viewer);
        until_with_timeout(WAIT_TIMEOUT, what, async || {
            for node in NODES {
                if self.running[at(node)].is_none() {
                    continue;
                }
                let mut client = viewer.fleet(&self.fleet.address(node));
                let request = v1::GetStatusRequest { stale: false, brief: false };
                if let Ok(status) = client.get_status(request).await.answer()
                    && predicate(&status)
                {
                    return Some(status);
                }
            }
            None
        })
        .await
    }

    /// Transfers leadership to `node` and waits until it leads.
    pub(crate) async fn lead(&self, node: u64) {
        let admin = self.fleet.user(Role::Admin);
        until_with_timeout(WAIT_TIMEOUT, "the node leads", async || {
            let request = v1::TransferLeaderRequest { node_id: node, ..Default::default() };
            let mut client = admin.fleet(&self.fleet.address(node));
            client.transfer_leader(request).await.answer().ok()
        })
        .await;
        self.status_when("the node leads", |status| status.leader_id == node).await;
    }
}

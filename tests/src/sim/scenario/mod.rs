//! Runs an ordinary fleet test in virtual time.
//!
//! A test that is marked `#[tests::simulated]` instead of `#[tests::second_tier]` uses the same fixtures:
//! [`Fleet`](crate::Fleet), [`Agent`](crate::Agent), [`Cli`](crate::Cli) and the others. Each
//! coordinator or agent that they start becomes a simulated host, and CLI commands run on the
//! test's own host. All of them share one thread, an in-memory network and a virtual clock, so
//! waiting takes almost no real time and the machine's load cannot cause a timeout. Files are real.
//!
//! Use [`env()`](crate::env()) for the time, random numbers and sockets, and `tokio::time` for
//! durations. The seed derives from the test's name, and `STRONGROOM_SCENARIO_SEED` varies it.
//!
//! A test needs real processes for other programs, signals other than SIGTERM, SIGSTOP and SIGCONT,
//! terminals, sled, the agent's metrics, and certificate expiry, because TLS reads the real clock.

pub(crate) mod programs;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Once;

use coordinator::AppliedStateObserver;
use futures::future::LocalBoxFuture;
use proto::env::Env;
use proto_types::env::{Clock, SystemClock};
use tokio::task::LocalSet;

use self::programs::SimServer;
use super::host::{SimHost, telemetry, trace};
use super::net::{HostId, STEP, SimNetwork};

/// The host that runs the test and its CLI commands.
const TEST_HOST: HostId = 0;
/// Virtual time after which a test is considered stuck.
const TIME_MAX_MS: u64 = 30 * 60_000;
/// The delay that [`round_trips`] adds to each round trip. It dwarfs the coordinators' own work.
const ROUND_TRIP_MS: u64 = 400;
/// Unoptimized futures are large, and one thread polls those of all roles.
const STACK_BYTES: usize = 64 << 20;
/// Simulations have no real deadlines, so they yield the CPU to tests with real processes.
const NICENESS: i32 = 10;

thread_local! {
    static CURRENT: RefCell<Option<Rc<Scenario>>> = const { RefCell::new(None) };
    static OBSERVER: RefCell<Option<AppliedStateObserver>> = const { RefCell::new(None) };
}

/// The simulation in which the current thread's test runs.
pub(crate) struct Scenario {
    seed: u64,
    /// Wall-clock time at the start, in milliseconds.
    begin_ms: u64,
    /// Virtual milliseconds since the start.
    now: Cell<u64>,
    network: SimNetwork,
    env: Env,
    /// The servers by the path of their log, which stays the same across restarts.
    servers: RefCell<BTreeMap<PathBuf, SimServer>>,
}

/// Returns the current thread's simulation, or `None` in a test with real processes.
pub(crate) fn current() -> Option<Rc<Scenario>> {
    CURRENT.with_borrow(Clone::clone)
}

/// Returns whether the current thread's test is simulated.
pub fn is_simulated() -> bool {
    current().is_some()
}

/// Returns the clock, randomness, network and spawner for a test: those of its simulation, or the
/// system's.
pub fn env() -> Env {
    current().map_or_else(Env::system, |scenario| scenario.env.clone())
}

/// Shows `observer` the states of every simulated coordinator that starts from now on.
pub fn observe_states(observer: AppliedStateObserver) {
    OBSERVER.set(Some(observer));
}

/// Returns the URL of a bucket in an existing directory. In a simulation, it lacks multipart uploads, so
/// the coordinators cannot save their scheduled snapshots there.
pub fn bucket_url(directory: &Path) -> String {
    match current() {
        Some(_) => storage_testing::directory_bucket::simulate(directory),
        None => format!("file://{}", directory.display()),
    }
}

/// Awaits `work` while the coordinators are far from the CLI and the agents. Returns its output, and
/// its duration in round trips, which it also prints. Work near the coordinators adds a fraction.
pub async fn round_trips<T>(what: &str, work: impl Future<Output = T>) -> (T, f64) {
    let scenario = current().expect("a simulated test");
    scenario.network.set_distance(ROUND_TRIP_MS / 2);
    let started = scenario.now.get();
    let output = work.await;
    scenario.network.set_distance(0);
    let count = (scenario.now.get() - started) as f64 / (ROUND_TRIP_MS + 2 * STEP) as f64;
    println!("{what}: {count:.1} round trips");
    (output, count)
}

/// Runs a test in a new simulation. `#[tests::simulated]` calls this.
pub fn run(test: impl FnOnce() -> LocalBoxFuture<'static, ()> + Send + 'static) {
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    let mut seed = DefaultHasher::new();
    (name.rsplit("::").next(), std::env::var("STRONGROOM_SCENARIO_SEED").ok()).hash(&mut seed);
    let thread = std::thread::Builder::new().name(name).stack_size(STACK_BYTES);
    let thread = thread.spawn(move || simulate(seed.finish(), test)).expect("a thread starts");
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

fn simulate(seed: u64, test: impl FnOnce() -> LocalBoxFuture<'static, ()>) {
    prepare_process();
    // On Linux, this affects only the calling thread. It fails if the priority is already lower.
    let _ = rustix::process::setpriority_process(None, NICENESS);
    trace::install_panic_hook();
    fastrand::seed(seed);
    storage::raft::runtime::seed_elections(Some(seed));
    // TLS and file times use the real clock, so start at the last full minute.
    let begin_ms = SystemClock.now().as_millis() / 60_000 * 60_000;
    let network = SimNetwork::new(seed);
    let mut host: SimHost<()> = SimHost::new(TEST_HOST, "test", network.clone(), seed);
    host.set_begin(begin_ms);
    let (runtime, env) = host.boot(0);
    let scenario = Rc::new(Scenario {
        seed,
        begin_ms,
        now: Cell::new(0),
        network,
        env,
        servers: RefCell::default(),
    });
    CURRENT.set(Some(scenario.clone()));
    let _stop = StopOnDrop(scenario.clone());
    let _runtime = runtime.enter();
    // CLI commands are not `Send`.
    let commands = LocalSet::new();
    let _commands = commands.enter();
    let (started, mut test) = (tokio::time::Instant::now(), test());
    loop {
        let (now, next) = (scenario.now.get(), scenario.now.get() + STEP);
        assert!(now < TIME_MAX_MS, "the test still runs after {now} ms of virtual time");
        scenario.network.deliver(now);
        scenario.servers.borrow().values().for_each(|server| server.run(next));
        if let Some(panic) = trace::take_panic() {
            panic!("{panic}");
        }
        let end = started + std::time::Duration::from_millis(next);
        if commands.block_on(&runtime, tokio::time::timeout_at(end, &mut test)).is_ok() {
            return;
        }
        scenario.now.set(next);
    }
}

/// Routes logs and metrics to the simulated hosts, and keeps commands from reading the terminal.
fn prepare_process() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        proto::tls::install_crypto_provider();
        telemetry::install();
        let empty = std::fs::File::open("/dev/null").expect("/dev/null exists");
        rustix::stdio::dup2_stdin(empty).expect("standard input can be replaced");
    });
}

struct StopOnDrop(Rc<Scenario>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.servers.take().values().for_each(SimServer::kill);
        CURRENT.take();
    }
}

impl Scenario {
    /// Returns the server that writes to `log`, and adds its host if it is new.
    fn server(&self, name: &str, log: &Path) -> SimServer {
        let mut servers = self.servers.borrow_mut();
        let id = HostId::try_from(servers.len() + 1).expect("at most 255 servers");
        let new = || {
            let mut host = SimHost::new(id, name, self.network.clone(), self.seed);
            host.set_begin(self.begin_ms);
            SimServer::new(host)
        };
        servers.entry(log.to_owned()).or_insert_with(new).clone()
    }
}

//! A simulated host: one process on a runtime of its own, with a clock that stands still while the process
//! does. Killing it drops the runtime and all that runs there; a pause leaves it as it is.

use std::future::Future;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proto::env::Env;
use proto_types::LogTime;
use proto_types::env::{Clock, Random};
use tokio::runtime::{Builder, RngSeed, Runtime};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::net::{HostId, Network};
use super::trace;
use super::work::SimSpawn;

/// Wall-clock time at which every simulation begins, in milliseconds: a day in 2026, 15 seconds
/// before a full hour, so that `hourly` retention sees two hours.
const BEGIN_MS: i64 = 1_790_002_785_000;

/// Randomness that a seed gives again.
pub struct SimRandom(Mutex<fastrand::Rng>);

impl SimRandom {
    /// Follows from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(fastrand::Rng::with_seed(seed)))
    }
}

impl Random for SimRandom {
    fn fill(&self, buffer: &mut [u8]) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).fill(buffer);
    }
}

/// A process's clocks: its runtime's, and what the machine's wall clock is wrong by.
struct SimClock {
    started: i64,
    epoch: Instant,
    wrong_by: Arc<AtomicI64>,
}

impl Clock for SimClock {
    fn now(&self) -> LogTime {
        let elapsed = i64::try_from(self.elapsed_millis()).unwrap_or(i64::MAX);
        let now = BEGIN_MS + self.started + elapsed + self.wrong_by.load(Ordering::Relaxed);
        LogTime::from_millis(u64::try_from(now).unwrap_or(0))
    }
    fn elapsed_millis(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

struct Process<T> {
    runtime: Runtime,
    main: JoinHandle<T>,
    epoch: Instant,
    started: u64,
    /// How far its clock is, in simulated milliseconds.
    ran_to: u64,
}

/// One host. `T` is what its process ends with.
pub struct Host<T> {
    /// Its number, and its address.
    pub id: HostId,
    /// As the log calls it.
    pub name: &'static str,
    network: Network,
    wrong_by: Arc<AtomicI64>,
    process: Option<Process<T>>,
    is_paused: bool,
    random: fastrand::Rng,
}

impl<T: Send + 'static> Host<T> {
    /// A host without a process.
    #[must_use]
    pub fn new(id: HostId, name: &str, network: Network, seed: u64) -> Self {
        // A few bytes for each host of a simulation, so that threads can say for whom they work.
        let name = String::leak(name.to_owned());
        let random = fastrand::Rng::with_seed(seed ^ u64::from(id) << 48);
        let wrong_by = Arc::default();
        Self { id, name, network, wrong_by, process: None, is_paused: false, random }
    }

    /// Starts a process at the simulated time `now`.
    ///
    /// # Panics
    /// When one runs, or no runtime can be made.
    pub fn start<F>(&mut self, now: u64, program: impl FnOnce(Env) -> F)
    where
        F: Future<Output = T> + Send + 'static,
    {
        assert!(self.process.is_none(), "{} runs already", self.name);
        self.network.silence(self.id, false);
        let before = trace::speak_for(self.name);
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .rng_seed(RngSeed::from_bytes(&self.random.u64(..).to_le_bytes()))
            .build()
            .expect("a runtime can be made");
        let entered = runtime.enter();
        let epoch = Instant::now();
        let started = i64::try_from(now).unwrap_or(i64::MAX);
        let env = Env {
            clock: Arc::new(SimClock { started, epoch, wrong_by: self.wrong_by.clone() }),
            random: Arc::new(SimRandom::new(self.random.u64(..))),
            net: self.network.of(self.id),
            spawn: Arc::new(SimSpawn::new(self.random.u64(..))),
        };
        let main = runtime.spawn(program(env));
        drop(entered);
        trace::speak_for(before);
        self.process = Some(Process { runtime, main, epoch, started: now, ran_to: now });
    }

    /// Lets its process run up to the simulated time `to`; what it ended with, if it has.
    pub fn run(&mut self, to: u64) -> Option<T> {
        let process = self.process.as_mut().filter(|_| !self.is_paused)?;
        let before = trace::speak_for(self.name);
        let end = process.epoch + Duration::from_millis(to - process.started);
        process.runtime.block_on(async { tokio::time::sleep_until(end).await });
        process.ran_to = to;
        let result = match process.main.is_finished() {
            false => None,
            true => {
                let Process { runtime, main, .. } = self.process.take()?;
                let result = runtime.block_on(main).expect("a simulated program does not panic");
                drop(runtime);
                Some(result)
            }
        };
        trace::speak_for(before);
        result
    }

    /// Whether there is a process.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Whether its process stands still.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Ends the process at once. Without power its peers hear nothing, not even an end.
    pub fn kill(&mut self, with_power: bool) {
        let before = trace::speak_for(self.name);
        self.network.silence(self.id, !with_power);
        self.is_paused = false;
        drop(self.process.take());
        trace::speak_for(before);
    }

    /// Stops the process where it stands.
    pub const fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Lets it go on at the simulated time `now`: its clocks jump there.
    pub fn resume(&mut self, now: u64) {
        self.is_paused = false;
        if let Some(process) = &mut self.process {
            let before = trace::speak_for(self.name);
            let missed = Duration::from_millis(now.saturating_sub(process.ran_to));
            process.runtime.block_on(async { tokio::time::advance(missed).await });
            process.ran_to = now;
            trace::speak_for(before);
        }
    }

    /// Sets by how many milliseconds its wall clock is wrong.
    pub fn set_clock_wrong_by(&self, millis: i64) {
        self.wrong_by.store(millis, Ordering::Relaxed);
    }
}

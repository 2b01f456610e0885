//! A simulated host: one process on its own runtime, with a clock that only advances while the
//! process runs. Killing the process drops the runtime and all its tasks. Pausing it leaves them
//! intact.

pub mod blocking;
pub mod telemetry;
pub mod trace;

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

use super::host::blocking::SimSpawn;
use super::host::telemetry::HostTelemetry;
use super::net::{HostId, SimNetwork};

/// Wall-clock time at which a simulation begins by default, in milliseconds: a day in 2026, 15 seconds
/// before a full hour, so that `hourly` retention sees two hours.
pub(super) const BEGIN_MS: u64 = 1_790_002_785_000;

/// A deterministic random number generator.
pub struct SimRandom(Mutex<fastrand::Rng>);

impl SimRandom {
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(fastrand::Rng::with_seed(seed)))
    }
}

impl Random for SimRandom {
    fn fill(&self, buffer: &mut [u8]) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).fill(buffer);
    }
}

/// A process's clocks: the runtime's clock, and the offset of the machine's wall clock.
struct SimClock {
    /// The correct wall-clock time at `epoch`, in milliseconds.
    started: u64,
    epoch: Instant,
    wrong_by: Arc<AtomicI64>,
}

impl Clock for SimClock {
    fn now(&self) -> LogTime {
        let correct = self.started + self.elapsed_millis();
        LogTime::from_millis(correct.saturating_add_signed(self.wrong_by.load(Ordering::Relaxed)))
    }
    fn elapsed_millis(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

struct SimProcess<T> {
    runtime: Runtime,
    main: JoinHandle<T>,
    epoch: Instant,
    started: u64,
    /// Simulated time to which the clock jumps before the process runs again.
    resumed_at: Option<u64>,
}

/// A simulated host. `T` is the result of its process.
pub struct SimHost<T> {
    /// The host's number, which also determines its address.
    pub id: HostId,
    /// The host's name in the log.
    pub name: &'static str,
    network: SimNetwork,
    wrong_by: Arc<AtomicI64>,
    process: Option<SimProcess<T>>,
    is_paused: bool,
    begin_ms: u64,
    telemetry: HostTelemetry,
    random: fastrand::Rng,
}

impl<T: Send + 'static> SimHost<T> {
    /// Creates a host with no process.
    pub fn new(id: HostId, name: &str, network: SimNetwork, seed: u64) -> Self {
        // Leak a few bytes per host, so that a thread can record which host it is running.
        let name = String::leak(name.to_owned());
        let random = fastrand::Rng::with_seed(seed ^ u64::from(id) << 48);
        Self {
            id,
            name,
            network,
            wrong_by: Arc::default(),
            process: None,
            is_paused: false,
            begin_ms: BEGIN_MS,
            telemetry: HostTelemetry::default(),
            random,
        }
    }

    /// Starts a process at the simulated time `now`. Panics if one is already running.
    pub fn start<F>(&mut self, now: u64, program: impl FnOnce(Env) -> F)
    where
        F: Future<Output = T> + Send + 'static,
    {
        assert!(self.process.is_none(), "{} runs already", self.name);
        let _current = CurrentHost::enter(self.name, &self.telemetry);
        let (runtime, env) = self.boot(now);
        let entered = runtime.enter();
        let epoch = Instant::now();
        let main = runtime.spawn(program(env));
        drop(entered);
        self.process = Some(SimProcess { runtime, main, epoch, started: now, resumed_at: None });
    }

    /// Creates the runtime and the environment for a process that starts at the simulated time `now`.
    pub(super) fn boot(&mut self, now: u64) -> (Runtime, Env) {
        self.network.set_powered_off(self.id, false);
        self.telemetry.set_recorder(None);
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .rng_seed(RngSeed::from_bytes(&self.random.u64(..).to_le_bytes()))
            .build()
            .expect("a runtime can be made");
        let entered = runtime.enter();
        let (started, wrong_by) = (self.begin_ms + now, self.wrong_by.clone());
        let env = Env {
            clock: Arc::new(SimClock { started, epoch: Instant::now(), wrong_by }),
            random: Arc::new(SimRandom::new(self.random.u64(..))),
            net: self.network.sockets(self.id),
            spawn: Arc::new(SimSpawn::new(self.random.u64(..), self.telemetry.clone())),
        };
        drop(entered);
        (runtime, env)
    }

    /// Runs the process up to the simulated time `to`. Returns its result if it has exited.
    pub fn run(&mut self, to: u64) -> Option<T> {
        let process = self.process.as_mut().filter(|_| !self.is_paused)?;
        let _current = CurrentHost::enter(self.name, &self.telemetry);
        let instant = |at: u64| process.epoch + Duration::from_millis(at - process.started);
        let (resumed, end) = (process.resumed_at.take().map(instant), instant(to));
        process.runtime.block_on(async {
            if let Some(resumed) = resumed {
                tokio::time::advance(resumed.saturating_duration_since(Instant::now())).await;
            }
            tokio::time::sleep_until(end).await;
        });
        match process.main.is_finished() {
            false => None,
            true => {
                let SimProcess { runtime, main, .. } = self.process.take()?;
                let result = runtime.block_on(main).expect("a simulated program does not panic");
                drop(runtime);
                Some(result)
            }
        }
    }

    /// Returns whether the host has a process.
    pub const fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Returns whether the process is paused.
    pub const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Kills the process immediately. If `with_power` is false, peers do not even see its
    /// connections close.
    pub fn kill(&mut self, with_power: bool) {
        let _current = CurrentHost::enter(self.name, &self.telemetry);
        self.network.set_powered_off(self.id, !with_power);
        self.is_paused = false;
        if let Some(process) = self.process.take() {
            // Unlike a drop, this is allowed inside another runtime.
            process.runtime.shutdown_background();
        }
    }

    /// Pauses the process.
    pub const fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Resumes the process, and advances its clocks to the simulated time `now`.
    pub fn resume(&mut self, now: u64) {
        if let (true, Some(process)) = (std::mem::take(&mut self.is_paused), &mut self.process) {
            process.resumed_at = Some(now);
        }
    }

    /// Sets the wall-clock time at which the simulation began, in milliseconds.
    pub(super) const fn set_begin(&mut self, millis: u64) {
        self.begin_ms = millis;
    }

    pub(super) const fn telemetry(&self) -> &HostTelemetry {
        &self.telemetry
    }

    /// Sets the wall clock's offset, in milliseconds.
    pub fn set_clock_offset(&self, millis: i64) {
        self.wrong_by.store(millis, Ordering::Relaxed);
    }
}

/// Attributes this thread's logs and metrics to a host until it is dropped.
struct CurrentHost(&'static str, Option<HostTelemetry>);

impl CurrentHost {
    fn enter(name: &'static str, telemetry: &HostTelemetry) -> Self {
        Self(trace::set_current_host(name), telemetry::set_current(Some(telemetry.clone())))
    }
}

impl Drop for CurrentHost {
    fn drop(&mut self) {
        trace::set_current_host(self.0);
        telemetry::set_current(self.1.take());
    }
}

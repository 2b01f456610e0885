//! Deterministic execution of blocking work in the simulation.
//!
//! Work that never waits runs inline. Work that waits for async tasks (`Env::wait`) gets a thread
//! that takes turns with the simulation. Only one of the two runs at a time, so events have a
//! single order.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use proto::env::{BoxFuture, MetricsRecorder, Spawn};
use tracing::dispatcher;

use super::telemetry::{self, HostTelemetry};
use super::trace;

/// Names of the blocking jobs that wait for async tasks.
const WAITING_JOBS: [&str; 10] = [
    "write-bundle",
    "send-snapshot",
    "receive-snapshot",
    "fetch-object",
    "write-scheduled-snapshot",
    "write an export",
    "verify a bundle",
    "write a snapshot",
    "read the snapshot",
    "read a bundle",
];

thread_local! {
    static IS_WORKING: Cell<bool> = const { Cell::new(false) };
    static TURNS: RefCell<Option<Arc<ThreadHandoff>>> = const { RefCell::new(None) };
}

/// Spawns tasks on the simulated host's runtime, and runs blocking work in turns with it.
pub struct SimSpawn {
    random: Mutex<fastrand::Rng>,
    telemetry: HostTelemetry,
}

impl SimSpawn {
    /// Creates a spawner for one host. `seed` determines the delays before blocking work runs.
    pub fn new(seed: u64, telemetry: HostTelemetry) -> Self {
        Self { random: Mutex::new(fastrand::Rng::with_seed(seed)), telemetry }
    }

    fn delay(&self) -> Duration {
        let mut random = self.random.lock().unwrap_or_else(PoisonError::into_inner);
        // Half of all work runs immediately. The rest is delayed to simulate disk latency.
        Duration::from_millis(random.u64(0..4).saturating_sub(1))
    }
}

impl Spawn for SimSpawn {
    fn task(&self, _: &'static str, future: BoxFuture<'static, ()>) {
        tokio::spawn(future);
    }

    fn blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        if IS_WORKING.get() {
            // Nested blocking work runs inline.
            return work();
        }
        let (delay, telemetry) = (self.delay(), self.telemetry.clone());
        tokio::spawn(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            if WAITING_JOBS.contains(&name) {
                BlockingWorkFuture::begin(name, work, telemetry).await;
            } else {
                IS_WORKING.set(true);
                let _done = InlineWorkGuard;
                work();
            }
        });
    }

    fn wait(&self, future: Pin<&mut dyn Future<Output = ()>>) {
        let turns = TURNS.with_borrow(Clone::clone);
        turns.expect("work that waits stands in `WAITING_JOBS`").wait(future);
    }

    fn install_metrics(&self, recorder: MetricsRecorder) -> std::io::Result<()> {
        self.telemetry.set_recorder(Some(recorder));
        Ok(())
    }
}

struct InlineWorkGuard;

impl Drop for InlineWorkGuard {
    fn drop(&mut self) {
        IS_WORKING.set(false);
    }
}

enum Turn {
    /// The worker thread runs. Futures that it waits for use this waker.
    Work(Waker),
    /// The simulation runs.
    Tasks,
    /// The host was killed, so the thread must exit.
    Killed,
    Over,
}

struct ThreadHandoff {
    turn: Mutex<Turn>,
    changed: Condvar,
}

/// Panic payload that unwinds the worker thread of a killed host.
struct HostKilled;

impl ThreadHandoff {
    fn lock(&self) -> MutexGuard<'_, Turn> {
        self.turn.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn give(&self, turn: Turn) {
        *self.lock() = turn;
        self.changed.notify_all();
    }

    /// Blocks the worker thread until its turn. Returns `None` if the host was killed.
    fn wait_for_turn(&self) -> Option<Waker> {
        let waiting = self.changed.wait_while(self.lock(), |turn| matches!(turn, Turn::Tasks));
        match &*waiting.unwrap_or_else(PoisonError::into_inner) {
            Turn::Work(waker) => Some(waker.clone()),
            _ => None,
        }
    }

    /// Blocks the simulation thread until the worker waits or finishes. Returns whether it
    /// finished.
    fn wait_for_worker(&self) -> bool {
        let busy = |turn: &mut Turn| matches!(turn, Turn::Work(_) | Turn::Killed);
        let waiting = self.changed.wait_while(self.lock(), busy);
        matches!(*waiting.unwrap_or_else(PoisonError::into_inner), Turn::Over)
    }

    fn wait(&self, mut future: Pin<&mut dyn Future<Output = ()>>) {
        // This thread already has the turn, so this only fetches the waker.
        let mut waker = self.wait_for_turn();
        loop {
            let Some(current) = waker else {
                std::panic::resume_unwind(Box::new(HostKilled) as Box<dyn Any + Send>)
            };
            if future.as_mut().poll(&mut Context::from_waker(&current)).is_ready() {
                return;
            }
            self.give(Turn::Tasks);
            waker = self.wait_for_turn();
        }
    }
}

struct BlockingWorkFuture {
    turns: Arc<ThreadHandoff>,
    is_over: bool,
}

impl BlockingWorkFuture {
    fn begin(name: &'static str, work: Box<dyn FnOnce() + Send>, telemetry: HostTelemetry) -> Self {
        let turns =
            Arc::new(ThreadHandoff { turn: Mutex::new(Turn::Tasks), changed: Condvar::new() });
        let (here, runtime) = (turns.clone(), tokio::runtime::Handle::current());
        let (host, listener) = (trace::current_host(), dispatcher::get_default(Clone::clone));
        let thread = std::thread::Builder::new().name(name.to_owned());
        let started = thread.spawn(move || {
            let _runtime = runtime.enter();
            trace::set_current_host(host);
            telemetry::set_current(Some(telemetry));
            IS_WORKING.set(true);
            TURNS.set(Some(here.clone()));
            if here.wait_for_turn().is_none() {
                drop(work);
            } else {
                let run = std::panic::AssertUnwindSafe(work);
                // A panic shows up as a missing result, as it does on a real blocking thread.
                let _ = dispatcher::with_default(&listener, || std::panic::catch_unwind(run));
            }
            here.give(Turn::Over);
        });
        started.expect("a thread can be started");
        Self { turns, is_over: false }
    }
}

impl Future for BlockingWorkFuture {
    type Output = ();
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.turns.give(Turn::Work(cx.waker().clone()));
        self.is_over = self.turns.wait_for_worker();
        if self.is_over { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for BlockingWorkFuture {
    fn drop(&mut self) {
        if !self.is_over {
            self.turns.give(Turn::Killed);
            self.turns.wait_for_worker();
        }
    }
}

//! The log of a simulation, with lines from the simulator and from the product's tracing events.
//! The same seed produces the same bytes, unless the real clock expires a reset HTTP/2 stream.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tracing::field::{Field, Visit};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber, span};

/// Number of recent lines kept for failure reports.
const LINES_KEPT: usize = 400;
/// Crates whose events are logged.
const TRACED_CRATES: [&str; 7] =
    ["coordinator", "storage", "storage_bucket", "agent", "backup", "source_directory", "proto"];

thread_local! {
    static HOST: Cell<&'static str> = const { Cell::new("world") };
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a hook that records panics. The runtime would otherwise catch task panics silently.
pub fn install_panic_hook() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANIC.set(Some(format!("{} panicked: {info}", current_host())));
            before(info);
        }));
    });
    PANIC.take();
}

/// Returns and clears the last panic recorded on this thread.
pub fn take_panic() -> Option<String> {
    PANIC.take()
}

/// Sets the host that this thread is running, and returns the previous one.
pub fn set_current_host(host: &'static str) -> &'static str {
    HOST.replace(host)
}

/// Returns the host that this thread is running.
pub fn current_host() -> &'static str {
    HOST.get()
}

/// The log of one simulation. Clones share their state.
#[derive(Clone)]
pub struct Trace(Arc<Mutex<TraceState>>);

struct TraceState {
    now: u64,
    last: std::collections::VecDeque<String>,
    /// Path of the temporary directory, which is masked in every line because it differs between
    /// runs.
    place: String,
    printed: bool,
}

impl Trace {
    /// Creates an empty log. `place` is replaced by `~` in each line. If `printed` is set, lines
    /// also go to standard output.
    pub fn new(place: &str, printed: bool) -> Self {
        Self(Arc::new(Mutex::new(TraceState {
            now: 0,
            last: std::collections::VecDeque::new(),
            place: place.to_owned(),
            printed,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, TraceState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the simulated time of the lines that follow, in milliseconds.
    pub fn set_time(&self, now: u64) {
        self.lock().now = now;
    }

    /// Returns the simulated time in milliseconds.
    pub fn now(&self) -> u64 {
        self.lock().now
    }

    /// Logs a line for this thread's current host.
    pub fn note(&self, text: impl fmt::Display) {
        let mut inner = self.lock();
        let now = inner.now;
        let text = text.to_string().replace(&inner.place, "~");
        let line = format!("{:>4}.{:03} {:<7} {text}\n", now / 1000, now % 1000, current_host());
        if inner.printed {
            print!("{line}");
        }
        if inner.last.len() == LINES_KEPT {
            inner.last.pop_front();
        }
        inner.last.push_back(line);
    }

    /// Returns the most recent lines.
    pub fn tail(&self) -> String {
        self.lock().last.iter().map(String::as_str).collect()
    }
}

/// Writes the product's events into a [`Trace`].
pub struct TraceSubscriber(pub Trace);

impl Subscriber for TraceSubscriber {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.enabled(metadata) { Interest::always() } else { Interest::never() }
    }
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let package = metadata.target().split("::").next().unwrap_or_default();
        metadata.is_event() && *metadata.level() <= Level::INFO && TRACED_CRATES.contains(&package)
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn event(&self, event: &Event<'_>) {
        let mut text = TraceLineVisitor(format!("{:<5}", event.metadata().level()));
        event.record(&mut text);
        self.0.note(text.0);
    }
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

struct TraceLineVisitor(String);

impl Visit for TraceLineVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a `String` cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}

//! Gives each simulated host its own log file and metrics.
//!
//! A process has only one global subscriber and one recorder. These forward to the host that the
//! calling thread is running.

use std::cell::RefCell;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use proto::env::MetricsRecorder;

thread_local! {
    static CURRENT: RefCell<Option<HostTelemetry>> = const { RefCell::new(None) };
}

/// The destinations of one host's log and metrics. Clones share their state.
#[derive(Clone, Default)]
pub struct HostTelemetry(Arc<Mutex<Destinations>>);

#[derive(Default)]
struct Destinations {
    log: Option<File>,
    recorder: Option<MetricsRecorder>,
}

impl HostTelemetry {
    fn lock(&self) -> MutexGuard<'_, Destinations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends the host's JSON log to a file.
    pub(crate) fn log_to(&self, path: &Path) {
        let file = File::options().create(true).append(true).open(path);
        self.lock().log = Some(file.expect("the log can be opened"));
    }

    pub(crate) fn write_log(&self, bytes: &[u8]) {
        if let Some(log) = &mut self.lock().log {
            log.write_all(bytes).expect("the log can be written");
        }
    }

    /// Replaces the recorder, as a new process would.
    pub(crate) fn set_recorder(&self, recorder: Option<MetricsRecorder>) {
        self.lock().recorder = recorder;
    }
}

/// Sets the destinations for this thread, and returns the previous ones.
pub(crate) fn set_current(telemetry: Option<HostTelemetry>) -> Option<HostTelemetry> {
    CURRENT.replace(telemetry)
}

/// Installs the global subscriber, with the filter and format of a server, and the global recorder.
pub(crate) fn install() {
    let logs = tracing_subscriber::fmt().with_env_filter("openraft=error,info");
    logs.with_writer(|| CurrentHost).json().flatten_event(true).with_current_span(false).init();
    metrics::set_global_recorder(CurrentHost).expect("no other test installs a recorder");
}

struct CurrentHost;

impl CurrentHost {
    fn telemetry() -> Option<HostTelemetry> {
        // Code also runs while a thread's locals are destroyed.
        CURRENT.try_with(|current| current.borrow().clone()).ok()?
    }

    fn with_recorder<T>(action: impl FnOnce(&MetricsRecorder) -> T) -> Option<T> {
        Self::telemetry()?.lock().recorder.as_ref().map(action)
    }
}

impl Write for CurrentHost {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        Self::telemetry().inspect(|telemetry| telemetry.write_log(bytes));
        Ok(bytes.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Recorder for CurrentHost {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        Self::with_recorder(|it| it.describe_counter(key, unit, text));
    }
    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        Self::with_recorder(|it| it.describe_gauge(key, unit, text));
    }
    fn describe_histogram(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        Self::with_recorder(|it| it.describe_histogram(key, unit, text));
    }
    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        Self::with_recorder(|it| it.register_counter(key, metadata)).unwrap_or_else(Counter::noop)
    }
    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        Self::with_recorder(|it| it.register_gauge(key, metadata)).unwrap_or_else(Gauge::noop)
    }
    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        let registered = Self::with_recorder(|it| it.register_histogram(key, metadata));
        registered.unwrap_or_else(Histogram::noop)
    }
}

//! Progress reporting for backups, restores, exports and verification. Events contain only numbers,
//! and no names or paths, so any listener may log them.

use std::ops::ControlFlow;
use std::sync::Weak;

/// The current phase of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Waiting for another backup to finish.
    Waiting,
    /// Listing the existing items.
    Scanning,
    /// Reading, compressing and encrypting.
    Sealing,
    /// Uploading to the coordinators.
    Uploading,
    /// Waiting for the coordinators' acknowledgement.
    Committing,
    /// Fetching and decrypting.
    Reading,
    /// Writing the safety file.
    Safety,
    /// Writing to the target.
    Restoring,
    /// Comparing the target with the manifest.
    Comparing,
    /// Verifying bundles.
    Verifying,
    /// Writing an export file.
    Exporting,
    Done,
}

impl Phase {
    /// Returns the name used in the protocol, in JSON and on progress bars.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Scanning => "scanning",
            Self::Sealing => "sealing",
            Self::Uploading => "uploading",
            Self::Committing => "committing",
            Self::Reading => "reading",
            Self::Safety => "safety",
            Self::Restoring => "restoring",
            Self::Comparing => "comparing",
            Self::Verifying => "verifying",
            Self::Exporting => "exporting",
            Self::Done => "done",
        }
    }
}

/// A progress update. Totals are zero while they are unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProgressEvent {
    pub phase: Phase,
    /// Number of items seen or processed.
    pub items: u64,
    /// Number of those items that differ from the previous backup or must be written.
    pub items_changed: u64,
    /// Bytes processed in this phase.
    pub bytes_done: u64,
    /// Total bytes in this phase.
    pub bytes_total: u64,
}

impl ProgressEvent {
    /// Creates the first event of a phase, with all counters at zero.
    pub const fn begin(phase: Phase) -> Self {
        Self { phase, items: 0, items_changed: 0, bytes_done: 0, bytes_total: 0 }
    }
}

/// Whether a restored item is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadinessState {
    Failed,
    InProgress,
    /// The item does not report its readiness.
    Unknown,
    Ready,
}

/// The current readiness of a restored item.
#[derive(Debug, Clone)]
pub struct ReadinessUpdate {
    pub path: String,
    pub state: ReadinessState,
    /// Empty if the item is ready.
    pub reason: String,
}

/// A progress listener. It is called frequently and from any thread, and must not block.
pub trait Progress: Send + Sync + 'static {
    /// Reports progress.
    fn on(&self, event: ProgressEvent);

    /// Reports that the operation is waiting for a source to become ready. The next event ends the
    /// wait.
    fn on_wait(&self, _why: &str) {}

    /// Reports all items that a restore is waiting for. `Break` ends the wait as a timeout does.
    /// Unlike events, the items have names, so they must not be logged.
    fn on_readiness(&self, _items: &[ReadinessUpdate]) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
}

/// Forwards events only while the listener is alive, so that abandoned work does not keep it alive.
impl Progress for Weak<dyn Progress> {
    fn on(&self, event: ProgressEvent) {
        self.upgrade().inspect(|progress| progress.on(event));
    }

    fn on_wait(&self, reason: &str) {
        self.upgrade().inspect(|progress| progress.on_wait(reason));
    }
}

/// A listener that discards all events.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoProgress;

impl Progress for NoProgress {
    fn on(&self, _event: ProgressEvent) {}
}

impl<F: Fn(ProgressEvent) + Send + Sync + 'static> Progress for F {
    fn on(&self, event: ProgressEvent) {
        self(event);
    }
}

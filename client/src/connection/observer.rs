//! Callbacks for the messages and progress that a workflow produces while it runs.

use std::ops::ControlFlow;
use std::sync::Arc;

use backup::progress::{Progress, ProgressEvent, ReadinessUpdate};

use crate::{ReadLeases, Result, Session};

/// Receives warnings, notes and progress at the time they occur. Every method does nothing by
/// default, and `()` ignores everything.
pub trait Observer: Send + Sync {
    /// Reports a problem that does not stop the workflow.
    fn warn(&self, _message: &str) {}

    /// Reports a hint or a progress message.
    fn note(&self, _message: &str) {}

    /// Starts a progress indicator for a long step.
    fn start_progress(&self, _unit: ProgressUnit) -> Arc<dyn ProgressIndicator> {
        Arc::new(())
    }

    /// Reports that an interrupted process should now release `leases` and show `message`, if there
    /// is one. An error stops the workflow.
    fn prepare_for_interrupt(
        &self,
        _leases: &ReadLeases,
        _message: Option<&'static str>,
    ) -> Result<()> {
        Ok(())
    }
}

impl Observer for () {}

/// The quantity that a progress indicator counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgressUnit {
    Bytes,
    Items,
}

/// Displays the progress of one step. It is called frequently and from any thread.
pub trait ProgressIndicator: Send + Sync {
    /// Sets the name of the current phase and its counters. `total` is zero while it is unknown.
    fn update(&self, _phase: &str, _done: u64, _total: u64) {}

    /// Reports a note while the indicator is visible.
    fn note(&self, _message: &str) {}

    /// Shows all items that a restore is waiting for. `Break` ends the wait as a timeout does.
    fn readiness(&self, _items: &[ReadinessUpdate]) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    /// Removes the indicator.
    fn finish(&self) {}
}

impl ProgressIndicator for () {}

/// Shows byte counts on an indicator, and waits as notes.
struct ByteProgress(Arc<dyn ProgressIndicator>);

impl Progress for ByteProgress {
    fn on(&self, event: ProgressEvent) {
        self.0.update(event.phase.as_str(), event.bytes_done, event.bytes_total);
    }

    fn on_wait(&self, reason: &str) {
        self.0.note(&format!("waiting {reason}"));
    }

    fn on_readiness(&self, items: &[ReadinessUpdate]) -> ControlFlow<()> {
        self.0.readiness(items)
    }
}

impl Session {
    /// Starts an indicator that counts clusters, and returns it with the function that adds one.
    pub(crate) fn cluster_progress(
        &self,
        total: usize,
    ) -> (Arc<dyn ProgressIndicator>, impl FnMut() + use<>) {
        let bar = self.observer().start_progress(ProgressUnit::Items);
        bar.update("clusters", 0, total as u64);
        let (moved, mut done) = (bar.clone(), 0);
        (bar, move || {
            done += 1;
            moved.update("clusters", done, total as u64);
        })
    }

    /// Starts an indicator that counts bytes, and returns it with the listener that updates it.
    pub(crate) fn byte_progress(&self) -> (Arc<dyn ProgressIndicator>, Arc<dyn Progress>) {
        let bar = self.observer().start_progress(ProgressUnit::Bytes);
        (bar.clone(), Arc::new(ByteProgress(bar)))
    }

    /// Starts an indicator that counts manifests, and returns it with the listener that updates it.
    pub(crate) fn manifest_progress(&self) -> (Arc<dyn ProgressIndicator>, impl Progress + use<>) {
        let bar = self.observer().start_progress(ProgressUnit::Items);
        let moved = bar.clone();
        (bar, move |event: ProgressEvent| {
            moved.update("manifests", event.bytes_done, event.bytes_total)
        })
    }
}

//! Collects the warnings and the progress of a workflow, for a page to display.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use backup::progress::ReadinessUpdate;
use client::{Client, Observer, ProgressIndicator, ProgressUnit};

use crate::state::lock;

/// An observer whose clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Activity(Arc<Mutex<ActivitySnapshot>>);

/// The messages and the progress so far.
#[derive(Clone, Default)]
pub(crate) struct ActivitySnapshot {
    pub(crate) warnings: Vec<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) phase: String,
    pub(crate) done: u64,
    /// Zero while it is unknown.
    pub(crate) total: u64,
    /// The items that a restore waits for, those that need attention first.
    pub(crate) readiness: Vec<ReadinessUpdate>,
    is_wait_stopped: bool,
}

impl Activity {
    /// Returns a client whose workflows report to this activity.
    pub(crate) fn observe(&self, client: &Client) -> Client {
        client.with_session(client.session().with_observer(Arc::new(self.clone())))
    }

    pub(crate) fn snapshot(&self) -> ActivitySnapshot {
        lock(&self.0).clone()
    }

    /// Makes a restore stop waiting for readiness. It does not affect the writes.
    pub(crate) fn stop_waiting(&self) {
        lock(&self.0).is_wait_stopped = true;
    }
}

fn push_unique(messages: &mut Vec<String>, message: &str) {
    if !messages.iter().any(|known| known == message) {
        messages.push(message.to_owned());
    }
}

impl Observer for Activity {
    fn warn(&self, message: &str) {
        push_unique(&mut lock(&self.0).warnings, message);
    }

    fn note(&self, message: &str) {
        push_unique(&mut lock(&self.0).notes, message);
    }

    fn start_progress(&self, _: ProgressUnit) -> Arc<dyn ProgressIndicator> {
        Arc::new(self.clone())
    }
}

impl ProgressIndicator for Activity {
    fn update(&self, phase: &str, done: u64, total: u64) {
        let mut state = lock(&self.0);
        phase.clone_into(&mut state.phase);
        (state.done, state.total) = (done, total);
    }

    fn note(&self, message: &str) {
        Observer::note(self, message);
    }

    fn readiness(&self, items: &[ReadinessUpdate]) -> ControlFlow<()> {
        let mut state = lock(&self.0);
        state.readiness = items.to_vec();
        state.readiness.sort_by_key(|item| item.state);
        if state.is_wait_stopped { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

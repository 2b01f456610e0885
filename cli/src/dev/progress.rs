//! Reports the demo's progress, as text lines with the elapsed time or as a list of steps for JSON
//! output.

use client::Result;
use serde::Serialize;

use crate::context::Context;
use crate::output::labeled;

/// A completed demo step.
#[derive(Debug, Clone, Serialize)]
pub(super) struct DemoStepRecord {
    /// Seconds since the demo started.
    pub(super) seconds: f64,
    /// Name of the step.
    pub(super) step: String,
    /// Description of the result.
    pub(super) text: String,
}

/// Prints and records the demo's progress.
pub(super) struct DemoReporter<'a> {
    context: &'a Context,
    started_millis: u64,
    step: String,
    records: Vec<DemoStepRecord>,
    /// Whether this is the tour, which prints only the main events, numbered.
    is_tour: bool,
    printed: usize,
}

impl<'a> DemoReporter<'a> {
    /// Creates a reporter and starts its timer.
    pub(super) fn new(context: &'a Context, is_tour: bool) -> Self {
        let started_millis = context.env.clock.elapsed_millis();
        Self {
            context,
            started_millis,
            step: "starting".to_owned(),
            records: Vec::new(),
            is_tour,
            printed: 0,
        }
    }

    /// Starts a step. Later errors are attributed to it.
    pub(super) fn begin(&mut self, step: &str) {
        step.clone_into(&mut self.step);
    }

    /// Describes the current step for an error message. The step names in JSON output are stable.
    pub(super) fn step(&self) -> &str {
        match self.step.as_str() {
            "a commit without its key bundle" => "checking that a backup without keys is rejected",
            "losing the leader during an upload" => "killing the leader during an upload",
            "bringing the killed coordinator back" => "restarting the killed coordinator",
            "bringing one Secret back" => "restoring one Secret",
            "exporting the newest point" => "exporting the latest backup",
            "restoring the first point by its time" => "restoring the first backup",
            "restoring the newest point" => "restoring the latest backup",
            "losing the cluster" => "destroying the cluster",
            "going on with a rebuilt cluster" => "rebuilding the cluster",
            step => step,
        }
    }

    /// Reports a main event. Fails if standard output is closed.
    pub(super) fn report(&mut self, text: &str) -> Result<()> {
        self.detail(text)?;
        if !self.is_tour || self.context.screen.is_json() {
            return Ok(());
        }
        self.printed += 1;
        let number = format!("{}.", self.printed);
        self.context.screen.text(&labeled(&format!("{number:3}"), text))
    }

    /// Reports an event that the tour omits. `--once` and JSON output include it. Fails if standard
    /// output is closed.
    pub(super) fn detail(&mut self, text: &str) -> Result<()> {
        let millis = self.context.env.clock.elapsed_millis().saturating_sub(self.started_millis);
        // An `f64` is exact for any realistic duration.
        #[allow(clippy::cast_precision_loss)]
        let seconds = millis as f64 / 1000.0;
        self.records.push(DemoStepRecord {
            seconds,
            step: self.step.clone(),
            text: text.to_owned(),
        });
        if self.is_tour || self.context.screen.is_json() {
            return Ok(());
        }
        self.context.screen.text(&labeled(&format!("[{seconds:>6.1} s]"), text))
    }

    /// Returns all recorded steps.
    pub(super) fn records(&self) -> &[DemoStepRecord] {
        &self.records
    }
}

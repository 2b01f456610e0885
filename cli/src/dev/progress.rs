//! Reports the demo's progress, as text lines with the elapsed time or as a list of steps for JSON
//! output.

use std::convert::Infallible;
use std::time::Duration;

use client::Result;
use serde::Serialize;
use tokio::sync::watch;

use crate::context::Context;
use crate::output::labeled;

/// Time without output after which the interactive demo prints its current step.
const SILENCE_MAX: Duration = Duration::from_secs(5);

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
    /// Whether to print only the main events, numbered.
    is_interactive: bool,
    printed: usize,
    /// The description of the current step. Receivers are notified only when an event is printed.
    activity: watch::Sender<String>,
}

impl<'a> DemoReporter<'a> {
    /// Creates a reporter and starts its timer.
    pub(super) fn new(context: &'a Context, is_interactive: bool) -> Self {
        let started_millis = context.env.clock.elapsed_millis();
        Self {
            context,
            started_millis,
            step: "starting".to_owned(),
            records: Vec::new(),
            is_interactive,
            printed: 0,
            activity: watch::Sender::new(String::new()),
        }
    }

    /// Starts a step. Later errors are attributed to it.
    pub(super) fn begin(&mut self, step: &str) {
        step.clone_into(&mut self.step);
        self.activity.send_if_modified(|description| {
            step.clone_into(description);
            false
        });
    }

    /// Returns a future that prints the current step to standard error whenever no event has been
    /// printed for a while.
    pub(super) fn report_slow_steps(&self) -> impl Future<Output = Infallible> + use<'a> {
        let context = self.context;
        on_silence(self.activity.subscribe(), SILENCE_MAX, move |step: &str| {
            context.screen.note(&format!("     In progress: {step}"));
        })
    }

    /// Returns the name of the current step.
    pub(super) fn step(&self) -> &str {
        &self.step
    }

    /// Reports a main event. Fails if standard output is closed.
    pub(super) fn report(&mut self, text: &str) -> Result<()> {
        self.detail(text)?;
        if !self.is_interactive || self.context.screen.is_json() {
            return Ok(());
        }
        self.printed += 1;
        self.activity.send_modify(|_| {});
        let number = format!("{}.", self.printed);
        self.context.screen.text(&labeled(&format!("{number:3}"), text))
    }

    /// Reports an event that only `--once` and JSON output include. Fails if standard output is
    /// closed.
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
        if self.is_interactive || self.context.screen.is_json() {
            return Ok(());
        }
        self.context.screen.text(&labeled(&format!("[{seconds:>6.1} s]"), text))
    }

    /// Returns all recorded steps.
    pub(super) fn records(&self) -> &[DemoStepRecord] {
        &self.records
    }
}

/// Calls `print` with the current value after each `interval` without a notification.
async fn on_silence(
    mut activity: watch::Receiver<String>,
    interval: Duration,
    mut print: impl FnMut(&str),
) -> Infallible {
    loop {
        tokio::select! {
            Ok(()) = activity.changed() => {}
            () = tokio::time::sleep(interval) => print(activity.borrow().as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn silence_reports_the_current_step_repeatedly() {
        let activity = watch::Sender::new("first".to_owned());
        let (lines, mut printed) = tokio::sync::mpsc::unbounded_channel::<String>();
        let print = |step: &str| lines.send(step.to_owned()).unwrap();
        let steps = async {
            assert_eq!(printed.recv().await.unwrap(), "first");
            assert_eq!(printed.recv().await.unwrap(), "first");
            activity.send_replace("second".to_owned());
            while printed.recv().await.unwrap() != "second" {}
        };
        tokio::select! {
            () = steps => {}
            never = on_silence(activity.subscribe(), Duration::from_millis(1), print) => match never {},
        }
    }
}

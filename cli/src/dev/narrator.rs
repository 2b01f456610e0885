//! Tells the story: a line in plain words with the time since the start for people, a list of
//! steps for programs.

use serde::Serialize;

use crate::context::Context;
use crate::error::Result;
use crate::output::labelled;

/// A step that was done.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Told {
    /// Seconds since the start.
    pub(super) seconds: f64,
    /// Which step.
    pub(super) step: String,
    /// What happened.
    pub(super) text: String,
}

/// Tells what happens.
pub(super) struct Narrator<'a> {
    context: &'a Context,
    started_millis: u64,
    step: String,
    told: Vec<Told>,
    /// Whether this is the tour, which prints only the main events, numbered.
    is_tour: bool,
    printed: usize,
}

impl<'a> Narrator<'a> {
    /// Starts the clock.
    pub(super) fn new(context: &'a Context, is_tour: bool) -> Self {
        let started_millis = context.env.clock.elapsed_millis();
        Self {
            context,
            started_millis,
            step: "starting".to_owned(),
            told: Vec::new(),
            is_tour,
            printed: 0,
        }
    }

    /// A step begins: what fails from here on failed in it.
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

    /// Says what happened.
    ///
    /// # Errors
    /// When standard output is gone.
    pub(super) fn say(&mut self, text: &str) -> Result<()> {
        self.detail(text)?;
        if !self.is_tour || self.context.screen.is_json() {
            return Ok(());
        }
        self.printed += 1;
        self.context.screen.text(&labelled(&format!("{}.", self.printed), text))
    }

    /// Reports an event that the tour omits. `--once` and JSON output include it.
    ///
    /// # Errors
    /// When standard output is closed.
    pub(super) fn detail(&mut self, text: &str) -> Result<()> {
        let millis = self.context.env.clock.elapsed_millis().saturating_sub(self.started_millis);
        // Precise far beyond any story's length.
        #[allow(clippy::cast_precision_loss)]
        let seconds = millis as f64 / 1000.0;
        self.told.push(Told { seconds, step: self.step.clone(), text: text.to_owned() });
        if self.is_tour || self.context.screen.is_json() {
            return Ok(());
        }
        self.context.screen.text(&labelled(&format!("[{seconds:>6.1} s]"), text))
    }

    /// All that was told.
    pub(super) fn told(&self) -> &[Told] {
        &self.told
    }
}

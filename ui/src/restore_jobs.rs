//! Runs previews and restores in the background, independently of any browser tab.

use std::sync::{Arc, Mutex, OnceLock};

use client::backup::BackupLocation;
use client::restore::{self, RestoreSummary};
use client::{Error, Observer, Result};
use proto_types::{Code, LogTime};
use tokio_util::task::TaskTracker;

use crate::activity::Activity;
use crate::params::Params;
use crate::state::{UiOptions, UiState, lock, run_detached};

/// Number of previews, and of finished restores, that are kept.
const KEPT_MAX: usize = 20;
/// How long a preview can be confirmed. Its diff becomes less reliable over time.
const PREVIEW_MINUTES_MAX: u64 = 15;

/// The previews and restores since the UI started.
#[derive(Default)]
pub(crate) struct RestoreJobs {
    /// Newest first.
    jobs: Mutex<Vec<Arc<RestoreJob>>>,
    running: TaskTracker,
}

/// A preview and, once the user has confirmed it, the restore.
pub(crate) struct RestoreJob {
    /// Random, so that a page from before a restart cannot confirm another preview.
    pub(crate) id: String,
    pub(crate) created: LogTime,
    pub(crate) form: Params,
    pub(crate) backup: client::backup::PointView,
    pub(crate) location: BackupLocation,
    /// The arguments of `strongroom restore`, without the key.
    pub(crate) args: Vec<String>,
    pub(crate) key_index: usize,
    pub(crate) preview: Arc<JobStage>,
    pub(crate) run: OnceLock<Arc<JobStage>>,
}

/// The progress and the result of a preview or a restore.
#[derive(Default)]
pub(crate) struct JobStage {
    pub(crate) activity: Activity,
    pub(crate) summary: OnceLock<RestoreSummary>,
}

impl RestoreJob {
    /// Returns the flags that give the CLI the keys for this restore.
    pub(crate) fn key_args(&self, options: &UiOptions) -> Vec<String> {
        let is_vault = self.form.get("target") == "to-vault";
        let seal = options.seal_args.iter().filter(|_| is_vault);
        // The backup's key comes last, because other suggested commands repeat the rest of the
        // line.
        seal.chain(&options.key_args[self.key_index]).cloned().collect()
    }

    pub(crate) fn status(&self) -> &'static str {
        match self.run.get().map(|run| run.summary.get()) {
            None => "preview",
            Some(None) => "running",
            Some(Some(summary)) if summary.error.is_some() => "failed",
            Some(Some(_)) => "succeeded",
        }
    }

    /// Returns the name that the user types to confirm: a directory's own name, a cluster's name in
    /// the kubeconfig, or a server's address.
    pub(crate) fn target_name(&self) -> Option<&str> {
        let destination = self.preview.summary.get()?.targets.first()?.destination.as_str();
        let own_name = destination.rsplit('/').find(|part| !part.is_empty());
        Some(own_name.filter(|_| destination.starts_with('/')).unwrap_or(destination))
    }
}

impl RestoreJobs {
    pub(crate) fn all(&self) -> Vec<Arc<RestoreJob>> {
        lock(&self.jobs).clone()
    }

    pub(crate) fn get(&self, id: &str) -> Result<Arc<RestoreJob>> {
        self.all().into_iter().find(|job| job.id == id).ok_or_else(|| {
            Error::new(Code::NothingMatches, "this restore is no longer in the UI's memory")
                .with_remedy("look up its result in the audit log")
        })
    }

    /// Starts the preview of a new job.
    pub(crate) fn add(&self, state: Arc<UiState>, job: RestoreJob) {
        let (job, mut jobs, mut counts) = (Arc::new(job), lock(&self.jobs), [0, 0]);
        jobs.insert(0, job.clone());
        jobs.retain(|job| {
            let count = &mut counts[usize::from(job.run.get().is_some())];
            *count += 1;
            *count <= KEPT_MAX || job.status() == "running"
        });
        tokio::spawn(run_stage(state, job.preview.clone(), job));
    }

    /// Starts the restore if `typed` is the target's name. A repeated confirmation has no effect.
    pub(crate) fn confirm(
        &self,
        state: Arc<UiState>,
        job: Arc<RestoreJob>,
        typed: &str,
    ) -> Result<()> {
        let is_actionable = job.preview.summary.get().is_some_and(RestoreSummary::is_actionable);
        let Some(name) = job.target_name().filter(|_| is_actionable) else {
            return Err(Error::usage(
                "the restore was not started, because its preview has no plan to run",
            ));
        };
        if typed.trim() != name.trim() {
            return Err(Error::usage(format!(
                "the restore was not started: type `{name}` to confirm it"
            )));
        }
        if state.options.session.env().clock.now().millis_since(job.created)
            > PREVIEW_MINUTES_MAX * 60_000
        {
            return Err(Error::usage(format!("the restore was not started, because its preview is more than {PREVIEW_MINUTES_MAX} minutes old"))
                .with_remedy("choose Change options, and preview it again"));
        }
        if self.running.is_closed() {
            return Err(Error::usage(
                "the restore was not started, because the UI is shutting down",
            ));
        }
        let stage = Arc::<JobStage>::default();
        if job.run.set(stage.clone()).is_ok() {
            self.running.spawn(run_stage(state, stage, job));
        }
        Ok(())
    }

    /// Refuses new restores, waits for the running ones, and reports their results.
    pub(crate) async fn finish(&self, terminal: &dyn Observer) {
        self.running.close();
        let running: Vec<_> =
            self.all().into_iter().filter(|job| job.status() == "running").collect();
        if !running.is_empty() {
            terminal.note(
                "waiting for running restores to finish; press Ctrl-C again to interrupt them",
            );
        }
        self.running.wait().await;
        for job in running {
            let error = job.run.get().and_then(|run| run.summary.get()?.error.as_ref());
            let cause = error.map(|error| format!(": {}", error.cli_message())).unwrap_or_default();
            terminal.note(&format!("the restore of {} {}{cause}", job.backup.point, job.status()));
        }
    }
}

/// Runs the job's preview or, if that has finished, its restore.
async fn run_stage(state: Arc<UiState>, stage: Arc<JobStage>, job: Arc<RestoreJob>) {
    let session = state.options.session.with_observer(Arc::new(stage.activity.clone()));
    let workflow = run_detached(async move || {
        let (request, key) =
            ((state.options.parse_restore)(&job.args)?, &state.options.keys[job.key_index]);
        // The first argument is the backup.
        let args = [&job.args[1..], &job.key_args(&state.options)[..]].concat();
        let preview = job.preview.summary.get();
        Ok(restore::summarize(&session, &job.location, key, request, preview, &args).await)
    });
    let summary = workflow.await.flatten();
    stage.summary.get_or_init(|| {
        summary.unwrap_or_else(|error| RestoreSummary { error: Some(error), ..Default::default() })
    });
}

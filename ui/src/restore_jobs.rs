//! Runs previews, restores and undos in the background, independently of any browser tab.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use backup::store::BackupSelector;
use client::backup::{BackupLocation, BackupView};
use client::datetime::{self, BEFORE_DELETION};
use client::restore::{
    self, ConflictPolicy, RestoreSummary, UndoAction, UndoRequest, UndoSummary, list_contexts,
};
use client::{Error, Observer, Result};
use proto_types::{BackupId, Code, LogTime};
use tokio_util::task::TaskTracker;

use crate::activity::Activity;
use crate::params::Params;
use crate::restore_form::{self, LocalSettings};
use crate::security::random_hex;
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

/// The user's choices for a restore.
#[derive(Clone)]
pub(crate) struct RestoreChoices {
    pub(crate) form: Params,
    /// The items that the user has unchecked in a plan, each with its exclude pattern.
    pub(crate) left_out: BTreeMap<String, String>,
    /// Whether a restore stops for a choice depends on how its backup was selected.
    pub(crate) selector: BackupSelector,
    /// The backup that `selector` matched before the preview.
    pub(crate) backup: BackupView,
    pub(crate) key_index: usize,
}

/// A preview and, once the user has confirmed it, the restore.
pub(crate) struct RestoreJob {
    /// Random, so that a page from before a restart cannot confirm another preview.
    pub(crate) id: String,
    pub(crate) created: LogTime,
    pub(crate) choices: RestoreChoices,
    /// The arguments of `strongroom restore`, without the key.
    pub(crate) args: Vec<String>,
    pub(crate) preview: Arc<JobStage<RestoreSummary>>,
    pub(crate) run: OnceLock<Arc<JobStage<RestoreSummary>>>,
    /// The confirmed undos and the latest preview of one, oldest first.
    undos: Mutex<Vec<Arc<UndoJob>>>,
}

/// A preview of an undo and, once the user has confirmed it, the undo.
pub(crate) struct UndoJob {
    /// Random, so that an open page cannot confirm a later preview.
    pub(crate) id: String,
    created: LogTime,
    request: UndoRequest,
    pub(crate) preview: Arc<JobStage<UndoSummary>>,
    pub(crate) run: OnceLock<Arc<JobStage<UndoSummary>>>,
}

/// The progress and the result of a preview, a restore or an undo.
#[derive(Default)]
pub(crate) struct JobStage<T> {
    pub(crate) activity: Activity,
    pub(crate) summary: OnceLock<T>,
}

/// Returns the arguments for the items and the target in a form.
pub(crate) fn form_arguments(form: &Params, options: &UiOptions) -> Result<Vec<String>> {
    let local = LocalSettings {
        kubeconfig: options.kubeconfig.as_deref(),
        contexts: &list_contexts(options.kubeconfig.clone()).unwrap_or_default(),
        working_dir: &options.working_dir,
    };
    restore_form::arguments(form, &local)
}

impl UndoJob {
    /// Returns the undo or, until it is confirmed, its preview.
    pub(crate) fn stage(&self) -> &JobStage<UndoSummary> {
        self.run.get().unwrap_or(&self.preview)
    }

    /// Returns the status that this undo gives its restore, unless it has changed nothing.
    fn status(&self) -> Option<&'static str> {
        match self.run.get()?.summary.get() {
            None => Some("running"),
            Some(summary) if summary.error.is_none() && summary.count(UndoAction::Keep) == 0 => {
                Some("undone")
            }
            Some(summary) => summary.changed.then_some("partly undone"),
        }
    }
}

impl RestoreJob {
    /// Returns the flags that give the CLI the keys for this restore.
    pub(crate) fn key_args(&self, options: &UiOptions) -> Vec<String> {
        let is_vault = self.choices.form.get("target") == "to-vault";
        let seal = options.seal_args.iter().filter(|_| is_vault);
        // The backup's key comes last, because other suggested commands repeat the rest of the
        // line.
        seal.chain(&options.key_args[self.choices.key_index]).cloned().collect()
    }

    pub(crate) fn status(&self) -> &'static str {
        if let Some(status) = lock(&self.undos).iter().rev().find_map(|undo| undo.status()) {
            return status;
        }
        let Some(run) = self.run.get() else { return "preview" };
        match run.summary.get().map(|summary| summary.error.as_ref().map(Error::code)) {
            None => "running",
            Some(None) => "succeeded",
            Some(Some(Code::NotReady)) => "not ready",
            Some(Some(_)) => "failed",
        }
    }

    pub(crate) fn cluster(&self) -> &str {
        self.choices.form.get("cluster").trim()
    }

    /// Returns the ID of the backup that the plan reads, once that is known.
    pub(crate) fn backup(&self) -> String {
        match self.preview.summary.get().and_then(|preview| preview.backup) {
            Some(sequence) => BackupId::new(self.cluster(), sequence).to_string(),
            None => self.choices.backup.point.clone(),
        }
    }

    pub(crate) fn url(&self) -> String {
        format!("/restores/{}", self.id)
    }

    /// Returns the URL of the form with this job's choices.
    pub(crate) fn form_url(&self) -> String {
        let RestoreChoices { form, left_out, .. } = &self.choices;
        let patterns = form.get("exclude").lines().chain(left_out.values().map(String::as_str));
        form.clone().with("exclude", patterns.collect::<Vec<_>>().join("\n")).url("/restores")
    }

    /// Describes the selected items.
    pub(crate) fn items(&self) -> String {
        let RestoreChoices { form, left_out, .. } = &self.choices;
        let source = || form.text("source").map(|name| format!("source {name}"));
        let items = restore_form::selection(form).or_else(source);
        let items = items.unwrap_or_else(|| "all items".to_owned());
        match left_out.is_empty() && !form.has("exclude") {
            true => items,
            false => items + ", with exclusions",
        }
    }

    /// Returns the ID of the restore's undo journal, if it has one.
    pub(crate) fn journal_id(&self) -> Option<&str> {
        Some(self.run.get()?.summary.get()?.undo.as_ref()?.id.as_str())
    }

    /// Returns the command that undoes this restore.
    pub(crate) fn undo_command(&self) -> &str {
        let undo = self.run.get().and_then(|run| run.summary.get()?.undo.as_ref());
        undo.map_or("", |undo| &undo.command)
    }

    pub(crate) fn last_undo(&self) -> Option<Arc<UndoJob>> {
        lock(&self.undos).last().cloned()
    }

    /// Starts a preview of the undo, unless an earlier preview or undo is still running.
    pub(crate) fn preview_undo(
        self: Arc<Self>,
        state: Arc<UiState>,
        on_conflict: ConflictPolicy,
    ) -> Result<()> {
        let id = self.journal_id().ok_or_else(|| Error::usage("this restore cannot be undone"))?;
        let mut undos = lock(&self.undos);
        if undos.last().is_some_and(|undo| undo.stage().summary.get().is_none()) {
            return Ok(());
        }
        let undo = Arc::new(UndoJob {
            id: random_hex::<6>(),
            created: state.options.session.env().clock.now(),
            request: UndoRequest { id: Some(id.to_owned()), on_conflict, ..UndoRequest::default() },
            preview: Arc::default(),
            run: OnceLock::new(),
        });
        undos.retain(|undo| undo.run.get().is_some());
        undos.push(undo.clone());
        tokio::spawn(run_undo_stage(state, undo.preview.clone(), undo, self.choices.key_index));
        Ok(())
    }

    /// Returns the target as the preview names it.
    pub(crate) fn destination(&self) -> Option<&str> {
        Some(self.preview.summary.get()?.targets.first()?.destination.as_str())
    }

    /// Returns the name that the user types to confirm: a directory's own name, a cluster's name in
    /// the kubeconfig, or a server's address.
    pub(crate) fn target_name(&self) -> Option<&str> {
        let destination = self.destination()?;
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

    /// Starts the preview of a new job, and returns its URL. `activity` has the messages so far.
    pub(crate) fn add(
        &self,
        state: Arc<UiState>,
        choices: RestoreChoices,
        activity: Activity,
    ) -> Result<String> {
        let cluster = choices.form.get("cluster").trim();
        let at = |time: &str| [cluster, "--at", time].map(str::to_owned).to_vec();
        let mut args = match choices.selector {
            _ if choices.form.text("at") == Some(BEFORE_DELETION) => at(BEFORE_DELETION),
            BackupSelector::At(time) => at(&datetime::rfc3339(time)),
            BackupSelector::Newest => vec![cluster.to_owned()],
            BackupSelector::Sequence(_) => vec![choices.backup.point.clone()],
        };
        args.extend(form_arguments(&choices.form, &state.options)?);
        args.extend(choices.left_out.values().flat_map(|it| restore_form::flag("exclude", it)));
        (state.options.parse_restore)(&args)?;
        let job = Arc::new(RestoreJob {
            id: random_hex::<6>(),
            created: state.options.session.env().clock.now(),
            choices,
            args,
            preview: Arc::new(JobStage { activity, summary: OnceLock::new() }),
            run: OnceLock::new(),
            undos: Mutex::default(),
        });
        let (url, mut jobs, mut counts) = (job.url(), lock(&self.jobs), [0, 0]);
        jobs.insert(0, job.clone());
        jobs.retain(|job| {
            let count = &mut counts[usize::from(job.run.get().is_some())];
            *count += 1;
            *count <= KEPT_MAX || job.status() == "running"
        });
        tokio::spawn(run_stage(state, job.preview.clone(), job));
        Ok(url)
    }

    /// Starts the restore if `typed` is the target's name. A repeated confirmation has no effect.
    pub(crate) fn confirm(
        &self,
        state: Arc<UiState>,
        job: Arc<RestoreJob>,
        typed: &str,
    ) -> Result<()> {
        let is_actionable = job.preview.summary.get().is_some_and(RestoreSummary::is_actionable);
        let name = job.target_name().filter(|_| is_actionable);
        self.check_confirmation(&state, name, typed, job.created)
            .map_err(|cause| Error::usage(format!("the restore was not started: {cause}")))?;
        let stage = Arc::<JobStage<RestoreSummary>>::default();
        if job.run.set(stage.clone()).is_ok() {
            self.running.spawn(run_stage(state, stage, job));
        }
        Ok(())
    }

    /// Starts the undo whose preview has the ID `preview`, under the same conditions as a restore.
    pub(crate) fn confirm_undo(
        &self,
        state: Arc<UiState>,
        job: &RestoreJob,
        preview: &str,
        typed: &str,
    ) -> Result<()> {
        let refused = |cause: String| Error::usage(format!("the undo was not started: {cause}"));
        let undos = lock(&job.undos);
        let undo = undos.last().filter(|undo| undo.id == preview);
        let undo =
            undo.ok_or_else(|| refused("there is a newer preview; reload the page".into()))?;
        let is_actionable = undo.preview.summary.get().is_some_and(UndoSummary::is_actionable);
        let name = job.target_name().filter(|_| is_actionable);
        self.check_confirmation(&state, name, typed, undo.created).map_err(refused)?;
        let stage = Arc::<JobStage<UndoSummary>>::default();
        if undo.run.set(stage.clone()).is_ok() {
            self.running.spawn(run_undo_stage(state, stage, undo.clone(), job.choices.key_index));
        }
        Ok(())
    }

    /// Fails with the reason why a preview cannot be confirmed. Only an actionable one has a `name`.
    fn check_confirmation(
        &self,
        state: &UiState,
        name: Option<&str>,
        typed: &str,
        previewed: LogTime,
    ) -> std::result::Result<(), String> {
        let age = state.options.session.env().clock.now().millis_since(previewed);
        Err(match name {
            None => "its preview has no plan to run".to_owned(),
            Some(name) if typed.trim() != name.trim() => format!("type `{name}` to confirm it"),
            _ if age > PREVIEW_MINUTES_MAX * 60_000 => format!(
                "its preview is more than {PREVIEW_MINUTES_MAX} minutes old, so preview it again"
            ),
            _ if self.running.is_closed() => "the UI is shutting down".to_owned(),
            _ => return Ok(()),
        })
    }

    /// Refuses new restores, waits for the writes of the running ones, and reports their results.
    pub(crate) async fn finish(&self, terminal: &dyn Observer) {
        self.running.close();
        let running: Vec<_> =
            self.all().into_iter().filter(|job| job.status() == "running").collect();
        if !running.is_empty() {
            terminal.note(
                "waiting for running restores to finish; press Ctrl-C again to interrupt them",
            );
        }
        running.iter().filter_map(|job| job.run.get()).for_each(|run| run.activity.stop_waiting());
        self.running.wait().await;
        for job in running {
            let error = match job.last_undo() {
                Some(undo) => undo.stage().summary.get().and_then(|it| it.error.clone()),
                None => job.run.get().and_then(|run| run.summary.get()?.error.clone()),
            };
            let cause = error.map(|error| format!(": {}", error.cli_message())).unwrap_or_default();
            let backup = job.backup();
            terminal.note(&format!("restore of {backup}: {}{cause}", job.status()));
        }
    }
}

/// Runs the job's preview or, if that has finished, its restore.
async fn run_stage(
    state: Arc<UiState>,
    stage: Arc<JobStage<RestoreSummary>>,
    job: Arc<RestoreJob>,
) {
    let session = state.options.session.with_observer(Arc::new(stage.activity.clone()));
    let workflow = run_detached(async move || {
        let (request, key) =
            ((state.options.parse_restore)(&job.args)?, &state.options.keys[job.choices.key_index]);
        let (cluster, selector) = (job.cluster().to_owned(), job.choices.selector);
        let location = BackupLocation::Fleet { cluster, selector, at: None };
        // The first argument is the cluster or the backup.
        let args = [&job.args[1..], &job.key_args(&state.options)[..]].concat();
        let preview = job.preview.summary.get();
        Ok(restore::summarize(&session, &location, key, request, preview, &args).await)
    });
    let summary = workflow.await.flatten();
    stage.summary.get_or_init(|| {
        summary.unwrap_or_else(|error| RestoreSummary { error: Some(error), ..Default::default() })
    });
}

/// Runs the undo's preview or, if that has finished, the undo.
async fn run_undo_stage(
    state: Arc<UiState>,
    stage: Arc<JobStage<UndoSummary>>,
    undo: Arc<UndoJob>,
    key_index: usize,
) {
    let session = state.options.session.with_observer(Arc::new(stage.activity.clone()));
    let workflow = run_detached(async move || {
        let (key, key_args) = (&state.options.keys[key_index], &state.options.key_args[key_index]);
        let preview = undo.preview.summary.get();
        restore::summarize_undo(&session, key, undo.request.clone(), preview, key_args).await
    });
    // After a crash, the state of the target is unknown.
    let crashed =
        |error| UndoSummary { changed: true, error: Some(error), ..UndoSummary::default() };
    let summary = workflow.await.unwrap_or_else(crashed);
    stage.summary.get_or_init(|| summary);
}

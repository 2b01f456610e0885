//! `strongroom restore`: restores all or part of a backup, from the coordinators or an export file,
//! to every selected target. The plan is built and shown before anything is modified (invariant
//! P1).

mod absent;
mod consul;
mod held_backups;
mod kubernetes;
mod last_complete;
mod later_backups;
mod missing;
mod neuvector;
mod operands;
mod point;
mod safety_backup;
mod server_env;
pub(crate) mod targets;
mod vault;
mod verdict;

use std::path::PathBuf;
use std::sync::Arc;

use agent::OpenedPoint;
use agent::patterns::Patterns;
use agent::point_store::ProofInfo;
use agent::restore::{
    ConflictPolicy, DanglingLink, PlanTotals, RestoreError, RestoreItemSelection, RestoreOptions,
    RestorePlan, RestoreRun, RestoreTarget, check_policy,
};
use clap::{Args, ValueEnum};
use client::backup::{PointKey, TrustView, require_intact};
use client::{Error, Result, datetime};
use serde::Serialize;

use self::consul::ConsulArgs;
use self::held_backups::HeldBackup;
use self::kubernetes::KubernetesArgs;
use self::last_complete::{CompleteBackup, EarlierCompleteBackup};
use self::missing::{
    check_source, explain_no_match, note_if_unchanged, warn_dangling, warn_unmatched,
};
use self::neuvector::NeuVectorArgs;
pub(crate) use self::point::incomplete_sources;
use self::point::{asked_at, describe_point, find};
use self::vault::VaultArgs;
use super::key_args::KeyArgs;
use crate::context::Context;
use crate::progress;
use crate::views::restore::{
    RestoreOutputOptions, RestoreTargetOutput, TargetsView, end_lines, plan_lines,
};

const BACKUP: &str = "Backup selection";
const GENERAL: &str = "Items and conflicts";

/// Arguments of `restore`.
#[derive(Debug, Args)]
#[command(override_usage = "strongroom restore [CLUSTER|BACKUP] [KIND/NAME]... [OPTIONS]")]
#[command(after_help = "Examples:
  # Restore a Secret, as it was at 14:05, into the current kubeconfig context
  strongroom restore secret/db -n shop --cluster harbour --at 14:05 --kek harbour.key
  # Preview restoring objects by label from the newest backup
  strongroom restore harbour --to-kubernetes -n shop -l app=web --kek harbour.key --diff
  # Write everything in backup 12 to a directory
  strongroom restore harbour@12 --to restored --kek harbour.key")]
pub struct RestoreArgs {
    /// A cluster or backup ID (harbour@12), then any Kubernetes objects (secret/db). Objects are restored into
    /// the current kubeconfig context, unless you pass --to
    #[arg(value_name = "CLUSTER|BACKUP|KIND/NAME")]
    operands: Vec<String>,
    /// Cluster whose newest backup is restored
    #[arg(long, value_name = "NAME", conflicts_with = "from", help_heading = BACKUP)]
    pub cluster: Option<String>,
    /// Use the newest backup at or before this time: 14:05, "2h ago", "2026-11-21 14:05"
    #[arg(long, value_name = "TIME", conflicts_with_all = ["point", "from"], help_heading = BACKUP)]
    pub at: Option<String>,
    /// Backup ID, or its number if you name the cluster
    #[arg(long, visible_alias = "backup", value_name = "ID", conflicts_with = "from", help_heading = BACKUP)]
    pub point: Option<String>,
    /// Restore from an export, or undo a restore from its safety file; needs no coordinators
    #[arg(long, value_name = "FILE", help_heading = BACKUP)]
    pub from: Option<PathBuf>,
    /// Restore the intact items of a damaged export
    #[arg(long, help_heading = BACKUP)]
    pub partial: bool,
    #[command(flatten, next_help_heading = "Keys")]
    key: KeyArgs,
    /// Restore only this source of the agent
    #[arg(long, value_name = "NAME", help_heading = GENERAL)]
    source: Option<String>,
    /// Restore only matching paths (repeatable)
    #[arg(long, value_name = "GLOB", help_heading = GENERAL)]
    pub include: Vec<String>,
    /// Skip matching paths (repeatable)
    #[arg(long, value_name = "GLOB", help_heading = GENERAL)]
    pub exclude: Vec<String>,
    /// If an existing item differs: fail, skip, overwrite, or recreate (Kubernetes only)
    #[arg(
        long,
        value_enum,
        hide_possible_values = true,
        default_value = "fail",
        value_name = "POLICY"
    )]
    #[arg(help_heading = GENERAL)]
    pub on_conflict: OnConflict,
    /// Where to save overwritten data, encrypted [default: next to --to, or the current directory]
    #[arg(long, value_name = "DIR", help_heading = GENERAL)]
    pub safety_dir: Option<PathBuf>,
    /// Print the full plan and change nothing
    #[arg(long, help_heading = GENERAL)]
    pub dry_run: bool,
    /// Print the differences, with secrets hidden, and change nothing
    #[arg(long, help_heading = GENERAL)]
    pub diff: bool,
    /// Restore into this directory, creating it if needed
    #[arg(long, value_name = "DIR", help_heading = "Directory")]
    pub to: Option<PathBuf>,
    #[command(flatten)]
    kubernetes: KubernetesArgs,
    #[command(flatten)]
    vault: VaultArgs,
    #[command(flatten)]
    consul: ConsulArgs,
    #[command(flatten)]
    neuvector: NeuVectorArgs,
}

impl RestoreArgs {
    pub(crate) fn is_to_kubernetes(&self) -> bool {
        self.kubernetes.to_kubernetes
            || self.to.is_none() && self.operands.iter().any(|it| operands::is_object(it))
    }

    /// Tells the user how to change this command line to restore the backup `id`. `--point`
    /// conflicts with a positional backup ID and with `--at`.
    pub(crate) fn how_to_select(&self, id: &str) -> String {
        match self.operands.first().filter(|it| !operands::is_object(it) && it.contains('@')) {
            Some(given) => format!("pass {id} instead of {given}"),
            None if self.at.is_some() => format!("pass --point {id} instead of --at"),
            None => format!("pass --point {id}"),
        }
    }

    /// Builds the request that applies to all targets.
    fn request(&self) -> Result<RestoreOptions> {
        let choice = RestoreItemSelection {
            sources: self.source.clone().map(|source| [source].into()),
            include: patterns("--include", Patterns::new(&self.include))?,
            // Match the semantics of `exclude` in `agent.toml`: only a directory tree has
            // directories.
            exclude: patterns(
                "--exclude",
                match self.to {
                    Some(_) => Patterns::for_exclusion(&self.exclude),
                    None => Patterns::new(&self.exclude),
                },
            )?,
            filter: self.kubernetes.filter()?,
        };
        Ok(RestoreOptions {
            choice,
            on_conflict: self.on_conflict.into(),
            safety_directory: self.safety_dir.clone(),
        })
    }
}

fn patterns(
    flag: &str,
    read: std::result::Result<Patterns, agent::patterns::PatternError>,
) -> Result<Patterns> {
    read.map_err(|error| Error::usage(format!("{flag}: {error}")))
}

/// How to handle a target that already exists with different content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OnConflict {
    /// Keep the existing item.
    Skip,
    /// Save the existing item, then replace it.
    Overwrite,
    /// Like overwrite, but delete and recreate a Kubernetes object if an immutable field differs.
    Recreate,
    /// Fail without changing anything.
    Fail,
}

impl From<OnConflict> for ConflictPolicy {
    fn from(on_conflict: OnConflict) -> Self {
        match on_conflict {
            OnConflict::Skip => Self::Skip,
            OnConflict::Overwrite => Self::Overwrite,
            OnConflict::Recreate => Self::Recreate,
            OnConflict::Fail => Self::Fail,
        }
    }
}

#[derive(Serialize)]
struct RestoreView<'a> {
    point: String,
    /// The value of `--at`, as it was interpreted.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<String>,
    committed: String,
    /// The signed time from the agent's clock.
    taken: String,
    /// Whether the restore changed anything. Always `false` for a dry run or diff.
    changed: bool,
    trust: TrustView,
    /// Sources that are not complete according to the signed manifest.
    not_proved: Vec<ProofInfo>,
    /// If such a source is restored, the latest earlier backup in which all restored sources are
    /// complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    newest_proved: Option<CompleteBackup>,
    /// Earlier backups to restore instead, if this one is empty or follows a loss.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    held_backups: &'a [HeldBackup],
    /// Flags that match nothing in the backup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unmet: Vec<String>,
    /// Restored symlinks whose targets are in the backup but were not selected.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dangling: Vec<DanglingLink>,
    #[serde(flatten)]
    targets: TargetsView<'a>,
}

/// The outcome of a restore that ran without errors.
enum RestoreOutcome {
    /// The requested items were restored or previewed.
    Done,
    /// Nothing was restored, for this reason.
    Nothing(Error),
}

pub(crate) async fn run(mut arguments: RestoreArgs, context: &Context) -> Result<()> {
    let objects = operands::apply(&mut arguments)?;
    targets::expand_short_names(&mut arguments);
    // Detect local errors before contacting the coordinators.
    let key = arguments.key.read()?;
    let targets = targets::selected(&arguments)?;
    let mut request = arguments.request()?;
    check_policy(request.on_conflict, &targets)?;
    let found = find(&arguments, context).await?;
    let store = found.store.clone();
    let opening = async {
        let opened = found.open(&key, &context.session).await?;
        arguments.kubernetes.resolve_kinds(&mut request.choice, &opened).await?;
        Ok::<_, Error>(opened)
    };
    let opened = opening.await;
    let done = match opened {
        Ok(opened) => {
            let held = held_backups::find(&opened, &arguments, context).await;
            held.iter().for_each(|backup| context.screen.note(&backup.warning()));
            let (choice, backup) = (&mut request.choice, (&opened, &key));
            match operands::select(&objects, &mut arguments, choice, backup, context).await {
                Ok(()) => {
                    let way = RestoreContext {
                        arguments: &arguments,
                        request: &request,
                        key: &key,
                        held: &held,
                        context,
                    };
                    way.run(&opened, &targets).await
                }
                Err(error) => Err(error),
            }
            .map_err(|error| held_backups::advise(error, &held))
        }
        Err(error) => Err(error),
    };
    store.end().await;
    match done {
        Err(error) if arguments.from.is_none() => {
            Err(absent::explain(error, store.point(), &arguments, context).await)
        }
        done => done,
    }
}

/// The inputs that all stages of a restore share.
struct RestoreContext<'a> {
    arguments: &'a RestoreArgs,
    request: &'a RestoreOptions,
    key: &'a PointKey,
    held: &'a [HeldBackup],
    context: &'a Context,
}

impl RestoreContext<'_> {
    /// Restores, and releases the read leases of any other backups that it opened.
    async fn run(&self, opened: &OpenedPoint, targets: &[Box<dyn RestoreTarget>]) -> Result<()> {
        let mut later = Vec::new();
        let ending = self.restore(opened, targets, &mut later).await;
        futures::future::join_all(later.iter().map(|point| point.store().end())).await;
        match ending {
            Ok(RestoreOutcome::Done) => require_intact(opened),
            Ok(RestoreOutcome::Nothing(why)) => Err(why),
            Err(error) => Err(explain_no_match(error, self, opened).await),
        }
    }

    /// Plans and runs the restore. Other backups that it opens are added to `later`.
    async fn restore(
        &self,
        opened: &OpenedPoint,
        targets: &[Box<dyn RestoreTarget>],
        later: &mut Vec<Arc<OpenedPoint>>,
    ) -> Result<RestoreOutcome> {
        let Self { arguments, request, context, .. } = self;
        let screen = &context.screen;
        let trust = TrustView::of(opened);
        trust.warn_of_problems(screen);
        check_source(opened, arguments.source.as_deref())?;
        let mut plan = match RestorePlan::make(opened, request, targets).await {
            Err(error @ RestoreError::NothingFor { .. }) => {
                return Ok(RestoreOutcome::Nothing(error.into()));
            }
            plan => plan?,
        };
        later_backups::attach_later_backups(self, opened, &mut plan, later).await?;
        let unmet = warn_unmatched(opened, &request.choice, &plan, screen).await?;
        let dangling = warn_dangling(&plan, screen);
        let before = match arguments.from {
            Some(_) => None,
            None => EarlierCompleteBackup::find(opened, plan.sources(), context).await,
        };
        let advice = before.as_ref().map(|before| before.advice(arguments, context));
        if !screen.is_json() {
            let notes = advice.iter().cloned().chain(trust.summary());
            let notes: String = notes.map(|note| format!("  {note}\n")).collect();
            let plans = plan.parts().map(|part| plan_lines(part, arguments.dry_run));
            screen
                .text(&(describe_point(opened, context) + &notes + &plans.collect::<String>()))?;
        }
        let looks_only = arguments.dry_run || arguments.diff;
        let asked = RestoreOutputOptions { looks_only, on_conflict: request.on_conflict };
        if !looks_only {
            context.set_interrupt_message(
                "the restore was interrupted; run the same command again to resume",
            )?;
        }
        let told = self.execute_or_preview(opened, &mut plan).await?;
        let totals = PlanTotals::of(plan.parts().flat_map(|part| part.planned()));
        note_if_unchanged(opened, totals.is_same(), context);
        let view = RestoreView {
            point: format!("{}@{}", opened.info().cluster_name, opened.info().sequence),
            at: asked_at(opened),
            committed: datetime::rfc3339(opened.info().committed_ms),
            taken: datetime::rfc3339(opened.info().taken_ms),
            changed: !looks_only && !totals.changes_nothing(),
            trust,
            not_proved: incomplete_sources(opened),
            newest_proved: before.as_ref().and_then(EarlierCompleteBackup::backup),
            held_backups: self.held,
            unmet,
            dangling,
            targets: TargetsView::of(&plan, &told, asked, arguments.to.is_some()),
        };
        screen.show(&view, |view| end_lines(&view.point, &plan, &told, asked))?;
        // A dry run or diff always succeeds, whatever it shows.
        if looks_only {
            return Ok(RestoreOutcome::Done);
        }
        if let Some(why) = verdict::all_skipped_error(opened, &plan, arguments)
            .or_else(|| held_backups::empty_error(opened, plan.sources()))
        {
            return Ok(RestoreOutcome::Nothing(why));
        }
        verdict::check(&told)?;
        if request.choice.selects_everything() {
            verdict::require_complete(opened, plan.sources(), advice)?;
        }
        Ok(RestoreOutcome::Done)
    }

    /// Executes the plan, or previews it for `--dry-run` and `--diff`.
    async fn execute_or_preview(
        &self,
        opened: &OpenedPoint,
        plan: &mut RestorePlan<'_>,
    ) -> Result<Vec<RestoreTargetOutput>> {
        let mut all = Vec::new();
        if self.arguments.diff {
            for part in plan.parts() {
                let differences = Some(part.differences().await?);
                all.push(RestoreTargetOutput { differences, report: None });
            }
            return Ok(all);
        }
        let newest = match self.arguments.dry_run {
            true => None,
            false => safety_backup::find_or_take(self, opened, plan).await,
        };
        let (bar, progress) = progress::bar_with_listener(&self.context.screen);
        let run = RestoreRun { newest: newest.as_ref(), ..RestoreRun::with_progress(progress) };
        let reports = match self.arguments.dry_run {
            true => plan.dry_run(&run).await,
            false => plan.execute(&run).await.map(|all| all.into_iter().map(Some).collect()),
        };
        bar.finish_and_clear();
        if let Some(newest) = &newest {
            newest.store().end().await;
        }
        all.extend(
            reports?.into_iter().map(|report| RestoreTargetOutput { differences: None, report }),
        );
        Ok(all)
    }
}

//! `strongroom undo`: reverses a restore from this machine's journal, or lists the restores in it.

use std::path::PathBuf;

use backup::restore::{Advice, AdviceReader, RequestChange};
use clap::{Args, ValueEnum};
use client::Result;
use client::backup::formats::server_file::ServerFile;
use client::restore::agent_reinstall::RepeatedArgs;
use client::restore::{
    CommandLine, ConflictPolicy, UndoObserver, UndoOptions, UndoReport, UndoRequest,
    journaled_restores,
};
use serde::Serialize;

use super::flags::key_args::KeyArgs;
use super::restore::undo_access::{ServerAccessArgs, credential_args};
use crate::context::Context;
use crate::terminal::prompt;
use crate::views::undo::{journal_rows, plan_lines, result_lines};

/// Arguments of `undo`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Show the plan for reversing the last restore, and ask before applying it
  strongroom undo --kek harbour.key
  # Reverse an earlier restore, except for the items that have changed since
  strongroom undo --list
  strongroom undo 5f3a9c1e --on-conflict skip --kek harbour.key")]
pub struct UndoArgs {
    /// The restore to reverse [default: the last one on this machine]
    #[arg(value_name = "ID")]
    id: Option<String>,
    /// List this machine's restores of the last seven days
    #[arg(long, conflicts_with_all = ["id", "dry_run", "yes", "on_conflict"])]
    list: bool,
    /// Print the full plan and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// If an item has changed since the restore: fail, skip or overwrite
    #[arg(
        long,
        value_enum,
        hide_possible_values = true,
        default_value = "fail",
        value_name = "POLICY"
    )]
    on_conflict: OnChange,
    /// Allow changes after which the cluster deletes volumes, or fields of custom resources
    #[arg(long, conflicts_with = "list")]
    allow_data_loss: bool,
    /// Path to the kubeconfig [default: the one that the restore used]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context [default: the one that the restore used]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    #[command(flatten, next_help_heading = "Keys")]
    key: KeyArgs,
    #[command(flatten)]
    servers: ServerAccessArgs,
    /// The command line without the program name, for the commands that messages recommend.
    #[arg(skip)]
    pub(crate) words: Vec<String>,
}

/// How to handle an item that has changed since the restore.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum OnChange {
    /// Fail without changing anything.
    Fail,
    /// Leave the item as it is.
    Skip,
    /// Save the item, then put back its previous state.
    Overwrite,
}

pub(crate) async fn run(mut arguments: UndoArgs, context: &Context) -> Result<()> {
    if arguments.list {
        let restores = journaled_restores(&context.session)?;
        return context
            .screen
            .show(&restores, |restores| journal_rows(restores, context.now.time_zone()));
    }
    let restores = journaled_restores(&context.session).unwrap_or_default();
    let restore = restores.iter().find(|it| arguments.id.as_ref().is_none_or(|id| it.id == *id));
    if restore.is_some_and(|it| ServerFile::has_backup_id(&it.point)) {
        arguments.key.default_to(ServerFile::existing_key_file(&context.session));
    }
    let key = arguments.key.read(context)?;
    // Another restore may be the last one by the time that the user follows the advice.
    let id = restore.filter(|_| arguments.id.is_none()).map(|it| it.id.as_str());
    let command = CommandLine::new(arguments.words.clone()).with(id.as_slice());
    let request = UndoRequest {
        id: arguments.id.clone(),
        is_dry_run: arguments.dry_run,
        on_conflict: match arguments.on_conflict {
            OnChange::Fail => ConflictPolicy::Fail,
            OnChange::Skip => ConflictPolicy::Skip,
            OnChange::Overwrite => ConflictPolicy::Overwrite,
        },
        kubeconfig: arguments.kubeconfig.clone(),
        context: arguments.context.clone(),
    };
    let printer = UndoPrinter { arguments: &arguments, context, command };
    let done = client::restore::undo(&context.session, &key, request, &printer).await;
    done.map(drop).map_err(|error| error.for_reader(&printer))
}

/// Prints the plan and the result, and asks for confirmation.
struct UndoPrinter<'a> {
    arguments: &'a UndoArgs,
    context: &'a Context,
    command: CommandLine,
}

/// The JSON output of `undo`.
#[derive(Serialize)]
struct UndoOutput<'a> {
    #[serde(flatten)]
    report: &'a UndoReport,
    /// Why parts of the restore remain in place.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reasons: Vec<&'static str>,
    #[serde(skip_serializing_if = "String::is_empty")]
    remedy: String,
}

impl AdviceReader for UndoPrinter<'_> {
    fn repeat(&self, change: &RequestChange) -> Option<String> {
        let change = match change {
            RequestChange::Omit(_) => &RequestChange::OnConflict(ConflictPolicy::Skip),
            RequestChange::AllowDataLoss => return Some("add --allow-data-loss".to_owned()),
            RequestChange::Compare | RequestChange::Transform => return None,
            change => change,
        };
        let command = self.command.repeat(change)?;
        // An undo prints no command that deletes a PVC, even if the user's own could.
        if self.allows_data_loss() { CommandLine::default().repeat(change) } else { Some(command) }
    }

    fn allows_data_loss(&self) -> bool {
        self.arguments.allow_data_loss
    }
}

impl UndoPrinter<'_> {
    fn plan(&self, report: &UndoReport) -> String {
        plan_lines(report, self.arguments.dry_run, self.context.now.time_zone())
    }
}

impl UndoObserver for UndoPrinter<'_> {
    fn options(&self, targets: &[(&str, &str)]) -> Result<UndoOptions> {
        let mut options = UndoOptions::default();
        options.allows_data_loss = self.arguments.allow_data_loss;
        options.servers = self.arguments.servers.read(targets, options.allows_data_loss)?;
        Ok(options)
    }

    fn planned(&self, report: &UndoReport) -> Result<()> {
        if self.context.screen.is_json() {
            Ok(())
        } else {
            self.context.screen.text(&self.plan(report))
        }
    }

    fn confirm(&self, report: &UndoReport) -> Result<()> {
        let screen = &self.context.screen;
        // JSON output comes only at the end, so the question includes the plan.
        let plan = if screen.is_json() { self.plan(report) } else { String::new() };
        prompt::require_consent(
            screen,
            self.arguments.yes,
            "undo",
            &format!("{plan}Undo this restore?"),
        )
    }

    fn finished(&self, report: &UndoReport) -> Result<()> {
        // An undo that fails has the advice in its error.
        let advice = if report.is_complete { report.advice() } else { Advice::default() };
        let reasons = advice.reasons().iter().map(|reason| reason.as_str()).collect();
        self.context.screen.show(
            &UndoOutput { report, reasons, remedy: advice.render(self) },
            |output| {
                result_lines(report, self.arguments.dry_run)
                    + &crate::error::help_lines(&output.remedy)
            },
        )
    }

    fn repeated_args(&self) -> RepeatedArgs {
        let key = [self.arguments.key.to_args(), credential_args(&self.arguments.words)].concat();
        RepeatedArgs { fleet: self.context.fleet_args(), key }
    }
}

//! Top-level command-line parsing: the list of commands and usage errors. Each command defines
//! its own arguments next to its implementation.

pub(crate) mod arg_kinds;
pub(crate) mod error_hints;
mod help;
pub mod outage_hint;

use std::ffi::{OsStr, OsString};

use clap::builder::Resettable;
use clap::error::ErrorKind;
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use client::Error;

use self::arg_kinds::ClassifiedArg;
use crate::commands::backup_sources::{consul, neuvector, source, vault};
use crate::commands::control_plane::{coordinator, fleet, node, snapshot};
use crate::commands::fleet_tasks::pending;
use crate::commands::users::{audit, user};
use crate::commands::{about, agent, backup, cluster, explain, finding, key, restore, status};
use crate::global_args::{Format, GlobalArgs, USER_DIR_VARIABLE};
use crate::{dev, exit_codes, output};

/// Make encrypted backups of Kubernetes cluster configuration and secrets
#[derive(Debug, Parser)]
#[command(
    name = "strongroom",
    // The help has the same name as its examples, also when kubectl runs `kubectl-strongroom`.
    bin_name = "strongroom",
    version = about::version_text(),
    // For the manual page; `help::lay_out` replaces the top-level help.
    after_help = exit_codes::help(),
    subcommand_required = true,
    arg_required_else_help = true
)]
pub struct Cli {
    /// Flags shared by all commands.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// The verb.
    #[command(subcommand)]
    pub command: Command,
    /// What its options were given, for advice when it fails.
    #[arg(skip)]
    pub(crate) given_args: Vec<ClassifiedArg>,
    /// The command line without the program name, for the commands that advice recommends.
    #[arg(skip)]
    pub(crate) words: Vec<String>,
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run, join or recover a coordinator (a backup server)
    #[command(subcommand)]
    Coordinator(coordinator::CoordinatorCommand),
    /// Initialize and manage the fleet
    #[command(subcommand)]
    Fleet(fleet::FleetCommand),
    /// Enroll and run the agent that backs up a cluster
    #[command(subcommand)]
    Agent(agent::AgentCommand),
    /// Create, verify and rotate encryption keys
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Enroll, list and manage clusters
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Manage policies for schedules, RPOs, drills and retention
    #[command(subcommand)]
    Policy(crate::commands::policy::PolicyCommand),
    /// Log in to a fleet with a token, or as the first admin
    ///
    /// Writes your credentials to the --user-dir directory. If the coordinators have only
    /// in-cluster addresses, this and all later commands reach them by Kubernetes port forwarding.
    /// Without a token or a namespace, checks your existing credentials.
    Login(crate::commands::users::login::LoginArgs),
    /// Add, list and revoke users
    #[command(subcommand)]
    User(user::UserCommand),
    /// Let users decrypt backups with their own keys
    #[command(subcommand)]
    Access(crate::commands::users::access::AccessCommand),
    /// List, approve and cancel changes that need a second admin
    #[command(subcommand)]
    Pending(pending::PendingCommand),
    /// Show the health of the fleet and the latest backup of each cluster
    Status(status::StatusArgs),
    /// Show the precautions that a production fleet should take, or accept them
    Checklist(crate::commands::fleet_tasks::checklist::ChecklistArgs),
    /// Open the web UI: see the fleet, browse backups and restore
    Ui(crate::commands::ui::UiArgs),
    /// Report each cluster's RPO, last drill, retention and findings, for auditors
    Report(crate::commands::fleet_tasks::report::ReportArgs),
    /// Create, list, compare, verify and export backups
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Check that a backup can be restored, and record the signed result
    Drill(Box<crate::commands::fleet_tasks::drill::DrillArgs>),
    /// List, show and cancel the backups and drills that agents were asked for
    #[command(subcommand)]
    Task(crate::commands::fleet_tasks::task::TaskCommand),
    /// List changes across clusters, newest first
    Changes(crate::commands::changes::ChangesArgs),
    /// Search all backups by name or content, even for deleted objects
    Find(Box<crate::commands::find::FindArgs>),
    /// Show every version of an object or file
    ///
    /// With -o wide, also prints the command that restores each version.
    History(backup::history::HistoryArgs),
    /// Restore a backup, or selected objects and files from it
    Restore(Box<restore::RestoreArgs>),
    /// Reverse this machine's last restore, or an earlier one
    Undo(crate::commands::undo::UndoArgs),
    /// List, erase or keep the volumes of deleted PVCs
    ///
    /// Without a command, lists them. These commands need no coordinator. Select the cluster with
    /// --kubeconfig and --context.
    Volumes(crate::commands::volumes::VolumesArgs),
    /// Run kubectl, Helm, k9s or a shell against a backup, read-only
    Open(Box<crate::commands::open::OpenArgs>),
    /// Discover applications to back up in a cluster
    #[command(subcommand)]
    Source(source::SourceCommand),
    /// Read Vault secrets from a backup or a snapshot file
    #[command(subcommand)]
    Vault(vault::VaultCommand),
    /// Read Consul keys from a backup or a snapshot file
    #[command(subcommand)]
    Consul(consul::ConsulCommand),
    /// Validate and read a NeuVector export offline
    #[command(subcommand)]
    Neuvector(neuvector::NeuVectorCommand),
    /// Save, inspect and restore snapshots of the coordinators' state
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// List and clear findings (problems that need attention)
    #[command(subcommand)]
    Finding(finding::FindingCommand),
    /// Explain a finding, error code or exit code, and how to fix it
    Explain(explain::ExplainArgs),
    /// List, verify and export the audit log
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Add, remove and maintain coordinators
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Run a local demo fleet with example data; needs no Kubernetes
    Dev(dev::DevArgs),
    /// Print the shell completion script for bash, zsh or fish
    Completion(about::CompletionArgs),
    /// Write the manual pages
    Manual(about::ManualArgs),
    /// Print the version and the git commit
    #[command(after_help = "Examples:
  # Also print the newest coordinator state format (feature level) that it supports
  strongroom version -o json")]
    Version,
}

/// The result of parsing the command line.
pub enum ParseOutcome {
    /// A command to run.
    Run(Box<Cli>),
    /// Help or version text to print.
    Print(String),
    /// A usage error and the format to print it in.
    Refused(Error, Format),
}

/// Builds the clap command. Help is wrapped to the terminal width, and is not wrapped when piped.
fn command() -> clap::Command {
    help::lay_out(Cli::command()).term_width(output::columns().map_or(0, usize::from))
}

/// Parses a command line whose first element is the program name.
pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> ParseOutcome {
    let home = std::env::var("HOME").unwrap_or_default();
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    // The arguments after `--` may belong to another program.
    for argument in arguments.iter_mut().take_while(|argument| **argument != "--") {
        *argument = expand_tilde(std::mem::take(argument), &home);
    }
    move_cluster_flag(&mut arguments);
    match try_parse_cli(&arguments) {
        Ok(cli) => ParseOutcome::Run(Box::new(cli)),
        Err(error) if !error.use_stderr() => ParseOutcome::Print(help::render(&error)),
        // clap counts a set environment variable as an argument. Parse again without the variables,
        // so that a missing subcommand prints the same help in both cases.
        Err(error) if error.kind() == ErrorKind::MissingSubcommand => {
            let mut command = without_empty_variables(command(), &|_| true);
            let without = command.try_get_matches_from_mut(&arguments).err();
            usage_error(without.as_ref().unwrap_or(&error), &arguments)
        }
        Err(error) => usage_error(&error, &arguments),
    }
}

/// Turns `cluster VERB ... --cluster NAME` into `cluster VERB NAME ...`, so that these commands accept
/// the flag as all others do.
fn move_cluster_flag(arguments: &mut Vec<OsString>) {
    let is_flag = |it: &OsString| it.to_string_lossy().split('=').next() == Some("--cluster");
    let Some(flag) = arguments.iter().position(is_flag) else { return };
    let Some(group) = arguments[..flag].iter().position(|it| it == "cluster") else { return };
    let Ok(before) = command().ignore_errors(true).try_get_matches_from(&arguments[..flag]) else {
        return;
    };
    let verb = before.subcommand_matches("cluster").and_then(clap::ArgMatches::subcommand_name);
    let root = Cli::command();
    let verb = verb.and_then(|verb| root.find_subcommand("cluster")?.find_subcommand(verb));
    let names = verb.and_then(|verb| verb.get_positionals().next()?.get_value_names());
    if names.is_none_or(|names| names[0] != "CLUSTER") || group + 2 > flag {
        return;
    }
    let name = match arguments[flag].to_string_lossy().split_once('=') {
        Some((_, name)) => name.into(),
        None if flag + 1 < arguments.len() => arguments.remove(flag + 1),
        None => return,
    };
    arguments.remove(flag);
    let is_verb = |it: &OsString| verb.is_some_and(|verb| it == verb.get_name());
    let at = arguments[group..].iter().position(is_verb).unwrap_or(1);
    arguments.insert(group + at + 1, name);
}

/// Expands a leading `~`, which shells do not do in `--to=~/restored` or inside quotes.
pub(crate) fn expand_tilde(argument: OsString, home: &str) -> OsString {
    let text = argument.to_str().filter(|_| !home.is_empty()).unwrap_or_default();
    let start = match text.find('=') {
        Some(end) if text.starts_with("--") => end + 1,
        _ => 0,
    };
    match text[start..].strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            format!("{}{home}{rest}", &text[..start]).into()
        }
        _ => argument,
    }
}

/// Treats empty environment variables as unset, as kubectl and the coordinator config do.
fn without_empty_variables(
    command: clap::Command,
    is_empty: &impl Fn(&OsStr) -> bool,
) -> clap::Command {
    let read = |argument: Arg| {
        let is_none = argument.get_env().is_some_and(is_empty);
        if is_none { argument.env(Resettable::Reset) } else { argument }
    };
    command.mut_args(read).mut_subcommands(|command| without_empty_variables(command, is_empty))
}

fn try_parse_cli(arguments: &[OsString]) -> std::result::Result<Cli, clap::Error> {
    let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    try_parse_with(&mut without_empty_variables(command(), &is_empty), arguments)
}

/// Parses the words of a `restore` command that an error has offered.
pub(crate) fn parse_restore(words: Vec<String>) -> client::Result<restore::RestoreArgs> {
    let arguments =
        Vec::from_iter(["strongroom".to_owned()].into_iter().chain(words).map(OsString::from));
    match try_parse_cli(&arguments)
        .map_err(|error| client::Error::usage(help::render(&error)))?
        .command
    {
        Command::Restore(restore) => Ok(*restore),
        _ => Err(client::Error::usage("the command is not a restore")),
    }
}

fn try_parse_with(
    command: &mut clap::Command,
    arguments: &[OsString],
) -> std::result::Result<Cli, clap::Error> {
    let matches = command.try_get_matches_from_mut(arguments)?;
    if let Some(("restore", given)) = matches.subcommand()
        && let Some((one, other)) = restore::targets::conflicting_flags(given)
    {
        let words = format!("the argument '--{one}' cannot be used with '--{other}'");
        return Err(command.error(ErrorKind::ArgumentConflict, words.replace('_', "-")));
    }
    if matches.get_one("output") == Some(&Format::Html)
        && matches.subcommand_name() != Some("report")
    {
        let words = "only `strongroom report` supports the output format html; use table, wide, json or yaml";
        return Err(command.error(ErrorKind::InvalidValue, words));
    }
    // Ignoring it would select the credentials of another directory, and possibly of another fleet.
    if std::env::var_os("STRONGROOM_OPERATOR_DIR").is_some_and(|value| !value.is_empty()) {
        let words = format!(
            "STRONGROOM_OPERATOR_DIR is no longer supported; unset it, and set {USER_DIR_VARIABLE} instead"
        );
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, words));
    }
    let mut cli = Cli::from_arg_matches(&matches)?;
    cli.given_args = arg_kinds::classify_args(command, &matches);
    let words = || arguments.iter().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
    cli.words = words();
    match &mut cli.command {
        Command::Restore(restore) => restore.words = words(),
        Command::Undo(undo) => undo.words = words(),
        _ => {}
    }
    Ok(cli)
}

fn usage_error(error: &clap::Error, arguments: &[OsString]) -> ParseOutcome {
    let text = help::render(error);
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        let refusal = Error::usage("a command is required").with_remedy(format!("\n{text}"));
        return ParseOutcome::Refused(refusal, requested_format(arguments));
    }
    // clap prints "error: SENTENCE", followed by tips and usage, separated by blank lines.
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    let (sentence, rest) = text.split_once("\n\n").unwrap_or((text, ""));
    let sentence = sentence.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut refusal = Error::usage(sentence);
    if !rest.is_empty() {
        refusal = refusal.with_remedy(format!("\n{rest}"));
    }
    ParseOutcome::Refused(refusal, requested_format(arguments))
}

/// Extracts the requested output format from a command line that failed to parse.
fn requested_format(arguments: &[OsString]) -> Format {
    let args = arguments.iter().map(|arg| arg.to_str().unwrap_or_default());
    let mut args = args.take_while(|arg| *arg != "--");
    let mut name = std::env::var("STRONGROOM_OUTPUT").ok();
    while let Some(arg) = args.next() {
        let value = match arg {
            "--output" | "-o" => args.next(),
            _ => ["--output=", "-o=", "-o"].into_iter().find_map(|flag| arg.strip_prefix(flag)),
        };
        name = value.map(str::to_owned).or(name);
    }
    name.and_then(|name| Format::from_str(&name, false).ok()).unwrap_or(Format::Table)
}

#[cfg(test)]
mod tests;

//! `strongroom policy`: manages the policies that set schedules, RPOs, drills and retention.

mod show;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::Result;
use client::fleet::policies::{self, RetentionScope};
use coordinator::policy_file::{DEFAULT, SCHEMA};
use proto_types::count;

use crate::commands::flags::selector::SelectorArgs;
use crate::context::Context;
use crate::views::policy::{PolicySetText, RetentionChangeText, VerdictsText};
use crate::views::protection::{describe_rollout, setting_rows};

/// Commands for policies.
#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Validate a policy file and run its `tests:` section, without applying the file
    Check(CheckArgs),
    /// Preview a policy file: show the changed settings and the backups that would be pruned
    Diff(DiffArgs),
    /// Replace all policies with those in a file (requires the admin role)
    ///
    /// Schedules, RPOs, drills and increased retention take effect immediately. Reducing retention
    /// takes effect after a delay, three days by default. If you have several admins, a second
    /// admin must approve the reduction first.
    Apply(ApplyArgs),
    /// Show the active policies or those of a cluster, and whether the agents have applied them
    Show(show::ShowArgs),
    /// Print the default policy file
    #[command(after_help = "Examples:
  # Start a policy file from the default
  strongroom policy default > fleet.yaml")]
    Default,
    /// Print the JSON schema of policy files, for completion in editors
    #[command(after_help = "Examples:
  # Save the schema next to your policy file
  strongroom policy schema > policy.schema.json")]
    Schema,
}

/// Arguments of `policy check`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Validate a file and run its tests against the enrolled clusters
  strongroom policy check fleet.yaml
  # Validate a file in CI, without access to the coordinators
  strongroom policy check fleet.yaml --offline")]
pub struct CheckArgs {
    /// The policy file, or `default` for the built-in policy
    pub file: PathBuf,
    /// Do not contact the coordinators. This skips the file's `tests:` section and the check for
    /// selectors that match no cluster
    #[arg(long)]
    pub offline: bool,
}

/// Arguments of `policy diff`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Preview a policy file
  strongroom policy diff fleet.yaml
  # Show why each backup of a cluster would be kept or pruned
  strongroom policy diff fleet.yaml --cluster harbour --backups")]
#[command(group(clap::ArgGroup::new("clusters").args(["cluster", "selector"])))]
#[command(group(clap::ArgGroup::new("scope").args(["points", "selector"])))]
pub struct DiffArgs {
    /// The policy file, or `default` for the built-in policy
    pub file: PathBuf,
    #[command(flatten)]
    pub(crate) detail: RetentionDetailArgs,
    #[command(flatten)]
    selector: SelectorArgs,
}

/// Selects the retention decisions to show.
#[derive(Debug, Args, Default)]
pub struct RetentionDetailArgs {
    /// Show only this cluster
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub cluster: Option<String>,
    /// With --cluster, list each backup and why it is kept or pruned
    #[arg(id = "points", long = "backups", requires = "cluster")]
    pub backups: bool,
}

/// Arguments of `policy apply`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Apply a policy file
  strongroom policy apply fleet.yaml
  # Apply the default policy
  strongroom policy apply default")]
pub struct ApplyArgs {
    /// The policy file, or `default` for the built-in policy
    pub file: PathBuf,
}

pub(crate) async fn run(verb: PolicyCommand, context: &Context) -> Result<()> {
    match verb {
        PolicyCommand::Check(arguments) => check(&arguments, context).await,
        PolicyCommand::Diff(arguments) => diff(&arguments, context).await,
        PolicyCommand::Apply(arguments) => apply(&arguments, context).await,
        PolicyCommand::Show(arguments) => show::run(&arguments, context).await,
        PolicyCommand::Default => {
            context.screen.show(&serde_json::json!({ "text": DEFAULT }), |_| DEFAULT.to_owned())
        }
        PolicyCommand::Schema => context.screen.value(SCHEMA.as_bytes()),
    }
}

async fn check(arguments: &CheckArgs, context: &Context) -> Result<()> {
    let view = policies::check(&arguments.file, arguments.offline, &context.session).await?;
    context.screen.show(&view, |view| {
        let tests = match (view.tests as u64, view.tests_run) {
            (0, _) => "no tests".to_owned(),
            (tests, true) => format!("{} passed", count(tests, "test")),
            (tests, false) => format!("{} not run", count(tests, "test")),
        };
        let policies = if view.policies == 1 { "policy" } else { "policies" };
        format!(
            "{}{}: {} {policies}, time zone {}, {tests}\n",
            setting_rows(view.settings.iter(), &view.file),
            view.file,
            view.policies,
            view.time_zone
        )
    })
}

async fn diff(arguments: &DiffArgs, context: &Context) -> Result<()> {
    let selector = arguments.selector.parse()?;
    let scope = arguments.detail.scope();
    let view = policies::diff(&arguments.file, &scope, &selector, &context.session).await?;
    let is_of_all = selector.is_empty() && scope.cluster.is_none();
    context.screen.show(&view, |view| {
        let then = match (view.keeps_less, is_of_all) {
            (true, _) => {
                "This file keeps fewer backups, so applying it creates a pending change.\n"
            }
            (false, _) if view.cluster_limit.is_some() => {
                "This file may keep fewer backups for other clusters. Ask an admin without a cluster \
                 limit to preview it.\n"
            }
            (false, true) => {
                "No cluster keeps fewer backups, so this file would take effect immediately.\n"
            }
            (false, false) => "",
        };
        view.describe(context.now.time_zone()) + then
    })
}

async fn apply(arguments: &ApplyArgs, context: &Context) -> Result<()> {
    let view = policies::apply(&arguments.file, &context.session).await?;
    context.screen.show(&view, |view| {
        let zone = context.now.time_zone();
        let (policies, diff) = (view.policies.describe(), view.diff.describe(zone));
        let mut text =
            format!("{policies}\n{diff}\n{}", view.change.describe(&view.policies.file, zone));
        if !view.change.counts && view.diff.setting_changes.iter().any(|all| !all.is_empty()) {
            text += "Until then, the old and new schedules both run, and the shorter RPO and drill \
                     interval apply.\n";
        }
        text.extend(view.rollout.as_ref().map(describe_rollout));
        if view.rollout.as_ref().is_some_and(|rollout| !rollout.pending.is_empty()) {
            text +=
                "Agents apply a change within seconds. Run `strongroom policy show` to check.\n";
        }
        text
    })
}

impl RetentionDetailArgs {
    pub(crate) fn scope(&self) -> RetentionScope {
        RetentionScope { cluster: self.cluster.clone(), points: self.backups }
    }
}

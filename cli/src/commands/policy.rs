//! `strongroom policy`: manages retention policies.

mod show;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use client::Result;
use client::policies::{PolicyCheckView, RetentionScope, file, has_selectors};
use coordinator::policy_file::{DEFAULT, PolicyFile, SCHEMA};
use proto::v1::judge_points_request::Change;
use proto_types::count;

use crate::context::Context;
use crate::selector::SelectorArgs;
use crate::views::policy::{PolicySetText, RetentionChangeText, VerdictsText};

/// Commands for retention policies.
#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Validate a policy file and run its `tests:` section, without applying the file
    Check(CheckArgs),
    /// Preview a policy file: show the changed rules and the backups that would be pruned
    Diff(DiffArgs),
    /// Replace all retention policies with those in a file (requires the admin role)
    ///
    /// Increasing retention takes effect immediately. Reducing retention needs a second admin's
    /// approval and takes effect after a delay, three days by default.
    Apply(ApplyArgs),
    /// Show the active policies, or the rules that apply to a cluster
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
    /// List each backup of that cluster, and why it is kept or pruned
    #[arg(long, visible_alias = "backups", requires = "cluster")]
    pub points: bool,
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
    let (message, file) = file::read(&arguments.file)?;
    file::warn(&file, &context.screen);
    if file.tests() > 0 && !arguments.offline {
        let offline =
            "pass --offline to validate the file without its tests, which need the coordinators";
        let client = context.connect().map_err(|error| error.and_remedy(offline))?;
        client.check_policies(&message).await?;
        client.check_selectors(&file).await?;
    } else if !arguments.offline {
        check_selectors_if_reachable(&file, context).await;
    }
    let view = PolicyCheckView {
        tests: file.tests(),
        tests_run: !arguments.offline,
        time_zone: file.policies.zone.name().to_owned(),
        policies: file.policies.list.len(),
        file: file.policies.file,
    };
    context.screen.show(&view, |view| {
        let tests = match (view.tests as u64, view.tests_run) {
            (0, _) => "no tests".to_owned(),
            (tests, true) => format!("{} passed", count(tests, "test")),
            (tests, false) => format!("{} not run", count(tests, "test")),
        };
        let policies = if view.policies == 1 { "policy" } else { "policies" };
        format!(
            "{}: {} {policies}, time zone {}, {tests}\n",
            view.file, view.policies, view.time_zone
        )
    })
}

async fn diff(arguments: &DiffArgs, context: &Context) -> Result<()> {
    let selector = arguments.selector.parse()?;
    let (file, read) = file::read(&arguments.file)?;
    file::warn(&read, &context.screen);
    let client = context.connect()?;
    let mut view = client
        .evaluate_retention(Some(Change::File(file)), &arguments.detail.scope(), false)
        .await?;
    if !selector.is_empty() {
        view.retain(&client.select_clusters(&selector, false).await?);
    }
    let is_of_all = selector.is_empty() && arguments.detail.cluster.is_none();
    client.check_selectors(&read).await?;
    context.screen.show(&view, |view| {
        let then = match (view.keeps_less, is_of_all) {
            (true, _) => {
                "This file keeps fewer backups, so applying it creates a pending change.\n"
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
    let (file, read) = file::read(&arguments.file)?;
    file::warn(&read, &context.screen);
    let client = context.connect()?;
    let view = client.apply_policies(file, &read).await?;
    context.screen.show(&view, |view| {
        let zone = context.now.time_zone();
        let (policies, diff) = (view.policies.describe(), view.diff.describe(zone));
        format!("{policies}\n{diff}\n{}", view.change.describe(&view.policies.file, zone))
    })
}

/// How long `policy check` waits for coordinators that it does not need otherwise.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks the selectors of a file, but only warns if the coordinators are unreachable.
async fn check_selectors_if_reachable(file: &PolicyFile, context: &Context) {
    if !has_selectors(file) {
        return;
    }
    let checking = async { context.connect()?.check_selectors(file).await };
    let cause = match tokio::time::timeout(OPTIONAL_TIMEOUT, checking).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.message().to_owned(),
        Err(_) => "the coordinators did not respond".to_owned(),
    };
    context.screen.warn(&format!(
        "cannot check whether the selectors match any cluster: {cause}. Pass --offline to skip this check"
    ));
}

impl RetentionDetailArgs {
    pub(crate) fn scope(&self) -> RetentionScope {
        RetentionScope { cluster: self.cluster.clone(), points: self.points }
    }
}

//! `strongroom policy`: what is kept of which clusters.

pub(crate) mod file;
pub(crate) mod protection;
mod selectors;
mod show;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use coordinator::policy_file::{DEFAULT, SCHEMA};
use proto::fleet_client::FleetClient;
use proto::v1::judge_points_request::Change;
use proto::v1::policies_client::PoliciesClient;
use proto::{ApiError, v1};
use proto_types::count;
use serde::Serialize;

use crate::context::Context;
use crate::error::Result;
use crate::views::policy::{ChangeView, SetView, VerdictsView};
use crate::{listing, operator};

/// Verbs about policies.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Read a policy file and run its tests; changes nothing
    Check(CheckArgs),
    /// Show what a policy file would change, and which points would go; changes nothing
    Diff(DiffArgs),
    /// Put a policy file in the place of the fleet's policies; what keeps less waits (role admin)
    Apply(ApplyArgs),
    /// Show the policies that count; of a cluster each line with where it comes from
    Show(show::ShowArgs),
    /// Print the default policy file, to begin with
    Default,
    /// Print the JSON schema by which editors complete a policy file
    Schema,
}

/// Arguments of `policy check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// The file, or `default`
    pub file: PathBuf,
    /// Do not contact the coordinators: skip the tests and the check for selectors that match no cluster
    #[arg(long)]
    pub offline: bool,
}

/// Arguments of `policy diff`.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// The file, or `default`
    pub file: PathBuf,
    #[command(flatten)]
    pub(crate) detail: Detail,
}

/// Which verdicts are shown.
#[derive(Debug, Args, Default)]
pub struct Detail {
    /// Of this cluster alone
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub cluster: Option<String>,
    /// Every point of that cluster, with why it stays or goes
    #[arg(long, requires = "cluster")]
    pub points: bool,
}

/// Arguments of `policy apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The file, or `default`
    pub file: PathBuf,
}

pub(crate) async fn run(verb: Verb, context: &Context) -> Result<()> {
    match verb {
        Verb::Check(arguments) => check(&arguments, context).await,
        Verb::Diff(arguments) => diff(&arguments, context).await,
        Verb::Apply(arguments) => apply(&arguments, context).await,
        Verb::Show(arguments) => show::run(&arguments, context).await,
        Verb::Default => {
            context.screen.show(&serde_json::json!({ "text": DEFAULT }), |_| DEFAULT.to_owned())
        }
        Verb::Schema => context.screen.value(SCHEMA.as_bytes()),
    }
}

/// What stays and what goes, as things are or after a change.
pub(crate) async fn judge(
    client: &FleetClient,
    change: Option<Change>,
    detail: &Detail,
    stale: bool,
) -> Result<VerdictsView> {
    let cluster_name = detail.cluster.clone().unwrap_or_default();
    let request = v1::JudgePointsRequest { change, cluster_name, points: detail.points, stale };
    let mut stream = client
        .call("asking which points stay", |channel| {
            let request = request.clone();
            async move { PoliciesClient::new(channel).judge_points(request).await }
        })
        .await?;
    let mut view = VerdictsView::default();
    while let Some(message) = stream.message().await.map_err(ApiError::from)? {
        view.add(message);
    }
    Ok(view)
}

async fn checked(client: &FleetClient, file: &v1::PolicyFile) -> Result<v1::CheckPoliciesResponse> {
    let checked = client.call("checking the policy file", |channel| {
        let request = v1::CheckPoliciesRequest { file: Some(file.clone()) };
        async move { PoliciesClient::new(channel).check_policies(request).await }
    });
    Ok(checked.await?)
}

#[derive(Serialize)]
struct CheckedView {
    file: String,
    time_zone: String,
    policies: usize,
    tests: usize,
    /// Then they held.
    tests_run: bool,
}

async fn check(arguments: &CheckArgs, context: &Context) -> Result<()> {
    let (message, file) = file::read(&arguments.file)?;
    file::warn(&file, context);
    if file.tests() > 0 && !arguments.offline {
        let offline = "`--offline` checks the file without its tests, which need the fleet";
        let (_, client) = operator::connect(context).map_err(|error| error.and_remedy(offline))?;
        checked(&client, &message).await?;
        selectors::check(&file, &client, context).await?;
    } else if !arguments.offline {
        selectors::check_if_reachable(&file, context).await;
    }
    let view = CheckedView {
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
            "{}: {} {policies}, days in {}, {tests}\n",
            view.file, view.policies, view.time_zone
        )
    })
}

async fn diff(arguments: &DiffArgs, context: &Context) -> Result<()> {
    let (file, read) = file::read(&arguments.file)?;
    file::warn(&read, context);
    let (_, client) = operator::connect(context)?;
    let view = judge(&client, Some(Change::File(file)), &arguments.detail, false).await?;
    selectors::check(&read, &client, context).await?;
    context.screen.show(&view, |view| {
        let then = match (view.keeps_less, &arguments.detail.cluster) {
            (true, _) => "It keeps less: applied, it is an act that waits.\n",
            (false, None) => "No cluster keeps less: applied, it counts at once.\n",
            (false, Some(_)) => "",
        };
        view.describe(context.now.time_zone()) + then
    })
}

#[derive(Serialize)]
struct AppliedView {
    #[serde(flatten)]
    change: ChangeView,
    policies: SetView,
    diff: VerdictsView,
}

async fn apply(arguments: &ApplyArgs, context: &Context) -> Result<()> {
    let (file, read) = file::read(&arguments.file)?;
    file::warn(&read, context);
    let (_, client) = operator::connect(context)?;
    let policies = SetView::from(checked(&client, &file).await?.policies.unwrap_or_default());
    selectors::check(&read, &client, context).await?;
    let diff = judge(&client, Some(Change::File(file.clone())), &Detail::default(), false).await?;
    if !read.policies.list.is_empty() {
        let level = listing::brief(&client, false).await?.level;
        protection::warn(level, listing::clusters(&client, false).await?.iter(), context);
    }
    let write_id = Some(client.next_write_id());
    let request = v1::ApplyPoliciesRequest { write_id, file: Some(file) };
    let change = client
        .call("applying the policy file", |channel| {
            let request = request.clone();
            async move { PoliciesClient::new(channel).apply_policies(request).await }
        })
        .await?;
    let view = AppliedView { change: change.into(), policies, diff };
    context.screen.show(&view, |view| {
        let zone = context.now.time_zone();
        let (policies, diff) = (view.policies.describe(), view.diff.describe(zone));
        format!("{policies}\n{diff}\n{}", view.change.describe(&view.policies.file, zone))
    })
}

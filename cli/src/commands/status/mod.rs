//! `strongroom status`: shows an overview of the fleet.

mod watch;

use backup::text::escape::plain;
use clap::Args;
use client::fleet::status::{StatusFailure, StatusOptions, StatusReportView};
use client::name_list::first_names;
use client::selector::Selector;
use client::{Error, Result};
use proto::v1;
use proto_types::Code;

use crate::commands::flags::selector::ClusterArgs;
use crate::context::Context;
use crate::views::{StatusText, describe_health, show_with_warnings};

/// Arguments of `status`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Check that every cluster is protected
  strongroom status
  # Check one cluster
  strongroom status harbour
  # In a script, fail unless the production clusters are protected
  strongroom status -l env=prod --check
  # Watch the production clusters
  strongroom status -l env=prod --watch
  # Include the Raft term, replication lag and state format versions (feature levels)
  strongroom status -o wide")]
pub struct StatusArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    /// Keep running and show every change, until you press Ctrl-C
    #[arg(long, short, conflicts_with = "wait")]
    pub watch: bool,
    /// List all clusters and problems, instead of the worst 20 clusters and 10 problems
    #[arg(long)]
    pub all: bool,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
    /// Wait up to 15 seconds until the coordinators have a quorum, for example after starting them
    #[arg(long)]
    pub wait: bool,
    /// Exit with code 6 if a cluster is not protected, and with code 5 if there is no cluster
    #[arg(long, conflicts_with_all = ["watch", "stale"])]
    pub check: bool,
}

pub(crate) async fn run(arguments: StatusArgs, context: &Context) -> Result<()> {
    let selector = arguments.clusters.selector.parse()?;
    if arguments.watch {
        return watch::run(&arguments, &selector, context).await;
    }
    let client = context.connect()?;
    match client.fleet_status(arguments.options(context)).await {
        Ok(status) => {
            let view = arguments.report(status, &selector, context)?;
            show(&view, arguments.all, context)?;
            if arguments.check { check(&view) } else { Ok(()) }
        }
        Err(StatusFailure { error, partial }) => {
            if let Some(Ok(view)) =
                partial.map(|status| arguments.report(*status, &selector, context))
            {
                show(&view, arguments.all, context)?;
            }
            Err(error)
        }
    }
}

/// Fails unless the selection has a protected cluster, and all others are protected or revoked.
fn check(StatusReportView { status, standing, .. }: &StatusReportView) -> Result<()> {
    let (code, message, remedy) = if status.stale || status.restoring {
        (
            Code::Unavailable,
            standing.summary.clone(),
            "run `strongroom status --check --wait` later",
        )
    } else if status.clusters.is_empty() {
        (Code::NothingMatches, standing.summary.clone(), "run `strongroom cluster enroll NAME`")
    } else if !standing.clusters_unprotected.is_empty() {
        let names = first_names(&standing.clusters_unprotected);
        (Code::Partial, format!("not protected: {names}"), "apply the fixes that the status lists")
    } else if !status.clusters.iter().any(|cluster| cluster.verdict.protected) {
        (Code::Partial, standing.summary.clone(), "run `strongroom cluster enroll NAME --again`")
    } else {
        return Ok(());
    };
    Err(Error::new(code, plain(&message)).with_remedy(remedy))
}

fn describe(view: &StatusReportView, all: bool, context: &Context) -> String {
    let tables = view.status.describe(context.now.time_zone(), view.now, all);
    tables + "\n" + &view.status.precautions_line() + &describe_health(&view.standing, all)
}

fn show(view: &StatusReportView, all: bool, context: &Context) -> Result<()> {
    show_with_warnings(&context.screen, view, |view| describe(view, all, context), &view.warnings)
}

impl StatusArgs {
    fn options(&self, context: &Context) -> StatusOptions {
        // JSON output does not include a stale status unless it was requested.
        let partial = !context.screen.is_json();
        StatusOptions { stale: self.stale, wait: self.wait, quiet: self.watch, partial }
    }

    fn report(
        &self,
        mut status: v1::GetStatusResponse,
        selector: &Selector,
        context: &Context,
    ) -> Result<StatusReportView> {
        if let Some(name) = self.clusters.name() {
            client::fleet::status::retain_cluster(&mut status, name)?;
        }
        let mut view =
            StatusReportView::new(status, selector, context.log_now(), context.now.time_zone())?;
        if let Some(name) = self.clusters.name() {
            let summary = &mut view.standing.summary;
            *summary = summary.replace("the only cluster", &format!("cluster {name}"));
            *summary = summary.replace(
                "all clusters are revoked, so none is",
                &format!("cluster {name} is revoked, so it is not"),
            );
        }
        Ok(view)
    }
}

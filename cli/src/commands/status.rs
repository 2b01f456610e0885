//! `strongroom status`: shows an overview of the fleet.

mod quorum_probe;
mod watch;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use client::selector::Selector;
use client::{Client, Error, Result, datetime};
use proto::v1;
use proto_types::{Code, LogTime};
use serde::Serialize;

use crate::commands::policy::protection;
use crate::context::Context;
use crate::selector::SelectorArgs;
use crate::views::{HealthSummary, StatusView, show_with_warnings};
use quorum_probe::QuorumVerdict;

/// Timeout for listing clusters and findings from a coordinator without a quorum. It is the
/// remainder of a two-second budget.
const PARTIAL_LIST_TIMEOUT: Duration = Duration::from_millis(300);

/// Clock skew between this machine and the coordinators above which a warning is shown.
const CLOCK_SKEW_MAX_MS: u64 = 5 * 60_000;

/// Arguments of `status`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Check that every cluster has a recent backup
  strongroom status
  # Watch the production clusters
  strongroom status -l env=prod --watch
  # Include the Raft term, replication lag and feature levels
  strongroom status -o wide")]
pub struct StatusArgs {
    #[command(flatten)]
    selector: SelectorArgs,
    /// Keep running and show every change, until you press Ctrl-C
    #[arg(long, short, conflicts_with = "wait")]
    pub watch: bool,
    /// List all clusters and problems, instead of the worst 20 clusters and 10 problems
    #[arg(long)]
    pub all: bool,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
    /// Retry for 15 seconds if there is no quorum, for example right after starting the coordinators
    #[arg(long)]
    pub wait: bool,
}

#[derive(Serialize)]
struct StatusReportView {
    #[serde(flatten)]
    standing: HealthSummary,
    #[serde(flatten)]
    status: StatusView,
    #[serde(skip)]
    now: LogTime,
    #[serde(skip)]
    warnings: Vec<String>,
}

/// A failed status request.
struct StatusFailure {
    error: Error,
    /// The status as one coordinator knows it, if there is no quorum.
    partial: Option<Box<v1::GetStatusResponse>>,
}

impl From<Error> for StatusFailure {
    fn from(error: Error) -> Self {
        Self { error, partial: None }
    }
}

pub(crate) async fn run(arguments: StatusArgs, context: &Context) -> Result<()> {
    let selector = arguments.selector.parse()?;
    if arguments.watch {
        return watch::run(&arguments, &selector, context).await;
    }
    let client = context.connect()?;
    match fetch(&client, &arguments, context).await {
        Ok(status) => {
            StatusReportView::new(status, &selector, context)?.show(arguments.all, context)
        }
        Err(StatusFailure { error, partial }) => {
            if let Some(Ok(view)) =
                partial.map(|status| StatusReportView::new(*status, &selector, context))
            {
                view.show(arguments.all, context)?;
            }
            Err(error)
        }
    }
}

async fn fetch(
    client: &Client,
    arguments: &StatusArgs,
    context: &Context,
) -> std::result::Result<v1::GetStatusResponse, StatusFailure> {
    let brief = match arguments.wait {
        true => client.brief_status(arguments.stale).await,
        false => status_or_fail_fast(client, arguments, context).await?,
    };
    let brief = brief.map_err(|error| match error.code() {
        Code::Unavailable | Code::DeadlineExceeded if !arguments.stale => error.with_remedy(
            "run `strongroom status --stale` to query a single coordinator. If that fails too, no \
             coordinator in operator.toml is running or reachable",
        ),
        _ => error,
    })?;
    client.remember_coordinators(&brief).await;
    Ok(client.complete_status(brief).await?)
}

/// Removes all other clusters and their findings. Keeps findings about the coordinators, which
/// affect every cluster.
pub(super) fn retain_clusters(status: &mut v1::GetStatusResponse, names: &BTreeSet<String>) {
    let is_kept = |cluster: &v1::Cluster| names.contains(&cluster.name);
    status.clusters.retain(|row| row.cluster.as_ref().is_some_and(is_kept));
    status.findings.retain(|row| row.cluster_name.is_empty() || names.contains(&row.cluster_name));
}

impl StatusReportView {
    fn new(
        mut status: v1::GetStatusResponse,
        selector: &Selector,
        context: &Context,
    ) -> Result<Self> {
        if !selector.is_empty() {
            let all = status.clusters.iter().filter_map(|row| row.cluster.clone()).collect();
            let names = selector.select(all)?.into_iter().map(|cluster| cluster.name).collect();
            retain_clusters(&mut status, &names);
        }
        let (now, skew) = reference_time(&status, context);
        let clusters = status.clusters.iter().filter_map(|row| row.cluster.as_ref());
        let gap = protection::gap(status.level, clusters).filter(|_| status.has_policies);
        let status = StatusView::from(&status);
        let mut standing = HealthSummary::of(&status, context.now.time_zone(), now);
        if !selector.is_empty() {
            standing.summary += &format!(" (selector: {selector})");
        }
        Ok(Self { standing, status, now, warnings: skew.into_iter().chain(gap).collect() })
    }

    fn describe(&self, all: bool, context: &Context) -> String {
        let tables = self.status.describe(context.now.time_zone(), self.now, all);
        tables + "\n" + &self.standing.describe(all)
    }

    fn show(&self, all: bool, context: &Context) -> Result<()> {
        show_with_warnings(
            &context.screen,
            self,
            |view| view.describe(all, context),
            &self.warnings,
        )
    }
}

/// Returns the time that ages are measured from: the coordinators' clock, which also dates the
/// backups. Also returns a warning if this machine's clock differs from it.
pub(super) fn reference_time(
    status: &v1::GetStatusResponse,
    context: &Context,
) -> (LogTime, Option<String>) {
    let (local, fleet) = (context.log_now(), LogTime::from_millis(status.clock_ms));
    if status.clock_ms == 0 {
        return (local, None);
    }
    let (earlier, later) = (local.min(fleet), local.max(fleet));
    let warning = (later.millis_since(earlier) > CLOCK_SKEW_MAX_MS).then(|| {
        format!(
            "this machine's clock is {} {} the coordinators' clocks; ages are measured by theirs. \
             Correct the clock that is wrong",
            datetime::age(earlier, later),
            if local > fleet { "ahead of" } else { "behind" }
        )
    });
    (fleet, warning)
}

/// Requests the status while probing the coordinators. Returns the outer error early if there is no
/// quorum, because waiting would be useless.
async fn status_or_fail_fast(
    client: &Client,
    arguments: &StatusArgs,
    context: &Context,
) -> std::result::Result<Result<v1::GetStatusResponse>, StatusFailure> {
    let mut asked = std::pin::pin!(client.brief_status(arguments.stale));
    let verdict = tokio::select! {
        biased;
        answer = &mut asked => return Ok(answer),
        verdict = quorum_probe::probe_all(client) => verdict,
    };
    let (who, alone) = match verdict {
        QuorumVerdict::Ask { address } => {
            // The pending request may be stuck on an unresponsive coordinator.
            client.prefer(&address);
            return Ok(tokio::select! {
                answer = asked => answer,
                answer = client.brief_status(arguments.stale) => answer,
            });
        }
        QuorumVerdict::Slow { who } => {
            if !arguments.watch {
                context.screen.note(&format!("{who}; still waiting"));
            }
            return Ok(asked.await);
        }
        QuorumVerdict::NoMajority { who, alone } => (who, alone),
    };
    let mut remedy = format!(
        "start the coordinators (`systemctl start strongroom-coordinator` on their hosts), check that \
         they are reachable, then run `strongroom status --wait`. If they are lost, follow \
         docs/operations/{}.md",
        if alone.is_some() { "majority-lost" } else { "all-lost" }
    );
    let mut partial = None;
    if let Some(alone) = alone {
        if arguments.stale {
            client.prefer(&alone.address);
            return Ok(Ok(alone.status));
        }
        // JSON output does not include a stale status unless it was requested.
        let lists =
            tokio::time::timeout(PARTIAL_LIST_TIMEOUT, alone.client.complete_status(alone.status));
        match context.screen.is_json() {
            false if let Ok(Ok(status)) = lists.await => partial = Some(Box::new(status)),
            _ => remedy.push_str(". To query one coordinator, run `strongroom status --stale`"),
        }
    }
    Err(StatusFailure { error: Error::new(Code::Unavailable, who).with_remedy(remedy), partial })
}

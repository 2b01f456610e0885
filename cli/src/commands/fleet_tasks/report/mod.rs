//! `strongroom report`: shows whether each cluster met its RPO and passed its last drill.

mod expected;
mod text;

use std::path::PathBuf;

use clap::Args;
use client::Result;
use client::datetime::TimeArgumentUsage;
use client::fleet::report::{ReportRequest, html};

use crate::commands::flags::selector::ClusterArgs;
use crate::context::Context;

/// Arguments of `report`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Report on the last 30 days
  strongroom report
  # Write one printable file about the production clusters
  strongroom report -l env=prod --since 90d -o html > report.html
  # Also name the clusters that should exist but have no backup
  strongroom report --expect clusters.txt

Problems do not change the exit code. In scripts, check `needs_attention` in the JSON output.")]
pub struct ReportArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    /// Start of the period, such as 90d or 2026-10-01
    #[arg(long, value_name = "TIME", default_value = "30d")]
    since: String,
    /// File with the clusters that should exist: one name per line, or the YAML of
    /// `cluster enroll --file`
    #[arg(long, value_name = "FILE", conflicts_with_all = ["cluster", "cluster_name"])]
    expect: Option<PathBuf>,
}

pub(crate) async fn run(arguments: &ReportArgs, context: &Context) -> Result<()> {
    let request = ReportRequest {
        expected: arguments.expect.as_deref().map(expected::read).transpose()?,
        cluster: arguments.clusters.name().map(str::to_owned),
        selector: arguments.clusters.selector.parse()?,
        since: context.parse_time("--since", &arguments.since, TimeArgumentUsage::Since)?.time,
    };
    let report = context.connect()?.report(&request).await?;
    let zone = context.now.time_zone();
    if context.screen.is_html() {
        return context.screen.value(html::render(&report, zone).as_bytes());
    }
    context.screen.show(&report, |report| text::render(report, zone))
}

//! `strongroom cluster show`: everything about one cluster, like `kubectl describe`.

use backup::text::escape::plain;
use clap::Args;
use client::Result;
use client::backup::{SourceStatusView, status_word};
use client::fleet::cluster_detail::{ClusterDetailView, ClusterPolicyView};
use client::fleet::status::ClusterStatusView;
use client::fleet::verdict::verdict_cell;
use jiff::tz::TimeZone;
use proto_types::{ByteCount, LogTime};

use crate::context::Context;
use crate::output::{TextTable, count, is_wide};
use crate::views::policy::{ClusterVerdictText, labels_text};
use crate::views::protection::describe_protection;
use crate::views::{
    self, ClusterText, backup_rows, describe_problems, revoked_line, show_with_warnings,
};

/// Arguments of `cluster show`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Show a cluster
  strongroom cluster show harbour
  # Include internal details, such as its ID and signing key
  strongroom cluster show harbour -o wide")]
pub struct ShowArgs {
    /// The cluster's name
    #[arg(value_name = "CLUSTER")]
    name: String,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    stale: bool,
}

pub(super) async fn run(arguments: &ShowArgs, context: &Context) -> Result<()> {
    let (name, stale) = (&arguments.name, arguments.stale);
    let client = context.connect()?;
    let zone = context.now.time_zone();
    let view = client.show_cluster(name, stale, zone).await?;
    let revoked = revoked_line(&[name.as_str()]).filter(|_| view.status.cluster.revoked);
    let warnings: Vec<String> = view.clock_warning.clone().into_iter().chain(revoked).collect();
    let text = |view: &ClusterDetailView| {
        describe(view, zone, view.now) + "\nProblems:\n" + &describe_problems(&view.needs, true)
    };
    show_with_warnings(&context.screen, &view, text, &warnings)
}

fn describe(view: &ClusterDetailView, zone: &TimeZone, now: LogTime) -> String {
    let ClusterStatusView {
        cluster,
        newest_proved: newest_complete,
        points: backups,
        stored_bytes,
        ..
    } = &view.status;
    let agent = match (cluster.state(), cluster.last_seen()) {
        ("-", _) if cluster.epoch == 0 => "never connected".to_owned(),
        ("-", _) => "unknown".to_owned(),
        (state, seen) if seen == "-" => state.to_owned(),
        (state, seen) => {
            format!("{state}, last seen {seen} ago, version {}", cluster.agent_version())
        }
    };
    let complete = newest_complete.as_ref().map(|backup| match backup.condition() {
        "complete" => backup.point.clone(),
        condition => format!("{} ({condition})", backup.point),
    });
    let mut facts = vec![
        ("name", cluster.name.clone()),
        ("protected", verdict_cell(&view.status.verdict)),
        ("labels", labels_text(&cluster.labels)),
        ("registered", views::local(&cluster.registered, zone)),
        ("agent", agent),
        ("stored", format!("{}, {}", count(*backups, "backup"), ByteCount::new(*stored_bytes))),
        ("last complete", complete.unwrap_or_else(|| "none".to_owned())),
    ];
    if is_wide() {
        facts.push(("id", cluster.cluster_id.clone()));
        facts.push(("signing key", cluster.signing_key_fingerprint.clone()));
        facts.extend(cluster.kube_system_uid.clone().map(|uid| ("kube-system", uid)));
        facts.push(("epoch", cluster.epoch.to_string()));
    }
    facts.extend(view.stale.then(|| ("stale", "not confirmed by a quorum".to_owned())));
    let mut text: String =
        facts.iter().map(|(name, value)| format!("{name:<14} {}\n", plain(value))).collect();
    if !view.recent_points.is_empty() {
        text += &format!("\nRecent backups:\n{}", backup_rows(&view.recent_points, zone, now));
    }
    if !view.sources.is_empty() {
        let mut rows = TextTable::new(&["SOURCE", "STATUS", "REASON"]);
        for SourceStatusView { source, state, reason } in &view.sources {
            rows.push([
                source.as_str(),
                status_word(state),
                if reason.is_empty() { "-" } else { reason },
            ]);
        }
        text += &format!("\nSources in the newest backup:\n{}", rows.render());
    }
    if let Some(protection) = &cluster.protection {
        let active =
            view.policy.as_ref().and_then(|it| it.file.as_deref().zip(it.time_zone.as_deref()));
        let section = describe_protection(protection, active.unwrap_or_default(), zone);
        text += &format!("\nSchedules, RPO and drills:\n{section}");
    }
    if let Some(ClusterPolicyView { file, verdict, .. }) = &view.policy {
        text += &format!(
            "\nRetention:\n{}",
            verdict.describe_rule_origins(file.as_deref().unwrap_or_default(), zone)
        );
    }
    text + "\nHolds:\n" + &views::hold_rows(&view.holds, zone)
}

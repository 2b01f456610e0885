//! `strongroom volumes`: lists, erases and keeps the volumes of deleted PVCs, and puts back the
//! reclaim policies that restores replaced.

use std::path::PathBuf;

use backup::text::escape::plain;
use clap::{Args, Subcommand};
use client::fleet::volumes::{VolumeAction, VolumeState, VolumeView, plan_volumes};
use client::{Error, Result, datetime};
use jiff::SignedDuration;
use proto_types::Code;
use serde::Serialize;
use source_kubernetes::KubeConnection;

use crate::context::Context;
use crate::output::{TextTable, count};
use crate::terminal::prompt;
use crate::views::local;

/// Arguments of `volumes`.
#[derive(Debug, Args)]
pub struct VolumesArgs {
    #[command(subcommand)]
    command: Option<VolumesCommand>,
    /// Path to the kubeconfig
    #[arg(long, global = true, value_name = "FILE", env = "KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context [default: the current context]
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
}

#[derive(Debug, Subcommand)]
enum VolumesCommand {
    /// List the volumes in the bin, and those that no agent has moved there yet
    #[command(after_help = "Examples:
  # Show each volume's former PVC, size and erasure date
  strongroom volumes list --context harbour")]
    List,
    /// Erase volumes in the bin now, and wait until their PVs are gone
    #[command(after_help = "Examples:
  # Free a disk before its erasure date
  strongroom volumes erase pvc-5f3a9c1e")]
    Erase {
        /// Names of the PersistentVolumes
        #[arg(value_name = "PV", required = true)]
        volumes: Vec<String>,
        /// Print the result and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Keep volumes in the bin for longer, or for good
    #[command(after_help = "Examples:
  # Keep a volume for at least 30 days from now
  strongroom volumes keep pvc-5f3a9c1e --for 30d
  # Take it out of the bin, so that it is never erased
  strongroom volumes keep pvc-5f3a9c1e --forever")]
    Keep {
        /// Names of the PersistentVolumes
        #[arg(value_name = "PV", required = true)]
        volumes: Vec<String>,
        /// Keep them for this long from now. A later erasure date stays as it is
        #[arg(long = "for", value_name = "DURATION", required_unless_present = "forever", value_parser = datetime::parse_duration_ms)]
        duration: Option<u64>,
        /// Remove their erasure dates, and leave them retained
        #[arg(long, conflicts_with = "duration")]
        forever: bool,
        /// Print the result and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Put back the reclaim policy of the bound volumes that a restore set to Retain
    #[command(after_help = "Examples:
  # Once the restored workloads have settled, let their volumes be deleted with their PVCs again
  strongroom volumes put-back")]
    PutBack {
        /// Print the result and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Serialize)]
struct VolumesView {
    /// The cluster's name in the kubeconfig.
    cluster: String,
    server: String,
    dry_run: bool,
    volumes: Vec<VolumeView>,
}

pub(crate) async fn run(arguments: VolumesArgs, context: &Context) -> Result<()> {
    let (action, dry_run, yes) = match arguments.command.unwrap_or(VolumesCommand::List) {
        VolumesCommand::List => (VolumeAction::List, false, false),
        VolumesCommand::Erase { volumes, dry_run, yes } => {
            (VolumeAction::Erase(volumes), dry_run, yes)
        }
        VolumesCommand::Keep { volumes, duration, forever, dry_run } => {
            let duration = duration
                .filter(|_| !forever)
                .map(|it| SignedDuration::from_millis(it.cast_signed()));
            (VolumeAction::Keep(volumes, duration), dry_run, false)
        }
        VolumesCommand::PutBack { dry_run } => (VolumeAction::PutBack, dry_run, false),
    };
    let connection =
        KubeConnection { kubeconfig: arguments.kubeconfig, context: arguments.context };
    let mut plan = plan_volumes(&connection, action.clone(), context.now.timestamp()).await?;
    let ((cluster, server), screen) = (plan.cluster(), &context.screen);
    let mut view = VolumesView { cluster, server, dry_run, volumes: plan.views(dry_run) };
    let erases = matches!(action, VolumeAction::Erase(_)) && !dry_run;
    if erases {
        let volumes = count(view.volumes.len() as u64, "volume");
        let question =
            format!("{}Erase {volumes}? The data cannot be recovered.", table(&view, context));
        prompt::require_consent(screen, yes, "volumes erase", &question)?;
    }
    let applied = if dry_run { Ok(()) } else { plan.apply().await };
    view.volumes = plan.views(dry_run);
    let has_retained = view.volumes.iter().any(|it| it.reclaim_policy == "Retain");
    if action == VolumeAction::PutBack && has_retained && applied.is_ok() {
        screen.warn("some volumes keep Retain, because they are not bound, or they or their PVCs are terminating");
    }
    let shown = screen.show(&view, |view| table(view, context));
    applied?;
    if erases && view.volumes.iter().any(|it| it.state != VolumeState::Gone) {
        let remedy = "it keeps trying; run `kubectl describe pv` to see the provisioner's errors";
        return Err(Error::new(Code::Unavailable, "Kubernetes has not erased every volume yet")
            .with_remedy(remedy));
    }
    if view.volumes.iter().any(|it| it.state == VolumeState::Held && it.erase_after.is_none()) {
        screen.note("a held volume has no erasure date until an agent with the volume guard runs");
    }
    shown
}

fn table(view: &VolumesView, context: &Context) -> String {
    let mut rows =
        TextTable::new(&["VOLUME", "PVC", "SIZE", "RECLAIM POLICY", "STATE", "ERASE AFTER"]);
    for it in &view.volumes {
        let date = local(it.erase_after.as_deref().unwrap_or("-"), context.now.time_zone());
        rows.push([
            &it.name,
            &it.pvc,
            &it.capacity,
            &it.reclaim_policy,
            &format!("{:?}", it.state),
            &date,
        ]);
    }
    let rows =
        if rows.is_empty() { "no volumes to show\n".to_owned() } else { rows.render_unbroken() };
    let preview = if view.dry_run { "dry run: nothing was changed\n" } else { "" };
    format!("cluster {} at {}\n{rows}{preview}", plain(&view.cluster), plain(&view.server))
}

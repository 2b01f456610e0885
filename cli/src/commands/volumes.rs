//! `strongroom volumes`: lists, erases and keeps the volumes of deleted PVCs, and puts back the
//! reclaim policies that restores replaced.

use std::path::PathBuf;

use backup::text::escape::plain;
use clap::{Args, Subcommand};
use client::fleet::volumes::{VolumeAction, VolumePlan, VolumeState, plan_volumes};
use client::{Error, Result, datetime};
use jiff::SignedDuration;
use proto_types::Code;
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
    /// Print the result and change nothing
    #[arg(long, global = true)]
    dry_run: bool,
}

#[derive(Debug, Args)]
struct VolumeSelection {
    /// Names of the PersistentVolumes
    #[arg(value_name = "PV", required_unless_present = "all")]
    volumes: Vec<String>,
    /// Select every volume that is in the bin or held
    #[arg(long, conflicts_with = "volumes")]
    all: bool,
}

#[derive(Debug, Subcommand)]
enum VolumesCommand {
    /// List the volumes without a PVC that the guard or a restore has kept
    #[command(after_help = "Examples:
  # Show each volume's former PVC, size and erasure date
  strongroom volumes list --context harbour")]
    List,
    /// Erase volumes in the bin now, and wait until their PVs are gone
    #[command(after_help = "Examples:
  # Free a disk before its erasure date
  strongroom volumes erase pvc-5f3a9c1e")]
    Erase {
        #[command(flatten)]
        which: VolumeSelection,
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
        #[command(flatten)]
        which: VolumeSelection,
        /// Keep them for this long from now. A later erasure date stays as it is
        #[arg(long = "for", value_name = "DURATION", required_unless_present = "forever", value_parser = datetime::parse_duration_ms)]
        duration: Option<u64>,
        /// Remove their erasure dates, and leave them retained
        #[arg(long, conflicts_with = "duration")]
        forever: bool,
    },
    /// Put back the reclaim policy of the bound volumes that a restore set to Retain
    #[command(after_help = "Examples:
  # Once the restored workloads have settled, let their volumes be deleted with their PVCs again
  strongroom volumes put-back")]
    PutBack,
}

pub(crate) async fn run(arguments: VolumesArgs, context: &Context) -> Result<()> {
    let (action, which, yes) = match arguments.command.unwrap_or(VolumesCommand::List) {
        VolumesCommand::List => (VolumeAction::List, None, false),
        VolumesCommand::Erase { which, yes } => (VolumeAction::Erase, Some(which), yes),
        VolumesCommand::Keep { which, duration, forever } => {
            let millis = duration.filter(|_| !forever).map(u64::cast_signed);
            (VolumeAction::Keep(millis.map(SignedDuration::from_millis)), Some(which), false)
        }
        VolumesCommand::PutBack => (VolumeAction::PutBack, None, false),
    };
    let names = which.as_ref().filter(|it| !it.all).map(|it| it.volumes.as_slice());
    let connection =
        KubeConnection { kubeconfig: arguments.kubeconfig, context: arguments.context };
    let mut plan = plan_volumes(&connection, action, names, context.now.timestamp()).await?;
    plan.dry_run = arguments.dry_run;
    let (screen, erases) = (&context.screen, action == VolumeAction::Erase && !plan.dry_run);
    if erases && !plan.volumes.is_empty() {
        let (table, volumes) = (table(&plan, context), count(plan.volumes.len() as u64, "volume"));
        let question = format!("{table}Erase {volumes}? The data cannot be recovered.");
        prompt::require_consent(screen, yes, "volumes erase", &question)?;
    }
    let applied = if action == VolumeAction::List { Ok(()) } else { plan.apply().await };
    let shown = screen.show(&plan, |plan| table(plan, context));
    applied?;
    if erases && plan.volumes.iter().any(|it| it.state != VolumeState::Gone) {
        let remedy = "it keeps trying; run `kubectl describe pv` to see the provisioner's errors";
        return Err(Error::new(Code::Unavailable, "Kubernetes has not erased every volume yet")
            .with_remedy(remedy));
    }
    let has_retained = plan.volumes.iter().any(|it| it.reclaim_policy == "Retain");
    if action == VolumeAction::PutBack && has_retained {
        screen.warn("some volumes keep Retain, because they are not bound, or they or their PVCs are terminating");
    }
    if plan.volumes.iter().any(|it| it.state == VolumeState::Held && it.erase_after.is_none()) {
        screen.note("a held volume has no erasure date until an agent with the volume guard runs");
    }
    shown
}

fn table(plan: &VolumePlan, context: &Context) -> String {
    let mut rows =
        TextTable::new(&["VOLUME", "PVC", "SIZE", "RECLAIM POLICY", "STATE", "ERASE AFTER"]);
    for it in &plan.volumes {
        let state = format!("{:?}", it.state);
        let date = local(it.erase_after.as_deref().unwrap_or("-"), context.now.time_zone());
        rows.push([&it.name, &it.pvc, &it.capacity, &it.reclaim_policy, &state, &date]);
    }
    let rows =
        if rows.is_empty() { "no volumes to show\n".to_owned() } else { rows.render_unbroken() };
    let preview = if plan.dry_run { "dry run: nothing was changed\n" } else { "" };
    format!("cluster {} at {}\n{rows}{preview}", plain(&plan.cluster), plain(&plan.server))
}

//! `strongroom drill`: asks agents to check a backup, or restores one into a scratch cluster.

use std::path::PathBuf;

use backup::restore::ItemReport;
use backup::text::escape::plain;
use clap::{ArgGroup, Args};
use client::backup::BackupRef;
use client::restore::drill::{DrillRecordView, RestoreDrillRequest, RestoreDrillView};
use client::{Error, Result, datetime};
use proto::v1::TaskKind;
use source_kubernetes::KubeConnection;

use super::task::TaskArgs;
use crate::commands::flags::key_args::KeyArgs;
use crate::context::Context;
use crate::output::count;

const SCRATCH: &str = "Restore into a scratch cluster";
/// Maximum number of skipped or failed objects that are printed. The JSON output has all.
const LISTED_OBJECTS_MAX: usize = 20;

/// Arguments of `drill`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("clusters").args(TaskArgs::TARGET_FLAGS).arg("point").multiple(true)))]
#[command(after_help = "Examples:
  # Have the agent download, decrypt and validate the newest backup
  strongroom drill --cluster harbour
  # Check one backup
  strongroom drill --backup harbour@12
  # Check all production clusters
  strongroom drill -l env=prod
  # Restore the Kubernetes objects into a scratch cluster, without starting workloads
  strongroom drill --cluster harbour --to-kubernetes --kubeconfig scratch --kek harbour.key")]
pub struct DrillArgs {
    #[command(flatten)]
    task: TaskArgs,
    /// Backup ID, or its number if you name the cluster [default: the newest backup]
    #[arg(id = "point", long = "backup", value_name = "ID", conflicts_with_all = ["selector", "all"])]
    backup: Option<String>,
    /// Restore the Kubernetes objects from this machine, instead of asking the agent
    #[arg(long, help_heading = SCRATCH, conflicts_with_all = ["selector", "all", "expire_after", "no_wait"])]
    to_kubernetes: bool,
    /// Path to the scratch cluster's kubeconfig. $KUBECONFIG is not used
    #[arg(long, value_name = "FILE", help_heading = SCRATCH)]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context [default: the current context]
    #[arg(long, value_name = "NAME", help_heading = SCRATCH)]
    context: Option<String>,
    /// Confirm the scratch cluster's name in the kubeconfig. Required if the fleet does not know
    /// the kube-system UID of every cluster
    #[arg(long, value_name = "NAME", help_heading = SCRATCH)]
    into_cluster: Option<String>,
    /// Restore only this source, as it is named in agent.toml
    #[arg(long, value_name = "NAME", help_heading = SCRATCH)]
    source: Option<String>,
    /// Also restore workloads, custom resources, volumes, Ingresses and webhooks. They run with
    /// production credentials
    #[arg(long, help_heading = SCRATCH)]
    allow_workloads: bool,
    /// Fail if the workloads are not ready after this long [default: 5m]
    #[arg(long, value_name = "TIME", help_heading = SCRATCH, requires = "allow_workloads", value_parser = datetime::parse_duration_ms)]
    wait_timeout: Option<u64>,
    #[command(flatten, next_help_heading = "Keys for --to-kubernetes")]
    key: KeyArgs,
}

impl DrillArgs {
    /// Returns the backup that `--backup` names.
    fn named_backup(&self) -> Result<Option<BackupRef>> {
        let Some(backup) = &self.backup else { return Ok(None) };
        let id = match self.task.names() {
            [] | [_] if backup.contains('@') => backup.clone(),
            [cluster] => format!("{cluster}@{backup}"),
            _ => {
                return Err(Error::usage(
                    "--backup needs a backup ID, or a number and one --cluster",
                )
                .with_remedy("pass an ID such as --backup harbour@12"));
            }
        };
        let backup =
            BackupRef::parse(&id).map_err(|error| Error::usage(format!("--backup: {error}")))?;
        if backup.sequence.is_some_and(|sequence| sequence.get() == 0) {
            return Err(Error::usage("--backup: backup numbers start at 1"));
        }
        if self.task.names().iter().any(|cluster| *cluster != backup.cluster) {
            return Err(Error::usage("--backup and --cluster name different clusters"));
        }
        Ok(Some(backup))
    }

    /// Returns a flag that was passed and applies only with `--to-kubernetes`.
    fn restore_flag(&self) -> Option<String> {
        let flags = [
            ("--kubeconfig", self.kubeconfig.is_some()),
            ("--context", self.context.is_some()),
            ("--into-cluster", self.into_cluster.is_some()),
            ("--source", self.source.is_some()),
            ("--allow-workloads", self.allow_workloads),
        ];
        let passed = flags.into_iter().filter(|flag| flag.1).map(|flag| flag.0.to_owned());
        passed.chain(self.key.to_args()).next()
    }
}

pub(crate) async fn run(mut arguments: DrillArgs, context: &Context) -> Result<()> {
    let backup = arguments.named_backup()?;
    if arguments.to_kubernetes {
        return restore(arguments, backup, context).await;
    }
    if let Some(flag) = arguments.restore_flag() {
        return Err(Error::usage(format!("{flag} applies only with --to-kubernetes"))
            .with_remedy("add --to-kubernetes, or omit the flag to have the agent run the drill"));
    }
    if let Some(backup) = &backup {
        arguments.task.cluster = vec![backup.cluster.clone()];
    }
    let mut request = arguments.task.request(TaskKind::Drill)?.ok_or_else(|| {
        Error::usage("no cluster is selected").with_remedy("pass --cluster, -l, --all or --backup")
    })?;
    request.sequence = backup.and_then(|backup| backup.sequence);
    arguments.task.run(&request, context).await
}

async fn restore(arguments: DrillArgs, backup: Option<BackupRef>, context: &Context) -> Result<()> {
    let backup = match (backup, arguments.task.names()) {
        (Some(backup), _) => backup,
        (None, [cluster]) => BackupRef::parse(cluster).map_err(Error::usage)?,
        (None, _) => {
            return Err(Error::usage("--to-kubernetes restores the backup of exactly one cluster")
                .with_remedy("pass --cluster once, or --backup"));
        }
    };
    if arguments.kubeconfig.is_none() {
        return Err(Error::usage("--to-kubernetes requires --kubeconfig")
            .with_remedy("pass the kubeconfig of a scratch cluster"));
    }
    let key = arguments.key.read(context)?;
    let request = RestoreDrillRequest {
        backup,
        source: arguments.source,
        connection: KubeConnection { kubeconfig: arguments.kubeconfig, context: arguments.context },
        into_cluster: arguments.into_cluster,
        allow_workloads: arguments.allow_workloads,
        wait_timeout: crate::commands::restore::wait_timeout(arguments.wait_timeout),
    };
    let view = context.connect()?.run_restore_drill(&request, &key).await?;
    context.screen.show(&view, describe_restore)?;
    view.require_passed()
}

/// Formats a drill's record as one line.
pub(crate) fn describe_record(drill: &DrillRecordView) -> String {
    let duration = match drill.duration_ms {
        millis @ ..1000 => format!("{millis}ms"),
        millis => datetime::duration(millis),
    };
    let result = drill.error.as_ref().map_or("passed".to_owned(), |it| format!("failed ({it})"));
    let (backup, depth, items) = (&drill.point, drill.depth, count(drill.items, "item"));
    format!("{backup} {result}: depth {depth}, {items}, {duration}\n")
}

fn describe_restore(view: &RestoreDrillView) -> String {
    let objects = &view.objects;
    let mut text = format!(
        "restored {} into {}; {} already existed with the same content\n",
        count(view.drill.items, "object"),
        view.target,
        objects.unchanged
    );
    if !objects.held_back.is_empty() {
        text.push_str("held back, and not checked (--allow-workloads restores them):\n");
        let kinds = objects.held_back.iter();
        text.extend(kinds.map(|(kind, number)| format!("  {number} {}\n", plain(kind))));
    }
    text += &describe_objects("skipped, and not checked", &objects.skipped);
    text += &describe_objects("failed", &objects.failed);
    text += &match &objects.readiness {
        Some(readiness) => {
            source_kubernetes::restore::readiness_summary(readiness).join("\n") + "\n"
        }
        None => {
            "readiness was not checked: that needs --allow-workloads and a cluster with nodes\n"
                .to_owned()
        }
    };
    text + &describe_record(&view.drill)
}

fn describe_objects(title: &str, objects: &[ItemReport]) -> String {
    if objects.is_empty() {
        return String::new();
    }
    let mut text = format!("{title}:\n");
    let listed = objects.iter().take(LISTED_OBJECTS_MAX);
    text.extend(listed.map(|it| format!("  {} ({})\n", plain(&it.path), plain(&it.note))));
    if objects.len() > LISTED_OBJECTS_MAX {
        let more = objects.len() - LISTED_OBJECTS_MAX;
        text.push_str(&format!("  ... and {more} more; use -o json to list all\n"));
    }
    text
}

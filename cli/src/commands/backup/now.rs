//! `strongroom backup now`: asks for a backup through the coordinators, or through the local agent's
//! Unix socket.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use client::backup::{BackupOptions, BackupReport, BackupView};
use client::{Error, Result};
use proto_types::{ByteCount, Code};

use crate::commands::flags::size;
use crate::commands::fleet_tasks::task::TaskArgs;
use crate::context::Context;
use crate::output::count;

/// Selects the agent. The flags are mutually exclusive.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct AgentArgs {
    /// Path to the agent's Unix socket
    #[arg(long, env = "STRONGROOM_SOCKET", value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// The agent's config file, from which the socket path is read
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Arguments of `backup now`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("clusters").args(TaskArgs::TARGET_FLAGS).multiple(true)
    .conflicts_with_all(["socket", "config", "limit_rate", "full"])))]
#[command(after_help = "Examples:
  # Back up one cluster, from any machine
  strongroom backup now --cluster harbour
  # Back up all production clusters
  strongroom backup now -l env=prod
  # Take a backup on the agent's host
  strongroom backup now --config /etc/strongroom/agent.toml
  # Upload everything again, at a limited rate
  strongroom backup now --config /etc/strongroom/agent.toml --full --limit-rate 16MiB")]
pub struct NowArgs {
    #[command(flatten)]
    task: TaskArgs,
    #[command(flatten)]
    agent: AgentArgs,
    /// Maximum upload rate per second of the local agent, such as 16MiB [default: the agent's setting]
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    pub limit_rate: Option<u64>,
    /// Take a full backup with the local agent: encrypt and upload all data again
    #[arg(long)]
    pub full: bool,
}

#[derive(serde::Serialize)]
struct NowView<'a> {
    #[serde(flatten)]
    backup: &'a BackupView,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unconfirmed: bool,
}

pub(super) async fn run(arguments: NowArgs, context: &Context) -> Result<()> {
    if let Some(request) = arguments.task.request(proto::v1::TaskKind::Backup)? {
        return arguments.task.run(&request, context).await;
    }
    let socket = match (arguments.agent.socket, &arguments.agent.config) {
        (Some(socket), _) => socket,
        (None, Some(config)) => agent::config::Config::load(config)?.socket,
        (None, None) => {
            return Err(Error::usage("no cluster, --config or --socket is given").with_remedy(
                "pass --cluster, -l or --all; on an agent's host, pass --config or --socket",
            ));
        }
    };
    context.set_interrupt_message(
        "interrupted: if the agent has started the backup, it continues. Check with `strongroom backup list`",
    )?;
    let options = BackupOptions { limit_rate: arguments.limit_rate, full: arguments.full };
    let BackupReport { backup: view, incomplete, unconfirmed } =
        client::backup::request_backup(&context.session, &socket, options).await?;
    if unconfirmed {
        context.screen.warn(
            "the backup is unconfirmed: one coordinator acknowledged it, but the agent could not reach a \
             second one from agent.toml. Check that `strongroom backup list` shows it",
        );
    }
    context.screen.show(&NowView { backup: &view, unconfirmed }, |_| {
        let what = match view.backup_type() {
            "unchanged" => "nothing changed".to_owned(),
            form => format!("{form}, {} added", ByteCount::new(view.added_bytes)),
        };
        format!(
            "{} committed: {}, {}, {what}, {}\n",
            view.point,
            count(view.items, "item"),
            ByteCount::new(view.logical_bytes),
            view.status()
        )
    })?;
    if incomplete.is_empty() {
        return Ok(());
    }
    let message = format!("{} was committed, but is not complete: {incomplete}", view.point);
    Err(Error::new(Code::Partial, message).with_remedy(
        "skipped.txt in the agent's directory lists the missing items and the reasons; everything else was backed up",
    ))
}

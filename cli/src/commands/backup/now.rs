//! `strongroom backup now`: triggers a backup through the local agent's Unix socket.

use std::path::{Path, PathBuf};

use clap::Args;
use client::backup::PointView;
use client::{Error, Result};
use indicatif::ProgressBar;
use proto::ApiError;
use proto::v1;
use proto::v1::local_agent_client::LocalAgentClient;
use proto_types::{ByteCount, Code};

use crate::context::Context;
use crate::output::count;
use crate::size;

/// Selects the agent. The flags are mutually exclusive.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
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
#[command(after_help = "Examples:
  # Take a backup on the agent's host
  strongroom backup now --config /etc/strongroom/agent.toml
  # Upload everything again, at a limited rate
  strongroom backup now --config /etc/strongroom/agent.toml --full --limit-rate 16MiB")]
pub struct NowArgs {
    #[command(flatten)]
    agent: AgentArgs,
    /// Maximum upload rate per second, such as 16MiB [default: the agent's setting]
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    pub limit_rate: Option<u64>,
    /// Take a full backup: encrypt and upload all data again
    #[arg(long)]
    pub full: bool,
}

#[derive(serde::Serialize)]
struct NowView<'a> {
    #[serde(flatten)]
    point: &'a PointView,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unconfirmed: bool,
}

pub(super) async fn run(arguments: NowArgs, context: &Context) -> Result<()> {
    let socket = match (arguments.agent.socket, &arguments.agent.config) {
        (Some(socket), _) => socket,
        (None, Some(config)) => agent::config::Config::load(config)?.socket,
        (None, None) => return Err(Error::usage("pass --socket or --config")),
    };
    let request = v1::BackupNowRequest {
        limit_bytes_per_second: arguments.limit_rate.unwrap_or(0),
        full: arguments.full,
    };
    context.set_interrupt_message(
        "interrupted: if the agent has started the backup, it continues. Check with `strongroom backup list`",
    )?;
    let (point, incomplete, unconfirmed) = request_backup(&socket, request, context).await?;
    if unconfirmed {
        context.screen.warn(
            "the backup is unconfirmed: one coordinator acknowledged it, but the agent could not reach a \
             second one from agent.toml. Check that `strongroom backup list` shows it",
        );
    }
    let view = PointView::from(&point);
    context.screen.show(&NowView { point: &view, unconfirmed }, |_| {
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
    let words = format!("{} was committed, but is not complete: {incomplete}", view.point);
    Err(Error::new(Code::Partial, words).with_remedy(
        "skipped.txt in the agent's directory lists the missing items and the reasons; everything else was backed up",
    ))
}

/// Asks the agent at `socket` to take a backup. Returns the backup, the reason it is incomplete (or
/// an empty string), and whether it is unconfirmed: acknowledged by one coordinator when a second
/// could have confirmed it.
pub(crate) async fn request_backup(
    socket: &Path,
    request: v1::BackupNowRequest,
    context: &Context,
) -> Result<(v1::Point, String, bool)> {
    // The local agent is unreachable, so the default remedy about coordinators does not apply.
    let channel = proto::channel::unix_channel(socket).await.map_err(|error| {
        Error::from(error).with_remedy(
            "check that the agent is running and that --config is its agent.toml. The agent listens on the \
             path in `socket`, by default `agent.sock` in its `state_dir`",
        )
    })?;
    let answer = LocalAgentClient::new(channel).backup_now(request).await;
    let mut stream = answer.map_err(agent_error)?.into_inner();
    let bar = context.screen.byte_bar();
    let (mut point, mut incomplete) = (None, String::new());
    let (mut waits, mut unconfirmed) = (false, false);
    while let Some(progress) = stream.message().await.map_err(agent_error)? {
        update_bar(&bar, &progress);
        if waits == progress.waits_for.is_empty() {
            waits = !waits;
            let line = match waits {
                true => format!(
                    "the agent is waiting and will resume automatically: {}",
                    progress.waits_for
                ),
                false => "the agent has resumed".to_owned(),
            };
            bar.suspend(|| context.screen.note(&line));
        }
        unconfirmed = progress.unconfirmed;
        point = progress.point.or(point);
        incomplete = progress.incomplete;
    }
    bar.finish_and_clear();
    Ok((point.ok_or_else(agent_exited)?, incomplete, unconfirmed))
}

fn agent_exited() -> Error {
    Error::new(Code::Unavailable, "the agent exited before the backup was committed")
        .with_remedy("check the agent's log, restart it, and run the backup again")
}

/// Converts an agent error. An agent exit or an unavailable source gets a remedy that does not
/// mention coordinators.
fn agent_error(status: tonic::Status) -> Error {
    // Only a transport error has a local cause. An error that the agent returned has none.
    if std::error::Error::source(&status).is_some() {
        return agent_exited();
    }
    let error = Error::from(ApiError::from(status));
    let is_of_server =
        matches!(error.code(), Code::Unavailable | Code::PermissionDenied | Code::InvalidConfig);
    match is_of_server && error.message().starts_with("cannot read the source") {
        true => error
            .with_remedy("fix the problem at the source; `strongroom finding list` suggests how"),
        false => error,
    }
}

fn update_bar(bar: &ProgressBar, progress: &v1::BackupProgress) {
    bar.set_message(agent::escape::plain(&progress.phase));
    bar.set_length(progress.bytes_total);
    bar.set_position(progress.bytes_done);
}

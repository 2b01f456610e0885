//! `strongroom backup now`: asks the agent of this machine over its local socket.

use std::path::{Path, PathBuf};

use clap::Args;
use indicatif::ProgressBar;
use proto::ApiError;
use proto::v1;
use proto::v1::local_agent_client::LocalAgentClient;
use proto_types::{ByteCount, Code};

use crate::context::Context;
use crate::error::{CliError, Result};
use crate::output::count;
use crate::size;
use crate::views::PointView;

/// Which agent: one of the two.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct AgentArgs {
    /// The agent's local socket
    #[arg(long, env = "STRONGROOM_SOCKET", value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// The agent's config file, which names the socket
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Arguments of `backup now`.
#[derive(Debug, Args)]
pub struct NowArgs {
    #[command(flatten)]
    agent: AgentArgs,
    /// Upload at most this much per second, as 16MiB [default: as the agent is configured]
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    pub limit_rate: Option<u64>,
    /// Seal and send everything anew, with a full manifest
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
        (None, None) => return Err(CliError::usage("give --socket or --config")),
    };
    let request = v1::BackupNowRequest {
        limit_bytes_per_second: arguments.limit_rate.unwrap_or(0),
        full: arguments.full,
    };
    context.if_interrupted(
        "interrupted: a backup that the agent has begun goes on; `strongroom backup list` shows its point",
    )?;
    let (point, incomplete, unconfirmed) = take(&socket, request, context).await?;
    if unconfirmed {
        context.screen.warn(
            "unconfirmed. One coordinator acknowledged the point, and no second one of agent.toml \
             answered the agent: `strongroom backup list` shows whether the fleet has it",
        );
    }
    let view = PointView::from(&point);
    context.screen.show(&NowView { point: &view, unconfirmed }, |_| {
        let what = match view.form() {
            "unchanged" => "nothing changed".to_owned(),
            form => format!("{form} manifest, {} sealed added", ByteCount::new(view.added_bytes)),
        };
        format!(
            "{} committed: {}, {}, {what}, {}\n",
            view.point,
            count(view.items, "item"),
            ByteCount::new(view.logical_bytes),
            view.proof()
        )
    })?;
    if incomplete.is_empty() {
        return Ok(());
    }
    let words = format!("{} is committed, and it is not whole: {incomplete}", view.point);
    Err(CliError::new(Code::Partial, words).with_remedy(
        "skipped.txt in the agent's directory names what is missing and why; all else is backed up",
    ))
}

/// Has the agent at a socket make a point. It; what keeps it from being whole, if anything does; and whether it
/// rests on one coordinator's word where it could have had two.
pub(crate) async fn take(
    socket: &Path,
    request: v1::BackupNowRequest,
    context: &Context,
) -> Result<(v1::Point, String, bool)> {
    // The agent of this machine, and no coordinator, is what does not answer.
    let channel = proto::channel::unix_channel(socket).await.map_err(|error| {
        CliError::from(error).with_remedy(
            "see that the agent runs, and that --config names its agent.toml: `socket` there says where it \
             listens, `agent.sock` in its state_dir without that",
        )
    })?;
    let answer = LocalAgentClient::new(channel).backup_now(request).await;
    let mut stream = answer.map_err(failed)?.into_inner();
    let bar = context.screen.byte_bar();
    let (mut point, mut incomplete) = (None, String::new());
    let (mut waits, mut unconfirmed) = (false, false);
    while let Some(progress) = stream.message().await.map_err(failed)? {
        show(&bar, &progress);
        if waits == progress.waits_for.is_empty() {
            waits = !waits;
            let line = match waits {
                true => format!("the agent waits, and goes on by itself: {}", progress.waits_for),
                false => "the agent goes on".to_owned(),
            };
            bar.suspend(|| context.screen.note(&line));
        }
        unconfirmed = progress.unconfirmed;
        point = progress.point.or(point);
        incomplete = progress.incomplete;
    }
    bar.finish_and_clear();
    Ok((point.ok_or_else(agent_ended)?, incomplete, unconfirmed))
}

fn agent_ended() -> CliError {
    CliError::new(Code::Unavailable, "the agent ended before the backup was acknowledged")
        .with_remedy("see its log; start it again and repeat the backup")
}

/// No coordinator has to do with an agent that ends, or with a source that does not answer or refuses it.
fn failed(status: tonic::Status) -> CliError {
    // What the agent says has no cause on this side; a connection that broke has.
    if std::error::Error::source(&status).is_some() {
        return agent_ended();
    }
    let error = CliError::from(ApiError::from(status));
    let is_of_server =
        matches!(error.code(), Code::Unavailable | Code::PermissionDenied | Code::InvalidConfig);
    match is_of_server && error.message().starts_with("cannot read the source") {
        true => {
            error.with_remedy("mend that at the source; `strongroom finding list` says what helps")
        }
        false => error,
    }
}

fn show(bar: &ProgressBar, progress: &v1::BackupProgress) {
    bar.set_message(agent::shown::plain(&progress.phase));
    bar.set_length(progress.bytes_total);
    bar.set_position(progress.bytes_done);
}

//! `strongroom coordinator join`: adds this host to an existing fleet as a coordinator.

use std::path::{Path, PathBuf};

use clap::Args;
use client::Result;
use client::access::tokens::join::JoinToken;
use client::files::keys;
use client::files::staging::StagingDir;
use client::server::coordinator_files::CONFIG;
use client::server::joining::{self, JoinOptions, JoinedView};
use zeroize::Zeroizing;

use super::{RunArgs, start};
use crate::context::Context;
use crate::process::systemd::ServerUnit;

/// Arguments of `coordinator join`.
#[derive(Args)]
pub struct JoinArgs {
    /// Join token from `strongroom node token`
    #[arg(
        value_name = "TOKEN",
        env = "STRONGROOM_JOIN_TOKEN",
        hide_env_values = true,
        conflicts_with = "token_file"
    )]
    pub token: Option<String>,
    /// Read the token from a file, which keeps it out of the process list. The file is not needed
    /// after the coordinator has joined
    #[arg(long, value_name = "FILE", env = "STRONGROOM_JOIN_TOKEN_FILE")]
    pub token_file: Option<PathBuf>,
    /// Directory for the coordinator's files. It must be empty or not exist
    #[arg(long, value_name = "DIR", env = "STRONGROOM_JOIN_DIR")]
    pub dir: PathBuf,
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", env = "STRONGROOM_JOIN_LISTEN")]
    pub listen: String,
    /// Address at which others reach the coordinator. It must match the token [default: the address
    /// in the token]
    #[arg(long, value_name = "HOST:PORT", env = "STRONGROOM_JOIN_ADVERTISE")]
    pub advertise: Option<String>,
    /// Address on which to serve /metrics over plain HTTP [default: disabled]
    #[arg(long, value_name = "HOST:PORT", env = "STRONGROOM_JOIN_METRICS_LISTEN")]
    pub metrics_listen: Option<String>,
    /// Data directory [default: `data` in --dir]
    #[arg(long, value_name = "DIR", env = "STRONGROOM_JOIN_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Join the fleet if needed, then run the coordinator. Intended for containers
    #[arg(long, env = "STRONGROOM_JOIN_RUN")]
    pub run: bool,
    /// Also stop when standard input is closed
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
}

/// Omits the token, which is a secret.
impl std::fmt::Debug for JoinArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinArgs").field("dir", &self.dir).finish_non_exhaustive()
    }
}

pub(super) async fn run(arguments: JoinArgs, context: &Context) -> Result<()> {
    let token = match token(&arguments) {
        // A container restarts with the same arguments after its used token was removed.
        Err(_) if arguments.token_file.is_some() && has_joined(&arguments.dir)? => None,
        token => token?,
    };
    let options = JoinOptions {
        listen: arguments.listen,
        advertise: arguments.advertise,
        metrics_listen: arguments.metrics_listen,
        data_dir: arguments.data_dir,
        // With `--run`, the coordinator checks its membership itself.
        check_membership: !arguments.run,
    };
    let view = joining::join(token.as_ref(), &options, &arguments.dir, &context.env).await?;
    if !arguments.run {
        return context.screen.show(&view, describe);
    }
    tracing::info!(event = "joined", node = view.node_id, already = view.already);
    start(
        &RunArgs { config: Some(view.config), stop_with_stdin: arguments.stop_with_stdin },
        context,
    )
    .await
}

fn has_joined(directory: &Path) -> Result<bool> {
    StagingDir::recover(directory, CONFIG)?;
    Ok(directory.join(CONFIG).exists())
}

fn token(arguments: &JoinArgs) -> Result<Option<JoinToken>> {
    let text = match (&arguments.token, &arguments.token_file) {
        (Some(text), _) => Zeroizing::new(text.clone()),
        (None, Some(path)) => keys::token(path)?,
        (None, None) => return Ok(None),
    };
    JoinToken::from_text(&text).map(Some)
}

fn describe(view: &JoinedView) -> String {
    let JoinedView { node_id, name, fleet, config, already, settings } = view;
    let start = ServerUnit::Coordinator.start_command(config);
    let done = if *already { "has already joined" } else { "joined" };
    let settings = match settings.is_empty() {
        true => String::new(),
        false => {
            format!(" Copied these config sections from the fleet: [{}].", settings.join("], ["))
        }
    };
    format!(
        "{name} {done} as node {node_id} of fleet {fleet}.{settings}\n\
         Start the coordinator:\n  \
         {start}\n\
         Then promote it to a voter, unless the fleet does so automatically (--auto-promote):\n  \
         strongroom node promote {name}\n"
    )
}

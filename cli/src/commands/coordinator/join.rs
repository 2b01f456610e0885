//! `strongroom coordinator join`: adds this host to an existing fleet as a coordinator.

use std::path::PathBuf;

use clap::Args;
use client::coordinator_files::{CONFIG, advertised_address};
use client::join_token::JoinToken;
use client::joining::{self, JoinOptions, JoinedView};
use client::{Error, Result, key_files};
use coordinator::recover::require_member;
use zeroize::Zeroizing;

use super::{RunArgs, start};
use crate::context::Context;
use crate::systemd::ServerUnit;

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
    /// Read the token from a file, which keeps it out of the process list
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
    let config = arguments.dir.join(CONFIG);
    let token = token(&arguments)?;
    let view = if let Some(known) = joining::find_joined(&arguments.dir, token.as_ref())? {
        // With `--run`, the coordinator checks its membership itself.
        if !arguments.run {
            require_member(&known, &context.env).await?;
        }
        JoinedView {
            node_id: known.node_id.get(),
            name: known.name,
            fleet: known.fleet.name,
            config: config.clone(),
            already: true,
            settings: Vec::new(),
        }
    } else {
        let token = token.ok_or_else(|| {
            Error::usage("missing join token").with_remedy(
                "pass the token from `strongroom node token` as an argument, or with \
                     --token-file FILE",
            )
        })?;
        // Without `--advertise`, the address comes from the token, so validate only `--listen`.
        let address = match &arguments.advertise {
            Some(advertise) => Some(advertised_address(&arguments.listen, Some(advertise))?),
            None => {
                advertised_address(&arguments.listen, Some("the-token-says:1"))?;
                None
            }
        };
        let data_dir = arguments
            .data_dir
            .as_ref()
            .map(|path| std::path::absolute(path).map_err(|error| Error::io("use", path, &error)));
        let newcomer = JoinOptions {
            listen: arguments.listen,
            address,
            metrics_listen: arguments.metrics_listen,
            data_dir: data_dir.transpose()?,
        };
        let joined = joining::join(&token, &newcomer, &arguments.dir, &context.env).await?;
        JoinedView {
            node_id: joined.node_id,
            name: joined.name,
            fleet: joined.fleet,
            config: config.clone(),
            already: false,
            settings: joined.settings,
        }
    };
    if !arguments.run {
        return context.screen.show(&view, describe);
    }
    tracing::info!(event = "joined", node = view.node_id, already = view.already);
    start(&RunArgs { config: Some(config), stop_with_stdin: arguments.stop_with_stdin }, context)
        .await
}

fn token(arguments: &JoinArgs) -> Result<Option<JoinToken>> {
    let text = match (&arguments.token, &arguments.token_file) {
        (Some(text), _) => Zeroizing::new(text.clone()),
        (None, Some(path)) => key_files::token(path)?,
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
         Then promote it to a voter:\n  \
         strongroom node promote {name}\n"
    )
}

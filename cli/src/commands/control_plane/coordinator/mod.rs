//! `strongroom coordinator`: runs a coordinator, joins it to a fleet, or manually recovers or moves
//! it.

mod join;
mod recover;
mod up;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::{Error, Result};
use coordinator::LocalControl;
use coordinator::config::HostCluster;
use proto_types::FleetId;

use crate::context::Context;
use crate::environment;
use crate::process::file_ownership::OwnedDirectory;
use crate::process::{open_file_limit, reload, signals};

/// Commands that run on a coordinator's host.
#[derive(Debug, Subcommand)]
pub enum CoordinatorCommand {
    /// Run a coordinator until it receives SIGINT or SIGTERM
    #[command(after_help = "Examples:
  # Run a coordinator in the foreground
  strongroom coordinator run --config /var/lib/strongroom/coordinator/coordinator.toml")]
    Run(RunArgs),
    /// Join this host to a running fleet as a coordinator, using a one-time token
    #[command(after_help = "Examples:
  # Join with a token from `strongroom node token`
  strongroom coordinator join --token-file join.token --dir /var/lib/strongroom/coordinator --listen 10.0.0.2:7401")]
    Join(join::JoinArgs),
    /// Initialize or join the fleet if needed, then run the coordinator. Used by the Helm chart
    #[command(after_help = "Examples:
  # Run as a pod of the chart's StatefulSet
  strongroom coordinator up --config pod.json --dir /var/lib/strongroom/coordinator --pod-name strongroom-0")]
    #[command(hide = true)]
    Up(up::UpArgs),
    /// Make this coordinator the only voter after quorum is permanently lost
    ///
    /// Stop the coordinator first. All other coordinators are permanently removed from the fleet.
    #[command(after_help = "Examples:
  # Recover from the last surviving coordinator
  strongroom coordinator recover --config coordinator.toml --force-single")]
    Recover(recover::RecoverArgs),
    /// Announce this coordinator's new address. Run this on its host while it is stopped
    #[command(after_help = "Examples:
  # Announce a new address to the other coordinators
  strongroom coordinator move --config coordinator.toml --address 10.0.1.2:7401")]
    Move(recover::MoveArgs),
}

impl CoordinatorCommand {
    /// Returns whether the command runs until it is stopped.
    pub const fn is_server(&self) -> bool {
        match self {
            Self::Run(_) => true,
            Self::Join(arguments) => arguments.run,
            Self::Up(arguments) => !arguments.check,
            Self::Recover(_) | Self::Move(_) => false,
        }
    }
}

/// Arguments of `coordinator run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Config file. If omitted, all settings come from STRONGROOM_COORDINATOR_* environment
    /// variables
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Also stop when standard input is closed
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
}

pub(crate) async fn run(verb: CoordinatorCommand, context: &Context) -> Result<()> {
    match verb {
        CoordinatorCommand::Run(arguments) => start(&arguments, context).await,
        CoordinatorCommand::Join(arguments) => join::run(arguments, context).await,
        CoordinatorCommand::Up(arguments) => up::run(arguments, context).await,
        CoordinatorCommand::Recover(arguments) => recover::recover(&arguments, context).await,
        CoordinatorCommand::Move(arguments) => recover::relocate(&arguments, context).await,
    }
}

/// Runs the coordinator described by the config file and the environment until it is stopped.
pub(crate) async fn start(arguments: &RunArgs, context: &Context) -> Result<()> {
    serve(arguments, None, context, async |_, _| ()).await
}

/// Like [`start`], but also runs `supervise` once the coordinator has started, until it stops.
async fn serve(
    arguments: &RunArgs,
    host_cluster: Option<HostCluster>,
    context: &Context,
    supervise: impl AsyncFnOnce(FleetId, LocalControl),
) -> Result<()> {
    let variables = environment::settings((context.root_command)())?;
    if arguments.config.is_none() && variables.is_empty() {
        return Err(Error::usage("no coordinator configuration found").with_remedy(
            "pass --config FILE, or set every key in a STRONGROOM_COORDINATOR_* environment \
             variable",
        ));
    }
    let (path, given) = (arguments.config.clone(), variables.clone());
    let read = move || coordinator::config::Config::load_with(path.as_deref(), given.clone());
    let reload = reload::handler(arguments.config.clone(), {
        let read = read.clone();
        move || Ok(read().map(drop)?)
    });
    let ending = signals::listen(arguments.stop_with_stdin, reload)?;
    let mut config = read()?;
    config.host_cluster = host_cluster;
    config.limits =
        coordinator::server::file_descriptors::fit(config.limits, open_file_limit::raise())?;
    let files = OwnedDirectory::new(&config.data_dir);
    files.restore_ownership();
    let fleet = config.fleet.id;
    let (running, control) =
        coordinator::run_with_control(config, context.env.clone(), ending.token());
    let supervising = async {
        if let Ok(control) = control.await {
            supervise(fleet, control).await;
        }
        std::future::pending().await
    };
    let running = async {
        tokio::select! {
            ended = running => ended.map_err(|error| exit_error(&error)),
            never = supervising => never,
        }
    };
    let ended = ending.run_server(running).await;
    files.restore_ownership();
    ended.map_err(|error| files.add_ownership_hint(error))
}

/// Converts the error with which a coordinator exits. `node scrub` cannot repair a stopped
/// coordinator, and the message already has the next step.
fn exit_error(error: &proto::ApiError) -> Error {
    Error::from_api(error.clone())
}

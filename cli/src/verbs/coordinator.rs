//! `strongroom coordinator`: runs one member of the fleet, makes a host one, and what is done to one
//! by hand.

mod join;
mod recover;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::context::Context;
use crate::environment;
use crate::error::{CliError, Result};
use crate::owner::Files;
use crate::{handles, reload, signals};

/// Verbs of a coordinator.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Run until SIGINT or SIGTERM
    Run(RunArgs),
    /// Make this host a coordinator of a fleet that runs, with a one-time token
    Join(join::JoinArgs),
    /// Make this coordinator the only one after a majority was lost for good; it must be stopped
    Recover(recover::RecoverArgs),
    /// Tell the others this coordinator's new address, before it is started there
    Move(recover::MoveArgs),
}

impl Verb {
    /// Whether it ends only when it is asked to.
    #[must_use]
    pub const fn runs(&self) -> bool {
        match self {
            Self::Run(_) => true,
            Self::Join(arguments) => arguments.run,
            Self::Recover(_) | Self::Move(_) => false,
        }
    }
}

/// Arguments of `coordinator run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Its config file [default: none, all by STRONGROOM_COORDINATOR_... variables]
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Also stop when standard input ends
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
}

pub(crate) async fn run(verb: Verb, context: &Context) -> Result<()> {
    match verb {
        Verb::Run(arguments) => start(&arguments, context).await,
        Verb::Join(arguments) => join::run(arguments, context).await,
        Verb::Recover(arguments) => recover::recover(&arguments, context).await,
        Verb::Move(arguments) => recover::relocate(&arguments, context).await,
    }
}

/// Runs the coordinator that a config or the environment describes, until it is stopped.
pub(crate) async fn start(arguments: &RunArgs, context: &Context) -> Result<()> {
    let variables = environment::settings()?;
    if arguments.config.is_none() && variables.is_empty() {
        return Err(CliError::usage("there is no config").with_remedy(
            "give --config FILE, or every key as a STRONGROOM_COORDINATOR_... variable",
        ));
    }
    let (path, given) = (arguments.config.clone(), variables.clone());
    let read = move || coordinator::config::Config::load_with(path.as_deref(), given.clone());
    let reload = reload::of(arguments.config.clone(), {
        let read = read.clone();
        move || Ok(read().map(drop)?)
    });
    let ending = signals::listen(arguments.stop_with_stdin, reload)?;
    let mut config = read()?;
    config.limits = coordinator::handles::fit(config.limits, handles::raise())?;
    let files = Files::below(&config.data_dir);
    files.give_back();
    let running = coordinator::run(config, context.env.clone(), ending.token());
    let ended = ending.of(async { running.await.map_err(|e| CliError::of_coordinator(&e)) }).await;
    files.give_back();
    ended.map_err(|error| files.explain(error))
}

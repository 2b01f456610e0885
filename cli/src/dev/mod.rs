//! `strongroom dev`: runs a demo fleet of three coordinator processes and their agents on loopback.
//! `--tour` and `--once` demonstrate failover and disaster recovery by killing processes and
//! deleting data. The demo verifies nothing itself: it reports what the commands that it runs have
//! verified, and fails if one of them fails.
//!
//! The driver holds every key, so it is only for evaluation and testing.

mod demo;
mod example_cluster;
mod example_files;
mod fleet;
mod interactive;
mod once;
mod ports;
mod process;
mod progress;
mod runner;
mod setup;
mod state;
mod steps;
mod tour;
mod wait;

use std::path::PathBuf;

use clap::Args;
use client::{Error, Result};
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::process::signals;
use demo::Demo;

/// Serializes tests that spawn processes with tests that check for a free lock or port. A forked
/// child holds copies of this process's file descriptors until it calls `exec`.
#[cfg(test)]
static PROCESS_TEST_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Arguments of `dev`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Run the demo, then try commands against its fleet
  strongroom dev
  # Watch a failover and a disaster recovery first
  strongroom dev --tour
  # Test backup, failover and restore with your own files, then exit
  strongroom dev --once --source-dir ./manifests --restore-to ./restored --clean")]
pub struct DevArgs {
    /// Directory for all data of the demo fleet; reused on the next start
    #[arg(long, value_name = "STATE", default_value = "state/dev")]
    pub data: PathBuf,
    /// Demonstrate a failover and a disaster recovery first; runs once per --data directory
    #[arg(long, conflicts_with_all = ["once", "source", "restore_to", "clean"])]
    pub tour: bool,
    /// Run the backup, failover and restore checks on --source-dir, then exit
    #[arg(long, requires = "source", requires = "restore_to")]
    pub once: bool,
    /// With --once: the directory to back up; it is only read
    #[arg(long = "source-dir", value_name = "DIR", requires = "once")]
    pub source: Option<PathBuf>,
    /// With --once: the directory to restore the first backup to; it must be empty or not exist
    #[arg(long, value_name = "OUT", requires = "once")]
    pub restore_to: Option<PathBuf>,
    /// With --once: remove the --data directory if all checks pass
    #[arg(long, requires = "once")]
    pub clean: bool,
}

pub(crate) async fn run(arguments: DevArgs, context: &Context) -> Result<()> {
    let job = match (arguments.source, arguments.restore_to) {
        (Some(source), Some(out)) => {
            DemoMode::Once(once::OnceJob::check(&source, &out, &arguments.data)?)
        }
        _ => DemoMode::Interactive { with_tour: arguments.tour },
    };
    let interrupted = signals::interrupted()?;
    let mut demo = Demo::open(&arguments.data, !arguments.once, context)?;
    let result = run_demo(&job, &mut demo, &interrupted).await;
    let result = demo.add_error_context(result);
    let stopped = demo.stop_all().await;
    result?;
    stopped?;
    if arguments.clean {
        demo.state.remove()?;
    }
    demo.finish(&job)
}

/// The demo mode to run.
enum DemoMode {
    Once(once::OnceJob),
    Interactive { with_tour: bool },
}

/// Runs the demo. An interrupt is an error, except once the interactive demo has started.
async fn run_demo(
    job: &DemoMode,
    demo: &mut Demo<'_>,
    interrupted: &CancellationToken,
) -> Result<()> {
    match job {
        DemoMode::Once(job) => unless_interrupted(once::run(job, demo), interrupted).await,
        DemoMode::Interactive { with_tour } => {
            let url = unless_interrupted(interactive::start(demo, *with_tour), interrupted).await?;
            interactive::run(demo, &url, interrupted).await
        }
    }
}

async fn unless_interrupted<T>(
    work: impl Future<Output = Result<T>>,
    interrupted: &CancellationToken,
) -> Result<T> {
    interrupted.run_until_cancelled(work).await.unwrap_or_else(|| {
        Err(Error::new(proto_types::Code::Unavailable, "interrupted")
            .with_remedy("run the same command again to continue"))
    })
}

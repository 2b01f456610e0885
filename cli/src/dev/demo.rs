//! The state of a demo run: its directory, processes and progress reporter. The modules in `steps`
//! implement the steps, and `interactive`, `tour` and `once` define their order.

use std::path::{Path, PathBuf};

use client::{Error, Result};
use futures::future::join_all;
use proto_types::Code;
use serde::Serialize;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::DemoMode;
use super::fleet::DemoFleet;
use super::process::ServerProcess;
use super::progress::{DemoReporter, DemoStepRecord};
use super::runner::CliRunner;
use super::state::DemoStateDir;
use crate::context::Context;

/// The cluster whose history ends with the deletion of the namespace `payments`.
pub(super) const INCIDENT_CLUSTER: &str = "prod-eu";

/// A demo run in progress.
pub(super) struct Demo<'a> {
    pub(super) context: &'a Context,
    pub(super) reporter: DemoReporter<'a>,
    pub(super) state: DemoStateDir,
    pub(super) exe: PathBuf,
    pub(super) runner: CliRunner,
    pub(super) fleet: Option<DemoFleet>,
    pub(super) agent: Option<ServerProcess>,
    /// The agents of the example clusters.
    pub(super) example_agents: Vec<ServerProcess>,
    /// The API servers of those clusters.
    pub(super) example_servers: Vec<AbortOnDropHandle<()>>,
    /// The UI server, and the token that stops it.
    pub(super) ui: Option<(JoinHandle<Result<()>>, CancellationToken)>,
    /// The cluster of `--tour` or `--once`. It has no name if there is none.
    pub(super) cluster: DemoCluster,
}

/// A cluster and its agent.
#[derive(Debug, Clone, Default)]
pub(super) struct DemoCluster {
    pub(super) name: String,
    /// Path of the agent's config file.
    pub(super) agent_config: PathBuf,
    /// Path of the agent's Unix socket.
    pub(super) socket: PathBuf,
}

#[derive(Serialize)]
struct DemoSummary<'s> {
    state: &'s Path,
    cluster: &'s str,
    steps: &'s [DemoStepRecord],
}

impl<'a> Demo<'a> {
    /// Opens or creates the state directory. The interactive demo prefers the default ports.
    pub(super) fn open(data: &Path, is_interactive: bool, context: &'a Context) -> Result<Self> {
        let exe = std::env::current_exe().map_err(|error| {
            Error::new(Code::Internal, format!("cannot locate the strongroom binary: {error}"))
                .caused_by(&error)
        })?;
        let state = DemoStateDir::open(data, context, is_interactive)?;
        Ok(Self {
            context,
            reporter: DemoReporter::new(context, is_interactive),
            runner: CliRunner::new(exe.clone(), state.path("operator")),
            state,
            exe,
            fleet: None,
            agent: None,
            example_agents: Vec::new(),
            example_servers: Vec::new(),
            ui: None,
            cluster: DemoCluster::default(),
        })
    }

    /// Returns the coordinators. Calling this before they are started is an internal error.
    pub(super) fn fleet(&mut self) -> Result<&mut DemoFleet> {
        self.fleet.as_mut().ok_or_else(|| {
            Error::new(
                Code::Internal,
                "cannot run this demo step: the coordinators have not been started",
            )
        })
    }

    /// Adds the current step and the log location to an error.
    pub(super) fn add_error_context(&self, result: Result<()>) -> Result<()> {
        result.map_err(|error| {
            let remedy = format!(
                "the logs of all processes are in {}",
                backup::text::escape::path(self.state.path("logs"))
            );
            error.during(self.reporter.step()).and_remedy(&remedy)
        })
    }

    /// Gracefully stops all processes. Fails if one had to be killed.
    pub(super) async fn stop_all(&mut self) -> Result<()> {
        let ui = self.stop_ui().await;
        let agents = self.example_agents.drain(..).chain(self.agent.take());
        let agents: Result<()> =
            join_all(agents.map(ServerProcess::stop)).await.into_iter().collect();
        let fleet = match &mut self.fleet {
            Some(fleet) => fleet.stop_all().await,
            None => Ok(()),
        };
        ui.and(agents).and(fleet)
    }

    /// Prints the final summary.
    pub(super) fn finish(&self, job: &DemoMode) -> Result<()> {
        if self.context.screen.is_json() {
            return self.context.screen.json(&DemoSummary {
                state: self.state.root(),
                cluster: match self.cluster.name.as_str() {
                    "" => INCIDENT_CLUSTER,
                    name => name,
                },
                steps: self.reporter.records(),
            });
        }
        match job {
            DemoMode::Once(_) => self.context.screen.line("All checks passed."),
            DemoMode::Interactive { .. } => self
                .context
                .screen
                .line("Stopped. Run the same command to start the demo fleet again."),
        }
    }
}

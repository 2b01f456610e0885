//! Starts, monitors, queries and kills the demo's three coordinator processes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::server::coordinator_files::CONFIG;
use client::{Error, Result};
use futures::future::join_all;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::v1;
use proto_types::Code;

use super::process::ServerProcess;
use super::state::{COORDINATORS, DemoStateDir};
use super::wait;
use crate::context::Context;

/// Timeout for a leader election, which can take a few seconds on a busy machine.
const READY_DEADLINE: Duration = Duration::from_secs(60);
/// Timeout for catching up. A restarted node may have to fetch every bundle.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(180);

/// The coordinators of the demo fleet.
pub(super) struct DemoFleet {
    exe: PathBuf,
    configs: Vec<PathBuf>,
    logs: Vec<PathBuf>,
    servers: Vec<Option<ServerProcess>>,
    client: Arc<FleetClient>,
}

impl DemoFleet {
    /// Loads the admin's certificate, without starting any process.
    pub(super) fn new(context: &Context, state: &DemoStateDir, exe: &Path) -> Result<Self> {
        let tls = client::Config::load(&state.path("operator"))?.tls.load()?;
        // Use short timeouts, because callers poll.
        let policy = RetryPolicy {
            call_timeout: Duration::from_secs(2),
            total_timeout: Duration::from_secs(2),
            ..RetryPolicy::default()
        };
        Ok(Self {
            exe: exe.to_owned(),
            configs: COORDINATORS.iter().map(|name| state.path(name).join(CONFIG)).collect(),
            logs: COORDINATORS.iter().map(|name| state.log(name)).collect(),
            servers: COORDINATORS.iter().map(|_| None).collect(),
            client: FleetClient::new(context.env.clone(), state.addresses(), &tls, policy)?,
        })
    }

    /// Starts the coordinator at zero-based index `at`.
    pub(super) fn start(&mut self, at: usize) -> Result<()> {
        let arguments = ["--log", "json", "coordinator", "run", "--stop-with-stdin", "--config"];
        let mut arguments: Vec<std::ffi::OsString> = arguments.map(Into::into).to_vec();
        arguments.push(self.configs[at].clone().into_os_string());
        let server = ServerProcess::start(&self.exe, COORDINATORS[at], arguments, &self.logs[at])?;
        self.servers[at] = Some(server);
        Ok(())
    }

    /// Starts all coordinators and waits until there is a leader and all are reachable. Fails if
    /// one exits or on a timeout.
    pub(super) async fn start_all(&mut self) -> Result<v1::GetStatusResponse> {
        for at in 0..COORDINATORS.len() {
            self.start(at)?;
        }
        let fact = "a leader and all coordinators to be reachable";
        self.wait_for(fact, READY_DEADLINE, |status| {
            status.leader_id != 0 && status.nodes.iter().all(|node| node.reachable)
        })
        .await
    }

    /// Waits until the fleet's status satisfies `wanted`. Fails on a timeout or if a coordinator
    /// exits unexpectedly.
    pub(super) async fn wait_for(
        &mut self,
        fact: &str,
        deadline: Duration,
        mut wanted: impl FnMut(&v1::GetStatusResponse) -> bool,
    ) -> Result<v1::GetStatusResponse> {
        let (client, servers) = (&self.client, &mut self.servers);
        wait::until(fact, deadline, async || {
            for server in servers.iter_mut().flatten() {
                server.require_alive()?;
            }
            match client::fleet::listing::full_status(client, false).await {
                Ok(status) => Ok(Some(status).filter(&mut wanted)),
                // Requests fail during a leader election.
                Err(error) if error.code().is_retryable() => Ok(None),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Waits for a leader and returns its zero-based index.
    pub(super) async fn leader(&mut self) -> Result<usize> {
        let status =
            self.wait_for("a leader", READY_DEADLINE, |status| status.leader_id != 0).await?;
        let at = usize::try_from(status.leader_id).unwrap_or(0).wrapping_sub(1);
        if at >= COORDINATORS.len() {
            return Err(Error::new(
                Code::Internal,
                format!(
                    "the leader, coordinator {}, is not part of the demo fleet",
                    status.leader_id
                ),
            ));
        }
        Ok(at)
    }

    /// Sends SIGKILL to a coordinator and waits for it to exit. Fails if it was not running.
    pub(super) async fn kill(&mut self, at: usize) -> Result<()> {
        let server = self.servers[at].take().ok_or_else(|| {
            Error::new(Code::Internal, format!("{} is not running", COORDINATORS[at]))
        })?;
        server.kill().await
    }

    /// Returns `UNAVAILABLE`, with its last output, if a coordinator has exited unexpectedly.
    pub(super) fn require_alive(&mut self) -> Result<()> {
        self.servers.iter_mut().flatten().try_for_each(ServerProcess::require_alive)
    }

    /// Waits until a restarted coordinator has applied the leader's log and has every bundle that
    /// backups need.
    pub(super) async fn wait_caught_up(&mut self, at: usize) -> Result<()> {
        let node_id = at as u64 + 1;
        let mut goal = None;
        let fact = format!("{} to catch up with the leader", COORDINATORS[at]);
        self.wait_for(&fact, CATCH_UP_DEADLINE, |status| {
            let leader = status.nodes.iter().find(|node| node.leader && node.reachable);
            let Some(leader) = leader else { return false };
            // Fix the target at the first poll, because the log may keep growing.
            let goal = *goal.get_or_insert(leader.last_log_index);
            let node = status.nodes.iter().find(|node| node.node_id == node_id);
            node.is_some_and(|node| {
                node.reachable && node.applied_index >= goal && node.missing_bundles == 0
            })
        })
        .await?;
        Ok(())
    }

    /// Gracefully stops all running coordinators in parallel. Fails if one had to be killed.
    pub(super) async fn stop_all(&mut self) -> Result<()> {
        let running: Vec<ServerProcess> =
            self.servers.iter_mut().filter_map(Option::take).collect();
        join_all(running.into_iter().map(ServerProcess::stop)).await.into_iter().collect()
    }
}

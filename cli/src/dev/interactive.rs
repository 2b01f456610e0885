//! `dev` without `--once`: starts the example fleet and the web UI, prints commands to try, and
//! runs until Ctrl-C.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::Duration;

use client::shell::quoted;
use client::{Observer, Result};
use tokio_util::sync::CancellationToken;

use super::demo::{Demo, INCIDENT_CLUSTER};
use super::state::{COORDINATORS, EMPTY_KUBECONFIG, RECOVERY_KEY};
use crate::commands::ui::TerminalMessages;

/// Interval between checks that all processes are still running.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(500);

/// Introduction for first-time users.
const ABOUT: &str = "\
strongroom makes encrypted backups of Kubernetes configuration and secrets.
This demo runs entirely on this machine.
";

/// Starts the fleet, and returns the UI's sign-in link.
pub(super) async fn start(demo: &mut Demo<'_>, with_tour: bool) -> Result<String> {
    if !demo.context.screen.is_json() {
        demo.context.screen.line(ABOUT)?;
    }
    let slow_steps = demo.reporter.report_slow_steps();
    tokio::select! {
        url = demo.start_interactive(with_tour) => url,
        never = slow_steps => match never {},
    }
}

/// Prints the instructions, and keeps the fleet running until `interrupted`.
pub(super) async fn run(
    demo: &mut Demo<'_>,
    url: &str,
    interrupted: &CancellationToken,
) -> Result<()> {
    demo.print_instructions(url)?;
    demo.reporter.begin("running the fleet");
    demo.run_until(interrupted).await
}

impl Demo<'_> {
    /// Starts all servers, and returns the UI's sign-in link. The tour comes before the UI, because
    /// it stops the coordinators.
    async fn start_interactive(&mut self, with_tour: bool) -> Result<String> {
        self.start_fleet().await?;
        if let Some(live) = self.state.saved.live_cluster.clone() {
            if with_tour {
                self.reporter.report(
                    "Skipped the tour, which has already run here. To see it again, pass a new \
                     --data directory.",
                )?;
            }
            self.cluster = self.existing_cluster(&live, self.state.root())?;
            self.reporter.begin("starting the agent");
            self.start_agent().await?;
            self.reporter.report(&format!("Started the agent of cluster {live}."))?;
        } else if with_tour {
            self.run_tour().await?;
        }
        self.start_example_clusters().await?;
        self.start_ui().await
    }

    /// Prints the listen addresses and suggested commands.
    fn print_instructions(&self, url: &str) -> Result<()> {
        let screen = &self.context.screen;
        if screen.is_json() {
            TerminalMessages.note(&format!("Open the web UI: {url}"));
            return Ok(());
        }
        let mut text = String::from("\nThe coordinators are running:\n");
        let places = self.state.addresses();
        let metrics = self.state.metrics_addresses();
        for ((name, grpc), metrics) in COORDINATORS.iter().zip(places).zip(metrics) {
            text.push_str(&format!("  {name}  gRPC {grpc}  http://{metrics}/metrics\n"));
        }
        let root = self.state.root().to_string_lossy();
        text.push_str(&format!("\nTry it in another terminal:\n  cd {}\n", quoted(&root)));
        let (program, directory) = self.program();
        // Override the name that the user's shell already sets.
        let variable = crate::global_args::USER_DIR_VARIABLE;
        text.push_str(&format!("  export {variable}=$PWD/operator"));
        text.push_str(&format!(" KUBECONFIG=$PWD/{EMPTY_KUBECONFIG}"));
        if let Some(directory) = directory {
            text.push_str(&format!(" PATH={}:$PATH", quoted(&directory)));
        }
        text.push('\n');
        let has_kubectl = find_in_path(OsStr::new("kubectl")).is_some();
        for command in self.commands(has_kubectl) {
            text.push_str(&format!("  {program} {command}\n"));
        }
        text.push_str(
            "That shell ignores your kubeconfig, and the simulated clusters are read-only.\nIn a \
             suggested command, replace --to-kubernetes with --to DIR --format yaml.\n",
        );
        if !has_kubectl {
            text.push_str("Install kubectl to query any backup with `strongroom open`.\n");
        }
        if self.state.saved.live_cluster.is_none() {
            text.push_str(
                "To watch a failover and a disaster recovery, restart the demo with --tour.\n",
            );
        }
        text.push_str(&format!("\nOpen the web UI:\n{url}\n"));
        text.push_str(&format!(
            "\nOnly this demo keeps the recovery key in a file. In production, you split it among \
             several people.\nCtrl-C stops the demo. To start over, delete {root}.\n",
        ));
        screen.text(&text)
    }

    /// Returns the program name, and its directory if `PATH` does not resolve to this binary.
    fn program(&self) -> (String, Option<String>) {
        let name = self.exe.file_name().unwrap_or_default();
        let first = find_in_path(name);
        let is_found = first.and_then(|at| at.canonicalize().ok()).is_some_and(|at| at == self.exe);
        let directory = self.exe.parent().filter(|_| !is_found);
        (quoted(&name.to_string_lossy()), directory.map(|at| at.to_string_lossy().into_owned()))
    }

    /// Returns the suggested commands, to be run in the state directory.
    fn commands(&self, has_kubectl: bool) -> Vec<String> {
        let cluster = INCIDENT_CLUSTER;
        let mut commands = vec![
            "status".to_owned(),
            format!("changes --cluster {cluster} --since 7d"),
            "find payments --deleted".to_owned(),
        ];
        if has_kubectl {
            commands.push(format!("open {cluster}@1 -- kubectl get deploy,quays -A"));
        }
        commands.push(format!(
            "restore {cluster} -n payments --at before-deletion --to restored/payments --format yaml"
        ));
        commands.push(format!("backup now --config examples/{cluster}/agent/agent.toml"));
        if let Some((lost, _)) = &self.state.saved.lost_cluster {
            commands.push(format!("history secret.yaml --cluster {lost}"));
            commands.push(format!(
                "restore {lost}@1 --to restored/before --recovery-key operator/{RECOVERY_KEY}"
            ));
        }
        commands
    }

    /// Monitors all processes until `interrupted`.
    async fn run_until(&mut self, interrupted: &CancellationToken) -> Result<()> {
        let mut looks = tokio::time::interval(LIVENESS_INTERVAL);
        loop {
            tokio::select! {
                () = interrupted.cancelled() => return Ok(()),
                _ = looks.tick() => {}
            }
            self.fleet()?.require_alive()?;
            for agent in self.example_agents.iter_mut().chain(&mut self.agent) {
                agent.require_alive()?;
            }
        }
    }
}

/// Returns the file that `PATH` resolves a program name to.
fn find_in_path(name: &OsStr) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|at| at.join(name)).find(|at| at.is_file())
}

//! The interactive `dev` tour: runs the demo on the example cluster, then keeps the fleet running
//! for experiments until Ctrl-C. Later runs skip the tour and only start the fleet.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::shell::quoted;
use client::{Error, Observer, Result};
use proto_types::Code;
use tokio_util::sync::CancellationToken;

use super::demo::Demo;
use super::files::compare::TreeSnapshot;
use super::files::{copy, examples};
use super::state::{COORDINATORS, RECOVERY_KEY};
use super::steps::{DemoPoint, DemoRestoreKey, INCIDENT_CLUSTER};
use crate::commands::ui::TerminalMessages;
use crate::output::count;

/// Interval between checks that all processes are still running.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(500);

/// Introduction for first-time users.
const ABOUT: &str = "\
strongroom makes encrypted backups of Kubernetes configuration and secrets.
This tour backs up example files, breaks things, and restores them. Everything
runs on this machine, and it takes about a minute.
";

/// Runs the tour once per state directory, then keeps the fleet running until `interrupted`.
pub(super) async fn run(demo: &mut Demo<'_>, interrupted: &CancellationToken) -> Result<()> {
    if !demo.context.screen.is_json() {
        demo.context.screen.line(ABOUT)?;
    }
    demo.start_fleet().await?;
    match demo.state.saved.live_cluster.clone() {
        None => demo.run_tour_steps().await?,
        Some(live) => {
            demo.reporter.report(
                "Skipped the tour, which has already run here. To see it again, pass a new \
                 --data directory.",
            )?;
            demo.cluster = demo.existing_cluster(&live, demo.state.root())?;
            demo.reporter.begin("starting the agent");
            demo.start_agent().await?;
            demo.reporter.report(&format!("Started the agent of cluster {live}."))?;
        }
    }
    demo.start_example_clusters().await?;
    let url = demo.start_ui().await?;
    demo.print_instructions(&url)?;
    demo.reporter.begin("running the fleet");
    demo.run_until(interrupted).await
}

impl Demo<'_> {
    async fn run_tour_steps(&mut self) -> Result<()> {
        self.reporter.begin("making the example cluster");
        self.state.destroy("source")?;
        let source = self.state.path("source");
        examples::write(&source)?;
        let tree = TreeSnapshot::read(&source)?;
        self.reporter.detail(&format!(
            "Created an example cluster of {}: Secrets, ConfigMaps, CRDs, Vault unseal keys and a \
             NeuVector export with its store Secret.",
            count(tree.len(), "item")
        ))?;
        let name = self.next_cluster_name("harbour")?;
        self.enroll(&name, &examples::KEYS).await?;
        self.start_agent().await?;
        let first = self.first_backup(&tree).await?;
        self.show_bundles(&first).await?;
        self.check_keyless_commit_rejected().await?;
        self.change_the_secret(&source).await?;
        let (_, killed) = self.kill_leader_during_upload().await?;
        self.restart_coordinator(killed).await?;
        let newest = self.restore_one_secret(&first, &tree, &source).await?;
        let latest = TreeSnapshot::read(&source)?;
        let file = self.export(&newest).await?;
        self.destroy_cluster().await?;
        self.recover_from_fleet(&newest, &latest).await?;
        self.recover_from_file(&file, &latest).await?;
        self.rebuild(&name, &first).await
    }

    /// Reports the bundles that the first backup consists of.
    async fn show_bundles(&mut self, point: &DemoPoint) -> Result<()> {
        let shown = self.runner.run(["backup", "show", &point.name]).await?;
        let bundles = shown.get("bundles").and_then(|bundles| bundles.as_array());
        let kinds: Vec<&str> = bundles
            .into_iter()
            .flatten()
            .filter_map(|bundle| bundle.get("kind")?.as_str())
            .collect();
        self.reporter.detail(&format!(
            "The backup consists of {} encrypted files ({}).",
            kinds.len(),
            kinds.join(", ")
        ))
    }

    /// Simulates an accidental change to a Secret and backs it up.
    async fn change_the_secret(&mut self, source: &Path) -> Result<()> {
        self.reporter.begin("changing a Secret");
        examples::replace(
            &source.join(examples::SECRET),
            examples::PASSWORD.0,
            examples::PASSWORD.1,
        )?;
        let point = self.backup().await?;
        self.reporter.report(&format!(
            "Changed the password in {} by mistake. Backup {} stores only that change.",
            examples::SECRET,
            point.name
        ))
    }

    /// Restores the earlier version of that Secret into the running cluster, then takes a backup.
    async fn restore_one_secret(
        &mut self,
        first: &DemoPoint,
        before: &TreeSnapshot,
        source: &Path,
    ) -> Result<DemoPoint> {
        self.reporter.begin("bringing one Secret back");
        let cluster = self.cluster.name.clone();
        let exports = self.state.path("exports");
        let [at, include, policy, safety] =
            ["--at", "--include", "--on-conflict", "--safety-dir"].map(OsStr::new);
        let selection = [
            OsStr::new("--cluster"),
            OsStr::new(&cluster),
            at,
            OsStr::new(&first.committed),
            include,
            OsStr::new(examples::SECRET),
            policy,
            OsStr::new("overwrite"),
            safety,
            exports.as_os_str(),
        ];
        let changed = TreeSnapshot::read(source)?;
        self.run_restore(&selection, source, DemoRestoreKey::Kek).await?;
        let after = TreeSnapshot::read(source)?;
        let secret = Path::new(examples::SECRET);
        if let Some(difference) = before.differences_at(&after, secret).first() {
            return Err(Error::new(
                Code::NotEqual,
                format!("{} {} after its restore", difference.path, difference.what),
            ));
        }
        // The restore also changes the mtime of the parent directory.
        let parent = secret.parent().unwrap_or(secret).to_string_lossy().into_owned();
        let others = changed.differences(&after);
        let touched =
            others.iter().find(|other| other.path != examples::SECRET && other.path != parent);
        if let Some(other) = touched {
            return Err(Error::new(
                Code::NotEqual,
                format!(
                    "the demo restored only the Secret, but another file also changed: {} {}",
                    other.path, other.what
                ),
            ));
        }
        let point = self.backup().await?;
        self.reporter.report(&format!(
            "Restored the old password from {}, without touching anything else. Backup {} \
             has the result.",
            first.name, point.name
        ))?;
        Ok(point)
    }

    /// Restarts the fleet and enrolls the rebuilt cluster, so that the user has a live cluster to
    /// try.
    async fn rebuild(&mut self, lost: &str, first: &DemoPoint) -> Result<()> {
        self.reporter.begin("going on with a rebuilt cluster");
        self.fleet()?.start_all().await?;
        copy::copy_tree(&self.state.path("restored/after-the-loss"), &self.state.path("source"))?;
        let name = format!("{lost}-rebuilt");
        self.enroll(&name, &examples::KEYS).await?;
        self.start_agent().await?;
        let point = self.backup().await?;
        self.state.saved.live_cluster = Some(name.clone());
        self.state.saved.lost_cluster = Some((lost.to_owned(), first.committed.clone()));
        self.state.save()?;
        self.reporter.report(&format!(
            "Restarted the coordinators, and enrolled the restored files as cluster {name} \
             (backup {}).",
            point.name
        ))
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
        text.push_str("  export STRONGROOM_OPERATOR_DIR=$PWD/operator");
        if let Some(directory) = directory {
            text.push_str(&format!(" PATH={}:$PATH", quoted(&directory)));
        }
        text.push('\n');
        let has_kubectl = find_in_path(OsStr::new("kubectl")).is_some();
        for command in self.commands(has_kubectl) {
            text.push_str(&format!("  {program} {command}\n"));
        }
        text.push_str(
            "The simulated clusters are read-only, so replace --to-kubernetes in a suggested \
             command with\n--to DIR --format yaml.\n",
        );
        if !has_kubectl {
            text.push_str("Install kubectl to query any backup with `strongroom open`.\n");
        }
        text.push_str(&format!("\nOpen the web UI:\n{url}\n"));
        text.push_str(
            "\nOnly this demo keeps the recovery key in a file. In production, you split it among \
             several people.\nCtrl-C stops the demo. That directory holds its data and logs; delete it \
             to start over.\n",
        );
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
        commands.push("backup now --config agent/agent.toml".to_owned());
        if let Some((lost, _)) = &self.state.saved.lost_cluster {
            commands.push(format!("backup history secret.yaml --cluster {lost}"));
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

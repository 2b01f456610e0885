//! Adds labeled Kubernetes clusters with policies and a history of changes, so that the web UI and
//! the suggested commands have a fleet to show.

use std::ffi::OsStr;

use client::{Error, Result};
use futures::future::try_join_all;
use proto_types::Code;
use serde_json::json;

use super::{events, string_field, wait_for_agent};
use crate::dev::demo::{Demo, DemoCluster, INCIDENT_CLUSTER};
use crate::dev::example_cluster::{ExampleCluster, KUBECONFIG};
use crate::dev::state::RECOVERY_KEY;

/// The name and labels of each cluster, and the number of versions of its objects.
const CLUSTERS: [(&str, [&str; 2], usize); 4] = [
    (INCIDENT_CLUSTER, ["env=prod", "region=eu"], 6),
    ("prod-us", ["env=prod", "region=us"], 3),
    ("prod-asia", ["env=prod", "region=asia"], 2),
    ("staging", ["env=staging", "region=eu"], 5),
];
/// The example clusters of earlier releases, which back up directories.
const LEGACY_CLUSTERS: [&str; 4] = ["rotterdam", "oakland", "singapore", "drydock"];
/// A file that exists once the examples are complete. Until then, each run resumes their setup.
pub(super) const COMPLETE: &str = "examples/complete";

const POLICIES: &str = r#"policies:
  - name: production
    clusters: {env: prod}
    schedule: "0 * * * *"
    rpo: 2h
    drill: weekly
  - name: staging
    clusters: {env: staging}
    schedule: "0 */6 * * *"
    rpo: 12h
"#;

impl Demo<'_> {
    /// Starts the example clusters and their agents, and creates the clusters that do not exist yet.
    pub(crate) async fn start_example_clusters(&mut self) -> Result<()> {
        self.reporter.begin("starting the example clusters");
        let leader = self.fleet()?.leader().await?;
        let clusters =
            CLUSTERS.map(|(name, labels, _)| self.register_example(name, labels, leader));
        let clusters = try_join_all(clusters).await?;
        let (mut agents, mut examples) = (Vec::new(), Vec::new());
        for (cluster, (name, _, versions)) in clusters.into_iter().zip(CLUSTERS) {
            let Some(cluster) = cluster else { continue };
            let root = self.state.path(&format!("examples/{name}"));
            let example = ExampleCluster::open(&root, &self.context.env)?;
            self.example_servers.push(example.serve(&self.context.env).await?);
            agents.push(cluster.clone());
            examples.push((cluster, example, versions));
        }
        for name in LEGACY_CLUSTERS {
            let cluster =
                self.existing_cluster(name, &self.state.path(&format!("examples/{name}")))?;
            agents.extend(cluster.agent_config.exists().then_some(cluster));
        }
        let complete = self.state.path(COMPLETE);
        let needs_setup = !complete.exists();
        // A running agent would learn of the grant only from its next heartbeat.
        let has_new_grant = needs_setup && self.grant_access().await;
        for cluster in &agents {
            let agent = self.spawn_agent(cluster, &format!("agent-{}", cluster.name))?;
            self.example_agents.push(agent);
        }
        for (agent, cluster) in self.example_agents.iter_mut().zip(&agents) {
            // To apply a grant, an agent takes its first backup.
            wait_for_agent(agent, &cluster.socket, u64::from(has_new_grant)).await?;
        }
        if needs_setup {
            let histories = examples.iter().map(|(cluster, example, versions)| {
                self.make_history(cluster, example, *versions, has_new_grant)
            });
            try_join_all(histories).await?;
            self.apply_policies().await?;
            self.revoke_destroyed_clusters().await?;
        }
        if has_new_grant {
            std::fs::write(&complete, "").map_err(|error| Error::io("write", &complete, &error))?;
        }
        self.reporter.report(&format!(
            "Started simulated Kubernetes clusters with a history of changes. In \
             {INCIDENT_CLUSTER}, someone has deleted the namespace payments."
        ))
    }

    /// Registers an example cluster unless it exists. Returns `None` if the user, or an interrupted
    /// run, has taken its name.
    async fn register_example(
        &self,
        name: &str,
        labels: [&str; 2],
        leader: usize,
    ) -> Result<Option<DemoCluster>> {
        let directory = format!("examples/{name}");
        let root = self.state.path(&directory);
        let cluster = self.existing_cluster(name, &root)?;
        if cluster.agent_config.exists() {
            return Ok(Some(cluster));
        }
        // The demo triggers each backup, so the agent needs no watches.
        let source = json!({"kind": "kubernetes", "kubeconfig": format!("../{KUBECONFIG}"), "on_change": false});
        self.state.destroy(&directory)?;
        client::files::private::make_directory(&root)?;
        match self.register(name, &root, json!([source]), &labels, leader).await {
            Err(error) if error.code() == Code::AlreadyExists => Ok(None),
            registered => registered.map(Some),
        }
    }

    /// Backs up the current version of a cluster, and each later one up to `versions`.
    async fn make_history(
        &self,
        cluster: &DemoCluster,
        example: &ExampleCluster,
        versions: usize,
        has_first_backup: bool,
    ) -> Result<()> {
        let back_up = ["backup", "now", "--config"].map(OsStr::new);
        loop {
            let version = example.versions()?;
            if version > 1 || !has_first_backup {
                self.runner
                    .run(back_up.into_iter().chain([cluster.agent_config.as_os_str()]))
                    .await?;
            }
            if version == 1 && cluster.name == INCIDENT_CLUSTER {
                // A suggested command reads this backup.
                let first = format!("{INCIDENT_CLUSTER}@1");
                self.runner.run(["backup", "hold", &first, "--until", "30d"]).await?;
            }
            if version >= versions {
                return Ok(());
            }
            example.change(&self.context.env)?;
        }
    }

    /// Applies the example policies, unless the user has applied their own.
    async fn apply_policies(&self) -> Result<()> {
        if self.runner.run(["policy", "show"]).await?["in_force"].is_null() {
            let file = self.state.path("examples/policies.yaml");
            std::fs::write(&file, POLICIES).map_err(|error| Error::io("write", &file, &error))?;
            self.runner.run(["policy".as_ref(), "apply".as_ref(), file.as_os_str()]).await?;
        }
        Ok(())
    }

    /// Revokes the clusters that `--tour` and `--once` have left without an agent, so that `status`
    /// does not report them as problems. Their backups remain.
    async fn revoke_destroyed_clusters(&self) -> Result<()> {
        // Only those runs write to this log, so it names none of the user's clusters.
        let destroyed: Vec<String> = events::named(&self.state.log("agent"), "agent_ready")
            .iter()
            .filter_map(|it| it["cluster"].as_str().map(str::to_owned))
            .filter(|it| *it != self.cluster.name)
            .collect();
        if destroyed.is_empty() {
            return Ok(());
        }
        let clusters = self.runner.run(["cluster", "list"]).await?;
        for cluster in clusters.as_array().into_iter().flatten() {
            let name = string_field(cluster, "name")?;
            if destroyed.contains(&name) && cluster["revoked"] == false {
                self.runner.run(["cluster", "revoke", name.as_str()]).await?;
            }
        }
        Ok(())
    }

    /// Gives the demo user a personal key for all clusters, so that commands need no key flags.
    /// Returns whether the grant was signed.
    async fn grant_access(&self) -> bool {
        let key = self.state.path("operator").join(RECOVERY_KEY);
        // Unlike --no-wait, a timeout also shares the keys of destroyed clusters.
        for command in ["access init", "access grant dev --all --yes --timeout 1s"] {
            let arguments = command.split(' ').chain(["--recovery-key"]).map(OsStr::new);
            // The result is partial because the agents have not started yet.
            if let Err(error) = self.runner.run(arguments.chain([key.as_os_str()])).await
                && error.code() != Code::Partial
            {
                // The user may have changed the keys or the clusters of an existing demo.
                self.context.screen.warn(&format!(
                    "cannot grant the demo user access to all clusters: {}; pass --recovery-key \
                     operator/{RECOVERY_KEY} to commands that decrypt backups",
                    error.cli_message()
                ));
                return false;
            }
        }
        true
    }
}

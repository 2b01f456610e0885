//! Adds labeled Kubernetes clusters with policies and a history of changes, so that the web UI and
//! the suggested commands have a fleet to show.

use std::ffi::OsStr;

use client::{Error, Result};
use futures::future::try_join_all;
use proto_types::Code;
use serde_json::json;

use super::wait_for_session;
use crate::dev::demo::{Demo, DemoCluster};
use crate::dev::example_cluster::{ExampleCluster, KUBECONFIG};
use crate::dev::state::RECOVERY_KEY;

/// The cluster whose history ends with the deletion of the namespace `payments`.
pub(crate) const INCIDENT_CLUSTER: &str = "prod-eu";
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
const COMPLETE: &str = "examples/complete";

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
        let (mut agents, mut examples) = (Vec::new(), Vec::new());
        for (name, labels, versions) in CLUSTERS {
            let directory = format!("examples/{name}");
            let root = self.state.path(&directory);
            let cluster = self.existing_cluster(name, &root)?;
            if !cluster.agent_config.exists() {
                self.state.destroy(&directory)?;
                // The demo triggers each backup, so the agent needs no watches.
                let source = json!({"kind": "kubernetes", "kubeconfig": format!("../{KUBECONFIG}"), "on_change": false});
                match self.register(name, &root, source, &labels).await {
                    // The user, or an interrupted run, has taken the name.
                    Err(error) if error.code() == Code::AlreadyExists => continue,
                    registered => registered?,
                };
            }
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
        for cluster in &agents {
            let agent = self.spawn_agent(cluster, &format!("agent-{}", cluster.name))?;
            wait_for_session(self.example_agents.push_mut(agent), &cluster.socket).await?;
        }
        let complete = self.state.path(COMPLETE);
        if !complete.exists() {
            let histories = examples
                .iter()
                .map(|(cluster, example, versions)| self.make_history(cluster, example, *versions));
            try_join_all(histories).await?;
            self.apply_policies().await?;
            match self.grant_access().await {
                Ok(()) => std::fs::write(&complete, "")
                    .map_err(|error| Error::io("write", &complete, &error))?,
                // The user may have changed the keys or the clusters of an existing demo.
                Err(error) => self.context.screen.warn(&format!(
                    "cannot grant the demo user access to all clusters: {}; pass --recovery-key \
                     operator/{RECOVERY_KEY} to commands that decrypt backups",
                    error.cli_message()
                )),
            }
        }
        self.reporter.report(&format!(
            "Started simulated Kubernetes clusters with a history of changes. In \
             {INCIDENT_CLUSTER}, someone has deleted the namespace payments."
        ))
    }

    /// Backs up the current version of a cluster, and each later one up to `versions`.
    async fn make_history(
        &self,
        cluster: &DemoCluster,
        example: &ExampleCluster,
        versions: usize,
    ) -> Result<()> {
        let back_up = ["backup", "now", "--config"].map(OsStr::new);
        loop {
            self.runner.run(back_up.into_iter().chain([cluster.agent_config.as_os_str()])).await?;
            let version = example.versions()?;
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

    /// Gives the demo user a personal key for all clusters, so that commands need no key flags.
    async fn grant_access(&self) -> Result<()> {
        let key = self.state.path("operator").join(RECOVERY_KEY);
        for command in ["access init", "access grant dev --all --yes"] {
            let arguments = command.split(' ').chain(["--recovery-key"]).map(OsStr::new);
            self.runner.run(arguments.chain([key.as_os_str()])).await?;
        }
        Ok(())
    }
}

//! Adds labeled clusters with policies and a history of changes, so that the web UI has a fleet to show.

use std::path::Path;

use client::{Error, Result};
use futures::future::try_join_all;
use proto_types::Code;

use super::wait_for_session;
use crate::dev::demo::{Demo, DemoCluster};
use crate::dev::files::examples;

/// The name and labels of each cluster, and the number of [`CHANGES`] that have reached it.
const CLUSTERS: [(&str, [&str; 2], usize); 4] = [
    ("rotterdam", ["env=prod", "region=eu"], 4),
    ("oakland", ["env=prod", "region=us"], 2),
    ("singapore", ["env=prod", "region=asia"], 1),
    ("drydock", ["env=staging", "region=eu"], 5),
];

/// The file, the old text and the new text of each change. A backup follows each of them.
const CHANGES: [(&str, &str, &str); 5] = [
    ("apps/berths/deployment.yaml", "api:3.2.0", "api:3.3.1"),
    ("apps/tariffs/configmap.yaml", "coaster,120", "coaster,135"),
    (examples::SECRET, examples::PASSWORD.0, examples::PASSWORD.1),
    ("apps/berths/deployment.yaml", "replicas: 2", "replicas: 5"),
    ("apps/berths/configmap.yaml", "LOG_LEVEL: info", "LOG_LEVEL: debug"),
];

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
    /// Starts the agents of the example clusters, and creates the clusters that do not exist yet.
    pub(crate) async fn start_example_clusters(&mut self) -> Result<()> {
        self.reporter.begin("starting the example clusters");
        let mut created = Vec::new();
        for (name, labels, changes) in CLUSTERS {
            let directory = format!("examples/{name}");
            let root = self.state.path(&directory);
            let cluster = self.existing_cluster(name, &root)?;
            if !cluster.agent_config.exists() {
                self.state.destroy(&directory)?;
                examples::write(&root.join("source"))?;
                match self.register(name, &root, &examples::KEYS, &labels).await {
                    // The user, or an interrupted run, has taken the name.
                    Err(error) if error.code() == Code::AlreadyExists => continue,
                    registered => created.push((registered?, root.join("source"), changes)),
                }
            }
            let agent = self.spawn_agent(&cluster, &format!("agent-{name}"))?;
            wait_for_session(self.example_agents.push_mut(agent), &cluster.socket).await?;
        }
        try_join_all(
            created
                .iter()
                .map(|(cluster, source, changes)| self.make_history(cluster, source, *changes)),
        )
        .await?;
        if let Some((first, ..)) = created.first() {
            self.protect_examples(&first.name).await?;
        }
        self.reporter
            .report("Started more example clusters, with policies and a history of changes.")
    }

    async fn make_history(
        &self,
        cluster: &DemoCluster,
        source: &Path,
        changes: usize,
    ) -> Result<()> {
        let back_up = [
            "backup".as_ref(),
            "now".as_ref(),
            "--config".as_ref(),
            cluster.agent_config.as_os_str(),
        ];
        self.runner.run(back_up).await?;
        for (file, old, new) in &CHANGES[..changes] {
            examples::replace(&source.join(file), old, new)?;
            self.runner.run(back_up).await?;
        }
        Ok(())
    }

    /// Holds a backup, and applies the example policies unless the user has applied their own.
    async fn protect_examples(&self, cluster: &str) -> Result<()> {
        self.runner.run(["backup", "hold", &format!("{cluster}@1"), "--until", "30d"]).await?;
        if self.runner.run(["policy", "show"]).await?["in_force"].is_null() {
            let file = self.state.path("examples/policies.yaml");
            std::fs::write(&file, POLICIES).map_err(|error| Error::io("write", &file, &error))?;
            self.runner.run(["policy".as_ref(), "apply".as_ref(), file.as_os_str()]).await?;
        }
        Ok(())
    }
}

//! Tests of a fleet and its object store in virtual time.

mod accidents;
mod cost;

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use storage::bucket::Bucket;
use storage_testing::bucket::{SimObjects, SimRequestOutcome};
use tests::cli::CliOutput;
use tests::{BootstrappedFleet, Cli, text, until};

use crate::access::enroll::{EnrolledAgent, cluster_token, loopback};

/// Three coordinators, an in-memory object store and the cluster `harbour`.
struct SimulatedFleet {
    agent: EnrolledAgent,
    /// The admin, whose login survives the loss of the coordinators.
    admin: Cli,
    store: SimObjects,
    url: String,
    /// Declared last, because it removes the directory.
    fleet: BootstrappedFleet,
}

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

impl SimulatedFleet {
    async fn start(keep_last: u32) -> Self {
        let mut fleet = BootstrappedFleet::prepare(loopback(3)).await;
        let [settings, policy, bucket, login] = ["settings.toml", "policy.yaml", "bucket", "admin"]
            .map(|it| fleet.directory().join(it));
        let url = format!("file://{}", text(&bucket));
        let store = SimObjects::new(Arc::new(|| SimRequestOutcome::Answered));
        Bucket::simulate(&url, store.bucket());
        // Snapshots need multipart uploads, which this store lacks.
        let sections = "[snapshots]\nschedule = \"never\"\n[retention]\ngrace_seconds = 0";
        std::fs::write(&settings, format!("[bucket]\nurl = {url:?}\n{sections}\n")).unwrap();
        let rules =
            format!("{{name: all, clusters: {{}}, keep: {{last: {keep_last}, yearly: 1}}}}");
        std::fs::write(&policy, format!("version: 1\npolicies: [{rules}]\n")).unwrap();
        let _ =
            fleet.init(&["--settings", text(&settings), "--policy", text(&policy)]).await.success();
        fleet.start_first_host().await;
        for host in [1, 2] {
            fleet.join_and_promote(host).await;
        }
        std::fs::create_dir(&login).unwrap();
        for file in
            std::fs::read_dir(fleet.user_dir()).unwrap().flatten().filter(|it| it.path().is_file())
        {
            std::fs::copy(file.path(), login.join(file.file_name())).unwrap();
        }
        let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
        let _ = agent.enroll(&cluster_token(&fleet, &["harbour"]).await, &[]).await.success();
        agent.start().await;
        Self { agent, admin: Cli::with_user_dir(&login), store, url, fleet }
    }

    fn path(&self, name: &str) -> String {
        text(&self.fleet.directory().join(name)).to_owned()
    }

    async fn run(&self, command: &str) -> CliOutput {
        self.admin.run(&Vec::from_iter(command.split_whitespace())).await
    }

    async fn json(&self, command: &str) -> Value {
        self.run(command).await.success().json()
    }

    /// Backs up a `file` with this content, and returns the backup's number.
    async fn back_up(&self, content: &str) -> u64 {
        std::fs::write(self.agent.directory.with_extension("source").join("file"), content)
            .unwrap();
        let committed = until("the agent commits a backup", async || {
            Some(self.agent.backup().await).filter(|output| output.exit == 0)
        });
        committed.await.json()["sequence"].as_u64().unwrap()
    }
}

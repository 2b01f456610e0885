//! Tests central management with real agents: backup tasks, and schedules from policies.

use std::time::Duration;

use proto::identity::Role;
use proto::v1;
use proto::v1::tasks_client::TasksClient;
use proto_types::Code;
use serde_json::{Value, json};
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::{until, until_true, until_with_timeout};
use tests::{Agent, Cli, Fleet, GrpcResultExt, RawCluster};

use crate::kubernetes::backup::newest;

async fn enroll(fleet: &Fleet, cluster: &str, label: &str) -> Agent {
    let source = fleet.scratch(cluster);
    std::fs::write(source.join("file"), cluster).unwrap();
    let agent = Agent::enroll_labeled(fleet, cluster, &source, &[label]).await;
    agent.backup().await;
    agent
}

/// Returns the cluster and the state of each run.
fn states(task: &Value) -> Value {
    let runs = task["runs"].as_array().unwrap_or_else(|| panic!("{task}"));
    runs.iter().map(|run| (run["cluster"].as_str().unwrap(), run["state"].clone())).collect()
}

async fn create(cli: &Cli, command: &[&str]) -> String {
    cli.json(&[command, &["--no-wait"]].concat()).await["task"].to_string()
}

async fn apply_policy(fleet: &Fleet, policies: &str) {
    let file = fleet.scratch("policy").join("fleet.yaml");
    std::fs::write(&file, format!("policies: {policies}\n")).unwrap();
    fleet.admin_cli().json(&["policy", "apply", file.to_str().unwrap()]).await;
}

async fn protection(fleet: &Fleet, cluster: &str) -> v1::ClusterProtection {
    let status = fleet.status(fleet.running()[0]).await;
    let mut clusters = status.clusters.into_iter().filter_map(|status| status.cluster);
    clusters.find(|row| row.name == cluster).and_then(|row| row.protection).unwrap_or_default()
}

#[tests::simulated(second_tier)]
async fn task_backs_up_selected_clusters_once_and_names_failures() {
    let mut fleet = Fleet::start().await;
    let (harbour, mut quay, lab) = tokio::join!(
        enroll(&fleet, "harbour", "env=prod"),
        enroll(&fleet, "quay", "env=prod"),
        enroll(&fleet, "lab", "env=test")
    );
    let cli = fleet.admin_cli();
    let production = cli.json(&["backup", "now", "-l", "env=prod"]).await;
    assert_eq!(states(&production), json!({"harbour": "succeeded", "quay": "succeeded"}));
    assert_eq!(production["runs"][0]["point"], "harbour@2");
    assert_eq!(newest(&lab).await, 1);

    // One agent is offline, and another cannot read its source.
    quay.stop().await;
    std::fs::remove_dir_all(&lab.source).unwrap();
    let command = ["backup", "now", "--cluster", "quay", "--expire-after", "10s"];
    let (expired, failed) =
        tokio::join!(cli.run(&command), cli.run(&["backup", "now", "--cluster", "lab"]));
    for (output, cluster) in [(expired, "quay"), (failed, "lab")] {
        let (code, message) = output.error();
        assert!(code == "PARTIAL" && message.contains(cluster), "{code} {message}");
    }

    // A canceled task never runs. An open one outlasts the leader, and runs once.
    let canceled = create(&cli, &["backup", "now", "--cluster", "quay"]).await;
    assert_eq!(
        states(&cli.json(&["task", "cancel", &canceled]).await),
        json!({"quay": "canceled"})
    );
    let open = create(&cli, &["backup", "now", "--cluster", "quay"]).await;
    let leader = fleet.leader().await;
    fleet.node_mut(leader).kill();
    quay.start().await;
    let done = cli.json(&["task", "show", &open, "--wait"]).await;
    assert_eq!(done["runs"][0]["point"], "quay@3");
    quay.stop().await;
    quay.start().await;
    let last = cli.json(&["backup", "now", "--cluster", "quay", "--cluster", "harbour"]).await;
    assert_eq!((&last["runs"][1]["point"], newest(&harbour).await), (&json!("quay@4"), 3));

    let listed = cli.json(&["task", "list", "--cluster", "quay"]).await;
    let listed: Vec<_> =
        listed["tasks"].as_array().unwrap().iter().map(|it| &it["state"]).collect();
    assert_eq!(listed, ["succeeded", "succeeded", "failed", "failed", "succeeded"]);
    for (action, count) in
        [("create-task", 6), ("cancel-task", 1), ("expire-task", 1), ("fail-task", 1)]
    {
        let events = cli.json(&["audit", "list", "--action", action]).await;
        assert_eq!(events.as_array().unwrap().len(), count, "{action}: {events}");
    }
    let viewer = fleet.user(Role::Viewer);
    let viewer = Cli::for_fleet(&fleet.scratch("viewer"), &fleet.addresses(), viewer.files());
    for (cli, command, code) in [
        (&viewer, "backup now --all", Code::PermissionDenied),
        (&cli, "backup now -l env=none", Code::NothingMatches),
        (&cli, "backup now --cluster nowhere", Code::ClusterNotFound),
        (&cli, "backup now nowhere", Code::ClusterNotFound),
        (&cli, "drill nowhere", Code::ClusterNotFound),
        (&cli, "backup now --cluster quay --full", Code::InvalidArgument),
        (&cli, "backup now --cluster quay --expire-after 1s", Code::InvalidArgument),
        (&cli, "task show 1", Code::NothingMatches),
        (&cli, &format!("task cancel {open}"), Code::Conflict),
    ] {
        cli.run(&command.split(' ').collect::<Vec<_>>()).await.assert_refused(command, code, &[]);
    }
}

#[tests::simulated(second_tier)]
async fn invariant_m1_policy_only_adds_to_the_agents_schedule() {
    use v1::PolicyStatus;
    let mut fleet = Fleet::start_single().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("file"), "text").unwrap();
    let tables = format!(
        "[backups]\nschedule = \"0 0 1 1 *\"\n[[sources]]\nkind = \"directory\"\npath = {source:?}\n"
    );
    let mut agent = Agent::enroll_with(&fleet, "harbour", &source, &tables).await;
    let config = std::fs::read(agent.config()).unwrap();
    until_true("the first backup", async || newest(&agent).await > 0).await;
    let wait_for_status = async |fleet: &Fleet, wanted: PolicyStatus| {
        until(wanted.as_str_name(), async || {
            Some(protection(fleet, "harbour").await).filter(|it| it.status() == wanted)
        })
        .await
    };

    apply_policy(&fleet, r#"[{name: often, clusters: {}, schedule: "* * * * *", rpo: 1h}]"#).await;
    let applied = wait_for_status(&fleet, PolicyStatus::Applied).await;
    assert_eq!(applied.agent_schedule.unwrap().pattern, "0 0 1 1 *");

    // The agent keeps the schedule while it is down and the coordinators are unreachable.
    let before = newest(&agent).await;
    fleet.stop_all().await;
    agent.stop().await;
    let saved = std::fs::read_to_string(agent.directory().join("policy.json")).unwrap();
    assert!(saved.contains("* * * * *"), "{saved}");
    agent.start().await;
    fleet.start_and_wait().await;
    until_with_timeout(Duration::from_secs(180), "a scheduled backup", async || {
        (newest(&agent).await > before).then_some(())
    })
    .await;

    apply_policy(&fleet, "[]").await;
    let removed = wait_for_status(&fleet, PolicyStatus::Unspecified).await;
    assert_eq!(removed.agent_schedule.unwrap().pattern, "0 0 1 1 *");
    assert_eq!(std::fs::read(agent.config()).unwrap(), config);
}

#[tests::simulated]
async fn invariant_m1_agent_limits_the_rate_of_requests() {
    let fleet = tests::SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("file"), "text").unwrap();
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    agent.backup().await;
    let mut tasks = Vec::new();
    for _ in 0..6 {
        tasks.push(create(&agent.cli, &["drill", "--cluster", &agent.cluster]).await);
    }
    agent.cli.json(&["task", "show", &tasks[4], "--wait"]).await;
    let delayed = "too many requests from the coordinators; delaying this one";
    until_true(delayed, async || agent.log().events().iter().any(|event| event.is(delayed))).await;
    assert_eq!(agent.backup().await, 2, "the agent's own backups are not limited");
    assert_eq!(agent.cli.json(&["task", "show", &tasks[5]]).await["state"], "running");
}

#[tests::simulated]
async fn task_ends_with_a_backup_through_a_coordinator_that_is_catching_up() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"first")]).await;
    let (cli, agent) = (fleet.admin_cli(), &harbour.party);
    // Only an agent that reports its version gets tasks.
    let open = v1::OpenAgentSessionRequest {
        write_id: Some(agent.write_id()),
        instance_id: vec![7; 16].into(),
        agent: Some(v1::AgentVersion { version: "0.2.0".to_owned(), level: 8 }),
    };
    let session = agent.backup(&fleet.address(1)).open_agent_session(open).await.answer();
    harbour.epoch = session.unwrap().epoch;
    let task = create(&cli, &["backup", "now", "--cluster", "harbour"]).await;
    let (id, write_id) = (task.parse().unwrap(), Some(agent.write_id()));
    let start = v1::UpdateTaskRequest { write_id, epoch: harbour.epoch, id, error: String::new() };
    let started = TasksClient::new(agent.channel(&fleet.address(1))).update_task(start).await;
    assert!(started.answer().unwrap().running);

    let joining = fleet.add_node().await;
    let address = fleet.address(joining);
    let mut status = fleet.user(Role::Viewer).fleet(&address);
    // `until` would poll too slowly to reach the node before it has the log.
    let level = loop {
        let request = v1::GetStatusRequest { stale: true, brief: true };
        match status.get_status(request).await.answer() {
            Ok(status) => break status.level,
            Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    };
    assert!(level <= 1, "the node must not know the fleet's level yet");
    let request = v1::CommitPointRequest {
        requested: true,
        tasks: vec![id],
        ..harbour.unchanged_request(agent.write_id())
    };
    until("the backup is committed", async || harbour.commit(&address, request.clone()).await.ok())
        .await;
    assert_eq!(states(&cli.json(&["task", "show", &task]).await), json!({"harbour": "succeeded"}));
}

#[tests::simulated(second_tier)]
async fn task_runs_after_the_coordinators_are_restored() {
    let mut fleet = Fleet::start().await;
    let _agent = enroll(&fleet, "harbour", "env=prod").await;
    let (cli, key) = (fleet.admin_cli(), fleet.recovery_files());
    let snapshot = fleet.scratch("files").join("fleet.snapshot");
    let (snapshot, key) = (snapshot.to_str().unwrap(), key.to_str().unwrap());
    cli.json(&["snapshot", "save", snapshot, "--include-bundles"]).await;
    fleet.stop_all().await;
    for id in tests::fleet::NODES {
        std::fs::remove_dir_all(fleet.node(id).data()).unwrap();
    }
    fleet.start_and_wait().await;
    cli.json(&["snapshot", "restore", snapshot, "--recovery-key", key]).await;
    let task = cli.json(&["backup", "now", "--cluster", "harbour"]).await;
    assert_eq!(states(&task), json!({"harbour": "succeeded"}));
}

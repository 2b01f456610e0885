//! Multi-host tests using network namespaces. Each of three coordinators has its own namespace and
//! address, and the agent runs in a fourth.

use std::path::Path;

use proto::identity::Principal as Who;
use tests::agent::{SCHEDULE_NEVER, text};
use tests::cli::{Cli, CliOutput};
use tests::faults::netns::NamespaceNetwork;
use tests::fleet::SLOW_ELECTIONS;
use tests::host::process::Process;
use tests::skip::skip;
use tests::wait::until_true;
use tests::{BootstrappedFleet, CoordinatorHost, until};

use crate::recovery::snapshot::wait_for_partial_snapshot;
use tests::faults::crash_points::noise;

const AGENT: u8 = 4;

fn host(net: &NamespaceNetwork, root: &Path, number: u8) -> CoordinatorHost {
    let address = format!("{}:7401", NamespaceNetwork::ip_of(number));
    CoordinatorHost::in_namespace(root, u64::from(number), &net.host(number), &address)
}

/// An agent's directory and process on the fourth host.
struct NamespacedAgent {
    host: CoordinatorHost,
    _process: Process,
}

impl NamespacedAgent {
    async fn start(fleet: &BootstrappedFleet, host: CoordinatorHost, source: &Path) -> Self {
        let path = |path: &Path| path.to_str().expect("UTF-8").to_owned();
        let directory = path(host.directory());
        let made = host.run(&["agent", "init", "--dir", &directory]).await.success().json();
        let signing = text(&made, "signing_public_key");
        let arguments = ["cluster", "register", "harbour", "--signing-key", &signing];
        let registered = fleet.json(0, &arguments).await;
        let id = text(&registered, "cluster_id").parse().expect("an id");
        let tls = fleet.certify("agent", Who::Agent(id));
        let addresses: Vec<_> = fleet.hosts.iter().map(CoordinatorHost::address).collect();
        let config = format!(
            "cluster = \"harbour\"\ncoordinators = {addresses:?}\nstate_dir = \".\"\n\
             recovery_key = \"{}\"\n[tls]\nca = \"{}\"\ncertificate = \"{}\"\nkey = \"{}\"\n\
             {SCHEDULE_NEVER}[[sources]]\nkind = \"directory\"\npath = \"{}\"\n",
            fleet.directory().join("keys/recovery.pub").display(),
            tls.ca.display(),
            tls.certificate.display(),
            tls.key.display(),
            source.display(),
        );
        std::fs::write(host.directory().join("agent.toml"), config).expect("a file");
        let mut command = host.command(&["--log", "json", "agent", "run", "--stop-with-stdin"]);
        command.arg("--config").arg(host.directory().join("agent.toml"));
        let log = host.directory().join("log.json");
        Self { _process: Process::start("agent", &mut command, &log), host }
    }

    async fn run(&self, arguments: &[&str]) -> CliOutput {
        let mut command = self.host.command(arguments);
        command.arg("--config").arg(self.host.directory().join("agent.toml"));
        Cli::finish(command).await
    }

    /// Takes a backup, retrying while the fleet is unavailable, and returns its sequence number.
    async fn backup(&self) -> u64 {
        let done = until("a backup", async || {
            let done = self.run(&["backup", "now"]).await;
            // The agent has not started yet, or a leader election is in progress.
            (done.exit != 3).then_some(done)
        })
        .await;
        done.success().json()["sequence"].as_u64().expect("a number")
    }
}

#[tests::second_tier]
async fn hosts_three_survive_leader_partition() {
    let Some(net) = NamespaceNetwork::create(AGENT) else {
        skip(
            "hosts_three_survive_leader_partition",
            "network namespaces are not permitted to this user",
        );
        return;
    };
    let mut fleet = BootstrappedFleet::bootstrap(|root| {
        (1..=3).map(|number| host(&net, root, number)).collect()
    })
    .await;
    fleet.join_and_promote(1).await;
    fleet.join_and_promote(2).await;
    let source = fleet.directory().join("source");
    std::fs::create_dir(&source).expect("made");
    std::fs::write(source.join("a"), "before").expect("written");
    let agent = NamespacedAgent::start(&fleet, host(&net, fleet.directory(), AGENT), &source).await;
    assert_eq!(agent.backup().await, 1);

    // Partition the leader, which keeps running.
    let nodes = fleet.json(0, &["node", "list"]).await["nodes"].clone();
    let nodes = nodes.as_array().expect("nodes");
    let leader = nodes.iter().position(|node| node["leader"] == true).expect("a leader");
    let cut = u8::try_from(leader + 1).expect("three");
    net.disconnect(cut);
    let other = (leader + 1) % 3;
    std::fs::write(source.join("a"), "after").expect("written");
    assert_eq!(agent.backup().await, 2);
    let status = fleet.json(other, &["status"]).await;
    assert_ne!(status["leader_id"], u64::from(cut), "{status}");
    let node = &status["nodes"][leader];
    assert_eq!((&node["node_id"], &node["reachable"]), (&u64::from(cut).into(), &false.into()));

    net.reconnect(cut);
    until_true("the one that was cut off has everything", async || {
        let done = fleet.run_as_admin(other, &["node", "list"]).await;
        if done.exit != 0 {
            return false;
        }
        let node = done.json()["nodes"][leader].clone();
        node["reachable"] == true && node["missing_bundles"] == 0 && node["lag"] == 0
    })
    .await;
    // With another node down, the reconnected one is needed for a quorum.
    fleet.hosts[other].kill();
    let to = fleet.directory().join("restored");
    let key = agent.host.directory().join("kek.key");
    let arguments = ["restore", "--cluster", "harbour", "--to"];
    let mut command = fleet.hosts[leader].command(&["--user-dir"]);
    command.arg(fleet.user_dir()).args(arguments).arg(&to).arg("--kek").arg(key);
    let _ = Cli::finish(command).await.success();
    assert_eq!(std::fs::read_to_string(to.join("a")).expect("restored"), "after");
}

/// A partitioned leader can never complete a snapshot, however long it keeps streaming.
#[tests::second_tier]
async fn invariant_s1_partitioned_leader_cannot_finish_snapshot() {
    const WHAT: &str = "invariant_s1_partitioned_leader_cannot_finish_snapshot";
    let Some(net) = NamespaceNetwork::create(AGENT) else {
        skip(WHAT, "network namespaces are not permitted to this user");
        return;
    };
    if let Err(reason) = net.try_partition(&[]) {
        skip(WHAT, &reason);
        return;
    }
    let mut fleet =
        BootstrappedFleet::prepare(|root| (1..=3).map(|number| host(&net, root, number)).collect())
            .await;
    // Only the partition may change the leader.
    let settings = fleet.directory().join("settings.toml");
    std::fs::write(&settings, format!("[raft]\n{SLOW_ELECTIONS}")).expect("written");
    let _ = fleet.init(&["--settings", &settings.display().to_string()]).await.success();
    fleet.start_first_host().await;
    fleet.join_and_promote(1).await;
    fleet.join_and_promote(2).await;
    let source = fleet.directory().join("source");
    std::fs::create_dir(&source).expect("made");
    // Larger than all buffers between the leader's disk and the output file.
    std::fs::write(source.join("a"), noise(40 << 20, 7)).expect("written");
    let agent = NamespacedAgent::start(&fleet, host(&net, fleet.directory(), AGENT), &source).await;
    assert_eq!(agent.backup().await, 1);

    let leader = fleet.json(0, &["status"]).await["leader_id"].as_u64().expect("a leader");
    let cut = u8::try_from(leader).expect("three");
    let others: Vec<u8> = (1..=3).filter(|number| *number != cut).collect();
    // The CLI that saves the snapshot can reach all three nodes, and tries the leader first.
    let user_at = |name: &str, order: &[u8]| {
        let addresses = order.iter().map(|n| fleet.hosts[usize::from(*n) - 1].address().to_owned());
        let directory = fleet.directory().join(name);
        let _ = Cli::for_fleet(&directory, &addresses.collect::<Vec<_>>(), &fleet.admin());
        directory
    };
    let out = fleet.directory().join("cut.snapshot");
    let mut saver = agent.host.command(&["--user-dir"]);
    saver.arg(user_at("saver", &[cut, others[0], others[1]]));
    saver.args(["snapshot", "save", "--include-bundles", "--limit-rate", "2000000"]).arg(&out);
    let saving = tokio::spawn(Cli::finish(saver));
    wait_for_partial_snapshot(&out).await;
    let both_ways = others.iter().flat_map(|other| [(cut, *other), (*other, cut)]);
    net.partition(&both_ways.collect::<Vec<_>>());
    let user_dir = user_at("writer", &others);
    let key = hex::encode([7; 32]);
    until_true("the others have a leader, and write", async || {
        let mut writer = agent.host.command(&["--user-dir"]);
        writer.arg(&user_dir).args(["cluster", "register", "quay", "--signing-key", &key]);
        Cli::finish(writer).await.exit == 0
    })
    .await;
    assert!(!out.exists(), "the old leader is still asked");

    let saved = saving.await.expect("it ends").success().json();
    assert_ne!(saved["leader_id"], leader, "{saved}");
    assert!(saved["retries"].as_u64() >= Some(1), "{saved}");
    assert_eq!((&saved["verdict"], &saved["state"]["clusters"]), (&"good".into(), &2.into()));
    net.partition(&[]);
}

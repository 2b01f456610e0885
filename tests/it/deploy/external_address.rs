//! Tests coordinators that agents and users reach only through TLS passthrough proxies.

use std::path::Path;

use client::access::tokens::enroll::EnrollToken;
use serde_json::Value;
use tests::cli::Cli;
use tests::host::ports::Port;
use tests::wait::until_true;
use tests::{BootstrappedFleet, text};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::rustls::server::Acceptor;

use crate::access::enroll::{EnrolledAgent, cluster_token, loopback};

const HOST: &str = "localhost";

/// Forwards only connections with the SNI `HOST`, like a Gateway with one TLS route.
struct PassthroughProxy(Port);

impl PassthroughProxy {
    async fn start(backend: &str) -> Self {
        let (port, backend) = (Port::reserve(), backend.to_owned());
        let listener = TcpListener::bind(port.address()).await.expect("a reserved port is free");
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, backend.clone()));
            }
        });
        Self(port)
    }

    fn address(&self) -> String {
        format!("{HOST}:{}", self.0.number())
    }
}

async fn forward(mut client: TcpStream, backend: String) -> Option<()> {
    let mut record = vec![0; 5];
    client.read_exact(&mut record).await.ok()?;
    record.resize(5 + usize::from(u16::from_be_bytes([record[3], record[4]])), 0);
    client.read_exact(&mut record[5..]).await.ok()?;
    let mut acceptor = Acceptor::default();
    acceptor.read_tls(&mut record.as_slice()).ok()?;
    if acceptor.accept().ok()??.client_hello().server_name() != Some(HOST) {
        return None;
    }
    let mut server = TcpStream::connect(backend).await.ok()?;
    client.set_nodelay(true).and(server.set_nodelay(true)).ok()?;
    server.write_all(&record).await.ok()?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.ok().map(drop)
}

fn start(fleet: &mut BootstrappedFleet, host: usize, proxy: &PassthroughProxy) {
    fleet.hosts[host]
        .start_with(vec![("STRONGROOM_COORDINATOR_EXTERNAL_ADDRESS", proxy.address())]);
}

/// Returns the loopback addresses in a file, in order. A missing file has none.
fn addresses_in(path: &Path) -> Vec<String> {
    let content = std::fs::read_to_string(path).unwrap_or_default();
    let lines = content.lines().filter(|line| !line.starts_with('#'));
    let words = lines.flat_map(|line| line.split('"'));
    let is_address = |word: &&str| word.starts_with(HOST) || word.starts_with("127.");
    words.filter(is_address).map(str::to_owned).collect()
}

fn node_fields(status: &Value, field: &str) -> Vec<String> {
    let nodes = status["nodes"].as_array().expect("a list of nodes");
    nodes.iter().map(|node| node[field].as_str().unwrap_or_default().to_owned()).collect()
}

#[tests::second_tier]
async fn agents_and_users_get_only_external_addresses() {
    let mut fleet = BootstrappedFleet::prepare(loopback(3)).await;
    let mut proxies = Vec::new();
    for host in &fleet.hosts {
        proxies.push(PassthroughProxy::start(host.address()).await);
    }
    let external: Vec<_> = proxies.iter().map(PassthroughProxy::address).collect();
    let internal: Vec<_> = fleet.hosts.iter().map(|host| host.address().to_owned()).collect();
    let _ = fleet.init(&[]).await.success();
    start(&mut fleet, 0, &proxies[0]);
    fleet.wait_until_serving().await;
    for host in [1, 2] {
        let token = fleet.token(host, &[]).await;
        let _ = fleet.join(host, &token).await.success();
        let config = fleet.hosts[host].text("coordinator.toml");
        assert!(!config.contains(&external[0]), "coordinators use Raft addresses: {config}");
        start(&mut fleet, host, &proxies[host]);
        fleet.json(0, &["node", "promote", fleet.hosts[host].name()]).await;
    }

    let token = cluster_token(&fleet, &["harbour"]).await;
    assert_eq!(EnrollToken::from_text(&token).expect("a token").coordinators, external);
    let mut agent = EnrolledAgent::in_directory(&fleet, "agent");
    let _ = agent.enroll(&token, &[]).await.success();
    assert_eq!(addresses_in(&agent.directory.join("agent.toml")), external);
    agent.start().await;
    let _ = agent.backup().await.success();
    // A slow machine may miss the first confirmation.
    until_true("a second coordinator confirms a backup", async || {
        let _ = agent.backup().await.success();
        let count = |event| agent.log().named(event).len();
        count("points_unconfirmed") == count("points_confirmed")
    })
    .await;
    let agent_cache = agent.directory.join("state/coordinators.met");
    assert_eq!(addresses_in(&agent_cache), [""; 0]);

    let added = fleet.json(0, &["user", "add", "alice", "--role", "viewer"]).await;
    let (token, user_dir) =
        (added["token"].as_str().expect("a token"), fleet.directory().join("alice"));
    let _ = Cli::without_user()
        .run(&["user", "enroll", token, "--dir", text(&user_dir)])
        .await
        .success();
    assert_eq!(addresses_in(&user_dir.join("operator.toml")), external);
    let alice = Cli::with_user_dir(&user_dir);
    let status = alice.json(&["status"]).await;
    assert_eq!(node_fields(&status, "address"), internal);
    assert_eq!(node_fields(&status, "external_address"), external);
    assert_eq!(addresses_in(&user_dir.join("coordinators.met")), [""; 0]);

    // Clients follow a changed address. The agent does so without another backup.
    let moved = PassthroughProxy::start(&internal[2]).await;
    fleet.hosts[2].kill();
    start(&mut fleet, 2, &moved);
    until_true("the user and the agent know the new address", async || {
        alice.run(&["status"]).await;
        let caches = [&user_dir.join("coordinators.met"), &agent_cache];
        caches.iter().all(|cache| addresses_in(cache) == [moved.address()])
    })
    .await;
}

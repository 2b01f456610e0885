//! Tests agents and the CLI with `HTTPS_PROXY`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use proto::identity::Role;
use proto_types::Code;
use tests::cli::CliOutput;
use tests::host::ports::Port;
use tests::{Agent, Cli, Fleet};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// A name for 127.0.0.1 that needs no DNS, and that is not exempt from the proxy as loopback is.
const HOST: &str = "127.1";
const CREDENTIALS: &str = "me:hunter%402";
/// The header for `me:hunter@2`.
const AUTHORIZATION: &str = "Proxy-Authorization: Basic bWU6aHVudGVyQDI=\r\n";

#[derive(Debug, Clone, Copy)]
enum Behavior {
    /// Tunnels to the coordinator, whatever address is requested.
    Tunnel,
    Forbid,
    Hang,
    /// Accepts the request, and then answers in the coordinator's place.
    Intercept,
}

/// An HTTP proxy that requires [`CREDENTIALS`].
struct ConnectProxy {
    port: Port,
    connections: Arc<AtomicUsize>,
}

impl ConnectProxy {
    async fn start(behavior: Behavior, fleet: &Fleet) -> Self {
        let (port, connections) = (Port::reserve(), Arc::new(AtomicUsize::new(0)));
        let listener = TcpListener::bind(port.address()).await.expect("a reserved port is free");
        let (coordinator, counter) = (fleet.address(1), connections.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                counter.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(serve(client, behavior, coordinator.clone()));
            }
        });
        Self { port, connections }
    }

    fn url(&self) -> String {
        format!("http://{CREDENTIALS}@{}", self.port.address())
    }

    fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

async fn serve(
    mut client: TcpStream,
    behavior: Behavior,
    coordinator: String,
) -> std::io::Result<()> {
    const ACCEPTED: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        request.push(char::from(client.read_u8().await?));
    }
    if !request.starts_with(&format!("CONNECT {HOST}:")) || !request.contains(AUTHORIZATION) {
        return client.write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n").await;
    }
    match behavior {
        Behavior::Tunnel => {
            let mut server = TcpStream::connect(coordinator).await?;
            client.write_all(ACCEPTED).await?;
            tokio::io::copy_bidirectional(&mut client, &mut server).await?;
        }
        Behavior::Forbid => client.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await?,
        Behavior::Hang => {}
        Behavior::Intercept => {
            client.write_all(ACCEPTED).await?;
            client.read_u8().await?;
            client.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await?;
        }
    }
    client.read_to_end(&mut Vec::new()).await.map(drop)
}

/// Runs `status` as a user who knows only `address`.
async fn status(fleet: &Fleet, address: &str, variables: &[(&str, &str)]) -> CliOutput {
    let (directory, admin) = (tempfile::tempdir().unwrap(), fleet.user(Role::Admin));
    let cli = Cli::for_fleet(directory.path(), &[address.to_owned()], admin.files());
    let mut command = cli.command(&["status"]);
    command.envs(variables.iter().copied());
    Cli::finish(command).await
}

/// Returns an agent that has restarted with another coordinator address and with the proxy.
async fn agent_behind(fleet: &Fleet, address: &str, proxy: &ConnectProxy) -> Agent {
    let source = fleet.scratch("source");
    std::fs::write(source.join("file"), "content").unwrap();
    let mut agent = Agent::enroll(fleet, "harbour", &source, &[]).await;
    agent.stop().await;
    let config = std::fs::read_to_string(agent.config()).unwrap();
    std::fs::write(agent.config(), config.replace(&fleet.address(1), address)).unwrap();
    agent.set_variable("HTTPS_PROXY", &proxy.url());
    agent.start().await;
    agent
}

#[tests::second_tier]
async fn proxy_is_the_only_route_to_the_coordinators() {
    let fleet = Fleet::start_single().await;
    let (proxy, closed) = (ConnectProxy::start(Behavior::Tunnel, &fleet).await, Port::reserve());
    let (url, address) = (proxy.url(), format!("{HOST}:{}", closed.number()));
    for name in ["HTTPS_PROXY", "https_proxy"] {
        status(&fleet, &address, &[(name, &url)]).await.success();
    }

    let refused = status(&fleet, &address, &[("HTTPS_PROXY", &url.replace("me:", "you:"))]).await;
    let name = proxy.port.address();
    let parts = [name.as_str(), "HTTPS_PROXY", "authorization required"];
    refused.assert_refused("wrong credentials", Code::Unavailable, &parts);
    assert!(!format!("{refused:?}").contains("hunter"), "{refused:?}");

    let before = proxy.connections();
    let agent = agent_behind(&fleet, &address, &proxy).await;
    agent.backup().await;
    assert!(proxy.connections() > before);
    assert!(agent.log().named("proxy_bypassed").is_empty());
}

#[tests::second_tier]
async fn proxy_is_skipped_for_loopback_and_no_proxy() {
    let fleet = Fleet::start_single().await;
    let proxy = ConnectProxy::start(Behavior::Tunnel, &fleet).await;
    let (url, address) = (proxy.url(), fleet.address(1).replace("127.0.0.1", HOST));
    status(&fleet, &fleet.address(1), &[("HTTPS_PROXY", &url)]).await.success();
    for name in ["NO_PROXY", "no_proxy"] {
        status(&fleet, &address, &[("HTTPS_PROXY", &url), (name, HOST)]).await.success();
    }
    assert_eq!(proxy.connections(), 0);
    status(&fleet, &address, &[("HTTPS_PROXY", &url)]).await.success();
    assert!(proxy.connections() > 0, "the proxy comes first, even if a direct route exists");
}

#[tests::second_tier]
async fn proxy_that_fails_does_not_stop_backups() {
    let fleet = Fleet::start_single().await;
    let (address, closed) = (fleet.address(1).replace("127.0.0.1", HOST), Port::reserve());
    for url in [format!("http://{}", closed.address()), "ftp://unsupported".to_owned()] {
        status(&fleet, &address, &[("HTTPS_PROXY", &url)]).await.success();
    }
    for behavior in [Behavior::Hang, Behavior::Intercept] {
        let proxy = ConnectProxy::start(behavior, &fleet).await;
        let output = status(&fleet, &address, &[("HTTPS_PROXY", &proxy.url())]).await;
        assert!(output.exit == 0 && proxy.connections() > 0, "{behavior:?}: {output:?}");
    }

    let proxy = ConnectProxy::start(Behavior::Forbid, &fleet).await;
    let agent = agent_behind(&fleet, &address, &proxy).await;
    agent.backup().await;
    agent
        .log()
        .wait_for("proxy_bypassed", |event| event.line().contains(&proxy.port.address()))
        .await;
    assert!(!agent.log().text().contains("hunter"));
}

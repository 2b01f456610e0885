//! The check behind `helm test`: every replica is ready, and reachable through its Service.

use std::time::Duration;

use proto::env::Connection;
use proto::fleet_client::channel::presents_certificate;
use proto::web_client::WebClient;
use proto_types::Code;
use tokio::net::TcpStream;

use super::config::STATUS_PORT;
use crate::access::login::helm_chart::PodConfig;
use crate::{Error, Result};

/// Time for all replicas to pass. It exceeds the usual DNS cache lifetime of 30 seconds.
const TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Checks every replica, and returns their names.
#[proto::boxed]
pub async fn check(config: &PodConfig) -> Result<Vec<String>> {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    for ordinal in 0..config.replicas {
        loop {
            let problem = match tokio::time::timeout(ATTEMPT_TIMEOUT, probe(config, ordinal)).await
            {
                Ok(Ok(())) => break,
                Ok(Err(error)) => format!("{error:#}"),
                Err(_) => "the connection timed out".to_owned(),
            };
            if tokio::time::Instant::now() >= deadline {
                let name = config.pod_name(ordinal);
                return Err(Error::new(
                    Code::Unavailable,
                    format!("{name} is not ready: {problem}"),
                )
                .with_remedy(format!("run `kubectl logs -n {} {name}`", config.namespace)));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
    Ok((0..config.replicas).map(|ordinal| config.pod_name(ordinal)).collect())
}

/// Checks that a coordinator answers at `address`, and not only a service mesh's sidecar.
pub(super) async fn probe_grpc(address: &str) -> std::io::Result<()> {
    let connection = Connection::of_tcp(TcpStream::connect(address).await?)?;
    match presents_certificate(connection, address).await {
        true => Ok(()),
        false => Err(std::io::Error::other(format!("{address} does not answer a TLS handshake"))),
    }
}

async fn probe(config: &PodConfig, ordinal: usize) -> std::io::Result<()> {
    probe_grpc(&config.raft_address(ordinal)).await?;
    let host = format!("{}.{}", config.pod_name(ordinal), config.peers_host());
    let request = hyper::Request::get(format!("http://{host}:{STATUS_PORT}/ready"));
    let request = request.body(Vec::new()).map_err(std::io::Error::other)?;
    let client = WebClient::new(None).map_err(std::io::Error::other)?.without_proxy();
    let response = client.send(request).await.map_err(std::io::Error::other)?;
    match response.status().is_success() {
        true => Ok(()),
        false => Err(std::io::Error::other(String::from_utf8_lossy(response.body()).trim())),
    }
}

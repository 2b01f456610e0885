//! Takes a Consul snapshot in consistent mode.
//!
//! The leader confirms its leadership with a quorum before it starts. This module validates the
//! response headers that attest to that, and checks afterwards that the leader has not changed.

use std::path::Path;
use std::time::Duration;

use backon::Retryable;
use http::{HeaderMap, Method};
use source_http::{
    ServerClient, ServerEndpoint, ServerError, SnapshotAttemptError, Token, blocking,
};
use vault_format::consul::{ANONYMOUS_TOKEN, ConsulCatalog};
use vault_format::{Product, Snapshot};

async fn leader(server: &ServerClient) -> Result<String, SnapshotAttemptError> {
    let leader: String = server.probe("status/leader").await?.json()?;
    match leader.is_empty() {
        true => Err(SnapshotAttemptError::NotReady(format!("{} has no leader", server.address()))),
        false => Ok(leader),
    }
}

/// Connects to the first endpoint that knows a leader. Any endpoint forwards requests to the
/// leader.
pub(crate) async fn connect(
    endpoints: &[ServerEndpoint],
) -> Result<ServerClient, SnapshotAttemptError> {
    let mut miss =
        SnapshotAttemptError::Server(ServerError::Config("no address is configured".to_owned()));
    for endpoint in endpoints {
        let ask = async {
            let server = ServerClient::new(endpoint, Product::Consul).await?;
            leader(&server).await.map(|_| server)
        };
        match ask.await {
            Ok(server) => return Ok(server),
            Err(other) => miss = other,
        }
    }
    Err(miss)
}

pub(crate) async fn take_consistent(
    server: &ServerClient,
    token: Option<&Token>,
    directory: &Path,
    stall: Duration,
) -> Result<Snapshot, SnapshotAttemptError> {
    let before = leader(server).await?;
    let download = server.request(Method::GET, "snapshot", token).download(directory, stall).await;
    let (headers, bytes) = download.map_err(SnapshotAttemptError::of_download)?;
    if leader(server).await.ok() != Some(before) {
        return Err(SnapshotAttemptError::Discarded(
            "the leader changed during the snapshot".to_owned(),
        ));
    }
    let snapshot = blocking(|| Snapshot::check(bytes)).await?;
    snapshot.require_exact(Product::Consul)?;
    match header_problem(&headers, snapshot.archive.meta.index) {
        Some(reason) => Err(SnapshotAttemptError::Discarded(reason.to_owned())),
        None => Ok(snapshot),
    }
}

/// Returns when the cluster's ACL system was created, without sending it a secret. See
/// [`ConsulCatalog::acl_created`].
pub(super) async fn acl_created(server: &ServerClient) -> Result<Option<i128>, ServerError> {
    let anonymous = Token::new(ANONYMOUS_TOKEN.to_owned());
    let answer = server.get("acl/token/self", Some(&anonymous)).await?;
    let token: serde_json::Value = match answer.status.is_server_error() {
        true => answer.json()?,
        false => answer.json().unwrap_or_default(),
    };
    let time = token["CreateTime"].as_str().and_then(|time| time.parse::<jiff::Timestamp>().ok());
    Ok(time.map(jiff::Timestamp::as_nanosecond))
}

/// Returns [`acl_created`] if a snapshot lacks it, as in a datacenter that does not replicate tokens.
pub(super) async fn missing_acl_identity(
    server: &ServerClient,
    catalog: &ConsulCatalog,
) -> Result<Option<i64>, ServerError> {
    if catalog.acl_created.is_some() {
        return Ok(None);
    }
    let time = (|| acl_created(server)).retry(crate::api::BRIEF_RETRY).await?;
    Ok(time.and_then(|time| time.try_into().ok()))
}

/// Returns the reason why the headers do not show that the leader served the snapshot with this
/// index, if any.
fn header_problem(headers: &HeaderMap, index: u64) -> Option<&'static str> {
    let is = |name: &str, value: &str| headers.get(name).is_some_and(|found| found == value);
    if !is("x-consul-knownleader", "true") {
        Some("X-Consul-KnownLeader is not true")
    } else if !is("x-consul-lastcontact", "0") {
        Some("X-Consul-LastContact is not 0, so a follower served the snapshot")
    } else if !is("x-consul-index", &index.to_string()) {
        Some("X-Consul-Index does not match the snapshot's index")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consul_snapshot_headers_must_come_from_leader() {
        let good = [
            ("x-consul-knownleader", "true"),
            ("x-consul-lastcontact", "0"),
            ("x-consul-index", "7"),
        ];
        let of = |pairs: &[(&'static str, &str)]| -> HeaderMap {
            pairs
                .iter()
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
                .collect()
        };
        assert_eq!(header_problem(&of(&good), 7), None);
        for (place, other) in ["false", "49", "6"].into_iter().enumerate() {
            let mut pairs = good.to_vec();
            pairs[place].1 = other;
            assert!(header_problem(&of(&pairs), 7).is_some(), "{pairs:?}");
            pairs.remove(place);
            assert!(header_problem(&of(&pairs), 7).is_some(), "{pairs:?}");
        }
    }
}

//! `Client`, a user's gRPC connection to the coordinators, with retries and failover.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;

use proto::authority::{certificate_digest, certificates_of};
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::input_file::InputLimit;
use proto::v1;
use proto_types::Code;

use crate::{Config, Error, Observer, Result, Session};

/// A user's connection to a fleet. Calls retry and fail over between coordinators. Cloning is
/// cheap.
///
/// It dereferences to the untyped [`FleetClient`], which can make any gRPC call.
#[derive(Clone)]
pub struct Client {
    pub(crate) connection: Arc<FleetClient>,
    pub(crate) config: Arc<Config>,
    pub(crate) session: Session,
}

impl Client {
    /// Connects with the `operator.toml` in `directory`, and ignores warnings. To receive them, use
    /// [`Session::connect`].
    pub fn connect(directory: impl Into<PathBuf>) -> Result<Self> {
        proto::tls::install_crypto_provider();
        Session::new(Some(directory.into()), Env::system(), Arc::new(())).connect()
    }

    /// Returns each coordinator's address with a client that contacts only that coordinator.
    pub fn per_coordinator_clients(&self) -> Vec<(Arc<str>, Self)> {
        let all = self.connection.per_coordinator_clients().into_iter();
        all.map(|(address, one)| (address, Self { connection: Arc::new(one), ..self.clone() }))
            .collect()
    }

    /// Returns a client that shares this connection, and reports to another session.
    #[must_use]
    pub fn with_session(&self, session: Session) -> Self {
        Self { session, ..self.clone() }
    }

    /// Returns the untyped connection.
    pub const fn connection(&self) -> &Arc<FleetClient> {
        &self.connection
    }

    /// Returns the user's configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the session that created this client.
    pub const fn session(&self) -> &Session {
        &self.session
    }

    /// Returns the receiver of warnings and notes.
    pub fn observer(&self) -> &dyn Observer {
        self.session.observer()
    }

    /// Returns the SHA-256 of the trusted root certificate, for a token to pin. During a CA
    /// rotation, this is the newest root. Fails if the fleet reports a root that the trusted root
    /// did not designate.
    #[proto::boxed]
    pub async fn root_pin(&self) -> Result<[u8; 32]> {
        self.session.sync_authority().await?;
        let ca = InputLimit::PEM
            .read(&self.config.tls.ca)
            .map_err(|error| Error::io("read", &self.config.tls.ca, &error))?;
        Ok(certificate_digest(&certificates_of(&ca)?[0]))
    }

    /// Returns `WRONG_FLEET` unless `root` (DER) is the root certificate that this user trusts.
    #[proto::boxed]
    pub async fn require_trusted(&self, root: &[u8]) -> Result<()> {
        if self.root_pin().await? == certificate_digest(root) {
            return Ok(());
        }
        Err(Error::new(
            Code::WrongFleet,
            "the fleet's root certificate does not match the CA in your operator.toml",
        )
        .with_remedy("compare the `ca` file in operator.toml with tls/ca.pem on a coordinator"))
    }

    /// Caches the coordinator addresses from `status`, in case those in `operator.toml` are
    /// removed. Ignores stale reads, which may be outdated.
    #[proto::boxed]
    pub async fn remember_coordinators(&self, status: &v1::GetStatusResponse) {
        if status.read.is_none_or(|read| read.stale) {
            return;
        }
        let addresses = client_addresses(&status.nodes);
        if status.nodes.iter().any(|node| node.external_address_unknown) {
            self.add_members(addresses).await;
        } else {
            self.update_members(addresses).await;
        }
    }
}

/// Returns the known addresses at which agents and users reach the coordinators, without
/// duplicates. Voters come first, because learners are more likely to be removed.
pub(crate) fn client_addresses(nodes: &[v1::NodeStatus]) -> Vec<String> {
    let mut known: Vec<_> = nodes.iter().filter(|node| !node.external_address_unknown).collect();
    known.sort_by_key(|node| !node.voter);
    let mut addresses = Vec::new();
    for node in known {
        let address =
            if node.external_address.is_empty() { &node.address } else { &node.external_address };
        if !addresses.contains(address) {
            addresses.push(address.clone());
        }
    }
    addresses
}

impl Deref for Client {
    type Target = FleetClient;

    fn deref(&self) -> &FleetClient {
        &self.connection
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_addresses_prefer_external_and_omit_unknown() {
        let node = |address: &str, external: Option<&str>, voter| v1::NodeStatus {
            address: address.to_owned(),
            external_address: external.unwrap_or_default().to_owned(),
            external_address_unknown: external.is_none(),
            voter,
            ..v1::NodeStatus::default()
        };
        let nodes = [
            node("raft-1", Some("learner"), false),
            node("raft-2", Some("shared"), true),
            node("raft-3", Some("shared"), true),
            node("raft-4", None, true),
            node("raft-5", Some(""), true),
        ];
        assert_eq!(client_addresses(&nodes), ["shared", "raft-5", "learner"]);
    }
}

//! mTLS identities of coordinators, agents and users.
//!
//! An identity is encoded as DNS names in the certificate, because rustls checks name constraints
//! on DNS names but not on URIs.
//!
//! ```text
//! <node>.coordinator.<fleet>.strongroom.internal     and  coordinator.<fleet>.strongroom.internal
//! <cluster id>.agent.<fleet>.strongroom.internal
//! <name>.<role>.operator.<fleet>.strongroom.internal
//! <name>.<role>.sso.<fleet>.strongroom.internal
//! ```
//!
//! SSO users have their own form, so that releases that would renew their certificates reject them.

use std::fmt;

use proto_types::{ClusterId, Code, FleetId, NodeId, is_sso_user_name};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::error::ApiError;

/// The DNS suffix of all identities.
pub(crate) const SUFFIX: &str = "strongroom.internal";

/// A user's role. From `Viewer` on, each includes the permissions of the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Can make only a list of calls. It sorts first, so that it never passes for another role.
    Automation,
    /// Has read-only access.
    Viewer,
    /// Can back up, restore and scrub.
    Operator,
    /// Can register clusters and change the fleet.
    Admin,
}

impl Role {
    /// Returns the role's name as used in certificates and messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Automation => "automation",
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

/// An authenticated coordinator, agent or user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    /// A coordinator.
    Coordinator(NodeId),
    /// The agent of a workload cluster.
    Agent(ClusterId),
    /// A user: a person or a program that acts for one.
    User {
        /// The user's name.
        name: String,
        /// The user's role.
        role: Role,
    },
}

impl Principal {
    /// Returns whether this is a user who logged in through the OIDC provider. Such a user's
    /// certificate is short-lived and cannot be renewed.
    pub fn is_sso(&self) -> bool {
        matches!(self, Self::User { name, .. } if is_sso_user_name(name))
    }

    /// Returns the DNS label that follows a user's role.
    fn user_label(&self) -> &'static str {
        if self.is_sso() { "sso" } else { "operator" }
    }
}

/// A principal and the fleet that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub fleet: FleetId,
    pub party: Principal,
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(node) => write!(f, "coordinator {node}"),
            Self::Agent(cluster) => write!(f, "agent of cluster {cluster}"),
            Self::User { name, role } => write!(f, "{} {name}", role.as_str()),
        }
    }
}

/// Returns the server name that all coordinators of a fleet share and that clients verify.
pub fn coordinator_server_name(fleet: FleetId) -> String {
    format!("coordinator.{fleet}.{SUFFIX}")
}

impl Identity {
    /// Returns the DNS names for this identity's certificate. The first one identifies the
    /// principal.
    pub fn dns_names(&self) -> Vec<String> {
        let fleet = self.fleet;
        match &self.party {
            Principal::Coordinator(node) => {
                vec![format!("{node}.coordinator.{fleet}.{SUFFIX}"), coordinator_server_name(fleet)]
            }
            Principal::Agent(cluster) => vec![format!("{cluster}.agent.{fleet}.{SUFFIX}")],
            Principal::User { name, role } => {
                vec![format!(
                    "{name}.{}.{}.{fleet}.{SUFFIX}",
                    role.as_str(),
                    self.party.user_label()
                )]
            }
        }
    }

    /// Extracts the identity from a certificate (DER) that TLS has already verified. Fails with
    /// `UNAUTHENTICATED` if it has no strongroom identity.
    pub fn from_certificate(der: &[u8]) -> Result<Self, ApiError> {
        let wrong = |what: &str| ApiError::new(Code::Unauthenticated, what.to_owned());
        let (_, certificate) = X509Certificate::from_der(der)
            .map_err(|_| wrong("the client certificate cannot be read"))?;
        let names = certificate
            .subject_alternative_name()
            .ok()
            .flatten()
            .ok_or_else(|| wrong("the client certificate has no subject alternative names"))?;
        names
            .value
            .general_names
            .iter()
            .find_map(|name| match name {
                GeneralName::DNSName(name) => Self::from_dns_name(name),
                _ => None,
            })
            .ok_or_else(|| {
                wrong("the client certificate does not identify a coordinator, agent or user")
            })
    }

    fn from_dns_name(name: &str) -> Option<Self> {
        let labels: Vec<&str> = name.strip_suffix(SUFFIX)?.strip_suffix('.')?.split('.').collect();
        let (party, fleet) = match labels.as_slice() {
            [node, "coordinator", fleet] => (Principal::Coordinator(node.parse().ok()?), fleet),
            [cluster, "agent", fleet] => (Principal::Agent(cluster.parse().ok()?), fleet),
            [name, role, label, fleet] => {
                let role = [Role::Automation, Role::Viewer, Role::Operator, Role::Admin]
                    .into_iter()
                    .find(|known| known.as_str() == *role)?;
                let user = Principal::User { name: (*name).to_owned(), role };
                ((user.user_label() == *label).then_some(user)?, fleet)
            }
            _ => return None,
        };
        Some(Self { fleet: fleet.parse().ok()?, party })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_round_trip_through_dns_names() {
        let fleet = FleetId::from_bytes([7; 16]);
        for party in [
            Principal::Coordinator(NodeId::new(3)),
            Principal::Agent(ClusterId::from_bytes([9; 16])),
            Principal::User { name: "ann".into(), role: Role::Admin },
            Principal::User { name: "sso-ann-0123456789ab".into(), role: Role::Viewer },
        ] {
            let identity = Identity { fleet, party };
            let names = identity.dns_names();
            assert_eq!(Identity::from_dns_name(&names[0]), Some(identity));
        }
        for bad in [
            "example.com",
            "ann.admin.sso.07070707070707070707070707070707.strongroom.internal",
            "sso-ann-0123456789ab.admin.operator.07070707070707070707070707070707.strongroom.internal",
            "1.coordinator.0707.strongroom.internal",
            "x.root.operator.07070707070707070707070707070707.strongroom.internal",
            "coordinator.07070707070707070707070707070707.strongroom.internal",
        ] {
            assert_eq!(Identity::from_dns_name(bad), None, "{bad}");
        }
    }
}

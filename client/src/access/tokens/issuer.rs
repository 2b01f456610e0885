//! Issues enrollment tokens: generates the secret, pins the root CA and recovery key that the user
//! trusts, and registers the token's hash with the coordinators.

use std::collections::BTreeMap;
use std::path::Path;

use bundle::RecoveryPublic;
use proto::v1;
use proto::v1::enrolment_client::EnrolmentClient;
use proto_types::{Code, FleetId, KeyFingerprint, LogTime};
use serde::Serialize;

use crate::access::tokens::codec::select_coordinators;
use crate::access::tokens::enroll::{EnrollToken, TokenKind};
use crate::access::tokens::profile::SsoProfile;
use crate::connection::user_files::RECOVERY_PUB;
use crate::files::keys;
use crate::selector::Selector;
use crate::{Client, Config, Error, Result, Session, datetime};

/// Parameters of a new enrollment token.
#[derive(Debug, Clone, Default)]
pub struct EnrollTokenSpec {
    /// Name of the cluster to enroll, or empty.
    pub cluster: String,
    /// Name of the user to enroll, or empty.
    pub operator: String,
    /// The user's role.
    pub role: String,
    /// Labels for new clusters.
    pub labels: BTreeMap<String, String>,
    /// Whether using the token revokes the principal's existing certificates.
    pub again: bool,
    /// Number of agents that can use the token if it names neither a cluster nor a user.
    /// Otherwise 1.
    pub count: u32,
    /// Token lifetime in milliseconds.
    pub ttl_ms: u64,
    /// Whether a token without a name registers clusters without an admin's approval.
    pub auto_approve: bool,
}

/// Output for a newly issued token.
#[derive(Debug, Serialize)]
pub struct TokenView {
    /// The token text, which is a secret.
    pub token: String,
    /// The ID that identifies the token in lists and in the audit log. It is not a secret.
    pub id: String,
    /// The cluster name, if the token is for one cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster: String,
    /// The ID of that cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster_id: String,
    /// The user name, if the token is for a user.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub operator: String,
    /// The user's cluster limit as a label selector, if there is one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster_limit: String,
    /// The command that uses the token.
    pub command: String,
    /// Expiry time in RFC 3339 format.
    pub expires: String,
    /// Expiry time in Unix milliseconds.
    pub expires_ms: u64,
}

impl TokenView {
    /// The placeholder in `command` for the directory of the new agent or user.
    pub const DIR_ARGUMENT: &str = " --dir DIR";
}

/// Issues enrollment tokens for one fleet.
pub struct EnrollTokenIssuer {
    client: Client,
    root: [u8; 32],
    fleet: FleetId,
    recovery: KeyFingerprint,
    coordinators: Vec<String>,
}

impl EnrollTokenIssuer {
    /// Connects as the current user, to issue tokens that pin `recovery_key` or else the recovery.pub
    /// in the operator directory.
    #[proto::boxed]
    pub async fn connect(session: &Session, recovery_key: Option<&Path>) -> Result<Self> {
        let directory = session.user_dir()?;
        let config = Config::load(&directory)?;
        let own = directory.join(RECOVERY_PUB);
        let pinned = recovery_key.or_else(|| own.exists().then_some(own.as_path()));
        // A bad file is reported without waiting for the coordinators.
        let pinned = pinned.map(|path| keys::recovery_public(path).map(|key| (path, key)));
        let pinned = pinned.transpose()?;
        Self::new(session.connect_with(config, None)?, pinned).await
    }

    /// Creates an issuer. `pinned` is the recovery key that tokens pin, with the file that it was
    /// read from. Without it, tokens pin the key that the coordinators report.
    ///
    /// # Errors
    /// Returns `WRONG_KEY` if the fleet's recovery key differs from the one that the user trusts.
    #[proto::boxed]
    pub async fn new(client: Client, pinned: Option<(&Path, RecoveryPublic)>) -> Result<Self> {
        let status = client.brief_status(false).await?;
        let fleet = FleetId::from_slice(&status.fleet_id)
            .map_err(|_| Error::new(Code::Internal, "the coordinator's status has no fleet ID"))?;
        let reported =
            KeyFingerprint::from_slice(&status.recovery_key_fingerprint).map_err(|_| {
                // A coordinator serves requests shortly before the fleet is initialized.
                Error::new(Code::Unavailable, "the coordinators are still initializing the fleet")
                    .with_remedy("retry in a few seconds")
            })?;
        match pinned {
            Some((path, key)) => {
                let trusted = key.fingerprint();
                if trusted != reported {
                    return Err(Error::new(
                        Code::WrongKey,
                        format!(
                            "the coordinators report recovery key {reported}, but {} contains \
                             {trusted}",
                            backup::text::escape::path(path)
                        ),
                    )
                    .with_remedy(
                        "do not trust these coordinators unless the recovery key was rotated. If it \
                         was, replace that file with the new recovery.pub, or pass the new one with \
                         --recovery-pub",
                    ));
                }
            }
            None => client.observer().warn(&format!(
                "the token pins the recovery key that the coordinators reported ({reported}); verify \
                 this fingerprint, or pass recovery.pub with --recovery-pub"
            )),
        }
        let coordinators = crate::connection::client::client_addresses(&status.nodes);
        let root = client.root_pin().await?;
        Ok(Self { client, root, fleet, recovery: reported, coordinators })
    }

    /// Issues one token. Returns `WRONG_FLEET` if the fleet's root CA is not the one that the user
    /// trusts.
    #[proto::boxed]
    pub async fn issue(&self, wanted: &EnrollTokenSpec) -> Result<TokenView> {
        // The coordinators would reset the user instead of storing the token.
        if proto_types::is_sso_user_name(&wanted.operator) {
            let name = backup::text::escape::plain(&wanted.operator);
            let message = format!("cannot create a token for {name}: the name is reserved for SSO");
            return Err(Error::usage(message).with_remedy(format!(
                "choose another name; to unblock an SSO user, run `strongroom user add {name} --again`"
            )));
        }
        let kind = match (wanted.cluster.is_empty(), wanted.operator.is_empty()) {
            (false, _) => TokenKind::Agent,
            (true, false) => TokenKind::Operator,
            (true, true) => TokenKind::Agents,
        };
        let token = EnrollToken::generate(
            kind,
            self.fleet,
            self.root,
            self.recovery,
            &self.coordinators,
            &*self.client.env().random,
        )?;
        let replaced = match kind {
            TokenKind::Operator => {
                self.client.replaced_access(&wanted.operator, &wanted.role).await
            }
            TokenKind::Agent | TokenKind::Agents => Vec::new(),
        };
        let request = v1::CreateEnrolTokenRequest {
            write_id: Some(self.client.next_write_id()),
            token_hash: token.hash().to_vec().into(),
            cluster: wanted.cluster.clone(),
            operator: wanted.operator.clone(),
            role: wanted.role.clone(),
            labels: wanted.labels.clone().into_iter().collect(),
            again: wanted.again,
            count: wanted.count,
            ttl_ms: wanted.ttl_ms,
            auto_approve: wanted.auto_approve,
            ..v1::CreateEnrolTokenRequest::default()
        };
        let answer =
            rpc!(self.client, "creating the token", EnrolmentClient::create_enrol_token, request)
                .await?;
        require_same_root(&answer.root_sha256, &self.root)?;
        for warning in &replaced {
            self.client.observer().warn(warning);
        }
        let text = token.to_text().to_string();
        let directory = TokenView::DIR_ARGUMENT;
        let command = match kind {
            TokenKind::Agent => format!("strongroom agent enroll {text}{directory}"),
            TokenKind::Agents => format!("strongroom agent enroll {text}{directory} --name NAME"),
            TokenKind::Operator => format!("strongroom user enroll {text}{directory}"),
        };
        Ok(TokenView {
            token: text,
            id: hex::encode(token.id()),
            cluster: wanted.cluster.clone(),
            cluster_id: hex::encode(&answer.cluster_id),
            operator: wanted.operator.clone(),
            cluster_limit: answer.cluster_limit,
            command,
            expires: datetime::rfc3339(LogTime::from_millis(answer.expires_ms)),
            expires_ms: answer.expires_ms,
        })
    }

    /// Issues a user's token, and limits the user to the clusters that `limit` matches.
    ///
    /// The token is returned only after the limit is set, so the user cannot enroll without it.
    #[proto::boxed]
    pub async fn issue_limited(
        &self,
        wanted: &EnrollTokenSpec,
        limit: &Selector,
    ) -> Result<TokenView> {
        let token = self.issue(wanted).await?;
        if let Err(error) = self.client.limit_user(&wanted.operator, Some(limit), false).await {
            // The secret is discarded, so a token that cannot be revoked only stays listed.
            if let Ok(id) = hex::FromHex::from_hex(&token.id) {
                let _ = self.client.revoke_token(id).await;
            }
            return Err(error);
        }
        Ok(TokenView { cluster_limit: limit.to_string(), ..token })
    }

    /// Returns the addresses and pins that all of this issuer's tokens contain.
    pub(crate) fn public_part(&self) -> Result<SsoProfile> {
        let coordinators = select_coordinators(self.coordinators.iter().cloned())?;
        Ok(SsoProfile { fleet: self.fleet, root: self.root, recovery: self.recovery, coordinators })
    }

    /// Returns the client that issues the tokens.
    pub const fn client(&self) -> &Client {
        &self.client
    }
}

/// Fails unless the root CA that the coordinators report is the one that a new token pins.
pub(crate) fn require_same_root(reported: &[u8], pinned: &[u8]) -> Result<()> {
    if reported == pinned {
        return Ok(());
    }
    let message = "the fleet's root CA certificate differs from the one that you trust";
    Err(Error::new(Code::WrongFleet, message)
        .with_remedy("compare the `ca` file in operator.toml with tls/ca.pem on the coordinators"))
}

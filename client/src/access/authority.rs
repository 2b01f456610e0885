//! Shows and rotates the fleet's CA. The previous root signs its successor, and both are trusted
//! until the previous CA is retired.

use bundle::{encrypt_authority, open_authority};
use proto::authority::{EXPIRY_WARNING_MS, IntermediateCa, RootCa};
use proto::v1;
use proto::v1::enrolment_client::EnrolmentClient;
use proto_types::{Code, LogTime};
use serde::Serialize;

use crate::datetime::format_millis;
use crate::keyring::recovery::LoadedRecoveryKey;
use crate::{Client, Error, Result};

/// An agent, user or coordinator that still uses the previous CA.
#[derive(Debug, Serialize)]
pub struct PreviousCaClientView {
    pub kind: String,
    pub name: String,
}

/// The current CA and the progress of a rotation.
#[derive(Debug, Serialize)]
pub struct AuthorityStatusView {
    pub number: u32,
    /// SHA-256 of the root certificate.
    pub root: String,
    /// Expiry time of the coordinators' intermediate CA.
    pub ends: String,
    /// Whether the previous CA is still trusted.
    pub overlaps: bool,
    pub since: Option<String>,
    /// Principals that still use the previous CA.
    pub left: Vec<PreviousCaClientView>,
}

/// The CA after a rotation.
#[derive(Debug, Serialize)]
pub struct AuthorityRotatedView {
    pub number: u32,
    pub root: String,
    pub root_stays: bool,
}

async fn get_authority(client: &Client) -> Result<v1::GetAuthorityResponse> {
    let ca_history = client.authority().await?;
    if ca_history.root.is_empty() {
        return Err(Error::new(
            Code::InvalidConfig,
            "strongroom does not manage this fleet's CA: the certificates are issued by an \
             external CA",
        )
        .with_remedy("rotate them with the tool that issued them"));
    }
    Ok(ca_history)
}

fn digest(der: &[u8]) -> String {
    hex::encode(proto::authority::certificate_digest(der))
}

impl Client {
    /// Returns the current CA and the clients that still depend on the previous one.
    #[proto::boxed]
    pub async fn authority_status(&self) -> Result<AuthorityStatusView> {
        let ca_history = get_authority(self).await?;
        let last = ca_history.former.last();
        let left = ca_history.left.iter().map(|party| {
            let name = if party.name.is_empty() {
                hex::encode(&party.cluster_id)
            } else {
                party.name.clone()
            };
            PreviousCaClientView { kind: party.kind.clone(), name }
        });
        let view = AuthorityStatusView {
            number: ca_history.number,
            root: digest(&ca_history.root),
            ends: format_millis(ca_history.ends_ms),
            overlaps: last.is_some_and(|former| !former.ended),
            since: last.map(|former| format_millis(former.since_ms)),
            left: left.collect(),
        };
        let ends = LogTime::from_millis(ca_history.ends_ms);
        if ends.millis_since(self.env().clock.now()) < EXPIRY_WARNING_MS {
            self.observer().warn(
                "the CA expires within a year: run `strongroom fleet authority rotate --keep-root`",
            );
        }
        Ok(view)
    }

    /// Replaces the CA, or only the intermediate CA if `keep_root` is set.
    #[proto::boxed]
    pub async fn rotate_authority(
        &self,
        recovery: &LoadedRecoveryKey,
        keep_root: bool,
    ) -> Result<AuthorityRotatedView> {
        let known = self.key_status(false).await?;
        let ca_history = get_authority(self).await?;
        if ca_history.former.last().is_some_and(|former| !former.ended) {
            return Err(Error::new(
                Code::Conflict,
                "cannot rotate the CA: the previous CA is still trusted",
            )
            .with_remedy(
                "check which clients use it with `strongroom fleet authority status`, then run \
                 `strongroom fleet authority end`",
            ));
        }
        let (encrypted, certificate) = (&known.sealed_root_key, &known.root_certificate);
        if encrypted.is_empty() {
            return Err(Error::new(
                Code::PermissionDenied,
                "reading the encrypted root CA key requires the admin role",
            ));
        }
        // Anyone can encrypt their own root key to the recovery key, so check that this is the trusted
        // root.
        self.require_trusted(certificate).await?;
        let names = bundle::read_authority_key_owner(encrypted)
            .map_err(|error| Error::new(error.code(), error.to_string()))?;
        recovery.check(names.recovery_key, "the fleet")?;
        let (fleet, random, now) = (self.fleet(), &*self.env().random, self.env().clock.now());
        let key = open_authority(encrypted, fleet, certificate, recovery.secret())
            .map_err(|error| Error::new(error.code(), error.to_string()))?;
        let present = RootCa::reopen(certificate, &key)?;
        let number = ca_history.number + 1;

        let before = self.config().chain_above()?;
        let (next, link, encrypted) = if keep_root {
            let next = present.intermediate(fleet, number, now, random)?;
            (next, Vec::new(), encrypted.to_vec())
        } else {
            let root = RootCa::create(fleet, number, now, random)?;
            let public = recovery.secret().public();
            let encrypted =
                encrypt_authority(root.key().as_der(), fleet, root.certificate(), &public, random)
                    .map_err(|error| Error::new(Code::Internal, error.to_string()))?;
            (
                root.intermediate(fleet, number, now, random)?,
                present.link(&root, now, random)?,
                encrypted,
            )
        };
        let next: IntermediateCa = present.bridge(next.with_link(&link, &before)?, now, random)?;
        let request = v1::SucceedAuthorityRequest {
            write_id: Some(self.next_write_id()),
            authority_pem: next.chain().to_owned(),
            authority_key_pem: next.key().to_pem().to_string(),
            link: link.into(),
            sealed_root_key: encrypted.into(),
        };
        rpc!(self, "rotating the CA", EnrolmentClient::succeed_authority, request).await?;
        self.warn_if_unrecorded().await;
        Ok(AuthorityRotatedView { number, root: digest(next.root()), root_stays: keep_root })
    }

    /// Retires the previous CA, and returns whether there was one. With `leave_behind`, does so
    /// even if clients still depend on it.
    #[proto::boxed]
    pub async fn retire_authority(&self, leave_behind: bool) -> Result<bool> {
        // Switch to the new CA first, so that this user is not locked out.
        self.session.sync_authority().await?;
        let request =
            v1::EndAuthorityRequest { write_id: Some(self.next_write_id()), force: leave_behind };
        let ended = rpc!(self, "retiring the previous CA", EnrolmentClient::end_authority, request)
            .await?
            .ended;
        self.warn_if_unrecorded().await;
        Ok(ended)
    }
}

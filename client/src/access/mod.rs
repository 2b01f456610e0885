//! Manages users, enrollment tokens, the fleet's keys and CA, and the audit log. The types in this
//! module control who can decrypt backups with a personal key: signers, grants and revocations
//! (decision 0037).
//!
//! ```no_run
#![doc = include_str!("../../examples/invite_user.rs")]
//! ```

mod agents;
pub mod audit;
pub mod authority;
pub mod enrollment;
mod grant;
mod key_sharing;
pub mod keys;
mod list;
pub mod login;
mod review;
mod signers;
pub mod tokens;
mod unrecorded;
pub mod users;
mod wait;

use backup::text::escape::plain;
use bundle::{PersonalKey, SigningKey};
use proto::v1;
use proto::v1::access_client::AccessClient;
use proto_types::access::PersonalPublicKey;
use proto_types::{Code, KeyFingerprint};
use serde::Serialize;

pub use self::agents::{AgentState, PendingCluster};
pub use self::grant::{AccessChangeView, AccessPlan, ClusterChoice, PlannedGrant};
pub use self::list::{AccessListView, GrantView};
pub use self::review::AccessReviewView;
pub use self::signers::{SignerPlan, SignersView};
use crate::keyring::access_log::{AccessLog, Tolerance};
pub use crate::keyring::recovery::LoadedRecoveryKey;
use crate::{Client, Error, Result};

/// The keys with which a user signs changes and passes on read keys.
#[derive(Default)]
pub struct AccessKeys {
    pub personal: Option<PersonalKey>,
    pub recovery: Option<LoadedRecoveryKey>,
}

impl AccessKeys {
    /// Returns the personal key if it belongs to a signer, and otherwise the recovery key.
    fn author(&self, log: &AccessLog) -> Result<SigningKey> {
        if let Some(recovery) = &self.recovery {
            recovery.check(log.recovery.fingerprint(), "the fleet")?;
        }
        let is_signer =
            |key: &&PersonalKey| log.state.signers.values().any(|it| *it == key.public());
        let personal = self.personal.as_ref().filter(is_signer).map(PersonalKey::signing_key);
        personal.or_else(|| Some(self.recovery.as_ref()?.secret().signing_key())).ok_or_else(|| {
            let signers: Vec<String> = log.state.signers.keys().map(|name| plain(name)).collect();
            Error::new(
                Code::PermissionDenied,
                "cannot change access: this machine has no signer's key",
            )
            .with_remedy(format!(
                "ask a signer ({}), or pass the recovery key with --share or --shares",
                signers.join(", ")
            ))
        })
    }
}

/// A user and the fingerprint of their personal key.
#[derive(Debug, Clone, Serialize)]
pub struct UserKeyView {
    pub user: String,
    pub fingerprint: KeyFingerprint,
}

/// The key that a signer is about to sign for a user.
#[derive(Debug, Clone)]
pub struct UserKey {
    pub user: String,
    key: PersonalPublicKey,
    /// Whether the key is known without trusting the coordinators. Otherwise, a signer must confirm it.
    pub is_confirmed: bool,
}

impl UserKey {
    /// Returns the key's fingerprint.
    pub fn fingerprint(&self) -> KeyFingerprint {
        self.key.fingerprint()
    }

    /// Confirms the key with a fingerprint that the user sent through another channel.
    pub fn confirm(&mut self, fingerprint: &str) -> Result<()> {
        let digits: String =
            fingerprint.chars().filter(|c| !c.is_whitespace() && *c != ':').collect();
        let given: KeyFingerprint =
            digits.parse().map_err(|error| Error::usage(format!("{error}")))?;
        if given != self.fingerprint() {
            let (user, found) = (plain(&self.user), self.fingerprint());
            let message = format!("the coordinators report key {found} for {user}, not {given}");
            return Err(Error::new(Code::WrongKey, message).with_remedy(format!(
                "ask {user} to run `strongroom access fingerprint` again. If the fingerprints \
                 still differ, someone has substituted the key"
            )));
        }
        self.is_confirmed = true;
        Ok(())
    }

    /// Fails unless the key is confirmed.
    pub fn require_confirmed(&self) -> Result<()> {
        if self.is_confirmed {
            return Ok(());
        }
        let user = plain(&self.user);
        Err(Error::usage(format!("the fingerprint of {user}'s key is not confirmed")).with_remedy(
            format!("pass --user-fingerprint with the output of `strongroom access fingerprint` on {user}'s machine"),
        ))
    }
}

impl Client {
    /// Creates the personal key if there is none, and registers its public half.
    #[proto::boxed]
    pub async fn register_personal_key(&self) -> Result<UserKeyView> {
        let (user, key) = self.own_key().await?;
        Ok(UserKeyView { user, fingerprint: key.fingerprint() })
    }

    /// Returns the name in the user's certificate.
    pub(crate) fn user_name(&self) -> Result<String> {
        Ok(self.config.user()?.name)
    }

    async fn own_key(&self) -> Result<(String, PersonalPublicKey)> {
        let key = self.session.ensure_personal_key()?.public();
        let write_id = Some(self.next_write_id());
        let request = v1::RegisterPersonalKeyRequest { write_id, public_key: key.to_vec().into() };
        let registered =
            rpc!(self, "registering your key", AccessClient::register_personal_key, request);
        Ok((registered.await?.user, key))
    }

    /// Returns the key that a user has registered.
    async fn user_key(&self, log: &AccessLog, user: &str) -> Result<UserKey> {
        let request = v1::ListAccessRequest { users_only: true, ..Default::default() };
        let users =
            rpc!(self, "listing personal keys", AccessClient::list_access, request).await?.users;
        let registered = users.iter().find(|it| it.user == user);
        let key = registered.and_then(|it| PersonalPublicKey::from_slice(&it.public_key).ok());
        let key = key.ok_or_else(|| {
            // An SSO user's name is derived from the name or email address that colleagues know.
            let prefix = format!("sso-{}-", user.split('@').next().unwrap_or_default());
            let similar = users.iter().find(|it| it.user.starts_with(&prefix));
            let suggestion =
                similar.map(|it| format!("did you mean {}? If not, ", plain(&it.user)));
            let user = plain(user);
            Error::new(Code::NothingMatches, format!("no personal key is registered for {user}"))
                .with_remedy(format!(
                    "{}ask {user} to log in and run `strongroom access fingerprint`",
                    suggestion.unwrap_or_default()
                ))
        })?;
        let grants = log.state.grants.iter().map(|(name, grant)| (name, &grant.key));
        // With the recovery key, a signer does not need an own key that can be read.
        let own = self.session.personal_key_file().ok().flatten();
        let mut is_confirmed = own.is_some_and(|own| own.public() == key);
        for (name, _) in grants.chain(&log.state.signers).filter(|(_, signed)| **signed == key) {
            // Revoking one name would leave the key's access under the other.
            if name != user {
                let (user, name) = (plain(user), plain(name));
                return Err(Error::new(
                    Code::AlreadyExists,
                    format!("{user} has the same key as {name}"),
                )
                .with_remedy(format!(
                    "have {user} delete personal.key and run `strongroom access fingerprint`"
                )));
            }
            is_confirmed = true;
        }
        Ok(UserKey { user: user.to_owned(), key, is_confirmed })
    }

    /// Returns the log for a change that adds access or passes on keys.
    async fn log_for_granting(&self) -> Result<AccessLog> {
        let log = self.initialized_log(Tolerance::None).await?;
        self.require_reviewed().await?;
        Ok(log)
    }

    /// Returns the log for a change that only removes access, which is safe even after a rollback.
    async fn log_for_revoking(&self) -> Result<AccessLog> {
        let log = self.initialized_log(Tolerance::LostEntries).await?;
        if let Some(error) = &log.rollback {
            let remedy = error.cli_remedy().unwrap_or_default();
            self.observer().warn(&format!("{}; {remedy}", error.cli_message()));
        }
        Ok(log)
    }

    /// Returns the log. Fails if there is none.
    async fn initialized_log(&self, tolerance: Tolerance) -> Result<AccessLog> {
        let log = self.access_log("", tolerance).await?;
        match log.state.head {
            Some(_) => Ok(log),
            None => Err(log.rollback.unwrap_or_else(|| {
                Error::new(Code::NothingMatches, "personal keys are not set up for this fleet")
                    .with_remedy("run `strongroom access init --shares` as an admin")
            })),
        }
    }
}

//! Starts the access log, and adds and removes signers.

use std::collections::BTreeMap;

use backup::text::escape::plain;
use bundle::SigningKey;
use proto_types::Code;
use proto_types::access::{AccessChange, PersonalPublicKey};
use serde::Serialize;

use super::{AccessKeys, UserKey, UserKeyView};
use crate::keyring::access_log::{AccessLog, Tolerance};
use crate::keyring::recovery::LoadedRecoveryKey;
use crate::{Client, Error, Result};

/// The signers after a change.
#[derive(Debug, Serialize)]
pub struct SignersView {
    pub signers: Vec<UserKeyView>,
}

impl SignersView {
    pub(super) fn of(log: &AccessLog) -> Self {
        let view = |(user, key): (&String, &PersonalPublicKey)| UserKeyView {
            user: user.clone(),
            fingerprint: key.fingerprint(),
        };
        Self { signers: log.state.signers.iter().map(view).collect() }
    }
}

/// A new signer whose key may still need confirmation.
pub struct SignerPlan {
    pub key: UserKey,
    log: AccessLog,
    author: SigningKey,
}

/// Refuses an SSO user, who would remain a signer after being removed at the provider.
fn require_eligible_signer(user: &str) -> Result<()> {
    if !proto_types::is_sso_user_name(user) {
        return Ok(());
    }
    Err(Error::usage(format!("{} is an SSO user, and cannot be a signer", plain(user)))
        .with_remedy("choose an admin who enrolled with a token"))
}

impl Client {
    /// Certifies the calling user as a signer. Existing signers and grants stay, unless `reset`
    /// starts a new log.
    #[proto::boxed]
    pub async fn init_access(
        &self,
        recovery: &LoadedRecoveryKey,
        reset: bool,
    ) -> Result<SignersView> {
        require_eligible_signer(&self.user_name()?)?;
        let tolerance = if reset { Tolerance::Everything } else { Tolerance::FormerRecoveryKey };
        let mut log = self.access_log("", tolerance).await?;
        recovery.check(log.recovery.fingerprint(), "the fleet")?;
        if reset {
            log.reset();
        }
        let mut signers = log.state.signers.clone();
        signers.extend([self.own_key().await?]);
        self.set_signers(&mut log, &recovery.secret().signing_key(), signers).await
    }

    /// Like [`Self::init_access`], for a user who has not checked the recovery key that came with their
    /// login. The coordinators could have sent a key of their own as the predecessor of `recovery`,
    /// which would then certify their signers (invariant K4).
    #[proto::boxed]
    pub async fn init_access_at_login(&self, recovery: &LoadedRecoveryKey) -> Result<SignersView> {
        let enrolled = self.session.enrolled_recovery_key()?.fingerprint();
        recovery.check(enrolled, "this login").map_err(|error| {
            error.with_remedy(
                "compare the expected fingerprint with the first line of the recovery.pub from \
                 `strongroom key init`. If they match, run `strongroom access init` with the fleet's \
                 current shares. Otherwise, do not use these coordinators",
            )
        })?;
        self.init_access(recovery, false).await.map_err(|error| {
            error.and_remedy("to try again, run `strongroom access init --shares` as an admin")
        })
    }

    /// Looks up the key of a new signer.
    #[proto::boxed]
    pub async fn plan_signer(&self, user: &str, keys: &AccessKeys) -> Result<SignerPlan> {
        require_eligible_signer(user)?;
        let log = self.log_for_granting().await?;
        Ok(SignerPlan { author: keys.author(&log)?, key: self.user_key(&log, user).await?, log })
    }

    /// Adds a signer, or replaces their key.
    #[proto::boxed]
    pub async fn add_signer(&self, mut plan: SignerPlan) -> Result<SignersView> {
        plan.key.require_confirmed()?;
        let mut signers = plan.log.state.signers.clone();
        signers.insert(plan.key.user, plan.key.key);
        self.set_signers(&mut plan.log, &plan.author, signers).await
    }

    /// Removes a signer. The grants that they signed stay.
    #[proto::boxed]
    pub async fn remove_signer(&self, user: &str, keys: &AccessKeys) -> Result<SignersView> {
        let mut log = self.log_for_revoking().await?;
        let (author, mut signers) = (keys.author(&log)?, log.state.signers.clone());
        if signers.remove(user).is_none() {
            return Err(Error::new(
                Code::NothingMatches,
                format!("{} is not a signer", plain(user)),
            )
            .with_remedy("run `strongroom access list` to see the signers"));
        }
        if signers.is_empty() {
            return Err(Error::usage(format!("{} is the last signer", plain(user)))
                .with_remedy("add another one first with `strongroom access signer add USER`"));
        }
        let view = self.set_signers(&mut log, &author, signers).await?;
        self.warn_if_unrecorded().await;
        Ok(view)
    }

    pub(super) async fn set_signers(
        &self,
        log: &mut AccessLog,
        author: &SigningKey,
        signers: BTreeMap<String, PersonalPublicKey>,
    ) -> Result<SignersView> {
        self.append_access_entry(log, author, AccessChange::Signers(signers), Vec::new()).await?;
        Ok(SignersView::of(log))
    }
}

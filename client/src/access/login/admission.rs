//! Logs an admin in to a Helm release with the recovery key, when no login works.
//!
//! The second factor is write access to the bootstrap Secret. The request in it has only the hash of
//! a token, and expires, because the Secret is backed up. Any writer of the Secret could forge the
//! response, so the token is sent only to the release's pods, and never to an address in a response.

use backup::text::escape;
use proto::identity::{Principal, Role};
use proto_types::{AdminAdmission, Code, FleetId, LogTime};
use serde::{Deserialize, Serialize};
use source_kubernetes::SecretData;

use super::helm_release::HelmRelease;
use super::{ExistingLogin, Login, LoginView, POLL_INTERVAL, TOKEN_TIMEOUT};
use crate::access::LoadedRecoveryKey;
use crate::access::tokens::enroll::{EnrollToken, TokenKind};
use crate::connection::config;
use crate::files::staging::StagingDir;
use crate::{Error, Result};

/// Prefix of the bootstrap Secret's keys for admissions. The token's ID follows.
pub(crate) const ADMISSION_PREFIX: &str = "admission.";
const TTL_MS: u64 = 10 * 60 * 1000;

/// A request, or the response with which the leader replaces it. Binary fields are in hex.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AdmissionEntry {
    /// An empty name asks for an unused one.
    Request {
        token: String,
        expires_ms: u64,
        name: String,
        signature: String,
    },
    Granted {
        root: String,
    },
    Refused {
        code: String,
        message: String,
    },
}

fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    hex::decode(text).ok()?.try_into().ok()
}

impl AdmissionEntry {
    pub(crate) fn to_text(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers are valid JSON")
    }

    /// Returns the admission and its signature, if `text` is a request.
    #[cfg_attr(not(feature = "server"), allow(dead_code))]
    pub(crate) fn parse_request(text: &str, fleet: FleetId) -> Option<(AdminAdmission, [u8; 64])> {
        let Ok(Self::Request { token, expires_ms, name, signature }) = serde_json::from_str(text)
        else {
            return None;
        };
        let (token, expires) = (from_hex(&token)?, Some(LogTime::from_millis(expires_ms)));
        Some((AdminAdmission { fleet, token, expires, name }, from_hex(&signature)?))
    }
}

impl Login<'_> {
    /// Replaces the certificate of an `existing` admin, or enrolls a new admin.
    pub(super) async fn with_admission(
        &self,
        release: &HelmRelease,
        recovery: &LoadedRecoveryKey,
        existing: Option<&ExistingLogin>,
    ) -> Result<LoginView> {
        // Check everything else first, because an admission raises a critical finding.
        if existing.is_none() {
            StagingDir::resume(&self.directory, config::FILE)?;
        }
        let fleet = release.fleet().await?.ok_or_else(|| release.timeout_error())?;
        let pods = release.pod_config().await?;
        let pods: Vec<_> = (0..pods.replicas).map(|ordinal| pods.raft_address(ordinal)).collect();
        let env = self.network_for(&pods).await?;
        let (kind, pinned) = (TokenKind::Operator, recovery.secret().public().fingerprint());
        let mut token = EnrollToken::generate(kind, fleet, [0; 32], pinned, &pods, &*env.random)?;
        let name = match existing.map(|it| &it.identity.party) {
            Some(Principal::User { name, role: Role::Admin }) => name.clone(),
            _ => String::new(),
        };
        let expires = env.clock.now().plus_millis(TTL_MS);
        let admission = AdminAdmission { fleet, token: token.hash(), expires: Some(expires), name };
        let request = AdmissionEntry::Request {
            signature: hex::encode(recovery.secret().sign_admission(&admission)),
            token: hex::encode(admission.token),
            expires_ms: expires.as_millis(),
            name: admission.name,
        };
        let key = format!("{ADMISSION_PREFIX}{}", hex::encode(token.id()));
        let root = request_root(release, &key, &request.to_text()).await;
        // An entry that stays behind has no secret, and expires.
        let _ = release.update_bootstrap(|data| drop(data.remove(&key))).await;
        token.root = root.map_err(|error| error.during("cannot recover admin access"))?;
        Ok(LoginView { admin_recovered: true, ..self.enroll(&token, &env).await? })
    }
}

/// Writes a request, and waits until the leader grants it. Returns the root CA's digest.
async fn request_root(release: &HelmRelease, key: &str, text: &str) -> Result<[u8; 32]> {
    let offer = |data: &mut SecretData| {
        if !data.contains_key(key) {
            data.entry(key.to_owned()).or_default().0 = text.into();
        }
    };
    for _ in 0..TOKEN_TIMEOUT.as_secs() / POLL_INTERVAL.as_secs() {
        // A GitOps tool may have reset the Secret.
        release.update_bootstrap(offer).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
        match release.bootstrap().await?.get(key).and_then(|it| serde_json::from_str(it).ok()) {
            Some(AdmissionEntry::Granted { root }) => {
                return from_hex(&root).ok_or_else(|| release.timeout_error());
            }
            Some(AdmissionEntry::Refused { code, message }) => {
                let code = code.parse().unwrap_or(Code::PermissionDenied);
                return Err(Error::new(code, escape::plain(&message)));
            }
            Some(AdmissionEntry::Request { .. }) | None => {}
        }
    }
    Err(release
        .timeout_error()
        .and_remedy("coordinators of version 0.5.0 or older need an upgrade first"))
}

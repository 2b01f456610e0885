//! The agent's credentials for Vault: a static token, or a login by Kubernetes auth or AppRole.

use std::path::{Path, PathBuf};
use std::time::Duration;

use backup::source::{SettingsFingerprint, SourceIssue, SourceTable};
use serde::Deserialize;
use serde_json::{Value, json};
use source_http::{ServerClient, SnapshotAttemptError, Token, read_token};

use super::ActiveVaultNode;
use super::login_backoff::LoginBackoff;

const SERVICE_ACCOUNT_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";
const EXPIRY_WARNING_SECONDS: u64 = 7 * 24 * 3600;

/// The `auth` table of a Vault source.
#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "method", rename_all = "lowercase", deny_unknown_fields)]
pub(crate) enum VaultLogin {
    Kubernetes { role: String, jwt_file: Option<PathBuf>, mount: Option<String> },
    AppRole { role_id: String, secret_id_file: Option<PathBuf>, mount: Option<String> },
}

impl VaultLogin {
    /// Resolves the path of the credential file relative to the config's base directory.
    pub(crate) fn resolved(mut self, table: &SourceTable<'_>) -> Self {
        let (Self::Kubernetes { jwt_file: file, .. } | Self::AppRole { secret_id_file: file, .. }) =
            &mut self;
        *file = file.take().map(|path| table.base.join(path));
        self
    }

    fn path(&self) -> String {
        let mount = match self {
            Self::Kubernetes { mount, .. } => mount.as_deref().unwrap_or("kubernetes"),
            Self::AppRole { mount, .. } => mount.as_deref().unwrap_or("approle"),
        };
        let mount = mount.trim_matches('/');
        format!("auth/{}/login", mount.strip_prefix("auth/").unwrap_or(mount))
    }

    /// Records all settings on which a backup depends.
    pub(crate) fn record_settings(&self, settings_hash: &mut SettingsFingerprint) {
        let (Self::Kubernetes { role, jwt_file: file, .. }
        | Self::AppRole { role_id: role, secret_id_file: file, .. }) = self;
        settings_hash.add("auth.mount", self.path());
        settings_hash.add("auth.role", role);
        settings_hash.add("auth.file", file.as_deref().unwrap_or("".as_ref()));
    }

    /// Logs in and returns a new token. The credential is read each time, because it may rotate.
    pub(crate) async fn log_in(
        &self,
        active: &ActiveVaultNode,
        state_dir: &Path,
    ) -> Result<Token, SnapshotAttemptError> {
        // Vault's user lockout does not apply to Kubernetes auth.
        let (path, mut backoff) = (self.path(), None);
        let body = match self {
            Self::Kubernetes { role, jwt_file, .. } => {
                let jwt =
                    read_token(jwt_file.as_deref().unwrap_or(SERVICE_ACCOUNT_TOKEN.as_ref()))?;
                json!({ "role": role, "jwt": *jwt })
            }
            Self::AppRole { role_id, secret_id_file, .. } => {
                let secret_id = secret_id_file.as_deref().map(read_token).transpose()?;
                let role = [active.cluster_id.as_str(), path.as_str(), role_id.as_str()];
                let credential = secret_id.as_ref().map_or("", |id| id.as_str());
                backoff = Some(LoginBackoff::new(state_dir, role, credential));
                json!({ "role_id": role_id, "secret_id": secret_id.as_deref() })
            }
        };
        let refused = |reason: &dyn std::fmt::Display| {
            let message = format!(
                "cannot log in at {path}: {reason}. Check `auth` in agent.toml and the role in Vault"
            );
            SnapshotAttemptError::Never(SourceIssue::TOKEN_REFUSED, message)
        };
        if let Some(reason) = backoff.as_ref().and_then(LoginBackoff::obstacle) {
            return Err(refused(&reason));
        }
        let request = active.server.request(http::Method::POST, &path, None);
        let response = request.json(&body).repeatable().send().await?;
        let status = response.status.as_u16();
        let response: Value = match (response.json(), status, &backoff) {
            // Only invalid credentials count toward a lockout.
            (Err(error), 400, Some(backoff)) => {
                let reason = error.to_string();
                backoff.record_failure(&reason);
                return Err(refused(&backoff.obstacle().unwrap_or(reason)));
            }
            (Err(error), 403, Some(_)) => {
                return Err(refused(&format!(
                    "{error}. Vault may have locked the role after failed logins: run `vault read \
                     sys/locked-users`, and unlock the role or wait for the lockout to expire"
                )));
            }
            (Err(error), 400..=404, _) => return Err(refused(&error)),
            (response, ..) => response?,
        };
        backoff.iter().for_each(LoginBackoff::record_success);
        let token = response["auth"]["client_token"].as_str().and_then(source_http::token_of);
        token.ok_or_else(|| refused(&"Vault returned no token, for example because it needs MFA"))
    }
}

/// Revokes a token from [`VaultLogin::log_in`]. If that fails, the token expires with its TTL.
pub(crate) async fn log_out(server: &ServerClient, token: &Token) {
    let request = server.request(http::Method::POST, "auth/token/revoke-self", Some(token));
    let _ = request.short_timeout().repeatable().send().await;
}

/// Renews a periodic token, which nothing else does. Other tokens reject the renewal, which is
/// harmless.
pub(crate) async fn renew(server: &ServerClient, token: &Token) {
    let request = server.request(http::Method::POST, "auth/token/renew-self", Some(token));
    let _ = request.json(&json!({})).short_timeout().repeatable().send().await;
}

/// Returns the remaining lifetime of a static token if it expires soon.
pub(crate) async fn expires_soon(server: &ServerClient, token: &Token) -> Option<Duration> {
    let request = server.request(http::Method::GET, "auth/token/lookup-self", Some(token));
    let response: Value = request.short_timeout().send().await.ok()?.json().ok()?;
    short_lifetime(&response["data"])
}

/// Evaluates the result of a token lookup. Periodic tokens, and tokens from a login such as those
/// of Vault Agent, are normally renewed or replaced, so only the last tenth of their TTL counts.
fn short_lifetime(token: &Value) -> Option<Duration> {
    let seconds = |field: &str| token[field].as_u64().filter(|seconds| *seconds > 0);
    let is_from_login = token["path"].as_str().is_some_and(|path| !path.starts_with("auth/token/"));
    let renewed_for = seconds("period").or(seconds("creation_ttl").filter(|_| is_from_login));
    let limit = renewed_for.map_or(u64::MAX, |ttl| ttl / 10).min(EXPIRY_WARNING_SECONDS);
    seconds("ttl").filter(|ttl| *ttl < limit).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tokens_that_nothing_renews_expire_soon() {
        let (created, login) = ("auth/token/create", "auth/approle/login");
        for (token, expected) in [
            (json!({"path": created, "ttl": 0}), false),
            (json!({"path": created, "ttl": 600, "creation_ttl": 600}), true),
            (json!({"path": created, "ttl": 2_000_000, "creation_ttl": 2_764_800}), false),
            (json!({"path": created, "ttl": 86_400, "period": 86_400}), false),
            (json!({"path": created, "ttl": 600, "period": 86_400}), true),
            (json!({"path": login, "ttl": 1800, "creation_ttl": 3600}), false),
            (json!({"path": login, "ttl": 86_400, "creation_ttl": 2_764_800}), true),
        ] {
            assert_eq!(short_lifetime(&token).is_some(), expected, "{token}");
        }
    }
}

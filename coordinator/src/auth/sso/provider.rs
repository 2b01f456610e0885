//! Fetches and caches the OIDC provider's signing keys.
//!
//! Only a login contacts the provider. Anyone can attempt one, so the number of concurrent logins and
//! the rate and duration of fetches are limited.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use coordinator_config::{SsoConfig, is_secure_url};
use proto::ApiError;
use proto::env::Env;
use proto::input_file::InputLimit;
use proto::web_client::WebClient;
use proto_types::{Code, lock};
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::codegen::http::Request;

use super::id_token::{self, KeySet, TokenError, VerifiedToken};

/// A quarter of the requests that unauthenticated clients may have open, so that a slow provider
/// does not delay enrollments.
const CONCURRENT_LOGINS_MAX: usize = 16;
/// A key that the provider has withdrawn is trusted for at most this long.
const KEYS_AGE_MS_MAX: u64 = 5 * 60_000;
/// Minimum time between two fetches.
const FETCH_INTERVAL_MS: u64 = 2000;
/// Time limit for the discovery document and the keys together.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const CA_LIMIT: InputLimit = InputLimit::new(256 << 10, "a CA file");

/// The connection to the provider. All times are elapsed milliseconds.
pub(crate) struct OidcProvider {
    env: Env,
    permits: Semaphore,
    /// The keys, and the time at which their fetch began.
    keys: Mutex<Option<(u64, Arc<KeySet>)>>,
    /// Locked during a fetch.
    fetches: tokio::sync::Mutex<FetchHistory>,
}

#[derive(Default)]
struct FetchHistory {
    next_ms: u64,
    /// The last error, and the time until which it is returned without another attempt.
    failure: Option<(u64, ApiError)>,
}

impl OidcProvider {
    pub(crate) fn new(env: Env) -> Self {
        let permits = Semaphore::new(CONCURRENT_LOGINS_MAX);
        Self { env, permits, keys: Mutex::default(), fetches: tokio::sync::Mutex::default() }
    }

    /// Acquires a permit to handle a login, or fails with `BUSY`.
    pub(crate) fn try_acquire_permit(&self) -> Result<SemaphorePermit<'_>, ApiError> {
        let busy =
            |_| ApiError::new(Code::Busy, "too many users are logging in at once; try again");
        self.permits.try_acquire().map_err(busy)
    }

    /// Verifies an ID token. If no cached key has signed it, the keys are fetched again. If it lacks the
    /// groups, they are fetched with the access token.
    pub(crate) async fn verify(
        &self,
        config: &SsoConfig,
        (token, access_token): (&str, &str),
        nonce: &str,
    ) -> Result<VerifiedToken, ApiError> {
        let verify = |keys: &KeySet, user_info: &Value| {
            id_token::verify(config, keys, token, nonce, user_info, self.env.clock.now())
        };
        let asked_ms = self.env.clock.elapsed_millis();
        let mut keys =
            self.keys_since(asked_ms.saturating_sub(KEYS_AGE_MS_MAX)).unwrap_or_default();
        let mut result = verify(&keys, &Value::Null);
        if result == Err(TokenError::Signature) {
            keys = self.refresh(config, asked_ms).await?;
            result = verify(&keys, &Value::Null);
        }
        if matches!(result, Err(TokenError::GroupsMissing(_))) && !access_token.is_empty() {
            let ca = self.read_ca(config).await?;
            let fetch = self.fetch(config, ca.as_deref(), ("userinfo_endpoint", access_token));
            match tokio::time::timeout(FETCH_TIMEOUT, fetch)
                .await
                .unwrap_or(Err("timed out".into()))
            {
                Ok(user_info) => result = verify(&keys, &user_info),
                Err(cause) => {
                    tracing::warn!(%cause, "cannot fetch a user's groups from the OIDC provider");
                    let message = format!(
                        "the ID token has no {:?} claim, and the provider's UserInfo endpoint did not \
                         supply it ({cause}). If trying again does not help, ask an admin to have the \
                         provider put the claim in the ID token, or return unsigned UserInfo responses",
                        config.groups_claim
                    );
                    return Err(ApiError::new(Code::SsoLoginRefused, message));
                }
            }
        }
        result.map_err(|error| ApiError::new(Code::SsoLoginRefused, error.to_string()))
    }

    fn keys_since(&self, since_ms: u64) -> Option<Arc<KeySet>> {
        let cached = lock(&self.keys).clone();
        cached.filter(|(fetched_ms, _)| *fetched_ms >= since_ms).map(|(_, keys)| keys)
    }

    /// Returns keys that were fetched after `asked_ms`. Concurrent logins share one fetch.
    async fn refresh(&self, config: &SsoConfig, asked_ms: u64) -> Result<Arc<KeySet>, ApiError> {
        let now_ms = || self.env.clock.elapsed_millis();
        let mut history = self.fetches.lock().await;
        if let Some(keys) = self.keys_since(asked_ms + 1) {
            return Ok(keys);
        }
        if let Some((_, error)) = history.failure.as_ref().filter(|(until, _)| now_ms() < *until) {
            return Err(error.clone());
        }
        tokio::time::sleep(Duration::from_millis(history.next_ms.saturating_sub(now_ms()))).await;
        let started_ms = now_ms();
        history.next_ms = started_ms + FETCH_INTERVAL_MS;
        let ca = self.read_ca(config).await?;
        let fetched = tokio::time::timeout(
            FETCH_TIMEOUT,
            self.fetch(config, ca.as_deref(), ("jwks_uri", "")),
        )
        .await;
        let timed_out = |_| Err(format!("no response within {} seconds", FETCH_TIMEOUT.as_secs()));
        match fetched.unwrap_or_else(timed_out) {
            Ok(keys) => {
                let keys = Arc::new(KeySet::parse(&keys));
                *lock(&self.keys) = Some((started_ms, keys.clone()));
                Ok(keys)
            }
            Err(cause) => {
                tracing::warn!(%cause, "cannot fetch the OIDC provider's signing keys");
                let issuer = &config.issuer;
                let message =
                    format!("the coordinator cannot fetch the signing keys of {issuer}: {cause}");
                let error = ApiError::new(Code::SsoUnavailable, message);
                history.failure = Some((now_ms() + FETCH_INTERVAL_MS, error.clone()));
                Err(error)
            }
        }
    }

    /// Reads `sso.ca`. It is read for each use, so a change needs no restart.
    pub(crate) async fn read_ca(&self, config: &SsoConfig) -> Result<Option<Vec<u8>>, ApiError> {
        let Some(path) = config.ca.clone() else { return Ok(None) };
        let read = move || {
            let file = CA_LIMIT.read(&path).map_err(|error| error.to_string())?;
            // Clients receive the result, so anything but certificates is left out.
            let certificates = proto::authority::certificates_of(&file);
            let certificates = certificates.map_err(|error| error.message().to_owned())?;
            Ok(certificates.iter().map(|der| proto::authority::certificate_pem(der)).collect())
        };
        let result = self.env.blocking("read-sso-ca", read).await;
        let result: Result<String, String> = result.unwrap_or_else(|error| Err(error.to_string()));
        result.map(|pem| Some(pem.into_bytes())).map_err(|cause| {
            ApiError::new(
                Code::InvalidConfig,
                format!("the coordinator cannot read sso.ca: {cause}"),
            )
        })
    }

    /// Fetches the document at an endpoint that the discovery document names.
    async fn fetch(
        &self,
        config: &SsoConfig,
        ca: Option<&[u8]>,
        (endpoint, access_token): (&str, &str),
    ) -> Result<Value, String> {
        let client = WebClient::new(ca).map_err(|error| error.to_string())?.with_env(&self.env);
        let base = config.issuer.trim_end_matches('/');
        let discovery =
            get_json(&client, &format!("{base}/.well-known/openid-configuration"), "").await;
        let discovery = discovery.map_err(|cause| format!("discovery failed: {cause}"))?;
        get_json(&client, endpoint_url(&config.issuer, &discovery, endpoint)?, access_token).await
    }
}

/// Returns the URL of an endpoint from a discovery document.
fn endpoint_url<'a>(issuer: &str, discovery: &'a Value, name: &str) -> Result<&'a str, String> {
    if discovery["issuer"].as_str() != Some(issuer) {
        return Err("its discovery document names another issuer; copy `issuer` from that \
                    document to sso.issuer"
            .to_owned());
    }
    // A remote provider must not direct the coordinator to plain HTTP on its own host.
    let is_allowed = |url: &&str| {
        is_secure_url(url) && (url.starts_with("https://") || !issuer.starts_with("https://"))
    };
    let url = discovery[name].as_str().filter(is_allowed);
    url.ok_or_else(|| format!("its discovery document has no {name} with https://"))
}

async fn get_json(client: &WebClient, url: &str, access_token: &str) -> Result<Value, String> {
    let mut request = Request::get(url).header("accept", "application/json");
    if !access_token.is_empty() {
        request = request.header("authorization", format!("Bearer {access_token}"));
    }
    let request = request.body(Vec::new()).map_err(|error| error.to_string())?;
    let response = client.send(request).await.map_err(|error| error.to_string())?;
    if !response.status().is_success() {
        return Err(format!("HTTP status {}", response.status()));
    }
    serde_json::from_slice(response.body()).map_err(|_| "the response is not JSON".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::endpoint_url;

    #[test]
    fn discovery_must_name_the_issuer_and_https_keys() {
        const ISSUER: &str = "https://id.example.com";
        for (issuer, keys, is_accepted) in [
            (ISSUER, "https://keys.example.com/jwks", true),
            ("https://id.example.com/", "https://id.example.com/jwks", false),
            (ISSUER, "http://id.example.com/jwks", false),
            (ISSUER, "http://localhost/jwks", false),
            (ISSUER, "", false),
        ] {
            let discovery = json!({"issuer": issuer, "jwks_uri": keys});
            assert_eq!(
                endpoint_url(ISSUER, &discovery, "jwks_uri").ok(),
                is_accepted.then_some(keys),
                "{keys}"
            );
        }
    }
}

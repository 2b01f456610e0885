//! Obtains an ID token from the OIDC provider, in a browser or with the device flow.
//!
//! The token is passed on unread: only the coordinators verify it.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
    BasicTokenType,
};
use oauth2::url::Url;
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    DeviceAuthorizationUrl, EndpointNotSet, EndpointSet, ErrorResponse, ExtraTokenFields,
    HttpRequest, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope,
    StandardDeviceAuthorizationResponse, StandardRevocableToken, StandardTokenResponse,
    TokenResponse, TokenUrl,
};
use proto::env::Env;
use proto::v1;
use proto::web_client::{WebClient, WebError, is_secure_url};
use proto_types::Code;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::redirect::RedirectListener;
use crate::{Error, Result, Session};

/// How long the user has to sign in.
const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The way in which the user signs in at the provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SsoFlow {
    /// In a browser that can reach this machine's loopback interface.
    Browser,
    /// By confirming a code in a browser on any device.
    Device,
    /// With the device flow if the coordinators and the provider allow it, and otherwise in a browser.
    PreferDevice,
}

/// The page at which the user must sign in.
#[derive(Debug, Serialize)]
#[serde(tag = "flow", rename_all = "snake_case")]
pub enum SignInPage {
    /// The provider redirects the browser to `redirect_url` afterward.
    Browser { url: String, redirect_url: String },
    /// The page shows or asks for `code`.
    Device { url: String, code: String },
}

/// Shows a page to the user. It must not wait for the sign-in.
pub type SignInPrompt = dyn Fn(&SignInPage) + Send + Sync;

/// The fields of the discovery document that a client needs.
#[derive(Deserialize)]
struct ProviderMetadata {
    issuer: String,
    authorization_endpoint: AuthUrl,
    token_endpoint: TokenUrl,
    device_authorization_endpoint: Option<DeviceAuthorizationUrl>,
}

#[derive(Debug, Deserialize, Serialize)]
struct IdTokenField {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdTokenField {}

type OidcTokens = StandardTokenResponse<IdTokenField, BasicTokenType>;

/// A client of which only the token endpoint is set.
type OidcClient = oauth2::Client<
    BasicErrorResponse,
    OidcTokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointSet,
>;

/// The provider that the coordinators are configured with.
pub(super) struct OidcProvider {
    settings: v1::GetSsoSettingsResponse,
    metadata: ProviderMetadata,
    web: WebClient,
}

impl OidcProvider {
    /// Reads the provider's discovery document.
    pub(super) async fn discover(settings: v1::GetSsoSettingsResponse, env: &Env) -> Result<Self> {
        let issuer = &settings.issuer;
        let failed = |cause: String| unavailable(issuer, &cause);
        let ca = (!settings.ca_pem.is_empty()).then_some(&settings.ca_pem[..]);
        let web = WebClient::new(ca).map_err(|error| failed(error.to_string()))?.with_env(env);
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        if !is_secure_url(&url) {
            return Err(failed("its URL does not use HTTPS".to_owned()));
        }
        let request = hyper::Request::get(url).body(Vec::new());
        let request = request.map_err(|error| failed(error.to_string()))?;
        let response = web.send(request).await.map_err(|error| failed(error.to_string()))?;
        if !response.status().is_success() {
            return Err(failed(format!("discovery returned HTTP {}", response.status())));
        }
        let metadata: ProviderMetadata = serde_json::from_slice(response.body())
            .map_err(|error| failed(format!("invalid discovery document: {error}")))?;
        metadata.validate(issuer).map_err(failed)?;
        Ok(Self { settings, metadata, web })
    }

    /// Has the user sign in, and returns the ID token.
    pub(super) async fn sign_in(
        &self,
        flow: SsoFlow,
        nonce: &str,
        prompt: &SignInPrompt,
        session: &Session,
    ) -> Result<(String, String)> {
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let device = match flow {
            SsoFlow::Browser => None,
            SsoFlow::Device | SsoFlow::PreferDevice => {
                match self.start_device_flow(nonce, &challenge).await {
                    Ok(device) => Some(device),
                    Err(error) if flow == SsoFlow::Device => return Err(error),
                    Err(error) => {
                        session.observer().note(error.cli_message());
                        None
                    }
                }
            }
        };
        let tokens = match device {
            Some(device) => self.finish_device_flow(&device, &verifier, prompt).await?,
            None => self.browser_flow(nonce, challenge, verifier, prompt, session.env()).await?,
        };
        let id_token = tokens.extra_fields().id_token.clone();
        let id_token = id_token
            .ok_or_else(|| unavailable(&self.settings.issuer, "its response has no ID token"))?;
        // The coordinator needs the access token only to ask the provider for the groups.
        let claims =
            id_token.split('.').nth(1).and_then(|it| BASE64_URL_SAFE_NO_PAD.decode(it).ok());
        let claims: Value = serde_json::from_slice(&claims.unwrap_or_default()).unwrap_or_default();
        let groups = &self.settings.groups_claim;
        let needs_groups =
            !groups.is_empty() && claims[groups].is_null() && claims["_claim_names"].is_null();
        let access_token = needs_groups.then(|| tokens.access_token().secret().clone());
        Ok((id_token, access_token.unwrap_or_default()))
    }

    async fn browser_flow(
        &self,
        nonce: &str,
        challenge: PkceCodeChallenge,
        verifier: PkceCodeVerifier,
        prompt: &SignInPrompt,
        env: &Env,
    ) -> Result<OidcTokens> {
        let listener = RedirectListener::bind(env, self.settings.redirect_port).await?;
        let redirect_url = listener.url.clone();
        let redirect = RedirectUrl::new(redirect_url.clone())
            .map_err(|error| Error::new(Code::Internal, format!("{redirect_url}: {error}")))?;
        let client = self
            .client()
            .set_auth_uri(self.metadata.authorization_endpoint.clone())
            .set_redirect_uri(redirect);
        let (url, state) = client
            .authorize_url(CsrfToken::new_random)
            .add_scopes(self.scopes())
            .add_extra_param("nonce", nonce)
            .set_pkce_challenge(challenge)
            .url();
        prompt(&SignInPage::Browser { url: url.into(), redirect_url });
        let Some(authorization) = listener.wait(state.secret(), SIGN_IN_TIMEOUT).await else {
            let minutes = SIGN_IN_TIMEOUT.as_secs() / 60;
            let message = format!("the sign-in was not completed within {minutes} minutes");
            return Err(Error::new(Code::DeadlineExceeded, message).with_remedy(
                "run the command again; if your browser is on another machine, pass --device",
            ));
        };
        let code = AuthorizationCode::new(authorization.map_err(|reason| refused(&reason))?);
        let send = |request: HttpRequest| self.web.send(request);
        let exchange = client.exchange_code(code).set_pkce_verifier(verifier);
        let tokens = exchange.request_async(&send).await;
        tokens.map_err(|error| self.request_error(error))
    }

    async fn start_device_flow(
        &self,
        nonce: &str,
        challenge: &PkceCodeChallenge,
    ) -> Result<StandardDeviceAuthorizationResponse> {
        let unsupported = |cause: &str| {
            Error::new(Code::SsoNotConfigured, format!("cannot use the device flow: {cause}"))
                .with_remedy("to sign in with a browser, run the command without --device")
        };
        if !self.settings.device_flow {
            return Err(unsupported("the coordinators have `device_flow = false`"));
        }
        let endpoint = self.metadata.device_authorization_endpoint.clone();
        let endpoint = endpoint.ok_or_else(|| unsupported("the provider does not offer it"))?;
        let client = self.client().set_device_authorization_url(endpoint);
        let send = |request: HttpRequest| self.web.send(request);
        // Keycloak requires PKCE here too if the client enforces it. Providers must ignore
        // parameters that they do not know.
        let request = client
            .exchange_device_code()
            .add_scopes(self.scopes())
            .add_extra_param("nonce", nonce)
            .add_extra_param("code_challenge", challenge.as_str())
            .add_extra_param("code_challenge_method", challenge.method().as_str());
        let started = request.request_async(&send).await;
        started.map_err(|error| match error {
            RequestTokenError::ServerResponse(response) => {
                unsupported(&format!("the provider responded with {response}"))
            }
            error => self.request_error(error),
        })
    }

    async fn finish_device_flow(
        &self,
        device: &StandardDeviceAuthorizationResponse,
        verifier: &PkceCodeVerifier,
        prompt: &SignInPrompt,
    ) -> Result<OidcTokens> {
        let url = match device.verification_uri_complete() {
            Some(complete) => complete.secret().clone(),
            None => device.verification_uri().url().to_string(),
        };
        prompt(&SignInPage::Device { url, code: device.user_code().secret().clone() });
        let client = self.client();
        // The library keeps polling after a network error, but not after an error of a gateway.
        let send = |request: HttpRequest| async {
            let mut response = self.web.send(request).await?;
            if response.status().is_server_error() {
                *response.status_mut() = hyper::StatusCode::BAD_REQUEST;
                *response.body_mut() = br#"{"error":"authorization_pending"}"#.to_vec();
            }
            Ok(response)
        };
        let sleep = |interval: Duration| {
            tokio::time::sleep(interval.clamp(POLL_INTERVAL_MIN, SIGN_IN_TIMEOUT))
        };
        let timeout = device.expires_in().min(SIGN_IN_TIMEOUT);
        let polling = client
            .exchange_device_access_token(device)
            .add_extra_param("code_verifier", verifier.secret().clone());
        let tokens = polling.request_async(&send, sleep, Some(timeout)).await;
        tokens.map_err(|error| self.request_error(error))
    }

    fn client(&self) -> OidcClient {
        let client: OidcClient =
            oauth2::Client::new(ClientId::new(self.settings.client_id.clone()))
                .set_auth_type(AuthType::RequestBody)
                .set_token_uri(self.metadata.token_endpoint.clone());
        match self.settings.client_secret.as_str() {
            "" => client,
            secret => client.set_client_secret(ClientSecret::new(secret.to_owned())),
        }
    }

    fn scopes(&self) -> Vec<Scope> {
        self.settings.scopes.iter().cloned().map(Scope::new).collect()
    }

    fn request_error<T: ErrorResponse + 'static>(
        &self,
        error: RequestTokenError<WebError, T>,
    ) -> Error {
        let cause = match error {
            RequestTokenError::ServerResponse(response) => return refused(&response.to_string()),
            RequestTokenError::Request(error) => error.to_string(),
            // The response is not quoted, because it may contain tokens.
            RequestTokenError::Parse(..) => "its response is not valid OAuth 2.0".to_owned(),
            RequestTokenError::Other(cause) => cause,
        };
        unavailable(&self.settings.issuer, &cause)
    }
}

impl ProviderMetadata {
    /// Rejects another issuer's document, and URLs that are unsafe to open or to send a code to.
    fn validate(&self, issuer: &str) -> std::result::Result<(), String> {
        if self.issuer != issuer {
            return Err(format!("its discovery document names the issuer {:?}", self.issuer));
        }
        let device = self.device_authorization_endpoint.as_ref().map(DeviceAuthorizationUrl::url);
        let required: [&Url; 2] = [self.authorization_endpoint.url(), self.token_endpoint.url()];
        match required.into_iter().chain(device).find(|url| !is_secure_url(url.as_str())) {
            Some(url) => Err(format!("its endpoint {url} does not use HTTPS")),
            None => Ok(()),
        }
    }
}

fn unavailable(issuer: &str, cause: &str) -> Error {
    let message = format!("cannot use the identity provider {issuer}: {cause}");
    Error::new(Code::SsoUnavailable, message)
}

fn refused(reason: &str) -> Error {
    Error::new(
        Code::SsoLoginRefused,
        format!("the sign-in at the identity provider failed: {reason}"),
    )
    .with_remedy(Code::SsoLoginRefused.remedy())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discovery_needs_the_issuer_and_secure_endpoints() {
        let validate = |field: &str, value: &str| {
            let mut document = serde_json::json!({
                "issuer": "https://id.example",
                "authorization_endpoint": "https://id.example/auth",
                "token_endpoint": "https://id.example/token",
            });
            document[field] = value.into();
            let metadata: ProviderMetadata = serde_json::from_value(document).unwrap();
            metadata.validate("https://id.example")
        };
        assert_eq!(validate("device_authorization_endpoint", "https://id.example/device"), Ok(()));
        for (field, value) in [
            ("issuer", "https://other.example"),
            ("authorization_endpoint", "file:///tmp/page.html"),
            ("token_endpoint", "http://id.example/token"),
            ("device_authorization_endpoint", "http://id.example/device"),
        ] {
            assert!(validate(field, value).is_err_and(|cause| cause.contains(value)), "{field}");
        }
    }
}

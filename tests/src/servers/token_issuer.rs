//! A minimal OIDC issuer that signs ID tokens on request, and works in a simulation. It serves only
//! its discovery document and its key, so a test logs in without a browser.

use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use proto::authority::{PrivateKey, sso_nonce};
use proto::tls::TlsFiles;
use proto::v1::join_client::JoinClient;
use proto::{ApiError, v1};
use proto_types::lock;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use crate::host::ports::Port;
use crate::{BootstrappedFleet, GrpcResultExt, TestPrincipal, env};

/// The issuer. Its groups are `admins`, `operators`, and `prod-viewers` with the limit `env=prod`.
pub struct TokenIssuer {
    url: String,
    key: Arc<Mutex<EcdsaKeyPair>>,
    server: Option<AbortOnDropHandle<()>>,
    _port: Port,
}

/// A successful SSO login.
pub struct SsoSession {
    /// The user's name in the fleet.
    pub name: String,
    /// A gRPC client with the user's certificate.
    pub principal: TestPrincipal,
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn new_key() -> EcdsaKeyPair {
    let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
    let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
    EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).expect("a key")
}

fn jwk(key: &EcdsaKeyPair) -> Value {
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    json!({"kty": "EC", "crv": "P-256", "kid": encode(x), "x": encode(x), "y": encode(y)})
}

impl TokenIssuer {
    /// Starts an issuer on loopback.
    pub async fn start() -> Self {
        let port = Port::reserve();
        let (url, key) = (format!("http://{}", port.address()), Arc::new(Mutex::new(new_key())));
        let mut listener = env().net.listen(&port.address()).await.expect("the port is free");
        let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
        let published = key.clone();
        let answer = move |request: http::Request<Incoming>| {
            let document = match request.uri().path() {
                "/keys" => json!({"keys": [jwk(&lock(&published))]}),
                _ => discovery.clone(),
            };
            let body = Full::new(Bytes::from(document.to_string()));
            std::future::ready(Ok::<_, Infallible>(http::Response::new(body)))
        };
        let server = tokio::spawn(async move {
            while let Ok(connection) = listener.accept().await {
                let service = hyper::service::service_fn(answer.clone());
                let mut builder = hyper::server::conn::http1::Builder::new();
                builder.keep_alive(false);
                let _ = builder.serve_connection(TokioIo::new(connection), service).await;
            }
        });
        Self { url, key, server: Some(AbortOnDropHandle::new(server)), _port: port }
    }

    /// Stops serving. Tokens can still be signed.
    pub fn stop(&mut self) {
        self.server = None;
    }

    /// Replaces the signing key.
    pub fn rotate_key(&self) {
        *lock(&self.key) = new_key();
    }

    /// Appends the `[sso]` section to the config in a coordinator's directory.
    pub fn configure(&self, directory: &Path, lifetime: &str) {
        let path = directory.join("coordinator.toml");
        let config = std::fs::read_to_string(&path).expect("a config");
        let url = &self.url;
        let config = format!(
            "{config}\n[sso]\nissuer = '{url}'\nclient_id = 'strongroom'\nlifetime = '{lifetime}'\n\
             groups = [{{group = 'admins', role = 'admin'}}, {{group = 'operators', role = 'operator'}}, \
             {{group = 'prod-viewers', role = 'viewer', clusters = 'env=prod'}}]\n"
        );
        std::fs::write(path, config).expect("a config");
    }

    /// Signs a new ID token for `USER@example.com`.
    pub fn token(&self, user: &str, group: &str, nonce: Option<String>) -> String {
        let now = env().clock.now().as_millis() / 1000;
        let mut claims = json!({
            "iss": self.url, "aud": "strongroom", "sub": user, "iat": now, "exp": now + 300,
            "jti": fastrand::u64(..).to_string(), "email": format!("{user}@example.com"),
            "groups": [group],
        });
        if let Some(nonce) = nonce {
            claims["nonce"] = nonce.into();
        }
        let key = lock(&self.key);
        let header = json!({"alg": "ES256", "kid": jwk(&key)["kid"]});
        let message = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
        let signature = key.sign(&SystemRandom::new(), message.as_bytes()).expect("a signature");
        format!("{message}.{}", encode(signature))
    }

    /// Logs in at the fleet's first coordinator, as a member of `group`.
    pub async fn log_in(
        &self,
        fleet: &BootstrappedFleet,
        user: &str,
        group: &str,
    ) -> Result<SsoSession, ApiError> {
        redeem(fleet, |nonce| self.token(user, group, Some(nonce))).await
    }
}

/// Logs in at the first coordinator with a new key. `token` returns the ID token, given the nonce.
pub async fn redeem(
    fleet: &BootstrappedFleet,
    token: impl FnOnce(String) -> String,
) -> Result<SsoSession, ApiError> {
    let (admin, key) = (fleet.admin(), PrivateKey::generate()?);
    let (id, request) = (admin.load()?.identity().fleet, key.request()?);
    let nonce = sso_nonce(&request)?;
    let [ca, certificate, key_file] =
        ["ca", "pem", "key"].map(|ending| fleet.directory().join(format!("{nonce}.{ending}")));
    let message = v1::SsoLoginRequest {
        access_token: String::new(),
        fleet_id: id.as_bytes().to_vec().into(),
        id_token: token(nonce),
        request: request.into(),
    };
    let anonymous = TestPrincipal::without_certificate(&admin.ca, id);
    let mut client = JoinClient::new(anonymous.channel(fleet.hosts[0].address()));
    let user = client.sso_login(message).await.answer()?.enrolment.expect("a certificate");
    std::fs::copy(&admin.ca, &ca).expect("a file");
    std::fs::write(&certificate, user.certificate_pem).expect("a file");
    std::fs::write(&key_file, key.to_pem().as_bytes()).expect("a file");
    let principal = TestPrincipal::from_files(&TlsFiles { ca, certificate, key: key_file });
    Ok(SsoSession { name: user.name, principal })
}

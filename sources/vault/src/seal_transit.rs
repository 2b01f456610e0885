//! Decrypts seal-wrapped values with the transit engine of another Vault.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::Method;
use point::escape;
use proto::input_file::{self, InputLimit};
use proto_types::Code;
use serde::Deserialize;
use serde_json::json;
use source_http::{ServerClient, ServerEndpoint, ServerError, TlsFiles, Token, read_token};
use vault_format::Product;
use vault_format::vault::SealError;
use zeroize::Zeroizing;

use super::seal_stanza::{SealStanza, seal_stanzas};

const CONFIG_REMEDY: &str = "pass the Vault server's configuration file, with a `seal \"transit\"` \
     stanza that sets address, token, mount_path and key_name. For OpenBao's static seal use \
     --seal-key, and for a cloud KMS use --seal-command";

/// The connection to the transit key of a `seal "transit"` stanza.
pub(crate) struct TransitSeal {
    endpoint: ServerEndpoint,
    /// `None` if a Vault Proxy adds the token.
    token: Option<Token>,
    namespace: Option<String>,
    /// API path of the key's decrypt endpoint.
    path: String,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn is_true(value: &str) -> bool {
    ["1", "t", "true"].contains(&value.to_ascii_lowercase().as_str())
}

impl TransitSeal {
    /// Reads the stanza from a Vault server configuration. If `uses_client_variables` is set,
    /// `VAULT_ADDR`, `VAULT_TOKEN` and the like provide the settings that the stanza omits.
    pub(crate) fn read(file: &Path, uses_client_variables: bool) -> Result<Self, SealError> {
        let problem = |code, cause: &dyn std::fmt::Display| {
            let message = format!("cannot use the seal in {}: {cause}", escape::path(file));
            SealError::new(code, message, CONFIG_REMEDY)
        };
        let invalid = |cause: &dyn std::fmt::Display| problem(Code::InvalidConfig, cause);
        let text = InputLimit::CONFIG.read_text(file);
        let text = text.map_err(|error| problem(input_file::error_code(&error), &error))?;
        let stanzas = seal_stanzas(&text).ok_or_else(|| invalid(&"it is not valid HCL or JSON"))?;
        // During a seal migration, the previous seal's stanza is marked as disabled.
        let is_disabled =
            |stanza: &SealStanza| stanza.settings.get("disabled").is_some_and(|text| is_true(text));
        let stanza = stanzas.into_iter().filter(|of| of.kind == "transit").min_by_key(is_disabled);
        let stanza = stanza.ok_or_else(|| invalid(&"it has no `seal \"transit\"` stanza"))?;

        let own = |name: &str| {
            stanza.settings.get(name).map(|text| text.to_string()).filter(|text| !text.is_empty())
        };
        let setting = |name, client_variable| {
            own(name).or_else(|| variable(client_variable).filter(|_| uses_client_variables))
        };
        let missing = |name: &str| invalid(&format!("{name} is not set"));
        let required =
            |name, overriding| variable(overriding).or(own(name)).ok_or_else(|| missing(name));
        let mount = required("mount_path", "VAULT_TRANSIT_SEAL_MOUNT_PATH")?;
        let key = required("key_name", "VAULT_TRANSIT_SEAL_KEY_NAME")?;
        let token = variable("VAULT_TRANSIT_SEAL_TOKEN").or(setting("token", "VAULT_TOKEN"));
        let token = token.map(Zeroizing::new).map(resolve_token).transpose();
        let tls = TlsFiles {
            ca: setting("tls_ca_cert", "VAULT_CACERT").map(PathBuf::from),
            certificate: setting("tls_client_cert", "VAULT_CLIENT_CERT").map(PathBuf::from),
            key: setting("tls_client_key", "VAULT_CLIENT_KEY").map(PathBuf::from),
            server_name: setting("tls_server_name", "VAULT_TLS_SERVER_NAME"),
        };
        let endpoint = ServerEndpoint {
            address: setting("address", "VAULT_ADDR").ok_or_else(|| missing("address"))?,
            is_unverified: own("tls_skip_verify").is_some_and(|text| is_true(&text)),
            ..ServerEndpoint::default()
        };
        Ok(Self {
            endpoint: tls.apply_to(endpoint).map_err(|error| invalid(&error))?,
            token: token.map_err(|error| invalid(&error))?,
            namespace: setting("namespace", "VAULT_NAMESPACE"),
            path: format!("{}/decrypt/{key}", mount.trim_matches('/')),
        })
    }

    pub(crate) async fn decrypt(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>, SealError> {
        self.request(ciphertext).await.map_err(|error| {
            let (code, remedy) = match error.code() {
                Code::PermissionDenied => (
                    Code::PermissionDenied,
                    "set VAULT_TRANSIT_SEAL_TOKEN to a token of the transit Vault that has \
                     `update` on the key's decrypt path",
                ),
                Code::InvalidArgument => (
                    Code::WrongKey,
                    "check that mount_path and key_name name the key that sealed this Vault, and \
                     that its min_decryption_version allows the version that the snapshot uses",
                ),
                code => (code, "check that the transit Vault is reachable and unsealed"),
            };
            SealError::new(code, format!("the transit request failed: {error}"), remedy)
        })
    }

    async fn request(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>, ServerError> {
        #[derive(Deserialize)]
        struct DecryptResponse<'b> {
            #[serde(borrow)]
            data: DecryptedData<'b>,
        }
        #[derive(Deserialize)]
        struct DecryptedData<'b> {
            plaintext: &'b str,
        }
        let server = ServerClient::new(&self.endpoint, Product::Vault).await?;
        let mut request = server.request(Method::POST, &self.path, self.token.as_ref());
        if let Some(namespace) = &self.namespace {
            request = request.header("x-vault-namespace", namespace);
        }
        let body = json!({"ciphertext": String::from_utf8_lossy(ciphertext)});
        let response = request.json(&body).send().await?.ok()?;
        let parsed = serde_json::from_slice::<DecryptResponse<'_>>(&response.body).ok();
        let plaintext = parsed.and_then(|of| BASE64_STANDARD.decode(of.data.plaintext).ok());
        plaintext.map(Zeroizing::new).ok_or_else(|| {
            ServerError::Config(format!("{} did not return a plaintext", server.address()))
        })
    }
}

/// Resolves the `env://NAME` and `file://PATH` forms of a token.
fn resolve_token(text: Token) -> Result<Token, ServerError> {
    match text.split_once("://") {
        Some(("file", path)) => read_token(Path::new(path)),
        Some(("env", name)) => variable(name).map(Zeroizing::new).ok_or_else(|| {
            ServerError::Config(format!("the token's variable {} is not set", escape::plain(name)))
        }),
        _ => Ok(text),
    }
}

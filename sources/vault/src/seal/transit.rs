//! Decrypts seal-wrapped values with the transit engine of another Vault.

use std::path::{Path, PathBuf};

use backup::text::escape;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::Method;
use proto::input_file::{self, InputLimit};
use proto_types::Code;
use serde::Deserialize;
use serde_json::json;
use source_http::{ServerClient, ServerEndpoint, ServerError, TlsFiles, Token, read_token};
use vault_format::Product;
use vault_format::vault::SealError;
use zeroize::Zeroizing;

use super::stanza::{SealStanza, seal_stanzas};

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

        let conflict = std::cell::OnceCell::new();
        let variable = |name: &str| {
            crate::client_variable(name).map_err(|error| conflict.set(error)).unwrap_or_default()
        };
        let seal = Self::of(&stanza, &variable, uses_client_variables);
        conflict.get().map_or(seal.map_err(|error| invalid(&error)), |error| Err(invalid(error)))
    }

    /// Combines a stanza with the environment, with the same precedence as Vault.
    fn of(
        stanza: &SealStanza,
        variable: &dyn Fn(&str) -> Option<String>,
        uses_client_variables: bool,
    ) -> Result<Self, ServerError> {
        let own = |name: &str| {
            stanza.settings.get(name).map(|text| text.to_string()).filter(|text| !text.is_empty())
        };
        let client = |name: &str| uses_client_variables.then(|| variable(name)).flatten();
        let setting = |name: &str, default: &str| own(name).or_else(|| client(default));
        let missing = |name: &str| ServerError::Config(format!("{name} is not set"));
        let required = |name: &str| {
            let suffix = name.to_ascii_uppercase();
            variable(&format!("TRANSIT_WRAPPER_{suffix}"))
                .or_else(|| variable(&format!("VAULT_TRANSIT_SEAL_{suffix}")))
                .or_else(|| own(name))
                .ok_or_else(|| missing(name))
        };
        let (mount, key) = (required("mount_path")?, required("key_name")?);
        let token =
            variable("VAULT_TRANSIT_SEAL_TOKEN").or_else(|| setting("token", "VAULT_TOKEN"));
        let ca = own("tls_ca_cert").or(own("tls_ca_path")).or_else(|| client("VAULT_CACERT"));
        let ca = match (ca, client("VAULT_CACERT_BYTES")) {
            (None, Some(certificates)) => Some(certificates),
            (path, _) => {
                let path = path.or_else(|| client("VAULT_CAPATH"));
                path.map(|path| read_certificates(Path::new(&path))).transpose()?
            }
        };
        let tls = TlsFiles {
            ca: None,
            certificate: setting("tls_client_cert", "VAULT_CLIENT_CERT").map(PathBuf::from),
            key: setting("tls_client_key", "VAULT_CLIENT_KEY").map(PathBuf::from),
            server_name: setting("tls_server_name", "VAULT_TLS_SERVER_NAME"),
        };
        let is_unverified =
            setting("tls_skip_verify", "VAULT_SKIP_VERIFY").is_some_and(|text| is_true(&text));
        let endpoint = ServerEndpoint {
            address: setting("address", "VAULT_ADDR").ok_or_else(|| missing("address"))?,
            ca: ca.filter(|_| !is_unverified),
            is_unverified,
            ..ServerEndpoint::default()
        };
        Ok(Self {
            endpoint: tls.apply_to(endpoint)?,
            token: token.map(Zeroizing::new).map(resolve_token).transpose()?,
            namespace: client("VAULT_NAMESPACE").or(own("namespace")),
            path: format!("{}/decrypt/{}", mount.trim_matches('/'), key.trim_matches('/')),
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
        Some(("env", name)) => std::env::var(name)
            .ok()
            .filter(|value| !value.is_empty())
            .map(Zeroizing::new)
            .ok_or_else(|| {
                ServerError::Config(format!(
                    "the token's variable {} is not set",
                    escape::plain(name)
                ))
            }),
        _ => Ok(text),
    }
}

/// Reads the CA certificates in a file, or in all files under a directory.
fn read_certificates(path: &Path) -> Result<String, ServerError> {
    let failed = |error: &dyn std::fmt::Display| {
        ServerError::Config(format!("cannot read {}: {error}", escape::path(path)))
    };
    if !path.is_dir() {
        let text = InputLimit::PEM.read_text(path).map_err(|error| failed(&error))?;
        return Ok(format!("{}\n", text.as_str()));
    }
    let mut certificates = String::new();
    for entry in std::fs::read_dir(path).map_err(|error| failed(&error))? {
        let inner = entry.map_err(|error| failed(&error))?.path();
        // A link to a directory, such as `..data` in a mounted Secret, could form a cycle.
        if !(inner.is_symlink() && inner.is_dir()) {
            certificates.push_str(&read_certificates(&inner)?);
        }
    }
    Ok(certificates)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seal(more: &str, variables: &[(&str, &str)], uses_client_variables: bool) -> TransitSeal {
        let text = format!(
            "seal \"transit\" {{ address = \"https://own\" mount_path = \"own/\" key_name = \"own\" \
             token = \"own\" namespace = \"own\" {more} }}"
        );
        let variable = |name: &str| {
            variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        };
        TransitSeal::of(&seal_stanzas(&text).unwrap()[0], &variable, uses_client_variables).unwrap()
    }

    #[test]
    fn vault_seal_variables_have_the_precedence_of_vault() {
        let variables = [
            ("VAULT_ADDR", "https://client"),
            ("VAULT_TOKEN", "client"),
            ("VAULT_NAMESPACE", "client"),
            ("VAULT_SKIP_VERIFY", "1"),
            ("TRANSIT_WRAPPER_KEY_NAME", "wrapper"),
            ("VAULT_TRANSIT_SEAL_KEY_NAME", "seal"),
            ("VAULT_TRANSIT_SEAL_MOUNT_PATH", "seal"),
        ];
        for (uses_client_variables, namespace) in [(true, "client"), (false, "own")] {
            let seal = seal("", &variables, uses_client_variables);
            assert_eq!(seal.endpoint.address, "https://own");
            assert_eq!(seal.endpoint.is_unverified, uses_client_variables);
            assert_eq!(seal.token.unwrap().as_str(), "own");
            assert_eq!(seal.namespace.as_deref(), Some(namespace));
            assert_eq!(seal.path, "seal/decrypt/wrapper");
        }
    }

    #[test]
    fn vault_seal_ca_path_includes_every_file() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        std::fs::create_dir(root.join("inner")).unwrap();
        std::fs::write(root.join("a.pem"), "a").unwrap();
        std::fs::write(root.join("inner/b.pem"), "b").unwrap();
        std::os::unix::fs::symlink(root, root.join("..data")).unwrap();
        let certificates = |seal: TransitSeal| {
            let mut lines: Vec<_> = seal.endpoint.ca.unwrap().lines().map(str::to_owned).collect();
            lines.sort();
            lines.concat()
        };
        let path = format!("tls_ca_path = {root:?}");
        assert_eq!(certificates(seal(&path, &[("VAULT_CACERT", "/missing")], true)), "ab");
        assert_eq!(certificates(seal("", &[("VAULT_CAPATH", root.to_str().unwrap())], true)), "ab");
        let both = format!("{path} tls_ca_cert = {:?}", root.join("a.pem"));
        assert_eq!(certificates(seal(&both, &[], true)), "a");
    }
}

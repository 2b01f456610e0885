//! User-supplied connection settings for a server: addresses, TLS files and a token file.

use std::path::{Path, PathBuf};

use backup::source::{SettingsFingerprint, SourceTable};
use backup::text::escape;
use proto::input_file::InputLimit;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::{ServerClient, ServerEndpoint, ServerError, Token};

/// One address, or the addresses of several nodes.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected an address or a list of addresses")]
pub enum Addresses {
    One(String),
    Several(Vec<String>),
}

impl Addresses {
    /// Validates the addresses, reporting invalid ones to `table`.
    pub fn checked(given: Option<Self>, table: &mut SourceTable<'_>) -> Vec<String> {
        let addresses = match given {
            None => Vec::new(),
            Some(Self::One(address)) => vec![address],
            Some(Self::Several(addresses)) => addresses,
        };
        for error in addresses.iter().filter_map(|address| super::http_client::url(address).err()) {
            table.problem("address", error);
        }
        addresses
    }
}

/// TLS settings for verifying a server and authenticating to it.
#[derive(Debug, Clone, Default)]
pub struct TlsFiles {
    /// CA certificate file. `None` uses the system trust store.
    pub ca: Option<PathBuf>,
    /// Client certificate file, for mTLS.
    pub certificate: Option<PathBuf>,
    /// Private key file of the client certificate.
    pub key: Option<PathBuf>,
    /// TLS server name, if it differs from the host in the address.
    pub server_name: Option<String>,
}

fn read(limit: InputLimit, path: &Path) -> Result<Zeroizing<String>, ServerError> {
    limit.read_text(path).map_err(|error| {
        ServerError::Config(format!("cannot read {}: {error}", escape::path(path)))
    })
}

impl TlsFiles {
    /// Validates the settings and resolves paths relative to the config's base directory.
    pub fn checked(self, table: &mut SourceTable<'_>) -> Self {
        if self.certificate.is_some() != self.key.is_some() {
            table.problem("certificate", "set both `certificate` and `key`, or neither");
        }
        let [ca, certificate, key] =
            [self.ca, self.certificate, self.key].map(|path| Some(table.base.join(path?)));
        Self { ca, certificate, key, server_name: self.server_name }
    }

    /// Records all settings on which a backup depends.
    pub fn record_settings(&self, settings_hash: &mut SettingsFingerprint) {
        settings_hash.add("ca", self.ca.as_deref().unwrap_or("".as_ref()));
        settings_hash.add("server_name", self.server_name.as_deref().unwrap_or_default());
    }

    /// Returns `endpoint` with these settings applied. The files are read on every call, because
    /// they may be renewed.
    pub fn apply_to(&self, mut endpoint: ServerEndpoint) -> Result<ServerEndpoint, ServerError> {
        if let Some(ca) = &self.ca {
            (endpoint.ca, endpoint.is_unverified) =
                (Some(read(InputLimit::PEM, ca)?.to_string()), false);
        }
        if let (Some(certificate), Some(key)) = (&self.certificate, &self.key) {
            let both =
                [&**read(InputLimit::PEM, certificate)?, "\n", &**read(InputLimit::PEM, key)?]
                    .concat();
            endpoint.identity = Some(Zeroizing::new(both));
        }
        endpoint.server_name = self.server_name.clone().or(endpoint.server_name);
        Ok(endpoint)
    }
}

impl ServerEndpoint {
    /// Adds the CA of the backed-up server, and then its name, if this endpoint's certificate is not
    /// trusted without them. The nodes behind a load balancer have other addresses than the backup.
    #[proto::boxed]
    pub async fn with_recorded_trust(self, recorded: &[Self]) -> Self {
        let is_tls = self.url().is_ok_and(|url| url.scheme() == "https");
        let Some(recorded) = recorded.iter().find(|it| is_tls && it.url().is_ok()) else {
            return self;
        };
        let host = recorded.url().ok().and_then(|url| url.domain().map(str::to_owned));
        let server_name = self.server_name.clone().or(recorded.server_name.clone()).or(host);
        let with_ca = Self { ca: self.ca.clone().or(recorded.ca.clone()), ..self.clone() };
        for endpoint in [self.clone(), with_ca.clone(), Self { server_name, ..with_ca }] {
            let Ok(server) = ServerClient::new(&endpoint, None).await else { continue };
            match server.probe("").await {
                Ok(_) => return endpoint,
                Err(ServerError::Certificate { .. }) => {}
                Err(_) => break,
            }
        }
        self
    }
}

/// Parses a token, stripping surrounding whitespace and quotes.
pub fn token_of(text: &str) -> Option<Token> {
    let word = text.trim().trim_matches('"');
    let is_one = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic());
    is_one.then(|| Zeroizing::new(word.to_owned()))
}

/// Reads a token from a file, which must contain nothing else.
pub fn read_token(path: &Path) -> Result<Zeroizing<String>, ServerError> {
    token_of(&read(InputLimit::CREDENTIAL, path)?).ok_or_else(|| {
        ServerError::Config(format!("{} must contain only a token", escape::path(path)))
    })
}

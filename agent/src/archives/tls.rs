//! What people say of how a server is reached: addresses, files of TLS, and a token in a file.

use std::path::{Path, PathBuf};

use proto::input_file::InputLimit;
use proto_types::file_text;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::{Endpoint, ServerError, Token};
use crate::shown;
use crate::sources::{Said, Table};

/// One address, or those of several nodes.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected an address or a list of addresses")]
pub(crate) enum Addresses {
    One(String),
    Several(Vec<String>),
}

impl Addresses {
    /// What makes no sense is a problem.
    pub(crate) fn checked(given: Option<Self>, table: &mut Table<'_>) -> Vec<String> {
        let addresses = match given {
            None => Vec::new(),
            Some(Self::One(address)) => vec![address],
            Some(Self::Several(addresses)) => addresses,
        };
        for error in addresses.iter().filter_map(|address| super::server::url(address).err()) {
            table.problem("address", error);
        }
        addresses
    }
}

/// What a server is known by, and what it is shown.
#[derive(Debug, Clone, Default)]
pub struct TlsFiles {
    /// Whom its certificate is from; none: one of this machine's authorities.
    pub ca: Option<PathBuf>,
    /// For a server that asks for one.
    pub certificate: Option<PathBuf>,
    /// Of that certificate.
    pub key: Option<PathBuf>,
    /// The name in its certificate, where that is not the one in its address.
    pub server_name: Option<String>,
}

fn read(limit: InputLimit, path: &Path) -> Result<Zeroizing<String>, ServerError> {
    let problem = |what: &dyn std::fmt::Display| {
        ServerError::Config(format!("cannot read {}: {what}", shown::path(path)))
    };
    let bytes = limit.read(path).map_err(|error| problem(&error))?;
    file_text(&bytes).map(Zeroizing::new).ok_or_else(|| problem(&"not a text file"))
}

impl TlsFiles {
    /// With paths as a config means them.
    pub(crate) fn checked(self, table: &mut Table<'_>) -> Self {
        if self.certificate.is_some() != self.key.is_some() {
            table.problem("certificate", "set both `certificate` and `key`, or neither");
        }
        let [ca, certificate, key] =
            [self.ca, self.certificate, self.key].map(|path| Some(table.base.join(path?)));
        Self { ca, certificate, key, server_name: self.server_name }
    }

    /// Says all that a point depends on.
    pub(crate) fn say(&self, said: &mut Said) {
        said.is("ca", self.ca.as_deref().unwrap_or("".as_ref()));
        said.is("server_name", self.server_name.as_deref().unwrap_or_default());
    }

    /// An endpoint with what these files say in place of what it has. They are read each time: somebody renews them.
    pub(crate) fn over(&self, mut endpoint: Endpoint) -> Result<Endpoint, ServerError> {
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

/// A token without the line's end and the quotes that it may be saved with.
pub(crate) fn token_of(text: &str) -> Option<Token> {
    let word = text.trim().trim_matches('"');
    let is_one = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic());
    is_one.then(|| Zeroizing::new(word.to_owned()))
}

/// The token in a file.
///
/// # Errors
/// When it cannot be read, or has something else.
pub fn read_token(path: &Path) -> Result<Zeroizing<String>, ServerError> {
    token_of(&read(InputLimit::CREDENTIAL, path)?).ok_or_else(|| {
        ServerError::Config(format!("{} must contain only a token", shown::path(path)))
    })
}

//! Reads Vault and Consul connection settings from the environment variables that their own CLIs
//! use.

use std::path::{Path, PathBuf};

use client::{Error, Result};
use source_http::{TlsFiles, read_token};
use source_vault::client_variable;
use zeroize::Zeroizing;

/// Returns a variable's value. See [`client_variable`].
pub(super) fn variable(name: &str) -> Result<Option<String>> {
    client_variable(name).map_err(|conflict| Error::usage(conflict.to_string()))
}

/// The names of one product's environment variables.
pub(super) struct ServerEnvVars {
    pub(super) address: &'static str,
    pub(super) token: &'static str,
    pub(super) ca: &'static str,
    pub(super) certificate: &'static str,
    pub(super) key: &'static str,
    pub(super) server_name: &'static str,
}

impl ServerEnvVars {
    /// Returns the TLS settings. `ca`, from the command line, overrides the environment.
    pub(super) fn tls(&self, ca: Option<&Path>) -> Result<TlsFiles> {
        let path = |name| variable(name).map(|value| value.map(PathBuf::from));
        Ok(TlsFiles {
            ca: ca.map_or_else(|| path(self.ca), |ca| Ok(Some(ca.to_owned())))?,
            certificate: path(self.certificate)?,
            key: path(self.key)?,
            server_name: variable(self.server_name)?,
        })
    }

    /// Returns the TLS settings and the token for the server `to`. The variables are ignored if they
    /// name another server.
    pub(super) fn access(
        &self,
        to: &str,
        file: Option<&Path>,
    ) -> Result<(TlsFiles, Option<Zeroizing<String>>)> {
        let host =
            |url: &str| url.rsplit("://").next().map(|it| it.trim_matches('/').to_lowercase());
        let is_named = |named: String| to.split([',', ' ']).any(|url| host(url) == host(&named));
        match variable(self.address).is_ok_and(|named| named.is_none_or(is_named)) {
            true => Ok((self.tls(None)?, self.token(file)?)),
            false => Ok((TlsFiles::default(), file.map_or(Ok(None), |_| self.token(file))?)),
        }
    }

    /// Returns the token from `file`, if it was passed, or from the environment.
    pub(super) fn token(&self, file: Option<&Path>) -> Result<Option<Zeroizing<String>>> {
        match file {
            Some(file) => {
                read_token(file).map(Some).map_err(|error| Error::usage(error.to_string()))
            }
            None => Ok(variable(self.token)?.map(Zeroizing::new)),
        }
    }
}

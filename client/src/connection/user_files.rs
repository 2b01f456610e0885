//! Writes an operator directory for `fleet init` and `user enroll`. It contains
//! `operator.toml`, `ca.pem`, `operator.pem`, `operator.key` and `recovery.pub`, the recovery key
//! that enrollment tokens pin.

use std::path::Path;

use bundle::RecoveryPublic;
use proto_types::Code;
use serde::Serialize;

use crate::files::private;
use crate::{Error, Result};

/// File name of the fleet's public recovery key.
pub const RECOVERY_PUB: &str = "recovery.pub";

/// File in the staging directory that holds the token of an unfinished login.
pub(crate) const PENDING_TOKEN: &str = ".login.token";

/// The config values and credentials of a new user.
pub struct UserFiles<'a> {
    /// `host:port` of each coordinator.
    pub coordinators: Vec<String>,
    /// Root CA certificate (PEM).
    pub root: &'a str,
    /// The user's certificate chain (PEM).
    pub certificate: &'a str,
    /// The user's private key (PEM).
    pub key: &'a str,
    /// The fleet's public recovery key.
    pub recovery: RecoveryPublic,
}

#[derive(Serialize)]
struct NewUserToml<'a> {
    coordinators: &'a [String],
    tls: UserTlsSection,
}

#[derive(Serialize)]
struct UserTlsSection {
    ca: &'static str,
    certificate: &'static str,
    key: &'static str,
}

impl UserFiles<'_> {
    /// Writes all files into `directory`, with the config file last.
    pub fn write(&self, directory: &Path) -> Result<()> {
        private::make_directory(directory)?;
        let config = NewUserToml {
            coordinators: &self.coordinators,
            tls: UserTlsSection { ca: "ca.pem", certificate: "operator.pem", key: "operator.key" },
        };
        let text = toml::to_string(&config)
            .map_err(|error| Error::new(Code::Internal, format!("operator.toml: {error}")))?;
        let text = format!(
            "# The CLI uses any coordinator that responds, and caches the others' addresses in \
             coordinators.met.\n\
             {text}"
        );
        let create =
            |name: &str, content: &str| private::create(&directory.join(name), content.as_bytes());
        create("ca.pem", self.root)?;
        create("operator.pem", self.certificate)?;
        create("operator.key", self.key)?;
        create(RECOVERY_PUB, &self.recovery.to_text())?;
        create(crate::connection::config::FILE, &text)
    }
}

//! Loads a user's client configuration directory. It contains `operator.toml` (coordinators and
//! certificate), the newest backups seen, which reveal a rollback (invariant K3), and
//! `coordinators.met`, which caches the coordinators that `status` and `node` have discovered.
//!
//! ```toml
//! coordinators = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"]
//! pins = "pins.json"          # optional
//! [tls]
//! ca = "ca.pem"
//! certificate = "operator.pem"
//! key = "operator.key"
//! ```

use std::path::{Path, PathBuf};

use jiff::tz::TimeZone;
use point::text::escape;
use proto::authority::certificates_of;
use proto::identity::{Principal, Role};
use proto::input_file::InputLimit;
use proto::tls::TlsFiles;
use proto_types::{Code, LogTime, check_address, is_sso_user_name};
use serde::Deserialize;

use crate::connection::port_forward::PortForwardConfig;
use crate::datetime;
use crate::error::{Error, Result, SSO_LOGIN_REMEDY};
use crate::files::config;

/// Name of the config file in the operator directory.
pub const FILE: &str = "operator.toml";

/// Name of the file that caches discovered coordinators.
const DISCOVERED_COORDINATORS_FILE: &str = "coordinators.met";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OperatorToml {
    coordinators: Vec<String>,
    #[serde(default = "default_pins")]
    pins: PathBuf,
    tls: TlsFiles,
}

fn default_pins() -> PathBuf {
    PathBuf::from("pins.json")
}

/// A user's configuration for connecting to a fleet.
#[derive(Debug, Clone)]
pub struct Config {
    /// `host:port` of each coordinator.
    pub coordinators: Vec<String>,
    /// Path of the file with the latest seen heads and the pinned signing keys.
    pub pins: PathBuf,
    /// The user's TLS files.
    pub tls: TlsFiles,
    /// Path of the cache of coordinators that are not in the config.
    pub met: PathBuf,
    /// The cluster through which in-cluster addresses are reached, if `login` has recorded one.
    pub port_forward: Option<PortForwardConfig>,
}

/// The user whom a certificate identifies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserIdentity {
    pub name: String,
    pub role: Role,
    /// The certificate's expiry time.
    pub expires: LogTime,
}

impl UserIdentity {
    /// Returns whether the user logged in through SSO.
    pub fn is_sso(&self) -> bool {
        is_sso_user_name(&self.name)
    }

    /// Returns `UNAUTHENTICATED`, with the steps to log in again, if the certificate has expired.
    pub fn require_unexpired(&self, now: LogTime, zone: &TimeZone) -> Result<()> {
        if now <= self.expires {
            return Ok(());
        }
        let what = if self.is_sso() { "SSO session" } else { "certificate" };
        let message = format!("your {what} expired on {}", datetime::local(self.expires, zone));
        Err(Error::new(Code::Unauthenticated, message)
            .with_remedy(login_remedy(&self.name, self.role)))
    }
}

/// Returns the steps with which a user replaces a certificate that is no longer accepted.
pub(crate) fn login_remedy(name: &str, role: Role) -> String {
    if is_sso_user_name(name) {
        return SSO_LOGIN_REMEDY.to_owned();
    }
    format!(
        "ask an admin for a token from `strongroom user add {name} --role {} --again`, then run \
         `strongroom login TOKEN`",
        role.as_str()
    )
}

/// Replaces the list of coordinators in the `operator.toml` of `directory`.
pub(crate) fn save_coordinators(directory: &Path, coordinators: Vec<String>) -> Result<()> {
    let path = directory.join(FILE);
    let mut table: toml::Table = config::read(&path)?;
    table.insert("coordinators".to_owned(), coordinators.into());
    Ok(proto::atomic_file::write_atomically(&path, table.to_string().as_bytes())?)
}

impl Config {
    /// Reads `operator.toml` in `directory`.
    pub fn load(directory: &Path) -> Result<Self> {
        let path = directory.join(FILE);
        if !path.exists() {
            return Err(Error::new(
                Code::InvalidConfig,
                format!("{} not found", escape::path(&path)),
            )
            .with_remedy(
                "pass the directory that contains operator.toml with --operator-dir DIR or \
                 STRONGROOM_OPERATOR_DIR; `strongroom login` creates one",
            ));
        }
        let file: OperatorToml = config::read(&path)?;
        if file.coordinators.is_empty() {
            return Err(Error::new(
                Code::InvalidConfig,
                format!("{}: coordinators is empty", escape::path(&path)),
            )
            .with_remedy("list the HOST:PORT of every coordinator"));
        }
        if let Some(error) = file.coordinators.iter().find_map(|text| check_address(text).err()) {
            let text = format!("{}: coordinators: {error}", escape::path(&path));
            return Err(Error::new(Code::InvalidConfig, text));
        }
        Ok(Self {
            coordinators: file.coordinators,
            pins: directory.join(file.pins),
            tls: file.tls.relative_to(directory),
            met: directory.join(DISCOVERED_COORDINATORS_FILE),
            port_forward: PortForwardConfig::load(directory)?,
        })
    }

    /// Reads the user's certificate.
    pub fn user(&self) -> Result<UserIdentity> {
        let tls = self.tls.load()?;
        match tls.identity().party.clone() {
            Principal::Operator { name, role } => {
                Ok(UserIdentity { name, role, expires: tls.certificate_metadata().ends })
            }
            other => {
                Err(Error::usage(format!("the certificate belongs to {other}, not to a user")))
            }
        }
    }

    /// Returns the certificates above the coordinators' intermediate CA in this user's chain.
    pub fn chain_above(&self) -> Result<Vec<Vec<u8>>> {
        let path = &self.tls.certificate;
        let chain = InputLimit::PEM.read(path).map_err(|error| Error::io("read", path, &error))?;
        Ok(certificates_of(&chain)?.iter().skip(2).map(|der| der.to_vec()).collect())
    }
}

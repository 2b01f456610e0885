//! Writes a coordinator's directory for `fleet init` and `coordinator join`: the config file and
//! the files that it references. Paths in the config are relative to this directory.
//!
//! - `coordinator.toml`: the config file
//! - `tls/ca.pem`, `tls/node.pem`, `tls/node.key`: the root CA, and this node's certificate and key
//! - `tls/authority.pem`, `tls/authority.key`: the CA that issues certificates to joining
//!   coordinators
//! - `tls/authority.sealed` (first coordinator only): the encrypted root key
//! - `tls/admin.pem` (first coordinator only): the first admin's certificate, so that it can be
//!   listed
//! - `policy.yaml` (first coordinator only): the initial retention policy, if any
//! - `settings/`: files that inherited config sections reference
//! - `data/`: created on the first start

use std::path::{Path, PathBuf};

use bundle::RecoveryPublic;
use coordinator::config::SharedFleetSettings;
use proto_types::{AddressError, Code, FleetId, check_advertised, split_address};
use serde::Serialize;

use crate::files::private;
use crate::{Error, Result};

pub const CONFIG: &str = "coordinator.toml";
/// Certificate directory, next to the config file.
pub const TLS: &str = "tls";
/// File name of the coordinator's private key in the certificate directory.
pub const NODE_KEY: &str = "node.key";
/// File name of the initial retention policy, next to the config file.
const POLICY: &str = "policy.yaml";

/// The config values and credentials of a new coordinator.
pub struct CoordinatorFiles<'a> {
    pub node_id: u64,
    /// Display name.
    pub name: &'a str,
    /// Defaults to `data` next to the config file.
    pub data_dir: Option<&'a Path>,
    /// `host:port` for gRPC.
    pub listen: &'a str,
    /// `host:port` for `/metrics`.
    pub metrics_listen: Option<&'a str>,
    /// Whether the coordinator joins an existing fleet.
    pub join: bool,
    pub fleet: FleetId,
    pub fleet_name: &'a str,
    /// The public keys of the recovery key.
    pub recovery: RecoveryPublic,
    /// ID, name and address of each initially known coordinator.
    pub members: Vec<(u64, String, String)>,
    /// Root CA certificate (PEM).
    pub root: &'a str,
    /// The coordinator's certificate chain (PEM).
    pub certificate: &'a str,
    /// The coordinator's private key (PEM), or `None` if the file already exists.
    pub key: Option<&'a str>,
    /// Certificates of the coordinators' intermediate CA and the root (PEM).
    pub authority: &'a str,
    /// Private key of the intermediate CA (PEM).
    pub authority_key: &'a str,
    /// The root's private key, encrypted to the recovery key.
    pub sealed: Option<&'a [u8]>,
    /// The first admin's certificate (PEM). Set only on the first coordinator.
    pub admin: Option<&'a str>,
    /// Content of the initial policy file. Set only on the first coordinator.
    pub policy: Option<&'a str>,
    /// Settings that all coordinators of the fleet share.
    pub settings: &'a SharedFleetSettings,
}

#[derive(Serialize)]
struct CoordinatorToml<'a> {
    node_id: u64,
    name: &'a str,
    data_dir: &'a Path,
    listen: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    metrics_listen: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    join: bool,
    tls: TlsSection,
    authority: AuthoritySection,
    fleet: FleetSection<'a>,
    members: Vec<MemberEntry<'a>>,
}

#[derive(Serialize)]
struct TlsSection {
    ca: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

#[derive(Serialize)]
struct AuthoritySection {
    certificate: PathBuf,
    key: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    sealed: Option<PathBuf>,
}

#[derive(Serialize)]
struct FleetSection<'a> {
    id: String,
    name: &'a str,
    recovery_hpke: String,
    recovery_signing: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<&'static str>,
}

#[derive(Serialize)]
struct MemberEntry<'a> {
    id: u64,
    name: &'a str,
    address: &'a str,
}

impl CoordinatorFiles<'_> {
    /// Writes all files into `directory`, with the config file last. Fails if the coordinator would
    /// reject the config at startup.
    pub fn write(&self, directory: &Path) -> Result<()> {
        let text = self.config()?;
        // Validate first, so that no files are written for a node that could not start.
        coordinator::config::Config::parse(&text, directory).map_err(|problems| {
            Error::new(
                Code::InvalidConfig,
                format!("invalid coordinator config: {}", problems.join("; ")),
            )
        })?;
        let tls = directory.join(TLS);
        private::make_directory(&tls)?;
        let create = |name: &str, content: &[u8]| private::create(&tls.join(name), content);
        create("ca.pem", self.root.as_bytes())?;
        create("node.pem", self.certificate.as_bytes())?;
        if let Some(key) = self.key {
            create(NODE_KEY, key.as_bytes())?;
        }
        create("authority.pem", self.authority.as_bytes())?;
        create("authority.key", self.authority_key.as_bytes())?;
        if let Some(sealed) = self.sealed {
            create("authority.sealed", sealed)?;
        }
        if let Some(admin) = self.admin {
            create("admin.pem", admin.as_bytes())?;
        }
        if let Some(policy) = self.policy {
            private::create(&directory.join(POLICY), policy.as_bytes())?;
        }
        for file in self.settings.files() {
            let path = directory.join(&file.path);
            private::make_directory(path.parent().unwrap_or(directory))?;
            private::create(&path, &file.content)?;
        }
        private::create(&directory.join(CONFIG), text.as_bytes())
    }

    fn config(&self) -> Result<String> {
        let tls = |name: &str| Path::new(TLS).join(name);
        let config = CoordinatorToml {
            node_id: self.node_id,
            name: self.name,
            data_dir: self.data_dir.unwrap_or(Path::new("data")),
            listen: self.listen,
            metrics_listen: self.metrics_listen,
            join: self.join,
            tls: TlsSection { ca: tls("ca.pem"), certificate: tls("node.pem"), key: tls(NODE_KEY) },
            authority: AuthoritySection {
                certificate: tls("authority.pem"),
                key: tls("authority.key"),
                sealed: self.sealed.map(|_| tls("authority.sealed")),
            },
            fleet: FleetSection {
                id: self.fleet.to_string(),
                name: self.fleet_name,
                recovery_hpke: hex::encode(self.recovery.hpke),
                recovery_signing: hex::encode(self.recovery.signing),
                policy: self.policy.map(|_| POLICY),
            },
            members: self
                .members
                .iter()
                .map(|(id, name, address)| MemberEntry { id: *id, name, address })
                .collect(),
        };
        let own = toml::to_string(&config).map_err(|error| {
            Error::new(Code::Internal, format!("cannot serialize the config as TOML: {error}"))
        })?;
        let settings = self.settings.text();
        Ok(if settings.is_empty() { own } else { format!("{own}\n{settings}") })
    }
}

/// Returns the `host:port` to advertise, given the `--listen` and `--advertise` values. Fails if
/// either is malformed or other hosts could not connect to the result, such as a wildcard address.
pub fn advertised_address(listen: &str, advertise: Option<&str>) -> Result<String> {
    let of = |flag: &str, error: AddressError| {
        Error::usage(format!("{flag} {error}")).with_flags_in(flag)
    };
    split_address(listen).map_err(|error| of("--listen", error))?;
    let address = advertise.unwrap_or(listen);
    let flag = if advertise.is_some() { "--advertise" } else { "--listen" };
    split_address(address).map_err(|error| of(flag, error))?;
    if check_advertised(address).is_err() {
        return Err(Error::usage(format!(
            "{flag} {address} is not an address that other hosts can connect to"
        ))
        .with_remedy(
            "pass --advertise HOST:PORT with the address at which the other coordinators \
                 reach this one",
        ));
    }
    Ok(address.to_owned())
}

/// Value parser for flags that take an address that other hosts connect to.
pub fn parse_reachable_address(text: &str) -> std::result::Result<String, AddressError> {
    check_advertised(text).map(|()| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fleet_init_advertises_only_reachable_addresses() {
        for (listen, advertise, expected) in [
            ("10.0.0.1:7401", None, Some("10.0.0.1:7401")),
            ("0.0.0.0:7401", Some("one.example:7401"), Some("one.example:7401")),
            ("[fd00::1]:7401", None, Some("[fd00::1]:7401")),
            ("0.0.0.0:7401", None, None),
            ("[::]:7401", None, None),
            ("10.0.0.1:0", None, None),
            ("10.0.0.1", None, None),
            (":7401", Some("one.example:7401"), None),
            ("10.0.0.1:7401", Some("nowhere"), None),
        ] {
            let found = advertised_address(listen, advertise);
            assert_eq!(found.as_deref().ok(), expected, "{listen} {advertise:?}");
        }
    }
}

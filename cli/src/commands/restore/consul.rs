//! The Consul flags of `strongroom restore`: address, TLS and token.

use std::path::PathBuf;

use backup::restore::RestoreTarget;
use clap::Args;
use client::Result;
use source_kubernetes::KubeConnection;
use source_vault::PortForwarding;
use source_vault::consul::restore::{ConsulOverrides, ConsulTarget};

use super::server_env::{ServerEnvVars, variable};

pub(super) const VARIABLES: ServerEnvVars = ServerEnvVars {
    address: "CONSUL_HTTP_ADDR",
    token: "CONSUL_HTTP_TOKEN",
    ca: "CONSUL_CACERT",
    certificate: "CONSUL_CLIENT_CERT",
    key: "CONSUL_CLIENT_KEY",
    server_name: "CONSUL_TLS_SERVER_NAME",
};

/// Arguments of a restore into Consul.
#[derive(Debug, Args)]
#[group(skip)]
#[command(next_help_heading = "Consul")]
pub(super) struct ConsulArgs {
    /// Restore into Consul: the full snapshot, or only the KV entries that --include selects
    /// ('kv/app/**')
    #[arg(long)]
    pub(super) to_consul: bool,
    /// Server or agent address [default: CONSUL_HTTP_ADDR, or from the backup]
    #[arg(long, value_name = "URL", requires = "to_consul")]
    consul_address: Option<String>,
    /// CA certificate [default: CONSUL_CACERT]
    #[arg(long, value_name = "FILE", requires = "to_consul")]
    consul_ca: Option<PathBuf>,
    /// File with a Consul token [default: the token in CONSUL_HTTP_TOKEN, or the backed-up
    /// bootstrap token]
    #[arg(long, value_name = "FILE", requires = "to_consul")]
    consul_token_file: Option<PathBuf>,
    /// Allow restoring into a Consul cluster other than the backed-up one
    #[arg(long, requires = "to_consul")]
    into_other_consul: bool,
    /// Allow replacing the data of a running Vault that uses this Consul as its storage
    #[arg(long, requires = "to_consul")]
    allow_running_vault: bool,
}

impl ConsulArgs {
    /// Returns the Consul target, if `--to-consul` was passed.
    pub(super) fn target(
        &self,
        connection: KubeConnection,
        forwarding: PortForwarding,
    ) -> Result<Option<Box<dyn RestoreTarget>>> {
        if !self.to_consul {
            return Ok(None);
        }
        // Choose the scheme as the Consul CLI does.
        let has_tls = variable("CONSUL_HTTP_SSL")?;
        let with_scheme = |address: String| match has_tls.as_deref() {
            _ if address.contains("://") => address,
            Some("true" | "1") => format!("https://{address}"),
            _ => format!("http://{address}"),
        };
        Ok(Some(Box::new(ConsulTarget {
            address: self.consul_address.clone().or(variable(VARIABLES.address)?.map(with_scheme)),
            tls: VARIABLES.tls(self.consul_ca.as_deref())?,
            token: VARIABLES.token(self.consul_token_file.as_deref())?,
            connection,
            forwarding,
            overrides: ConsulOverrides {
                other_cluster: self.into_other_consul,
                running_vault: self.allow_running_vault,
            },
        })))
    }
}

//! The Vault flags of `strongroom restore`: address, token and keys.

use std::path::PathBuf;

use backup::restore::RestoreTarget;
use backup::text::escape::plain;
use clap::Args;
use client::{Error, Result};
use source_kubernetes::KubeConnection;
use source_vault::restore::VaultTarget;
use source_vault::{BindingName, PortForwarding};
use vault_format::vault::UnsealKeySet;

use super::server_env::{ServerEnvVars, variable};
use crate::commands::backup_sources::vault::{SealArgs, read_all};

pub(super) const VARIABLES: ServerEnvVars = ServerEnvVars {
    address: "VAULT_ADDR",
    token: "VAULT_TOKEN",
    ca: "VAULT_CACERT",
    certificate: "VAULT_CLIENT_CERT",
    key: "VAULT_CLIENT_KEY",
    server_name: "VAULT_TLS_SERVER_NAME",
};

/// Arguments of a restore into Vault.
#[derive(Debug, Args)]
#[group(skip)]
#[command(next_help_heading = "Vault", mut_group("seal", |seal| seal.requires("to_vault")))]
pub(super) struct VaultArgs {
    /// Restore into Vault or OpenBao: the full snapshot, or only the secrets that --include selects
    #[arg(long)]
    pub(super) to_vault: bool,
    /// Vault address; list every node for a full restore [default: VAULT_ADDR or BAO_ADDR, or from the backup]
    #[arg(long, value_name = "URL", value_delimiter = ',', requires = "to_vault")]
    vault_address: Vec<String>,
    /// KubeVault AppBinding of the target Vault [default: from the backup, unless you give a Vault
    /// address]
    #[arg(long, value_name = "NAMESPACE/NAME", requires = "to_vault")]
    app_binding: Option<BindingName>,
    /// CA certificate [default: VAULT_CACERT or BAO_CACERT]
    #[arg(long, value_name = "FILE", requires = "to_vault")]
    vault_ca: Option<PathBuf>,
    /// File with a Vault token [default: the token in VAULT_TOKEN or BAO_TOKEN, or the backed-up root token]
    #[arg(long, value_name = "FILE", requires = "to_vault")]
    vault_token_file: Option<PathBuf>,
    /// File with Vault's unseal keys, if the backup lacks them (repeatable)
    #[arg(long, value_name = "FILE", requires = "to_vault")]
    vault_keys: Vec<PathBuf>,
    #[command(flatten)]
    seal: SealArgs,
    /// In a full restore, write the restored Vault's unseal keys and root token to this new file
    #[arg(long, value_name = "FILE", requires = "to_vault")]
    keys_to: Option<PathBuf>,
    /// Version of the Vault secret to restore, even a deleted one [default: the newest]
    #[arg(long, value_name = "NUMBER", requires = "to_vault", value_parser = clap::value_parser!(u64).range(1..))]
    secret_version: Option<u64>,
    /// Allow restoring into a Vault other than the backed-up one
    #[arg(long, requires = "to_vault")]
    into_other_vault: bool,
    /// Allow deleting the pod of a KubeVault node that is stuck after a full restore into another
    /// or an empty Vault
    #[arg(long, requires = "to_vault")]
    allow_pod_restart: bool,
    /// For a full restore into nodes that do not report their version: the oldest one that they
    /// run, such as 1.21 or openbao-2.4
    #[arg(long, value_name = "VERSION", requires = "to_vault")]
    vault_version: Option<String>,
}

/// Fails if the shell names a namespace, and the restore could write outside it.
fn require_shell_namespace(include: &[String]) -> Result<()> {
    let named = variable("VAULT_NAMESPACE")?.unwrap_or_default();
    let namespace = named.trim_matches('/');
    let is_inside = |pattern: &String| {
        let rest = pattern.trim_start_matches('/').strip_prefix(namespace);
        // A single name would match at any depth.
        rest.is_some_and(|rest| rest.starts_with('/') && !rest.trim_matches(['/', '.']).is_empty())
    };
    if ["", "root"].contains(&namespace) || !include.is_empty() && include.iter().all(is_inside) {
        return Ok(());
    }
    let namespace = plain(namespace);
    let message = format!(
        "VAULT_NAMESPACE or BAO_NAMESPACE names the namespace {namespace}/, but this restore would \
         write outside it; nothing was changed"
    );
    Err(Error::usage(message).with_remedy(format!(
        "paths in a backup start at the root namespace. To restore items of {namespace}/, start each \
         --include with {namespace}/, as in {namespace}/secret/**. To restore anything else, unset the variable"
    )))
}

impl VaultArgs {
    /// Returns the Vault target, if `--to-vault` was passed.
    pub(super) fn target(
        &self,
        connection: KubeConnection,
        forwarding: PortForwarding,
        include: &[String],
    ) -> Result<Option<Box<dyn RestoreTarget>>> {
        if !self.to_vault {
            return Ok(None);
        }
        require_shell_namespace(include)?;
        let mut addresses = self.vault_address.clone();
        // Flags take precedence over the environment.
        if addresses.is_empty() && self.app_binding.is_none() {
            addresses.extend(variable(VARIABLES.address)?);
        }
        Ok(Some(Box::new(VaultTarget {
            addresses,
            app_binding: self.app_binding.clone(),
            connection,
            forwarding,
            tls: VARIABLES.tls(self.vault_ca.as_deref())?,
            token: VARIABLES.token(self.vault_token_file.as_deref())?,
            keys: UnsealKeySet { seal: self.seal.load(false)?, ..read_all(&self.vault_keys)? },
            keys_to: self.keys_to.clone(),
            version: self.secret_version,
            may_be_another: self.into_other_vault,
            may_restart_pods: self.allow_pod_restart,
            server_version: self.vault_version.clone(),
        })))
    }
}

//! The options of `strongroom restore` that are about Vault: into which one, by what token, and with which keys.

use std::path::PathBuf;

use agent::kubernetes::Connection;
use agent::restore::Target;
use agent::sources::vault::BindingName;
use agent::sources::vault::restore::Vault;
use clap::Args;

use super::server::{Variables, variable};
use crate::error::Result;
use crate::verbs::vault::read_all;

const VARIABLES: Variables = Variables {
    token: "VAULT_TOKEN",
    ca: "VAULT_CACERT",
    certificate: "VAULT_CLIENT_CERT",
    key: "VAULT_CLIENT_KEY",
    server_name: "VAULT_TLS_SERVER_NAME",
};

/// Arguments of a restore into Vault.
#[derive(Debug, Args)]
#[group(skip)]
#[command(next_help_heading = "Vault")]
pub(super) struct VaultArgs {
    /// Restore into Vault: the secrets that --include chooses, or without it the whole state
    #[arg(long)]
    pub(super) to_vault: bool,
    /// Its address; for the whole state that of each node, with commas or several times [default: VAULT_ADDR, else as
    /// the point has it]
    #[arg(long, value_name = "URL", value_delimiter = ',', requires = "to_vault")]
    vault_address: Vec<String>,
    /// Its AppBinding, whose unsealer gets the keys of a whole state [default: the point's, unless an address is given]
    #[arg(long, value_name = "NAMESPACE/NAME", requires = "to_vault")]
    app_binding: Option<BindingName>,
    /// Whom its certificate is from [default: VAULT_CACERT]
    #[arg(long, value_name = "FILE", requires = "to_vault")]
    vault_ca: Option<PathBuf>,
    /// A file with the token to write by [default: VAULT_TOKEN, else the root token beside the unseal keys]
    #[arg(long, value_name = "FILE", requires = "to_vault")]
    vault_token_file: Option<PathBuf>,
    /// Unseal keys that the point does not have, in any form that `vault list` takes; may stand several times
    #[arg(long, value_name = "FILE", requires = "to_vault")]
    vault_keys: Vec<PathBuf>,
    /// A new file for the unseal keys and the root token of the whole state
    #[arg(long, value_name = "FILE", requires = "to_vault")]
    keys_to: Option<PathBuf>,
    /// This version of each chosen secret, a deleted one too [default: its newest in the point]
    #[arg(long, value_name = "NUMBER", requires = "to_vault", value_parser = clap::value_parser!(u64).range(1..))]
    secret_version: Option<u64>,
    /// It may be another Vault than the point's
    #[arg(long, requires = "to_vault")]
    into_other_vault: bool,
}

impl VaultArgs {
    /// The Vault, if one is restored into.
    pub(super) fn target(&self, connection: Connection) -> Result<Option<Box<dyn Target>>> {
        if !self.to_vault {
            return Ok(None);
        }
        let mut addresses = self.vault_address.clone();
        // What is typed wins over the environment.
        if addresses.is_empty() && self.app_binding.is_none() {
            addresses.extend(variable("VAULT_ADDR"));
        }
        Ok(Some(Box::new(Vault {
            addresses,
            app_binding: self.app_binding.clone(),
            connection,
            tls: VARIABLES.tls(self.vault_ca.as_deref()),
            token: VARIABLES.token(self.vault_token_file.as_deref())?,
            keys: read_all(&self.vault_keys)?,
            keys_to: self.keys_to.clone(),
            version: self.secret_version,
            may_be_another: self.into_other_vault,
        })))
    }
}

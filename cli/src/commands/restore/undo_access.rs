//! The flags with which `strongroom undo` logs in to servers. Their addresses come from the journal.

use std::path::PathBuf;

use clap::Args;
use client::restore::ServerAccess;
use client::{Error, Result};
use source_neuvector::{read_api_key, read_password};

use super::{consul, vault};
use crate::commands::backup_sources::vault::read_all;

/// The flags of both `restore` and `undo` that name a file with a server's credentials.
const CREDENTIAL_FLAGS: [&str; 5] = [
    "--vault-token-file",
    "--vault-keys",
    "--consul-token-file",
    "--neuvector-key-file",
    "--neuvector-password-file",
];

/// Returns the credential flags in a command line, with their values.
pub(crate) fn credential_args(words: &[String]) -> Vec<String> {
    let pairs = words
        .iter()
        .enumerate()
        .filter_map(|(at, word)| word.split_once('=').or_else(|| Some((word, words.get(at + 1)?))));
    let pairs = pairs.filter(|(flag, _)| CREDENTIAL_FLAGS.contains(flag));
    pairs.flat_map(|(flag, value)| [flag.to_owned(), value.to_owned()]).collect()
}

/// Arguments of `undo` for servers.
#[derive(Debug, Args)]
#[group(skip)]
#[command(next_help_heading = "Servers")]
pub(crate) struct ServerAccessArgs {
    /// File with a Vault token [default: the token in VAULT_TOKEN, unless VAULT_ADDR names another
    /// Vault, or the saved root token]
    #[arg(long, value_name = "FILE")]
    vault_token_file: Option<PathBuf>,
    /// File with Vault's unseal keys, if the safety file lacks them (repeatable)
    #[arg(long, value_name = "FILE")]
    vault_keys: Vec<PathBuf>,
    /// When undoing a full restore, write Vault's unseal keys and root token to this new file
    #[arg(long, value_name = "FILE")]
    keys_to: Option<PathBuf>,
    /// Allow deleting the pod of a KubeVault node that is stuck after undoing a full restore
    #[arg(long)]
    allow_pod_restart: bool,
    /// The version of a Vault that does not report its product, such as 1.21 or openbao-2.4
    #[arg(long, value_name = "VERSION")]
    vault_version: Option<String>,
    /// File with a Consul token [default: the token in CONSUL_HTTP_TOKEN, unless CONSUL_HTTP_ADDR
    /// names another Consul, or the saved bootstrap token]
    #[arg(long, value_name = "FILE")]
    consul_token_file: Option<PathBuf>,
    /// Allow replacing the data of a running Vault that uses the Consul as its storage
    #[arg(long)]
    allow_running_vault: bool,
    /// File with a NeuVector admin API key, as NAME:SECRET [default: the saved credentials]
    #[arg(long, value_name = "FILE")]
    neuvector_key_file: Option<PathBuf>,
    /// File with the password of NeuVector's `admin` user, if there is no API key
    #[arg(long, value_name = "FILE")]
    neuvector_password_file: Option<PathBuf>,
    /// Keep NeuVector users logged in
    #[arg(long)]
    keep_sessions: bool,
}

impl ServerAccessArgs {
    /// Reads the credentials for the targets, each of which has its kind and its destination. Fails if
    /// a flag applies to none of them.
    pub(crate) fn read(
        &self,
        targets: &[(&str, &str)],
        has_data_loss: bool,
    ) -> Result<ServerAccess> {
        let to = |kind: &str| targets.iter().find(|it| it.0 == kind).map(|it| it.1);
        let flags = [
            ("kubernetes", "--allow-data-loss", has_data_loss),
            ("vault", "--vault-token-file", self.vault_token_file.is_some()),
            ("vault", "--vault-keys", !self.vault_keys.is_empty()),
            ("vault", "--keys-to", self.keys_to.is_some()),
            ("vault", "--allow-pod-restart", self.allow_pod_restart),
            ("vault", "--vault-version", self.vault_version.is_some()),
            ("consul", "--consul-token-file", self.consul_token_file.is_some()),
            ("consul", "--allow-running-vault", self.allow_running_vault),
            ("neuvector", "--neuvector-key-file", self.neuvector_key_file.is_some()),
            ("neuvector", "--neuvector-password-file", self.neuvector_password_file.is_some()),
            ("neuvector", "--keep-sessions", self.keep_sessions),
        ];
        if let Some((kind, flag, _)) = flags.iter().find(|it| it.2 && to(it.0).is_none()) {
            let message =
                format!("{flag} does not apply, because the restore changed no {kind} target");
            return Err(Error::usage(message));
        }
        let mut access = ServerAccess::default();
        let ServerAccess { vault, consul, neuvector } = &mut access;
        if let Some(to) = to("vault") {
            (vault.tls, vault.token) =
                vault::VARIABLES.access(to, self.vault_token_file.as_deref())?;
            (vault.keys, vault.keys_to) = (read_all(&self.vault_keys)?, self.keys_to.clone());
            vault.may_restart_pods = self.allow_pod_restart;
            vault.server_version.clone_from(&self.vault_version);
        }
        if let Some(to) = to("consul") {
            (consul.tls, consul.token) =
                consul::VARIABLES.access(to, self.consul_token_file.as_deref())?;
            consul.overrides.running_vault = self.allow_running_vault;
        }
        let password = self.neuvector_password_file.as_deref().map(read_password).transpose()?;
        neuvector.login = password.map(|password| ("admin".to_owned(), password));
        neuvector.key = self.neuvector_key_file.as_deref().map(read_api_key).transpose()?;
        neuvector.keeps_sessions = self.keep_sessions;
        Ok(access)
    }
}

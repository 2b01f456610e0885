//! The flags that give access to the seal key of an auto-unsealed Vault.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use client::{Error, Result};
use source_vault::SealAccess;
use vault_format::vault::SealKey;

use crate::context::Context;

/// Access to the seal key, shared by all commands that decrypt a Vault snapshot.
#[derive(Debug, Args)]
#[group(id = "seal", multiple = false)]
pub(crate) struct SealArgs {
    /// Vault server config (HCL or JSON) with the `seal "transit"` stanza that decrypts Vault
    /// snapshots
    #[arg(long, value_name = "FILE")]
    seal_config: Option<PathBuf>,
    /// File with the key of OpenBao's static seal; after a rotation, repeat it for both keys
    #[arg(long, value_name = "FILE")]
    seal_key: Vec<PathBuf>,
    /// Shell command that decrypts its standard input with the Vault's KMS key
    #[arg(long, value_name = "COMMAND")]
    seal_command: Option<String>,
}

impl SealArgs {
    /// Returns a context whose session decrypts the Vault snapshots in backups with the seal key.
    pub(crate) fn apply_to(
        &self,
        context: &Context,
        uses_client_variables: bool,
    ) -> Result<Context> {
        let mut context = context.clone();
        if let Some(seal) = self.load(uses_client_variables)? {
            context.session = context.session.with_vault_seal(seal);
        }
        Ok(context)
    }

    /// Returns the flags that were passed, each with its value.
    pub(crate) fn flags(&self) -> Vec<(&'static str, String)> {
        let text = |file: &PathBuf| file.display().to_string();
        let config = self.seal_config.iter().map(|file| ("--seal-config", text(file)));
        config
            .chain(self.seal_key.iter().map(|file| ("--seal-key", text(file))))
            .chain(self.seal_command.clone().map(|line| ("--seal-command", line)))
            .collect()
    }

    /// Appends the flag that was passed to the suggested `commands` that restore into Vault. Returns
    /// the flag if none of them does.
    pub(crate) fn append_to<'a>(
        &self,
        commands: impl Iterator<Item = &'a mut String>,
    ) -> Option<&'static str> {
        let flags = self.flags();
        let mut unused = Some(flags.first()?.0);
        for command in commands.filter(|command| command.split(' ').any(|it| it == "--to-vault")) {
            for (flag, value) in &flags {
                command.push_str(&format!(" {flag} {}", client::shell::quoted(value)));
            }
            unused = None;
        }
        unused
    }

    /// Returns the seal key, if a flag was passed. `uses_client_variables` is whether `VAULT_ADDR`
    /// and `VAULT_TOKEN` may describe the transit Vault.
    pub(crate) fn load(&self, uses_client_variables: bool) -> Result<Option<Arc<dyn SealKey>>> {
        let in_shell = |line| SealAccess::Command(vec!["sh".to_owned(), "-c".to_owned(), line]);
        let config = self.seal_config.clone();
        let access = config
            .map(|file| SealAccess::Config { file, uses_client_variables })
            .or((!self.seal_key.is_empty()).then(|| SealAccess::Keys(self.seal_key.clone())))
            .or(self.seal_command.clone().map(in_shell));
        let key = access.as_ref().map(SealAccess::load).transpose();
        key.map_err(|error| Error::new(error.code, error.message).with_remedy(error.remedy))
    }
}

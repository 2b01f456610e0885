//! Decrypts Vault snapshots with unseal keys from a backup, from files or from a prompt.

use std::io::{ErrorKind, IsTerminal};
use std::path::{Path, PathBuf};

use backup::text::escape;
use clap::Args;
use client::backup::formats::archive::{self, flaw_to_error};
use client::backup::formats::backed_up_snapshot::BackedUpSnapshot;
use client::{Error, Result};
use proto_types::Code;
use source_vault::read_keys;
use vault_format::vault::{
    DamagedEntry, DecryptedVault, UnsealKeySet, VaultDecryptError, VaultOutline,
};
use vault_format::{ArchiveError, Product};
use zeroize::Zeroizing;

use super::seal::SealArgs;
use crate::commands::backup_sources::snapshot_args::SnapshotArgs;
use crate::context::Context;
use crate::terminal::share_entry::{MAX_INVALID_ENTRIES, NoEchoGuard};

const KEY_FORMATS_HINT: &str = "--keys accepts the output of `vault operator init` (text or JSON), the unsealer's Secret \
 (YAML, JSON or a mounted directory), or a file with one hex or base64 key per line";

/// Keys that decrypt a Vault snapshot.
#[derive(Debug, Args)]
pub(super) struct KeyArgs {
    /// File with unseal keys: the output of `vault operator init`, KubeVault's unseal key
    /// Secret, or a plain list of keys; repeatable [default: a backup's own keys, or a prompt]
    #[arg(long, value_name = "FILE")]
    keys: Vec<PathBuf>,
    #[command(flatten)]
    seal: SealArgs,
    /// The `path` from Vault's storage config. Needed only for a Consul snapshot that contains
    /// several Vaults
    #[arg(long, value_name = "FOLDER")]
    consul_path: Option<String>,
}

/// Reads the unseal keys from all `files`.
pub(crate) fn read_all(files: &[PathBuf]) -> Result<UnsealKeySet> {
    let mut keys = UnsealKeySet::default();
    for file in files {
        keys.extend(read_keys(file).map_err(|error| match error.code() {
            Code::LocalIo => Error::new(error.code(), error.to_string()),
            code => Error::new(code, error.to_string()).with_remedy(KEY_FORMATS_HINT),
        })?);
    }
    Ok(keys)
}

/// Returns a function that converts a failure to decrypt the snapshot at `path` into a CLI error.
pub(super) fn decrypt_error(path: &Path) -> impl Fn(VaultDecryptError) -> Error {
    move |error| {
        Error::new(error.code(), format!("{}: {error}", escape::path(path)))
            .with_remedy(error.remedy())
    }
}

/// Names the damaged entries of the snapshot at `path`.
pub(super) fn damage_message(path: &Path, damaged: &[DamagedEntry]) -> String {
    let names = escape::plain(&DamagedEntry::list(damaged));
    format!("{} has damaged entries, which cannot be decrypted: {names}", escape::path(path))
}

impl KeyArgs {
    /// Reads the unseal keys and the seal key for these snapshots.
    pub(super) fn read(&self, outlines: &[VaultOutline]) -> Result<UnsealKeySet> {
        let mut keys = read_all(&self.keys)?;
        keys.seal = self.seal.load(true)?;
        if keys.seal.is_some() && outlines.iter().all(|outline| outline.seal.is_shamir()) {
            let message = "the --seal-* flags do not apply: this Vault does not use auto-unseal";
            return Err(Error::usage(message).with_remedy("pass the unseal keys with --keys"));
        }
        Ok(keys)
    }

    /// Returns whether `--keys` was passed.
    pub(super) const fn has_key_files(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Reads the Vault snapshot metadata that is available without keys.
    pub(super) fn outline(&self, path: &Path) -> Result<VaultOutline> {
        let snapshot = archive::open(path)?;
        let folders = snapshot.vault_folders();
        match (snapshot.product, &self.consul_path, snapshot.vault(self.consul_path.as_deref())) {
            (Product::Vault, Some(_), _) => Err(Error::usage(format!(
                "--consul-path does not apply: {} is a Vault snapshot, not a Consul snapshot",
                escape::path(path)
            ))),
            (Product::Consul, _, Err(ArchiveError::OtherProduct(_) | ArchiveError::Lacks(_)))
                if !folders.is_empty() =>
            {
                let (path, folders) = (escape::path(path), folders.join(", "));
                let message =
                    format!("{path} is a Consul snapshot with Vault data under {folders}");
                Err(Error::usage(message)
                    .with_remedy("choose one of these paths with --consul-path"))
            }
            (.., outline) => outline.map_err(flaw_to_error(path)),
        }
    }

    /// Decrypts each file. Keys entered for one file are also tried on the following files.
    pub(super) fn open<const N: usize>(
        &self,
        paths: [&Path; N],
        context: &Context,
    ) -> Result<[DecryptedVault; N]> {
        let outlines = paths.iter().map(|path| self.outline(path)).collect::<Result<Vec<_>>>()?;
        let mut keys = self.read(&outlines)?;
        let mut opened = Vec::new();
        for (path, outline) in paths.into_iter().zip(outlines) {
            opened.push(self.decrypt(path, &outline, &mut keys, context)?);
        }
        opened.try_into().map_err(|_| {
            Error::new(
                Code::Internal,
                "the number of Vault snapshots that were decrypted differs from the number of \
                 input files",
            )
        })
    }

    /// Decrypts the selected file or backup, and also returns the backup.
    pub(super) async fn open_selected(
        &self,
        selected: &SnapshotArgs,
        context: &Context,
    ) -> Result<(DecryptedVault, Option<BackedUpSnapshot>)> {
        let path = selected.file.as_path();
        let Some(backup) = selected.read_backup(Product::Vault, context).await? else {
            return self.open([path], context).map(|[opened]| (opened, None));
        };
        let folder = self.consul_path.as_deref().or(backup.folder.as_deref());
        let outline = backup.snapshot.vault(folder).map_err(flaw_to_error(path))?;
        let mut keys = self.read(std::slice::from_ref(&outline))?;
        keys.extend(backup.keys.clone());
        Ok((self.decrypt(path, &outline, &mut keys, context)?, Some(backup)))
    }

    /// Decrypts one snapshot. Without `--keys`, prompts for missing keys and adds them to `keys`.
    fn decrypt(
        &self,
        path: &Path,
        outline: &VaultOutline,
        keys: &mut UnsealKeySet,
        context: &Context,
    ) -> Result<DecryptedVault> {
        if self.keys.is_empty()
            && outline.seal.is_shamir()
            && outline.matching_shares(keys).is_err()
        {
            keys.extend(prompt_for_keys(path, outline)?);
        }
        let vault = outline.open(keys).map_err(decrypt_error(path))?;
        if !vault.catalog.damaged.is_empty() {
            context.screen.warn(&damage_message(path, &vault.catalog.damaged));
        }
        Ok(vault)
    }
}

fn prompt_for_keys(path: &Path, outline: &VaultOutline) -> Result<UnsealKeySet> {
    let wants = format!(
        "{} requires {} of generation {}",
        escape::path(path),
        outline.seal,
        outline.short_generation()
    );
    if !std::io::stdin().is_terminal() {
        let message = format!("{wants}, but there is no terminal to prompt for them");
        return Err(Error::new(Code::KeyMissing, message).with_remedy(KEY_FORMATS_HINT));
    }
    let failed = |error: std::io::Error| {
        Error::new(Code::LocalIo, format!("cannot prompt for unseal keys: {error}"))
    };
    let _unseen = NoEchoGuard::begin().map_err(failed)?;
    let (mut keys, mut before, mut slips) = (UnsealKeySet::default(), format!("{wants}\n"), 0);
    let threshold = usize::from(outline.seal.threshold.max(1));
    while keys.shares.len() < threshold && slips < MAX_INVALID_ENTRIES {
        let number = keys.shares.len() + 1;
        let prompt =
            format!("{}unseal key {number} of {threshold} (hidden): ", std::mem::take(&mut before));
        let typed = match rpassword::prompt_password(prompt) {
            Ok(typed) if !typed.trim().is_empty() => Zeroizing::new(typed),
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(failed(error)),
            Ok(_) | Err(_) => break,
        };
        let slip = match keys.add_share(format!("entered key {number}"), &typed) {
            Err(error) => format!("{error}; try again\n"),
            Ok(())
                if keys.shares[..number - 1]
                    .iter()
                    .any(|of| of.hex() == keys.shares[number - 1].hex()) =>
            {
                keys.shares.pop();
                "you already entered that key; enter a different one\n".to_owned()
            }
            Ok(()) => continue,
        };
        (before, slips) = (slip, slips + 1);
    }
    Ok(keys)
}

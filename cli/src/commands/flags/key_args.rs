//! The flags that pass a decryption key (a cluster key or the recovery key) to `restore`, the
//! `backup` commands and others, and the code that reads that key.

use std::path::PathBuf;

use clap::Args;
use client::backup::BackupKey;
use client::keyring::recovery::LoadedRecoveryKey;
use client::{Error, Result};

use crate::context::Context;
use crate::terminal::identity::IDENTITY_FLAG;
use crate::terminal::prompt;
use crate::terminal::share_entry::ShareArgs;

/// The key that decrypts a backup: the cluster key or the recovery key.
#[derive(Debug, Args)]
#[group(skip)]
pub struct KeyArgs {
    #[command(flatten)]
    key: OptionalKeyArgs,
}

/// The same key, for commands where it is optional.
#[derive(Debug, Args)]
#[group(skip)]
pub struct OptionalKeyArgs {
    /// Cluster key (state/kek.key in the agent's directory) [default: your personal key]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["recovery_key", "share", "shares", "identity"])]
    pub kek: Option<PathBuf>,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

/// The keys that decrypt the backups of several clusters: their cluster keys or the recovery key.
#[derive(Debug, Args)]
#[group(skip)]
pub struct SeveralKeyArgs {
    /// Cluster key (state/kek.key in the agent's directory); repeat for each cluster, in any order
    #[arg(long, value_name = "FILE", conflicts_with_all = ["recovery_key", "share", "shares", "identity"])]
    kek: Vec<PathBuf>,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

/// The fleet's recovery key, for when the cluster is gone.
#[derive(Debug, Args)]
#[group(skip)]
pub struct RecoveryArgs {
    /// Recovery key, if you saved it as a single file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["share", "shares"])]
    recovery_key: Option<PathBuf>,
    #[command(flatten)]
    shares: ShareArgs,
}

impl RecoveryArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.recovery_key.is_some() || self.shares.are_given()
    }

    /// Reads the recovery key, if one was given.
    pub(crate) fn read(&self, context: &Context) -> Result<Option<LoadedRecoveryKey>> {
        self.shares.load_key(self.recovery_key.as_deref(), &context.session)
    }

    /// Like [`RecoveryArgs::read`], but fails if no key was given.
    pub(crate) fn require(&self, context: &Context) -> Result<LoadedRecoveryKey> {
        self.read(context)?.ok_or_else(|| {
            Error::usage("the recovery key is missing")
                .with_remedy("pass its shares with --share or --shares")
        })
    }
}

impl KeyArgs {
    /// Returns the arguments that pass the same key to another command.
    pub(crate) fn to_args(&self) -> Vec<String> {
        key_flags(self.key.kek.as_ref(), &self.key.recovery)
    }

    /// Uses this cluster key if no key was given.
    pub(crate) fn default_to(&mut self, file: Option<PathBuf>) {
        if self.to_args().is_empty() {
            self.key.kek = file;
        }
    }

    /// Reads the given key, or the personal key if there is none.
    pub(crate) fn read(&self, context: &Context) -> Result<BackupKey> {
        self.key.read(context)?.map_or_else(|| personal_key(context), Ok)
    }
}

fn key_flags(kek: Option<&PathBuf>, recovery: &RecoveryArgs) -> Vec<String> {
    let files = kek.into_iter().map(|file| ("--kek", file));
    let files = files.chain(recovery.recovery_key.iter().map(|file| ("--recovery-key", file)));
    let files = files.chain(recovery.shares.share.iter().map(|file| ("--share", file)));
    let identities = &recovery.shares.identity.identity;
    let files = files.chain(identities.iter().map(|file| (IDENTITY_FLAG, file)));
    let args = files.flat_map(|(option, file)| [option.to_owned(), file.display().to_string()]);
    args.chain(recovery.shares.shares.then(|| "--shares".to_owned())).collect()
}

impl SeveralKeyArgs {
    /// Returns, for each key that [`Self::read`] returns, the arguments that pass it to another command.
    pub(crate) fn to_args(&self) -> Vec<Vec<String>> {
        (0..self.kek.len().max(1)).map(|at| key_flags(self.kek.get(at), &self.recovery)).collect()
    }

    /// Reads the given keys, or the personal key if there are none.
    pub(crate) fn read(&self, context: &Context) -> Result<Vec<BackupKey>> {
        let keys = self.read_optional(context)?;
        if keys.is_empty() { Ok(vec![personal_key(context)?]) } else { Ok(keys) }
    }

    /// Reads the keys. The result is empty if none was given.
    pub(crate) fn read_optional(&self, context: &Context) -> Result<Vec<BackupKey>> {
        if self.kek.is_empty() {
            return Ok(self.recovery.read(context)?.into_iter().map(BackupKey::from).collect());
        }
        self.kek.iter().map(BackupKey::from_cluster_key_file).collect()
    }
}

impl OptionalKeyArgs {
    pub(crate) fn read(&self, context: &Context) -> Result<Option<BackupKey>> {
        if let Some(path) = &self.kek {
            return BackupKey::from_cluster_key_file(path).map(Some);
        }
        Ok(self.recovery.read(context)?.map(BackupKey::from))
    }
}

/// Reads the user's personal key. Fails if there is none.
pub(crate) fn personal_key(context: &Context) -> Result<BackupKey> {
    let key = context.session.personal_key(prompt::passphrase)?.ok_or_else(BackupKey::missing)?;
    BackupKey::from_personal_key(&context.session, key)
}

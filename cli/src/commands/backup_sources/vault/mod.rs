//! `strongroom vault`: verifies and decrypts a Vault snapshot, without contacting Vault.

mod diff;
mod get;
mod keys;
mod list;
mod seal;
mod verify;

use clap::Subcommand;
use client::Result;

use crate::context::Context;
pub(crate) use keys::read_all;
pub(crate) use seal::SealArgs;

/// Commands for Vault snapshots.
#[derive(Debug, Subcommand)]
pub enum VaultCommand {
    /// List the mounts and secrets in a snapshot, without their values
    #[command(after_help = "Examples:
  # List everything in a cluster's newest backup
  strongroom vault list harbour

  # List everything in a file, prompting for the unseal keys
  strongroom vault list vault.snap

  # List the secrets under a path
  strongroom vault list vault.snap secret/shop --keys keys.json")]
    #[command(alias = "ls")]
    List(Box<list::ListArgs>),
    /// Print a secret from a snapshot
    ///
    /// If the snapshot is in a backup, the coordinators record this in the audit log.
    #[command(after_help = "Examples:
  # Print a secret as it was in backup 12
  strongroom vault get harbour@12 secret/shop/db

  # Print the latest version in a file
  strongroom vault get vault.snap secret/shop/db --keys keys.json

  # Print one field of an earlier version
  strongroom vault get vault.snap secret/shop/db --version 2 --field password --keys keys.json")]
    Get(Box<get::GetArgs>),
    /// Show the differences between two snapshots
    #[command(after_help = "Examples:
  # List the changed mounts, secrets and fields
  strongroom vault diff old.snap new.snap --keys keys.json

  # Show the old and new values under a path
  strongroom vault diff old.snap new.snap secret/shop --show-values --keys keys.json")]
    Diff(diff::DiffArgs),
    /// Check a snapshot's integrity and show which unseal keys it requires
    ///
    /// With --keys, also decrypts every entry.
    #[command(after_help = "Examples:
  # Check the archive and its checksums
  strongroom vault verify vault.snap

  # Also check that the unseal keys decrypt it
  strongroom vault verify vault.snap --keys keys.json")]
    Verify(verify::VerifyArgs),
}

pub(crate) async fn run(verb: VaultCommand, context: &Context) -> Result<()> {
    match verb {
        VaultCommand::List(arguments) => list::run(&arguments, context).await,
        VaultCommand::Get(arguments) => get::run(&arguments, context).await,
        VaultCommand::Diff(arguments) => diff::run(&arguments, context),
        VaultCommand::Verify(arguments) => verify::run(&arguments, context),
    }
}

//! `strongroom vault`: verifies and decrypts a local Vault snapshot file, without contacting any
//! server.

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

/// Commands for Vault snapshot files.
#[derive(Debug, Subcommand)]
pub enum VaultCommand {
    /// List the mounts and secrets in a snapshot, without their values
    #[command(after_help = "Examples:
  # List everything, prompting for the unseal keys
  strongroom vault list vault.snap

  # List the secrets under a path
  strongroom vault list vault.snap secret/shop --keys keys.json")]
    #[command(alias = "ls")]
    List(list::ListArgs),
    /// Print a secret from a snapshot
    #[command(after_help = "Examples:
  # Print the latest version
  strongroom vault get vault.snap secret/shop/db --keys keys.json

  # Print one field of an earlier version
  strongroom vault get vault.snap secret/shop/db --version 2 --field password --keys keys.json")]
    Get(get::GetArgs),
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

pub(crate) fn run(verb: VaultCommand, context: &Context) -> Result<()> {
    match verb {
        VaultCommand::List(arguments) => list::run(&arguments, context),
        VaultCommand::Get(arguments) => get::run(&arguments, context),
        VaultCommand::Diff(arguments) => diff::run(&arguments, context),
        VaultCommand::Verify(arguments) => verify::run(&arguments, context),
    }
}

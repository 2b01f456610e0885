//! `strongroom neuvector`: verifies and reads local NeuVector exports, without contacting any
//! server.

mod diff;
mod read;
mod verify;
mod write;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use client::Result;
use client::backup::formats::neuvector;
use neuvector_format::{Export, FieldDecryptor};

use crate::context::Context;

/// Commands for NeuVector export files.
#[derive(Debug, Subcommand)]
pub enum NeuVectorCommand {
    /// Check that an export is complete and that its encrypted fields can be decrypted
    #[command(after_help = "Examples:
  # Check the structure of an export
  strongroom neuvector verify NV.conf.gz

  # Also decrypt every encrypted field
  strongroom neuvector verify NV.conf.gz --keys store-secret.yaml")]
    Verify(verify::VerifyArgs),
    /// List the configuration keys in an export, without their values
    ///
    /// Lists groups, network rules in order, admission rules, registries, users and all other
    /// settings.
    #[command(after_help = "Examples:
  # List everything
  strongroom neuvector list NV.conf.gz

  # List the network rules in order
  strongroom neuvector list NV.conf.gz rules")]
    #[command(alias = "ls")]
    List(read::ReadArgs),
    /// Print configuration values, with encrypted fields decrypted
    #[command(after_help = "Examples:
  # Print a group
  strongroom neuvector get NV.conf.gz group/web

  # Print an LDAP server, including its bind password
  strongroom neuvector get NV.conf.gz server/ldap1 --keys store-secret.yaml")]
    Get(read::ReadArgs),
    /// Show the differences between two exports
    #[command(after_help = "Examples:
  # List the changed keys and fields
  strongroom neuvector diff old.conf.gz new.conf.gz

  # Show the old and new values of changed network rules
  strongroom neuvector diff old.conf.gz new.conf.gz rules --show-values")]
    Diff(diff::DiffArgs),
    /// Convert an export to the files that NeuVector controllers load from their persistent volume
    #[command(after_help = "Examples:
  # Write the .backup files to a new directory
  strongroom neuvector split NV.conf.gz --to ./backup --keys store-secret.yaml")]
    Split(write::SplitArgs),
    /// Create an export file that the NeuVector console can import
    #[command(after_help = "Examples:
  # Convert a restored backup to an importable file
  strongroom neuvector join ./restored --to NV.conf.gz")]
    Join(write::JoinArgs),
}

pub(crate) fn run(verb: NeuVectorCommand, context: &Context) -> Result<()> {
    match verb {
        NeuVectorCommand::Verify(arguments) => verify::run(&arguments, context),
        NeuVectorCommand::List(arguments) => read::list(&arguments, context),
        NeuVectorCommand::Get(arguments) => read::get(&arguments, context),
        NeuVectorCommand::Diff(arguments) => diff::run(&arguments, context),
        NeuVectorCommand::Split(arguments) => write::split(&arguments, context),
        NeuVectorCommand::Join(arguments) => write::join(&arguments, context),
    }
}

/// Keys that decrypt the encrypted fields of an export.
#[derive(Debug, Args)]
struct KeyArgs {
    /// NeuVector's encryption keys (neuvector-store-secret), as YAML, JSON or a mounted
    /// directory; repeatable. If you pass a restored backup directory as the export, its keys
    /// are used by default
    #[arg(long, value_name = "FILE")]
    keys: Vec<PathBuf>,
}

impl KeyArgs {
    /// Reads the exports in `files` and the store Secrets that decrypt them.
    fn open<const N: usize>(&self, files: [&Path; N]) -> Result<([Export; N], FieldDecryptor)> {
        neuvector::open(files, &self.keys)
    }
}

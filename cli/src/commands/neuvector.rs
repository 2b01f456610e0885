//! `strongroom neuvector`: verifies and reads local NeuVector exports, without contacting any
//! server.

mod diff;
mod read;
mod verify;
mod write;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use client::{Error, Result};
use neuvector_format::{Export, FieldDecryptor, endpoint};
use proto_types::Code;
use source_neuvector::{SavedExport, read_secret};

use super::archive::is_within;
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
    #[command(visible_alias = "ls")]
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
    /// The neuvector-store-secret Secret, as YAML, JSON or a mounted directory; repeatable
    /// [default: the Secret in the restored backup directory]
    #[arg(long, value_name = "FILE")]
    keys: Vec<PathBuf>,
}

impl KeyArgs {
    /// Reads the exports in `files` and the store Secrets that decrypt them.
    fn open<const N: usize>(&self, files: [&Path; N]) -> Result<([Export; N], FieldDecryptor)> {
        let saved =
            files.into_iter().map(SavedExport::read).collect::<std::result::Result<Vec<_>, _>>()?;
        let named = self
            .keys
            .iter()
            .map(|file| read_secret(file))
            .collect::<std::result::Result<Vec<_>, _>>()?;
        let beside =
            saved.iter().filter(|_| named.is_empty()).filter_map(|saved| saved.secret.as_ref());
        let opener = FieldDecryptor::of(named.iter().chain(beside));
        let exports: Vec<Export> = saved.into_iter().map(|saved| saved.export).collect();
        let lost = |_| Error::new(Code::Internal, "an input file was not read");
        Ok((exports.try_into().map_err(lost)?, opener))
    }
}

/// Returns a predicate for the keys at or below `name`. Fails if none of the exports has such a
/// key.
fn key_filter(name: Option<&str>, exports: &[&Export]) -> Result<impl Fn(&str) -> bool + use<>> {
    let is_all = |name: &&str| endpoint::PREFIX.starts_with(name.trim_matches('/'));
    let name = name.filter(|name| !is_all(name));
    let meant = name.map(endpoint::resolve_name);
    let is_chosen = move |key: &str| {
        let is_it = |folder: &String| is_within(key.as_bytes(), folder);
        meant.as_ref().is_none_or(|meant| meant.iter().any(is_it))
    };
    let mut keys = exports.iter().flat_map(|export| export.pairs.keys());
    match name.filter(|_| !keys.any(|key| is_chosen(key))) {
        Some(name) => {
            Err(Error::new(Code::NothingMatches, format!("{name} not found in the export"))
                .with_remedy("run `strongroom neuvector list FILE` to list the keys"))
        }
        None => Ok(is_chosen),
    }
}

/// Warns if an export is incomplete.
fn warn_if_incomplete(export: &Export, file: &Path, context: &Context) {
    let lacking = export.missing_endpoints();
    if !lacking.is_empty() {
        let (file, lacking) = (point::escape::path(file), lacking.join(", "));
        context.screen.warn(&format!("{file} is incomplete: it has no keys for {lacking}"));
    }
}

//! `strongroom vault`: a snapshot file of Vault, judged and opened on this machine. Nobody is asked anything.

mod diff;
mod get;
mod keys;
mod list;
mod verify;

use clap::Subcommand;

use crate::context::Context;
use crate::error::Result;
pub(crate) use keys::read_all;

/// Verbs on snapshots of Vault.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List mounts and secrets with their versions; no values
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    /// Print one version of one secret
    Get(get::GetArgs),
    /// Show what changed from one snapshot to another
    Diff(diff::DiffArgs),
    /// Check that a snapshot is whole, say which keys it wants, and with them open all of it
    Verify(verify::VerifyArgs),
}

pub(crate) fn run(verb: Verb, context: &Context) -> Result<()> {
    match verb {
        Verb::List(arguments) => list::run(&arguments, context),
        Verb::Get(arguments) => get::run(&arguments, context),
        Verb::Diff(arguments) => diff::run(&arguments, context),
        Verb::Verify(arguments) => verify::run(&arguments, context),
    }
}

//! `strongroom key split`: splits a recovery key file into shares. The key does not change, so
//! nothing has to be re-encrypted.

use std::path::PathBuf;

use backup::text::escape;
use clap::Args;
use client::Result;
use client::files::keys;

use super::init::{InitArgs, distribute_shares};
use crate::context::Context;

/// Arguments of `key split`.
#[derive(Debug, Args)]
pub struct SplitArgs {
    /// Private recovery key file, as written by `strongroom key init --seed-file`
    #[arg(long, value_name = "FILE")]
    pub recovery_key: PathBuf,
    /// Number of shares to create, one per holder
    #[arg(long = "share-count", value_name = "N", default_value_t = 5)]
    pub shares: u8,
    /// Number of shares needed to reconstruct the key
    #[arg(long, value_name = "T", default_value_t = 3)]
    pub threshold: u8,
    /// Directory for recovery.pub and the share files, created if necessary. If omitted, the shares
    /// are printed once, on a terminal or with -o json, and recovery.pub is written to the current
    /// directory
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Encrypt a share to its holder: an age recipient, an SSH public key, or a file with that
    /// holder's recipients. Pass it once per share, in order, or once for all shares
    #[arg(long, value_name = "RECIPIENT", requires = "out")]
    pub recipient: Vec<String>,
}

pub(super) fn run(arguments: &SplitArgs, context: &Context) -> Result<()> {
    let secret = keys::recovery_secret(&arguments.recovery_key)?;
    let init = InitArgs {
        shares: arguments.shares,
        threshold: arguments.threshold,
        out: arguments.out.clone(),
        recipient: arguments.recipient.clone(),
        seed_file: None,
    };
    distribute_shares(&secret, &init, context)?;
    context.screen.warn(&format!(
        "{} still contains the full private key; delete it after every holder has run `strongroom \
         key attest`",
        escape::path(&arguments.recovery_key)
    ));
    Ok(())
}

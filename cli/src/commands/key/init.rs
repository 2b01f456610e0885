//! `strongroom key init`: generates the recovery key and splits it into shares. The full key is
//! written to a file only on request.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use backup::text::escape;
use bundle::{RecoverySecret, RecoveryShare};
use clap::Args;
use client::access::keys::split::{NewShares, ShareHolders, SplitOptions, split_key_for};
use client::connection::user_files::RECOVERY_PUB;
use client::{Error, Result};
use proto_types::Code;
use serde::Serialize;
use zeroize::Zeroizing;

use crate::context::Context;

/// Arguments of `key init`.
#[derive(Debug, Args)]
pub struct InitArgs {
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
    /// Also write the full private key to this file, for tests and automation. The file alone
    /// decrypts every backup. By default, the full key is never written to disk
    #[arg(long, value_name = "FILE", conflicts_with = "recipient")]
    pub seed_file: Option<PathBuf>,
}

/// Buffer capacity that exceeds the text for 64 shares, so that no reallocation leaves a copy in
/// memory.
const TEXT_BYTES_MAX: usize = 32 * 1024;

/// Only a holder can check an encrypted share.
pub(super) const ATTEST_ADVICE: &str = "\n\
    Each share is encrypted to its holder. Have every holder check that they can decrypt it:\n  \
    strongroom key attest SHARE_FILE --recovery-pub recovery.pub\n";

#[derive(Serialize)]
struct InitView<'a> {
    recovery_pub: PathBuf,
    fingerprint: String,
    set: String,
    threshold: u8,
    total: u8,
    /// The shares, if no output directory was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    shares: Option<Vec<&'a str>>,
    /// The share files, if an output directory was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    share_files: Option<Vec<&'a Path>>,
    /// The file with the full key, if it was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    recovery_key: Option<PathBuf>,
}

pub(super) fn run(arguments: &InitArgs, context: &Context) -> Result<()> {
    distribute_shares(&RecoverySecret::generate(&*context.env.random), arguments, context)
}

/// Splits a recovery key into shares, and writes them to files or prints them.
pub(super) fn distribute_shares(
    secret: &RecoverySecret,
    arguments: &InitArgs,
    context: &Context,
) -> Result<()> {
    let is_shown = arguments.out.is_none();
    // Otherwise, the shares would end up in a log that nobody meant to keep secret.
    if is_shown && !context.screen.is_json() && !std::io::stdout().is_terminal() {
        return Err(Error::usage("cannot print the shares: standard output is not a terminal")
            .with_remedy(
                "pass -o json to pipe them into a secret store, or --out DIR to write them to files",
            ));
    }
    let options = SplitOptions {
        shares: arguments.shares,
        threshold: arguments.threshold,
        out: arguments.out.clone(),
        seed_file: arguments.seed_file.clone(),
    };
    let holders = ShareHolders::parse(
        &arguments.recipient,
        options.shares,
        options.threshold,
        &context.session,
    )?;
    let NewShares { shares, share_files, recovery_pub, files } =
        split_key_for(secret, &options, &holders, &*context.env.random)?;
    let set = shares[0].set();
    let texts: Vec<_> = shares.iter().map(RecoveryShare::to_text).collect();
    let view = InitView {
        recovery_pub,
        fingerprint: secret.public().fingerprint().to_string(),
        set: set.id(),
        threshold: set.threshold(),
        total: set.total(),
        shares: is_shown.then(|| texts.iter().map(|text| text.as_str()).collect()),
        share_files: (!is_shown).then(|| share_files.iter().map(PathBuf::as_path).collect()),
        recovery_key: arguments.seed_file.clone(),
    };
    if is_shown {
        // If the shares cannot be shown, discard the key. Backups encrypted to it could never be
        // recovered.
        context.screen.show_secret(&view, |view| view.describe(&holders)).map_err(|error| {
            Error::new(
                Code::LocalIo,
                format!("cannot print the shares, so no key was created: {}", error.cli_message()),
            )
        })?;
        files.keep();
        return Ok(());
    }
    files.keep();
    context.screen.show(&view, |view| view.describe(&holders).to_string())
}

/// Lists the share files, and the holders that they are encrypted to.
pub(super) fn share_file_lines(paths: &[impl AsRef<Path>], holders: &ShareHolders) -> String {
    let mut text = String::new();
    for (position, path) in paths.iter().enumerate() {
        let holder = holders.get(position).map(|holder| format!(" for {}", holder.name()));
        let (path, holder) = (escape::path(path), holder.unwrap_or_default());
        text.push_str(&format!("created      {path}{holder}\n"));
    }
    text
}

impl InitView<'_> {
    fn describe(&self, holders: &ShareHolders) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(TEXT_BYTES_MAX));
        text.push_str(&format!(
            "created      {}\n\
             fingerprint  {}\n\
             shares       {} in set {}; any {} of them reconstruct the key\n",
            escape::path(&self.recovery_pub),
            self.fingerprint,
            self.total,
            self.set,
            self.threshold
        ));
        text.push_str(&share_file_lines(self.share_files.as_deref().unwrap_or_default(), holders));
        for (share, number) in self.shares.iter().flatten().zip(1..) {
            text.push_str(&format!("\nshare {number}\n  "));
            text.push_str(share);
            text.push('\n');
        }
        text.push_str(match &self.shares {
            Some(_) => {
                "\n\
                 The shares are shown only once. Save them in a password manager, or give each one to \
                 its\n\
                 holder. To check a saved share, run\n  \
                 strongroom key attest --recovery-pub recovery.pub\n"
            }
            None if holders.get(0).is_some() => ATTEST_ADVICE,
            None => {
                "\n\
                 The share files are not encrypted. Distribute them to different holders, and delete \
                 them\n\
                 here: together, they decrypt every backup in the fleet.\n"
            }
        });
        text.push_str(&format!(
            "You need {} shares to decrypt a lost cluster's backups.\n\
             Coordinators and agents need only {RECOVERY_PUB}.\n",
            self.threshold
        ));
        if let Some(path) = &self.recovery_key {
            text.push_str(&format!(
                "{} contains the full private key. Anyone who can read it can decrypt every \
                 backup.\n",
                escape::path(path)
            ));
        }
        text
    }
}

//! `strongroom key attest`: lets the holder of one recovery key share confirm that it is intact, by
//! comparing it with the digest recorded at its creation.

use std::path::PathBuf;

use clap::Args;
use client::access::keys;
use client::files::keys as key_files;
use client::keyring::recovery::{ProvidedShare, reject_inline_share};
use client::{Error, Result};
use proto_types::Code;

use crate::context::Context;
use crate::terminal::identity::IdentityArgs;
use crate::terminal::share_entry;

/// Arguments of `key attest`.
#[derive(Debug, Args)]
pub struct AttestArgs {
    /// File that contains the share. If omitted, the share is read from a hidden prompt, or from
    /// standard input if that is not a terminal
    // Accept several values and reject them without echoing them, because a share typed here by
    // mistake contains spaces.
    #[arg(value_name = "SHARE", num_args = 0..)]
    pub share: Vec<PathBuf>,
    /// The fleet's recovery.pub
    #[arg(long, value_name = "FILE")]
    pub recovery_pub: PathBuf,
    /// Do not record the result with the coordinators. By default, it is recorded if operator.toml
    /// exists
    #[arg(long)]
    pub offline: bool,
    #[command(flatten)]
    identity: IdentityArgs,
}

pub(super) async fn run(arguments: &AttestArgs, context: &Context) -> Result<()> {
    let file = key_files::recovery_public_file(&arguments.recovery_pub)?;
    let given = match &arguments.share[..] {
        [] => share_entry::read_one_share()?,
        [path] => ProvidedShare::decrypt(path, context.session.identities())?,
        [first, ..] => {
            reject_inline_share(first)?;
            return Err(Error::usage(
                "more than one share was passed: pass only one share at a time",
            ));
        }
    };
    let mut attested =
        keys::attest(&given.share, &file).map_err(|error| error.during(&given.place))?;
    let user_config = context
        .session
        .user_dir()
        .ok()
        .filter(|dir| dir.join(client::connection::config::FILE).exists());
    if !arguments.offline && user_config.is_some() {
        let recorded = context.connect()?.record_attestation(&given.share, &file).await;
        recorded.map_err(|error| match error.code() {
            Code::PermissionDenied => error.with_remedy(
                "your share is intact, but you may not record that. Tell an admin, keep the share to \
                 yourself, and pass --offline next time",
            ),
            _ => error,
        })?;
        attested.told = true;
    }
    context.screen.show(&attested, |attested| {
        format!(
            "Share {} of {} is intact. It belongs to set {} of the recovery key with \
             fingerprint\n  \
             {}\n\
             {}\n",
            attested.share,
            attested.total,
            attested.set,
            attested.fingerprint,
            if attested.told {
                "The attestation was recorded with the coordinators."
            } else if arguments.offline {
                "The attestation was not recorded with the coordinators."
            } else {
                "The attestation was not recorded with the coordinators, because you are not \
                 logged in."
            }
        )
    })
}

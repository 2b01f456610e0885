//! `strongroom key rotate`: replaces the fleet's recovery key with a new one, signed by the
//! previous key.
//!
//! Every key bundle then needs wrapped keys for the new recovery key. Agents create them
//! automatically. For clusters without an agent, this command creates them from shares of the
//! previous key. Until that is finished, each key is needed for the bundles that are encrypted to
//! it.

use std::path::PathBuf;

use backup::text::escape;
use clap::Args;
use client::access::keys::split::ShareHolders;
use client::access::keys::{KeyRotatedView, RewrapResultView, RotationOptions};
use client::keyring::recovery::{LoadedRecoveryKey, ProvidedShare};
use client::{Client, Error, Result};
use proto_types::{Code, KeyFingerprint};

use super::super::flags::key_args::RecoveryArgs;
use super::init::{ATTEST_ADVICE, share_file_lines};
use crate::context::Context;
use crate::output::count;
use crate::terminal::{prompt, share_entry};

/// Arguments of `key rotate`.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Directory for the new recovery.pub and share files, created if necessary
    #[arg(long, value_name = "DIR", required_unless_present = "finish_for")]
    pub out: Option<PathBuf>,
    /// Number of shares of the new key, one per holder
    #[arg(long = "share-count", value_name = "N", default_value_t = 5)]
    pub new_shares: u8,
    /// Number of shares needed to reconstruct the new key
    #[arg(long, value_name = "T", default_value_t = 3)]
    pub new_threshold: u8,
    /// Encrypt a new share to its holder: an age recipient, an SSH public key, or a file with that
    /// holder's recipients. Pass it once per share, in order, or once for all shares
    #[arg(long, value_name = "RECIPIENT", conflicts_with_all = ["new_seed_file", "finish_for"])]
    pub recipient: Vec<String>,
    /// Also write the full new private key to this file, for tests and automation. The file alone
    /// decrypts every backup
    #[arg(long, value_name = "FILE")]
    pub new_seed_file: Option<PathBuf>,
    /// Finish the rotation for a cluster that has no agent to re-encrypt its keys. Needs the
    /// previous recovery key. Can be repeated
    #[arg(
        long,
        value_name = "CLUSTER",
        conflicts_with_all = ["out", "new_seed_file", "new_shares", "new_threshold"]
    )]
    pub finish_for: Vec<String>,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

pub(super) async fn run(arguments: &RotateArgs, context: &Context) -> Result<()> {
    // A wrong recipient is reported before the holders enter their shares.
    let (shares, threshold) = (arguments.new_shares, arguments.new_threshold);
    let holders = ShareHolders::parse(&arguments.recipient, shares, threshold, &context.session)?;
    let recovery = arguments.recovery.require(context)?;
    let client = context.connect()?;
    match &arguments.out {
        Some(out) => {
            let options = RotationOptions {
                out: out.clone(),
                shares,
                threshold,
                seed_file: arguments.new_seed_file.clone(),
            };
            let check = |files: &[PathBuf], key| match holders.get(0) {
                Some(_) if prompt::is_interactive() => prove_shares(files, threshold, key, context),
                _ => Ok(()),
            };
            let view = client.rotate_recovery_key_if(&recovery, &options, &holders, check).await?;
            context.screen.show(&view, |view| describe(view, &holders))
        }
        None => finish(&arguments.finish_for, &recovery, &client, context).await,
    }
}

/// Offers to check that the holders can decrypt enough of the new shares, because a rotation to shares
/// that cannot be decrypted loses the recovery key.
fn prove_shares(
    files: &[PathBuf],
    threshold: u8,
    key: KeyFingerprint,
    context: &Context,
) -> Result<()> {
    let directory =
        files.first().and_then(|file| file.parent()).map(escape::path).unwrap_or_default();
    let answer = prompt::visible(&format!(
        "The new shares are in {directory}, and the key is not replaced yet. If their holders cannot\n\
         decrypt them, the recovery key is lost. Check first that {threshold} of them open? [Y/n] "
    ))?;
    if matches!(answer.trim().to_lowercase().as_str(), "n" | "no") {
        return Ok(());
    }
    let local = files.iter().map(|file| ProvidedShare::decrypt(file, context.session.identities()));
    let local: Vec<ProvidedShare> = local.flatten().take(threshold.into()).collect();
    context.screen.note(&format!(
        "{} opened on this machine; send the other holders their new files, and have them answer with those",
        count(local.len() as u64, "share")
    ));
    let verified = share_entry::read_shares(local, None, Some(key)).and_then(|shares| {
        LoadedRecoveryKey::from_shares(&shares)?.check(key, "this rotation")?;
        let opened: Vec<String> = shares.iter().map(|it| it.share.index().to_string()).collect();
        context
            .screen
            .note(&format!("shares {} open; the others were not checked", opened.join(", ")));
        Ok(())
    });
    verified.map_err(|error| {
        error.during("the recovery key was not replaced").with_remedy(
            "check the recipients, and run the command again. The holders can delete these new shares",
        )
    })
}

async fn finish(
    clusters: &[String],
    recovery: &LoadedRecoveryKey,
    client: &Client,
    context: &Context,
) -> Result<()> {
    let views = client.finish_recovery_rotation(clusters, recovery).await?;
    let left: usize = views.iter().map(|view| view.left).sum();
    context.screen.show(&views, |views| {
        let line = |view: &RewrapResultView| {
            format!(
                "{}: {} re-encrypted, {} remaining\n",
                escape::plain(&view.cluster),
                view.renewed,
                view.left
            )
        };
        views.iter().map(line).collect()
    })?;
    if left > 0 {
        return Err(Error::new(
            Code::WrongKey,
            format!(
                "cannot re-encrypt {} with this recovery key",
                count(left as u64, "key bundle")
            ),
        )
        .with_remedy(
            "list the remaining key bundles with `strongroom key status`, then retry with the \
             previous recovery key",
        ));
    }
    Ok(())
}

fn describe(view: &KeyRotatedView, holders: &ShareHolders) -> String {
    let mut text = format!(
        "new key      {}\nprevious key {}\ncreated      {}\n",
        view.fingerprint,
        view.former,
        escape::path(&view.recovery_pub)
    );
    text.push_str(&share_file_lines(&view.share_files, holders));
    if holders.get(0).is_some() {
        text.push_str(ATTEST_ADVICE);
    }
    text.push_str(&format!(
        "\n\
         Give each share file to its holder and keep no copies. Any {} of the {} reconstruct \
         the key.\n\
         Copy the new recovery.pub next to each admin's operator.toml, or creating tokens fails.\n\
         Still encrypted with the previous key: {}. Each agent re-encrypts its keys during\n\
         its next backup. For a cluster without an agent, run this with the previous \
         shares:\n  \
         strongroom key rotate --finish-for CLUSTER --shares\n\
         Keep the previous shares until `strongroom key status` shows that their key is no \
         longer in use.\n\
         That also takes a coordinator snapshot from after the last re-encryption. A snapshot\n\
         schedule saves one automatically; without one, run `strongroom snapshot save` then.\n\
         Earlier snapshots and exports always need the previous shares.\n",
        view.threshold,
        view.total,
        count(view.owed as u64, "key bundle")
    ));
    text
}

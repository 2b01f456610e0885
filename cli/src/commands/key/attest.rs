//! `strongroom key attest`: lets a holder confirm that a single share is intact, by comparing it
//! with the digest recorded at its creation.

use std::path::PathBuf;

use bundle::{RecoveryPublicFile, RecoveryShare};
use bytes::Bytes;
use clap::Args;
use client::recovery::{ProvidedShare, reject_inline_share};
use client::{Error, Result, key_files};
use proto::v1;
use proto::v1::keys_client::KeysClient;
use proto_types::Code;
use serde::Serialize;

use crate::context::Context;
use crate::share_entry;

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
}

/// The result of a successful attestation.
#[derive(Serialize)]
struct AttestationView {
    attested: bool,
    share: u8,
    set: String,
    threshold: u8,
    total: u8,
    fingerprint: String,
    /// Whether the attestation was recorded with the coordinators.
    told: bool,
}

pub(super) async fn run(arguments: &AttestArgs, context: &Context) -> Result<()> {
    let file = key_files::recovery_public_file(&arguments.recovery_pub)?;
    let given = match &arguments.share[..] {
        [] => share_entry::read_one_share()?,
        [path] => ProvidedShare::read(path)?,
        [first, ..] => {
            reject_inline_share(first)?;
            return Err(Error::usage("pass only one share at a time"));
        }
    };
    let mut attested = attest(&given.share, &file).map_err(|error| error.during(&given.place))?;
    let operator =
        context.session.operator_dir().ok().filter(|dir| dir.join(client::config::FILE).exists());
    if !arguments.offline && operator.is_some() {
        record_attestation(&given.share, &file, context).await?;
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
            } else {
                "The attestation was not recorded with the coordinators."
            }
        )
    })
}

/// Records which share was attested, without sending the share itself.
async fn record_attestation(
    share: &RecoveryShare,
    file: &RecoveryPublicFile,
    context: &Context,
) -> Result<()> {
    let client = context.connect()?;
    let set = share.set();
    let request = v1::AttestShareRequest {
        write_id: Some(client.next_write_id()),
        set: Bytes::copy_from_slice(set.id_bytes()),
        fingerprint: Bytes::copy_from_slice(file.public.fingerprint().as_bytes()),
        index: share.index().into(),
        threshold: set.threshold().into(),
        total: set.total().into(),
    };
    client
        .call("recording the attestation", |channel| {
            let request = request.clone();
            async move { KeysClient::new(channel).attest_share(request).await }
        })
        .await?;
    Ok(())
}

/// Checks a share against its recorded digest.
fn attest(share: &RecoveryShare, file: &RecoveryPublicFile) -> Result<AttestationView> {
    let shares = file.shares.as_ref().ok_or_else(|| {
        Error::new(Code::KeyMissing, "this recovery.pub records no shares").with_remedy(
            "pass the recovery.pub that `strongroom key init` created together with the shares",
        )
    })?;
    shares.attest(share).map_err(|error| {
        let remedy = match error {
            bundle::AttestError::OtherSet { .. } => {
                "pass a share and a recovery.pub from the same set"
            }
            bundle::AttestError::OtherShare { .. } => {
                "do not rely on this share: copy it again from the holder's original paper or \
                 file; if it still fails, treat it as lost"
            }
        };
        Error::new(error.code(), error.to_string()).with_remedy(remedy)
    })?;
    Ok(AttestationView {
        attested: true,
        share: share.index(),
        set: share.set().id(),
        threshold: share.set().threshold(),
        total: share.set().total(),
        fingerprint: file.public.fingerprint().to_string(),
        told: false,
    })
}

//! `strongroom key rotate`: replaces the fleet's recovery key with a new one, signed by the
//! previous key.
//!
//! Every key bundle then needs wrapped keys for the new recovery key. Agents create them
//! automatically. For clusters without an agent, this command creates them from shares of the
//! previous key. Until that is finished, each key is needed for the bundles that are encrypted to
//! it.

use std::path::{Path, PathBuf};

use agent::escape;
use agent::point_store::{PointSelector, read_small};
use bundle::{
    BundleExpectation, BundleIdentity, PreviousRecoveryKey, RecoveryPublic, RecoverySecret,
    RecoveryShare,
};
use bytes::Bytes;
use clap::Args;
use client::backup::lease_point;
use client::recovery::LoadedRecoveryKey;
use client::{Client, Error, Result, private_file};
use proto::v1::keys_client::KeysClient;
use proto::v1::{self, ReadPurpose};
use proto_types::{BundleKind, Code, Epoch, FleetId, Sequence};
use serde::Serialize;
use zeroize::Zeroizing;

use super::super::key_args::RecoveryArgs;
use super::init::{file_name, self_test_shares};
use super::status::get_key_status;
use super::{RECOVERY_PUB, status};
use crate::context::Context;
use crate::output::count;

/// Arguments of `key rotate`.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Directory for the new recovery.pub and share files, created if necessary
    #[arg(long, value_name = "DIR", required_unless_present = "finish_for")]
    pub out: Option<PathBuf>,
    /// Number of shares of the new key, one per holder
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub new_shares: u8,
    /// Number of shares needed to reconstruct the new key
    #[arg(long, value_name = "T", default_value_t = 3)]
    pub new_threshold: u8,
    /// Also write the full new private key to this file, for tests and automation. The file alone
    /// decrypts every backup
    #[arg(long, value_name = "FILE")]
    pub new_seed_file: Option<PathBuf>,
    /// Re-encrypt the remaining keys of a cluster that has no agent, using the previous recovery
    /// key. Can be repeated
    #[arg(
        long,
        value_name = "CLUSTER",
        conflicts_with_all = ["out", "new_seed_file", "new_shares", "new_threshold"]
    )]
    pub finish_for: Vec<String>,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

#[derive(Serialize)]
struct KeyRotatedView {
    /// Fingerprint of the new recovery key.
    fingerprint: String,
    /// Fingerprint of the previous recovery key.
    former: String,
    recovery_pub: PathBuf,
    share_files: Vec<PathBuf>,
    set: String,
    threshold: u8,
    total: u8,
    /// Number of key bundles that are still encrypted to the previous key.
    owed: usize,
}

#[derive(Serialize)]
struct RewrapResultView {
    cluster: String,
    /// Number of key bundles that were rewrapped for the new key.
    renewed: usize,
    /// Number of key bundles that could not be rewrapped.
    left: usize,
}

pub(super) async fn run(arguments: &RotateArgs, context: &Context) -> Result<()> {
    let recovery = arguments.recovery.require()?;
    let client = context.connect()?;
    match &arguments.out {
        Some(out) => begin(arguments, out, &recovery, &client, context).await,
        None => finish(&arguments.finish_for, &recovery, &client, context).await,
    }
}

async fn begin(
    arguments: &RotateArgs,
    out: &Path,
    recovery: &LoadedRecoveryKey,
    client: &Client,
    context: &Context,
) -> Result<()> {
    let known = get_key_status(client, false).await?;
    let former = status::recovery_of(&known)?;
    recovery.check(former.fingerprint(), "the fleet")?;
    let random = &*context.env.random;
    let secret = RecoverySecret::generate(random);
    let shares = secret
        .split(arguments.new_threshold, arguments.new_shares, random)
        .map_err(|error| Error::usage(error.to_string()))?;
    let public = secret.public();
    let file = self_test_shares(&shares, public)?;
    let sealed_root_key = reseal_root(&known, client.fleet(), recovery, &public, context)?;

    private_file::make_directory(out)?;
    let share_files: Vec<PathBuf> = shares.iter().map(|share| out.join(file_name(share))).collect();
    let mut files: Vec<(PathBuf, Zeroizing<String>)> =
        share_files.iter().cloned().zip(shares.iter().map(RecoveryShare::to_file_text)).collect();
    files.extend(arguments.new_seed_file.iter().map(|path| (path.clone(), secret.to_text())));
    let recovery_pub = out.join(RECOVERY_PUB);
    files.push((recovery_pub.clone(), file.to_text().into()));
    let made = private_file::create_all(&files)?;

    let signature = recovery.secret().sign_successor(client.fleet(), &public);
    let request = v1::RotateRecoveryRequest {
        write_id: Some(client.next_write_id()),
        hpke: Bytes::copy_from_slice(&public.hpke),
        signing: Bytes::copy_from_slice(&public.signing),
        signature: Bytes::copy_from_slice(&signature),
        sealed_root_key,
    };
    let rotated = client
        .call("rotating the recovery key", |channel| {
            let request = request.clone();
            async move { KeysClient::new(channel).rotate_recovery(request).await }
        })
        .await;
    if let Err(error) = rotated {
        let error = Error::from(error);
        // After a definite rejection, the new key is useless and its files are removed. After any
        // other error, the rotation may have succeeded.
        if !error.code().is_retryable() && error.code() != Code::Internal {
            return Err(error);
        }
        made.keep();
        return Err(error.with_remedy(format!(
            "the coordinators may have accepted the new key: keep {}, and check `strongroom key \
             status` before you retry",
            escape::path(out)
        )));
    }
    made.keep();
    let owed =
        get_key_status(client, false).await?.owed.iter().map(|owed| owed.key_bundles.len()).sum();
    let set = shares[0].set();
    let view = KeyRotatedView {
        fingerprint: public.fingerprint().to_string(),
        former: former.fingerprint().to_string(),
        recovery_pub,
        share_files,
        set: set.id(),
        threshold: set.threshold(),
        total: set.total(),
        owed,
    };
    context.screen.show(&view, KeyRotatedView::describe)
}

/// Re-encrypts the root CA key to the new recovery key. Returns empty bytes if the fleet has no
/// such key.
fn reseal_root(
    known: &v1::GetKeyStatusResponse,
    fleet: FleetId,
    recovery: &LoadedRecoveryKey,
    public: &RecoveryPublic,
    context: &Context,
) -> Result<Bytes> {
    if known.sealed_root_key.is_empty() {
        return Ok(Bytes::new());
    }
    let (sealed, certificate) = (&known.sealed_root_key, &known.root_certificate);
    let key =
        bundle::open_authority(sealed, fleet, certificate, recovery.secret()).map_err(|error| {
            Error::new(error.code(), format!("cannot decrypt the root CA key: {error}"))
        })?;
    let random = &*context.env.random;
    let sealed =
        bundle::seal_authority(&key, fleet, certificate, public, random).map_err(|error| {
            Error::new(Code::Internal, format!("cannot encrypt the root CA key: {error}"))
        })?;
    Ok(sealed.into())
}

async fn finish(
    clusters: &[String],
    recovery: &LoadedRecoveryKey,
    client: &Client,
    context: &Context,
) -> Result<()> {
    let known = get_key_status(client, false).await?;
    let newest = status::recovery_of(&known)?;
    let held = recovery.secret().public();
    // Verify the chain of signatures, because a coordinator could offer its own key to encrypt to
    // (invariant K3).
    let steps =
        known.former.iter().map(status::former_of).collect::<Result<Vec<PreviousRecoveryKey>>>()?;
    if !held.leads_to(client.fleet(), &steps, &newest) {
        return Err(Error::new(
            Code::WrongKey,
            format!(
                "the fleet's recovery key {} is not a signed successor of the key that you passed \
                 ({})",
                newest.fingerprint(),
                held.fingerprint()
            ),
        )
        .with_remedy(
            "pass shares of one of this fleet's previous recovery keys; if you did, someone has \
             replaced the fleet's key without authorization",
        ));
    }
    let mut views = Vec::new();
    for name in clusters {
        let owed = known
            .owed
            .iter()
            .find(|owed| owed.cluster.as_ref().is_some_and(|cluster| cluster.name == *name));
        let mut view = RewrapResultView { cluster: name.clone(), renewed: 0, left: 0 };
        for key_bundle in owed.iter().flat_map(|owed| &owed.key_bundles) {
            match rewrap(name, key_bundle, recovery, &newest, client, context).await {
                Ok(()) => view.renewed += 1,
                Err(error) => {
                    view.left += 1;
                    context.screen.warn(&format!(
                        "cannot re-encrypt the keys of {}@{}: {}",
                        escape::plain(name),
                        key_bundle.sequence,
                        error.message()
                    ));
                }
            }
        }
        views.push(view);
    }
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

/// Rewraps one key bundle for the new recovery key, using the previous one.
async fn rewrap(
    cluster: &str,
    owed: &v1::OwedKeyBundle,
    recovery: &LoadedRecoveryKey,
    newest: &RecoveryPublic,
    client: &Client,
    context: &Context,
) -> Result<()> {
    let selector = PointSelector::Sequence(Sequence::new(owed.sequence));
    let purpose = ReadPurpose::Restore;
    let store = lease_point(&context.session, client.clone(), cluster, selector, purpose).await?;
    let info = store.point().clone();
    let wraps = read_small(&*store, info.wraps, BundleKind::Wraps).await;
    let keys = read_small(&*store, info.key_bundle, BundleKind::Key).await;
    // Release the read lease first, because a file that is being read cannot be replaced.
    store.end().await;
    let opening = |error: bundle::OpenError| Error::new(error.code(), error.to_string());
    let expect = BundleExpectation::of(info.fleet, info.cluster);
    let opened =
        bundle::open_wraps_with_recovery(&wraps?, recovery.secret(), &expect.with_id(info.wraps))
            .map_err(opening)?;
    let expect = expect.with_id(info.key_bundle);
    let keys = bundle::open_key_bundle(&keys?, &opened.content_key, &expect).map_err(opening)?;
    let header = keys.file.header.header();
    let identity = BundleIdentity {
        fleet: info.fleet,
        cluster: info.cluster,
        lineage: header.lineage,
        sequence: header.sequence,
        epoch: Epoch::new(header.epoch.get()),
        created: context.log_now(),
    };
    let (_, bytes) = bundle::seal_wraps(
        Vec::new(),
        &keys.keyring,
        &opened.content_key,
        info.key_bundle,
        &identity,
        newest,
        &*context.env.random,
    )
    .map_err(|error| Error::new(Code::Internal, error.to_string()))?;
    let request = v1::ReplaceWrapsRequest {
        write_id: Some(client.next_write_id()),
        cluster_name: cluster.to_owned(),
        key_bundle_id: owed.key_bundle_id.clone(),
        wraps: bytes.into(),
    };
    client
        .call("replacing the wrapped keys", |channel| {
            let request = request.clone();
            async move { KeysClient::new(channel).replace_wraps(request).await }
        })
        .await?;
    Ok(())
}

impl KeyRotatedView {
    fn describe(&self) -> String {
        let mut text = format!(
            "new key      {}\nprevious key {}\ncreated      {}\n",
            self.fingerprint,
            self.former,
            escape::path(&self.recovery_pub)
        );
        for path in &self.share_files {
            text.push_str(&format!("created      {}\n", escape::path(path)));
        }
        text.push_str(&format!(
            "\n\
             Give each share file to its holder and keep no copies. Any {} of the {} reconstruct \
             the key.\n\
             Still encrypted with the previous key: {}. Each agent re-encrypts its keys during\n\
             its next backup. For a cluster without an agent, run this with the previous \
             shares:\n  \
             strongroom key rotate --finish-for CLUSTER\n\
             Keep the previous shares until `strongroom key status` shows that their key is no \
             longer in use.\n",
            self.threshold,
            self.total,
            count(self.owed as u64, "key bundle")
        ));
        text
    }
}

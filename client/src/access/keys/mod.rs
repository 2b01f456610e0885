//! Shows and rotates the fleet's recovery key, and records that a holder still has a valid share of
//! it (attestation).

pub mod recover;
pub mod split;
pub mod verify;

use std::path::PathBuf;

use backup::keys::rewrap::StoredKeys;
use backup::store::BackupSelector;
use backup::text::escape;
use bundle::{
    PreviousRecoveryKey, RecoveryPublic, RecoveryPublicFile, RecoverySecret, RecoveryShare,
    ShareDigests,
};
use bytes::Bytes;
use proto::v1::keys_client::KeysClient;
use proto::v1::{self, ReadPurpose};
use proto_types::env::Random;
use proto_types::{BackupId, Code, FleetId, Sequence};
use serde::Serialize;

use self::split::{NewShares, ShareHolders, SplitOptions, split_key_for};
use crate::backup::lease_backup;
use crate::connection::user_files::RECOVERY_PUB;
use crate::datetime::format_millis;
use crate::keyring::recovery::LoadedRecoveryKey;
use crate::keyring::recovery_chain::{former_of, recovery_of};
use crate::{Client, Error, Result};

/// Public information about a recovery key.
#[derive(Debug, Serialize)]
pub struct RecoveryPubView {
    pub fingerprint: String,
    /// The share set. `None` for a key that predates shares.
    pub shares: Option<SharesView>,
}

impl From<&RecoveryPublicFile> for RecoveryPubView {
    fn from(file: &RecoveryPublicFile) -> Self {
        let shares = file.shares.as_ref().map(|shares| SharesView {
            set: shares.set().id(),
            threshold: shares.set().threshold(),
            total: shares.set().total(),
        });
        Self { fingerprint: file.public.fingerprint().to_string(), shares }
    }
}

/// A set of shares.
#[derive(Debug, Serialize)]
pub struct SharesView {
    pub set: String,
    pub threshold: u8,
    pub total: u8,
}

/// A previous recovery key.
#[derive(Debug, Serialize)]
pub struct PreviousKeyView {
    pub fingerprint: String,
    /// Whether neither a stored backup nor the newest coordinator snapshot needs this key.
    pub finished: bool,
    /// Whether only the newest coordinator snapshot still needs this key. `None` if the coordinators
    /// do not track that, so that `finished` covers only the stored backups.
    pub needed_by_snapshot: Option<bool>,
    /// Time at which the key was replaced, in RFC 3339 format.
    pub until: String,
}

/// A cluster with key bundles that are encrypted to a previous recovery key.
#[derive(Debug, Serialize)]
pub struct PendingRewrapView {
    pub cluster: String,
    pub key_bundles: usize,
}

/// An attested share.
#[derive(Debug, Serialize)]
pub struct AttestedView {
    pub set: String,
    pub share: u32,
    pub threshold: u32,
    pub total: u32,
    /// Attestation time in RFC 3339 format.
    pub at: String,
}

/// A cluster with noteworthy key state.
#[derive(Debug, Serialize)]
pub struct ClusterKeyView {
    pub cluster: String,
    pub lineage: u32,
    /// Whether the agent has yet to complete a requested rotation.
    pub kek_ordered: bool,
    pub dek_ordered: bool,
    /// Whether the signing key is waiting for `cluster approve-lineage`.
    pub unapproved: bool,
}

/// The fleet's key status.
#[derive(Debug, Serialize)]
pub struct FleetKeyStatusView {
    pub fingerprint: String,
    /// Previous recovery keys, oldest first.
    pub former: Vec<PreviousKeyView>,
    /// Clusters with key bundles that are encrypted to a previous key.
    pub owed: Vec<PendingRewrapView>,
    /// Whether a rotation is in progress.
    pub rotating: bool,
    pub attested: Vec<AttestedView>,
    /// Whether too few shares were attested in the last 180 days.
    pub attest_overdue: bool,
    pub clusters: Vec<ClusterKeyView>,
}

impl FleetKeyStatusView {
    fn of(answer: &v1::GetKeyStatusResponse) -> Result<Self> {
        let name = |cluster: &Option<v1::Cluster>| {
            cluster.as_ref().map(|cluster| cluster.name.clone()).unwrap_or_default()
        };
        let former = |row: &v1::FormerRecoveryKey| {
            Ok(PreviousKeyView {
                fingerprint: former_of(row)?.key.fingerprint().to_string(),
                finished: row.finished,
                needed_by_snapshot: row.needed_by_snapshot,
                until: format_millis(row.since_ms),
            })
        };
        let clusters = answer.clusters.iter().map(|keys| {
            let orders = keys.orders.unwrap_or_default();
            ClusterKeyView {
                cluster: name(&keys.cluster),
                lineage: keys.cluster.as_ref().map_or(0, |cluster| cluster.lineage),
                kek_ordered: orders.kek > orders.kek_done,
                dek_ordered: orders.dek > orders.dek_done,
                unapproved: keys.unapproved,
            }
        });
        Ok(Self {
            fingerprint: recovery_of(answer)?.fingerprint().to_string(),
            former: answer.former.iter().map(former).collect::<Result<_>>()?,
            owed: answer
                .owed
                .iter()
                .map(|pending| PendingRewrapView {
                    cluster: name(&pending.cluster),
                    key_bundles: pending.key_bundles.len(),
                })
                .collect(),
            rotating: answer
                .former
                .last()
                .is_some_and(|it| !it.finished && !it.needed_by_snapshot()),
            attested: answer
                .attested
                .iter()
                .map(|row| AttestedView {
                    set: hex::encode(&row.set),
                    share: row.index,
                    threshold: row.threshold,
                    total: row.total,
                    at: format_millis(row.at_ms),
                })
                .collect(),
            attest_overdue: answer.attest_overdue,
            clusters: clusters.collect(),
        })
    }
}

/// The result of a successful attestation.
#[derive(Debug, Serialize)]
pub struct AttestationView {
    pub attested: bool,
    pub share: u8,
    pub set: String,
    pub threshold: u8,
    pub total: u8,
    pub fingerprint: String,
    /// Whether the attestation was recorded with the coordinators.
    pub told: bool,
}

/// Checks a share against its recorded digest.
pub fn attest(share: &RecoveryShare, file: &RecoveryPublicFile) -> Result<AttestationView> {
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

/// Self-tests new shares: parses them back from text, and reconstructs the key from both the first
/// and the last threshold of them.
fn self_test_shares(
    shares: &[RecoveryShare],
    public: RecoveryPublic,
) -> Result<RecoveryPublicFile> {
    let bug = |what: &str| Error::new(Code::Internal, format!("the new shares {what}"));
    let read = shares
        .iter()
        .map(|share| RecoveryShare::from_text(&share.to_file_text()))
        .collect::<std::result::Result<Vec<_>, _>>()
        .map_err(|error| bug(&format!("cannot be parsed: {error}")))?;
    let digests = ShareDigests::of(&read).ok_or_else(|| bug("are not a complete set"))?;
    let threshold = usize::from(digests.set().threshold());
    for chosen in [&read[..threshold], &read[read.len() - threshold..]] {
        let rebuilt = RecoverySecret::from_shares(&chosen.iter().collect::<Vec<_>>())
            .map_err(|error| bug(&format!("do not reconstruct the key: {error}")))?;
        if rebuilt.public() != public {
            return Err(bug("reconstruct a different key"));
        }
    }
    Ok(RecoveryPublicFile { public, shares: Some(digests) })
}

/// A new recovery key and its files.
#[derive(Debug, Serialize)]
pub struct KeyRotatedView {
    /// Fingerprint of the new recovery key.
    pub fingerprint: String,
    /// Fingerprint of the previous recovery key.
    pub former: String,
    pub recovery_pub: PathBuf,
    pub share_files: Vec<PathBuf>,
    pub set: String,
    pub threshold: u8,
    pub total: u8,
    /// Number of key bundles that are still encrypted to the previous key.
    pub owed: usize,
}

/// The result of re-encrypting one cluster's keys.
#[derive(Debug, Serialize)]
pub struct RewrapResultView {
    pub cluster: String,
    /// Number of key bundles that were rewrapped for the new key.
    pub renewed: usize,
    /// Number of key bundles that could not be rewrapped.
    pub left: usize,
}

/// Options of [`Client::rotate_recovery_key`].
#[derive(Debug, Clone)]
pub struct RotationOptions {
    /// Directory for the new recovery.pub and share files.
    pub out: PathBuf,
    /// Number of shares of the new key.
    pub shares: u8,
    /// Number of shares needed to reconstruct the new key.
    pub threshold: u8,
    /// File to which the full new private key is also written.
    pub seed_file: Option<PathBuf>,
}

/// Re-encrypts the root CA key to the new recovery key. Returns empty bytes if the fleet has no
/// such key.
fn reencrypt_root(
    known: &v1::GetKeyStatusResponse,
    fleet: FleetId,
    recovery: &LoadedRecoveryKey,
    public: &RecoveryPublic,
    random: &dyn Random,
) -> Result<Bytes> {
    if known.sealed_root_key.is_empty() {
        return Ok(Bytes::new());
    }
    let (encrypted, certificate) = (&known.sealed_root_key, &known.root_certificate);
    let key = bundle::open_authority(encrypted, fleet, certificate, recovery.secret()).map_err(
        |error| Error::new(error.code(), format!("cannot decrypt the root CA key: {error}")),
    )?;
    let encrypted =
        bundle::encrypt_authority(&key, fleet, certificate, public, random).map_err(|error| {
            Error::new(Code::Internal, format!("cannot encrypt the root CA key: {error}"))
        })?;
    Ok(encrypted.into())
}

impl Client {
    /// Returns the state of the fleet's recovery key and of the clusters' keys.
    #[proto::boxed]
    pub async fn describe_keys(&self, stale: bool) -> Result<FleetKeyStatusView> {
        FleetKeyStatusView::of(&self.key_status(stale).await?)
    }

    /// Records which share was attested, without sending the share itself.
    #[proto::boxed]
    pub async fn record_attestation(
        &self,
        share: &RecoveryShare,
        file: &RecoveryPublicFile,
    ) -> Result<()> {
        let set = share.set();
        let request = v1::AttestShareRequest {
            write_id: Some(self.next_write_id()),
            set: Bytes::copy_from_slice(set.id_bytes()),
            fingerprint: Bytes::copy_from_slice(file.public.fingerprint().as_bytes()),
            index: share.index().into(),
            threshold: set.threshold().into(),
            total: set.total().into(),
        };
        let recorded =
            rpc!(self, "recording the attestation", KeysClient::attest_share, request).await;
        match recorded {
            Ok(_) => Ok(()),
            Err(error) if error.code() == Code::WrongKey => Err(error.with_remedy(
                "compare the fingerprint in recovery.pub with `strongroom key status`; to check a \
                 share of a previous key, add --offline",
            )),
            Err(error) => Err(error),
        }
    }

    /// Replaces the recovery key with a new one, signed by the previous key, and writes its shares.
    #[proto::boxed]
    pub async fn rotate_recovery_key(
        &self,
        recovery: &LoadedRecoveryKey,
        options: &RotationOptions,
    ) -> Result<KeyRotatedView> {
        self.rotate_recovery_key_for(recovery, options, &ShareHolders::default()).await
    }

    /// Like [`Self::rotate_recovery_key`], but encrypts each new share to its holder.
    #[proto::boxed]
    pub async fn rotate_recovery_key_for(
        &self,
        recovery: &LoadedRecoveryKey,
        options: &RotationOptions,
        holders: &ShareHolders,
    ) -> Result<KeyRotatedView> {
        Box::pin(self.rotate_recovery_key_if(recovery, options, holders, |_, _| Ok(()))).await
    }

    /// Like [`Self::rotate_recovery_key_for`], but first calls `check` with the new share files and the
    /// new key's fingerprint. If it fails, the files are removed and the key stays as it is.
    pub async fn rotate_recovery_key_if(
        &self,
        recovery: &LoadedRecoveryKey,
        options: &RotationOptions,
        holders: &ShareHolders,
        check: impl FnOnce(&[PathBuf], proto_types::KeyFingerprint) -> Result<()>,
    ) -> Result<KeyRotatedView> {
        let out = &options.out;
        let known = self.key_status(false).await?;
        let former = recovery_of(&known)?;
        recovery.check(former.fingerprint(), "the fleet")?;
        let random = &*self.env().random;
        let secret = RecoverySecret::generate(random);
        let public = secret.public();
        let sealed_root_key = reencrypt_root(&known, self.fleet(), recovery, &public, random)?;
        let split = SplitOptions {
            shares: options.shares,
            threshold: options.threshold,
            out: Some(out.clone()),
            seed_file: options.seed_file.clone(),
        };
        let NewShares { shares, share_files, recovery_pub, files: made } =
            split_key_for(&secret, &split, holders, random)?;
        check(&share_files, public.fingerprint())?;

        let access_log = self.access_log_if_any().await;
        if let Err(error) = self.send_rotation(recovery, &public, sealed_root_key).await {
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
        self.endorse_access_log(access_log, &secret).await;
        self.warn_if_unrecorded().await;
        let pending =
            self.key_status(false).await?.owed.iter().map(|it| it.key_bundles.len()).sum();
        let set = shares[0].set();
        Ok(KeyRotatedView {
            fingerprint: public.fingerprint().to_string(),
            former: former.fingerprint().to_string(),
            recovery_pub,
            share_files,
            set: set.id(),
            threshold: set.threshold(),
            total: set.total(),
            owed: pending,
        })
    }

    async fn send_rotation(
        &self,
        recovery: &LoadedRecoveryKey,
        public: &RecoveryPublic,
        sealed_root_key: Bytes,
    ) -> Result<()> {
        let signature = recovery.secret().sign_successor(self.fleet(), public);
        let request = v1::RotateRecoveryRequest {
            write_id: Some(self.next_write_id()),
            hpke: Bytes::copy_from_slice(&public.hpke),
            signing: Bytes::copy_from_slice(&public.signing),
            signature: Bytes::copy_from_slice(&signature),
            sealed_root_key,
        };
        rpc!(self, "rotating the recovery key", KeysClient::rotate_recovery, request)
            .await
            .map(drop)
    }

    /// Repeats a rotation that a recovery has undone, and saves the `newer` key as this machine's
    /// `recovery.pub`. The access log then needs the newer key's signature.
    #[proto::boxed]
    pub async fn repeat_key_rotation(
        &self,
        retired: &LoadedRecoveryKey,
        newer: &RecoveryPublic,
    ) -> Result<()> {
        let known = self.key_status(false).await?;
        retired.check(recovery_of(&known)?.fingerprint(), "the recovered fleet")?;
        let root = reencrypt_root(&known, self.fleet(), retired, newer, &*self.env().random)?;
        self.send_rotation(retired, newer, root).await?;
        self.warn_if_unrecorded().await;
        if self.session().enrolled_recovery_key().ok() != Some(*newer) {
            let path = self.session().user_dir()?.join(RECOVERY_PUB);
            backup::files::replace(&path, newer.to_text().as_bytes())?;
        }
        self.trust_retired_log(retired.secret(), newer).await?;
        // Any agent may be lost, and only the retired key can re-encrypt its keys.
        let owed = self.key_status(false).await?.owed.into_iter();
        let clusters = Vec::from_iter(owed.filter_map(|it| Some(it.cluster?.name)));
        self.finish_recovery_rotation(&clusters, retired).await.map(drop)
    }

    /// Returns the recovery key that this machine trusts, if the fleet's is neither that key nor a
    /// successor.
    #[proto::boxed]
    pub async fn newer_recovery_key(&self) -> Result<Option<RecoveryPublic>> {
        let known = self.key_status(false).await?;
        let former = known.former.iter().map(former_of).collect::<Result<Vec<_>>>()?;
        let (trusted, current) = (self.session().pinned_recovery_key().ok(), recovery_of(&known)?);
        Ok(trusted.filter(|key| !key.leads_to(self.fleet(), &former, &current)))
    }

    /// Re-encrypts the remaining key bundles of clusters without an agent, using a previous
    /// recovery key.
    #[proto::boxed]
    pub async fn finish_recovery_rotation(
        &self,
        clusters: &[String],
        recovery: &LoadedRecoveryKey,
    ) -> Result<Vec<RewrapResultView>> {
        let known = self.key_status(false).await?;
        let newest = recovery_of(&known)?;
        let held = recovery.secret().public();
        // Verify the chain of signatures, because a coordinator could offer its own key to encrypt to
        // (invariant K3).
        let steps =
            known.former.iter().map(former_of).collect::<Result<Vec<PreviousRecoveryKey>>>()?;
        if !held.leads_to(self.fleet(), &steps, &newest) {
            return Err(Error::new(
            Code::WrongKey,
            format!(
                "cannot verify the fleet's recovery key {}: no signed key rotations lead to it \
                 from the key that you passed ({})",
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
            let pending = known
                .owed
                .iter()
                .find(|it| it.cluster.as_ref().is_some_and(|cluster| cluster.name == *name));
            let mut view = RewrapResultView { cluster: name.clone(), renewed: 0, left: 0 };
            for key_bundle in pending.iter().flat_map(|pending| &pending.key_bundles) {
                match self.rewrap(name, key_bundle, recovery, &newest).await {
                    Ok(()) => view.renewed += 1,
                    Err(error) => {
                        view.left += 1;
                        self.observer().warn(&format!(
                            "cannot re-encrypt the keys of {}: {}",
                            BackupId::new(&escape::plain(name), key_bundle.sequence),
                            error.cli_message()
                        ));
                    }
                }
            }
            views.push(view);
        }
        Ok(views)
    }

    /// Rewraps one key bundle for the new recovery key, using the previous one.
    async fn rewrap(
        &self,
        cluster: &str,
        pending: &v1::OwedKeyBundle,
        recovery: &LoadedRecoveryKey,
        newest: &RecoveryPublic,
    ) -> Result<()> {
        let selector = BackupSelector::Sequence(Sequence::new(pending.sequence));
        let purpose = ReadPurpose::Restore;
        let store = lease_backup(self.session(), self.clone(), cluster, selector, purpose).await?;
        let stored = StoredKeys::download(&*store).await?;
        let opened = stored
            .open_with_recovery(recovery.secret())
            .map_err(|error| Error::new(error.code(), error.to_string()))?;
        Ok(opened.replace_wraps((self, cluster), newest, None).await?)
    }
}

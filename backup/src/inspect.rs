//! Inspects backups without restoring them: verifies the integrity and signatures of their bundles,
//! and lists their items.

use std::collections::BTreeMap;
use std::io::BufReader;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bundle::{BlobLocation, BundleExpectation, BundleOrigin, Freshness, Item, ItemKind, Piece};
use bytes::Bytes;
use futures::future::join;
use futures::stream;
use proto::env::Env;
use proto_types::{BundleId, BundleKind, KeyFingerprint, SigningPublicKey};
use serde::Serialize;
use tokio::sync::mpsc;

use crate::keys::pin_store::KnownHeads;
use crate::opened::{BackupReadError, OpenedBackup, opening};
use crate::progress::{Phase, Progress, ProgressEvent};
use crate::store::{
    ChannelReader, RangeExtractor, RangeRead, ReadAhead, SharedStore, StoreError, bundle_ranges,
    coalesce,
};

/// Number of chunks buffered between the store and the verifier: about 4 MiB.
const CHUNKS_MAX: usize = 1;

/// A range of blobs, each tagged with its plaintext size.
type BlobRange = RangeRead<u64>;

/// A bundle that passed verification.
#[derive(Debug, Clone, Serialize)]
pub struct VerifiedBundle {
    /// Bundle ID, which is the hash of the bytes read.
    pub id: BundleId,
    /// `config`, `key`, `manifest` or `wraps`.
    pub kind: &'static str,
    /// Length in bytes.
    pub bytes: u64,
}

/// The verification result for a backup whose bundles are all intact.
#[derive(Debug, Clone, Serialize)]
pub struct VerifyReport {
    /// Every bundle that the backup needs.
    pub bundles: Vec<VerifiedBundle>,
    /// Fingerprint of the key that signed the bundles.
    pub signer: KeyFingerprint,
    /// Whether that is the pinned key. If not, compare the fingerprint with the one recorded when
    /// the cluster was registered.
    pub origin_proven: bool,
    /// Whether the backup is verified to be no older than the newest one seen. `None` if the
    /// request was not for the newest backup, or no key was given.
    pub freshness_proven: Option<bool>,
    /// Number of blobs and secrets decrypted. 0 without a key.
    pub blobs_opened: u64,
}

/// Reads every bundle of a backup and checks its hash, signature, fleet and cluster. Needs no key,
/// and fails at the first missing or invalid bundle.
#[proto::boxed]
pub async fn verify_without_key(
    store: &SharedStore,
    heads: &KnownHeads,
    env: &Env,
    progress: Arc<dyn Progress>,
) -> Result<VerifyReport, BackupReadError> {
    let (unused, _) = mpsc::channel(1);
    verify_bundles(store, heads, env, progress, Vec::new(), unused).await
}

/// Runs the checks of [`verify_without_key`], and decrypts every blob and secret from the same
/// download. An invalid bundle is reported before a blob that cannot be decrypted.
#[proto::boxed]
pub async fn verify_with_key(
    backup: &OpenedBackup,
    heads: &KnownHeads,
    progress: Arc<dyn Progress>,
) -> Result<VerifyReport, BackupReadError> {
    let (ranges, secrets) = blob_ranges(backup)?;
    let blobs = Arc::new(AtomicU64::new(0));
    let counter = blobs.clone();
    let (sender, mut receiver) = mpsc::channel::<(BlobRange, Vec<u8>)>(1);
    let downloads = stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|download| download.map(Ok::<_, BackupReadError>))
    });
    let (verified, decrypted) = Box::pin(join(
        verify_bundles(backup.store(), heads, backup.env(), progress, ranges, sender),
        backup.decrypt_downloads(downloads, move |_bytes: u64, _plain| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok::<_, BackupReadError>(())
        }),
    ))
    .await;
    let report = verified?;
    decrypted?;
    // The manifest omits lost items, and an unlisted bundle has not been read.
    if let Some(first) = backup.lost().first() {
        return Err(BackupReadError::Lost {
            items: backup.lost().len() as u64,
            first: first.clone(),
        });
    }
    Ok(VerifyReport {
        origin_proven: backup.origin() == BundleOrigin::Proven,
        freshness_proven: backup.freshness().map(|freshness| freshness == Freshness::Proven),
        blobs_opened: blobs.load(Ordering::Relaxed) + secrets,
        ..report
    })
}

/// Verifies every bundle, and sends each of `ranges` with its bytes to `extracted`. The ranges must
/// be in bundles that the backup lists.
async fn verify_bundles(
    store: &SharedStore,
    heads: &KnownHeads,
    env: &Env,
    progress: Arc<dyn Progress>,
    ranges: Vec<BlobRange>,
    extracted: mpsc::Sender<(BlobRange, Vec<u8>)>,
) -> Result<VerifyReport, BackupReadError> {
    let mut ranges_by_bundle = BTreeMap::<BundleId, Vec<BlobRange>>::new();
    for range in ranges {
        ranges_by_bundle.entry(range.bundle).or_default().push(range);
    }
    let info = store.backup();
    heads.check_name(info.fleet, &info.cluster_name, info.cluster)?;
    let known = heads.cluster(info.cluster);
    let pinned = known.and_then(|known| known.signing_key);
    let mut event = ProgressEvent {
        bytes_total: info.bundles.iter().map(|entry| entry.bytes).sum(),
        ..ProgressEvent::begin(Phase::Verifying)
    };
    let mut bundles = Vec::new();
    let mut signer: Option<SigningPublicKey> = None;
    let mut reads = ReadAhead::of_bundles(store, env, &info.bundles);
    for entry in &info.bundles {
        let expect = BundleExpectation {
            signer,
            ..BundleExpectation::of(info.fleet, info.cluster).with_id(entry.id)
        };
        let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
        let chunks = ChannelReader::new(receiver, env.clone());
        let verifying = env.blocking("verify a bundle", move || {
            let reader = BufReader::with_capacity(1 << 20, chunks);
            bundle::verify_file(reader, &expect)
        });
        let mut extractor =
            RangeExtractor::new(ranges_by_bundle.remove(&entry.id).unwrap_or_default());
        let pumping = async {
            for _ in bundle_ranges(entry.id, entry.bytes) {
                let Some(chunk) = reads.next().await? else { break };
                extractor.push(&chunk);
                event.bytes_done += chunk.len() as u64;
                // A receiver stops early only after an error, which it reports itself.
                if sender.send(Bytes::from(chunk)).await.is_err() {
                    break;
                }
                while let Some(range) = extractor.pop() {
                    let _ = extracted.send(range).await;
                }
                progress.on(event);
            }
            drop(sender);
            Ok::<_, StoreError>(())
        };
        let (pumped, verified) = join(pumping, verifying).await;
        pumped?;
        let verified = verified?.map_err(opening(bundle_kind_label(&entry.kind)))?;
        let header = verified.header.header();
        if let Some(pinned) = pinned
            && !known.is_some_and(|known| known.has_replaced(&header.signer))
        {
            let checked = verified.header.verify(&pinned).map_err(bundle::OpenError::from);
            checked.map_err(opening(bundle_kind_label(&entry.kind)))?;
        }
        if let Some(expected) = extractor.missing_end() {
            return Err(StoreError::Length { id: entry.id, expected, found: verified.bytes }.into());
        }
        // All must be signed by one key.
        signer = Some(header.signer);
        bundles.push(VerifiedBundle {
            id: verified.id,
            kind: header.kind.as_str(),
            bytes: verified.bytes,
        });
        event.items += 1;
        progress.on(event);
    }
    check_parts(store, &bundles)?;
    let signer = signer.ok_or(BackupReadError::Contradiction { what: "it lists no bundles" })?;
    Ok(VerifyReport {
        bundles,
        signer: signer.fingerprint(),
        origin_proven: pinned == Some(signer),
        freshness_proven: None,
        blobs_opened: 0,
    })
}

/// Checks that the key bundle has every secret of a backup. Returns the ranges with its blobs, and
/// the number of secrets.
fn blob_ranges(backup: &OpenedBackup) -> Result<(Vec<BlobRange>, u64), BackupReadError> {
    let mut wanted = Vec::new();
    let mut secrets = 0;
    let mut seen = std::collections::HashSet::new();
    for piece in backup.manifest().items.iter().flat_map(|item| &item.content) {
        if let Piece::Blob { id, location: BlobLocation::Key, .. } = piece {
            backup.secret(id)?;
            secrets += 1;
        } else if let Some((bundle, blob)) = piece.config_blob()
            && seen.insert((bundle, blob.offset))
        {
            // The backup must list the bundle. Otherwise nothing retains it, and exports omit it.
            backup.info().bundle(bundle)?;
            wanted.push((bundle, blob, u64::from(blob.plain_len)));
        }
    }
    Ok((coalesce(wanted), secrets))
}

/// Downloads and decrypts every blob and secret of a backup, and returns their number.
#[proto::boxed]
pub async fn decrypt_all(
    backup: &OpenedBackup,
    progress: Arc<dyn Progress>,
) -> Result<u64, BackupReadError> {
    let (ranges, secrets) = blob_ranges(backup)?;
    let blobs: usize = ranges.iter().map(|range| range.blobs.len()).sum();
    let total: u64 = ranges.iter().flat_map(|range| &range.blobs).map(|(_, bytes)| bytes).sum();
    let done = AtomicU64::new(0);
    backup
        .for_each_blob(ranges, move |bytes: u64, _plain| {
            let done = done.fetch_add(bytes, Ordering::Relaxed) + bytes;
            progress.on(ProgressEvent {
                bytes_done: done,
                bytes_total: total,
                ..ProgressEvent::begin(Phase::Verifying)
            });
            Ok::<_, BackupReadError>(())
        })
        .await?;
    Ok(blobs as u64 + secrets)
}

/// Checks that the backup's manifests and key files are among its bundles and have the right kinds.
fn check_parts(store: &SharedStore, bundles: &[VerifiedBundle]) -> Result<(), BackupReadError> {
    let info = store.backup();
    let parts = [
        (Some(info.manifest), BundleKind::Manifest),
        (info.base, BundleKind::Manifest),
        (Some(info.key_bundle), BundleKind::Key),
        (Some(info.wraps), BundleKind::Wraps),
    ];
    for (id, kind) in parts.into_iter().filter_map(|(id, kind)| id.map(|id| (id, kind))) {
        let found = bundles.iter().find(|bundle| bundle.id == id);
        if found.is_none_or(|bundle| bundle.kind != kind.as_str()) {
            return Err(BackupReadError::Contradiction {
                what: "one of its own bundles is not listed",
            });
        }
    }
    Ok(())
}

fn bundle_kind_label(kind: &str) -> &'static str {
    match kind {
        "config" => "a config bundle",
        "key" => "the key bundle",
        "manifest" => "a manifest",
        "wraps" => "the wrapped keys",
        _ => "a bundle",
    }
}

/// One item of a backup, for display and JSON output.
#[derive(Debug, Clone, Serialize)]
pub struct ItemListing {
    /// Name of the source.
    pub source: String,
    /// Path within the source, with invalid UTF-8 replaced.
    pub path: String,
    /// `file`, `directory`, `symlink`, `object`, `record` or `other`.
    pub kind: &'static str,
    /// Content size in bytes.
    pub size: u64,
    /// Permission bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Modification time in Unix milliseconds.
    pub modified_ms: i64,
    /// Target of a symbolic link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_target: Option<String>,
    /// A record's summary, such as the versions of a secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub about: Option<String>,
    /// Whether its content is in the key bundle.
    pub secret: bool,
}

/// Returns the display name of an item kind.
pub const fn item_kind_name(kind: ItemKind) -> &'static str {
    match kind {
        ItemKind::File => "file",
        ItemKind::Directory => "directory",
        ItemKind::Symlink => "symlink",
        ItemKind::Object => "object",
        ItemKind::Record => "record",
        ItemKind::Other(_) => "other",
    }
}

impl ItemListing {
    pub fn of(item: &Item) -> Self {
        let link = item.kind == ItemKind::Symlink;
        Self {
            source: item.key.source.clone(),
            path: String::from_utf8_lossy(&item.key.path).into_owned(),
            kind: item_kind_name(item.kind),
            size: item.size,
            mode: item.mode,
            uid: item.uid,
            gid: item.gid,
            modified_ms: item
                .modified
                .seconds
                .saturating_mul(1000)
                .saturating_add(i64::from(item.modified.nanos / 1_000_000)),
            link_target: link.then(|| String::from_utf8_lossy(&item.link_target).into_owned()),
            about: crate::items::records::record_summary(item),
            secret: item
                .content
                .iter()
                .any(|piece| matches!(piece, Piece::Blob { location: BlobLocation::Key, .. })),
        }
    }
}

/// Returns all items of a backup, sorted by source and path.
pub fn show(backup: &OpenedBackup) -> Vec<ItemListing> {
    backup.manifest().items.iter().map(ItemListing::of).collect()
}

//! The read-and-encrypt pipeline: one thread reads files, up to two encrypt, and one writes the
//! bundles.
//!
//! The data in flight is bounded, so memory use does not grow with the size or number of files. The
//! pipeline runs as one blocking job and does not contact the coordinators.

mod bundle_writer;
mod error;
pub mod item_collector;
pub mod known_blobs;
mod worker;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::Scope;

use bundle::{
    BlobId, BlobLocation, BundleIdentity, Encoding, EncryptedGroup, KeyBundleSecrets, Keyring,
    Piece,
};
use proto::env::Env;
use proto_types::lock;
use zeroize::Zeroizing;

use crate::encrypt::bundle_writer::{BlobPosition, BundleWriter};
use crate::encrypt::item_collector::{ItemCollector, PieceSlot};
use crate::encrypt::known_blobs::KnownBlobs;
use crate::encrypt::worker::{DictionaryGroup, EncryptJob, EncryptWorker, EncryptedBatch};
use crate::progress::{Phase, Progress, ProgressEvent};
use crate::source::{Entry, PieceData, ReadError, Source, SourceIssue, SourceIssues, StorageClass};
pub use bundle_writer::{BundleSplit, SpooledBundle};
pub use error::EncryptError;

/// Plaintext size at which a batch is dispatched.
const BATCH_BYTES: usize = 1 << 20;
/// The same for blobs that share a dictionary. It fits the large CRDs of an operator.
const GROUP_BATCH_BYTES: usize = 4 << 20;
/// Maximum number of blobs per batch, which matters for small files.
const BATCH_BLOBS: usize = 256;
/// Maximum number of batches being encrypted or queued: about 10 MiB of plaintext and ciphertext.
const BATCHES_IN_FLIGHT: usize = 4;
/// Maximum number of read attempts for a file that keeps changing.
const READS_MAX: u8 = 3;
/// Maximum length of a value encrypted with a vendor's hard-coded key, in its text encoding.
const BOUNDARY_WINDOW_BYTES: usize = 16 << 10;
/// Maximum size of one backup's secrets, which are held in memory and fetched with every restore.
/// The excess is stored, padded, in the config bundle.
pub const SECRET_BYTES_MAX: u64 = 64 << 20;

/// A source and the entries to read from it.
pub type SourceReadList = (Arc<dyn Source>, Vec<Entry>);

/// Inputs of the encryption pipeline.
pub struct EncryptInput {
    pub env: Env,
    pub keyring: Arc<Keyring>,
    pub identity: BundleIdentity,
    pub known: Arc<KnownBlobs>,
    /// Path of the first bundle file, which is created only if needed. Later ones get their number
    /// as the extension.
    pub spool: PathBuf,
    /// `None` writes a single bundle.
    pub split: Option<BundleSplit>,
    pub progress: Arc<dyn Progress>,
    /// Total bytes to read, according to the listing.
    pub bytes_total: u64,
    /// Bytes still available in the key bundle. `None` means that there is no key bundle, and
    /// secret content is stored, padded, in the config bundle.
    pub secret_bytes_left: Option<u64>,
}

/// Output of the encryption pipeline.
pub struct EncryptOutput {
    /// All config bundles in order. Empty if there was nothing new to encrypt.
    pub bundles: Vec<SpooledBundle>,
    /// The items read from each source, in input order.
    pub collectors: Vec<ItemCollector>,
    /// The read issues of each source.
    pub source_issues: Vec<SourceIssues>,
    /// Whether each source became unreachable, in which case its results are discarded.
    pub lost: Vec<bool>,
    /// The secrets that were read.
    pub secrets: KeyBundleSecrets,
}

/// The blobs that this backup encrypts, so that each is encrypted only once. The key is half of the
/// blob ID, which is an HMAC and so does not collide. The value is the blob's number in the config
/// bundles, once it is appended.
type BlobClaims = Mutex<HashMap<[u8; 16], Option<NonZeroU32>>>;

fn half(id: BlobId) -> [u8; 16] {
    let bytes = id.as_bytes();
    std::array::from_fn(|place| bytes[place])
}

/// Reads and encrypts the given entries of each source.
pub fn encrypt(
    input: &EncryptInput,
    sources: Vec<SourceReadList>,
) -> Result<EncryptOutput, EncryptError> {
    std::thread::scope(|scope| {
        let mut line = EncryptPipeline::new(scope, input, &sources);
        for (index, (source, mut entries)) in sources.into_iter().enumerate() {
            entries.reverse();
            while let Some(entry) = entries.pop() {
                line.read(index, &*source, entry)?;
                if line.lost[index] {
                    break;
                }
                // Release memory along the way. There can be very many entries, and each one read
                // is now an item.
                if entries.len() < entries.capacity() / 2 {
                    entries.shrink_to_fit();
                }
            }
        }
        line.finish()
    })
}

/// The parts into which one source piece is split, with their destinations.
type PieceParts = [Option<(PieceData, StorageClass)>; 2];

type Batch = (u64, Result<EncryptedBatch, bundle::SealError>);

struct EncryptPipeline<'scope, 'env> {
    input: &'env EncryptInput,
    collectors: Vec<ItemCollector>,
    source_issues: Vec<SourceIssues>,
    lost: Vec<bool>,
    secrets: KeyBundleSecrets,
    secret_bytes: u64,
    batch: Vec<EncryptJob>,
    batch_bytes: usize,
    /// The group of the entry that is being read.
    group: Option<DictionaryGroup>,
    /// Number of the next batch to dispatch.
    next_batch: u64,
    /// Number of the next batch to append. Keeping the order keeps neighboring files adjacent in
    /// the bundle, so that restoring a directory takes few reads.
    next_append: u64,
    early: BTreeMap<u64, EncryptedBatch>,
    claims: Arc<BlobClaims>,
    /// Number of blobs passed to the writer.
    encrypted: u32,
    sender: SyncSender<Batch>,
    receiver: Receiver<Batch>,
    writer: BundleWriter<'scope, 'env>,
    event: ProgressEvent,
}

impl<'scope, 'env> EncryptPipeline<'scope, 'env> {
    fn new(
        scope: &'scope Scope<'scope, 'env>,
        input: &'env EncryptInput,
        sources: &[SourceReadList],
    ) -> Self {
        let (sender, receiver) = sync_channel(BATCHES_IN_FLIGHT);
        let entries = sources.iter().map(|(_, entries)| entries.len()).sum();
        Self {
            input,
            collectors: sources
                .iter()
                .map(|(_, e)| ItemCollector::with_capacity(e.len()))
                .collect(),
            source_issues: sources.iter().map(|_| Vec::new()).collect(),
            lost: vec![false; sources.len()],
            secrets: KeyBundleSecrets::new(),
            secret_bytes: 0,
            batch: Vec::new(),
            batch_bytes: 0,
            group: None,
            next_batch: 0,
            next_append: 0,
            early: BTreeMap::new(),
            claims: Arc::default(),
            encrypted: 0,
            sender,
            receiver,
            writer: BundleWriter::new(scope, input, entries),
            event: ProgressEvent {
                bytes_total: input.bytes_total,
                items_changed: entries as u64,
                ..ProgressEvent::begin(Phase::Sealing)
            },
        }
    }

    fn read(
        &mut self,
        index: usize,
        source: &dyn Source,
        entry: Entry,
    ) -> Result<(), EncryptError> {
        let item = self.collectors[index].begin(source.name(), entry.kind);
        self.group = DictionaryGroup::of(index, &entry);
        let result = self.read_entry(index, item, source, &entry)?;
        if let Err(error) = result {
            self.collectors[index].mark_missed(item);
            match error {
                // The rest of its atomic group then keeps the previous backup's content.
                ReadError::Vanished if entry.atomic_group.is_some() => {
                    self.record_issue(index, SourceIssue::UNREADABLE, &entry);
                }
                ReadError::Vanished => {}
                ReadError::Issue(issue) => self.record_issue(index, issue, &entry),
                ReadError::Unreadable(_) => {
                    self.record_issue(index, SourceIssue::UNREADABLE, &entry)
                }
                ReadError::OutOfReach => self.lost[index] = true,
            }
        } else {
            self.collectors[index].set_path(item, entry.path);
        }
        self.event.items += 1;
        self.input.progress.on(self.event);
        Ok(())
    }

    fn record_issue(&mut self, index: usize, issue: SourceIssue, entry: &Entry) {
        self.source_issues[index].push((issue, entry.path.clone()));
    }

    /// Reads one entry, retrying if it changes during the read. The inner error affects only the
    /// entry, and the outer one aborts the backup.
    fn read_entry(
        &mut self,
        source_index: usize,
        item: usize,
        source: &dyn Source,
        entry: &Entry,
    ) -> Result<Result<(), ReadError>, EncryptError> {
        // Pieces that hold part of a fixed-key value, which was detected only across the piece
        // boundary.
        let mut cut = BTreeSet::new();
        let mut is_reported = false;
        for reading in 1..=READS_MAX {
            let mut content = match source.read(entry) {
                Ok(content) => content,
                Err(error) => return Ok(Err(error)),
            };
            self.collectors[source_index].begin_reading(item, reading);
            // Piece numbers in the source and in the item. They can differ, because a secret piece
            // may be split.
            let (mut piece, mut taken) = (0, 0);
            let (mut under_fixed_key, mut before) = (false, Zeroizing::default());
            let cut_before = cut.len();
            let mut is_in_key_bundle = false;
            loop {
                let data = match content.next_piece() {
                    Ok(Some(data)) => data,
                    Ok(None) => break,
                    Err(error) => return Ok(Err(error)),
                };
                let fixed = match (&data, source.fixed_key()) {
                    (PieceData::Bytes(bytes), Some(vendor)) => {
                        let seam = boundary_window(&mut before, bytes);
                        if piece > 0 && vendor.detects(entry, &seam) {
                            cut.extend([piece - 1, piece]);
                        }
                        cut.contains(&piece) || vendor.detects(entry, bytes)
                    }
                    _ => {
                        before = Zeroizing::default();
                        false
                    }
                };
                if fixed && !std::mem::replace(&mut under_fixed_key, true) && reading == 1 {
                    self.record_issue(source_index, SourceIssue::FIXED_KEY, entry);
                }
                let place = if fixed { StorageClass::KeyBundle } else { entry.place };
                let is_hole = matches!(data, PieceData::Hole(_));
                let (parts, is_beyond) = self.split_to_fit(data, place, is_in_key_bundle);
                if is_beyond && !std::mem::replace(&mut is_reported, true) {
                    self.record_issue(source_index, SourceIssue::KEYS_TOO_LARGE, entry);
                }
                is_in_key_bundle |= place == StorageClass::KeyBundle && !is_hole;
                for (data, place) in parts.into_iter().flatten() {
                    let slot = PieceSlot { source: source_index, item, piece: taken, reading };
                    let part = self.add_piece(slot, data, place)?;
                    self.collectors[source_index].add(item, part);
                    taken += 1;
                }
                piece += 1;
            }
            let end = match content.finish() {
                Ok(end) => end,
                Err(error) => return Ok(Err(error)),
            };
            let has_changed = end.has_changed;
            if let Some(issue) = end.issue {
                self.record_issue(source_index, issue, entry);
            }
            self.collectors[source_index].end_reading(item, end);
            // Read again if a value was newly found across a boundary, because its first piece was
            // not stored as a secret.
            if !has_changed && (cut.len() == cut_before || reading == READS_MAX) {
                return Ok(Ok(()));
            }
            if has_changed && reading == READS_MAX {
                self.record_issue(source_index, SourceIssue::CHANGED_WHILE_READ, entry);
            }
        }
        Ok(Ok(()))
    }

    /// Assigns a piece to a bundle, and returns whether the key bundle was too full for it.
    ///
    /// The first byte of such an item still goes into the key bundle. A piece there marks the item
    /// as secret, so that its content is never displayed.
    fn split_to_fit(
        &self,
        data: PieceData,
        place: StorageClass,
        is_known: bool,
    ) -> (PieceParts, bool) {
        let room = self.input.secret_bytes_left.filter(|_| place == StorageClass::KeyBundle);
        let lacks_room =
            |more: usize| room.is_some_and(|room| self.secret_bytes + more as u64 > room);
        match data {
            PieceData::Bytes(bytes) if bytes.len() > 1 && lacks_room(bytes.len()) => {
                let (first, rest) = bytes.split_at(usize::from(!is_known));
                let part = |bytes: &[u8], place| {
                    (!bytes.is_empty()).then(|| (PieceData::Bytes(bytes.to_vec().into()), place))
                };
                ([part(first, StorageClass::KeyBundle), part(rest, StorageClass::Secret)], true)
            }
            data => ([Some((data, place)), None], false),
        }
    }

    fn add_piece(
        &mut self,
        slot: PieceSlot,
        data: PieceData,
        place: StorageClass,
    ) -> Result<Piece, EncryptError> {
        let bytes = match data {
            PieceData::Hole(len) => {
                self.event.bytes_done += len;
                return Ok(Piece::Hole { len });
            }
            PieceData::Bytes(bytes) => bytes,
        };
        self.event.bytes_done += bytes.len() as u64;
        let plain_len = plain_len(&bytes)?;
        if place == StorageClass::KeyBundle && self.input.secret_bytes_left.is_some() {
            self.secret_bytes += bytes.len() as u64;
            let id = self.secrets.insert(&self.input.keyring, &bytes);
            return Ok(Piece::Blob { id, plain_len, location: BlobLocation::Key });
        }
        self.batch_bytes += bytes.len();
        let encoding = match place {
            StorageClass::Config => Encoding::Compress,
            StorageClass::Secret | StorageClass::KeyBundle => Encoding::Secret,
        };
        let group = self.group.clone().filter(|_| encoding == Encoding::Compress);
        let bytes_max = if group.is_some() { GROUP_BATCH_BYTES } else { BATCH_BYTES };
        self.batch.push(EncryptJob { slot, bytes, encoding, group });
        if self.batch_bytes >= bytes_max || self.batch.len() >= BATCH_BLOBS {
            self.send()?;
        }
        Ok(item_collector::placeholder_piece(plain_len))
    }

    fn send(&mut self) -> Result<(), EncryptError> {
        if self.batch.is_empty() {
            return Ok(());
        }
        if self.input.split.as_ref().is_some_and(|split| split.full_bundles.is_closed()) {
            return Err(EncryptError::Canceled);
        }
        while self.next_batch - self.next_append >= BATCHES_IN_FLIGHT as u64 {
            self.receive()?;
        }
        let jobs = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let number = self.next_batch;
        self.next_batch += 1;
        let (worker, sender) = (self.worker(), self.sender.clone());
        self.input.env.spawn.blocking(
            "encrypt blobs",
            Box::new(move || {
                // The channel has capacity for every batch in flight. A send error means that the
                // backup has ended.
                let _ = sender.send((number, worker.encrypt(jobs)));
            }),
        );
        Ok(())
    }

    fn receive(&mut self) -> Result<(), EncryptError> {
        let (number, batch) = self.receiver.recv().map_err(|_| EncryptError::Lost)?;
        self.early.insert(number, batch?);
        while let Some(batch) = self.early.remove(&self.next_append) {
            self.next_append += 1;
            let groups = self.register(batch);
            self.writer.append(groups)?;
        }
        self.input.progress.on(self.event);
        Ok(())
    }

    fn worker(&self) -> EncryptWorker {
        EncryptWorker {
            keyring: self.input.keyring.clone(),
            identity: self.input.identity,
            known: self.input.known.clone(),
            claims: self.claims.clone(),
            env: self.input.env.clone(),
        }
    }

    /// Records the IDs and the order of a batch's blobs, and returns those to write.
    fn register(&mut self, batch: EncryptedBatch) -> Vec<EncryptedGroup> {
        for (slot, id) in batch.ids {
            self.collectors[slot.source].set_blob_id(slot, id);
        }
        let mut claims = lock(&self.claims);
        for blob in batch.groups.iter().flat_map(EncryptedGroup::blobs) {
            self.encrypted += 1;
            claims.insert(half(blob.id()), NonZeroU32::new(self.encrypted));
        }
        batch.groups
    }

    fn finish(mut self) -> Result<EncryptOutput, EncryptError> {
        let written = if self.next_batch == 0 {
            // A single batch gains nothing from other threads.
            let batch = self.worker().encrypt(std::mem::take(&mut self.batch))?;
            let groups = self.register(batch);
            self.writer.write_only_batch(groups)?
        } else {
            self.send()?;
            while self.next_append < self.next_batch {
                self.receive()?;
            }
            self.writer.finish()?
        };
        let (claims, dek) = (lock(&self.claims), self.input.keyring.current_dek());
        let place = |blob: BlobId, plain_len| {
            self.input.known.get(blob).or_else(|| {
                let number = claims.get(&half(blob))?.as_ref()?.get() as usize;
                let (bundle, BlobPosition { offset, sealed_len }) =
                    bundle_writer::locate(&written, number - 1)?;
                let location = BlobLocation::Config { bundle, dek, offset, sealed_len };
                Some(Piece::Blob { id: blob, plain_len, location })
            })
        };
        let collectors =
            self.collectors.into_iter().map(|collector| collector.resolve_locations(place));
        Ok(EncryptOutput {
            collectors: collectors.collect::<Result<_, _>>()?,
            bundles: written.into_iter().map(|bundle| bundle.file).collect(),
            source_issues: self.source_issues,
            lost: self.lost,
            secrets: self.secrets,
        })
    }
}

fn plain_len(bytes: &[u8]) -> Result<u32, EncryptError> {
    u32::try_from(bytes.len()).map_err(|_| EncryptError::Lost)
}

/// Returns the end of the previous piece joined to the start of this one, and saves this piece's
/// end for the next call.
fn boundary_window(before: &mut Zeroizing<Vec<u8>>, piece: &[u8]) -> Zeroizing<Vec<u8>> {
    let mut seam = Zeroizing::new(Vec::with_capacity(2 * BOUNDARY_WINDOW_BYTES));
    if !before.is_empty() {
        seam.extend_from_slice(before);
        seam.extend_from_slice(&piece[..piece.len().min(BOUNDARY_WINDOW_BYTES)]);
    }
    *before = Zeroizing::new(piece[piece.len().saturating_sub(BOUNDARY_WINDOW_BYTES)..].to_vec());
    seam
}

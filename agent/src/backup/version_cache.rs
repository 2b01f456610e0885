//! A sled cache of the versions of the items in the last backup.
//!
//! It holds only small values, and never the only copy of anything. It is valid for one manifest: a
//! mismatch, damage or loss costs only one full read of the sources. An unchanged backup reuses the
//! previous manifest and writes nothing here. Item names are stored only as hashes.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use backon::{BlockingRetryable, ConstantBuilder};
use backup::source::EntryVersion;
use bundle::{Item, ItemKey};
use proto_types::BundleId;
use sha2::{Digest, Sha256};

/// Delay between attempts to open a database that is still locked.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);
const CACHE_BYTES: u64 = 4 << 20;
/// Interval at which sled cleans and syncs its file, even without changes (500 ms by default).
/// Items whose versions are lost in a crash are reread.
const SYNC_EVERY_MILLIS: u64 = 10_000;
/// Database key of the manifest ID. Older agents used a different key, so their entries are ignored
/// and the items are reread.
const MANIFEST_KEY: &[u8] = b"versions of";
const NAME_BYTES: usize = 16;
/// Versions are grouped into buckets by this many leading bits of the name hash. sled uses about 4
/// KiB of memory for each small value written (85 MiB for 20,000).
const BUCKET_BITS: u32 = 9;

/// The persistent cache of item versions.
pub(crate) struct VersionCache {
    db: sled::Db,
}

impl VersionCache {
    /// Opens the cache, discarding it if it is unreadable.
    pub(crate) fn open(path: &Path) -> Result<Self, sled::Error> {
        let open = || {
            sled::Config::new()
                .path(path)
                .cache_capacity(CACHE_BYTES)
                .flush_every_ms(Some(SYNC_EVERY_MILLIS))
                .mode(sled::Mode::LowSpace)
                .open()
        };
        // A recently closed database may still be locked by its last thread.
        let retry_policy =
            ConstantBuilder::default().with_delay(LOCK_RETRY_DELAY).with_max_times(100);
        let opened =
            open.retry(retry_policy).when(|error| matches!(error, sled::Error::Io(_))).call();
        let db = match opened {
            Ok(db) => db,
            Err(error) => {
                tracing::warn!(%error, "cannot read the cache; reading all data again");
                std::fs::remove_dir_all(path)?;
                open()?
            }
        };
        Ok(Self { db })
    }

    /// Returns the cached version of each item. All are `None` if the cache belongs to another
    /// manifest.
    pub(crate) fn load(
        &self,
        manifest: BundleId,
        items: &[Item],
    ) -> Result<Vec<Option<EntryVersion>>, sled::Error> {
        if self.db.get(MANIFEST_KEY)?.as_deref() != Some(&manifest.as_bytes()[..]) {
            return Ok(vec![None; items.len()]);
        }
        let mut known = BTreeMap::new();
        for bucket in 0..1_u16 << BUCKET_BITS {
            known.extend(self.bucket(bucket)?);
        }
        Ok(items.iter().map(|item| known.get(&item_name_hash(&item.key)).copied()).collect())
    }

    /// Atomically records the acknowledged manifest and the version changes since the manifest
    /// `since`.
    ///
    /// If the cache does not belong to `since`, its entries are unreliable and are cleared first.
    /// If a name occurs twice, the later change wins.
    pub(crate) fn update(
        &self,
        since: Option<BundleId>,
        manifest: BundleId,
        mut changed: Vec<(ItemNameHash, Option<EntryVersion>)>,
    ) -> Result<(), sled::Error> {
        if self.db.get(MANIFEST_KEY)?.as_deref() != since.as_ref().map(|id| &id.as_bytes()[..]) {
            self.db.clear()?;
        }
        let number = |(name, _): &(ItemNameHash, _)| {
            u16::from_be_bytes([name[0], name[1]]) >> (u16::BITS - BUCKET_BITS)
        };
        changed.sort_by_key(|(name, _)| *name);
        let mut batch = sled::Batch::default();
        // Decode one bucket at a time to limit memory use with very many files.
        for changed in changed.chunk_by(|a, b| number(a) == number(b)) {
            let number = number(&changed[0]);
            let mut bucket = self.bucket(number)?;
            for (name, hint) in changed {
                match hint {
                    Some(hint) => bucket.insert(*name, *hint),
                    None => bucket.remove(name),
                };
            }
            let mut value = Vec::with_capacity(bucket.len() * (NAME_BYTES + EntryVersion::BYTES));
            for (name, hint) in bucket {
                value.extend_from_slice(&name);
                value.extend_from_slice(hint.as_bytes());
            }
            batch.insert(&number.to_be_bytes()[..], value);
        }
        batch.insert(MANIFEST_KEY, &manifest.as_bytes()[..]);
        self.db.apply_batch(batch)
    }

    fn bucket(&self, number: u16) -> Result<Bucket, sled::Error> {
        let value = self.db.get(number.to_be_bytes())?.unwrap_or_default();
        let entry = |bytes: &[u8]| {
            let (name, hint) = bytes.split_first_chunk::<NAME_BYTES>()?;
            Some((*name, EntryVersion::new(hint.try_into().ok()?)))
        };
        Ok(value.chunks(NAME_BYTES + EntryVersion::BYTES).filter_map(entry).collect())
    }
}

/// The cache key of an item.
pub(crate) type ItemNameHash = [u8; NAME_BYTES];
type Bucket = BTreeMap<ItemNameHash, EntryVersion>;

/// Hashes an item's source and path into its cache key.
pub(crate) fn item_name_hash(item: &ItemKey) -> ItemNameHash {
    let mut hash = Sha256::new();
    hash.update(item.source.as_bytes());
    hash.update([0]);
    hash.update(&item.path);
    let digest = hash.finalize();
    let mut name = [0; NAME_BYTES];
    name.copy_from_slice(&digest[..NAME_BYTES]);
    name
}

#[cfg(test)]
mod tests {
    use bundle::{FileTime, ItemKind};

    use super::*;

    fn item(path: &str) -> Item {
        Item {
            key: ItemKey { source: "directory".into(), path: path.as_bytes().to_vec() },
            kind: ItemKind::Directory,
            mode: 0,
            uid: 0,
            gid: 0,
            modified: FileTime::default(),
            link_target: vec![],
            hard_link: None,
            xattrs: vec![],
            field_managers: Box::default(),
            size: 0,
            content: vec![],
        }
    }

    const HINT: EntryVersion = EntryVersion::new([7; EntryVersion::BYTES]);

    #[test]
    fn hints_are_valid_only_for_their_manifest() {
        let temp = tempfile::tempdir().unwrap();
        let head = BundleId::from_bytes([4; 32]);
        let items = [item("a"), item("b")];
        {
            let hints = VersionCache::open(temp.path()).unwrap();
            assert_eq!(hints.load(head, &items).unwrap(), [None, None]);
            let changed = [
                (item_name_hash(&items[0].key), Some(HINT)),
                (item_name_hash(&items[1].key), Some(HINT)),
            ];
            hints.update(None, head, changed.to_vec()).unwrap();
            hints.update(Some(head), head, vec![(item_name_hash(&items[1].key), None)]).unwrap();
        }
        let hints = VersionCache::open(temp.path()).unwrap();
        assert_eq!(hints.load(head, &items).unwrap(), [Some(HINT), None]);
        let (other, forked) = (BundleId::from_bytes([5; 32]), BundleId::ZERO);
        assert_eq!(hints.load(forked, &items).unwrap(), [None, None]);
        // Entries of another manifest must not reappear under the new one.
        hints
            .update(Some(other), forked, vec![(item_name_hash(&items[1].key), Some(HINT))])
            .unwrap();
        assert_eq!(hints.load(forked, &items).unwrap(), [None, Some(HINT)]);
    }
}

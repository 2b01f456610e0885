//! The agent's memory of the versions of the items that it last sent, in sled: small values, never
//! the only copy of anything. It is bound to the manifest it was made for; any other one, damage or
//! loss costs one reading of the sources and nothing else. A point that is equal to the one before
//! has its manifest, and writes nothing here. Names are kept as hashes only.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use backon::{BlockingRetryable, ConstantBuilder};
use bundle::{Item, ItemKey};
use proto_types::BundleId;
use sha2::{Digest, Sha256};

use crate::sources::Version;

/// Between two tries at a store that is still locked.
const LOCK_PAUSE: Duration = Duration::from_millis(20);
const CACHE_BYTES: u64 = 4 << 20;
/// sled cleans and syncs its file so often, whether anything changed or not (500 by default). What a
/// crash takes is read again.
const SYNC_EVERY_MILLIS: u64 = 10_000;
/// Older agents had another key, and what they noted is read again.
const MANIFEST_KEY: &[u8] = b"versions of";
const NAME_BYTES: usize = 16;
/// Hints are kept in so many values, by the first bits of their names' hashes: sled takes some
/// 4 KiB of memory for each small value that is written (20,000 of them were 85 MiB).
const BUCKET_BITS: u32 = 9;

/// The store of hints.
pub(crate) struct Hints {
    db: sled::Db,
}

impl Hints {
    /// Opens the store; one that cannot be read is thrown away.
    pub(crate) fn open(path: &Path) -> Result<Self, sled::Error> {
        let open = || {
            sled::Config::new()
                .path(path)
                .cache_capacity(CACHE_BYTES)
                .flush_every_ms(Some(SYNC_EVERY_MILLIS))
                .mode(sled::Mode::LowSpace)
                .open()
        };
        // A store that was closed a moment ago may still be locked by its last thread.
        let patience = ConstantBuilder::default().with_delay(LOCK_PAUSE).with_max_times(100);
        let opened = open.retry(patience).when(|error| matches!(error, sled::Error::Io(_))).call();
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

    /// The hints of these items, in their order, if they were made for this manifest.
    pub(crate) fn load(
        &self,
        manifest: BundleId,
        items: &[Item],
    ) -> Result<Vec<Option<Version>>, sled::Error> {
        if self.db.get(MANIFEST_KEY)?.as_deref() != Some(&manifest.as_bytes()[..]) {
            return Ok(vec![None; items.len()]);
        }
        let mut known = BTreeMap::new();
        for bucket in 0..1_u16 << BUCKET_BITS {
            known.extend(self.bucket(bucket)?);
        }
        Ok(items.iter().map(|item| known.get(&name(&item.key)).copied()).collect())
    }

    /// Notes the manifest that was acknowledged, with what changed since the one before. One batch:
    /// hints and manifest belong together. What is there of another one, or where there was none
    /// before, is of files as nobody knows them: it is forgotten first. Of two changes of one name the later
    /// counts.
    pub(crate) fn note(
        &self,
        since: Option<BundleId>,
        manifest: BundleId,
        mut changed: Vec<(Name, Option<Version>)>,
    ) -> Result<(), sled::Error> {
        if self.db.get(MANIFEST_KEY)?.as_deref() != since.as_ref().map(|id| &id.as_bytes()[..]) {
            self.db.clear()?;
        }
        let number = |(name, _): &(Name, _)| {
            u16::from_be_bytes([name[0], name[1]]) >> (u16::BITS - BUCKET_BITS)
        };
        changed.sort_by_key(|(name, _)| *name);
        let mut batch = sled::Batch::default();
        // One after the other: of very many files there is no room for all of them at once.
        for changed in changed.chunk_by(|a, b| number(a) == number(b)) {
            let number = number(&changed[0]);
            let mut bucket = self.bucket(number)?;
            for (name, hint) in changed {
                match hint {
                    Some(hint) => bucket.insert(*name, *hint),
                    None => bucket.remove(name),
                };
            }
            let mut value = Vec::with_capacity(bucket.len() * (NAME_BYTES + Version::BYTES));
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
            Some((*name, Version::new(hint.try_into().ok()?)))
        };
        Ok(value.chunks(NAME_BYTES + Version::BYTES).filter_map(entry).collect())
    }
}

/// An item's, as it is noted.
pub(crate) type Name = [u8; NAME_BYTES];
type Bucket = BTreeMap<Name, Version>;

/// What an item is noted under.
pub(crate) fn name(item: &ItemKey) -> Name {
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
            size: 0,
            content: vec![],
        }
    }

    const HINT: Version = Version::new([7; Version::BYTES]);

    #[test]
    fn hints_count_only_for_the_manifest_they_were_made_for() {
        let temp = tempfile::tempdir().unwrap();
        let head = BundleId::from_bytes([4; 32]);
        let items = [item("a"), item("b")];
        {
            let hints = Hints::open(temp.path()).unwrap();
            assert_eq!(hints.load(head, &items).unwrap(), [None, None]);
            let changed = [(name(&items[0].key), Some(HINT)), (name(&items[1].key), Some(HINT))];
            hints.note(None, head, changed.to_vec()).unwrap();
            hints.note(Some(head), head, vec![(name(&items[1].key), None)]).unwrap();
        }
        let hints = Hints::open(temp.path()).unwrap();
        assert_eq!(hints.load(head, &items).unwrap(), [Some(HINT), None]);
        let (other, forked) = (BundleId::from_bytes([5; 32]), BundleId::ZERO);
        assert_eq!(hints.load(forked, &items).unwrap(), [None, None]);
        // Noted on top of another head, the old ones must not come back under the new one.
        hints.note(Some(other), forked, vec![(name(&items[1].key), Some(HINT))]).unwrap();
        assert_eq!(hints.load(forked, &items).unwrap(), [None, Some(HINT)]);
    }
}

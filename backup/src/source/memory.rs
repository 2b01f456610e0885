//! An in-memory backup source, used to save the objects that a restore is about to overwrite.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bundle::ItemKind;
use proto_types::lock;
use zeroize::Zeroizing;

use super::{
    Entry, EntryAttributes, EntryMetadata, EntryReader, InMemoryContent, ReadError, Source,
    SourceError, SourceListing, StorageClass,
};

/// Item kind, storage class and content, by path.
pub type MemoryEntries = BTreeMap<Vec<u8>, (ItemKind, StorageClass, Zeroizing<Vec<u8>>)>;

/// A source backed by memory. Each entry can be read only once.
pub struct MemorySource {
    name: String,
    contents: Mutex<MemoryEntries>,
}

impl MemorySource {
    pub fn new(name: &str, contents: MemoryEntries) -> Self {
        Self { name: name.to_owned(), contents: Mutex::new(contents) }
    }
}

impl Source for MemorySource {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError> {
        let contents = lock(&self.contents);
        for (path, (kind, place, bytes)) in &*contents {
            found(Entry {
                path: path.clone(),
                kind: *kind,
                size: bytes.len() as u64,
                attributes: EntryAttributes::PRIVATE,
                version: None,
                place: *place,
                atomic_group: None,
            });
        }
        Ok(SourceListing::default())
    }

    fn read(&self, entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError> {
        let mut contents = lock(&self.contents);
        let (.., bytes) = contents.remove(&entry.path).ok_or(ReadError::Vanished)?;
        Ok(Box::new(InMemoryContent::new(bytes, EntryMetadata::of(None))))
    }
}

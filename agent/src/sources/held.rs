//! An in-memory source, used to build safety files of objects.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bundle::ItemKind;
use zeroize::Zeroizing;

use super::{
    Attributes, End, Entry, Held, Listing, Place, ReadError, Reading, Source, SourceError,
};

/// Item kind, storage class and content, by path.
type Contents = BTreeMap<Vec<u8>, (ItemKind, Place, Zeroizing<Vec<u8>>)>;

/// A source backed by memory. Each entry can be read only once.
pub(crate) struct HeldSource {
    name: String,
    contents: Mutex<Contents>,
}

impl HeldSource {
    pub(crate) fn new(name: &str, contents: Contents) -> Self {
        Self { name: name.to_owned(), contents: Mutex::new(contents) }
    }
}

impl Source for HeldSource {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<Listing, SourceError> {
        let contents = self.contents.lock().unwrap_or_else(PoisonError::into_inner);
        for (path, (kind, place, bytes)) in &*contents {
            found(Entry {
                path: path.clone(),
                kind: *kind,
                size: bytes.len() as u64,
                attributes: Attributes::PRIVATE,
                version: None,
                place: *place,
                bond: None,
            });
        }
        Ok(Listing::default())
    }

    fn read(&self, entry: &Entry) -> Result<Box<dyn Reading + '_>, ReadError> {
        let mut contents = self.contents.lock().unwrap_or_else(PoisonError::into_inner);
        let (.., bytes) = contents.remove(&entry.path).ok_or(ReadError::Vanished)?;
        Ok(Box::new(Held::new(bytes, End::of(None))))
    }
}

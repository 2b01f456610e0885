//! The data that a restore records so that it can be undone. Each target encodes its own records,
//! which are stored as the items of a safety file.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bundle::ItemKind;
use futures::future::LocalBoxFuture;
use proto_types::{Code, lock};
use serde::Serialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use super::{RestoreAction, RestoreError, SafetyCopy, SafetyFile, TargetRestore, contents};
use crate::opened::OpenedBackup;
use crate::source::{
    Entry, EntryAttributes, EntryMetadata, EntryReader, MemoryEntries, MemorySource, PIECE_BYTES,
    PieceData, ReadError, Source, SourceError, SourceListing, StorageClass,
};

/// The path of the item that lists a target's changes.
const INDEX_ITEM: &[u8] = b"undo.json";

/// Records a restore while it runs. A failure to record does not stop the restore.
pub trait RestoreJournal {
    /// Called after all existing data is saved, and before the first write. `parts` are the targets
    /// that will change, with their indexes in the plan and their saved data.
    fn before_writes<'a>(
        &'a self,
        parts: Vec<(usize, &'a dyn TargetRestore, Option<&'a SafetyCopy>)>,
    ) -> LocalBoxFuture<'a, ()>;
    /// Called once the target at `index` has been written.
    fn after_writes<'a>(
        &'a self,
        index: usize,
        part: &'a dyn TargetRestore,
    ) -> LocalBoxFuture<'a, ()>;
}

/// The content of one file in a journal.
#[derive(Default)]
pub struct JournalRecord {
    /// Item kind, storage class and content, by path.
    pub items: MemoryEntries,
    /// Whether the overwritten data is only in the target's safety file.
    pub needs_safety_file: bool,
    /// The target's name, if [`TargetRestore::destination`] depends on the working directory.
    pub destination: Option<String>,
    /// For a server, the items as the restore writes them, in the format of its safety files.
    pub written: Option<Arc<dyn Source>>,
    /// Replaces `items`. See [`Self::of_index_text`].
    pub index_text: Option<IndexText>,
}

/// The consecutive parts of an index's JSON text.
type IndexText = Box<dyn Iterator<Item = serde_json::Result<String>> + Send>;

/// A source whose only entry is an index, which is generated while it is read.
struct GeneratedIndex(Mutex<Option<IndexText>>);

impl Source for GeneratedIndex {
    fn name(&self) -> &str {
        SafetyFile::SOURCE
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError> {
        found(Entry {
            path: INDEX_ITEM.to_vec(),
            kind: ItemKind::File,
            size: 0,
            attributes: EntryAttributes::PRIVATE,
            version: None,
            place: StorageClass::Config,
            atomic_group: None,
        });
        Ok(SourceListing::default())
    }

    fn read(&self, _entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError> {
        Ok(Box::new(IndexReader(lock(&self.0).take().ok_or(ReadError::OutOfReach)?, Vec::new())))
    }
}

/// The rest of an index, and the text that was generated but not read yet.
struct IndexReader(IndexText, Vec<u8>);

impl EntryReader for IndexReader {
    fn next_piece(&mut self) -> Result<Option<PieceData>, ReadError> {
        let (Self(parts, text), max) = (self, PIECE_BYTES as usize);
        while text.len() < max
            && let Some(part) = parts.next()
        {
            text.extend_from_slice(part.map_err(|_| ReadError::OutOfReach)?.as_bytes());
        }
        let piece = Vec::from_iter(text.drain(..text.len().min(max)));
        Ok((!piece.is_empty()).then(|| PieceData::Bytes(piece.into())))
    }

    fn finish(&mut self) -> Result<EntryMetadata, ReadError> {
        Ok(EntryMetadata::of(None))
    }
}

impl JournalRecord {
    /// Returns the record of a restore of individual items into a server. Its index tells for each
    /// written path whether the item existed.
    pub fn of_server_items(
        part: &dyn TargetRestore,
        written: impl Source + 'static,
    ) -> Result<Self, RestoreError> {
        let writes = part.planned().filter(|item| item.action.writes());
        let existed: BTreeMap<_, _> = writes
            .map(|it| (String::from_utf8_lossy(it.path), it.action == RestoreAction::Overwrite))
            .collect();
        let written: Option<Arc<dyn Source>> = Some(Arc::new(written));
        let mut record = Self { needs_safety_file: true, written, ..Self::default() };
        record.set_index(&existed)?;
        Ok(record)
    }

    /// Returns a record whose list of changes is too long to keep in memory. Its JSON text is `open`,
    /// the elements separated by commas, and `close`.
    pub fn of_index_text(
        (open, close): (serde_json::Result<String>, &str),
        elements: impl Iterator<Item = serde_json::Result<String>> + Send + 'static,
    ) -> Self {
        let separated = |(at, text): (usize, serde_json::Result<String>)| {
            Ok(if at == 0 { text? } else { format!(",{}", text?) })
        };
        let parts = [open].into_iter().chain(elements.enumerate().map(separated));
        Self { index_text: Some(Box::new(parts.chain([Ok(close.to_owned())]))), ..Self::default() }
    }

    pub(super) fn into_source(self) -> Arc<dyn Source> {
        match self.index_text {
            Some(text) => Arc::new(GeneratedIndex(Mutex::new(Some(text)))),
            None => Arc::new(MemorySource::new(SafetyFile::SOURCE, self.items)),
        }
    }

    /// Stores the list of changes.
    pub fn set_index(&mut self, index: &impl Serialize) -> Result<(), RestoreError> {
        let bytes = serde_json::to_vec(index).map_err(|error| RestoreError::Target {
            code: Code::LocalIo,
            remedy: None,
            source: Box::new(error),
        })?;
        let item = (ItemKind::File, StorageClass::Config, Zeroizing::new(bytes));
        self.items.insert(INDEX_ITEM.to_vec(), item);
        Ok(())
    }

    /// Reads the list of changes from a journal's file.
    pub async fn read_index<T: DeserializeOwned>(file: &OpenedBackup) -> Result<T, RestoreError> {
        let places = Vec::from_iter(index_position(file));
        let bytes = contents(file, &places).await?.into_values().next().unwrap_or_default();
        serde_json::from_slice(&bytes).map_err(|_| RestoreError::Target {
            code: Code::UnsupportedVersion,
            remedy: Some("use the version of strongroom that ran the restore"),
            source: "the undo journal has an unknown format".into(),
        })
    }
}

fn index_position(file: &OpenedBackup) -> Option<usize> {
    file.manifest().items.iter().position(|item| item.key.path == INDEX_ITEM)
}

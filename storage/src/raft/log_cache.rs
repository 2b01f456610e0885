//! In-memory index and cache of the Raft log.
//!
//! Tracks the ID and disk location of every entry. Entries that are not yet durable are always
//! cached; the newest durable entries are cached up to a size limit.

use std::collections::VecDeque;
use std::io;

use super::log_store::LogBounds;
use crate::log::RecordLocation;
use crate::raft::types::{Entry, LogId, Vote};

/// The state of the log that is visible to readers.
#[derive(Default)]
pub(super) struct LogCache {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    purged: Option<LogId>,
    /// Consecutive entries.
    slots: VecDeque<Slot>,
    /// Total size of the cached entries.
    cached_bytes: usize,
    /// Entries below this index are not cached, so eviction starts here.
    evicted_below: u64,
    /// Sequence number of the last append. Distinguishes an entry from a later one with the same
    /// index.
    last_ticket: u64,
}

/// An entry that is cached, on disk, or both.
struct Slot {
    log_id: LogId,
    ticket: u64,
    bytes: usize,
    whole: Option<Entry>,
    /// Set once the entry is durable.
    location: Option<RecordLocation>,
}

/// A cached entry, or the location to read it from.
pub(super) enum EntryLookup<'a> {
    Cached(&'a Entry),
    OnDisk(RecordLocation),
}

impl LogCache {
    pub(super) fn bounds(&self) -> LogBounds {
        let last = self.slots.back().map(|slot| slot.log_id).or(self.purged);
        LogBounds { purged: self.purged, last }
    }

    /// Appends entries that follow the last one, and returns a ticket for [`LogCache::mark_written`].
    pub(super) fn append(
        &mut self,
        entries: Vec<Entry>,
        sizes: impl Iterator<Item = usize>,
    ) -> io::Result<u64> {
        let mut last = self.bounds().last;
        for entry in &entries {
            if let Some(last) = last
                && entry.log_id.index != last.index + 1
            {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("log entry {} does not follow {last}", entry.log_id),
                ));
            }
            last = Some(entry.log_id);
        }
        self.last_ticket += 1;
        for (entry, bytes) in entries.into_iter().zip(sizes) {
            self.push(entry, bytes, None);
        }
        Ok(self.last_ticket)
    }

    /// Records the disk locations of appended entries, skipping any that have since been truncated
    /// or purged.
    pub(super) fn mark_written(
        &mut self,
        ticket: u64,
        first_index: u64,
        locations: &[RecordLocation],
        cache_bytes: usize,
    ) {
        for (index, location) in (first_index..).zip(locations) {
            if let Some(slot) = self.slot_mut(index)
                && slot.ticket == ticket
            {
                slot.location = Some(*location);
            }
        }
        self.evict(cache_bytes);
    }

    /// Adds an entry that was read from disk when the log was opened.
    pub(super) fn load(
        &mut self,
        entry: Entry,
        bytes: usize,
        location: RecordLocation,
        cache_bytes: usize,
    ) {
        self.push(entry, bytes, Some(location));
        self.evict(cache_bytes);
    }

    /// Removes the entries at and after `index`.
    pub(super) fn truncate_from(&mut self, index: u64) {
        while self.slots.back().is_some_and(|slot| slot.log_id.index >= index) {
            let slot = self.slots.pop_back();
            self.cached_bytes -= slot_cached_bytes(slot.as_ref());
        }
        self.evicted_below = self.evicted_below.min(index);
    }

    /// Removes the entries up to and including `log_id`.
    pub(super) fn purge(&mut self, log_id: LogId) {
        while self.slots.front().is_some_and(|slot| slot.log_id.index <= log_id.index) {
            let slot = self.slots.pop_front();
            self.cached_bytes -= slot_cached_bytes(slot.as_ref());
        }
        self.purged = self.purged.max(Some(log_id));
    }

    /// Returns the available entries in `[start, end)` with their encoded sizes.
    pub(super) fn range(
        &self,
        start: u64,
        end: u64,
    ) -> impl Iterator<Item = (EntryLookup<'_>, usize)> {
        let first = self.first_index();
        let from = usize::try_from(start.saturating_sub(first)).unwrap_or(usize::MAX);
        let to = usize::try_from(end.saturating_sub(first)).unwrap_or(usize::MAX);
        let from = from.min(self.slots.len());
        let to = to.clamp(from, self.slots.len());
        self.slots.range(from..to).map(|slot| {
            let found = match (&slot.whole, slot.location) {
                (Some(entry), _) => EntryLookup::Cached(entry),
                (None, Some(location)) => EntryLookup::OnDisk(location),
                (None, None) => unreachable!("only entries with a location are evicted"),
            };
            (found, slot.bytes)
        })
    }

    fn push(&mut self, entry: Entry, bytes: usize, location: Option<RecordLocation>) {
        self.cached_bytes += bytes;
        self.slots.push_back(Slot {
            log_id: entry.log_id,
            ticket: self.last_ticket,
            bytes,
            whole: Some(entry),
            location,
        });
    }

    /// Evicts the oldest durable entries until the cache fits in `cache_bytes`.
    fn evict(&mut self, cache_bytes: usize) {
        let mut index = self.evicted_below.max(self.first_index());
        while self.cached_bytes > cache_bytes {
            let Some(slot) = self.slot_mut(index) else { break };
            if slot.location.is_none() {
                break;
            }
            let freed = slot_cached_bytes(Some(slot));
            slot.whole = None;
            self.cached_bytes -= freed;
            index += 1;
        }
        self.evicted_below = index;
    }

    fn first_index(&self) -> u64 {
        self.slots.front().map_or(0, |slot| slot.log_id.index)
    }

    fn slot_mut(&mut self, index: u64) -> Option<&mut Slot> {
        let at = index.checked_sub(self.first_index())?;
        self.slots.get_mut(usize::try_from(at).ok()?)
    }
}

fn slot_cached_bytes(slot: Option<&Slot>) -> usize {
    slot.filter(|slot| slot.whole.is_some()).map_or(0, |slot| slot.bytes)
}

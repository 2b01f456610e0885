//! Records each write of a restore as it happens, so that a restore that fails or is interrupted can
//! report which items it changed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use proto_types::{count, lock};
use serde::Serialize;

use super::{ItemOutcome, TargetReport};

/// The known result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteResult {
    Written,
    Deleted,
    /// The target rejected the write, or it was not sent.
    Unchanged,
}

#[derive(Default)]
struct LoggedItem {
    /// The last write that changed the item.
    change: Option<WriteResult>,
    is_in_flight: bool,
}

impl LoggedItem {
    fn is_unknown(&self) -> bool {
        self.is_in_flight && self.change != Some(WriteResult::Written)
    }
}

/// Items by target and path.
type LoggedItems = BTreeMap<Arc<str>, BTreeMap<Box<[u8]>, LoggedItem>>;

/// The writes of one restore. Clones share their entries.
#[derive(Clone, Default)]
pub struct WriteLog {
    items: Arc<Mutex<LoggedItems>>,
    is_frozen: Arc<AtomicBool>,
    target: Arc<str>,
    /// The file for [`CreatedIds`]. It is dropped after an error, so that it is never marked as
    /// complete.
    created: Arc<Mutex<Option<File>>>,
}

/// The unique IDs that the target gave to the items that a restore created.
#[derive(Debug, Default)]
pub struct CreatedIds {
    pub ids: BTreeSet<String>,
    /// Whether the restore is known to have created no other item.
    pub is_complete: bool,
}

impl CreatedIds {
    const END: &str = "end";

    /// Parses a file that a [`WriteLog`] wrote.
    pub fn parse(text: &str) -> Self {
        let mut ids: BTreeSet<String> = text.lines().map(str::to_owned).collect();
        Self { is_complete: ids.remove(Self::END), ids }
    }
}

impl WriteLog {
    /// Appends the IDs of created items to `file` from now on, so that they survive a killed process.
    pub fn log_created_to(&self, file: File) {
        *lock(&self.created) = Some(file);
    }

    /// Records the unique ID of an item that this restore created.
    pub fn add_created(&self, id: &str) {
        let line = format!("{id}\n");
        lock(&self.created).take_if(|file| file.write_all(line.as_bytes()).is_err());
    }

    /// Syncs the IDs, and marks them as complete if every write has a known result.
    pub fn finish_created(&self) {
        let is_synced =
            lock(&self.created).as_ref().is_some_and(|file| proto::atomic_file::sync(file).is_ok());
        if is_synced && !self.any(LoggedItem::is_unknown) {
            self.add_created(CreatedIds::END);
        }
    }

    /// Returns whether an item was changed, or may have been.
    pub fn has_changes(&self) -> bool {
        self.any(|item| item.is_unknown() || item.change.is_some())
    }

    /// Returns whether an item of this handle's target is known not to have been changed.
    pub fn is_untouched(&self, path: &[u8]) -> bool {
        let items = lock(&self.items);
        let item = items.get(&self.target).and_then(|items| items.get(path));
        item.is_none_or(|item| item.change.is_none() && !item.is_in_flight)
    }

    fn any(&self, is_wanted: impl Fn(&LoggedItem) -> bool) -> bool {
        lock(&self.items).values().flat_map(BTreeMap::values).any(is_wanted)
    }

    /// Returns a handle that attributes its entries to `destination`.
    pub(super) fn for_target(&self, destination: &str) -> Self {
        Self { target: destination.into(), ..self.clone() }
    }

    /// Records that an item is about to be changed. Its state is unknown until [`Self::finish`].
    pub fn begin(&self, path: &[u8]) {
        self.update(path, |item| item.is_in_flight = true);
        while self.is_frozen.load(Ordering::SeqCst) {
            std::thread::park();
        }
    }

    /// Records the result of a write. Do not call it if the result is unknown, as after a timeout.
    pub fn finish(&self, path: &[u8], result: WriteResult) {
        self.update(path, |item| {
            item.is_in_flight = false;
            if result != WriteResult::Unchanged {
                item.change = Some(result);
            }
        });
    }

    /// Records a batch of writes as done, except for the items that failed, whose state remains
    /// unknown.
    pub fn finish_batch<'a>(&self, paths: impl Iterator<Item = &'a [u8]>, report: &TargetReport) {
        let failed = report.items.iter().filter(|item| item.outcome == ItemOutcome::Failed);
        let failed: BTreeSet<&[u8]> = failed.map(|item| item.path.as_bytes()).collect();
        for path in paths {
            if !failed.contains(path) {
                self.finish(path, WriteResult::Written);
            }
        }
    }

    fn update(&self, path: &[u8], change: impl FnOnce(&mut LoggedItem)) {
        let mut items = lock(&self.items);
        change(items.entry(self.target.clone()).or_default().entry(path.into()).or_default());
    }

    /// Returns the final writes of a process that is about to exit. Any thread that begins another
    /// write blocks forever.
    pub fn freeze(&self) -> RestoreWrites {
        self.is_frozen.store(true, Ordering::SeqCst);
        self.snapshot()
    }

    /// Returns the writes to all targets so far.
    pub fn snapshot(&self) -> RestoreWrites {
        let mut writes = RestoreWrites::default();
        let items = lock(&self.items);
        let all = items.iter().flat_map(|(to, items)| items.iter().map(move |item| (to, item)));
        for (target, (path, item)) in all {
            let list = match item.change {
                _ if item.is_unknown() => &mut writes.unknown,
                Some(WriteResult::Written) => &mut writes.written,
                Some(WriteResult::Deleted) => &mut writes.deleted,
                Some(WriteResult::Unchanged) | None => continue,
            };
            let path = if path.is_empty() { ".".into() } else { String::from_utf8_lossy(path) };
            list.push(WrittenItem { to: target.to_string(), path: path.into_owned() });
        }
        writes
    }
}

/// The items that a restore changed before it stopped. It changed no other item.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct RestoreWrites {
    pub written: Vec<WrittenItem>,
    pub deleted: Vec<WrittenItem>,
    /// Items whose write had started, but was not confirmed.
    pub unknown: Vec<WrittenItem>,
}

/// An entry of [`RestoreWrites`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WrittenItem {
    /// The target's destination.
    pub to: String,
    pub path: String,
}

impl RestoreWrites {
    /// Returns whether nothing was changed.
    pub fn is_empty(&self) -> bool {
        self.items().next().is_none()
    }

    /// Returns every item with its state: `written`, `deleted` or `unknown`.
    pub fn items(&self) -> impl Iterator<Item = (&'static str, &WrittenItem)> {
        [("unknown", &self.unknown), ("deleted", &self.deleted), ("written", &self.written)]
            .into_iter()
            .flat_map(|(state, items)| items.iter().map(move |item| (state, item)))
    }

    /// Summarizes the writes in one clause.
    pub fn summary(&self) -> String {
        let lists = [
            ("wrote", &self.written),
            ("deleted", &self.deleted),
            ("may have changed", &self.unknown),
        ];
        let clauses = lists.into_iter().filter(|(_, items)| !items.is_empty());
        let clauses: Vec<String> = clauses
            .map(|(verb, items)| format!("{verb} {}", count(items.len() as u64, "item")))
            .collect();
        match clauses.is_empty() {
            true => "nothing was changed".to_owned(),
            false => format!("the restore {}", clauses.join(" and ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_confirmed_writes_count_as_written() {
        let log = WriteLog::default();
        assert_eq!(log.snapshot().summary(), "nothing was changed");
        let target = log.for_target("harbour");
        let write = |path: &str, results: &[Option<WriteResult>]| {
            for result in results {
                target.begin(path.as_bytes());
                result.inspect(|result| target.finish(path.as_bytes(), *result));
            }
        };
        let [written, deleted, rejected] =
            [WriteResult::Written, WriteResult::Deleted, WriteResult::Unchanged].map(Some);
        write("rejected", &[rejected]);
        write("timed-out", &[None]);
        write("recreated", &[deleted, written]);
        write("lost", &[deleted, rejected]);
        write("recreating", &[deleted, None]);
        write("updated-twice", &[written, None]);
        let writes = log.snapshot();
        let items: Vec<_> = writes.items().map(|(state, it)| (state, it.path.as_str())).collect();
        let expected = [
            ("unknown", "recreating"),
            ("unknown", "timed-out"),
            ("deleted", "lost"),
            ("written", "recreated"),
            ("written", "updated-twice"),
        ];
        assert_eq!(items, expected);
        assert_eq!(writes.written[0].to, "harbour");
    }
}

//! The FIFO queue between the log's callers and its single writer.
//!
//! It implements group commit, idle updates of the marker, and backpressure. After a failed write,
//! the log is permanently poisoned. The writer runs on a thread from the injected spawner, or
//! inline in simulations.
//!
//! Lock poisoning is ignored. Callbacks run outside these locks, so a panic cannot leave the data
//! inconsistent.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use proto_types::lock;
use tokio::sync::{Notify, oneshot};

use super::frame::{WalRecord, WalRecordKind};
use super::recover::{self, RecoveredLog};
use super::segment::{self, RecordLocation};
use super::writer::{SegmentFiles, Writer};
use super::{LogDir, LogError, LogOptions, RECORD_BYTES_MAX, SyncTimes};
use crate::disk::DiskFile;
use crate::spawn::Driver;

/// Callback that is invoked when a submission's records are durable or have failed.
pub(crate) type SubmissionCallback =
    Box<dyn FnOnce(Result<Vec<RecordLocation>, Arc<LogError>>) + Send>;

/// Records that become durable together.
pub(crate) struct WalSubmission {
    /// The records, in write order.
    pub(crate) records: Vec<WalRecord>,
    /// Called once on the writer thread, after the fdatasync or a failure.
    pub(crate) done: SubmissionCallback,
    /// Whether the records start a new segment, so that the previous one can be deleted once it is
    /// purged.
    pub(crate) begins_segment: bool,
}

/// A handle to an open log. Dropping the last clone stops the writer without waiting. Use
/// [`LogHandle::close`] to wait for it.
#[derive(Clone)]
pub(crate) struct LogHandle {
    guard: Arc<WriterShutdownGuard>,
}

struct WriterShutdownGuard {
    shared: Arc<WalShared>,
}

struct WalShared {
    queue: Mutex<WalQueue>,
    wake: Condvar,
    room: Notify,
    files: SegmentFiles,
    sync_times: SyncTimes,
    dir: PathBuf,
    options: LogOptions,
    driver: Driver,
    /// The writer. Set only with [`Driver::Inline`].
    inline: Mutex<Option<Writer>>,
    /// Holds the data directory's lock for as long as anything may still be written.
    _locked: LogDir,
}

#[derive(Default)]
struct WalQueue {
    pending: VecDeque<WalSubmission>,
    /// Size of the records that have been submitted but are not yet durable.
    unflushed_bytes: usize,
    /// The last committed log ID. No caller waits for it, so it is written with the next batch.
    committed: Option<WalRecord>,
    settle: Vec<oneshot::Sender<()>>,
    closers: Vec<oneshot::Sender<()>>,
    is_closing: bool,
    is_stopped: bool,
    poisoned: Option<String>,
}

enum WriterTask {
    Batch(Vec<WalSubmission>, Option<WalRecord>),
    Settle(Option<WalRecord>),
    Stop,
}

impl LogHandle {
    /// Opens the log of a data directory and starts its writer.
    pub(crate) fn open(
        locked: LogDir,
        options: LogOptions,
        driver: Driver,
    ) -> Result<(Self, RecoveredLog), LogError> {
        let dir = locked.path.clone();
        let (writer, recovered) = recover::open(&locked.disk, &dir, locked.owner, options)?;
        let shared = Arc::new(WalShared {
            queue: Mutex::default(),
            wake: Condvar::new(),
            room: Notify::new(),
            files: writer.files(),
            sync_times: writer.sync_times(),
            dir: dir.clone(),
            options,
            driver: driver.clone(),
            inline: Mutex::default(),
            _locked: locked,
        });
        match driver {
            Driver::Inline => *lock(&shared.inline) = Some(writer),
            Driver::Thread(spawn) => {
                let for_thread = Arc::clone(&shared);
                spawn
                    .spawn("log-writer", Box::new(move || run(for_thread, writer)))
                    .map_err(LogError::io("start the writer for", &dir))?;
            }
        }
        Ok((Self { guard: Arc::new(WriterShutdownGuard { shared }) }, recovered))
    }

    /// Returns the log's fdatasync latency statistics.
    pub(crate) fn sync_times(&self) -> SyncTimes {
        self.guard.shared.sync_times.clone()
    }

    /// Queues records without waiting. Call [`LogHandle::kick`] afterwards. The calls are separate
    /// so that a caller can enqueue under its own lock and trigger the write outside it.
    ///
    /// # Errors
    /// Fails if a record is too large. All other failures are passed to `done`.
    pub(crate) fn enqueue(&self, submission: WalSubmission) -> Result<(), LogError> {
        for record in &submission.records {
            if record.payload.len() > RECORD_BYTES_MAX {
                return Err(LogError::TooLarge { bytes: record.payload.len() });
            }
        }
        let mut queue = lock(&self.guard.shared.queue);
        queue.unflushed_bytes += bytes_of(&submission.records);
        queue.pending.push_back(submission);
        Ok(())
    }

    /// Wakes the writer thread, or processes the queue inline.
    pub(crate) fn kick(&self) {
        let shared = &*self.guard.shared;
        shared.wake.notify_one();
        let mut inline = lock(&shared.inline);
        if let Some(writer) = inline.as_mut() {
            while let Some(WriterTask::Batch(batch, committed)) = shared.take_batch() {
                shared.commit(writer, batch, committed);
            }
        } else if lock(&shared.queue).is_stopped {
            drop(inline);
            shared.refuse_pending();
        }
    }

    /// Stores the last committed log ID, to be written with the next batch or when the log is idle.
    pub(crate) fn note_committed(&self, payload: Vec<u8>) {
        let record = WalRecord { kind: WalRecordKind::Committed, index: 0, payload };
        lock(&self.guard.shared.queue).committed = Some(record);
        self.guard.shared.wake.notify_one();
    }

    /// Waits until the unflushed bytes are within the limit.
    pub(crate) async fn wait_for_capacity(&self) {
        let shared = &*self.guard.shared;
        loop {
            let notified = shared.room.notified();
            tokio::pin!(notified);
            // Register before the check, so that no notification in between is missed.
            notified.as_mut().enable();
            if lock(&shared.queue).unflushed_bytes <= shared.options.unflushed_bytes_max {
                return;
            }
            notified.await;
        }
    }

    /// Waits until all submissions are durable and the marker records that. Fails if the log is
    /// poisoned or closed.
    pub(crate) async fn settle(&self) -> Result<(), LogError> {
        let shared = &*self.guard.shared;
        let (sender, receiver) = oneshot::channel();
        let is_inline = {
            let mut inline = lock(&shared.inline);
            if let Some(writer) = inline.as_mut() {
                let committed = lock(&shared.queue).committed.take();
                shared.settle(writer, committed);
                true
            } else {
                false
            }
        };
        if !is_inline {
            shared.send_request(|queue| queue.settle.push(sender));
            // An error means that the writer has stopped. The state below gives the reason.
            let _ = receiver.await;
        }
        shared.state()
    }

    /// Stops the writer once all submissions are durable and the marker records that. Fails if the
    /// log is poisoned.
    pub(crate) async fn close(&self) -> Result<(), LogError> {
        let shared = &*self.guard.shared;
        let (sender, receiver) = oneshot::channel();
        let writer = lock(&shared.inline).take();
        if let Some(mut writer) = writer {
            let committed = lock(&shared.queue).committed.take();
            shared.settle(&mut writer, committed);
            lock(&shared.queue).is_stopped = true;
        } else {
            shared.send_request(|queue| {
                queue.is_closing = true;
                queue.closers.push(sender);
            });
            // If the writer has already stopped, the sender is dropped and this returns
            // immediately.
            let _ = receiver.await;
        }
        match shared.state() {
            Err(LogError::Closed) => Ok(()),
            other => other,
        }
    }

    /// Returns the reason that the log is poisoned, if it is.
    pub(crate) fn poisoned(&self) -> Option<String> {
        lock(&self.guard.shared.queue).poisoned.clone()
    }

    /// Returns the file of a segment that holds live entries.
    pub(crate) fn file(&self, segment: u64) -> Option<Arc<dyn DiskFile>> {
        let shared = &self.guard.shared;
        lock(&shared.files).get(&segment).map(Arc::clone)
    }

    /// Reads a record's payload and verifies its checksum.
    pub(crate) fn read(
        &self,
        file: &dyn DiskFile,
        location: RecordLocation,
    ) -> Result<Vec<u8>, LogError> {
        segment::read_payload(file, &self.guard.shared.dir, location)
    }

    /// Returns the number of the oldest segment on disk.
    pub(crate) fn oldest_segment(&self) -> u64 {
        lock(&self.guard.shared.files).keys().next().copied().unwrap_or(0)
    }

    /// Returns the options that the log was opened with.
    pub(crate) fn options(&self) -> LogOptions {
        self.guard.shared.options
    }
}

impl Drop for WriterShutdownGuard {
    fn drop(&mut self) {
        lock(&self.shared.queue).is_closing = true;
        self.shared.wake.notify_one();
    }
}

impl WalShared {
    /// Takes the next batch, if any. It has as many submissions as fit, but at least one, and never
    /// splits a submission.
    fn take_batch(&self) -> Option<WriterTask> {
        take_batch(&mut lock(&self.queue), self.options.batch_bytes_max)
    }

    /// Blocks until the writer thread has work, and returns it.
    fn next_work(&self, is_marker_behind: bool) -> WriterTask {
        let idle = Duration::from_millis(self.options.idle_millis);
        let mut queue = lock(&self.queue);
        loop {
            if let Some(batch) = take_batch(&mut queue, self.options.batch_bytes_max) {
                return batch;
            }
            if !queue.settle.is_empty() {
                return WriterTask::Settle(queue.committed.take());
            }
            if queue.is_closing {
                return WriterTask::Stop;
            }
            if is_marker_behind || queue.committed.is_some() {
                let (guard, timeout) =
                    self.wake.wait_timeout(queue, idle).unwrap_or_else(PoisonError::into_inner);
                queue = guard;
                if timeout.timed_out() && queue.pending.is_empty() {
                    return WriterTask::Settle(queue.committed.take());
                }
            } else {
                queue = self.wake.wait(queue).unwrap_or_else(PoisonError::into_inner);
            }
        }
    }

    /// Sends a request to the writer thread. If the thread has stopped, the request is dropped
    /// along with its sender, which wakes the waiting caller.
    fn send_request(&self, request: impl FnOnce(&mut WalQueue)) {
        let mut queue = lock(&self.queue);
        if !queue.is_stopped {
            request(&mut queue);
        }
        drop(queue);
        self.wake.notify_one();
    }

    fn commit(&self, writer: &mut Writer, batch: Vec<WalSubmission>, committed: Option<WalRecord>) {
        let mut records = Vec::new();
        let mut waiting = Vec::with_capacity(batch.len());
        let begins_segment = batch.iter().any(|submission| submission.begins_segment);
        for WalSubmission { records: mut more, done, .. } in batch {
            waiting.push((more.len(), done));
            records.append(&mut more);
        }
        let bytes = bytes_of(&records);
        records.extend(committed);
        let result = match self.state() {
            Ok(()) if begins_segment => {
                writer.begin_segment().and_then(|()| writer.commit(&records, &self.driver))
            }
            Ok(()) => writer.commit(&records, &self.driver),
            Err(error) => Err(error),
        };
        match result {
            Ok(locations) => {
                let mut rest = &locations[..];
                for (count, done) in waiting {
                    let (mine, others) = rest.split_at(count);
                    rest = others;
                    done(Ok(mine.to_vec()));
                }
            }
            Err(error) => {
                let error = self.poison(error);
                for (_, done) in waiting {
                    done(Err(Arc::clone(&error)));
                }
            }
        }
        lock(&self.queue).unflushed_bytes -= bytes;
        self.room.notify_waiters();
    }

    fn settle(&self, writer: &mut Writer, committed: Option<WalRecord>) {
        if self.state().is_err() {
            return;
        }
        let written = match committed {
            Some(record) => writer.commit(&[record], &self.driver).map(drop),
            None => Ok(()),
        };
        if let Err(error) = written.and_then(|()| writer.update_marker()) {
            self.poison(error);
        }
    }

    /// Permanently rejects further writes. After a failed write or sync, the state of the disk is
    /// unknown and the kernel may have dropped the unwritten pages, so a retry is never safe.
    fn poison(&self, error: LogError) -> Arc<LogError> {
        let mut queue = lock(&self.queue);
        if queue.poisoned.is_none() && !queue.is_stopped {
            let mut reason = error.to_string();
            let mut source = std::error::Error::source(&error);
            while let Some(cause) = source {
                reason = format!("{reason}: {cause}");
                source = cause.source();
            }
            queue.poisoned = Some(reason);
        }
        Arc::new(error)
    }

    fn state(&self) -> Result<(), LogError> {
        let queue = lock(&self.queue);
        match &queue.poisoned {
            Some(reason) => Err(LogError::Poisoned { reason: reason.clone() }),
            None if queue.is_stopped => Err(LogError::Closed),
            None => Ok(()),
        }
    }

    fn refuse_pending(&self) {
        loop {
            let taken = lock(&self.queue).pending.pop_front();
            let Some(submission) = taken else { break };
            let error = self.state().err().unwrap_or(LogError::Closed);
            lock(&self.queue).unflushed_bytes -= bytes_of(&submission.records);
            (submission.done)(Err(Arc::new(error)));
        }
        self.room.notify_waiters();
    }
}

/// The main loop of the writer thread.
fn run(shared: Arc<WalShared>, mut writer: Writer) {
    let stopping = WriterExitGuard { shared: Some(Arc::clone(&shared)) };
    loop {
        match shared.next_work(writer.is_marker_behind()) {
            WriterTask::Batch(batch, committed) => shared.commit(&mut writer, batch, committed),
            WriterTask::Settle(committed) => {
                shared.settle(&mut writer, committed);
                let waiting = std::mem::take(&mut lock(&shared.queue).settle);
                for sender in waiting {
                    // A dropped receiver is harmless, here and below.
                    let _ = sender.send(());
                }
            }
            WriterTask::Stop => break,
        }
        if shared.state().is_err() {
            break;
        }
    }
    let committed = lock(&shared.queue).committed.take();
    shared.settle(&mut writer, committed);
    drop(writer);
    drop(shared);
    drop(stopping);
}

/// Marks the writer as stopped and wakes all waiters when its thread exits, even on a panic.
struct WriterExitGuard {
    /// Taken on drop.
    shared: Option<Arc<WalShared>>,
}

impl Drop for WriterExitGuard {
    fn drop(&mut self) {
        let Some(shared) = self.shared.take() else { return };
        let mut queue = lock(&shared.queue);
        if std::thread::panicking() && queue.poisoned.is_none() {
            queue.poisoned = Some("the writer thread panicked".to_owned());
        }
        queue.is_stopped = true;
        queue.settle.clear();
        let closers = std::mem::take(&mut queue.closers);
        drop(queue);
        shared.refuse_pending();
        // Release the shared state first, because a caller of `close` may want the directory's lock
        // next.
        drop(shared);
        for sender in closers {
            let _ = sender.send(());
        }
    }
}

fn take_batch(queue: &mut WalQueue, batch_bytes_max: usize) -> Option<WriterTask> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(next) = queue.pending.front() {
        let more = bytes_of(&next.records);
        if !batch.is_empty() && bytes + more > batch_bytes_max {
            break;
        }
        bytes += more;
        batch.extend(queue.pending.pop_front());
    }
    if batch.is_empty() {
        return None;
    }
    // Write the commit record only when the queue is empty. It may refer to an entry that is still
    // queued, and after a crash between the two frames the log would end before its committed ID.
    let committed = if queue.pending.is_empty() { queue.committed.take() } else { None };
    Some(WriterTask::Batch(batch, committed))
}

fn bytes_of(records: &[WalRecord]) -> usize {
    records.iter().map(WalRecord::encoded_bytes).sum()
}

/// Converts the error to the `io::Error` that openraft expects, preserving the kind of its cause.
pub(crate) fn to_io_error(error: impl AsRef<LogError>) -> io::Error {
    let error = error.as_ref();
    match error {
        LogError::Io { source, .. } => io::Error::new(source.kind(), describe(error)),
        _ => io::Error::other(describe(error)),
    }
}

fn describe(error: &LogError) -> String {
    let cause = std::error::Error::source(error).map(|c| format!(": {c}"));
    format!("{error}{}", cause.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_record_is_written_with_the_last_batch() {
        let entry = |index| WalSubmission {
            records: vec![WalRecord { kind: WalRecordKind::Entry, index, payload: vec![0; 100] }],
            done: Box::new(drop),
            begins_segment: false,
        };
        let committed = WalRecord { kind: WalRecordKind::Committed, index: 0, payload: vec![7] };
        let mut queue = WalQueue {
            pending: VecDeque::from([entry(1), entry(2)]),
            committed: Some(committed),
            ..WalQueue::default()
        };
        let mut take = || match take_batch(&mut queue, 150) {
            Some(WriterTask::Batch(batch, committed)) => {
                Some((batch[0].records[0].index, committed.map(|record| record.payload)))
            }
            _ => None,
        };
        assert_eq!(take(), Some((1, None)));
        assert_eq!(take(), Some((2, Some(vec![7]))));
        assert_eq!(take(), None);
    }
}

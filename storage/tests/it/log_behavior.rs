//! Tests of the Raft log in normal operation and under I/O errors: group commit, bounded memory,
//! callbacks after the sync, deletion of purged segments, and permanent poisoning.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use openraft::RaftLogReader;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt};
use proto_types::Code;
use storage::data_dir::DataDir;
use storage::disk::{Disk, RealDisk};
use storage::log::{LogError, LogOptions};
use storage::raft::log_store::RaftLogStore;
use storage::raft::types::{Command, Entry, EntryPayload, TypeConfig, Vote, log_id};
use storage::spawn::{Driver, Spawn, Task, ThreadSpawn};
use storage_testing::disk::{CrashLoss, DiskOperation, SimDisk};

use crate::fixtures::{
    LogModel, LogStep, SMALL_LOG_OPTIONS, append, content_of, data_dir, identity, open_log, reopen,
    segments, wait,
};

fn entry(index: u64, bytes: usize) -> Entry {
    let command = Command::new(vec![index as u8; bytes]);
    Entry { log_id: log_id(1, 1, index), payload: EntryPayload::Normal(command) }
}

fn real_log(directory: &tempfile::TempDir, options: LogOptions) -> RaftLogStore {
    let path = directory.path().join("home");
    let data_dir = DataDir::open_or_create(Arc::new(RealDisk), &path, identity()).unwrap();
    RaftLogStore::open(&data_dir, options, Driver::threads()).unwrap()
}

#[test]
fn log_callbacks_come_only_after_the_sync() {
    // Each entry gets its own disk, so that no later sync can make it durable.
    let log_before = |index: u64| {
        let disk = SimDisk::new();
        let dir = data_dir(&disk).unwrap();
        let mut log = open_log(&dir).unwrap();
        for earlier in 0..index {
            wait(log.blocking_append([entry(earlier, 50)])).unwrap();
        }
        (disk, dir, log)
    };
    for index in 0..5 {
        // The entry survives a power failure right after its callback.
        let (disk, dir, mut log) = log_before(index);
        wait(log.blocking_append([entry(index, 50)])).unwrap();
        disk.crash(CrashLoss::Unsynced);
        drop((log, dir));
        assert_eq!(reopen(&disk).unwrap().entries.len() as u64, index + 1);

        // A callback that ran before the entry's sync could not report that the sync failed.
        let (disk, _dir, mut log) = log_before(index);
        disk.fail_path(DiskOperation::SyncFile, ".wal", io::ErrorKind::Other, 1);
        assert!(wait(log.blocking_append([entry(index, 50)])).is_err(), "entry {index}");
    }
}

#[test]
fn log_many_appends_share_one_sync() {
    /// Delays the writer thread until signaled, so that a queue builds up.
    #[derive(Debug)]
    struct GatedSpawn(
        std::sync::mpsc::SyncSender<()>,
        std::sync::Mutex<Option<std::sync::mpsc::Receiver<()>>>,
    );
    impl Spawn for GatedSpawn {
        fn spawn(&self, name: &str, task: Task) -> io::Result<()> {
            let gate = if name == "log-writer" { self.1.lock().unwrap().take() } else { None };
            ThreadSpawn.spawn(
                name,
                Box::new(move || {
                    if let Some(gate) = gate {
                        gate.recv().unwrap();
                    }
                    task();
                }),
            )
        }
    }
    let (open, gate) = std::sync::mpsc::sync_channel(1);
    let late = Arc::new(GatedSpawn(open, std::sync::Mutex::new(Some(gate))));
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    let options = LogOptions { segment_bytes: 1 << 20, ..SMALL_LOG_OPTIONS };
    let mut log = RaftLogStore::open(&dir, options, Driver::Thread(late.clone())).unwrap();
    let before = disk.syncs().len();
    wait(async {
        let mut done = Vec::new();
        for index in 0..100 {
            let (sender, receiver) =
                <TypeConfig as openraft::type_config::TypeConfigExt>::oneshot();
            log.append([entry(index, 50)], IOFlushed::signal(sender)).await.unwrap();
            done.push(receiver);
        }
        late.0.send(()).unwrap();
        for receiver in done {
            receiver.await.unwrap().unwrap();
        }
    });
    let syncs = disk.syncs();
    let of_segments = syncs[before..].iter().filter(|s| s.path.ends_with("0000000000000001.wal"));
    assert_eq!(of_segments.count(), 1, "a hundred appends, one fdatasync");
    wait(log.close()).unwrap();
}

#[test]
fn log_marker_is_updated_when_idle() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = real_log(&directory, LogOptions { idle_millis: 1, ..LogOptions::default() });
    let marker = directory.path().join("home/log/MARKER");
    let before = std::fs::read(&marker).unwrap();
    wait(log.blocking_append([entry(0, 50)])).unwrap();
    let deadline = Instant::now() + Duration::from_secs(120);
    while std::fs::read(&marker).unwrap() == before {
        assert!(Instant::now() < deadline, "the marker was not brought up to date");
        std::thread::yield_now();
    }
    wait(log.close()).unwrap();
}

#[test]
fn log_round_trips_with_small_cache_and_reopen() {
    let directory = tempfile::tempdir().unwrap();
    let options =
        LogOptions { segment_bytes: 8 << 10, cache_bytes: 2_000, ..LogOptions::default() };
    let mut log = real_log(&directory, options);
    let expected: Vec<Entry> = (0..200).map(|index| entry(index, 100)).collect();
    wait(async {
        for chunk in expected.chunks(7) {
            log.blocking_append(chunk.to_vec()).await.unwrap();
        }
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), expected);
        assert_eq!(log.try_get_log_entries(10..20).await.unwrap(), expected[10..20]);
        assert_eq!(log.try_get_log_entries(190..=400).await.unwrap(), expected[190..]);
        let limited = log.limited_get_log_entries(5, 200).await.unwrap();
        assert!(!limited.is_empty());
        log.close().await.unwrap();
    });
    drop(log);
    let mut log = real_log(&directory, options);
    assert_eq!(wait(log.try_get_log_entries(..)).unwrap(), expected);
    wait(log.close()).unwrap();
}

#[test]
fn log_replicates_no_entries_after_purged_gap() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = real_log(&directory, LogOptions::default());
    let all: Vec<Entry> = (0..20).map(|index| entry(index, 100)).collect();
    wait(async {
        log.blocking_append(all.clone()).await.unwrap();
        log.purge(all[9].log_id).await.unwrap();
        assert_eq!(log.limited_get_log_entries(5, 20).await.unwrap(), []);
        assert_eq!(log.limited_get_log_entries(10, 12).await.unwrap(), all[10..12]);
        // Unlike a read for replication, this returns the entries after the gap.
        assert_eq!(log.unpurged_entries(5, 20).unwrap(), all[10..]);
        log.close().await.unwrap();
    });
}

#[test]
fn log_purge_deletes_segments_and_keeps_vote() {
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    let mut log = open_log(&dir).unwrap();
    let mut content = LogModel::default();
    let mut steps = vec![LogStep::Vote(7)];
    steps.extend([LogStep::Append(1, 1, 200); 20]);
    steps.extend([LogStep::PurgeTo(15), LogStep::Append(2, 1, 200)]);
    for step in steps {
        step.perform(&mut log, &content).unwrap();
        content = step.after(&content);
    }
    let left = segments(&disk);
    assert!(left.len() <= 5, "five entries are left, and one fills a segment: {left:?}");
    assert!(!left.contains(&Path::new("/home/log/0000000000000001.wal").to_owned()));
    drop((log, dir));
    let found = reopen(&disk).unwrap();
    assert_eq!(found.vote, Some(Vote::new(7, 1)), "the vote was in a deleted segment");
    assert_eq!(found, content);
}

#[test]
fn log_continues_after_purge_beyond_its_end() {
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    let mut log = open_log(&dir).unwrap();
    wait(async {
        log.blocking_append([entry(0, 10), entry(1, 10)]).await.unwrap();
        log.purge(log_id(3, 2, 100)).await.unwrap();
        append(&mut log, &[(log_id(3, 2, 101), vec![1])]).await.unwrap();
        assert!(append(&mut log, &[(log_id(3, 2, 103), vec![1])]).await.is_err(), "a hole");
    });
    drop((log, dir));
    let found = reopen(&disk).unwrap();
    assert_eq!(found.purged, Some(log_id(3, 2, 100)));
    assert_eq!(found.entries, [(log_id(3, 2, 101), vec![1])]);
}

#[test]
fn log_saves_commit_index_without_extra_sync() {
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    let mut log = open_log(&dir).unwrap();
    wait(async {
        log.blocking_append([entry(0, 10), entry(1, 10)]).await.unwrap();
        let before = disk.syncs().len();
        log.save_committed(Some(log_id(1, 1, 1))).await.unwrap();
        assert_eq!(disk.syncs().len(), before);
        log.blocking_append([entry(2, 10)]).await.unwrap();
    });
    drop((log, dir));
    disk.crash(CrashLoss::Unsynced);
    let mut log = open_log(&data_dir(&disk).unwrap()).unwrap();
    assert_eq!(wait(log.read_committed()).unwrap(), Some(log_id(1, 1, 1)));
}

/// Simulates a crash between the frame that records the commit index and the frame with that entry.
#[test]
fn log_clamps_commit_index_to_last_entry() {
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    let mut log = open_log(&dir).unwrap();
    wait(async {
        log.save_committed(Some(log_id(1, 1, 7))).await.unwrap();
        log.blocking_append([entry(0, 10), entry(1, 10)]).await.unwrap();
    });
    drop((log, dir));
    let mut log = open_log(&data_dir(&disk).unwrap()).unwrap();
    assert_eq!(wait(log.read_committed()).unwrap(), Some(log_id(1, 1, 1)));
}

#[test]
fn log_is_permanently_poisoned_by_failed_sync() {
    for driver in [Driver::Inline, Driver::threads()] {
        let disk = SimDisk::new();
        let dir = data_dir(&disk).unwrap();
        let mut log = RaftLogStore::open(&dir, SMALL_LOG_OPTIONS, driver).unwrap();
        wait(async {
            log.blocking_append([entry(0, 10)]).await.unwrap();
            disk.fail_path(DiskOperation::SyncFile, ".wal", io::ErrorKind::Other, 1);
            assert!(log.blocking_append([entry(1, 10)]).await.is_err());
            // The disk works again, but the state of the pages that failed to sync is unknown.
            assert!(log.blocking_append([entry(2, 10)]).await.is_err());
            let refused = log.save_vote(&Vote::new(9, 1)).await.unwrap_err();
            assert!(refused.to_string().contains("restart"), "{refused}");
            assert!(log.poisoned().unwrap().contains("simulated fault"));
            assert!(matches!(log.settle().await, Err(LogError::Poisoned { .. })));
            assert!(matches!(log.close().await, Err(LogError::Poisoned { .. })));
        });
    }
}

#[test]
fn log_without_space_reports_no_space_and_is_poisoned() {
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    let mut log = open_log(&dir).unwrap();
    wait(log.blocking_append([entry(0, 10)])).unwrap();
    disk.set_capacity(Some(0));
    let mut content = content_of(&log).unwrap();
    let error = (0..20)
        .find_map(|_| {
            let step = LogStep::Append(1, 1, 100);
            let result = step.perform(&mut log, &content);
            content = step.after(&content);
            result.err()
        })
        .expect("the disk is full");
    assert!(error.contains("log"), "{error}");
    assert!(log.poisoned().is_some());
    disk.set_capacity(None);
    assert!(LogStep::Vote(2).perform(&mut log, &content).is_err(), "for ever");
    let no_space = LogError::Io {
        action: "write",
        path: Path::new("x").to_owned(),
        source: io::ErrorKind::StorageFull.into(),
    };
    assert_eq!(no_space.code(), Code::NoSpace);
    // After a restart with free space, the acknowledged entries are still there.
    drop((log, dir));
    disk.crash(CrashLoss::Unsynced);
    assert!(!reopen(&disk).unwrap().entries.is_empty());
}

#[test]
fn log_skips_preallocation_on_nearly_full_disk() {
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    let options = LogOptions { segment_bytes: 100_000, ..SMALL_LOG_OPTIONS };
    let mut log = RaftLogStore::open(&dir, options, Driver::Inline).unwrap();
    let used: usize = disk.files().iter().map(|f| disk.content(f).unwrap().len()).sum();
    disk.set_capacity(Some(used as u64 + 50_000));
    for index in 0..100 {
        wait(log.blocking_append([entry(index, 100)])).unwrap();
    }
    assert!(disk.files().iter().all(|path| !path.ends_with("NEXT.tmp")));
    assert!(log.poisoned().is_none());
}

#[test]
fn log_appends_block_above_unflushed_limit() {
    let directory = tempfile::tempdir().unwrap();
    let options = LogOptions { unflushed_bytes_max: 1_000, ..LogOptions::default() };
    let mut log = real_log(&directory, options);
    let waiting = Arc::new(AtomicUsize::new(0));
    wait(async {
        for index in 0..500 {
            let (sender, receiver) =
                <TypeConfig as openraft::type_config::TypeConfigExt>::oneshot();
            log.append([entry(index, 200)], IOFlushed::signal(sender)).await.unwrap();
            let now = waiting.fetch_add(1, Ordering::SeqCst) + 1;
            assert!(now <= 8, "{now} appends of 230 bytes are not durable, the bound is 1000");
            let waiting = Arc::clone(&waiting);
            tokio::spawn(async move {
                receiver.await.unwrap().unwrap();
                waiting.fetch_sub(1, Ordering::SeqCst);
            });
            tokio::task::yield_now().await;
        }
        log.close().await.unwrap();
    });
}

#[test]
fn log_releases_lock_on_close_or_drop() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = real_log(&directory, LogOptions::default());
    wait(async {
        log.blocking_append([entry(0, 10)]).await.unwrap();
        log.close().await.unwrap();
        log.close().await.unwrap();
        assert!(log.blocking_append([entry(1, 10)]).await.is_err());
    });
    drop(log);
    let log = real_log(&directory, LogOptions::default());
    assert_eq!(content_of(&log).unwrap().entries.len(), 1);
    drop(log);
    // Without `close`, the writer thread releases the lock when it exits.
    let path = directory.path().join("home");
    let deadline = Instant::now() + Duration::from_secs(120);
    while DataDir::open(Arc::new(RealDisk) as Arc<dyn Disk>, &path, identity()).is_err() {
        assert!(Instant::now() < deadline, "the lock is still held");
        std::thread::yield_now();
    }
}

/// Purging after a rotation deletes the file that held the entries and the vote, but keeps the
/// vote, even if the power is cut right afterward.
#[test]
fn log_rotation_and_purge_erase_entries_from_disk() {
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    let options = LogOptions { segment_bytes: 1 << 16, ..SMALL_LOG_OPTIONS };
    let mut log = RaftLogStore::open(&dir, options, Driver::Inline).unwrap();
    let vote = Vote::new(3, 1);
    wait(log.save_vote(&vote)).unwrap();
    wait(log.blocking_append([entry(0, 50), entry(1, 50)])).unwrap();
    let holds = |disk: &SimDisk| {
        let all = segments(disk).into_iter().filter_map(|path| disk.content(&path).ok());
        all.into_iter().filter(|bytes| bytes.windows(50).any(|w| w == [1_u8; 50])).count()
    };
    assert_eq!(holds(&disk), 1);
    // A purge alone leaves the entries in the active file.
    wait(log.purge(log_id(1, 1, 1))).unwrap();
    assert_eq!(holds(&disk), 1);
    let file = wait(log.begin_file()).unwrap();
    assert!(log.oldest_file() < file);
    wait(log.purge(log_id(1, 1, 1))).unwrap();
    assert_eq!((log.oldest_file(), holds(&disk)), (file, 0));
    wait(log.blocking_append([entry(2, 50)])).unwrap();
    disk.crash(CrashLoss::Unsynced);
    drop((log, dir));
    let found = reopen(&disk).unwrap();
    assert_eq!((found.entries.len(), found.vote), (1, Some(vote)));
    assert_eq!(holds(&disk), 0);
}

/// A batch must fit in one message to a follower, even if its entries hold grants or key packages.
#[test]
fn replication_batch_is_limited_by_size() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = real_log(&directory, LogOptions::default());
    let sizes = [1 << 20, 400 << 10, 400 << 10, 400 << 10];
    let entries: Vec<Entry> = (0..).zip(sizes).map(|(index, bytes)| entry(index, bytes)).collect();
    wait(async {
        log.blocking_append(entries.clone()).await.unwrap();
        assert!(log.limited_get_log_entries(0, 4).await.unwrap() == entries[..1]);
        assert!(log.limited_get_log_entries(1, 4).await.unwrap() == entries[1..3]);
        log.close().await.unwrap();
    });
}

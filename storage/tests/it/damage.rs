//! Corruption tests at every byte offset. Log damage up to the marker is rejected, and damage after
//! it is truncated. Damage to `HOME` or the marker never silently changes the data.

use std::path::{Path, PathBuf};

use proto_types::{Code, FleetId, NodeId};
use storage::data_dir::{DataDir, DataDirError, DataDirIdentity};
use storage::disk::Disk;
use storage::log::LogError;
use storage::raft::log_store::RaftLogStore;
use storage_testing::disk::SimDisk;

use crate::fixtures::{
    DATA_DIR, LogModel, LogStep, as_dyn_disk, content_of, data_dir, data_dir_path, identity,
    open_log, reopen, segments,
};

/// Performs the steps and stops like a killed process. Nothing is closed, and the marker lags
/// unless a step updates it.
fn disk_after_steps(steps: &[LogStep]) -> (SimDisk, LogModel) {
    let disk = SimDisk::new();
    let dir = data_dir(&disk).unwrap();
    let mut log = open_log(&dir).unwrap();
    let mut content = LogModel::default();
    for step in steps {
        step.perform(&mut log, &content).unwrap();
        content = step.after(&content);
    }
    assert_eq!(content_of(&log).unwrap(), content);
    (disk.fork(), content)
}

const SETTLED: &[LogStep] = &[
    LogStep::Vote(3),
    LogStep::Append(3, 2, 20),
    LogStep::Append(3, 1, 120),
    LogStep::TruncateFrom(2),
    LogStep::Append(4, 2, 40),
    LogStep::Vote(5),
    LogStep::Settle,
];

/// Returns the file's length without its trailing preallocated zeros.
fn used_bytes(disk: &SimDisk, path: &Path) -> usize {
    disk.content(path).unwrap().iter().rposition(|b| *b != 0).unwrap() + 1
}

fn log_error(disk: &SimDisk) -> LogError {
    let dir = data_dir(disk).unwrap();
    match open_log(&dir) {
        Err(error) => error,
        Ok(log) => panic!("it opened: {:?}", content_of(&log)),
    }
}

#[test]
fn log_damage_before_marker_reports_offset_and_remedy() {
    let (disk, content) = disk_after_steps(SETTLED);
    let files = segments(&disk);
    assert_eq!(files.len(), 2, "the steps fill one segment and start another");
    for path in &files {
        for offset in 0..used_bytes(&disk, path) {
            let damaged = disk.fork();
            damaged.flip_bit(path, offset as u64, (offset % 8) as u8).unwrap();
            let error = log_error(&damaged);
            // The header's checksum also covers its fleet, node and version.
            let text = error.to_string();
            assert!(matches!(error, LogError::Damaged { .. }), "byte {offset}: {text}");
            assert_eq!(error.code(), Code::Damaged);
            assert!(text.contains(&*path.to_string_lossy()), "{text}");
            let LogError::Damaged { offset: at, .. } = error else { unreachable!() };
            assert!(text.contains(&format!("byte {at}")), "{text}");
            assert!(text.contains("rejoin"), "{text}");
        }
    }
    assert_eq!(reopen(&disk).unwrap(), content);
}

#[test]
fn log_truncated_before_marker_is_rejected() {
    let (disk, _) = disk_after_steps(SETTLED);
    for path in segments(&disk) {
        let whole = disk.content(&path).unwrap();
        for length in 0..used_bytes(&disk, &path) {
            let damaged = disk.fork();
            damaged.overwrite(&path, &whole[..length]).unwrap();
            assert!(matches!(log_error(&damaged), LogError::Damaged { .. }), "cut at {length}");
        }
    }
}

#[test]
fn log_zeroed_from_anywhere_before_the_marker_is_refused() {
    let (disk, _) = disk_after_steps(SETTLED);
    for path in segments(&disk) {
        let whole = disk.content(&path).unwrap();
        for from in 0..used_bytes(&disk, &path) {
            let damaged = disk.fork();
            let mut content = whole.clone();
            content[from..].fill(0);
            damaged.overwrite(&path, &content).unwrap();
            assert!(matches!(log_error(&damaged), LogError::Damaged { .. }), "zeros from {from}");
        }
    }
}

#[test]
fn log_torn_tail_is_truncated_and_appends_continue() {
    let mut steps = vec![LogStep::Vote(3), LogStep::Append(3, 2, 20), LogStep::Settle];
    let (before_disk, before) = disk_after_steps(&steps);
    steps.push(LogStep::Append(5, 2, 30));
    let (disk, after) = disk_after_steps(&steps);
    let path = segments(&disk).pop().unwrap();
    let start = used_bytes(&before_disk, &path).next_multiple_of(8);
    let end = used_bytes(&disk, &path);
    assert!(end > start + 56, "the last batch is in the last segment");
    let whole = disk.content(&path).unwrap();
    for at in start..end {
        let mut cut = whole.clone();
        cut.truncate(at);
        let mut zeroed = whole.clone();
        zeroed[at..].fill(0);
        let mut garbled = whole.clone();
        garbled[at] ^= 0x40;
        let mut rest_garbled = whole.clone();
        rest_garbled[at..end].iter_mut().for_each(|b| *b ^= 0xa5);
        for (how, content) in
            [("cut", cut), ("zeroed", zeroed), ("garbled", garbled), ("noise", rest_garbled)]
        {
            let torn = disk.fork();
            torn.overwrite(&path, &content).unwrap();
            let found = reopen(&torn).unwrap();
            assert_eq!(found, before, "{how} at {at}");
            // Truncated data must not reappear after the next write.
            let dir = data_dir(&torn).unwrap();
            let mut log = open_log(&dir).unwrap();
            let step = LogStep::Append(6, 1, 4);
            step.perform(&mut log, &found).unwrap();
            drop((log, dir));
            assert_eq!(reopen(&torn).unwrap(), step.after(&found), "{how} at {at}");
        }
    }
    assert_eq!(reopen(&disk).unwrap(), after, "untouched, it is all there");
}

#[test]
fn log_earlier_damage_is_rejected_despite_stale_marker() {
    // The marker is not updated, so only the last batch shows that the previous one was durable.
    let (earlier, _) = disk_after_steps(&[LogStep::Append(1, 1, 20)]);
    let (disk, _) = disk_after_steps(&[LogStep::Append(1, 1, 20), LogStep::Append(1, 1, 30)]);
    let path = segments(&disk).pop().unwrap();
    for offset in 64..used_bytes(&earlier, &path) {
        let damaged = disk.fork();
        damaged.flip_bit(&path, offset as u64, 5).unwrap();
        match log_error(&damaged) {
            LogError::Damaged { what, .. } => assert!(what.contains("later frame"), "{what}"),
            other => panic!("byte {offset}: {other}"),
        }
    }
}

#[test]
fn log_damaged_vote_is_never_a_torn_tail() {
    // No batch or idle update follows the vote: the marker is written with the vote itself.
    let (disk, _) = disk_after_steps(&[LogStep::Append(1, 1, 20), LogStep::Vote(2)]);
    let path = segments(&disk).pop().unwrap();
    for offset in 64..used_bytes(&disk, &path) {
        let damaged = disk.fork();
        damaged.flip_bit(&path, offset as u64, 3).unwrap();
        assert!(matches!(log_error(&damaged), LogError::Damaged { .. }), "byte {offset}");
    }
}

#[test]
fn log_missing_segment_marker_or_directory_is_rejected() {
    let (disk, _) = disk_after_steps(SETTLED);
    for path in segments(&disk) {
        let damaged = disk.fork();
        damaged.remove(&path).unwrap();
        match log_error(&damaged) {
            LogError::Missing { path: missing } => assert_eq!(missing, path),
            other => panic!("{other}"),
        }
    }
    let without_marker = disk.fork();
    without_marker.remove(Path::new("/home/log/MARKER")).unwrap();
    let error = data_dir(&without_marker).unwrap_err();
    assert!(matches!(error, DataDirError::Log(LogError::Missing { .. })), "{error}");
    assert_eq!(error.code(), Code::Damaged);

    // Delete the entire log directory, on a real disk.
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("home");
    let real = || std::sync::Arc::new(storage::disk::RealDisk);
    drop(DataDir::create(real(), &path, identity()).unwrap());
    std::fs::remove_dir_all(path.join("log")).unwrap();
    let error = DataDir::open_or_create(real(), &path, identity()).unwrap_err();
    assert!(matches!(error, DataDirError::Log(LogError::Missing { .. })), "{error}");
}

#[test]
fn log_tolerates_one_damaged_marker_slot() {
    let (disk, content) = disk_after_steps(SETTLED);
    let marker = PathBuf::from("/home/log/MARKER");
    for offset in (0..64).chain(4096..4096 + 64) {
        let damaged = disk.fork();
        damaged.flip_bit(&marker, offset, 2).unwrap();
        assert_eq!(reopen(&damaged).unwrap(), content, "byte {offset}");
    }
    let both = disk.fork();
    both.flip_bit(&marker, 20, 0).unwrap();
    both.flip_bit(&marker, 4096 + 20, 0).unwrap();
    assert!(matches!(log_error(&both), LogError::Damaged { .. }));
}

#[test]
fn log_with_wrong_identity_or_version_is_rejected() {
    let (disk, _) = disk_after_steps(SETTLED);
    let other = DataDirIdentity { fleet: FleetId::from_bytes([8; 16]), node: NodeId::new(1) };
    let foreign = SimDisk::new();
    drop(DataDir::create(as_dyn_disk(&foreign), data_dir_path(), other).unwrap());
    let path = segments(&disk).remove(0);
    let swapped = disk.fork();
    swapped.overwrite(&path, &foreign.content(&path).unwrap()).unwrap();
    let error = log_error(&swapped);
    assert!(matches!(error, LogError::WrongIdentity { .. }), "{error}");
    assert_eq!(error.code(), Code::WrongFleet);

    let newer = disk.fork();
    let mut content = disk.content(&path).unwrap();
    content[8] = 2;
    let checksum = crc32c::crc32c(&content[..60]).to_le_bytes();
    content[60..64].copy_from_slice(&checksum);
    newer.overwrite(&path, &content).unwrap();
    let error = log_error(&newer);
    assert!(matches!(error, LogError::UnsupportedVersion { found: 2, .. }), "{error}");
}

#[test]
fn home_file_damaged_at_any_byte_is_refused() {
    let (disk, _) = disk_after_steps(&[]);
    let file = PathBuf::from("/home/HOME");
    let whole = disk.content(&file).unwrap();
    for offset in 0..whole.len() {
        let damaged = disk.fork();
        damaged.flip_bit(&file, offset as u64, 0).unwrap();
        let error = data_dir(&damaged).unwrap_err();
        let is_clear =
            matches!(error, DataDirError::Damaged { .. } | DataDirError::UnsupportedVersion { .. });
        assert!(is_clear, "byte {offset}: {error}");
        let cut = disk.fork();
        cut.overwrite(&file, &whole[..offset]).unwrap();
        assert!(
            matches!(data_dir(&cut).unwrap_err(), DataDirError::Damaged { .. }),
            "cut at {offset}"
        );
    }
}

#[test]
fn invariant_r2_stale_home_file_preserves_log() {
    let (disk, content) = disk_after_steps(&[LogStep::Vote(3), LogStep::Append(3, 2, 20)]);
    let unfinished = SimDisk::new();
    // Create a directory for the same node, and kill the process partway through.
    unfinished.kill_at(storage_testing::disk::DiskOperation::Create, "/home/log");
    DataDir::create(as_dyn_disk(&unfinished), data_dir_path(), identity()).unwrap_err();
    let older = unfinished.content(Path::new("/home/HOME")).unwrap();
    assert!(String::from_utf8_lossy(&older).contains("state initialising"));
    let rolled_back = disk.fork();
    rolled_back.overwrite(Path::new("/home/HOME"), &older).unwrap();
    let error = data_dir(&rolled_back).unwrap_err();
    assert!(matches!(error, DataDirError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("initialized"), "{error}");
    // The log was not reinitialized.
    let whole = disk.content(Path::new("/home/HOME")).unwrap();
    rolled_back.overwrite(Path::new("/home/HOME"), &whole).unwrap();
    assert_eq!(reopen(&rolled_back).unwrap(), content);
}

#[test]
fn data_dir_open_errors_are_specific() {
    let (disk, _) = disk_after_steps(&[]);
    let open = |identity| DataDir::open(as_dyn_disk(&disk), data_dir_path(), identity);
    let (fleet, node) = (identity().fleet, identity().node);

    let kept = open(identity()).unwrap();
    let error = open(identity()).unwrap_err();
    assert!(matches!(error, DataDirError::InUse { .. }), "{error}");
    assert_eq!(error.code(), Code::Busy);
    drop(kept);

    let stranger = DataDirIdentity { fleet: FleetId::from_bytes([9; 16]), node };
    assert_eq!(open(stranger).unwrap_err().code(), Code::WrongFleet);
    let sibling = DataDirIdentity { fleet, node: NodeId::new(2) };
    let error = open(sibling).unwrap_err();
    assert!(matches!(error, DataDirError::WrongIdentity { found, .. } if found == identity()));
    assert!(error.to_string().contains(&identity().to_string()), "{error}");

    let again = DataDir::create(as_dyn_disk(&disk), data_dir_path(), identity()).unwrap_err();
    assert_eq!(again.code(), Code::AlreadyExists);

    let orphaned = disk.fork();
    orphaned.remove(Path::new("/home/HOME")).unwrap();
    let error = data_dir(&orphaned).unwrap_err();
    assert!(matches!(error, DataDirError::Orphaned { part: "log", .. }), "{error}");

    let nothing =
        DataDir::open(as_dyn_disk(&SimDisk::new()), data_dir_path(), identity()).unwrap_err();
    assert!(matches!(nothing, DataDirError::NotInitialised { .. }), "{nothing}");

    let newer = disk.fork();
    let text = String::from_utf8(disk.content(Path::new("/home/HOME")).unwrap()).unwrap();
    newer
        .overwrite(Path::new("/home/HOME"), text.replace("version 1", "version 99").as_bytes())
        .unwrap();
    let error = data_dir(&newer).unwrap_err();
    assert!(matches!(error, DataDirError::UnsupportedVersion { found: 99, .. }), "{error}");
    assert!(error.to_string().contains(DATA_DIR), "{error}");

    let odd = text.replace("upgrade none", "upgrade from 2 to 1");
    let body = odd.len() - "crc32c 00000000\n".len();
    let odd = format!("{}crc32c {:08x}\n", &odd[..body], crc32c::crc32c(&odd.as_bytes()[..body]));
    newer.overwrite(Path::new("/home/HOME"), odd.as_bytes()).unwrap();
    let error = data_dir(&newer).unwrap_err();
    assert!(matches!(error, DataDirError::UnknownUpgrade { .. }), "{error}");
    assert!(error.to_string().contains("from 2 to 1"), "{error}");
}

#[test]
fn data_dir_stays_locked_while_log_is_open() {
    let (disk, _) = disk_after_steps(&[]);
    let log: RaftLogStore = open_log(&data_dir(&disk).unwrap()).unwrap();
    assert!(matches!(data_dir(&disk).unwrap_err(), DataDirError::InUse { .. }));
    drop(log);
    data_dir(&disk).unwrap();
}

//! Tests for the simulated disk's crash and fault behavior.

use super::*;

fn path(text: &str) -> &Path {
    Path::new(text)
}

#[test]
fn sim_disk_loses_unsynced_data() {
    let disk = SimDisk::new();
    disk.create_dir_all(path("/d")).unwrap();
    disk.sync_dir(path("/")).unwrap();
    let file = disk.create(path("/d/a")).unwrap();
    file.write_at(0, b"one").unwrap();
    file.sync_data().unwrap();
    disk.sync_dir(path("/d")).unwrap();
    file.write_at(3, b"two").unwrap();
    disk.create(path("/d/b")).unwrap().sync_all().unwrap();

    disk.crash(CrashLoss::Nothing);
    assert_eq!(disk.content(path("/d/a")).unwrap(), b"onetwo");
    disk.crash(CrashLoss::Unsynced);
    assert_eq!(disk.content(path("/d/a")).unwrap(), b"one");
    assert_eq!(disk.files(), [path("/d/a")]);
    assert!(file.read_at(0, &mut [0]).is_err(), "a handle from before a crash");
}

#[test]
fn sim_disk_undoes_unsynced_renames_and_removals() {
    let disk = SimDisk::new();
    for name in ["/a", "/b"] {
        let file = disk.create(path(name)).unwrap();
        file.write_at(0, name.as_bytes()).unwrap();
        file.sync_all().unwrap();
    }
    disk.sync_dir(path("/")).unwrap();
    disk.rename(path("/a"), path("/c")).unwrap();
    disk.remove(path("/b")).unwrap();
    assert_eq!(disk.files(), [path("/c")]);
    disk.crash(CrashLoss::Unsynced);
    assert_eq!(disk.files(), [path("/a"), path("/b")]);
    assert_eq!(disk.content(path("/b")).unwrap(), b"/b");
}

#[test]
fn sim_disk_tears_the_last_write() {
    let disk = SimDisk::new();
    let file = disk.create(path("/a")).unwrap();
    disk.sync_dir(path("/")).unwrap();
    file.write_at(0, b"first ").unwrap();
    file.write_at(6, b"second").unwrap();
    disk.crash(CrashLoss::TornLastWrite { kept_bytes: 3 });
    assert_eq!(disk.content(path("/a")).unwrap(), b"first sec");
}

#[test]
fn sim_disk_drops_changes_after_failed_sync() {
    for is_written_again in [false, true] {
        let disk = SimDisk::new();
        let file = disk.create(path("/a")).unwrap();
        file.write_at(0, b"one").unwrap();
        disk.fail_path(DiskOperation::SyncFile, "a", io::ErrorKind::Other, 1);
        disk.fail_path(DiskOperation::SyncDir, "/", io::ErrorKind::Other, 1);
        file.sync_data().unwrap_err();
        disk.sync_dir(path("/")).unwrap_err();
        if is_written_again {
            file.write_at(0, b"two").unwrap();
            disk.rename(path("/a"), path("/b")).unwrap();
        }
        // All syncs succeed now, but without the new writes they persist nothing.
        file.sync_data().unwrap();
        disk.sync_dir(path("/")).unwrap();
        disk.sync_all(path("/")).unwrap();
        assert_eq!(disk.files().len(), 1, "readers see it");
        disk.crash(CrashLoss::Unsynced);
        if is_written_again {
            assert_eq!(disk.content(path("/b")).unwrap(), b"two");
        } else {
            assert!(disk.files().is_empty());
        }
    }
}

#[test]
fn sim_disk_kills_process_at_an_operation() {
    let disk = SimDisk::new();
    let file = disk.create(path("/a")).unwrap();
    disk.kill_at(DiskOperation::SyncFile, "a");
    file.write_at(0, b"one").unwrap();
    file.sync_data().unwrap_err();
    disk.sync_dir(path("/")).unwrap_err();
    disk.crash(CrashLoss::Nothing);
    assert_eq!(disk.content(path("/a")).unwrap(), b"one", "the kernel lives on");
    disk.sync_all(path("/")).unwrap();
    disk.crash(CrashLoss::Unsynced);
    assert_eq!(disk.content(path("/a")).unwrap(), b"one");
}

#[test]
fn sim_disk_simulates_faults_capacity_and_locks() {
    let disk = SimDisk::new();
    disk.fail_path(DiskOperation::Create, "bad", io::ErrorKind::PermissionDenied, 1);
    let error = disk.create(path("/bad")).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
    let file = disk.create(path("/bad")).unwrap();

    disk.set_capacity(Some(4));
    file.write_at(0, b"1234").unwrap();
    assert_eq!(disk.free_bytes(path("/")).unwrap(), 0);
    assert_eq!(file.write_at(4, b"5").unwrap_err().kind(), io::ErrorKind::StorageFull);

    disk.ignore_sync(0);
    file.sync_data().unwrap();
    disk.sync_dir(path("/")).unwrap();
    let lock = Disk::lock(&disk, path("/LOCK")).unwrap();
    let taken = Disk::lock(&disk, path("/LOCK")).unwrap_err();
    assert_eq!(taken.kind(), io::ErrorKind::WouldBlock);
    drop(lock);
    Disk::lock(&disk, path("/LOCK")).unwrap();

    disk.fail_from(disk.operations() + 1);
    assert!(disk.sync_dir(path("/")).is_err());
    disk.crash(CrashLoss::Unsynced);
    assert_eq!(disk.content(path("/bad")).unwrap(), b"", "the sync was a lie");
    disk.flip_bit(path("/bad"), 0, 0).unwrap_err();
    disk.overwrite(path("/bad"), b"\x01").unwrap();
    disk.flip_bit(path("/bad"), 0, 1).unwrap();
    assert_eq!(disk.fork().content(path("/bad")).unwrap(), b"\x03");
}

#[test]
fn disk_short_reads_fail_instead_of_returning_zeros() {
    let disk = SimDisk::new();
    let file = disk.create(path("/a")).unwrap();
    file.write_at(0, b"three").unwrap();
    let read = |offset, bytes| {
        let mut buffer = vec![0; bytes];
        storage::disk::read_exact_at(&*file, offset, &mut buffer).map(|()| buffer)
    };
    assert_eq!(read(1, 4).unwrap(), b"hree");
    for (offset, bytes) in [(0, 6), (4, 2), (5, 1), (9, 1)] {
        let error = read(offset, bytes).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{bytes} at {offset}");
    }
}

//! Tests that writes on a full disk succeed by deleting the placeholder files that reserve space,
//! and that other failures are not retried.

use std::io;
use std::path::Path;
use std::sync::Arc;

use storage::disk::{Disk, ReservedDisk};
use storage_testing::disk::{DiskOperation, SimDisk};

/// Creates a 1,000-byte disk with 160 bytes reserved.
fn disk() -> (SimDisk, ReservedDisk) {
    let sim = SimDisk::new();
    sim.create_dir_all(Path::new("/d")).unwrap();
    sim.set_capacity(Some(1000));
    let disk = ReservedDisk::new(Arc::new(sim.clone()), Path::new("/d"), 160);
    disk.replenish(100).unwrap();
    (sim, disk)
}

fn free(sim: &SimDisk) -> u64 {
    sim.free_bytes(Path::new("/d")).unwrap()
}

/// Simulates other programs filling the disk.
fn fill(sim: &SimDisk) {
    let name = format!("/d/others-{}", sim.operations());
    sim.create(Path::new(&name)).unwrap().write_at(0, &vec![1; free(sim) as usize]).unwrap();
    assert_eq!(free(sim), 0);
}

#[test]
fn who_has_a_reserve_writes_on_a_full_disk() {
    let (sim, disk) = disk();
    assert_eq!(free(&sim), 840);
    let file = disk.create(Path::new("/d/log")).unwrap();
    fill(&sim);
    sim.create(Path::new("/d/x")).unwrap().write_at(0, b"x").unwrap_err();
    // After each write, other programs take the remaining space.
    let mut written = 0;
    while file.write_at(written, b"seven b").is_ok() {
        assert!(!disk.is_out_of_space());
        written += 7;
        fill(&sim);
    }
    assert_eq!(written, 16 * 7);
    assert!(disk.is_out_of_space());
    // Once space is free, the write succeeds and the reserve is replenished, leaving the spare
    // bytes free.
    for path in sim.files().iter().filter(|path| path.to_string_lossy().contains("others")) {
        sim.remove(path).unwrap();
    }
    file.write_at(written, b"seven b").unwrap();
    assert!(!disk.is_out_of_space());
    disk.replenish(free(&sim) - 25).unwrap();
    let pieces =
        || sim.files().iter().filter(|path| path.to_string_lossy().contains("RESERVE-")).count();
    assert_eq!(pieces(), 2);
    disk.replenish(100).unwrap();
    assert_eq!(pieces(), 16);
    let none = ReservedDisk::new(Arc::new(sim.clone()), Path::new("/d"), 0);
    none.replenish(0).unwrap();
    assert_eq!(pieces(), 0, "a config that keeps none");
}

#[test]
fn a_disk_without_inodes_releases_placeholders() {
    let (sim, disk) = disk();
    sim.fail_path(DiskOperation::Create, "new", io::ErrorKind::StorageFull, 3);
    disk.create(Path::new("/d/new")).unwrap();
    assert_eq!(free(&sim), 840 + 30);
}

#[test]
fn what_fails_for_other_reasons_is_not_retried() {
    let (sim, disk) = disk();
    let file = disk.create(Path::new("/d/log")).unwrap();
    sim.fail_path(DiskOperation::Write, "log", io::ErrorKind::Other, 1);
    file.write_at(0, b"x").unwrap_err();
    sim.fail_path(DiskOperation::SyncFile, "log", io::ErrorKind::StorageFull, 1);
    file.sync_data().unwrap_err();
    assert!(disk.is_out_of_space());
    assert_eq!(free(&sim), 840, "a sync is not repeated");
}

//! Checks that every durable step has a crash test, by comparing the steps that the crash scenarios
//! perform with the full list. The scenarios cut the power before and after each step.

use std::collections::{BTreeMap, BTreeSet};

use storage_testing::disk::{CrashLoss, SimDisk};
use storage_testing::steps;

use crate::crash::bundles::BundleScenario;
use crate::crash::data_dir::{DataDirScenario, RaiseLevelScenario};
use crate::crash::log::log_scenario;
use crate::crash::node::NodeScenario;
use crate::crash::repair::RepairScenario;
use crate::crash::snapshots::snapshot_scenario;
use crate::crash::{LOSSES, Scenario, cut};
use crate::history::HistoryScenario;

fn steps_of<S: Scenario>(scenario: &S) -> BTreeSet<String> {
    let disk = SimDisk::new();
    scenario.run(&disk, &mut S::Acknowledged::default()).expect("the scenario works");
    let cuts = (disk.operations() + 1) * LOSSES.len() as u64;
    println!("{}: {cuts} power cuts", std::any::type_name::<S>());
    disk.steps()
}

#[test]
fn invariant_r2_every_durable_step_has_a_crash_test() {
    let stories = [
        ("home", steps_of(&DataDirScenario)),
        ("level", steps_of(&RaiseLevelScenario)),
        ("log", steps_of(&log_scenario())),
        ("snapshots", steps_of(&snapshot_scenario())),
        ("bundles", steps_of(&BundleScenario)),
        ("care", steps_of(&RepairScenario)),
        ("history", steps_of(&HistoryScenario)),
        ("node", steps_of(&NodeScenario)),
    ];
    let mut seen: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (story, steps) in stories {
        for step in steps {
            seen.entry(step).or_default().push(story);
        }
    }
    for (step, stories) in &seen {
        println!("{step}: {}", stories.join(", "));
    }
    let seen: BTreeSet<&str> = seen.keys().map(String::as_str).collect();
    let all: BTreeSet<&str> = steps::ALL.into_iter().collect();
    let new: Vec<_> = seen.difference(&all).collect();
    assert!(new.is_empty(), "name these in storage_testing::steps::ALL, or in `kind`: {new:?}");
    let missed: Vec<_> = all.difference(&seen).collect();
    assert!(missed.is_empty(), "no story goes through these any more: {missed:?}");
}

/// The log ends with one long record, of which any subset of sectors may have been written.
#[test]
fn invariant_r2_torn_last_record_is_truncated() {
    use crate::fixtures::{LogModel, LogStep, data_dir, open_log, reopen, segments};
    const SECTOR: usize = 512;

    /// Returns whether `sector` was written, for a tear at sector `at`.
    type SectorPredicate = fn(sector: usize, at: usize) -> bool;

    for last in [LogStep::Append(2, 1, 5_000), LogStep::Append(2, 9, 700), LogStep::Whole(2, 40)] {
        let disk = SimDisk::new();
        let dir = data_dir(&disk).unwrap();
        let mut log = open_log(&dir).unwrap();
        let mut before = LogModel::default();
        for step in [LogStep::Vote(1), LogStep::Append(1, 2, 300), LogStep::Append(1, 1, 300)] {
            step.perform(&mut log, &before).unwrap();
            before = step.after(&before);
        }
        // The segment's space is allocated in advance, so only the record is torn.
        last.perform(&mut log, &before).unwrap();
        let after = last.after(&before);
        drop((log, dir));
        let path = segments(&disk).pop().unwrap();
        let whole = disk.content(&path).unwrap();
        let first = 64 / SECTOR;
        let sectors = whole.len().div_ceil(SECTOR);
        assert!(sectors > 4, "{last:?} is longer than a sector");
        let marker = std::path::Path::new("/home/log/MARKER");
        let mut torn = 0;
        let arrived: [(&str, SectorPredicate); 4] = [
            ("the first ones", |sector, at| sector < at),
            ("the last ones", |sector, at| sector >= at),
            ("all but one", |sector, at| sector != at),
            ("one only", |sector, at| sector == at),
        ];
        for (how, has_arrived) in arrived {
            for at in first..sectors {
                let mut content = whole.clone();
                for sector in first..sectors {
                    let end = ((sector + 1) * SECTOR).min(whole.len());
                    if !has_arrived(sector, at) {
                        // The segment header was already durable.
                        content[(sector * SECTOR).max(64)..end].fill(0);
                    }
                }
                let fork = disk.fork();
                fork.overwrite(&path, &content).unwrap();
                // Reset the marker to its state when the record was written: the start of this
                // segment.
                let behind = older_marker(&disk, marker);
                fork.overwrite(marker, &behind).unwrap();
                let found = reopen(&fork).unwrap_or_else(|e| panic!("{last:?}, {how} {at}: {e}"));
                if content == whole {
                    assert_eq!(found, after);
                } else {
                    assert_eq!(found, before, "{last:?}, {how} of sector {at}");
                    torn += 1;
                }
            }
        }
        assert!(torn > 3 * (sectors - first), "{torn} tears of {sectors} sectors");
    }
}

/// Returns the marker with only its older slot, which holds the durable position before the last
/// update.
fn older_marker(disk: &SimDisk, marker: &std::path::Path) -> Vec<u8> {
    let mut content = disk.content(marker).unwrap();
    let counter =
        |slot: usize| u64::from_le_bytes(content[slot + 16..slot + 24].try_into().unwrap());
    let offset =
        |slot: usize| u64::from_le_bytes(content[slot + 40..slot + 48].try_into().unwrap());
    let newer = if counter(0) > counter(4096) { 0 } else { 4096 };
    if offset(newer) > 64 {
        content[newer..newer + 64].fill(0);
    }
    content
}

/// Tests the harness: a dropped sync must make the scenario fail.
#[test]
fn crash_node_scenario_detects_dropped_sync() {
    let disk = SimDisk::new();
    NodeScenario.run(&disk, &mut Default::default()).unwrap();
    let syncs = disk.syncs();
    let snapshot = syncs.iter().rposition(|s| s.path.ends_with("snapshots")).unwrap();
    let caught = (1..=disk.operations() + 1)
        .any(|number| cut(&NodeScenario, number, CrashLoss::Unsynced, Some(snapshot)).is_err());
    assert!(caught, "the name of the snapshot that the log was purged for may be lost");
}

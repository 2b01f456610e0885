//! Tests for the change history of items across all kinds of sources.

use backup::history::{BackupItems, ItemChangeKind, LayeredItems, everything};
use backup::store::BackupInfo;
use backup::testing::{info, item};
use backup::timeline::{RestoreCandidate, Timeline};
use bundle::{Completeness, Item, ItemKind, SourceStatus, Xattr};
use proto_types::{BundleId, LogTime};

use crate::history::RULES;

/// Builds a backup with its own manifest, which follows the previous backup's. `menu` is the
/// content of its only file.
fn seen(number: u8, menu: Option<u8>) -> BackupItems {
    let items = menu.map(|content| item("files", "menu", ItemKind::File, content));
    BackupItems {
        info: info(number.into(), 1, number, None),
        items: LayeredItems::full(items.into_iter().collect()),
        source_statuses: vec![SourceStatus {
            source: "files".to_owned(),
            state: Completeness::Complete,
        }],
        readings: Vec::new(),
        metadata: Default::default(),
        predecessor: Some(BundleId::from_bytes([number - 1; 32])),
    }
}

/// Builds a timeline from backups given oldest first.
fn timeline_of(backups: impl DoubleEndedIterator<Item = BackupItems>) -> Timeline {
    let mut timeline = Timeline::new(everything(), &RULES);
    backups.rev().for_each(|seen| timeline.add_older(seen));
    timeline
}

#[test]
fn history_reports_item_creation_changes_and_deletion() {
    // Oldest first: absent, created, unchanged, changed, mode changed, deleted, recreated,
    // encrypted with other keys.
    let states: [(u32, Option<(u8, u32)>); 8] = [
        (1, None),
        (1, Some((1, 0o644))),
        (1, Some((1, 0o644))),
        (1, Some((2, 0o644))),
        (1, Some((2, 0o600))),
        (1, None),
        (1, Some((2, 0o600))),
        (2, Some((9, 0o600))),
    ];
    let timeline = timeline_of((1..9).zip(states).map(|(number, (lineage, state))| {
        let item = state
            .map(|(content, mode)| Item { mode, ..item("files", "menu", ItemKind::File, content) });
        let items = LayeredItems::full(item.into_iter().collect());
        BackupItems {
            info: info(number.into(), lineage, number, None),
            items,
            ..seen(number, None)
        }
    }));
    let found: Vec<_> = timeline.version_runs().into_values().collect();
    assert_eq!((found.len(), found[0][0].item.key.path.as_slice()), (1, &b"menu"[..]));
    let number = |place: usize| timeline.backups[place].info.sequence.get();
    let actual: Vec<(ItemChangeKind, u64, u64)> =
        found[0].iter().map(|s| (s.change, number(s.first), number(s.last))).collect();
    assert_eq!(
        actual,
        [
            (ItemChangeKind::Sealed, 8, 8),
            (ItemChangeKind::Added, 7, 7),
            (ItemChangeKind::Deleted, 6, 6),
            (ItemChangeKind::Attributes, 5, 5),
            (ItemChangeKind::Changed, 4, 4),
            (ItemChangeKind::Added, 2, 3),
        ]
    );
    assert!((0..8).all(|place| !timeline.follows_gap(place)));
}

#[test]
fn history_gives_time_range_when_backups_are_pruned() {
    let after = |manifest: u8, seen: BackupItems| BackupItems {
        predecessor: Some(BundleId::from_bytes([manifest; 32])),
        ..seen
    };
    // An unchanged backup that reuses the manifest of `of`.
    let unchanged = |number: u8, of: BackupItems| {
        let info = info(number.into(), 1, 0, None);
        BackupItems {
            info: BackupInfo { manifest: of.info.manifest, statement: Some([0; 64]), ..info },
            ..of
        }
    };
    let backups = [
        seen(3, Some(1)),
        seen(4, Some(2)),
        // 5 and 6 were pruned, and may have had the change.
        seen(7, Some(3)),
        // 8 and 9 were pruned, and were identical to 7.
        after(7, seen(10, Some(4))),
        // 11, which had the change first, was pruned.
        unchanged(12, seen(11, Some(5))),
        unchanged(20, seen(11, Some(5))),
    ];
    let mut timeline = timeline_of(backups.into_iter());
    let second = |time: LogTime| time.as_millis() / 1000;
    let times = |timeline: &Timeline| {
        let times = timeline.steps.iter().map(|step| timeline.time_of(step.newer));
        times.map(|(after, at)| (after.map(second), second(at))).collect::<Vec<_>>()
    };
    assert_eq!(times(&timeline), [(Some(10), 12), (None, 10), (Some(4), 7), (None, 4)]);
    assert!(!timeline.follows_gap(0), "nothing can have changed");
    assert!(timeline.follows_gap(5), "the oldest is not the first");
    assert!(!timeline_of([after(0, seen(5, None))].into_iter()).follows_gap(0));

    // A change that may fall within the range is included.
    let at = |second: u64| LogTime::from_millis(second * 1000);
    timeline.keep_within(at(5), Some(at(11)));
    assert_eq!(times(&timeline), [(Some(10), 12), (None, 10), (Some(4), 7)]);
    timeline.keep_within(at(8), Some(at(10)));
    assert_eq!(times(&timeline), [(None, 10)]);
}

#[test]
fn history_never_suggests_backup_with_failed_source() {
    let (failed, incomplete) =
        (Completeness::Failed("away".into()), Completeness::Incomplete("slow".into()));
    let states = [
        (1, Completeness::Complete),
        (1, Completeness::Complete),
        (1, incomplete.clone()),
        (1, failed.clone()),
        (2, incomplete),
        (2, failed.clone()),
        (3, failed),
    ];
    let timeline = timeline_of((1..8).zip(states).map(|(number, (content, state))| BackupItems {
        source_statuses: vec![SourceStatus { source: "files".to_owned(), state }],
        ..seen(number, Some(content))
    }));
    let (stretches, ways) = (timeline.version_runs(), timeline.restore_candidates());
    let found: Vec<_> =
        stretches.values().flatten().map(|version_run| ways.of(version_run)).collect();
    assert_eq!(
        found,
        [
            RestoreCandidate::Failed("away"),
            RestoreCandidate::Incomplete(2, "slow"),
            RestoreCandidate::Complete(5)
        ]
    );
}

/// Builds a backup of a Vault with these values of its secrets, or an undecrypted one.
fn vault_seen(number: u8, values: Option<[Option<u8>; 2]>) -> BackupItems {
    let record = |path: &str, about: String| Item {
        xattrs: vec![Xattr { name: "about".into(), value: about.into() }],
        content: Vec::new(),
        ..item("vault", path, ItemKind::Record, 0)
    };
    let mut items = vec![record("", "Vault, opened by 3 of 5 unseal keys".to_owned())];
    for (path, value) in ["kv/a", "kv/b"].into_iter().zip(values.into_iter().flatten()) {
        items.extend(value.map(|value| record(path, value.to_string())));
    }
    items.extend(values.map(|_| record("sys/", String::new())));
    let status = SourceStatus { source: "vault".to_owned(), state: Completeness::Complete };
    BackupItems {
        items: LayeredItems::full(items),
        source_statuses: vec![status],
        ..seen(number, None)
    }
}

#[test]
fn first_listing_of_transit_keys_is_no_change() {
    let listings: [&[&str]; 3] =
        [&[], &["sys/seal-status", "transit/keys/a"], &["sys/seal-status"]];
    let mut timeline = timeline_of((1..4).zip(listings).map(|(number, paths)| {
        let backup = vault_seen(number, Some([None, None]));
        let record = |path: &&str| Item {
            xattrs: vec![Xattr { name: "about".into(), value: "full restore only: entry".into() }],
            content: Vec::new(),
            ..item("vault", path, ItemKind::Record, 0)
        };
        let items = backup.items.iter().cloned().chain(paths.iter().map(record)).collect();
        BackupItems { items: LayeredItems::full(items), ..backup }
    }));
    timeline.keep_within(LogTime::default(), None);
    let pairs = Vec::from_iter(timeline.steps.iter().flat_map(|step| &step.pairs));
    let [deletion] = pairs[..] else { panic!("{pairs:?}") };
    assert_eq!(deletion.change, ItemChangeKind::Deleted);
    let is_unknown = |place: usize| timeline.backups[place].unknown(&deletion.item).is_some();
    assert_eq!([0, 1, 2].map(is_unknown), [false, false, true]);
}

#[test]
fn undecrypted_backups_do_not_change_the_versions_of_secrets() {
    let versions = |timeline: Timeline| {
        let number = |place: usize| timeline.backups[place].info.sequence;
        let runs = timeline.version_runs().into_values().flatten();
        let runs = runs.filter(|run| !run.item.key.path.is_empty());
        Vec::from_iter(
            runs.map(|it| (it.item.clone(), it.change, number(it.first), number(it.last))),
        )
    };
    let states = [None, Some([None, Some(1)]), Some([Some(1), Some(1)]), Some([Some(2), None])];
    // Every sequence of six states.
    for case in 0..states.len().pow(6) {
        let backups = (0..6).map(|at| (at + 1, states[case / 4usize.pow(at.into()) % 4]));
        let all = timeline_of(backups.clone().map(|(number, it)| vault_seen(number, it)));
        let decrypted = backups.filter(|it| it.1.is_some());
        let decrypted = timeline_of(decrypted.map(|(number, it)| vault_seen(number, it)));
        assert_eq!(versions(all), versions(decrypted), "case {case}");
    }
}

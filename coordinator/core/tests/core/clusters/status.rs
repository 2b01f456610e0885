//! Tests for status and backup lookup queries on the replicated state.

use proto_types::LogTime;

use crate::scenario::{
    CommitDraft, CoreTestWorld, bundle, cluster, complete, incomplete, lease, seq,
};

#[test]
fn status_reports_newest_and_last_complete_backup() {
    let mut world = CoreTestWorld::new();
    world.add_cluster(2);
    let status = world.state.cluster_status(&cluster(1)).unwrap();
    assert!(status.newest.is_none() && status.newest_complete.is_none());
    world.commit_first(1);
    for source_statuses in [vec![complete("vault"), incomplete("consul")], vec![]] {
        let mut draft = CommitDraft::unchanged(&world, 1);
        draft.commit.source_statuses = source_statuses;
        world.ok(draft.command());
    }
    world.open(1);
    world.open_read(1, lease(9), 1);
    let all = world.state.status();
    assert_eq!(all.len(), 2);
    let status = &all[0];
    assert_eq!(status.cluster.name, "c1");
    assert_eq!(status.newest.unwrap().sequence, seq(3));
    assert_eq!(status.newest_complete.unwrap().sequence, seq(1));
    assert_eq!((status.backups, status.uploads, status.findings), (3, 1, 0));
    assert!(world.state.cluster_status(&cluster(5)).is_none());
}

#[test]
fn status_finds_backup_at_point_in_time() {
    let mut world = CoreTestWorld::new();
    world.add_cluster(2);
    world.commit_first(1);
    world.commit_first(2);
    for _ in 0..3 {
        world.now_ms += 1_000;
        world.commit_unchanged(1);
    }
    let at = |ms: u64| {
        world
            .state
            .backup_at(&cluster(1), LogTime::from_millis(ms))
            .map(|backup| backup.sequence.get())
    };
    assert_eq!(at(999_999), None);
    assert_eq!(at(1_000_000), Some(1));
    assert_eq!(at(1_001_999), Some(2));
    assert_eq!(at(1_002_000), Some(3));
    assert_eq!(at(u64::MAX), Some(4));
    // Listing one cluster's backups excludes those of the adjacent cluster.
    let of_two: Vec<_> = world.state.backups(&cluster(2)).map(|backup| backup.sequence).collect();
    assert_eq!(of_two, [seq(1)]);
}

#[test]
fn status_lists_required_bundles() {
    let world = CoreTestWorld::with_first_backup();
    let mut needed: Vec<_> = world
        .state
        .bundles_of(world.head(1).unwrap())
        .map(|(id, row)| (*id, row.facts.kind.as_str()))
        .collect();
    let mut expect = vec![
        (bundle("c1"), "config"),
        (bundle("k1"), "key"),
        (bundle("m1"), "manifest"),
        (bundle("w1"), "wraps"),
    ];
    needed.sort();
    expect.sort();
    assert_eq!(needed, expect);
}

#[test]
fn agent_last_contact_is_newest_backup_or_registration() {
    let mut world = CoreTestWorld::new();
    let last_contact = |world: &CoreTestWorld| {
        world.state.last_contact(world.state.cluster(&cluster(1)).unwrap()).as_millis()
    };
    world.now_ms = 1_000_500;
    assert_eq!(last_contact(&world), 1_000_000);
    world.commit_first(1);
    assert_eq!(last_contact(&world), 1_000_500);
    world.now_ms = 1_000_900;
    world.commit_unchanged(1);
    assert_eq!(last_contact(&world), 1_000_900);
}

//! Tests that the updates sent to watching clients describe exactly how a log entry changed the
//! state.
//!
//! The row-by-row comparison runs for every entry that the tests in this crate apply.

use std::collections::BTreeMap;

use coordinator_core::{Event, FindingScope, State, StateUpdateKind};
use proto_types::ClusterId;

use crate::scenario::CoreTestWorld;

/// Maximum number of backups to compare. With more, the comparison would dominate the test time.
const BACKUPS_MAX: usize = 400;

/// A client's view of the state: a text value for each cluster and name.
type ClientStateView = BTreeMap<(Option<ClusterId>, String), String>;

fn cluster_text(row: &coordinator_core::Cluster, is_revoked: bool) -> String {
    let keys = (row.signing_key, row.epoch, row.lineage);
    format!("{} {:?} {keys:?} {:?} {is_revoked}", row.name, row.labels, row.kube_system_uid)
}

fn finding_text(row: &coordinator_core::Finding) -> String {
    format!("{:?} {:?} {} {} {:?}", row.severity, row.since, row.message, row.remedy, row.loss)
}

fn client_view(state: &State) -> Option<ClientStateView> {
    let mut mirror = ClientStateView::new();
    for row in state.clusters() {
        let party = state.principal(&coordinator_core::PrincipalId::Agent(row.id));
        let is_revoked = party.is_some_and(coordinator_core::PrincipalRow::is_revoked);
        mirror.insert((Some(row.id), String::new()), cluster_text(row, is_revoked));
        state.backups(&row.id).nth(BACKUPS_MAX).is_none().then_some(())?;
        for backup in state.backups(&row.id) {
            mirror.insert((Some(row.id), backup.sequence.to_string()), backup.index.to_string());
        }
    }
    for (key, row) in state.findings() {
        let cluster = if let FindingScope::Cluster(id) = key.scope { Some(id) } else { None };
        mirror.insert((cluster, format!("{key:?}")), finding_text(row));
    }
    Some(mirror)
}

/// Panics if an update is missing or redundant.
pub(crate) fn check(before: &State, after: &State, events: &[Event]) {
    let updates = before.watch_snapshot().updates(after);
    let is_new_log =
        |event: &Event| matches!(event, Event::Restored { .. } | Event::RecoveredByForce { .. });
    assert_eq!(updates.is_none(), events.iter().any(is_new_log), "{events:?}");
    assert_eq!(updates.is_none(), before.log_id().get() != after.log_id().get());
    let (Some(updates), Some(mut mirror), Some(expected)) =
        (updates, client_view(before), client_view(after))
    else {
        return;
    };
    let remaining = before.clusters().filter(|row| after.cluster(&row.id).is_some());
    let backups = remaining.flat_map(|row| before.backups(&row.id));
    let pruned = backups.filter(|row| after.backup(&row.cluster, row.sequence).is_none());
    assert_eq!(before.watch_snapshot().pruned_backups(&updates), pruned.collect::<Vec<_>>());
    for update in updates {
        let (row, was) = (update.cluster.as_deref(), mirror.len());
        let id = row.map(|row| row.id);
        let mut put =
            |name, text: String| assert_ne!(mirror.insert((id, name), text.clone()), Some(text));
        match &update.what {
            StateUpdateKind::Cluster { is_revoked, .. } => {
                put(String::new(), cluster_text(row.unwrap(), *is_revoked))
            }
            StateUpdateKind::Backup(backup, counts) => {
                assert_eq!(*counts, after.bundle_counts(backup));
                put(backup.sequence.to_string(), backup.index.to_string())
            }
            StateUpdateKind::Finding(key, row) => put(format!("{key:?}"), finding_text(row)),
            StateUpdateKind::FindingCleared(key, _) => {
                assert!(mirror.remove(&(id, format!("{key:?}"))).is_some())
            }
            StateUpdateKind::BackupsRemoved(sequences) => {
                for sequence in sequences {
                    mirror.remove(&(id, sequence.to_string()));
                }
                assert_eq!(was - mirror.len(), sequences.len());
            }
            StateUpdateKind::ClusterDeleted => mirror.retain(|(of, _), _| *of != id),
            StateUpdateKind::HoldReleased(sequence, hold) => {
                assert!(
                    hold.is_releasable
                        && after.holds_of(&id.unwrap()).all(|it| it != (*sequence, hold))
                );
            }
            StateUpdateKind::TaskRun(task, _, run) => {
                assert!(after.runs_of_task(*task).any(|it| it == (id.unwrap(), run)));
            }
            StateUpdateKind::Hold(sequence, hold) => {
                assert!(after.holds_of(&id.unwrap()).any(|there| there == (*sequence, hold)));
            }
        }
    }
    assert_eq!(mirror, expected);
}

/// Uses enough backups for multi-level maps, whose shared subtrees the diff skips.
#[test]
fn updates_cover_only_the_applied_entry() {
    let mut world = CoreTestWorld::with_first_backup();
    world.add_cluster(2);
    world.commit_first(2);
    for n in [1, 2].into_iter().cycle().take(BACKUPS_MAX) {
        let before = world.state.watch_snapshot();
        world.commit_unchanged(n);
        let updates = before.updates(&world.state).unwrap();
        let [update] = &updates[..] else { panic!("{updates:?}") };
        assert!(
            matches!(&update.what, StateUpdateKind::Backup(backup, _) if Some(&**backup) == world.head(n))
        );
    }
}

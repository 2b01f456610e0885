//! Tests that reading a cluster's change history skips backups that are pruned during the read.

use backup::history::{self, HistoryReader};
use backup::keys::pin_store::KnownHeads;
use backup::progress::NoProgress;
use backup::store::BackupInfo;
use proto::{ApiError, v1};
use proto_types::Code;
use sources::history::{BackupComparison, ComparedBackup, DiffDetail};

use crate::agent::fixture::AgentFixture;

#[tests::simulated]
async fn history_skips_backups_pruned_while_it_reads() {
    let mut story = AgentFixture::begin().await;
    let mut wires = Vec::new();
    for dish in ["soup", "stew", "pie", "fish", "rice"] {
        std::fs::write(story.source().join("menu"), format!("{dish}\n")).unwrap();
        wires.insert(0, story.try_backup(true).await.unwrap());
    }
    let (newest, kek, heads) = (story.open(5).await, story.kek(), KnownHeads::in_memory());
    let info = |wire| BackupInfo::from_wire(newest.info().fleet, wire).unwrap();
    let mut backups: Vec<BackupInfo> = wires.into_iter().map(info).collect();
    let reader = HistoryReader::with(&newest, vec![&kek], &heads);
    // Remove backup 3 before its manifest is read, and backup 1 before its content is read.
    let of_first = story.open(1).await.manifest().config_bundles();
    let removed: Vec<_> = of_first.into_iter().chain([backups[2].manifest]).collect();
    story.proxy.respond("ReadBundle", move |request: v1::ReadBundleRequest| {
        let is_removed = removed.iter().any(|id| id.as_bytes()[..] == request.bundle_id);
        is_removed.then(|| Err::<(), _>(ApiError::new(Code::BundleNotFound, "no such bundle")))
    });
    let named = sources::history::ItemNameMatcher::new("menu", None, &[]);
    let wanted: history::HistoryItemFilter = std::sync::Arc::new(move |item| named.matches(item));
    let (timeline, mut unread) = backup::timeline::read(
        &reader,
        &backups,
        (&wanted, None),
        &sources::history::RULES,
        &NoProgress,
    )
    .await
    .unwrap();
    let gaps: Vec<bool> = (0..4).map(|place| timeline.follows_gap(place)).collect();
    assert_eq!(gaps, [false, true, false, false]);

    let comparisons = timeline.steps.iter().map(|step| {
        let side = |place: usize| ComparedBackup {
            reader: &reader,
            info: &timeline.backups[place].info,
            beside: &[],
        };
        BackupComparison { sides: [side(step.older), side(step.newer)], pairs: &step.pairs }
    });
    let rendered =
        sources::history::render_changes(&comparisons.collect::<Vec<_>>(), DiffDetail::default())
            .await
            .unwrap();
    assert_eq!(rendered[1][0].lines, ["@@ line 1", "- stew", "+ fish"]);
    assert!(rendered[2][0].note.as_ref().unwrap().contains("backup 1:"), "{rendered:?}");

    // Only a backup that is no longer listed counts as pruned. Any other read failure is damage.
    unread.extend(rendered[2][0].unread.clone());
    backups.remove(2);
    let removed = history::take_removed(&mut unread, &backups);
    assert_eq!((removed.len(), removed[0].get(), unread.len(), unread[0].0.get()), (1, 3, 1, 1));
}

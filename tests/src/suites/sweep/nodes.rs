//! Corruption sweep against real coordinator processes.
//!
//! A stopped node with a damaged file must refuse to start or repair itself. A running node must
//! repair each damaged bundle from a peer.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::identity::Role;
use proto::v1;
use storage_testing::steps;

use super::{CorruptionOutcome, SweepRow, SweepTarget, files_below};
use crate::faults::crash_points::{bundle_files, copy_tree};
use crate::protocol::raw_cluster::scrub;
use crate::wait::{until, until_true, until_with_timeout};
use crate::{Fleet, GrpcResultExt};

/// Returns one fault of each class for a file: a flipped bit in the middle, truncation, and
/// deletion.
fn representative_faults(subject: &SweepTarget) -> Vec<(String, Option<Vec<u8>>)> {
    let used = subject.bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    // Pick a nonzero byte, so that the flipped bit affects actual data.
    let is_set = |at: &usize| subject.bytes.get(*at).is_some_and(|byte| *byte != 0);
    let middle = (0..=used / 2).rev().find(is_set).unwrap_or(0);
    let mut flipped = subject.bytes.clone();
    if let Some(byte) = flipped.get_mut(middle) {
        *byte ^= 0x10;
    }
    vec![
        (format!("byte {middle}"), Some(flipped)),
        (format!("cut to {}", used / 2), Some(subject.bytes[..used / 2].to_vec())),
        ("gone".to_owned(), None),
    ]
}

/// Damages one file of each kind on a stopped node, in three ways each, and starts the node.
///
/// Panics if the node neither refuses to start nor serves requests, or if it has lost data.
pub async fn sweep_stopped(fleet: &mut Fleet, id: u64) -> Vec<SweepRow> {
    let mut rows: Vec<SweepRow> = Vec::new();
    let kept = fleet.scratch("kept").join("data");
    let data = fleet.node(id).data().to_owned();
    let stop_and_keep = async |fleet: &mut Fleet| {
        if fleet.node(id).is_running() {
            assert!(fleet.node_mut(id).stop().await.success());
        }
        let _ = std::fs::remove_dir_all(&kept);
        copy_tree(&data, &kept);
    };
    stop_and_keep(fleet).await;
    let kind_of = |path: &Path| {
        let is_ledger = path.starts_with(data.join("ledger"));
        if is_ledger { "ledger".to_owned() } else { steps::kind(path) }
    };
    let kinds: BTreeSet<String> =
        files_below(&data).iter().map(|(path, _)| kind_of(path)).collect();
    for kind in kinds.into_iter().filter(|kind| !["LOCK", "next segment"].contains(&&**kind)) {
        let mut row = SweepRow::new(&format!("{kind}, on a real node"));
        row.files = 1;
        for number in 0..3 {
            // Files are sorted, so this picks the newest segment or snapshot.
            let mut files = files_below(&data);
            files.retain(|(path, _)| kind_of(path) == kind);
            let found = if kind == "ledger" { files.into_iter().next() } else { files.pop() };
            let (path, bytes) = found.unwrap_or_else(|| panic!("there is no {kind} any more"));
            let (fault, content) =
                representative_faults(&SweepTarget::new(&path, bytes)).swap_remove(number);
            match content {
                Some(bytes) => std::fs::write(&path, bytes).expect("written"),
                None => std::fs::remove_file(&path).expect("removed"),
            }
            let verdict = start(fleet, id).await;
            if verdict == CorruptionOutcome::Refused {
                fleet.node_mut(id).forget();
                std::fs::remove_dir_all(&data).expect("removed");
                copy_tree(&kept, &data);
            } else {
                // Take a new copy, so that a later restore does not lose what the node has
                // acknowledged since.
                stop_and_keep(fleet).await;
            }
            row.count(&fault, verdict);
        }
        rows.push(row);
    }
    fleet.start_node(id).await;
    rows
}

/// Starts a node with a damaged directory and classifies the outcome.
async fn start(fleet: &mut Fleet, id: u64) -> CorruptionOutcome {
    fleet.node_mut(id).start();
    let viewer = fleet.user(Role::Viewer);
    let address = fleet.address(id);
    let refused = until(&format!("node {id} serves or refuses"), async || {
        if let Some(status) = fleet.node_mut(id).exit_status() {
            assert!(!status.success(), "it ended with {status}");
            return Some(true);
        }
        let request = v1::GetStatusRequest { stale: false, brief: false };
        viewer.fleet(&address).get_status(request).await.answer().ok().map(|_| false)
    })
    .await;
    if refused {
        let log_text = fleet.node(id).log().tail();
        assert!(
            log_text.contains("DAMAGED") || log_text.contains("damaged"),
            "it ended in other words: {log_text}"
        );
        return CorruptionOutcome::Refused;
    }
    fleet.caught_up(id).await;
    scrub(&fleet.user(Role::Operator), &address).await.expect("a scrub");
    until_true(&format!("node {id} holds all"), async || {
        let status = fleet.status(id).await;
        status.nodes.iter().any(|node| node.node_id == id && node.missing_bundles == 0)
    })
    .await;
    CorruptionOutcome::Repaired
}

/// Replaces a node that refused to start because of a damaged log, and waits until the new node has
/// all bundles. Returns the new node's ID.
pub async fn replace_node(fleet: &mut Fleet, id: u64) -> u64 {
    let admin = fleet.admin_cli();
    admin.json(&["node", "remove", &format!("coordinator-{id}")]).await;
    let new = fleet.add_node().await;
    admin.json(&["node", "promote", &format!("coordinator-{new}")]).await;
    until_true("the new one holds all", async || {
        let status = fleet.status(new).await;
        status.nodes.iter().any(|node| node.node_id == new && node.missing_bundles == 0)
    })
    .await;
    new
}

/// Damages every bundle on a running node with varying faults, runs a scrub, and checks that each
/// bundle is repaired. Repeats this `rounds` times with different faults.
pub async fn sweep_bundles(fleet: &Fleet, id: u64, rounds: usize) -> SweepRow {
    let mut row = SweepRow::new("bundle, on a running node with good peers");
    let files: Vec<(PathBuf, Vec<u8>)> = bundle_files(fleet, id)
        .into_iter()
        .map(|path| {
            let bytes = std::fs::read(&path).expect("a bundle");
            (path, bytes)
        })
        .collect();
    row.files = files.len() as u64;
    let operator = fleet.user(Role::Operator);
    for round in 0..rounds {
        let mut injected: Vec<(String, &Path)> = Vec::new();
        for (number, (path, bytes)) in files.iter().enumerate() {
            let mut subject = SweepTarget::new(path, bytes.clone());
            subject.other = Some(files[(number + 1) % files.len()].clone());
            // Rotate through the fault classes, with only a sample of the single-byte faults.
            let mut faults = subject.faults(bytes.len().div_ceil(16));
            faults.retain(|(name, changes)| changes.len() == 1 && !name.starts_with("twice"));
            let (fault, changes) = faults.swap_remove((round * 7 + number) % faults.len());
            match &changes[0].1 {
                Some(bytes) => std::fs::write(path, bytes).expect("written"),
                None => std::fs::remove_file(path).expect("removed"),
            }
            injected.push((fault, path));
        }
        scrub(&operator, &fleet.address(id)).await.expect("a scrub");
        let is_whole = |(path, bytes): &(PathBuf, Vec<u8>)| {
            std::fs::read(path).is_ok_and(|found| found == *bytes)
        };
        until_with_timeout(Duration::from_secs(90), "every bundle is repaired", async || {
            files.iter().all(is_whole).then_some(())
        })
        .await;
        for (fault, path) in injected {
            row.count(&format!("{}: {fault}", path.display()), CorruptionOutcome::Repaired);
        }
    }
    row
}

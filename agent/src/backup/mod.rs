//! The backup pipeline: lists the sources, compares them with the previous backup, reads and
//! encrypts the changes, verifies that the keys are complete (invariant B4), uploads and commits.
//!
//! A run that ends early commits nothing.

mod ack_journal;
mod assemble;
mod base_manifest;
mod changes;
mod config_digests;
mod decide;
mod engine;
mod files;
mod findings;
mod findings_client;
#[cfg(test)]
mod fixed_key_tests;
mod loss;
pub(crate) mod notifier;
mod previous;
mod readings;
mod version_cache;

use std::collections::BTreeSet;

use backup::source::ChangeWatchers;
use bundle::OpenError;
use proto::v1;

pub use crate::backup_error::BackupError;
pub use engine::{AccessWork, BackupOrigin, BackupRequest, Engine, EngineStatus, saved_access_log};

/// Returns the sources from which a backup could read nothing new.
pub(crate) fn failed_sources(backup: &v1::Point) -> impl Iterator<Item = &str> {
    sources_in(backup, v1::ProofState::Failed)
}

/// Returns the sources for which a backup has missing or outdated items.
pub(crate) fn incomplete_sources(backup: &v1::Point) -> impl Iterator<Item = &str> {
    sources_in(backup, v1::ProofState::Unproved)
}

/// Records with the watchers whether a backup has their changes. Returns its incomplete sources, or
/// `None` if it must be retried.
pub(crate) fn settle_changes(
    followers: &ChangeWatchers,
    backup: Option<&v1::Point>,
) -> Option<BTreeSet<String>> {
    match backup {
        Some(backup) => {
            let is_read = |name: &String| failed_sources(backup).all(|failed| failed != name);
            followers.iter().filter(|it| is_read(it.0)).for_each(|it| it.1.committed());
            // A disconnected watcher triggers a backup when it reconnects.
            let failed = failed_sources(backup).filter_map(|source| followers.get(source));
            let missing: Vec<_> = failed.filter(|follower| !follower.is_stale()).collect();
            missing.iter().for_each(|follower| follower.requeue());
            let incomplete = incomplete_sources(backup).map(str::to_owned).collect();
            missing.is_empty().then_some(incomplete)
        }
        None => {
            followers.values().for_each(|follower| follower.requeue());
            None
        }
    }
}

fn sources_in(backup: &v1::Point, state: v1::ProofState) -> impl Iterator<Item = &str> {
    let found = backup.proofs.iter().filter(move |status| status.state == i32::from(state));
    found.map(|status| status.source.as_str())
}

fn open_error(what: &'static str) -> impl FnOnce(OpenError) -> BackupError {
    move |source| BackupError::Open { what, source: Box::new(source) }
}

//! Notifies the sources' background monitors (guards) of each new backup, and tracks the time of
//! the newest complete backup.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use backup::source::{BackupListener, ObservedBackup, SourceGuard};
use bundle::Completeness;
use proto_types::LogTime;

/// Notifies listeners of backups that were acknowledged or found on the coordinators.
#[derive(Default)]
pub(crate) struct BackupNotifier(Mutex<BackupNotifierState>);

#[derive(Default)]
struct BackupNotifierState {
    /// `None` until the listeners are registered.
    listeners: Option<Vec<Arc<dyn BackupListener>>>,
    /// The newest backup, kept only until the listeners are registered because it holds the full
    /// item list.
    newest: Option<ObservedBackup>,
    /// Commit time of the newest complete backup.
    last_complete: Option<LogTime>,
}

impl BackupNotifier {
    fn state(&self) -> MutexGuard<'_, BackupNotifierState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, backup: ObservedBackup) {
        let mut state = self.state();
        let is_complete = backup
            .manifest
            .source_statuses
            .iter()
            .all(|status| status.state == Completeness::Complete);
        if is_complete && !backup.manifest.source_statuses.is_empty() {
            crate::health::telemetry::record_complete_backup(backup.committed);
        }
        // Skip partial backups: frequent cluster changes would make a stale export look recent.
        if is_complete && !backup.is_partial {
            state.last_complete = state.last_complete.max(Some(backup.committed));
        }
        match &state.listeners {
            Some(listeners) => listeners.iter().for_each(|listener| listener.on_backup(&backup)),
            None => state.newest = Some(backup),
        }
    }

    /// Registers the guards' listeners. `last_complete` is the time of the last complete backup, as saved
    /// by an earlier run.
    pub(crate) fn listen(&self, guards: &[Box<dyn SourceGuard>], last_complete: Option<LogTime>) {
        let mut state = self.state();
        state.last_complete = state.last_complete.max(last_complete);
        let listeners: Vec<_> = guards.iter().map(|guard| guard.listener()).collect();
        if let Some(newest) = state.newest.take() {
            listeners.iter().for_each(|listener| listener.on_backup(&newest));
        }
        state.listeners = Some(listeners);
    }

    pub(crate) fn last_complete(&self) -> Option<LogTime> {
        self.state().last_complete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_of_age_ignore_partial_backups() {
        let (backups, sequence) = (BackupNotifier::default(), proto_types::Sequence::new(1));
        let manifest = Arc::new(bundle::Manifest {
            sequence,
            key_bundle: proto_types::BundleId::ZERO,
            form: bundle::ManifestForm::Full,
            totals: bundle::ManifestTotals::of(&[]),
            items: Vec::new(),
            source_statuses: Vec::new(),
            metadata: Default::default(),
            readings: Vec::new(),
        });
        for (millis, is_partial) in [(1, false), (2, true)] {
            let (committed, manifest) = (LogTime::from_millis(millis), manifest.clone());
            backups.add(ObservedBackup { sequence, committed, manifest, is_partial });
        }
        assert_eq!(backups.last_complete(), Some(LogTime::from_millis(1)));
    }
}

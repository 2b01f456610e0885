//! Notifies the sources' background monitors (guards) of each new backup, and tracks the time of
//! the newest complete backup.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bundle::ProofState;
use point::source::{ObservedPoint, PointListener, SourceGuard};
use proto_types::LogTime;

/// Notifies listeners of backups that were acknowledged or found on the coordinators.
#[derive(Default)]
pub(crate) struct BackupNotifier(Mutex<BackupNotifierState>);

#[derive(Default)]
struct BackupNotifierState {
    /// `None` until the listeners are registered.
    listeners: Option<Vec<Arc<dyn PointListener>>>,
    /// The newest backup, kept only until the listeners are registered because it holds the full
    /// item list.
    newest: Option<ObservedPoint>,
    /// Commit time of the newest complete backup.
    proved: Option<LogTime>,
}

impl BackupNotifier {
    fn state(&self) -> MutexGuard<'_, BackupNotifierState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, point: ObservedPoint) {
        let mut state = self.state();
        let is_proved = point.manifest.proofs.iter().all(|proof| proof.state == ProofState::Proved);
        if is_proved && !point.manifest.proofs.is_empty() {
            crate::health::telemetry::record_complete_backup(point.committed);
        }
        // Skip partial backups: frequent cluster changes would make a stale export look recent.
        if is_proved && !point.is_partial {
            state.proved = state.proved.max(Some(point.committed));
        }
        match &state.listeners {
            Some(listeners) => listeners.iter().for_each(|listener| listener.on_point(&point)),
            None => state.newest = Some(point),
        }
    }

    /// Registers the guards' listeners. `proved` is the time of the last complete backup, as saved
    /// by an earlier run.
    pub(crate) fn listen(&self, guards: &[Box<dyn SourceGuard>], proved: Option<LogTime>) {
        let mut state = self.state();
        state.proved = state.proved.max(proved);
        let listeners: Vec<_> = guards.iter().map(|guard| guard.listener()).collect();
        if let Some(newest) = state.newest.take() {
            listeners.iter().for_each(|listener| listener.on_point(&newest));
        }
        state.listeners = Some(listeners);
    }

    pub(crate) fn last_complete(&self) -> Option<LogTime> {
        self.state().proved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_of_age_ignore_partial_backups() {
        let (points, sequence) = (BackupNotifier::default(), proto_types::Sequence::new(1));
        let manifest = Arc::new(bundle::Manifest {
            sequence,
            key_bundle: proto_types::BundleId::ZERO,
            form: bundle::ManifestForm::Full,
            totals: bundle::ManifestTotals::of(&[]),
            items: Vec::new(),
            proofs: Vec::new(),
            metadata: Default::default(),
        });
        for (millis, is_partial) in [(1, false), (2, true)] {
            let (committed, manifest) = (LogTime::from_millis(millis), manifest.clone());
            points.add(ObservedPoint { sequence, committed, manifest, is_partial });
        }
        assert_eq!(points.last_complete(), Some(LogTime::from_millis(1)));
    }
}

//! Tracks how much of a controller's state recent backups contain, using manifests that the agent
//! already has.

use std::sync::{Arc, Mutex, PoisonError};

use backup::source::{BackupListener, ObservedBackup};
use bundle::{Completeness, Item, Manifest};
use proto_types::Sequence;

use super::internal_state::{BackedUpState, InternalState};
use crate::MonitoredController;

/// The backup coverage of one controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct BackupCoverage {
    /// The newest complete backup seen with the controller's objects, and their number.
    pub(crate) backup: Option<(Sequence, u64)>,
    /// For a controller with internal state, the newest backup in which that state's source is
    /// complete.
    pub(crate) exported: Option<Sequence>,
    /// The newest backup seen, regardless of its content.
    pub(crate) newest: Option<Sequence>,
    /// Whether any backup seen contains the key Secret. `None` if no such Secret is configured or
    /// no backup has been seen.
    pub(crate) key_secret: Option<bool>,
    /// For a controller with internal state, whether the newest backup contains its initial
    /// configuration.
    pub(crate) init_config: Option<bool>,
}

impl BackupCoverage {
    fn update(
        &mut self,
        backup: Sequence,
        BackedUpState { things, key_secret, init_config }: BackedUpState,
    ) {
        // A backup without the Secret does not invalidate earlier backups that have it.
        self.key_secret = self.key_secret.filter(|is| *is).or(key_secret);
        self.init_config = init_config;
        self.newest = self.newest.max(Some(backup));
        if things > 0 {
            self.backup = self.backup.max(Some((backup, things)));
        }
    }
}

/// Maintains a controller's backup coverage.
pub(super) struct CoverageTracker {
    source: String,
    controller: MonitoredController,
    own: Option<Arc<dyn InternalState>>,
    holding: Mutex<BackupCoverage>,
}

impl CoverageTracker {
    /// Creates the tracker. `has_key_secret` comes from the state that the previous agent
    /// persisted.
    pub(super) fn new(
        source: &str,
        controller: &MonitoredController,
        own: Option<Arc<dyn InternalState>>,
        has_key_secret: bool,
    ) -> Self {
        let has = has_key_secret && (controller.key_secret.is_some() || own.is_some());
        let holding =
            BackupCoverage { key_secret: has.then_some(true), ..BackupCoverage::default() };
        let (source, controller) = (source.to_owned(), controller.clone());
        Self { source, controller, own, holding: Mutex::new(holding) }
    }

    fn is_complete(&self, manifest: &Manifest) -> bool {
        let mut source_statuses = manifest.source_statuses.iter();
        source_statuses
            .any(|status| status.source == self.source && status.state == Completeness::Complete)
    }

    fn coverage_in(&self, manifest: &Manifest) -> BackedUpState {
        if let Some(own) = &self.own {
            return own.coverage_in(manifest);
        }
        let items = || manifest.items.iter().filter(|item| item.key.source == self.source);
        let is_owned = |item: &&Item| self.controller.owns(&item.key.path);
        let things =
            if self.is_complete(manifest) { items().filter(is_owned).count() as u64 } else { 0 };
        let key_secret = self.controller.key_secret.as_ref().map(|name| {
            let path = name.path();
            items().any(|item| item.key.path == path)
        });
        BackedUpState { things, key_secret, init_config: None }
    }

    /// Returns whether [`Self::record_earlier`] needs the item.
    pub(super) fn is_relevant(&self, item: &Item) -> bool {
        if let Some(own) = &self.own {
            return own.is_relevant(item);
        }
        let mut key_secret = self.controller.key_secret.iter();
        item.key.source == self.source
            && (self.controller.owns(&item.key.path)
                || key_secret.any(|it| it.path() == item.key.path))
    }

    /// Records a backup taken before this agent started, and returns the number of the controller's
    /// objects in it. Returns `None` if the backup is inconclusive. A backup never proves that
    /// internal state was removed.
    pub(super) fn record_earlier(&self, manifest: &Manifest) -> Option<u64> {
        let BackedUpState { things, key_secret, .. } = self.coverage_in(manifest);
        if key_secret == Some(true) {
            self.holding.lock().unwrap_or_else(PoisonError::into_inner).key_secret = key_secret;
        }
        (things > 0 || (self.own.is_none() && self.is_complete(manifest))).then_some(things)
    }

    pub(super) fn get(&self) -> BackupCoverage {
        *self.holding.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BackupListener for CoverageTracker {
    fn on_backup(&self, backup: &ObservedBackup) {
        let held = self.coverage_in(&backup.manifest);
        let mut holding = self.holding.lock().unwrap_or_else(PoisonError::into_inner);
        if self.own.is_some() && held.things > 0 && self.is_complete(&backup.manifest) {
            holding.exported = holding.exported.max(Some(backup.sequence));
        }
        holding.update(backup.sequence, held);
    }
}

#[cfg(test)]
mod tests {
    use backup::patterns::Patterns;
    use bundle::{FileTime, ItemKey, ItemKind, ManifestForm, ManifestTotals, SourceStatus};
    use proto_types::{BundleId, LogTime};

    use super::*;
    use crate::{AutoRestore, ObjectName};

    fn name(path: &str) -> ObjectName {
        ObjectName::parse(path.as_bytes()).unwrap()
    }

    fn controller() -> MonitoredController {
        MonitoredController {
            name: "nv".to_owned(),
            workload: name("apps/Deployment/nv/nv"),
            objects: Patterns::new(&["core/ConfigMap/nv/**"]).unwrap(),
            defaults: Patterns::default(),
            init_config: None,
            key_secret: Some(name("core/Secret/nv/store")),
            auto_restore: AutoRestore::Never,
        }
    }

    fn manifest(paths: &[&str], state: Completeness) -> Manifest {
        let item = |path: &&str| Item {
            key: ItemKey { source: "kubernetes".to_owned(), path: path.as_bytes().to_vec() },
            kind: ItemKind::Object,
            mode: 0,
            uid: 0,
            gid: 0,
            modified: FileTime { seconds: 0, nanos: 0 },
            link_target: Vec::new(),
            hard_link: None,
            xattrs: Vec::new(),
            field_managers: Box::default(),
            size: 0,
            content: Vec::new(),
        };
        let items: Vec<Item> = paths.iter().map(item).collect();
        Manifest {
            sequence: Sequence::new(1),
            key_bundle: BundleId::ZERO,
            form: ManifestForm::Full,
            totals: ManifestTotals::of(&items),
            items,
            source_statuses: vec![SourceStatus { source: "kubernetes".to_owned(), state }],
            metadata: Default::default(),
            readings: Vec::new(),
        }
    }

    #[test]
    fn kubernetes_a_key_secret_stays_covered_once_backed_up() {
        let record = CoverageTracker::new("kubernetes", &controller(), None, false);
        let note = |number, paths: &[&str], state| {
            let manifest = std::sync::Arc::new(manifest(paths, state));
            let (sequence, committed) = (Sequence::new(number), LogTime::ZERO);
            let backup = ObservedBackup { sequence, committed, manifest, is_partial: false };
            record.on_backup(&backup);
            let holding = record.get();
            (holding.key_secret, holding.backup.map(|(backup, objects)| (backup.get(), objects)))
        };
        assert_eq!(
            note(1, &["core/ConfigMap/nv/a"], Completeness::Complete),
            (Some(false), Some((1, 1)))
        );
        assert_eq!(
            note(2, &["core/Secret/nv/store"], Completeness::Complete),
            (Some(true), Some((1, 1)))
        );
        let away = || Completeness::Failed("out of reach".to_owned());
        assert_eq!(note(3, &["core/ConfigMap/nv/a"], away()), (Some(true), Some((1, 1))));
        // The previous agent had already seen the Secret.
        assert_eq!(
            CoverageTracker::new("kubernetes", &controller(), None, true).get().key_secret,
            Some(true)
        );
    }
}

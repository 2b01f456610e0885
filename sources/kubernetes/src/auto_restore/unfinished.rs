//! Tracks automatic restores that were started but not completed, because objects were rejected or
//! the agent stopped.
//!
//! Such a controller is no longer empty but is still missing objects. A file in the agent's state
//! directory records the restore from before the first write until after the last.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use backup::files::HomeError;
use backup::restore::RestoreAction;
use proto_types::Sequence;
use serde::{Deserialize, Serialize};

const FILE: &str = "restoring.json";
const VERSION: u32 = 1;
/// Maximum number of attempts before a user must intervene. With backoff, they take about an hour.
const TRIES_MAX: u32 = 8;
/// Maximum age of a restore. After this time, users are assumed to have moved on from the partial
/// state.
const AGE_MAX_MILLIS: u64 = 24 * 60 * 60 * 1000;

/// The progress of an unfinished restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct UnfinishedRestore {
    /// The backup being restored.
    #[serde(rename = "point")]
    pub(super) backup: Sequence,
    /// The backup that contains the state before the first attempt.
    pub(super) safety: Sequence,
    /// Paths of the objects that were not restored, or `None` if they are unknown.
    pub(super) left: Option<BTreeSet<String>>,
    /// Number of objects written.
    pub(super) written: usize,
    pub(super) tries: u32,
    /// Start of the first attempt, in milliseconds since the Unix epoch.
    pub(super) begun_ms: u64,
}

impl UnfinishedRestore {
    /// Returns whether the restore should be abandoned.
    pub(super) const fn is_exhausted(&self, now_ms: u64) -> bool {
        self.tries >= TRIES_MAX || now_ms.saturating_sub(self.begun_ms) > AGE_MAX_MILLIS
    }

    /// Restricts the action for an object. An existing object is overwritten only if
    /// `may_overwrite` is set. An object that an earlier attempt restored is not recreated, because
    /// it was since deleted on purpose.
    pub(super) fn restrict(
        &self,
        path: &str,
        action: RestoreAction,
        may_overwrite: bool,
    ) -> RestoreAction {
        let is_left = self.left.as_ref().is_none_or(|left| left.contains(path));
        match action {
            RestoreAction::Create if !is_left => RestoreAction::Skip,
            RestoreAction::Overwrite if !is_left || !may_overwrite => RestoreAction::Skip,
            _ => action,
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RestoreJournalFile {
    version: u32,
    /// Keyed by controller label.
    restores: BTreeMap<String, UnfinishedRestore>,
}

/// The file that records unfinished restores. Its methods block, so do not call them on async
/// threads.
#[derive(Clone)]
pub(super) struct RestoreJournal(PathBuf);

impl RestoreJournal {
    pub(super) fn at(directory: &Path) -> Self {
        Self(backup::files::state_files::versioned_path(directory, FILE, VERSION))
    }

    /// Returns all records. An unreadable file is treated as empty; the backups are unaffected.
    pub(super) fn all(&self) -> BTreeMap<String, UnfinishedRestore> {
        let Ok(bytes) = std::fs::read(&self.0) else { return BTreeMap::new() };
        match serde_json::from_slice::<RestoreJournalFile>(&bytes) {
            Ok(file) if file.version == VERSION => file.restores,
            Ok(_) | Err(_) => {
                tracing::warn!("cannot read the record of unfinished restores");
                BTreeMap::new()
            }
        }
    }

    /// Returns the records of the given controllers of a source. Records of the source's other
    /// controllers are deleted, because those are no longer restored automatically.
    pub(super) fn for_source(
        &self,
        source: &str,
        labels: &BTreeSet<String>,
    ) -> BTreeMap<String, UnfinishedRestore> {
        let mut restores = self.all();
        let is_own = |label: &String| label.split_once('/').is_some_and(|(name, _)| name == source);
        restores.retain(|label, _| is_own(label));
        let others: Vec<_> = restores.keys().filter(|it| !labels.contains(*it)).cloned().collect();
        for label in others {
            restores.remove(&label);
            if let Err(error) = self.record(&label, None) {
                tracing::warn!(%error, "cannot remove the record of an obsolete restore");
            }
        }
        restores
    }

    /// Saves the progress of a controller's restore, or removes the record if `None`.
    pub(super) fn record(
        &self,
        label: &str,
        progress: Option<&UnfinishedRestore>,
    ) -> Result<(), HomeError> {
        let mut restores = self.all();
        match progress {
            Some(unfinished) => restores.insert(label.to_owned(), unfinished.clone()),
            None => restores.remove(label),
        };
        let file = RestoreJournalFile { version: VERSION, restores };
        backup::files::replace(&self.0, &serde_json::to_vec(&file).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::RestoreAction::{Create, Overwrite, Refused, Skip, Unchanged};
    use super::*;

    fn unfinished(left: Option<&str>) -> UnfinishedRestore {
        UnfinishedRestore {
            backup: Sequence::new(7),
            safety: Sequence::new(9),
            left: left.map(|path| BTreeSet::from([path.to_owned()])),
            written: 0,
            tries: 1,
            begun_ms: 1000,
        }
    }

    #[test]
    fn kubernetes_another_attempt_preserves_later_changes() {
        let (all, one) = (unfinished(None), unfinished(Some("a")));
        for (unfinished, path, action, may_overwrite, expected) in [
            (&all, "a", Create, false, Create),
            (&all, "a", Overwrite, false, Skip),
            (&all, "a", Overwrite, true, Overwrite),
            (&one, "a", Create, false, Create),
            (&one, "a", Overwrite, true, Overwrite),
            (&one, "b", Create, false, Skip),
            (&one, "b", Overwrite, true, Skip),
            (&one, "b", Unchanged, true, Unchanged),
            (&one, "b", Refused, true, Refused),
        ] {
            let found = unfinished.restrict(path, action, may_overwrite);
            assert_eq!(found, expected, "{unfinished:?} {path} {action:?}");
        }
    }

    #[test]
    fn kubernetes_tries_are_limited_by_count_and_age() {
        let day_ms = 86_400_000;
        for (tries, now_ms, expected) in
            [(7, 1000 + day_ms, false), (8, 1000, true), (1, 1001 + day_ms, true), (1, 0, false)]
        {
            let found = UnfinishedRestore { tries, ..unfinished(None) }.is_exhausted(now_ms);
            assert_eq!(found, expected, "{tries} {now_ms}");
        }
    }

    #[test]
    fn kubernetes_restores_are_recorded_until_they_finish() {
        let directory = tempfile::tempdir().unwrap();
        let begun = RestoreJournal::at(directory.path());
        assert!(begun.all().is_empty());
        begun.record("kubernetes/a", Some(&unfinished(Some("x")))).unwrap();
        begun.record("kubernetes/b", Some(&unfinished(None))).unwrap();
        begun.record("kubernetes/b", None).unwrap();
        let expected = BTreeMap::from([("kubernetes/a".to_owned(), unfinished(Some("x")))]);
        assert_eq!(RestoreJournal::at(directory.path()).all(), expected);
        // This format must stay stable. See `docs/formats.md`.
        let text = std::fs::read_to_string(directory.path().join(FILE)).unwrap();
        assert_eq!(
            text,
            r#"{"version":1,"restores":{"kubernetes/a":{"point":7,"safety":9,"left":["x"],"written":0,"tries":1,"begun_ms":1000}}}"#
        );
        assert_eq!(
            begun.for_source("kubernetes", &BTreeSet::from(["kubernetes/a".to_owned()])),
            expected
        );
        assert!(begun.for_source("other", &BTreeSet::new()).is_empty() && !begun.all().is_empty());
        assert!(
            begun.for_source("kubernetes", &BTreeSet::new()).is_empty() && begun.all().is_empty()
        );
        std::fs::write(directory.path().join(FILE), "{").unwrap();
        assert!(begun.all().is_empty());
    }
}

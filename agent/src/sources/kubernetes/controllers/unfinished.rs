//! Tracks automatic restores that were started but not completed, because objects were rejected or
//! the agent stopped.
//!
//! Such a controller is no longer empty but is still missing objects. A file in the agent's state
//! directory records the restore from before the first write until after the last.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proto_types::Sequence;
use serde::{Deserialize, Serialize};

use crate::home::{self, HomeError};
use crate::restore::Action;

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
pub(crate) struct Unfinished {
    /// The backup being restored.
    pub(super) point: Sequence,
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

impl Unfinished {
    /// Returns whether the restore should be abandoned.
    pub(super) const fn is_over(&self, now_ms: u64) -> bool {
        self.tries >= TRIES_MAX || now_ms.saturating_sub(self.begun_ms) > AGE_MAX_MILLIS
    }

    /// Restricts the action for an object. An existing object is overwritten only if `gives_way` is
    /// set. An object that an earlier attempt restored is not recreated, because it was since
    /// deleted on purpose.
    pub(super) fn narrow(&self, path: &str, action: Action, gives_way: bool) -> Action {
        let is_left = self.left.as_ref().is_none_or(|left| left.contains(path));
        match action {
            Action::Create if !is_left => Action::Skip,
            Action::Overwrite if !is_left || !gives_way => Action::Skip,
            _ => action,
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Noted {
    version: u32,
    /// Keyed by controller label.
    restores: BTreeMap<String, Unfinished>,
}

/// The file that records unfinished restores. Its methods block, so do not call them on async
/// threads.
#[derive(Clone)]
pub(super) struct Begun(PathBuf);

impl Begun {
    pub(super) fn at(directory: &Path) -> Self {
        Self(crate::notes::place(directory, FILE, VERSION))
    }

    /// Returns all records. An unreadable file is treated as empty; the backups are unaffected.
    pub(super) fn all(&self) -> BTreeMap<String, Unfinished> {
        let Ok(bytes) = std::fs::read(&self.0) else { return BTreeMap::new() };
        match serde_json::from_slice::<Noted>(&bytes) {
            Ok(noted) if noted.version == VERSION => noted.restores,
            Ok(_) | Err(_) => {
                tracing::warn!("cannot read the record of unfinished restores");
                BTreeMap::new()
            }
        }
    }

    /// Returns the records of the given controllers of a source. Records of the source's other
    /// controllers are deleted, because those are no longer restored automatically.
    pub(super) fn of(
        &self,
        source: &str,
        labels: &BTreeSet<String>,
    ) -> BTreeMap<String, Unfinished> {
        let mut restores = self.all();
        let is_its = |label: &String| label.split_once('/').is_some_and(|(of, _)| of == source);
        restores.retain(|label, _| is_its(label));
        let others: Vec<_> = restores.keys().filter(|of| !labels.contains(*of)).cloned().collect();
        for label in others {
            restores.remove(&label);
            if let Err(error) = self.note(&label, None) {
                tracing::warn!(%error, "cannot remove the record of an obsolete restore");
            }
        }
        restores
    }

    /// Saves the progress of a controller's restore, or removes the record if `None`.
    pub(super) fn note(&self, label: &str, is: Option<&Unfinished>) -> Result<(), HomeError> {
        let mut restores = self.all();
        match is {
            Some(unfinished) => restores.insert(label.to_owned(), unfinished.clone()),
            None => restores.remove(label),
        };
        let noted = Noted { version: VERSION, restores };
        home::replace(&self.0, &serde_json::to_vec(&noted).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Create, Overwrite, Refused, Skip, Unchanged};
    use super::*;

    fn unfinished(left: Option<&str>) -> Unfinished {
        Unfinished {
            point: Sequence::new(7),
            safety: Sequence::new(9),
            left: left.map(|path| BTreeSet::from([path.to_owned()])),
            written: 0,
            tries: 1,
            begun_ms: 1000,
        }
    }

    #[test]
    fn kubernetes_another_try_leaves_alone_what_was_changed_since() {
        let (all, one) = (unfinished(None), unfinished(Some("a")));
        for (unfinished, path, action, gives_way, expected) in [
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
            let found = unfinished.narrow(path, action, gives_way);
            assert_eq!(found, expected, "{unfinished:?} {path} {action:?}");
        }
    }

    #[test]
    fn kubernetes_tries_end_after_a_while() {
        let day_ms = 86_400_000;
        for (tries, now_ms, expected) in
            [(7, 1000 + day_ms, false), (8, 1000, true), (1, 1001 + day_ms, true), (1, 0, false)]
        {
            let found = Unfinished { tries, ..unfinished(None) }.is_over(now_ms);
            assert_eq!(found, expected, "{tries} {now_ms}");
        }
    }

    #[test]
    fn kubernetes_restores_that_were_begun_are_noted_until_they_end() {
        let directory = tempfile::tempdir().unwrap();
        let begun = Begun::at(directory.path());
        assert!(begun.all().is_empty());
        begun.note("kubernetes/a", Some(&unfinished(Some("x")))).unwrap();
        begun.note("kubernetes/b", Some(&unfinished(None))).unwrap();
        begun.note("kubernetes/b", None).unwrap();
        let expected = BTreeMap::from([("kubernetes/a".to_owned(), unfinished(Some("x")))]);
        assert_eq!(Begun::at(directory.path()).all(), expected);
        // This format must stay stable. See `docs/formats.md`.
        let text = std::fs::read_to_string(directory.path().join(FILE)).unwrap();
        assert_eq!(
            text,
            r#"{"version":1,"restores":{"kubernetes/a":{"point":7,"safety":9,"left":["x"],"written":0,"tries":1,"begun_ms":1000}}}"#
        );
        assert_eq!(begun.of("kubernetes", &BTreeSet::from(["kubernetes/a".to_owned()])), expected);
        assert!(begun.of("other", &BTreeSet::new()).is_empty() && !begun.all().is_empty());
        assert!(begun.of("kubernetes", &BTreeSet::new()).is_empty() && begun.all().is_empty());
        std::fs::write(directory.path().join(FILE), "{").unwrap();
        assert!(begun.all().is_empty());
    }
}

//! What guards remember while the agent does not run: a small file beside its keys. One that is lost
//! costs little: points and findings say most of it again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proto::env::Env;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::home;
use crate::waits::Waits;

const FILE: &str = "controllers.json";
const VERSION: u32 = 1;

/// What is remembered.
#[derive(Serialize, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub(super) struct Known {
    pub(super) version: u32,
    /// What each guard noted, by its label. The first ones were of controllers.
    pub(super) controllers: BTreeMap<String, Value>,
    /// Kind and subject of findings that stand.
    pub(super) told: BTreeSet<(String, String)>,
    /// Where older agents noted the `key_secret` of a controller.
    #[serde(default, skip_serializing)]
    pub(super) key_secrets: BTreeSet<String>,
    /// When the newest proved point was committed, in milliseconds since 1970.
    pub(super) proved_ms: Option<u64>,
    /// When an agent of this directory looked first.
    pub(super) since_ms: Option<u64>,
}

/// The file, and what is in it.
pub(super) struct Notes {
    path: PathBuf,
    known: Known,
    /// On a full disk each look tries to write.
    failures: Waits,
}

impl Notes {
    pub(super) async fn load(env: &Env, directory: &Path) -> Self {
        let path = crate::notes::place(directory, FILE, VERSION);
        let file = path.clone();
        let read = env.blocking("read controller watch state", move || std::fs::read(file)).await;
        let known = match read.map(|read| read.map(|bytes| serde_json::from_slice::<Known>(&bytes)))
        {
            Ok(Ok(Ok(known))) if known.version == VERSION => known,
            Ok(Ok(Ok(_) | Err(_))) => {
                tracing::warn!(
                    "cannot read the saved controller watch state; starting with empty state"
                );
                Known::default()
            }
            // There are none yet.
            Ok(Err(_)) | Err(_) => Known::default(),
        };
        Self { path, known, failures: Waits::new("controller watch state", env.clock.clone()) }
    }

    /// What each guard noted.
    pub(super) fn guards(&self) -> BTreeMap<String, Value> {
        let mut notes = self.known.controllers.clone();
        for (label, notes) in &mut notes {
            if let Some(notes) = notes.as_object_mut()
                && self.known.key_secrets.contains(label)
            {
                notes.insert("key_secret".to_owned(), true.into());
            }
        }
        notes
    }

    pub(super) const fn known(&self) -> &Known {
        &self.known
    }

    pub(super) fn told(&self) -> impl Iterator<Item = (String, String)> {
        self.known.told.iter().cloned()
    }

    /// Writes what is new.
    pub(super) async fn note(&mut self, env: &Env, now: Known) {
        if now == self.known {
            return;
        }
        let (path, bytes) = (self.path.clone(), serde_json::to_vec(&now).unwrap_or_default());
        let written =
            env.blocking("save controller watch state", move || home::replace(&path, &bytes)).await;
        match written {
            Ok(Ok(())) => {
                self.known = now;
                self.failures.is_over();
            }
            Ok(Err(error)) => self.failures.failed(error.code(), &error),
            Err(error) => tracing::warn!(%error, "cannot save the controller watch state"),
        }
    }
}

impl Default for Known {
    fn default() -> Self {
        Self {
            version: VERSION,
            controllers: BTreeMap::new(),
            told: BTreeSet::new(),
            key_secrets: BTreeSet::new(),
            proved_ms: None,
            since_ms: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guards_read_the_notes_of_an_older_agent() {
        let text = r#"{"version":1,"controllers":{"kubernetes/nv":{"point":7,"unwanted":null,"taken_away":false}},
            "told":[["controller-stopped","kubernetes/nv"]],"key_secrets":["kubernetes/nv"]}"#;
        let known: Known = serde_json::from_str(text).unwrap();
        assert_eq!((known.told.len(), known.proved_ms), (1, None));
        let path = PathBuf::new();
        let failures = Waits::new("notes", Env::system().clock);
        let guards = Notes { path, known, failures }.guards();
        let nv = &guards["kubernetes/nv"];
        assert_eq!((&nv["point"], &nv["key_secret"]), (&7.into(), &true.into()));
    }
}

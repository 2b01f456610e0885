//! Persists the state of the agent's background monitors (guards) across restarts, in a small file
//! next to the agent's keys. Losing it costs little, because most of it can be derived from backups
//! and findings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use backup::retry_log::RetryLog;
use proto::env::Env;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const FILE: &str = "controllers.json";
const VERSION: u32 = 1;

/// The persisted guard state.
#[derive(Serialize, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub(super) struct SavedGuardState {
    pub(super) version: u32,
    /// Each guard's state, by label. The field is named after the first guards, which watched
    /// controllers.
    pub(super) controllers: BTreeMap<String, Value>,
    /// Kind and subject of the open findings.
    pub(super) told: BTreeSet<(String, String)>,
    /// Legacy field in which older agents recorded a controller's `key_secret`.
    #[serde(default, skip_serializing)]
    pub(super) key_secrets: BTreeSet<String>,
    /// Commit time of the newest complete backup, in Unix milliseconds.
    #[serde(rename = "proved_ms")]
    pub(super) last_complete_ms: Option<u64>,
    /// When an agent first ran the guards from this directory.
    pub(super) since_ms: Option<u64>,
}

/// The state file and its current contents.
pub(super) struct GuardStateFile {
    path: PathBuf,
    known: SavedGuardState,
    /// Throttles error logging, because every poll retries the write on a full disk.
    failures: RetryLog,
}

impl GuardStateFile {
    pub(super) async fn load(env: &Env, directory: &Path) -> Self {
        let path = backup::files::state_files::versioned_path(directory, FILE, VERSION);
        let file = path.clone();
        let read = env.blocking("read controller watch state", move || std::fs::read(file)).await;
        let known = match read
            .map(|read| read.map(|bytes| serde_json::from_slice::<SavedGuardState>(&bytes)))
        {
            Ok(Ok(Ok(known))) if known.version == VERSION => known,
            Ok(Ok(Ok(_) | Err(_))) => {
                tracing::warn!(
                    "cannot read the saved controller watch state; starting with empty state"
                );
                SavedGuardState::default()
            }
            // The file does not exist yet.
            Ok(Err(_)) | Err(_) => SavedGuardState::default(),
        };
        Self { path, known, failures: RetryLog::new("controller watch state", env.clock.clone()) }
    }

    /// Returns each guard's saved state.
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

    pub(super) const fn known(&self) -> &SavedGuardState {
        &self.known
    }

    pub(super) fn reported(&self) -> impl Iterator<Item = (String, String)> {
        self.known.told.iter().cloned()
    }

    /// Saves the state if it has changed.
    pub(super) async fn save(&mut self, env: &Env, now: SavedGuardState) {
        if now == self.known {
            return;
        }
        let (path, bytes) = (self.path.clone(), serde_json::to_vec(&now).unwrap_or_default());
        let written = env
            .blocking("save controller watch state", move || backup::files::replace(&path, &bytes))
            .await;
        match written {
            Ok(Ok(())) => {
                self.known = now;
                self.failures.succeeded();
            }
            Ok(Err(error)) => self.failures.failed(error.code(), &error),
            Err(error) => tracing::warn!(%error, "cannot save the controller watch state"),
        }
    }
}

impl Default for SavedGuardState {
    fn default() -> Self {
        Self {
            version: VERSION,
            controllers: BTreeMap::new(),
            told: BTreeSet::new(),
            key_secrets: BTreeSet::new(),
            last_complete_ms: None,
            since_ms: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guards_read_state_saved_by_older_agent() {
        let text = r#"{"version":1,"controllers":{"kubernetes/nv":{"point":7,"unwanted":null,"taken_away":false}},
            "told":[["controller-stopped","kubernetes/nv"]],"key_secrets":["kubernetes/nv"]}"#;
        let known: SavedGuardState = serde_json::from_str(text).unwrap();
        assert_eq!((known.told.len(), known.last_complete_ms), (1, None));
        let path = PathBuf::new();
        let failures = RetryLog::new("notes", Env::system().clock);
        let guards = GuardStateFile { path, known, failures }.guards();
        let nv = &guards["kubernetes/nv"];
        assert_eq!((&nv["point"], &nv["key_secret"]), (&7.into(), &true.into()));
    }
}

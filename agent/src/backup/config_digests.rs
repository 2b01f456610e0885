//! Detects changes to a source's settings in `agent.toml` since its last backup.
//!
//! Like a new source, a changed one needs a backup immediately: its newest backup may be of another
//! directory, or lack items that were excluded by mistake. Only settings that affect a backup's
//! content are compared.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use backup::source::{SettingsFingerprint, SourceConfig};
use bundle::{Completeness, SourceStatus};
use proto::env::Env;
use serde::{Deserialize, Serialize};

use super::BackupError;

const FILE: &str = "tables.json";
const VERSION: u32 = 1;

/// Config digests by source name.
type Digests = BTreeMap<String, String>;

/// State that is persisted across agent restarts.
#[derive(Debug, Default, Serialize, Deserialize)]
struct SavedConfigDigests {
    version: u32,
    sources: Digests,
}

/// Digests of the current source settings and of those used for the last backups.
#[derive(Debug)]
pub(super) struct SourceConfigDigests {
    path: PathBuf,
    now: Digests,
    /// Digest of each source's settings when it was last read for a backup.
    read: Digests,
    written: Digests,
}

impl SourceConfigDigests {
    /// Loads the persisted digests. If they are missing or unreadable, the newest backup is assumed
    /// to match the current settings, so that an upgrade triggers no backups.
    pub(super) fn load(directory: &Path, sources: &[SourceConfig]) -> Self {
        let path = backup::files::state_files::versioned_path(directory, FILE, VERSION);
        let noted = std::fs::read(&path).ok();
        let noted =
            noted.and_then(|bytes| serde_json::from_slice::<SavedConfigDigests>(&bytes).ok());
        let noted = noted.filter(|notes| notes.version == VERSION).map(|notes| notes.sources);
        let now = sources.iter().map(|source| (source.name.clone(), digest(source)));
        let now: Digests = now.collect();
        let written = noted.clone().unwrap_or_default();
        let tables = Self { path, read: noted.unwrap_or_else(|| now.clone()), now, written };
        let known = tables.changed().filter(|source| tables.read.contains_key(*source));
        for source in known {
            tracing::info!(source, "source configuration changed since its last backup");
        }
        tables
    }

    /// Replaces the current settings after a reload.
    pub(super) fn set_sources(&mut self, sources: &[SourceConfig]) {
        self.now = sources.iter().map(|source| (source.name.clone(), digest(source))).collect();
    }

    fn changed(&self) -> impl Iterator<Item = &str> {
        let changed = self.now.iter().filter(move |of| self.read.get(of.0) != Some(of.1));
        changed.map(|(name, _)| name.as_str())
    }

    /// Returns whether any source's settings have changed since its last backup.
    pub(super) fn are_changed(&self) -> bool {
        self.changed().next().is_some()
    }

    /// Updates the digests for an acknowledged backup. A failed source keeps its old digest,
    /// because its items were selected with the old settings.
    fn mark_read(&mut self, source_statuses: &[SourceStatus]) {
        let is_read = |name: &String| {
            let is_it = |status: &&SourceStatus| status.source == *name;
            let status = source_statuses.iter().find(is_it);
            status.is_some_and(|status| !matches!(status.state, Completeness::Failed(_)))
        };
        self.read.retain(|name, _| self.now.contains_key(name));
        let read = self.now.iter().filter(|(name, _)| is_read(name));
        self.read.extend(read.map(|(name, digest)| (name.clone(), digest.clone())));
    }

    /// Records the settings of an acknowledged backup, and saves them if they changed. A lost write
    /// costs one extra backup at the next start.
    pub(super) async fn record(&mut self, source_statuses: &[SourceStatus], env: &Env) {
        self.mark_read(source_statuses);
        if self.read == self.written {
            return;
        }
        let notes = SavedConfigDigests { version: VERSION, sources: self.read.clone() };
        let (path, bytes) = (self.path.clone(), serde_json::to_vec(&notes).unwrap_or_default());
        let written = env
            .blocking("save source config digests", move || backup::files::replace(&path, &bytes))
            .await;
        let written = written.map_err(BackupError::from);
        match written.and_then(|written| written.map_err(BackupError::from)) {
            Ok(()) => self.written = notes.sources,
            Err(error) => tracing::warn!(%error, "cannot save source config digests"),
        }
    }
}

/// Hashes all settings on which a backup depends.
fn digest(source: &SourceConfig) -> String {
    let mut settings_hash = SettingsFingerprint::default();
    source.settings.fingerprint(&mut settings_hash);
    settings_hash.digest()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn sources(tables: &str) -> Vec<SourceConfig> {
        let head = "cluster = \"c\"\ncoordinators = [\"a:1\"]\nstate_dir = \"s\"\nrecovery_key = \"r\"\n\
                    [tls]\nca = \"a\"\ncertificate = \"b\"\nkey = \"c\"\n";
        Config::parse(Path::new("/agent.toml"), &format!("{head}{tables}")).unwrap().sources
    }

    #[test]
    fn tables_digest_covers_every_relevant_setting() {
        const DIRECTORY: &str = "[[sources]]\nkind = \"directory\"\npath = \"/x\"\n";
        const CLUSTER: &str = "[[sources]]\nkind = \"kubernetes\"\n";
        let of = |table: &str| digest(&sources(table)[0]);
        let with = |more: &str| of(&format!("{DIRECTORY}{more}\n"));
        let cluster = |more: &str| of(&format!("{CLUSTER}{more}\n"));
        let different = [
            with(""),
            with("keys = [\"a\"]"),
            with("include = [\"a\"]"),
            with("exclude = [\"a\"]"),
            with("exclude = [\"a\", \"b\"]"),
            with("exclude = [\"ab\"]"),
            of("[[sources]]\nkind = \"directory\"\npath = \"/x \"\n"),
            cluster(""),
            cluster("kubeconfig = \"a\""),
            cluster("kubeconfig = \"a\"\ncontext = \"b\""),
            cluster("include = [\"a\"]"),
            cluster("exclude = [\"a\"]"),
            cluster("keys = [\"a\"]"),
            cluster("status = [\"a\"]"),
            cluster("labels = \"a\""),
            cluster("everything = true"),
        ];
        let distinct: std::collections::BTreeSet<&String> = different.iter().collect();
        assert_eq!(distinct.len(), different.len());
        assert_eq!(with(""), with("exclude = []\nname = \"other\""));
        assert_eq!(cluster(""), cluster("on_change = false\neverything = false"));
        // The digest must match the one that older agents saved.
        assert_eq!(with(""), "8dbcf545e1d705015fd88fb4117514c1dcb9f6810ca6ad61d88635f50a50b42a");
    }

    #[test]
    fn tables_digest_updates_only_when_source_is_read() {
        let temp = tempfile::tempdir().unwrap();
        let two = "[[sources]]\nkind = \"directory\"\nname = \"a\"\npath = \"/a\"\n\
                   [[sources]]\nkind = \"directory\"\nname = \"b\"\npath = \"/b\"\n";
        assert!(
            !SourceConfigDigests::load(temp.path(), &sources(two)).are_changed(),
            "no digests were saved"
        );
        let none =
            serde_json::to_vec(&SavedConfigDigests { version: VERSION, sources: Digests::new() });
        std::fs::write(temp.path().join(FILE), none.unwrap()).unwrap();
        let mut tables = SourceConfigDigests::load(temp.path(), &sources(two));
        let status = |source: &str, state| SourceStatus { source: source.to_owned(), state };
        let away = || Completeness::Failed("out of reach".to_owned());
        assert_eq!(tables.changed().collect::<Vec<_>>(), ["a", "b"]);
        tables.mark_read(&[status("a", Completeness::Complete), status("b", away())]);
        assert_eq!(tables.changed().collect::<Vec<_>>(), ["b"]);
        let incomplete = Completeness::Incomplete("one file".to_owned());
        tables.mark_read(&[status("a", away()), status("b", incomplete)]);
        assert!(!tables.are_changed());
    }
}

//! `dev --tour`: backs up example files, kills the leader, destroys the cluster, and restores it.

use std::ffi::OsStr;
use std::path::Path;

use client::{Error, Result};
use proto_types::ByteCount;
use serde_json::json;

use super::demo::Demo;
use super::example_files::{self, KEYS, PASSWORD, SECRET};
use super::steps::{DemoBackup, DemoRestoreKey};

impl Demo<'_> {
    /// Runs the tour, and leaves the coordinators and the rebuilt cluster's agent running.
    pub(super) async fn run_tour(&mut self) -> Result<()> {
        self.reporter.begin("making the example cluster");
        self.state.destroy("source")?;
        let source = self.state.path("source");
        example_files::write(&source)?;
        self.reporter.detail(
            "Created an example cluster: Secrets, ConfigMaps, CRDs, Vault unseal keys and a \
             NeuVector export with its store Secret.",
        )?;
        let name = self.next_cluster_name("harbour")?;
        let sources =
            json!([{"kind": "directory", "path": source.to_string_lossy(), "keys": KEYS}]);
        self.enroll(&name, sources.clone()).await?;
        let first = self.first_backup().await?;
        self.change_the_secret(&source).await?;
        self.fail_over().await?;
        let newest = self.restore_one_secret(&first, &source).await?;
        let restored = self.destroy_and_recover(&newest).await?;

        // Leave the user a live cluster to try.
        self.reporter.begin("rebuilding the cluster");
        self.fleet()?.start_all().await?;
        std::fs::rename(&restored, &source)
            .map_err(|error| Error::io("move", &restored, &error))?;
        let rebuilt = format!("{name}-rebuilt");
        self.enroll(&rebuilt, sources).await?;
        let backup = self.backup().await?;
        self.state.saved.live_cluster = Some(rebuilt.clone());
        self.state.saved.lost_cluster = Some((name, first.committed));
        self.state.save()?;
        self.reporter.report(&format!(
            "Restarted the coordinators, and enrolled the restored files as cluster {rebuilt} \
             (backup {}).",
            backup.name
        ))
    }

    /// Simulates an accidental change to a Secret and backs it up.
    async fn change_the_secret(&mut self, source: &Path) -> Result<()> {
        self.reporter.begin("changing a Secret");
        example_files::replace(&source.join(SECRET), PASSWORD.0, PASSWORD.1)?;
        let backup = self.backup().await?;
        self.reporter.report(&format!(
            "Changed the password in {SECRET} by mistake. Backup {} uploaded {}.",
            backup.name,
            ByteCount::new(backup.added_bytes)
        ))
    }

    /// Restores the earlier version of that Secret into the running cluster, then takes a backup.
    async fn restore_one_secret(
        &mut self,
        first: &DemoBackup,
        source: &Path,
    ) -> Result<DemoBackup> {
        self.reporter.begin("restoring one Secret");
        let exports = self.state.path("exports");
        let mut selection =
            ["--backup", first.name.as_str(), "--include", SECRET, "--on-conflict", "overwrite"]
                .map(OsStr::new)
                .to_vec();
        selection.extend([OsStr::new("--safety-dir"), exports.as_os_str()]);
        self.restore(&selection, source, DemoRestoreKey::Kek).await?;
        let backup = self.backup().await?;
        self.reporter.report(&format!(
            "Restored that Secret from {}. Backup {} has the result.",
            first.name, backup.name
        ))?;
        Ok(backup)
    }
}

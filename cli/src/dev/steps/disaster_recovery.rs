//! The demo's disaster recovery steps: destroy the cluster, then restore it with only the recovery
//! key, both with and without the coordinators.

use std::ffi::OsStr;
use std::path::Path;

use client::Result;

use super::{DemoBackup, DemoRestoreKey};
use crate::dev::demo::Demo;
use crate::dev::files::compare::TreeSnapshot;
use crate::output::count;

impl Demo<'_> {
    /// Stops the agent and deletes the cluster's source, agent state and keys.
    pub(crate) async fn destroy_cluster(&mut self) -> Result<()> {
        self.reporter.begin("losing the cluster");
        self.stop_agent().await?;
        self.state.destroy("agent")?;
        self.state.destroy("source")?;
        self.reporter.report(&format!(
            "Destroyed cluster {}, including its files, agent and keys.",
            self.cluster.name
        ))
    }

    /// Restores from the coordinators with only the recovery key.
    pub(crate) async fn recover_from_fleet(
        &mut self,
        backup: &DemoBackup,
        expected: &TreeSnapshot,
    ) -> Result<()> {
        self.reporter.begin("recovering from the fleet");
        let to = self.clean_path("restored/after-the-loss")?;
        let selection = [OsStr::new("--backup"), OsStr::new(&backup.name)];
        self.restore(&selection, &to, DemoRestoreKey::RecoveryKey, expected).await?;
        self.reporter.report(&format!(
            "Restored {} with only the recovery key. Compared {}: no differences.",
            backup.name,
            count(expected.len(), "item")
        ))
    }

    /// Stops all coordinators and restores from an export file.
    pub(crate) async fn recover_from_file(
        &mut self,
        file: &Path,
        expected: &TreeSnapshot,
    ) -> Result<()> {
        self.reporter.begin("recovering from a file, without coordinators");
        self.fleet()?.stop_all().await?;
        let to = self.clean_path("restored/from-the-file")?;
        let selection = [OsStr::new("--from"), file.as_os_str()];
        self.restore(&selection, &to, DemoRestoreKey::RecoveryKey, expected).await?;
        self.reporter.report(
            "Stopped all coordinators, and restored everything again from an exported backup file.",
        )
    }

    /// Deletes `name` under the state directory and returns its path.
    pub(crate) fn clean_path(&self, name: &str) -> Result<std::path::PathBuf> {
        self.state.destroy(name)?;
        Ok(self.state.path(name))
    }
}

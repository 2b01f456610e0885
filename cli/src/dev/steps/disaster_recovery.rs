//! The demo's disaster recovery: destroys the cluster, then restores it with only the recovery key,
//! both with and without the coordinators.

use std::ffi::OsStr;
use std::path::PathBuf;

use client::Result;
use proto_types::ByteCount;

use super::{DemoBackup, DemoRestoreKey};
use crate::dev::demo::Demo;

impl Demo<'_> {
    /// Exports `backup`, deletes the cluster's source, agent state and keys, and restores it twice.
    /// Leaves the coordinators stopped, and returns the directory of the second restore.
    pub(crate) async fn destroy_and_recover(&mut self, backup: &DemoBackup) -> Result<PathBuf> {
        let file = self.export(backup).await?;

        self.reporter.begin("destroying the cluster");
        if let Some(agent) = self.agent.take() {
            agent.stop().await?;
        }
        for name in ["agent", "source", "restored/after-the-loss", "restored/from-the-file"] {
            self.state.destroy(name)?;
        }
        self.reporter.report(&format!(
            "Destroyed cluster {}, including its agent and keys.",
            self.cluster.name
        ))?;

        self.reporter.begin("recovering from the fleet");
        let to = self.state.path("restored/after-the-loss");
        let selection = ["--backup", backup.name.as_str()].map(OsStr::new);
        let result = self.restore(&selection, &to, DemoRestoreKey::RecoveryKey).await?;
        self.reporter
            .report(&format!("Restored {} with only the recovery key. {result}", backup.name))?;

        self.reporter.begin("recovering from a file, without coordinators");
        self.fleet()?.stop_all().await?;
        let to = self.state.path("restored/from-the-file");
        let selection = [OsStr::new("--from"), file.as_os_str()];
        self.restore(&selection, &to, DemoRestoreKey::RecoveryKey).await?;
        self.reporter.report(
            "Stopped all coordinators, and restored everything again from an exported backup file.",
        )?;
        Ok(to)
    }

    /// Exports a backup to a file.
    async fn export(&mut self, backup: &DemoBackup) -> Result<PathBuf> {
        self.reporter.begin("exporting the latest backup");
        let file = self.state.path("exports").join(format!("{}.strongroom", backup.name));
        let command = ["backup", "export", "--backup", backup.name.as_str(), "--out"];
        self.runner.run(command.map(OsStr::new).into_iter().chain([file.as_os_str()])).await?;
        let bytes = file.metadata().map_or(0, |metadata| metadata.len());
        self.reporter.detail(&format!(
            "Exported {} to an encrypted file of {}.",
            backup.name,
            ByteCount::new(bytes)
        ))?;
        Ok(file)
    }
}

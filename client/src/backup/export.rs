//! Saves a backup as one encrypted file that can be restored without a coordinator.

use std::path::{Path, PathBuf};

use backup::export::write_export;
use backup::store::{BackupSelector, SourceStatusInfo};
use backup::text::stored_text;
use proto::v1::ReadPurpose;
use proto_types::BackupId;
use serde::Serialize;

use super::{Repository, backup_not_found_at, status_word};
use crate::datetime::TimeArgument;
use crate::{Client, Result};

/// An export file that was written, read back and verified.
#[derive(Serialize)]
pub struct ExportView {
    pub point: String,
    pub file: PathBuf,
    pub bytes: u64,
    pub bundles: u64,
}

impl Client {
    /// Exports a backup to the new file `out`. `at` is the user's point in time, for error messages.
    #[proto::boxed]
    pub async fn export_backup(
        &self,
        cluster: &str,
        selector: BackupSelector,
        at: Option<&TimeArgument>,
        out: &Path,
    ) -> Result<ExportView> {
        self.repository().export_backup(cluster, selector, at, out).await
    }
}

impl Repository {
    /// Exports a backup to the new file `out`. `at` is the user's point in time, for error messages.
    #[proto::boxed]
    pub async fn export_backup(
        &self,
        cluster: &str,
        selector: BackupSelector,
        at: Option<&TimeArgument>,
        out: &Path,
    ) -> Result<ExportView> {
        let session = self.session();
        let found = self.locate(cluster, selector, ReadPurpose::Export).await;
        let found = found.map_err(|error| backup_not_found_at(error, cluster, at))?;
        let info = found.store.backup();
        let backup = BackupId::new(cluster, info.sequence).to_string();
        for status in info.proofs.iter().filter(|status| status.state != "proved") {
            let SourceStatusInfo { source, state, reason } = status;
            let (status, reason) = (status_word(state), stored_text::reason(reason));
            session
                .observer()
                .warn(&format!("source {source} has the status {status} in {backup}: {reason}"));
        }
        let (bar, progress) = session.byte_progress();
        let written = write_export(&found.store, out, session.env(), progress).await;
        bar.finish();
        let written = written?;
        Ok(ExportView {
            point: backup,
            file: written.path,
            bytes: written.bytes,
            bundles: written.bundles,
        })
    }
}

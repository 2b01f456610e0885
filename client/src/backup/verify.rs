//! Checks the integrity of one backup, or of the newest backup of many clusters.

use std::path::Path;
use std::sync::Arc;

use backup::inspect::{self, VerifyReport};
use backup::progress::{NoProgress, Progress};
use backup::store::BackupSelector;
use futures::{StreamExt, stream};
use proto::v1;
use proto_types::{BackupId, Code};
use serde::Serialize;

use super::{
    BackupKey, BackupLocation, BackupView, LocatedBackup, Repository, open_export_file,
    require_intact,
};
use crate::{Client, Error, Result, Session};

const CLUSTERS_AT_ONCE: usize = 4;

/// A backup that passed verification.
#[derive(Serialize)]
pub struct VerifyView {
    pub point: String,
    /// Whether its contents were decrypted too, which needs a key.
    pub decrypted: bool,
    /// Whether every source is complete. An intact backup can be incomplete.
    pub proved: bool,
    #[serde(flatten)]
    pub report: VerifyReport,
}

/// The state of a verified backup, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum VerifyOutcome {
    Intact,
    Unchecked,
    Damaged,
}

/// The result of verifying one cluster's newest backup.
#[derive(Serialize)]
pub struct ClusterVerification {
    pub cluster: String,
    /// `None` if the cluster has no backup.
    pub point: Option<String>,
    pub result: VerifyOutcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<VerifyView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorView>,
}

/// The error that prevented reading a cluster.
#[derive(Clone, Serialize)]
pub struct ErrorView {
    pub code: &'static str,
    pub message: String,
}

/// The result of verifying several clusters.
#[derive(Serialize)]
pub struct VerifySummary {
    pub intact: usize,
    pub damaged: usize,
    pub unchecked: usize,
    /// Whether the intact backups were decrypted too.
    pub decrypted: bool,
    /// Worst last.
    pub clusters: Vec<ClusterVerification>,
}

impl VerifySummary {
    /// Returns the names of the clusters with this outcome.
    pub fn names(&self, outcome: VerifyOutcome) -> Vec<String> {
        self.clusters
            .iter()
            .filter(|row| row.result == outcome)
            .map(|row| row.cluster.clone())
            .collect()
    }
}

/// Checks the checksums and signatures of a backup. With a key, also decrypts it.
#[proto::boxed]
pub async fn verify(
    session: &Session,
    backup: &BackupLocation,
    keys: &[BackupKey],
) -> Result<VerifyView> {
    let found = match (backup.find(session).await, backup) {
        (Err(error), BackupLocation::File { path, .. }) => {
            return Err(add_lost_items(error, path, keys, session).await);
        }
        (found, _) => found?,
    };
    let (bar, progress) = session.byte_progress();
    let view = verify_located(found, keys, progress, session).await;
    bar.finish();
    view
}

impl Client {
    /// Verifies the newest backup of each cluster, and continues after a failure.
    #[proto::boxed]
    pub async fn verify_clusters(
        &self,
        clusters: &[v1::Cluster],
        keys: &[BackupKey],
    ) -> VerifySummary {
        self.repository().verify_clusters(clusters, keys).await
    }
}

impl Repository {
    /// Verifies the newest backup of each cluster, and continues after a failure.
    #[proto::boxed]
    pub async fn verify_clusters(
        &self,
        clusters: &[v1::Cluster],
        keys: &[BackupKey],
    ) -> VerifySummary {
        let (bar, mut advance) = self.session().cluster_progress(clusters.len());
        let results = stream::iter(clusters)
            .map(|cluster| verify_cluster(self, cluster, keys, self.session()))
            .buffer_unordered(CLUSTERS_AT_ONCE)
            .inspect(|_| advance());
        let mut clusters: Vec<ClusterVerification> = results.collect().await;
        bar.finish();
        clusters
            .sort_by(|one, other| (one.result, &one.cluster).cmp(&(other.result, &other.cluster)));
        let [intact, damaged, unchecked] =
            [VerifyOutcome::Intact, VerifyOutcome::Damaged, VerifyOutcome::Unchecked]
                .map(|outcome| clusters.iter().filter(|row| row.result == outcome).count());
        VerifySummary { intact, damaged, unchecked, decrypted: !keys.is_empty(), clusters }
    }
}

/// Checks one backup, and releases its read lease.
async fn verify_located(
    found: LocatedBackup,
    keys: &[BackupKey],
    progress: Arc<dyn Progress>,
    session: &Session,
) -> Result<VerifyView> {
    // Decrypting the manifest updates the pins, so keep the earlier ones for the signature checks.
    let (store, heads) = (found.store.clone(), found.heads.clone());
    let opened = match keys {
        [] => Ok(None),
        keys => found.open_with_any(keys, session).await.map(Some),
    };
    let report = match opened {
        Ok(Some(opened)) => {
            let report = inspect::verify_with_key(&opened, &heads, progress).await?;
            verify_vault_snapshots(&opened, session).await?;
            report
        }
        unopened => {
            // Damage is reported even if the key is wrong.
            let report =
                inspect::verify_without_key(&store, &heads, session.env(), progress).await?;
            unopened?;
            report
        }
    };
    let BackupView { point: backup, proved: complete, .. } = BackupView::from(store.backup());
    Ok(VerifyView { point: backup, decrypted: !keys.is_empty(), proved: complete, report })
}

/// Decrypts the snapshots of auto-unsealed Vaults, if the session has a seal key.
async fn verify_vault_snapshots(opened: &backup::OpenedBackup, session: &Session) -> Result<()> {
    let id = opened.info().id().to_string();
    let decrypted = source_vault::verify_with_seal(opened).await;
    match decrypted.map_err(|error| Error::new(error.code, format!("{id}: {}", error.message)))? {
        None => {}
        Some(0) => session.observer().warn(&format!(
            "the seal key was not used: {id} has no snapshot of an auto-unsealed Vault"
        )),
        Some(snapshots) => session.observer().note(&format!(
            "{id}: the seal key decrypts {}",
            proto_types::count(snapshots, "Vault snapshot")
        )),
    }
    Ok(())
}

/// Adds the lost items to the error for a damaged file. Their names need a key.
async fn add_lost_items(
    refused: Error,
    file: &Path,
    keys: &[BackupKey],
    session: &Session,
) -> Error {
    for key in keys {
        if let Ok(found) = open_export_file(session, file, true).await
            && let Ok(opened) = found.open_without_pinning(key, session).await
            && let Err(lost) = require_intact(&opened)
        {
            return refused.during(lost.cli_message());
        }
    }
    refused
}

async fn verify_cluster(
    repository: &Repository,
    cluster: &v1::Cluster,
    keys: &[BackupKey],
    session: &Session,
) -> ClusterVerification {
    let name = &cluster.name;
    let mut backup =
        (cluster.head_sequence > 0).then(|| BackupId::new(name, cluster.head_sequence).to_string());
    let checked = async {
        if backup.is_none() {
            return Err(Error::new(Code::PointNotFound, "no backups yet"));
        }
        let found = repository.locate(name, BackupSelector::Newest, v1::ReadPurpose::Read).await?;
        backup = Some(found.store.backup().id().to_string());
        verify_located(found, keys, Arc::new(NoProgress), session).await
    }
    .await;
    let result = match checked.as_ref().map_err(Error::code) {
        Ok(_) => VerifyOutcome::Intact,
        // A bundle is reported as missing only after every coordinator was asked for it.
        Err(Code::Damaged | Code::DigestMismatch | Code::BadSignature | Code::BundleNotFound) => {
            VerifyOutcome::Damaged
        }
        Err(_) => VerifyOutcome::Unchecked,
    };
    let error = checked.as_ref().err();
    let error = error.map(|error| ErrorView {
        code: error.code().as_str(),
        message: error.cli_message().to_owned(),
    });
    ClusterVerification {
        cluster: name.clone(),
        point: backup,
        result,
        report: checked.ok(),
        error,
    }
}

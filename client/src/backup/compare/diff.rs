//! Compares two backups of the same or different clusters, line by line.

use backup::OpenedBackup;
use backup::diff::RenderedChange;
use backup::history::items::of_source;
use backup::restore::incomplete_sources;
use proto::v1::ReadPurpose;
use serde::Serialize;
use sources::history::{BackupDiff, is_undecrypted};

use super::undecrypted::UndecryptedBackups;
use crate::backup::items::filter::ObjectSelection;
use crate::backup::{
    BackupKey, BackupRef, DiffOptions, ItemFilter, Repository, TrustView, status_word,
};
use crate::selector::Selector;
use crate::{Client, Result, Session};

/// The backups and items to compare.
#[derive(Debug, Clone)]
pub struct DiffRequest {
    pub old: BackupRef,
    pub new: BackupRef,
    pub items: ItemFilter,
    /// Only Kubernetes objects with these labels.
    pub labels: Selector,
    pub lines: DiffOptions,
}

/// The differences between two backups.
#[derive(Serialize)]
pub struct DiffView {
    pub old: String,
    pub new: String,
    /// Verification status of the new backup.
    pub trust: TrustView,
    pub old_trust: TrustView,
    /// Notes about sources that are not complete in one of the backups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    #[serde(flatten)]
    pub diff: BackupDiff,
}

impl Client {
    /// Compares two backups. `keys` must include one for each of their clusters.
    #[proto::boxed]
    pub async fn diff_backups(
        &self,
        options: &DiffRequest,
        keys: &[BackupKey],
    ) -> Result<DiffView> {
        self.repository().diff_backups(options, keys).await
    }
}

impl Repository {
    /// Compares two backups. `keys` must include one for each of their clusters.
    #[proto::boxed]
    pub async fn diff_backups(
        &self,
        options: &DiffRequest,
        keys: &[BackupKey],
    ) -> Result<DiffView> {
        let (session, labels) = (self.session(), ObjectSelection::new(&options.labels));
        let open = async |name: &BackupRef| {
            let opened = match self.locate(&name.cluster, name.selector(), ReadPurpose::Read).await
            {
                Ok(found) => found.open_with_any(keys, session).await,
                Err(error) => Err(error),
            };
            match options.old.cluster == options.new.cluster {
                true => opened,
                false => opened.map_err(|error| {
                    let number =
                        name.sequence.map(|number| format!("@{number}")).unwrap_or_default();
                    error.during(&format!("reading {}{number}", name.cluster))
                }),
            }
        };
        let (old, new) = (open(&options.old).await?, open(&options.new).await?);
        compare(options, labels, [&old, &new], session).await
    }
}

async fn compare(
    options: &DiffRequest,
    labels: ObjectSelection,
    backups: [&OpenedBackup; 2],
    session: &Session,
) -> Result<DiffView> {
    let wanted = options.items.choose(labels, &backups, session).await?;
    let [old, new] = backups.map(|backup| backup.info().id().to_string());
    let mut diff = sources::history::diff(backups, &wanted, options.lines.full).await?;
    if options.lines.brief {
        diff.changed.iter_mut().for_each(|change| change.told = RenderedChange::default());
    }
    let mut notes = Vec::new();
    for (name, backup) in [&old, &new].into_iter().zip(backups) {
        notes.extend(incomplete_sources(backup).into_iter().map(|status| {
            format!(
                "source {} has the status {} in {name}: {}",
                status.source,
                status_word(&status.state),
                status.reason
            )
        }));
        let manifest = backup.manifest();
        for source in manifest.source_statuses.iter().map(|status| &status.source) {
            if is_undecrypted(of_source(&manifest.items, source).iter()) {
                let backups =
                    UndecryptedBackups { source, oldest: backup.info(), newest: backup.info() };
                notes.push(format!("{}, so its items are not compared", backups.cause()));
            }
        }
    }
    let [old_trust, trust] = backups.map(TrustView::of);
    Ok(DiffView { old, new, trust, old_trust, notes, diff })
}

//! The details of one backup. Listing its items needs a key.

use backup::inspect::{self, ItemListing};
use backup::store::BackupSelector;
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto::v1::get_point_request::Which;
use serde::Serialize;

use super::items::filter::ObjectSelection;
use super::{BackupKey, BackupLocation, BackupView, ItemFilter, TrustView, require_intact};
use crate::backup::readings::SourceAge;
use crate::selector::Selector;
use crate::{Client, Error, Result, Session};

/// Options for [`show`]. The filters apply only with a key.
#[derive(Default)]
pub struct ShowOptions<'a> {
    /// Decrypts the backup to list its items.
    pub key: Option<&'a BackupKey>,
    pub items: ItemFilter,
    /// Only Kubernetes objects with these labels.
    pub labels: Selector,
}

/// The details of a backup.
#[derive(Serialize)]
pub struct ShowView {
    #[serde(flatten)]
    pub point: BackupView,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trust: Option<TrustView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contents: Option<Vec<ItemListing>>,
    /// When each source was read, which only the decrypted backup shows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub readings: Vec<SourceAge>,
    /// The error that names the lost items of a damaged file.
    #[serde(skip)]
    pub damage: Option<Error>,
}

/// Returns the details of a backup, and its items if `options` has a key.
#[proto::boxed]
pub async fn show(
    session: &Session,
    backup: &BackupLocation,
    options: &ShowOptions<'_>,
) -> Result<ShowView> {
    let mut backup = backup.clone();
    // Accept a damaged file only with a key, which is needed to report the lost items.
    if let BackupLocation::File { partial, .. } = &mut backup {
        *partial = options.key.is_some();
    }
    let (mut trust, mut contents, mut damage, mut readings) = (None, None, None, Vec::new());
    if let Some(key) = options.key {
        let opened = backup.find(session).await?.open(key, session).await?;
        let labels = ObjectSelection::new(&options.labels);
        let wanted = options.items.choose(labels, &[&opened], session).await?;
        let items = opened.manifest().items.iter().zip(inspect::show(&opened));
        contents = Some(items.filter(|(item, _)| wanted(item)).map(|(_, shown)| shown).collect());
        (trust, damage) = (Some(TrustView::of(&opened)), require_intact(&opened).err());
        if !opened.is_safety_file() {
            readings = SourceAge::of_backup(&opened).await;
        }
        // A newer backup may have been committed since.
        if let BackupLocation::Fleet { selector, .. } = &mut backup {
            *selector = BackupSelector::Sequence(opened.info().sequence);
        }
    }
    let backup = match &backup {
        BackupLocation::Fleet { cluster, selector, .. } => {
            session.repository()?.get_backup(cluster, *selector).await?
        }
        BackupLocation::File { .. } => {
            let found = backup.find(session).await?;
            let safety_file = found.store.is_safety_file();
            BackupView { safety_file, ..BackupView::from(found.store.backup()) }
        }
    };
    Ok(ShowView { point: backup, trust, contents, readings, damage })
}

impl Client {
    /// Returns the backup that `selector` chooses, and the index of the key that decrypts it. Decrypts
    /// the backup, so that the coordinators cannot substitute an older one unnoticed (invariant K3).
    #[proto::boxed]
    pub async fn resolve_backup(
        &self,
        cluster: &str,
        selector: BackupSelector,
        keys: &[BackupKey],
    ) -> Result<(BackupView, usize)> {
        let index = self.repository().choose_key(cluster, selector, keys).await?;
        let opened = self.open_backup((cluster, selector), &keys[index..=index]).await?;
        TrustView::of(&opened).warn(self.observer());
        Ok((BackupView::from(opened.info()), index))
    }

    /// Fetches the backup's catalog entry, including the coordinators that store each bundle.
    #[proto::boxed]
    pub async fn get_backup(&self, cluster: &str, selector: BackupSelector) -> Result<BackupView> {
        let which = Some(match selector {
            BackupSelector::Newest => Which::Newest(true),
            BackupSelector::Sequence(number) => Which::Sequence(number.get()),
            BackupSelector::At(time) => Which::AtMs(time.as_millis()),
        });
        let request = v1::GetPointRequest { cluster_name: cluster.to_owned(), which, stale: false };
        let answer = rpc!(self, "looking up the backup", CatalogClient::get_point, request).await?;
        Ok(BackupView::from(&answer.point.unwrap_or_default()))
    }
}

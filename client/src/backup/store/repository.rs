//! `Repository`, the place in which the reading workflows look up clusters and backups: the
//! coordinators, or a bucket.

use std::sync::Arc;

use backup::keys::pin_store::KnownHeads;
use backup::store::{BackupInfo, BackupSelector, SharedStore};
use proto::v1::fleet_client::FleetClient;
use proto::v1::{self, ReadPurpose};
use proto_types::LogTime;

use super::bucket::BucketBackupStore;
use crate::backup::{BackupList, BackupView, ListOptions, lease_backup, list};
use crate::connection::bucket_reader::BucketReader;
use crate::{Client, Config, Result, Session};

/// All backups of a fleet.
#[derive(Clone)]
pub enum Repository {
    /// The coordinators, which audit reads and protect a backup while it is read.
    Fleet(Client),
    /// The fleet's bucket, which is only read.
    Bucket(Session, Arc<BucketReader>),
}

impl Session {
    /// Returns the session's bucket if it has one, or else its coordinators.
    pub fn repository(&self) -> Result<Repository> {
        match self.bucket() {
            Some(bucket) => Ok(Repository::Bucket(self.clone(), bucket.clone())),
            None => self.connect().map(Repository::Fleet),
        }
    }

    /// Loads the user's pins, if there is a user directory. A restore must work without one.
    pub(crate) fn optional_pins(&self) -> Result<KnownHeads> {
        let user_dir =
            self.user_dir().ok().filter(|it| it.join(crate::connection::config::FILE).exists());
        Ok(match user_dir {
            Some(directory) => KnownHeads::load(&Config::load(&directory)?.pins)?,
            None => KnownHeads::in_memory(),
        })
    }
}

impl Client {
    /// Returns the backups on this client's coordinators.
    pub fn repository(&self) -> Repository {
        Repository::Fleet(self.clone())
    }
}

impl Repository {
    pub(crate) const fn session(&self) -> &Session {
        match self {
            Self::Fleet(client) => client.session(),
            Self::Bucket(session, _) => session,
        }
    }

    /// Returns the connection to the coordinators, unless this is a bucket.
    pub(crate) const fn client(&self) -> Option<&Client> {
        match self {
            Self::Fleet(client) => Some(client),
            Self::Bucket(..) => None,
        }
    }

    /// Loads this machine's pins.
    pub(crate) fn heads(&self) -> Result<KnownHeads> {
        match self {
            Self::Fleet(client) => client.heads(),
            Self::Bucket(session, bucket) => {
                let (pins, time) = (session.optional_pins()?, bucket.time());
                Ok(time.into_iter().fold(pins, KnownHeads::as_of))
            }
        }
    }

    /// Saves the pins. Without coordinators, a failure is only a warning.
    pub(crate) fn save_heads(&self, heads: &mut KnownHeads) -> Result<()> {
        match (heads.save(), self) {
            (Err(error), Self::Bucket(session, _)) => session.observer().warn(&error.to_string()),
            (saved, _) => saved?,
        }
        Ok(())
    }

    /// Returns all clusters.
    #[proto::boxed]
    pub async fn clusters(&self) -> Result<Vec<v1::Cluster>> {
        match self {
            Self::Fleet(client) => client.clusters(false).await,
            Self::Bucket(_, bucket) => Ok(bucket.clusters()),
        }
    }

    /// Lists backups, newest first. Fails if a selector matches no cluster.
    #[proto::boxed]
    pub async fn list_backups(&self, options: &ListOptions) -> Result<BackupList> {
        let (session, bucket) = match self {
            Self::Fleet(client) => return client.list_backups(options).await,
            Self::Bucket(session, bucket) => (session, bucket),
        };
        let clusters = options.selector.select(bucket.clusters())?;
        let names: Vec<&str> = match &options.cluster {
            Some(name) => vec![name.as_str()],
            None => clusters.iter().map(|cluster| cluster.name.as_str()).collect(),
        };
        bucket.warn_about(&names, session.observer());
        let limit = options.limit.and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
        let backups = bucket.backups(&names)?.iter().take(limit).map(BackupView::from).collect();
        let revoked = clusters.iter().filter(|it| it.revoked && names.contains(&it.name.as_str()));
        Ok(BackupList { backups, revoked_clusters: revoked.map(|it| it.name.clone()).collect() })
    }

    /// Returns all backups of a cluster, newest first.
    pub(crate) async fn backups(&self, cluster: &str) -> Result<Vec<v1::Point>> {
        match self {
            Self::Fleet(client) => list::backups(client, cluster).await,
            Self::Bucket(_, bucket) => bucket.backups(&[cluster]),
        }
    }

    /// Returns a cluster's backups, newest first. With `since`, stops after the first older one.
    pub(crate) async fn backup_infos(
        &self,
        cluster: &str,
        since: Option<LogTime>,
    ) -> Result<Vec<BackupInfo>> {
        let bucket = match self {
            Self::Fleet(client) => return client.backup_infos(cluster, since).await,
            Self::Bucket(_, bucket) => bucket,
        };
        let backups = bucket.backups(&[cluster])?;
        let is_older =
            |backup: &v1::Point| since.is_some_and(|it| backup.committed_ms < it.as_millis());
        let count = backups.iter().position(is_older).map_or(usize::MAX, |at| at + 1);
        let info = |backup: v1::Point| Ok(BackupInfo::from_wire(bucket.fleet(), backup)?);
        backups.into_iter().take(count).map(info).collect()
    }

    /// Returns the details of one backup.
    pub(crate) async fn get_backup(
        &self,
        cluster: &str,
        selector: BackupSelector,
    ) -> Result<BackupView> {
        match self {
            Self::Fleet(client) => client.get_backup(cluster, selector).await,
            Self::Bucket(session, bucket) => {
                Ok(BackupView::from(&bucket.backup(cluster, selector, session.observer())?))
            }
        }
    }

    /// Returns the open findings of a cluster.
    pub(crate) async fn findings(&self, cluster: &str) -> Result<Vec<v1::Finding>> {
        let client = match self {
            Self::Fleet(client) => client,
            Self::Bucket(_, bucket) => return bucket.findings(cluster),
        };
        let request = v1::ListFindingsRequest { cluster: cluster.to_owned(), ..Default::default() };
        Ok(rpc_pages!(client, "listing findings", FleetClient::list_findings, request)
            .await?
            .findings)
    }

    /// Opens a backup's encrypted bundles. Dropping the store releases its read lease.
    pub(crate) async fn open_store(
        &self,
        cluster: &str,
        selector: BackupSelector,
        purpose: ReadPurpose,
    ) -> Result<SharedStore> {
        match self {
            Self::Fleet(client) => {
                lease_backup(client.session(), client.clone(), cluster, selector, purpose).await
            }
            Self::Bucket(session, bucket) => {
                let backup = bucket.backup(cluster, selector, session.observer())?;
                let info = BackupInfo::from_wire(bucket.fleet(), backup)?;
                let offered_as = selector.offered_as();
                Ok(Arc::new(BucketBackupStore { bucket: bucket.clone(), info, offered_as }))
            }
        }
    }
}

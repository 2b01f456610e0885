//! Parses backup IDs, lists a cluster's backups, and opens them for reading with the keys of the
//! latest backup that the user can decrypt.

use std::sync::Mutex;

use backup::OpenedBackup;
use backup::history::{self, HistoryReader, UnreadBackups};
use backup::keys::pin_store::KnownHeads;
use backup::store::{BackupInfo, BackupSelector};
use futures::FutureExt;
use futures::future::try_join;
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{BackupId, Code, LogTime, Sequence, check_cluster_name, count};
use source_kubernetes::KindCatalog;
use sources::history::NameSearch;

use crate::backup::{BackupKey, BackupLocation, Repository};
use crate::{Client, Error, Result};

/// Maximum concurrent reads of one search. A coordinator accepts 128 requests from one user.
const READS_MAX: usize = 64;

/// A backup ID, or a cluster name that refers to the cluster's latest backup.
#[derive(Debug, Clone)]
pub struct BackupRef {
    pub cluster: String,
    pub sequence: Option<Sequence>,
}

impl BackupRef {
    /// Parses `CLUSTER` or `CLUSTER@NUMBER`.
    pub fn parse(text: &str) -> std::result::Result<Self, String> {
        if text.contains('@') {
            let name = text.parse::<BackupId>().map_err(|error| error.to_string())?;
            return Ok(Self { cluster: name.cluster, sequence: Some(name.sequence) });
        }
        check_cluster_name(text).map_err(|error| error.to_string())?;
        Ok(Self { cluster: text.to_owned(), sequence: None })
    }

    pub(crate) fn selector(&self) -> BackupSelector {
        self.sequence.map_or(BackupSelector::Newest, BackupSelector::Sequence)
    }
}

impl From<BackupRef> for BackupLocation {
    fn from(backup: BackupRef) -> Self {
        Self::Fleet { selector: backup.selector(), cluster: backup.cluster, at: None }
    }
}

/// Returns the note for a history with missing backups.
pub fn gaps_note(gaps: usize) -> String {
    let gaps = count(gaps as u64, "gap");
    format!(
        "the history has {gaps} where backups are missing; a change reverted within a gap is not shown"
    )
}

impl Client {
    /// Returns a cluster's backups, newest first. With `since`, stops after the first older one.
    pub(crate) async fn backup_infos(
        &self,
        cluster: &str,
        since: Option<LogTime>,
    ) -> Result<Vec<BackupInfo>> {
        let (cluster_name, back_to_ms) = (cluster.to_owned(), since.map_or(0, |it| it.as_millis()));
        let mut request = v1::ListPointsRequest { cluster_name, back_to_ms, ..Default::default() };
        let mut backups = Vec::new();
        loop {
            let page =
                rpc!(self, "listing backups", CatalogClient::list_points, request.clone()).await?;
            for backup in page.points {
                let info = BackupInfo::from_wire(self.fleet(), backup)?;
                let is_older = since.is_some_and(|since| info.committed_ms < since);
                backups.push(info);
                if is_older {
                    return Ok(backups);
                }
            }
            if page.next_page_token.is_empty() {
                return Ok(backups);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Loads this machine's pins.
    pub(crate) fn heads(&self) -> Result<KnownHeads> {
        Ok(KnownHeads::load(&self.config().pins)?)
    }

    /// Decrypts a backup with whichever key belongs to its cluster. The caller must release the
    /// read lease.
    pub(crate) async fn open_backup(
        &self,
        (cluster, selector): (&str, BackupSelector),
        keys: &[BackupKey],
    ) -> Result<OpenedBackup> {
        self.locate(cluster, selector, v1::ReadPurpose::Read)
            .await?
            .open_with_any(keys, &self.session)
            .await
    }
}

impl Repository {
    /// Lists a cluster's backups and decrypts one, through which the others are read. The caller
    /// must save `heads`.
    pub(crate) async fn open_history(
        &self,
        cluster: &str,
        since: Option<LogTime>,
        keys: &[BackupKey],
        heads: &Mutex<KnownHeads>,
    ) -> Result<ClusterBackups> {
        let open = |selector| Box::pin(self.open_with_shared_pins(cluster, selector, keys, heads));
        let (backups, newest) =
            try_join(self.backup_infos(cluster, since), open(BackupSelector::Newest).map(Ok))
                .await?;
        let Some(listed) = backups.first().map(|info| info.sequence) else {
            let message = format!("cluster {cluster} has no backups");
            return Err(Error::new(Code::PointNotFound, message));
        };
        let refused = match newest {
            Ok((opened, heads)) => {
                // The two calls may have seen different backups. Start at the opened one, because
                // only that is checked for rollback (invariant K3).
                let (mut backups, sequence) = (backups, opened.info().sequence);
                if sequence != listed {
                    backups.retain(|info| info.sequence < sequence);
                    backups.insert(0, opened.info().clone());
                }
                return Ok(ClusterBackups { opened, heads, infos: backups });
            }
            Err(error) if error.code() == Code::WrongKey => error,
            Err(error) => return Err(error),
        };
        // A cluster that lost its keys has several lineages, and the key may belong to an older
        // one.
        let older = backups.windows(2).filter(|two| two[0].lineage != two[1].lineage);
        let older: Vec<Sequence> = older.map(|two| two[1].sequence).collect();
        for sequence in older {
            match open(BackupSelector::Sequence(sequence)).await {
                Ok((opened, heads)) => return Ok(ClusterBackups { opened, heads, infos: backups }),
                // The backup may have been pruned after it was listed.
                Err(error) if matches!(error.code(), Code::WrongKey | Code::PointNotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Err(refused)
    }

    /// Removes the backups that were pruned since the listing from `unread`, and returns them.
    pub(crate) async fn take_removed(
        &self,
        cluster: &str,
        unread: &mut UnreadBackups,
    ) -> Result<Vec<Sequence>> {
        match unread.is_empty() {
            true => Ok(Vec::new()),
            false => Ok(history::take_removed(unread, &self.backup_infos(cluster, None).await?)),
        }
    }
}

/// The backups of one cluster, with one of them decrypted.
pub(crate) struct ClusterBackups {
    /// The owner must release its read lease.
    pub(crate) opened: OpenedBackup,
    heads: KnownHeads,
    /// Newest first.
    pub(crate) infos: Vec<BackupInfo>,
}

impl ClusterBackups {
    /// Returns the Kubernetes kinds that a search needs, including those whose CRD was deleted.
    pub(crate) async fn kinds(
        &self,
        reader: &HistoryReader<'_>,
        search: &NameSearch,
    ) -> Result<KindCatalog> {
        let mut kinds = KindCatalog::default();
        kinds.add_backup(&self.opened).await?;
        if !kinds.is_empty() && search.names_kinds() {
            kinds.add_history(reader, &self.infos).await?;
        }
        Ok(kinds)
    }

    /// Returns a reader for a search that reads up to `clusters` clusters at a time.
    pub(crate) fn reader<'a>(
        &'a self,
        keys: &'a [BackupKey],
        clusters: usize,
    ) -> HistoryReader<'a> {
        HistoryReader::with(&self.opened, keys.iter().map(BackupKey::opener).collect(), &self.heads)
            .with_concurrency(READS_MAX / clusters.max(1))
    }
}

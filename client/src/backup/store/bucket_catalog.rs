//! Answers queries about clusters and backups from a bucket's catalog, as a coordinator would from
//! its state.

use backup::store::BackupSelector;
use backup::text::escape::plain;
use coordinator_core::{BackupRow, Cluster};
use coordinator_messages as messages;
use proto::v1;
use proto_types::{BackupId, Code, LogTime, Sequence};

use crate::connection::bucket_reader::{BucketReader, DAMAGED_RECORD_REMEDY};
use crate::name_list::first_names;
use crate::{Error, Observer, Result};

impl BucketReader {
    /// Returns the clusters, sorted by name.
    pub(crate) fn clusters(&self) -> Vec<v1::Cluster> {
        messages::clusters(self.listing().state())
    }

    /// Returns the findings that were open at the time of a cluster's last record.
    pub(crate) fn findings(&self, cluster: &str) -> Result<Vec<v1::Finding>> {
        Ok(messages::findings(self.listing().state(), self.cluster(cluster)?))
    }

    /// Returns the backups of these clusters without their bundles, newest first.
    pub(crate) fn backups(&self, clusters: &[&str]) -> Result<Vec<v1::Point>> {
        let (state, mut rows) = (self.listing().state(), Vec::new());
        for name in clusters {
            let cluster = self.cluster(name)?;
            rows.extend(state.backups(&cluster.id).map(|row| (row, cluster)));
        }
        if clusters.len() > 1 {
            rows.sort_by_key(|(row, _)| row.commit_position());
        }
        let backups = rows.into_iter().rev();
        Ok(backups.map(|(row, cluster)| self.seen(messages::backup(state, row, cluster))).collect())
    }

    /// Returns the selected backup with its bundles. Fails if a damaged or missing record may list a
    /// better match.
    pub(crate) fn backup(
        &self,
        name: &str,
        selector: BackupSelector,
        observer: &dyn Observer,
    ) -> Result<v1::Point> {
        let (state, cluster) = (self.listing().state(), self.cluster(name)?);
        let row = match selector {
            BackupSelector::Sequence(sequence) => self.numbered(cluster, sequence)?,
            BackupSelector::At(time) => self.newest_until(cluster, time, observer)?,
            BackupSelector::Newest => {
                self.newest_until(cluster, LogTime::from_millis(u64::MAX), observer)?
            }
        };
        Ok(self.seen(messages::backup_with_bundles(state, row, cluster)))
    }

    fn numbered(&self, cluster: &Cluster, sequence: Sequence) -> Result<&BackupRow> {
        let listing = self.listing();
        listing.state().backup(&cluster.id, sequence).ok_or_else(|| {
            let reason = match listing.removed(cluster.id).any(|it| it.sequence == sequence) {
                true => "it was pruned, or its objects were deleted",
                false => "the catalog does not list it",
            };
            let (url, name) = (self.url(), plain(&cluster.name));
            Error::new(
                Code::PointNotFound,
                format!("{url} has no backup {}: {reason}", BackupId::new(&name, sequence)),
            )
        })
    }

    fn newest_until(
        &self,
        cluster: &Cluster,
        time: LogTime,
        observer: &dyn Observer,
    ) -> Result<&BackupRow> {
        let (listing, name) = (self.listing(), plain(&cluster.name));
        let found = listing.state().backup_at(&cluster.id, time);
        let after = found.map_or(Sequence::new(0), |row| row.sequence);
        let damaged = listing.damaged_after(cluster.id, after);
        let damaged =
            damaged.map(|it| format!("catalog/{it} cannot be read, and may list a newer one"));
        let unlisted = listing.unlisted_after(cluster.id, after);
        let unlisted = unlisted
            .map(|it| format!("{} may match, but has no catalog record", BackupId::new(&name, it)));
        if let Some(cause) = damaged.or(unlisted) {
            let message = format!("cannot select a backup of {name}: {cause}");
            let error = Error::new(Code::Damaged, message).with_remedy(DAMAGED_RECORD_REMEDY);
            return Err(match found {
                Some(_) => error
                    .and_remedy(&format!("or select {} by its ID", BackupId::new(&name, after))),
                None => error,
            });
        }
        self.warn_of_gaps(cluster, |row| row.sequence > after && row.committed <= time, observer);
        found.ok_or_else(|| {
            let message = format!("{} has no such backup of cluster {name}", self.url());
            Error::new(Code::PointNotFound, message)
        })
    }

    /// Warns if a listing of these clusters omits or reorders backups.
    pub(crate) fn warn_about(&self, clusters: &[&str], observer: &dyn Observer) {
        for cluster in clusters.iter().filter_map(|name| self.cluster(name).ok()) {
            self.warn_of_gaps(cluster, |_| true, observer);
        }
    }

    fn warn_of_gaps(
        &self,
        cluster: &Cluster,
        is_wanted: impl Fn(&BackupRow) -> bool,
        observer: &dyn Observer,
    ) {
        let (listing, name) = (self.listing(), plain(&cluster.name));
        let mut warnings = Vec::new();
        let removed = listing.removed(cluster.id).filter(|row| is_wanted(row));
        let mut removed: Vec<Sequence> = removed.map(|row| row.sequence).collect();
        removed.sort_unstable();
        let removed: Vec<String> =
            removed.iter().map(|it| BackupId::new(&name, *it).to_string()).collect();
        if !removed.is_empty() {
            warnings.push(format!(
                "skipping backups that were pruned, or whose objects were deleted: {}",
                first_names(&removed)
            ));
        }
        if listing.is_forked(cluster.id) {
            warnings.push(format!(
                "found two histories of cluster {name}, because the coordinators were rolled \
                 back; the backups of both are ordered by time, and may have new numbers"
            ));
        }
        for earlier in listing.predecessors(&cluster.name) {
            warnings.push(format!(
                "an earlier cluster was also enrolled as {name}; to read its backups, use the \
                 name {}",
                earlier.name
            ));
        }
        for warning in warnings.iter().filter(|warning| self.is_first_mention(warning)) {
            observer.warn(warning);
        }
    }

    fn cluster(&self, name: &str) -> Result<&Cluster> {
        let state = self.listing().state();
        state.cluster_named(name).ok_or_else(|| {
            let names: Vec<String> = state.clusters().map(|it| plain(&it.name)).collect();
            let meant = backup::closest_match(name, names.iter().map(String::as_str));
            let known = match meant {
                Some(meant) => format!("did you mean {meant}?"),
                None => format!("the bucket has backups of {}.", first_names(&names)),
            };
            let message = format!("cluster {name:?} not found in {}", self.url());
            Error::new(Code::ClusterNotFound, message)
                .with_remedy(format!("{known} Run `strongroom backup list` to list all backups"))
        })
    }

    fn seen(&self, backup: v1::Point) -> v1::Point {
        v1::Point { bucket_seen_ms: self.listed_at().as_millis(), ..backup }
    }
}

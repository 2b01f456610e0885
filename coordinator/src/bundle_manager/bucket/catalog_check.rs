//! Compares the bucket catalog with the coordinators' state, to find backups that the state lacks
//! after a rollback. Until the comparison has found none, nothing that they may need is deleted.
//!
//! Records are immutable, so this comparison reads each one once between two hourly checks.
//! The state is always read after the
//! listing, so it includes every commit of its own history that a record lists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator_core::finding_kinds::CATALOG_AHEAD;
use coordinator_core::{
    BackupRow, CatalogMerge, CatalogRecord, Command, FindingHandle, RecordName, State,
    UnknownBackups,
};
use futures::{StreamExt, TryStreamExt, stream};
use proto::ApiError;
use proto_types::{ClusterId, Code, LogTime, lock};
use tokio::time::timeout;

use super::catalog::CONCURRENT_CLUSTERS;
use super::inventory;
use crate::auth::access_review;
use crate::bundle_manager::BundleManager;
use crate::state::applied::AppliedStateView;

/// How long a request waits for a listing before it relies on the last known result.
const LISTING_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request waits for the records of its cluster.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_HEADERS: usize = 8;

/// The result of comparing one cluster's records with the state.
#[derive(Default)]
struct ClusterCheck {
    /// Records of the state's own history.
    own: BTreeSet<RecordName>,
    /// The other records. They are either ahead, or a recovery has merged them.
    other: BTreeSet<RecordName>,
    /// The records of either kind that cannot be decoded.
    damaged: BTreeSet<RecordName>,
    unknown: Option<UnknownBackups>,
}

/// The latest results for one generation of the fleet.
#[derive(Clone, Default)]
pub(crate) struct CatalogChecks {
    generation: u32,
    clusters: BTreeMap<ClusterId, Arc<ClusterCheck>>,
    /// Whether all clusters in the catalog have been compared.
    is_complete: bool,
}

impl CatalogChecks {
    /// Whether the state lacks nothing that this record lists.
    pub(crate) fn is_known(&self, name: &RecordName) -> bool {
        self.clusters.get(&name.cluster).is_some_and(|check| check.own.contains(name))
            || self.is_merged(name)
    }

    /// Whether the record is from another history, and a recovery would add nothing from it.
    pub(crate) fn is_merged(&self, name: &RecordName) -> bool {
        let check = self.clusters.get(&name.cluster);
        check.is_some_and(|check| check.unknown.is_none() && check.other.contains(name))
    }

    pub(super) fn is_damaged(&self, name: &RecordName) -> bool {
        self.clusters.get(&name.cluster).is_some_and(|check| check.damaged.contains(name))
    }

    /// Whether the catalog lists backups that the state lacks.
    pub(crate) fn is_ahead(&self) -> bool {
        self.clusters.values().any(|check| check.unknown.is_some())
    }
}

fn has_finding(state: &State, cluster: ClusterId) -> bool {
    FindingHandle::of_cluster(&CATALOG_AHEAD, cluster).open_finding(state).is_some()
}

impl BundleManager {
    /// Accesses the results for the generation of `state`. A restore invalidates the earlier ones.
    fn with_checks<T>(&self, state: &State, access: impl FnOnce(&mut CatalogChecks) -> T) -> T {
        let generation = state.fleet().map_or(0, |fleet| fleet.generation);
        let mut checks = lock(&self.inner.catalog_checks);
        if checks.generation < generation {
            *checks = CatalogChecks { generation, ..CatalogChecks::default() };
        }
        match checks.generation == generation {
            true => access(&mut checks),
            false => access(&mut CatalogChecks::default()),
        }
    }

    pub(crate) fn last_checks(&self, state: &State) -> CatalogChecks {
        self.with_checks(state, |checks| checks.clone())
    }

    /// Makes the next comparison read the records again.
    pub(super) fn forget_checks(&self, state: &State) {
        self.with_checks(state, |checks| checks.clusters.retain(|_, it| it.unknown.is_some()));
    }

    fn last_check(&self, state: &State, cluster: ClusterId) -> Option<Arc<ClusterCheck>> {
        self.with_checks(state, |checks| checks.clusters.get(&cluster).cloned())
    }

    /// Whether the state is known to have every backup in the catalog.
    pub(crate) fn knows_whole_catalog(&self, state: &State) -> bool {
        self.with_checks(state, |checks| checks.is_complete && !checks.is_ahead())
            && !state.is_catalog_ahead()
    }

    /// Whether the state is known to have every backup of a cluster in the catalog, or does not use
    /// the bucket.
    pub(crate) fn knows_catalog_of(&self, state: &State, cluster: ClusterId) -> bool {
        !has_finding(state, cluster)
            && match self.last_check(state, cluster) {
                Some(check) => check.unknown.is_none(),
                None => self.inner.bucket.is_none() || !inventory::is_used(state),
            }
    }

    /// Whether only the catalog has a backup that is newer than `known` and was committed by the
    /// time `until`. It does not wait for the leader's finding.
    pub(crate) async fn catalog_has_newer(
        &self,
        state: &State,
        cluster: ClusterId,
        known: Option<&BackupRow>,
        until: LogTime,
    ) -> Result<bool, ApiError> {
        if self.knows_catalog_of(state, cluster) {
            return Ok(false);
        }
        if let Ok(Ok(names)) = timeout(LISTING_TIMEOUT, self.list_catalog(Some(cluster))).await {
            let view = self.inner.raft.read().await?;
            let checking = timeout(CHECK_TIMEOUT, self.check_cluster(&view, cluster, &names));
            checking.await.map_err(|_| {
                ApiError::new(Code::Unavailable, "still reading the bucket's catalog; try again")
            })??;
        }
        Ok(match self.last_check(state, cluster) {
            Some(check) => check.unknown.as_ref().is_some_and(|it| it.has_newer(known, until)),
            None => has_finding(state, cluster),
        })
    }

    /// Compares the whole catalog, given as its sorted listing, with the state. Returns the error of
    /// each cluster whose records cannot be read.
    pub(crate) async fn check_catalog(
        &self,
        names: &[RecordName],
    ) -> Result<BTreeMap<ClusterId, ApiError>, ApiError> {
        let view = self.inner.raft.read().await?;
        let mut clusters: BTreeMap<ClusterId, Vec<RecordName>> =
            view.state.clusters().map(|cluster| (cluster.id, Vec::new())).collect();
        for name in names.iter().filter(|name| !view.state.was_deleted(&name.cluster)) {
            clusters.entry(name.cluster).or_default().push(*name);
        }
        self.with_checks(&view.state, |checks| {
            checks.clusters.retain(|id, _| clusters.contains_key(id));
        });
        let view = &view;
        let checks = clusters.into_iter().map(|(id, names)| async move {
            Some((id, self.check_cluster(view, id, &names).await.err()?))
        });
        let results: Vec<_> = stream::iter(checks).buffered(CONCURRENT_CLUSTERS).collect().await;
        let errors = BTreeMap::from_iter(results.into_iter().flatten());
        self.with_checks(&view.state, |checks| checks.is_complete |= errors.is_empty());
        Ok(errors)
    }

    /// Compares one cluster's records with `view`, which must be newer than their listing.
    async fn check_cluster(
        &self,
        view: &AppliedStateView,
        cluster: ClusterId,
        names: &[RecordName],
    ) -> Result<(), ApiError> {
        let last = self.last_check(&view.state, cluster).unwrap_or_default();
        let mut check = ClusterCheck::default();
        for name in names.iter().copied() {
            let (is_own, is_damaged) = match last.own.contains(&name) || last.other.contains(&name)
            {
                true => (last.own.contains(&name), last.damaged.contains(&name)),
                false => self.classify(view, name).await?,
            };
            check.damaged.extend(is_damaged.then_some(name));
            let names = if is_own { &mut check.own } else { &mut check.other };
            names.insert(name);
        }
        check.unknown = match check.other == last.other {
            true => last.unknown.clone(),
            false => self.find_unknown_backups(view, cluster, &check.other).await?,
        };
        self.with_checks(&view.state, |checks| checks.clusters.insert(cluster, Arc::new(check)));
        Ok(())
    }

    /// Returns whether a record is from the past of the state's own history, and whether it is damaged.
    async fn classify(
        &self,
        view: &AppliedStateView,
        name: RecordName,
    ) -> Result<(bool, bool), ApiError> {
        let Some(bytes) = self.read_record_unless_archived(name).await? else {
            return Ok((false, false));
        };
        let (state, index) = (view.state.clone(), view.applied);
        self.blocking("check-catalog-record", move |_| {
            Ok(match CatalogRecord::decode(name, &bytes) {
                Ok(record) => {
                    (CatalogMerge::new(State::clone(&state), index, vec![record]).is_empty(), false)
                }
                Err(_) => (UnknownBackups::of_unreadable(&state, name).is_none(), true),
            })
        })
        .await
    }

    /// Returns the backups that a recovery would add from these records.
    async fn find_unknown_backups(
        &self,
        view: &AppliedStateView,
        cluster: ClusterId,
        names: &BTreeSet<RecordName>,
    ) -> Result<Option<UnknownBackups>, ApiError> {
        let mut objects = Vec::new();
        for name in names {
            objects
                .extend(self.read_record_unless_archived(*name).await?.map(|bytes| (*name, bytes)));
        }
        let (state, index) = (view.state.clone(), view.applied);
        let decoding = self.blocking("check-catalog-records", move |_| {
            let (mut records, mut unreadable) = (Vec::new(), None);
            for (name, bytes) in objects {
                match CatalogRecord::decode(name, &bytes) {
                    Ok(record) => records.push(record),
                    Err(_) => unreadable = UnknownBackups::of_unreadable(&state, name),
                }
            }
            Ok((CatalogMerge::new(State::clone(&state), index, records), unreadable))
        });
        let (merge, unreadable) = decoding.await?;
        let reads = merge.objects().into_iter().map(|(bundle, generation)| async move {
            let header = self.object_header(bundle, generation).await?;
            Ok::<_, ApiError>(header.map(|header| (bundle, header)))
        });
        let headers: Vec<_> =
            stream::iter(reads).buffered(CONCURRENT_HEADERS).try_collect().await?;
        self.blocking("find-unknown-backups", move |_| {
            let headers = headers.into_iter().flatten().collect();
            Ok(UnknownBackups::of(&merge, cluster, &headers).or(unreadable))
        })
        .await
    }

    /// Makes the `catalog-ahead` findings match the results. Only a complete comparison clears one.
    pub(crate) async fn update_catalog_findings(&self) {
        let state = self.inner.raft.local().state;
        let commands = self.with_checks(&state, |checks| {
            let unknown = checks.clusters.values().filter_map(|check| check.unknown.as_ref());
            let mut commands = UnknownBackups::finding_updates(&state, unknown);
            commands.retain(|it| checks.is_complete || matches!(it, Command::RaiseFinding(_)));
            commands
        });
        let is_ahead = commands.iter().any(|it| matches!(it, Command::RaiseFinding(_)));
        if is_ahead && let Some(review) = access_review::after_catalog_ahead(&state) {
            self.record_finding(review.into()).await;
        }
        for command in commands {
            self.record_finding(command).await;
        }
    }
}

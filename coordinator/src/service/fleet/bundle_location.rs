//! Handlers that set the bundle storage location (disks or bucket) and report the migration
//! progress.

use coordinator_core::{
    BundleLocationState, Command, Outcome, SetBundleLocation, SnapshotRow, State,
};
use proto::v1::BundleHome as WireLocation;
use proto::{ApiError, v1};
use proto_types::{Code, LogTime};

use crate::bundle_manager::BucketListingResult;
use crate::service::ServiceContext;
use crate::service::request::{cluster_limit, convert};

impl ServiceContext {
    pub(crate) async fn set_bundle_home(
        &self,
        message: v1::SetBundleHomeRequest,
    ) -> Result<v1::SetBundleHomeResponse, ApiError> {
        use coordinator_core::BundleLocation;
        let to = match message.home() {
            WireLocation::Disks => BundleLocation::Disks,
            WireLocation::Bucket => BundleLocation::Bucket,
            WireLocation::Unspecified => {
                return Err(convert::invalid("home: specify either disks or bucket"));
            }
        };
        let state = self.view(false).await?.state;
        // This runs even if the bucket is already the location, because a bucket that has lost its
        // marker is reused only at an admin's request.
        if to == BundleLocation::Bucket {
            self.claim_bucket().await?;
        }
        let finishes = to == BundleLocation::Disks && state.is_leaving_bucket_unasked();
        let command = Command::SetBundleLocation(match finishes {
            true => SetBundleLocation::Settle { began: state.location().began },
            false => SetBundleLocation::Begin { to },
        });
        match self.write(message.write_id.as_ref(), command).await? {
            Outcome::BundleLocationSet { .. } => {}
            outcome => return Err(crate::service::unexpected(&outcome)),
        }
        self.bundle_manager.wake();
        let look = self.bundle_manager.fresh_bucket_listing().await;
        let status = self.location_status(&self.raft.local().state, &look);
        Ok(v1::SetBundleHomeResponse { status: Some(status) })
    }

    /// Marks the bucket as this fleet's, if all coordinators share it.
    pub(crate) async fn claim_bucket(&self) -> Result<(), ApiError> {
        self.require_bucket_everywhere().await?;
        self.bundle_manager.claim_bucket(self.config.fleet.id).await
    }

    /// Checks that every reachable coordinator is configured with this node's bucket. A coordinator
    /// without it could neither store nor serve bundles.
    async fn require_bucket_everywhere(&self) -> Result<(), ApiError> {
        let refused = |text: String| ApiError::new(Code::InvalidConfig, text);
        let ours = self.bundle_manager.bucket_url().ok_or_else(|| {
            refused(format!(
                "coordinator {} has no [bucket] section in its config; add the same section on \
                 every coordinator, restart them one at a time, then run this command again",
                self.config.node_id
            ))
        })?;
        let view = self.raft.local();
        for node in view.members.keys() {
            let Some(status) = self.status_of(*node).await else { continue };
            if status.bucket != ours {
                let theirs = match &*status.bucket {
                    "" => "no [bucket] in its config".to_owned(),
                    url => format!("the bucket {url}"),
                };
                return Err(refused(format!(
                    "coordinator {node} has {theirs}, but coordinator {} has {ours}; configure \
                     the same bucket on every coordinator",
                    self.config.node_id
                )));
            }
        }
        Ok(())
    }

    pub(crate) async fn bundle_location(
        &self,
        stale: bool,
    ) -> Result<v1::GetBundleHomeResponse, ApiError> {
        let look = self.bundle_manager.fresh_bucket_listing().await;
        let view = self.view(stale).await?;
        // The method is not refused by default, because a stale read must work without a quorum.
        cluster_limit::require_unlimited(&view.state, "view the bundle storage location")?;
        let status = self.location_status(&view.state, &look);
        Ok(v1::GetBundleHomeResponse {
            read: Some(self.read_info(&view, stale)),
            status: Some(status),
        })
    }

    fn location_status(&self, state: &State, look: &BucketListingResult) -> v1::BundleHomeStatus {
        let voters = self.raft.local().durable_on();
        let (mut bundles, mut bytes, mut in_bucket, mut bucket_bytes) = (0, 0, 0, 0);
        for (_, row) in state.bundles() {
            bundles += 1;
            bytes += row.facts.bytes;
            if row.object.is_some() {
                in_bucket += 1;
                bucket_bytes += row.facts.bytes;
            }
        }
        v1::BundleHomeStatus {
            bundles,
            bytes,
            in_bucket,
            bytes_in_bucket: bucket_bytes,
            on_disks: bundles - state.not_on_disks(&voters),
            objects_to_delete: match state.is_leaving_bucket_unasked() {
                // The catalog still lists them, so they stay until an admin ends the move.
                true => 0,
                false => state.objects_to_delete().count() as u64,
            },
            objects_kept_for_snapshots: state.objects_kept_for_snapshots().count() as u64,
            bytes_kept_for_snapshots: state.objects_kept_for_snapshots().map(|row| row.bytes).sum(),
            bucket: self.bundle_manager.bucket_url().unwrap_or_default(),
            bucket_seen_ms: if in_bucket == 0 {
                0
            } else {
                look.confirmed_at(state.bundles().map(|(id, _)| id)).map_or(0, LogTime::as_millis)
            },
            bucket_listed_ms: self.bundle_manager.listing_start_ms(look),
            ..migration_status(state.location())
        }
    }
}

/// Returns a status with the storage location and the state of the migration, without counts.
fn migration_status(location: &BundleLocationState) -> v1::BundleHomeStatus {
    let to = match location.to {
        coordinator_core::BundleLocation::Disks => WireLocation::Disks,
        coordinator_core::BundleLocation::Bucket => WireLocation::Bucket,
    };
    let (settled, began_index) = (location.settled, location.began.get());
    v1::BundleHomeStatus { home: to.into(), settled, began_index, ..Default::default() }
}

/// Converts the result of a scheduled snapshot to its API message.
pub(crate) fn scheduled_snapshot(row: &SnapshotRow) -> v1::ScheduledSnapshot {
    v1::ScheduledSnapshot {
        due_ms: row.due.as_millis(),
        ended_ms: row.ended.as_millis(),
        target: row.target.clone(),
        name: row.name.clone(),
        log_index: row.index.get(),
        term: row.term,
        bytes: row.bytes,
        took_ms: row.took_ms,
        sha256: row.sha256.map(|digest| convert::bytes_of(&digest)).unwrap_or_default(),
        good: row.is_good(),
        problem: row.problem.clone(),
    }
}

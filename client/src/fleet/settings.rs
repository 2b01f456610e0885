//! Shows and changes whether backup data is stored on the coordinators' disks or in a bucket, and
//! confirms the coordinators' clocks to resume frozen log time (the time that expiry and retention
//! use).

use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::LogTime;
use serde::Serialize;

use crate::datetime::{self, format_millis};
use crate::{Client, Result};

/// The result of confirming the coordinators' clocks.
#[derive(Debug, Serialize)]
pub struct ConfirmedView {
    /// Whether log time was frozen.
    pub was_frozen: bool,
    /// The log time after the confirmation, in RFC 3339 format.
    pub log_time: String,
    /// The same time in Unix milliseconds.
    pub log_time_ms: u64,
}

/// The effects that confirming the coordinators' clocks would have.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct TimePreview {
    /// The current log time.
    pub log_time: LogTime,
    /// Log time after the confirmation.
    pub confirmed_time: LogTime,
    /// Number of holds that expire between the two.
    pub expiring_holds: u64,
    /// Number of backups that nothing keeps afterward.
    pub pruned_backups: u64,
}

/// Where bundles are stored, and the progress of a move.
#[derive(Debug, Serialize)]
pub struct BundleLocationView {
    /// Where the bundles of new backups are stored: `disks` or `bucket`.
    pub home: &'static str,
    /// Whether every bundle is in that location.
    pub settled: bool,
    /// The bucket URL, if the responding coordinator has one configured.
    pub bucket: Option<String>,
    pub bundles: u64,
    pub bytes: u64,
    pub in_bucket: u64,
    pub bytes_in_bucket: u64,
    /// Time of the last check of the bucket's contents, in RFC 3339 format. `None` if it has no
    /// bundles or no coordinator could access it.
    pub bucket_seen: Option<String>,
    /// Number of bundles on the disks of a quorum.
    pub on_disks: u64,
    /// Number of unreferenced objects that have not been deleted yet.
    pub objects_to_delete: u64,
    /// Objects of pruned backups that stay until a newer snapshot is saved.
    pub objects_kept_for_snapshots: u64,
    pub bytes_kept_for_snapshots: u64,
}

impl From<v1::BundleHomeStatus> for BundleLocationView {
    fn from(status: v1::BundleHomeStatus) -> Self {
        Self {
            home: match status.home() {
                v1::BundleHome::Bucket => "bucket",
                v1::BundleHome::Disks | v1::BundleHome::Unspecified => "disks",
            },
            settled: status.settled,
            bucket: Some(status.bucket).filter(|url| !url.is_empty()),
            bundles: status.bundles,
            bytes: status.bytes,
            in_bucket: status.in_bucket,
            bytes_in_bucket: status.bytes_in_bucket,
            bucket_seen: (status.bucket_seen_ms > 0)
                .then(|| datetime::rfc3339(LogTime::from_millis(status.bucket_seen_ms))),
            on_disks: status.on_disks,
            objects_to_delete: status.objects_to_delete,
            objects_kept_for_snapshots: status.objects_kept_for_snapshots,
            bytes_kept_for_snapshots: status.bytes_kept_for_snapshots,
        }
    }
}

impl Client {
    /// Returns the effects of [`Self::confirm_time`].
    #[proto::boxed]
    pub async fn preview_time(&self) -> Result<TimePreview> {
        let request = v1::PreviewTimeRequest {};
        let answer = rpc!(self, "confirming the time", FleetClient::preview_time, request).await?;
        Ok(TimePreview {
            log_time: LogTime::from_millis(answer.log_time_ms),
            confirmed_time: LogTime::from_millis(answer.confirmed_time_ms),
            expiring_holds: answer.expiring_holds,
            pruned_backups: answer.pruned_points,
        })
    }

    /// Confirms that the coordinators' clocks are correct, which resumes frozen log time, or sets
    /// it back if it is ahead of them.
    #[proto::boxed]
    pub async fn confirm_time(&self) -> Result<ConfirmedView> {
        let request = v1::ConfirmTimeRequest { write_id: Some(self.next_write_id()) };
        let answer = rpc!(self, "confirming the time", FleetClient::confirm_time, request).await?;
        Ok(ConfirmedView {
            was_frozen: answer.was_frozen,
            log_time: format_millis(answer.log_time_ms),
            log_time_ms: answer.log_time_ms,
        })
    }

    /// Stores new bundles in `home`, and starts moving the existing ones there.
    #[proto::boxed]
    pub async fn set_bundle_location(&self, home: v1::BundleHome) -> Result<BundleLocationView> {
        let request =
            v1::SetBundleHomeRequest { write_id: Some(self.next_write_id()), home: home.into() };
        let answer =
            rpc!(self, "setting the storage location", FleetClient::set_bundle_home, request)
                .await?;
        Ok(answer.status.unwrap_or_default().into())
    }

    /// Returns where bundles are stored.
    #[proto::boxed]
    pub async fn bundle_location(&self) -> Result<BundleLocationView> {
        let request = v1::GetBundleHomeRequest { stale: false };
        let answer =
            rpc!(self, "reading the storage location", FleetClient::get_bundle_home, request)
                .await?;
        Ok(answer.status.unwrap_or_default().into())
    }
}

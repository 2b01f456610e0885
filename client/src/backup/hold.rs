//! Places and lists holds, which protect a backup from deletion until a date.

use std::collections::BTreeSet;

use proto::v1;
use proto::v1::acts_client::ActsClient;
use proto_types::{BackupId, LogTime};
use serde::Serialize;

use super::info::time;
use crate::{Client, Result};

/// A hold on a backup.
#[derive(Debug, Serialize)]
pub struct HoldView {
    pub point: String,
    pub until: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The kind of the open finding that holds the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finding: Option<String>,
    /// Whether the user `by` can release the hold.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub releasable: bool,
}

impl Client {
    /// Protects a backup from deletion until a time. A hold cannot be shortened or removed.
    #[proto::boxed]
    pub async fn hold_backup(&self, backup: &BackupId, until: LogTime) -> Result<HoldView> {
        self.place_hold(backup, until, false).await
    }

    /// Protects a backup from deletion until a time, or until this user releases the hold.
    #[proto::boxed]
    pub async fn hold_backup_releasably(
        &self,
        backup: &BackupId,
        until: LogTime,
    ) -> Result<HoldView> {
        self.place_hold(backup, until, true).await
    }

    /// Ends this user's releasable hold on a backup, and returns the backup's other holds.
    #[proto::boxed]
    pub async fn release_hold(&self, backup: &BackupId) -> Result<Vec<HoldView>> {
        let request = v1::ReleaseHoldRequest {
            write_id: Some(self.next_write_id()),
            cluster_name: backup.cluster.clone(),
            sequence: backup.sequence.get(),
        };
        rpc!(self, "releasing the hold", ActsClient::release_hold, request).await?;
        let mut holds = self.list_holds(None, false).await?;
        holds.retain(|hold| hold.point == backup.to_string());
        Ok(holds)
    }

    async fn place_hold(
        &self,
        backup: &BackupId,
        until: LogTime,
        releasable: bool,
    ) -> Result<HoldView> {
        let BackupId { cluster, sequence } = backup;
        let request = v1::HoldPointRequest {
            write_id: Some(self.next_write_id()),
            cluster_name: cluster.clone(),
            sequence: sequence.get(),
            until_ms: until.as_millis(),
        };
        let held = match releasable {
            true => {
                rpc!(self, "placing the hold", ActsClient::create_releasable_hold, request).await?
            }
            false => rpc!(self, "placing the hold", ActsClient::hold_point, request).await?,
        };
        Ok(HoldView {
            point: backup.to_string(),
            until: time(held.until_ms),
            by: None,
            finding: None,
            releasable,
        })
    }

    /// Returns the holds of the named clusters, or of all clusters, sorted by cluster.
    #[proto::boxed]
    pub async fn list_holds(
        &self,
        names: Option<&BTreeSet<String>>,
        stale: bool,
    ) -> Result<Vec<HoldView>> {
        let mut holds = self.holds(stale).await?;
        holds.retain(|hold| names.is_none_or(|names| names.contains(&hold.cluster)));
        holds.sort_by(|one, other| one.cluster.cmp(&other.cluster));
        let view = |hold: v1::HeldPoint| HoldView {
            point: BackupId::new(&hold.cluster, hold.sequence).to_string(),
            until: time(hold.until_ms),
            by: Some(hold.by),
            finding: Some(hold.finding).filter(|kind| !kind.is_empty()),
            releasable: hold.releasable,
        };
        Ok(holds.into_iter().map(view).collect())
    }
}

//! Monitors this node's free disk space and forecasts when it will run out.
//!
//! Users are warned through findings. A full disk is also reported to the leader, which then stops
//! accepting inline bundles.

use std::sync::atomic::Ordering;

use coordinator_core::finding_kinds::{DISK_FILLING, DISK_FULL};
use coordinator_core::{Cluster, Finding, FindingHandle, RaiseFinding, RetentionPlan, State};
use proto::{ApiError, v1};
use proto_types::{BundleId, ByteCount, Code, LogTime, count, lock};
use storage::bundles::{BundleError, BundleStoreSpace};
use storage::disk::{Disk, ReservedDisk};
use storage::space::{SpaceSample, read_samples, write_samples};

use crate::bundle_manager::{BundleManager, BundleManagerInner, store_error};
use crate::telemetry;

/// The disk-full finding clears once free space exceeds the reserve by the reserve divided by this
/// value.
const CLEAR_MARGIN_DIVISOR: u64 = 10;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// Interval between free space samples. Samples are kept for ten days.
const SAMPLE_EVERY_MS: u64 = HOUR_MS;
const SAMPLES_KEPT_MS: u64 = 10 * DAY_MS;
/// Length of the recent window, whose rate is used if it is faster than the overall rate.
const RECENT_MS: u64 = 5 * DAY_MS;
/// Interval between checks of whether a sample is due. Polling is needed because the wall clock may
/// be changed.
const CHECK_INTERVAL_MS: u64 = 60_000;
/// The finding is raised when the disk is forecast to be full within this time.
const WARN_HORIZON_MS: u64 = 28 * DAY_MS;
/// The finding is cleared when the forecast exceeds this time.
const CLEAR_HORIZON_MS: u64 = 35 * DAY_MS;
/// A disk with almost no free inodes also counts as full; see `Disk::free_bytes`.
const INODE_RESERVE_DIVISOR: u64 = 100;
/// The default retention policy on one line.
const POLICY: &str = "{name: everywhere, clusters: {}, keep: {last: 10, within: 2d, hourly: 72, daily: 30, weekly: 12, \
                      monthly: 12, yearly: 3}}";

/// Gives a coordinator's exit error its own code if the disk is full. The condition is temporary,
/// so a service manager should keep restarting it.
pub(crate) fn classify_disk_full_exit(error: ApiError, room: &ReservedDisk) -> ApiError {
    if !matches!(error.code(), Code::Internal | Code::NoSpace) || !room.is_out_of_space() {
        return error;
    }
    ApiError::new(
        Code::NoSpace,
        format!(
            "{}. The disk is full. No acknowledged data is lost, and a service that restarts \
             automatically will resume once space is available",
            error.message()
        ),
    )
}

impl BundleManager {
    /// Returns the free disk space. The next peer heartbeat reports to the leader whether the disk
    /// is full.
    pub(crate) async fn space(&self) -> Result<BundleStoreSpace, ApiError> {
        let space = self.blocking("read-space", |inner| inner.store.space().map_err(store_error));
        let space = space.await?;
        self.inner.raft.peer_heartbeat().set_disk_full(!space.has_space_for(0));
        telemetry::disk_free(space.free_bytes);
        Ok(space)
    }

    /// Updates the disk metrics. Values that cannot be read stay unchanged.
    pub(crate) async fn update_disk_metrics(&self, reserve_bytes: u64) {
        let look = move |disk: &ReservedDisk| {
            let dir = disk.dir();
            telemetry::disk_free(disk.free_bytes(dir)?);
            telemetry::disk(disk.size_bytes(dir)?, reserve_bytes, disk.free_files(dir)?);
            Ok::<_, std::io::Error>(())
        };
        if let Ok(Err(error)) = self.blocking("read-disk", move |inner| Ok(look(&inner.room))).await
        {
            tracing::debug!(%error, "cannot measure free disk space");
        }
    }

    /// Returns whether the rest of a bundle fits on the disk.
    pub(crate) async fn fits(&self, bundle: BundleId, bytes: u64) -> Result<bool, ApiError> {
        let (here, is_whole) = self.upload_offset(bundle).await?;
        Ok(is_whole || self.space().await?.has_space_for(bytes.saturating_sub(here)))
    }

    /// Rejects an inline bundle that would use the disk reserve, as uploads are rejected.
    pub(crate) async fn require_disk_space(
        &self,
        id: BundleId,
        bytes: u64,
    ) -> Result<(), ApiError> {
        let space = self.space().await?;
        if space.has_space_for(bytes) {
            return Ok(());
        }
        let BundleStoreSpace { free_bytes, reserve_bytes } = space;
        Err(store_error(BundleError::NoSpace { id, free_bytes, reserve_bytes }))
    }

    /// Raises or clears the disk-full finding. `lacks_room` means that a required bundle does not
    /// fit.
    pub(crate) async fn update_disk_full_finding(&self, space: BundleStoreSpace, lacks_room: bool) {
        let this = self.inner.this;
        let finding = FindingHandle::of_node(&DISK_FULL, this);
        let state = self.inner.raft.local().state;
        let was_full = finding.open_finding(&state).is_some();
        let due = (lacks_room || !has_free_space(space, was_full)).then(|| {
            finding.raise(format!(
                "coordinator {this} has no disk space for bundles: {} free, with {} reserved",
                ByteCount::new(space.free_bytes),
                ByteCount::new(space.reserve_bytes)
            ))
        });
        if let Some(command) = finding.reconcile(&state, due) {
            self.record_finding(command).await;
        }
    }
}

impl BundleManager {
    /// Returns the latest disk usage forecast.
    pub(crate) fn disk_forecast(&self) -> Option<v1::DiskOutlook> {
        lock(&self.inner.outlook).map(|outlook| v1::DiskOutlook {
            free_inodes: outlook.free_files,
            bytes_end_in_ms: outlook.bytes_end_in_ms,
            inodes_end_in_ms: outlook.files_end_in_ms,
        })
    }

    /// Allocates the space reserved for the log and the state if possible, updates the forecast,
    /// and raises a finding before the disk fills up.
    pub(crate) async fn update_disk_forecast(
        &self,
        space: BundleStoreSpace,
    ) -> Result<(), ApiError> {
        let now_ms = self.inner.env.clock.elapsed_millis();
        let looked = self.inner.looked_ahead.load(Ordering::Relaxed);
        if looked > 0 && now_ms < looked + CHECK_INTERVAL_MS {
            return Ok(());
        }
        self.inner.looked_ahead.store(now_ms.max(1), Ordering::Relaxed);
        let this = self.inner.this;
        let topic = FindingHandle::of_node(&DISK_FILLING, this);
        let local = self.inner.raft.local();
        let open_finding = topic.open_finding(&local.state);
        let horizon_ms = if open_finding.is_some() { CLEAR_HORIZON_MS } else { WARN_HORIZON_MS };
        let outlook =
            self.blocking("look-ahead", move |inner| Ok(inner.sample_and_forecast(space))).await?;
        *lock(&self.inner.outlook) = outlook;
        let command =
            match (outlook.and_then(|outlook| outlook.first_exhausted(horizon_ms)), open_finding) {
                (Some((what, in_ms)), open_finding) => {
                    let finding =
                        disk_filling_finding(&topic, this.get(), what, in_ms, &local.state);
                    let was_reported = |open_finding: &Finding| {
                        (&open_finding.message, &open_finding.remedy)
                            == (&finding.message, &finding.remedy)
                    };
                    if open_finding.is_some_and(was_reported) {
                        return Ok(());
                    }
                    finding.into()
                }
                (None, Some(_)) => topic.clear(),
                (None, None) => return Ok(()),
            };
        self.record_finding(command).await;
        Ok(())
    }
}

impl BundleManagerInner {
    /// Computes the disk usage forecast. A failure is logged and is not fatal.
    fn sample_and_forecast(&self, space: BundleStoreSpace) -> Option<DiskForecast> {
        let (disk, dir) = (&self.room, self.room.dir());
        if let Err(error) = disk.replenish(space.reserve_bytes) {
            tracing::warn!(%error, "cannot allocate the emergency disk space reserve");
        }
        let look = || {
            let now = self.env.clock.now();
            let free = disk.free_files(dir)?;
            let free_bytes = space.free_bytes;
            let mut samples = read_samples(disk, dir)?;
            if is_due(&mut samples, now) {
                samples.push(SpaceSample { at: now, free_bytes, free_files: free });
                write_samples(disk, dir, &samples)?;
            }
            Ok::<_, std::io::Error>(outlook(&samples, space.reserve_bytes, free))
        };
        match look() {
            Ok(outlook) => Some(outlook),
            Err(error) => {
                tracing::warn!(%error, "cannot record the disk usage history");
                None
            }
        }
    }
}

/// A resource that a disk can run out of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DiskResource {
    Bytes,
    Files,
}

/// Drops samples that are too old or in the future, and returns whether a new sample is due.
fn is_due(samples: &mut Vec<SpaceSample>, now: LogTime) -> bool {
    samples.retain(|sample| sample.at <= now && now.millis_since(sample.at) <= SAMPLES_KEPT_MS);
    samples.last().is_none_or(|last| now.millis_since(last.at) >= SAMPLE_EVERY_MS)
}

/// A forecast of when a disk runs out of bytes and inodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskForecast {
    free_files: Option<u64>,
    bytes_end_in_ms: Option<u64>,
    files_end_in_ms: Option<u64>,
}

impl DiskForecast {
    /// Returns the resource that runs out first and the milliseconds until then, if that is within
    /// the horizon.
    fn first_exhausted(self, horizon_ms: u64) -> Option<(DiskResource, u64)> {
        let bytes = self.bytes_end_in_ms.map(|ms| (ms, DiskResource::Bytes));
        let first =
            bytes.into_iter().chain(self.files_end_in_ms.map(|ms| (ms, DiskResource::Files))).min();
        first.filter(|(ms, _)| *ms <= horizon_ms).map(|(ms, what)| (what, ms))
    }
}

/// Computes the forecast from the samples. Has no side effects.
fn outlook(samples: &[SpaceSample], reserve_bytes: u64, free_files: Option<u64>) -> DiskForecast {
    let at = |sample: &SpaceSample| sample.at.as_millis();
    let bytes = samples.iter().map(|s| (at(s), s.free_bytes.saturating_sub(reserve_bytes)));
    let bytes: Vec<_> = bytes.collect();
    // The earliest samples may come from a different disk.
    let files = samples.iter().filter_map(|s| Some((at(s), s.free_files?)));
    let files: Vec<_> = files.collect();
    let most = files.iter().map(|(_, files)| *files).max().unwrap_or(0);
    let files: Vec<_> = files
        .into_iter()
        .map(|(at, left)| (at, left.saturating_sub(most / INODE_RESERVE_DIVISOR)))
        .collect();
    let end = |left: &[super::forecast::RemainingSample]| {
        let newest = left.last().map_or(0, |(at, _)| *at);
        let recent = &left[left.partition_point(|(at, _)| at + RECENT_MS < newest)..];
        [left, recent]
            .into_iter()
            .filter_map(|left| super::forecast::time_to_exhaustion(left, u64::MAX))
            .min()
    };
    DiskForecast { free_files, bytes_end_in_ms: end(&bytes), files_end_in_ms: end(&files) }
}

/// Builds the finding. The time is rounded to a few steps, because every change of the text is a
/// log entry.
fn disk_filling_finding(
    topic: &FindingHandle,
    node: u64,
    what: DiskResource,
    in_ms: u64,
    state: &State,
) -> RaiseFinding {
    let days = in_ms / DAY_MS;
    let time = match [10, 7, 5, 3, 2].into_iter().find(|known| days >= *known) {
        _ if days >= 14 => format!("in about {} weeks", days / 7),
        Some(known) => format!("in about {known} days"),
        None if days >= 1 => "in a day or two".to_owned(),
        None => "within a day".to_owned(),
    };
    let (lacks, look) = match what {
        DiskResource::Bytes => ("will be full", "`df -h`"),
        DiskResource::Files => ("will run out of inodes", "`df -i`"),
    };
    let message = format!(
        "at the recent growth rate, the disk of coordinator {node} {lacks} {time}; the \
         coordinator will then reject new backups"
    );
    let keeps_all =
        |c: &&Cluster| RetentionPlan::of(state.policies(), &c.labels) == RetentionPlan::Everything;
    let less = match state.clusters().filter(keeps_all).count() as u64 {
        0 => "review retention with `strongroom policy show`".to_owned(),
        clusters if state.policies().is_some_and(|policies| !policies.list.is_empty()) => format!(
            "no retention policy matches {}, whose backups are never pruned: add a policy to your \
             policy file, such as {POLICY}",
            count(clusters, "cluster")
        ),
        _ => format!(
            "backups are never pruned without a retention policy: save `{{version: 1, policies: \
             [{POLICY}]}}` as fleet.yaml, preview it with `strongroom policy diff fleet.yaml`, \
             and run `strongroom policy apply fleet.yaml` early, because it takes effect after a \
             delay"
        ),
    };
    topic.raise(message).with_remedy(format!(
        "check the disk usage ({look}); {less}. You can also enlarge the disk or move the bundles \
         to a bucket; see docs/troubleshooting.md#a-disk-is-full"
    ))
}

/// Returns whether the disk counts as having free space for the finding, with hysteresis.
const fn has_free_space(space: BundleStoreSpace, was_full: bool) -> bool {
    space.has_space_for(if was_full { space.reserve_bytes / CLEAR_MARGIN_DIVISOR } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_recovers_ten_percent_above_reserve() {
        for (free_bytes, was_full, expected) in
            [(1000, false, true), (999, false, false), (1099, true, false), (1100, true, true)]
        {
            let space = BundleStoreSpace { free_bytes, reserve_bytes: 1000 };
            assert_eq!(has_free_space(space, was_full), expected, "{free_bytes} {was_full}");
        }
    }

    fn sample(hour: u64, free_bytes: u64, free_files: Option<u64>) -> SpaceSample {
        SpaceSample { at: LogTime::from_millis(hour * HOUR_MS), free_bytes, free_files }
    }

    #[test]
    fn a_forecast_uses_first_exhausted_resource() {
        let days = |samples: &[SpaceSample], reserve| {
            outlook(samples, reserve, None)
                .first_exhausted(WARN_HORIZON_MS)
                .map(|(what, ms)| (what, ms / DAY_MS))
        };
        // Uses 24 bytes and 240 inodes per day.
        let both: Vec<_> = (0..=168).map(|h| sample(h, 300 - h, Some(100_000 - 10 * h))).collect();
        assert_eq!(days(&both, 0), Some((DiskResource::Bytes, 5)));
        assert_eq!(days(&both, 50), Some((DiskResource::Bytes, 3)));
        let files: Vec<_> = (0..=168).map(|h| sample(h, 9000, Some(2500 - 10 * h))).collect();
        assert_eq!(days(&files, 0), Some((DiskResource::Files, 3)));
        let uncounted: Vec<_> = (0..=168).map(|h| sample(h, 9000, None)).collect();
        assert_eq!(days(&uncounted, 0), None);
        // Warns weeks ahead, but not months.
        let slow =
            |left: u64| (0..=240).map(|h| sample(h, left + 240 - h, None)).collect::<Vec<_>>();
        assert_eq!(days(&slow(27 * 24), 0), Some((DiskResource::Bytes, 27)));
        assert_eq!(days(&slow(30 * 24), 0), None);
        // The growth began four days ago.
        let new: Vec<_> =
            (0..=240_u64).map(|h| sample(h, 200 - h.saturating_sub(144), None)).collect();
        assert_eq!(days(&new, 0), Some((DiskResource::Bytes, 4)));
    }

    #[test]
    fn samples_are_hourly_and_kept_ten_days() {
        let mut samples: Vec<_> = (0..=272).map(|hour| sample(hour, 1, None)).collect();
        let now = LogTime::from_millis(271 * HOUR_MS + HOUR_MS / 2);
        assert!(!is_due(&mut samples, now));
        assert_eq!(samples.first(), Some(&sample(32, 1, None)));
        assert_eq!(samples.last(), Some(&sample(271, 1, None)), "one of a clock that was ahead");
        assert!(is_due(&mut samples, LogTime::from_millis(272 * HOUR_MS)));
        assert!(is_due(&mut Vec::new(), now));
    }

    #[test]
    fn people_see_rounded_forecast_times() {
        let forecast_message = |what, hours: u64| {
            disk_filling_finding(
                &FindingHandle::of_fleet(&DISK_FILLING),
                2,
                what,
                hours * HOUR_MS,
                &State::new(),
            )
            .message
        };
        assert!(
            forecast_message(DiskResource::Bytes, 24 * 6).contains("will be full in about 5 days")
        );
        assert_eq!(
            forecast_message(DiskResource::Bytes, 24 * 6),
            forecast_message(DiskResource::Bytes, 24 * 5)
        );
        assert!(
            forecast_message(DiskResource::Files, 30).contains("run out of inodes in a day or two")
        );
        assert!(forecast_message(DiskResource::Files, 3).contains("within a day"));
        assert!(
            forecast_message(DiskResource::Bytes, 24 * 27)
                .contains("will be full in about 3 weeks")
        );
    }

    #[test]
    fn the_suggested_policy_matches_the_default() {
        use coordinator_policy::{DEFAULT, PolicyFile};
        let topic = FindingHandle::of_fleet(&DISK_FILLING);
        let remedy = disk_filling_finding(&topic, 2, DiskResource::Files, 0, &State::new()).remedy;
        assert!(remedy.contains("`strongroom policy show`"), "without clusters nothing is kept");
        let suggested = format!("{{version: 1, policies: [{POLICY}]}}");
        let [suggested, default] =
            [&suggested, DEFAULT].map(|text| PolicyFile::parse("f", text).unwrap());
        assert!(suggested.policies.is_equivalent_to(&default.policies));
    }
}

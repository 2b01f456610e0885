//! Extends the S3 Object Lock of every object that a kept backup needs.
//!
//! The bucket's default retention locks new objects, but backups reuse old ones indefinitely. The leader
//! therefore extends all locks four times per period, and records their end in the log.

use std::time::Duration;

use coordinator_core::finding_kinds::{BUCKET_LOCK_FAILING, BUCKET_LOCK_WEAK};
use coordinator_core::{
    BundleLocation, CLAIMS_DIRECTORY, Command, FindingHandle, RecordLocks, State,
};
use coordinator_snapshot::AuditObjectName;
use proto::ApiError;
use proto_types::{Code, LogTime, count};
use storage::bucket::bundle_objects::parse_path;
use storage::bucket::{DefaultRetention, StoredVersion};

use super::catalog::{self, BACKOFF, POLL_INTERVAL, RELIST_MS, bucket, failed};
use super::marker::MARKER;
use super::{RecheckTimer, finding_text};
use crate::bundle_manager::BundleManager;
use crate::raft::core_request;

const DAY_MS: u64 = 86_400_000;
const CONCURRENT_REQUESTS: usize = 8;
/// An attempt stops after this many failed requests.
const FAILURES_MAX: usize = 64;
/// Locks cannot be removed, so other programs' objects under the prefix must not get one.
const OWN_NAMES: [&str; 5] =
    [MARKER, catalog::DIRECTORY, CLAIMS_DIRECTORY, AuditObjectName::DIRECTORY, "snapshots"];

/// The extension of all locks to one time. A retry continues with the remaining versions.
#[derive(Default)]
struct LockPass {
    until: LogTime,
    remaining: Vec<StoredVersion>,
    /// Whether a user's scrub has asked for a new pass.
    is_requested: bool,
    /// Whether this pass has found a version in governance mode.
    found_governance: bool,
    /// Whether needed versions are in governance mode, once that is known.
    has_governance: Option<bool>,
    /// The bucket's default retention, once it has been read.
    retention: Option<Option<DefaultRetention>>,
}

/// A condition that weakens the protection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LockWeakness {
    NotExtended { days: u32 },
    ShortRetention { days: u32 },
    GovernanceMode,
    GovernanceVersions,
    EventHold,
}

impl LockWeakness {
    /// Returns the weaknesses, worst first.
    fn all(
        lock_days: Option<u32>,
        retention: &DefaultRetention,
        has_governance: bool,
    ) -> Vec<Self> {
        let DefaultRetention { days, is_compliance, has_event_hold } = *retention;
        let all = [
            (lock_days.is_none(), Self::NotExtended { days }),
            (lock_days > Some(days), Self::ShortRetention { days }),
            (!is_compliance, Self::GovernanceMode),
            (is_compliance && has_governance, Self::GovernanceVersions),
            (has_event_hold, Self::EventHold),
        ];
        all.into_iter().filter_map(|(applies, weakness)| applies.then_some(weakness)).collect()
    }

    /// Returns the finding's subject. Clearing the finding accepts only this condition.
    fn subject(self) -> String {
        match self {
            Self::NotExtended { days } => format!("not-extended-{days}d"),
            Self::ShortRetention { days } => format!("retention-{days}d"),
            Self::GovernanceMode => "governance-mode".to_owned(),
            Self::GovernanceVersions => "governance-versions".to_owned(),
            Self::EventHold => "event-hold".to_owned(),
        }
    }

    fn message(self) -> String {
        match self {
            Self::NotExtended { days } => format!(
                "bucket.lock_days is not set, so each lock expires {} after its upload, even if the \
                 newest backup needs the object",
                count(u64::from(days), "day")
            ),
            Self::ShortRetention { days } => format!(
                "backups are locked for only {}, because the bucket's default retention is shorter \
                 than bucket.lock_days",
                count(u64::from(days), "day")
            ),
            Self::GovernanceMode => {
                "the bucket's default retention is in governance mode, which an \
                                     administrator can bypass"
                    .to_owned()
            }
            Self::GovernanceVersions => {
                "objects that the backups need are still locked in governance \
                                         mode, which an administrator can bypass"
                    .to_owned()
            }
            Self::EventHold => {
                "the bucket has a default event hold, so the locks of pruned objects \
                                never expire"
                    .to_owned()
            }
        }
    }
}

/// Returns the commands that show the worst weakness that no user has accepted. With only one open
/// finding, `finding clear` needs no subject.
fn weakness_commands(state: &State, weaknesses: &[LockWeakness]) -> Vec<Command> {
    let is_accepted = |it: &&LockWeakness| {
        state
            .accepted_findings()
            .any(|key| key.kind == BUCKET_LOCK_WEAK.name && key.subject == it.subject())
    };
    let (accepted, others): (Vec<&LockWeakness>, Vec<_>) = weaknesses.iter().partition(is_accepted);
    let due = accepted.iter().chain(others.first()).map(|it| (it.subject(), it.message()));
    FindingHandle::reconcile_all(&BUCKET_LOCK_WEAK, state, due)
}

/// Returns whether locks that end at `until` need no new pass. They also do if the period has been
/// shortened, because new objects are then locked for less.
fn is_current(until: LogTime, now: LogTime, period_ms: u64) -> bool {
    (period_ms / 4 * 3..=period_ms).contains(&until.millis_since(now))
}

/// Selects every version of the needed objects, because the newest may be an intruder's. `state` must
/// be newer than the listing.
fn needed_versions(state: &State, mut versions: Vec<StoredVersion>) -> Vec<StoredVersion> {
    versions.retain(|it| !it.is_delete_marker);
    let existing = versions.iter().filter(|it| it.is_latest).map(|it| it.name.clone());
    let existing = std::collections::BTreeSet::from_iter(existing);
    versions.retain(|StoredVersion { name, .. }| match parse_path(name) {
        Some((bundle, generation)) => state.needs_object(generation, &bundle),
        None => {
            existing.contains(name)
                && name.split('/').next().is_some_and(|it| OWN_NAMES.contains(&it))
        }
    });
    versions
}

impl BundleManager {
    /// Keeps the needed objects locked while this node is the leader, until the future is dropped.
    pub(crate) async fn maintain_locks(&self, lock_days: Option<u32>) {
        let (mut timer, mut pass) = (RecheckTimer::default(), LockPass::default());
        let mut has_failed = false;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = self.inner.raft.local().state;
            // A lock with a wrong date could never be shortened (invariant T1).
            if !self.inner.raft.status().is_leader
                || state.time_is_frozen()
                || self.require_not_superseded().is_err()
            {
                (timer.due_ms, pass) = (0, LockPass::default());
                continue;
            }
            if state.location().to != BundleLocation::Bucket || !state.location().settled {
                (timer.due_ms, pass) = (0, LockPass::default());
                if state.location().to != BundleLocation::Bucket {
                    pass.retention = Some(None);
                    self.report_weakness(lock_days, &mut pass).await;
                    self.report_failure(None).await;
                }
                continue;
            }
            self.report_weakness(lock_days, &mut pass).await;
            let scrubs = timer.scrubs;
            if !timer.is_due(&self.inner) {
                continue;
            }
            pass.is_requested |= scrubs != timer.scrubs;
            let error = self.extend_locks(&state, lock_days, &mut pass).await.err();
            if let Some(error) = &error {
                tracing::warn!(%error, "cannot extend the bucket's locks; will retry");
                let delay = if has_failed { Duration::from_millis(RELIST_MS) } else { BACKOFF };
                timer.due_ms = self.inner.env.clock.elapsed_millis() + delay.as_secs() * 1000;
            }
            // One failure may be a lost request or a change of leader.
            if std::mem::replace(&mut has_failed, error.is_some()) || error.is_none() {
                let message = error.map(|it| format!("cannot extend the locks: {}", it.message()));
                self.report_failure(message).await;
            }
        }
    }

    async fn report_failure(&self, message: Option<String>) {
        let finding = FindingHandle::of_fleet(&BUCKET_LOCK_FAILING);
        let due = message.map(|it| finding.raise(finding_text(it)));
        if let Some(command) = finding.reconcile(&self.inner.raft.local().state, due) {
            self.record_finding(command).await;
        }
    }

    async fn report_weakness(&self, lock_days: Option<u32>, pass: &mut LockPass) {
        let (Some(retention), state) = (pass.retention, self.inner.raft.local().state) else {
            return;
        };
        // Versions keep their mode when the default changes, so they count until a pass finds none.
        let modes = [LockWeakness::GovernanceMode, LockWeakness::GovernanceVersions]
            .map(LockWeakness::subject);
        let was_reported = FindingHandle::known_subjects(&BUCKET_LOCK_WEAK, &state)
            .any(|it| modes.iter().any(|mode| mode == it));
        // A finding of an earlier version has no subject, and may be about the mode.
        pass.is_requested |= pass.has_governance.is_none()
            && FindingHandle::known_subjects(&BUCKET_LOCK_WEAK, &state).any(str::is_empty);
        if retention.is_some_and(|it| !it.is_compliance) {
            pass.has_governance = Some(true);
        }
        // Without extension, those versions expire, and no pass checks them.
        let has_governance =
            *pass.has_governance.get_or_insert(was_reported) && lock_days.is_some();
        let weaknesses = retention.map(|it| LockWeakness::all(lock_days, &it, has_governance));
        for command in weakness_commands(&state, &weaknesses.unwrap_or_default()) {
            self.record_finding(command).await;
        }
    }

    async fn extend_locks(
        &self,
        state: &State,
        lock_days: Option<u32>,
        pass: &mut LockPass,
    ) -> Result<(), ApiError> {
        let reading = self.blocking("read-default-retention", |inner| {
            bucket(inner)?.default_retention().map_err(|error| failed(&error))
        });
        let retention = match reading.await {
            // Other stores cannot answer, and the permission is optional.
            Err(_) if lock_days.is_none() => return self.record_locks(state, LogTime::ZERO).await,
            read => read?,
        };
        pass.retention = Some(retention);
        self.report_weakness(lock_days, pass).await;
        let Some((days, retention)) = lock_days.zip(retention.filter(|it| it.days > 0)) else {
            self.record_locks(state, LogTime::ZERO).await?;
            let message = "the bucket has no Object Lock with a default retention";
            return lock_days.map_or(Ok(()), |_| Err(ApiError::new(Code::InvalidConfig, message)));
        };
        let (period_ms, is_compliance) =
            (u64::from(days.min(retention.days)) * DAY_MS, retention.is_compliance);
        let now = self.inner.raft.log_time_now().await;
        if pass.remaining.is_empty() || pass.is_requested || !is_current(pass.until, now, period_ms)
        {
            if !pass.is_requested && is_current(state.location().locked_until, now, period_ms) {
                return Ok(());
            }
            self.confirm_bucket().await?;
            let listing = self.blocking("list-versions", |inner| {
                bucket(inner)?.versions().map_err(|error| failed(&error))
            });
            let versions = listing.await?;
            let remaining = needed_versions(&self.inner.raft.read().await?.state, versions);
            let until = LogTime::from_millis((now.as_millis() + period_ms) / 1000 * 1000);
            *pass = LockPass {
                until,
                remaining,
                is_requested: false,
                found_governance: false,
                ..*pass
            };
        }
        let (until_ms, mut failures, mut result) = (pass.until.as_millis(), Vec::new(), Ok(()));
        while !pass.remaining.is_empty() && failures.len() < FAILURES_MAX {
            let batch =
                pass.remaining.split_off(pass.remaining.len().saturating_sub(CONCURRENT_REQUESTS));
            let requests = batch.iter().cloned().map(|version| {
                self.blocking("extend-lock", move |inner| {
                    match bucket(inner)?.extend_lock(&version, until_ms, is_compliance) {
                        Err(error) if error.is_not_found() => Ok(true),
                        extended => extended.map_err(|error| failed(&error)),
                    }
                })
            });
            let results = futures::future::join_all(requests).await;
            for (version, extended) in batch.into_iter().zip(results) {
                match extended {
                    Ok(is_compliance) => pass.found_governance |= !is_compliance,
                    Err(error) => {
                        failures.push(version);
                        result = Err(error);
                    }
                }
            }
        }
        // The next attempt tries the others first.
        pass.remaining.splice(..0, failures);
        result?;
        pass.has_governance = Some(pass.found_governance);
        tracing::info!(event = "locks_extended", until_ms, "extended the bucket's locks");
        self.record_locks(state, pass.until).await
    }

    async fn record_locks(&self, state: &State, until: LogTime) -> Result<(), ApiError> {
        if state.location().locked_until != until {
            let command =
                Command::RecordLocks(RecordLocks { began: state.location().began, until });
            self.inner.raft.propose_here(core_request(None, command)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hourly_checks_keep_22_of_30_days_with_four_passes() {
        let (period_ms, mut until, mut passes) = (30 * DAY_MS, LogTime::ZERO, 0);
        for now in (1..=720).map(|hour| LogTime::from_millis(hour * 3_600_000)) {
            assert!(passes == 0 || until.millis_since(now) > 22 * DAY_MS);
            if !is_current(until, now, period_ms) {
                (until, passes) = (now.plus_millis(period_ms), passes + 1);
                assert!([7, 90].iter().all(|days| !is_current(until, now, days * DAY_MS)));
            }
        }
        assert_eq!(passes, 4);
    }
}

//! Checks that neither the old fleet nor another recovery is running, because a claim stops their
//! backups.

use std::time::Duration;

use backup::restore::FailureReason;
use backup::text::escape::plain;
use coordinator_core::{FLEET_RECORD_INTERVAL_MS, RecordName, claim_name};
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto_types::{Code, LogTime};

use super::admin::SavedLogin;
use super::options::RecoveryOptions;
use super::source::{RecoverySource, list_records};
use crate::connection::bucket_reader::{CATALOG, ObjectClient};
use crate::connection::port_forward;
use crate::fleet::listing;
use crate::server::bootstrap::FleetSeed;
use crate::{Error, Result, Session, datetime};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The age at which a record shows that its fleet has stopped. It allows for an election and for
/// clock offsets.
const SILENCE_MS: u64 = FLEET_RECORD_INTERVAL_MS + 2 * 60 * 1000;
const LISTING_INTERVAL_MS: u64 = 10_000;

fn still_running(evidence: &str) -> Error {
    let message = format!("cannot recover a fleet that is still running: {evidence}");
    let step = "to replace these coordinators, stop all of them";
    let others = "to replace only some, see `strongroom node remove`";
    Error::new(Code::Conflict, message)
        .with_advice(FailureReason::Blocked.with_step(step))
        .and_remedy(others)
}

/// Fails if any old coordinator responds, at a recorded address or at one in the user's login.
pub(super) async fn require_silent(
    seed: &FleetSeed,
    source: &RecoverySource,
    login: Option<&SavedLogin>,
    session: &Session,
) -> Result<()> {
    let config = login.map(|login| &login.config);
    let mut addresses: Vec<String> = source.members().into_iter().map(|it| it.address).collect();
    addresses.extend(config.iter().flat_map(|config| config.coordinators.clone()));
    addresses.retain(|address| !address.is_empty());
    addresses.sort_unstable();
    addresses.dedup();
    if addresses.is_empty() {
        return Ok(());
    }
    let cluster = config.and_then(|config| config.port_forward.as_ref());
    let env = port_forward::apply(cluster, session.env(), false);
    let policy = RetryPolicy { call_timeout: PROBE_TIMEOUT, ..RetryPolicy::default() };
    let tls = seed.temporary_viewer_tls(&env)?;
    let all = FleetClient::of_fleet(env, addresses, &tls, seed.id, policy)?;
    let probes = all.per_coordinator_clients().into_iter().map(|(address, one)| async move {
        let status = listing::brief_status(&one, true).await.ok()?;
        (!source.is_empty_replacement(&status)).then(|| plain(&address))
    });
    let responded: Vec<String> =
        futures::future::join_all(probes).await.into_iter().flatten().collect();
    match responded.is_empty() {
        true => Ok(()),
        false => Err(still_running(&format!("{} responded", responded.join(", ")))),
    }
}

/// The claim that the new coordinator makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PlannedClaim {
    /// The coordinator fails if another one has claimed a higher generation.
    pub(super) after: u32,
    /// The lowest generation that the coordinator can end up with.
    pub(super) least: u32,
}

impl PlannedClaim {
    /// Plans the claim for a state of this generation. `None` if it would fence another recovery.
    fn new(generation: u32, newest_claim: u32, is_off: bool, is_installed: bool) -> Option<Self> {
        let after = if is_off { generation.max(newest_claim) } else { generation };
        let next = generation.saturating_add(1);
        match is_installed {
            // The newest claim may be its own, which only the coordinator can tell.
            true => Some(Self { after, least: after.max(next) }),
            false => {
                (newest_claim <= after).then_some(Self { after, least: after.saturating_add(1) })
            }
        }
    }
}

pub(super) async fn plan_claim(
    bucket: &ObjectClient,
    source: &RecoverySource,
    options: &RecoveryOptions,
    is_installed: bool,
) -> Result<PlannedClaim> {
    let (mut generation, newest) = (source.generation(), source.newest_claim);
    if source.record.is_none() {
        // Release 0.2.0 restores snapshots without a claim.
        let paths = bucket.list(CATALOG).await?;
        let names = paths.iter().filter_map(|path| path.split_once('/')?.1.parse().ok());
        generation = names.map(|name: RecordName| name.generation).fold(generation, u32::max);
    }
    PlannedClaim::new(generation, newest, options.old_fleet_is_off, is_installed).ok_or_else(|| {
        let message = format!("another recovery has claimed the bucket ({})", claim_name(newest));
        other_recovery(Error::new(Code::Conflict, message))
    })
}

/// Adds the advice for a bucket that another recovery has claimed.
pub(super) fn other_recovery(error: Error) -> Error {
    let step = "to replace that recovery, stop its coordinators permanently";
    let error = error.with_advice(FailureReason::OldFleetUnconfirmed.with_step(step));
    error.and_remedy("to keep that recovery, continue it with its own directory or release")
}

/// Returns how long to watch the bucket. `written` is the newest record's time, if it is known.
fn remaining_ms(written: Option<LogTime>, now: LogTime) -> u64 {
    let age = written.map_or(0, |written| now.as_millis().saturating_sub(written.as_millis()));
    SILENCE_MS.saturating_sub(age)
}

/// Waits until a running fleet would have written another record, and fails if one appears.
pub(super) async fn await_silence(
    bucket: &ObjectClient,
    source: &RecoverySource,
    session: &Session,
) -> Result<()> {
    let record = source.record.as_ref().map(|(record, _)| record);
    let newest = record.filter(|record| source.listed.last() == Some(&record.name()));
    let clock = &session.env().clock;
    let remaining = remaining_ms(newest.map(|record| record.written()), clock.now());
    if remaining > 0 {
        session.observer().note(&format!(
            "watching the bucket for {} to make sure that the old coordinators have stopped; if you \
             are sure, pass --old-fleet-is-off",
            datetime::duration(remaining.next_multiple_of(1000))
        ));
    }
    let deadline = clock.elapsed_millis() + remaining;
    loop {
        let left = deadline.saturating_sub(clock.elapsed_millis());
        if let Some(new) = list_records(bucket).await?.difference(&source.listed).next() {
            return Err(still_running(&format!("it has just written {new}")));
        }
        if left == 0 {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(left.min(LISTING_INTERVAL_MS))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_claim_needs_the_flag() {
        for (generation, claim, is_off, is_installed, expected) in [
            (0, 0, false, false, Some((0, 1))),
            (2, 2, false, false, Some((2, 3))),
            (0, 1, false, false, None),
            (0, 2, true, false, Some((2, 3))),
            // A repeated run may find its own claim.
            (0, 1, false, true, Some((0, 1))),
            (0, 1, true, true, Some((1, 1))),
            (2, 2, true, true, Some((2, 3))),
        ] {
            let planned = PlannedClaim::new(generation, claim, is_off, is_installed);
            assert_eq!(planned.map(|it| (it.after, it.least)), expected, "{generation} {claim}");
        }
    }

    #[test]
    fn wait_ends_seven_minutes_after_the_record() {
        let minute = |number: u64| LogTime::from_millis(number * 60_000);
        // A record from the future, or of an unknown time, counts as just written.
        for (written, minutes) in
            [(Some(98), 5), (Some(93), 0), (Some(0), 0), (Some(500), 7), (None, 7)]
        {
            assert_eq!(
                remaining_ms(written.map(minute), minute(100)),
                minutes * 60_000,
                "{written:?}"
            );
        }
    }
}

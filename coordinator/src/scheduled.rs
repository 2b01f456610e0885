//! Snapshots by schedule: whoever leads saves one when it is due, by the very way of `snapshot
//! save` (invariant S1), reads it back from where it was put, and records in the replicated state
//! how it ended, so that the next leader goes on from there.

mod plan;
mod shelf;
mod target;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use coordinator_core::finding_kinds::{SNAPSHOT_FAILED, SNAPSHOT_STALE, SNAPSHOT_UNSCHEDULED};
use coordinator_core::{Command, Outcome, RecordSnapshot, SnapshotRow, State, Topic, limits};
use futures::StreamExt;
use proto::ApiError;
use proto_types::{Code, FindingKind, LogIndex, LogTime, NodeId, count};
use tokio::sync::mpsc;

pub use proto::schedule::Schedule;
pub use shelf::Shelf;

use crate::config::{Config, SnapshotsConfig};
use crate::service::{Shared, core_request};
use crate::telemetry;
use target::{Saved, Target};
use watch::Watch;

/// Between two looks at the clock.
const ROUND: Duration = Duration::from_secs(1);
/// Parts between the state and the target.
const PARTS_IN_FLIGHT: usize = 4;
/// A leader that was out of touch for a moment, as on a busy machine, is asked as often.
const TRIES: usize = 3;
/// A stream that is silent for longer is given up.
const SILENCE_MAX: Duration = Duration::from_secs(60);

const FINDINGS: [&FindingKind; 3] = [&SNAPSHOT_FAILED, &SNAPSHOT_STALE, &SNAPSHOT_UNSCHEDULED];

/// Saves what is due while this node leads, until dropped.
pub(crate) async fn run(shared: &Shared) {
    if let Some(config) = &shared.config.snapshots {
        let next = config.schedule.told(shared.env.clock.now());
        tracing::info!(next, "scheduled snapshots are enabled");
    }
    let mut watch = Watch::default();
    loop {
        tokio::time::sleep(ROUND).await;
        let state = shared.raft.local().state;
        telemetry::snapshot_age(age_ms(&state, shared.raft.log_time_now().await));
        if state.fleet().is_none() || !shared.raft.status().is_leader {
            continue;
        }
        if let Err(error) = round(shared).await {
            tracing::debug!(%error, "the snapshot scheduler failed; will retry");
        }
        if let Err(error) = replace_lost(shared, &mut watch).await {
            tracing::debug!(%error, "cannot replace a lost snapshot; will retry");
        }
    }
}

/// Saves an extra snapshot if the last good one is gone, or needs a recovery key that has been
/// rotated since. A failed one is retried by the schedule.
async fn replace_lost(shared: &Shared, watch: &mut Watch) -> Result<(), ApiError> {
    let state = shared.raft.local().state;
    let (Some(config), Some(good)) = (&shared.config.snapshots, state.last_good_snapshot()) else {
        return Ok(());
    };
    let is_outdated = state.former_recovery_keys().any(|former| former.since > good.due)
        && !state.time_is_frozen();
    if state.last_snapshot().is_some_and(SnapshotRow::is_good)
        && (is_outdated || watch.finds_lost(shared, config, good).await)
    {
        save(shared, config, shared.raft.log_time_now().await).await?;
    }
    Ok(())
}

fn age_ms(state: &State, now: LogTime) -> Option<u64> {
    state.last_good_snapshot().map(|row| now.millis_since(row.ended))
}

async fn round(shared: &Shared) -> Result<(), ApiError> {
    // Never this node's own clock: one that is a year ahead would save once and then for a year no
    // more, and one jump of all of them would remove what is kept for days (invariant T1).
    let now = shared.raft.log_time_now().await;
    let local = shared.raft.local();
    let is_first = local.members.contains_key(&FIRST_NODE);
    if waits_for_restore(&local.state, is_first) || !is_owed(&shared.config, &local.state, now) {
        return Ok(());
    }
    // Not before everything is applied that an earlier leader recorded.
    let view = shared.raft.applied(shared.raft.read_index().await?).await?;
    let state = view.state;
    let Some(config) = &shared.config.snapshots else {
        if is_missed(&shared.config, &state) {
            let last = state
                .last_good_snapshot()
                .map(|row| format!("; the last successful snapshot is {}", row.name));
            let message = format!(
                "scheduled snapshots have stopped because the leader has no [snapshots] section \
                 in its config{}",
                last.unwrap_or_default()
            );
            return raise(shared, &state, &SNAPSHOT_UNSCHEDULED, message).await;
        }
        for kind in FINDINGS {
            clear(shared, &state, kind).await?;
        }
        return Ok(());
    };
    clear(shared, &state, &SNAPSHOT_UNSCHEDULED).await?;
    if let Some(due) = plan::due(&config.schedule, now, state.last_snapshot(), state.restored_at())
    {
        save(shared, config, due).await?;
    }
    let state = shared.raft.local().state;
    let created = state.fleet().map_or(now, |fleet| fleet.created);
    if plan::is_stale(now, created, state.last_good_snapshot(), config.stale_after_hours) {
        let message = match state.last_good_snapshot() {
            Some(row) => format!(
                "the last successful snapshot, {}, was saved {} ago, but one is expected at least \
                 every {}",
                row.name,
                count(now.millis_since(row.ended) / 3_600_000, "hour"),
                count(config.stale_after_hours, "hour")
            ),
            None => format!(
                "no scheduled snapshot has succeeded yet, after at least {}",
                count(config.stale_after_hours, "hour")
            ),
        };
        raise(shared, &state, &SNAPSHOT_STALE, message).await?;
    } else {
        clear(shared, &state, &SNAPSHOT_STALE).await?;
    }
    Ok(())
}

/// The id of a new fleet's first coordinator. A fleet that is founded again goes on behind the last one.
const FIRST_NODE: NodeId = NodeId::new(1);

/// Whether this fleet was founded from a snapshot that is not restored yet. One that it saved would be newer
/// than the one that is needed, and hold nothing.
fn waits_for_restore(state: &State, has_first_node: bool) -> bool {
    let is_new = state.fleet().is_some_and(|fleet| fleet.generation == 0);
    let had_first_node = has_first_node || state.nodes().any(|node| node.id == FIRST_NODE);
    let is_empty = state.clusters().next().is_none();
    state.restore().is_some() || (is_new && is_empty && !had_first_node)
}

/// Whether the fleet had a schedule, and this config has none without saying so.
fn is_missed(config: &Config, state: &State) -> bool {
    config.snapshots.is_none() && !config.never_snapshots && state.last_snapshot().is_some()
}

/// Whether there is anything to do, as far as this node knows by itself.
fn is_owed(config: &Config, state: &State, now: LogTime) -> bool {
    let stands = |kind| Topic::of_fleet(kind).standing(state).is_some();
    match &config.snapshots {
        None if is_missed(config, state) => !stands(&SNAPSHOT_UNSCHEDULED),
        None => FINDINGS.into_iter().any(stands),
        Some(_) if stands(&SNAPSHOT_UNSCHEDULED) => true,
        Some(config) => {
            let created = state.fleet().map_or(now, |fleet| fleet.created);
            let good = state.last_good_snapshot();
            plan::due(&config.schedule, now, state.last_snapshot(), state.restored_at()).is_some()
                || plan::is_stale(now, created, good, config.stale_after_hours)
                    != stands(&SNAPSHOT_STALE)
        }
    }
}

/// Saves one, and records how it ended. An error is only that it could not be recorded.
async fn save(shared: &Shared, config: &SnapshotsConfig, due: LogTime) -> Result<(), ApiError> {
    let _protected = shared.keeper.protect_pruned_objects();
    let began = shared.env.clock.elapsed_millis();
    tracing::info!(event = "scheduled_snapshot_began", due = due.as_millis(), "snapshot started");
    let mut tries = 1;
    let saved = loop {
        match save_to_target(shared, config, due).await {
            // Nothing is wrong with the target: waiting for the time of what failed would help nobody.
            Err(Failure::Fleet(error)) if tries < TRIES && shared.raft.status().is_leader => {
                tracing::info!(event = "scheduled_snapshot_again", %error, "retrying the snapshot");
                tries += 1;
            }
            Err(Failure::Fleet(error) | Failure::Other(error)) => break Err(error),
            Ok(saved) => break Ok(saved),
        }
    };
    let took_ms = shared.env.clock.elapsed_millis().saturating_sub(began);
    let blank = SnapshotRow { due, target: config.to.url.clone(), took_ms, ..Default::default() };
    let row = match &saved {
        Ok((_, saved)) => SnapshotRow {
            name: saved.name.clone(),
            index: LogIndex::new(saved.index),
            term: saved.term,
            bytes: saved.bytes,
            sha256: Some(saved.sha256),
            ..blank
        },
        Err(error) => SnapshotRow { problem: one_line(&error.to_string()), ..blank },
    };
    telemetry::scheduled_snapshot(&row);
    if saved.is_err() && !shared.raft.status().is_leader {
        // The next leader saves it.
        return Ok(());
    }
    let command = Command::RecordSnapshot(Box::new(RecordSnapshot { snapshot: row }));
    if let (Outcome::Refused(refusal), _) = shared.raft.propose(core_request(None, command)).await?
    {
        return Err(ApiError::new(refusal.code(), refusal.to_string()));
    }
    let state = shared.raft.local().state;
    match saved {
        Ok((target, saved)) => {
            clear(shared, &state, &SNAPSHOT_FAILED).await?;
            // While nobody knows the time, nothing is too old.
            if !state.time_is_frozen() {
                thin_out(shared, config, &target, &saved.name).await;
            }
            Ok(())
        }
        Err(error) => {
            let message = format!("cannot save the scheduled snapshot: {error}");
            raise(shared, &state, &SNAPSHOT_FAILED, message).await
        }
    }
}

/// Why a snapshot was not saved.
enum Failure {
    /// The coordinators were not in touch with each other to the end.
    Fleet(ApiError),
    Other(ApiError),
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self::Other(error)
    }
}

async fn save_to_target(
    shared: &Shared,
    config: &SnapshotsConfig,
    due: LogTime,
) -> Result<(Arc<Target>, Saved), Failure> {
    // Anew for each: credentials rotate, and what was missing the last time may be there now.
    let target = Arc::new(Target::open(config)?);
    let bytes_max = {
        let state = shared.raft.local().state;
        let bundles = state.bundles().take_while(|_| config.include_bundles);
        plan::bytes_max(bundles.map(|(_, row)| row.facts.bytes))
    };
    target.require_fitting(bytes_max)?;
    let mut stream = shared.save_scheduled_snapshot(config.include_bundles);
    let (sender, receiver) = mpsc::channel(PARTS_IN_FLIGHT);
    let writing = {
        let target = target.clone();
        shared
            .env
            .blocking("write-scheduled-snapshot", move || target.save(due, bytes_max, receiver))
    };
    // Owns the sender: the writer's parts end with it.
    let reading = async move {
        loop {
            let part = tokio::time::timeout(SILENCE_MAX, stream.next()).await.map_err(|_| {
                ApiError::new(
                    Code::DeadlineExceeded,
                    format!("received no data for {SILENCE_MAX:?}"),
                )
            })?;
            let Some(message) = part else { return Ok(()) };
            let Some(part) = message.map_err(ApiError::from)?.part else { continue };
            if sender.send(part).await.is_err() {
                // The writer tells why.
                return Ok(());
            }
        }
    };
    let (read, written): (Result<(), ApiError>, _) = futures::join!(reading, writing);
    let written = written.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
    // That the stream broke is why the file has no end.
    read.map_err(|error| match error.code() {
        Code::Unavailable => Failure::Fleet(error),
        _ => Failure::Other(error),
    })?;
    Ok((target, written?))
}

/// Removes what need not be kept any more. That it cannot is no reason to call the snapshot bad.
async fn thin_out(shared: &Shared, config: &SnapshotsConfig, target: &Arc<Target>, good: &str) {
    let keep = plan::Keep { last: config.keep_last, days: config.keep_days };
    let now = shared.raft.log_time_now().await;
    let (target, good) = (target.clone(), good.to_owned());
    let thinned = shared
        .env
        .blocking("thin-out-snapshots", move || {
            let names = target.names()?;
            let surplus = plan::surplus(&names, keep, now, &good);
            for name in &surplus {
                target.remove(name)?;
            }
            Ok::<_, ApiError>(surplus)
        })
        .await;
    match thinned {
        Ok(Ok(removed)) => {
            for name in removed {
                tracing::info!(event = "scheduled_snapshot_removed", name, "old snapshot removed");
            }
        }
        Ok(Err(error)) => tracing::warn!(%error, "cannot remove old snapshots"),
        Err(error) => tracing::warn!(%error, "cannot remove old snapshots"),
    }
}

/// A reason as one line that fits into the state.
fn one_line(text: &str) -> String {
    let mut line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    line.truncate(line.floor_char_boundary(limits::SNAPSHOT_PROBLEM_BYTES_MAX));
    line
}

async fn raise(
    shared: &Shared,
    state: &State,
    kind: &'static FindingKind,
    message: String,
) -> Result<(), ApiError> {
    let (finding, message) = (Topic::of_fleet(kind), one_line(&message));
    // Raised again only when it says something else, not every second.
    let is_said = finding
        .standing(state)
        .is_some_and(|standing| *kind != SNAPSHOT_FAILED || standing.message == message);
    if is_said {
        return Ok(());
    }
    shared.raft.propose(core_request(None, finding.raise(message).into())).await.map(drop)
}

async fn clear(shared: &Shared, state: &State, kind: &'static FindingKind) -> Result<(), ApiError> {
    match Topic::of_fleet(kind).settle(state, None) {
        Some(command) => shared.raft.propose(core_request(None, command)).await.map(drop),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;

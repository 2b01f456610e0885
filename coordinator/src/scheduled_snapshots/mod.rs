//! Saves coordinator snapshots (backups of the coordinators' own state) on a schedule.
//!
//! The leader saves a due snapshot through the same code as `snapshot save` (invariant S1) and
//! reads it back from the target. It records the result in the replicated state, so that the next
//! leader continues the schedule.

mod monitor;
mod ownership;
mod plan;
mod repository;
mod target;

use std::time::Duration;

use coordinator_core::finding_kinds::{
    SNAPSHOT_FAILED, SNAPSHOT_NEEDS_PREVIOUS_KEY, SNAPSHOT_OTHER_FLEET, SNAPSHOT_STALE,
    SNAPSHOT_UNSCHEDULED,
};
use coordinator_core::{
    Command, FindingHandle, Outcome, RecordSnapshot, SnapshotRow, State, limits,
};
use futures::StreamExt;
use proto::ApiError;
use proto_types::{Code, FindingKind, LogIndex, LogTime, count};
use tokio::sync::mpsc;

pub use repository::{NewestSnapshot, SnapshotRepository};

use crate::initialization::{FIRST_NODE, is_initialized, waits_for_restore};
use crate::raft::core_request;
use crate::service::ServiceContext;
use crate::telemetry;
use coordinator_config::{Config, SnapshotsConfig};
use monitor::LastSnapshotMonitor;
use ownership::{FleetIdentity, PruningScope};
use target::{SavedScheduledSnapshot, ScheduledSnapshotTarget};

/// Interval between schedule checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of parts buffered between the state and the target.
const PARTS_IN_FLIGHT: usize = 4;
/// Number of attempts if the leader briefly loses contact with its peers, as on a busy machine.
const TRIES: usize = 3;
/// Idle timeout for the snapshot stream.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between listings of a target that has snapshots of another fleet.
const REVIEW_INTERVAL_MS: u64 = 60_000;

const FINDINGS: [&FindingKind; 4] =
    [&SNAPSHOT_FAILED, &SNAPSHOT_OTHER_FLEET, &SNAPSHOT_STALE, &SNAPSHOT_UNSCHEDULED];

/// Saves due snapshots while this node is the leader, until the future is dropped.
pub(crate) async fn run(shared: &ServiceContext) {
    if let Some(config) = &shared.config.snapshots {
        let next = config.schedule.format_upcoming(shared.env.clock.now());
        tracing::info!(next, "scheduled snapshots are enabled");
    }
    let mut watch = LastSnapshotMonitor::default();
    let mut next_review_ms = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let state = shared.raft.local().state;
        telemetry::snapshot_age(age_ms(&state, shared.raft.log_time_now().await));
        let is_initialized = is_initialized(&shared.raft, shared.authority.as_deref(), &state);
        let is_fenced =
            shared.is_recovering(&state) || shared.bundle_manager.require_not_superseded().is_err();
        if !is_initialized || is_fenced || !shared.raft.status().is_leader {
            continue;
        }
        if let Err(error) = round(shared).await {
            tracing::debug!(%error, "the snapshot scheduler failed; will retry");
        }
        if let Err(error) = replace_lost(shared, &mut watch).await {
            tracing::debug!(%error, "cannot replace a lost snapshot; will retry");
        }
        if let Err(error) = report_previous_key(shared, &state).await {
            tracing::debug!(%error, "cannot update the finding for a previous key; will retry");
        }
        let now_ms = shared.env.clock.elapsed_millis();
        if let Some(config) = shared.config.scheduled_snapshots(&state)
            && now_ms >= next_review_ms
            && FindingHandle::of_fleet(&SNAPSHOT_OTHER_FLEET).open_finding(&state).is_some()
        {
            next_review_ms = now_ms + REVIEW_INTERVAL_MS;
            if let Err(error) = review_target(shared, config, None).await {
                tracing::debug!(%error, "cannot list the snapshots; will retry");
            }
        }
    }
}

/// Saves an extra snapshot if the last good one is gone or lacks the bundles, or a recovery key rotation
/// has started or finished since. A failed one is retried by the schedule.
async fn replace_lost(
    shared: &ServiceContext,
    watch: &mut LastSnapshotMonitor,
) -> Result<(), ApiError> {
    let state = shared.raft.local().state;
    let config = shared.config.scheduled_snapshots(&state);
    let (Some(config), Some(good)) = (config, state.last_good_snapshot()) else {
        return Ok(());
    };
    let now = shared.raft.log_time_now().await;
    let is_outdated = state.former_recovery_keys().any(|former| {
        // The start is in the future if log time has been set back since.
        let has_started = good.due < former.since && former.since <= now;
        (has_started && !state.time_is_frozen()) || state.snapshot_needs_key(former, true)
    });
    if state.last_snapshot().is_some_and(SnapshotRow::is_good)
        && (is_outdated
            || watch.is_lost(shared, config, good, config.includes_bundles(&state)).await)
    {
        // Only a later due time is recorded, and log time may be standing still.
        save(shared, config, now.max(good.due.plus_millis(1))).await?;
    }
    Ok(())
}

/// Updates the finding for a snapshot that needs a previous recovery key. It is raised only if that
/// was already so in `before`, so that the schedule has had its turn.
async fn report_previous_key(shared: &ServiceContext, before: &State) -> Result<(), ApiError> {
    let has_schedule = shared.config.scheduled_snapshots(before).is_some();
    let needed = |state: &State| {
        let mut keys = state.former_recovery_keys();
        keys.find(|key| state.snapshot_needs_key(key, has_schedule)).map(|it| it.key.fingerprint())
    };
    let state = shared.raft.local().state;
    let Some(key) = needed(before).and(needed(&state)) else {
        return clear(shared, &state, &SNAPSHOT_NEEDS_PREVIOUS_KEY).await;
    };
    let message = format!("the newest coordinator snapshot needs the previous recovery key {key}");
    raise(shared, &state, &SNAPSHOT_NEEDS_PREVIOUS_KEY, message).await
}

fn age_ms(state: &State, now: LogTime) -> Option<u64> {
    state.last_good_snapshot().map(|row| now.millis_since(row.ended))
}

async fn round(shared: &ServiceContext) -> Result<(), ApiError> {
    // Use log time, never this node's clock (invariant T1). A clock that is a year ahead would save
    // once and then stop for a year, and a jump of all clocks would prune snapshots that are kept
    // by age.
    let now = shared.raft.log_time_now().await;
    let local = shared.raft.local();
    let is_first = local.members.contains_key(&FIRST_NODE);
    // A snapshot saved before a restore would be empty, yet newer than the one that is needed.
    if waits_for_restore(&local.state, is_first) || !has_work(&shared.config, &local.state, now) {
        return Ok(());
    }
    // First apply everything that an earlier leader recorded.
    let view = shared.raft.applied(shared.raft.read_index().await?).await?;
    let state = view.state;
    let Some(config) = shared.config.scheduled_snapshots(&state) else {
        if is_schedule_missing(&shared.config, &state) {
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

/// Returns whether the fleet had a schedule that this config omits without disabling it explicitly.
fn is_schedule_missing(config: &Config, state: &State) -> bool {
    config.scheduled_snapshots(state).is_none()
        && !config.never_snapshots
        && state.last_snapshot().is_some()
}

/// Returns whether there is work to do, judging from the local state.
fn has_work(config: &Config, state: &State, now: LogTime) -> bool {
    let is_open = |kind| FindingHandle::of_fleet(kind).open_finding(state).is_some();
    match config.scheduled_snapshots(state) {
        None if is_schedule_missing(config, state) => !is_open(&SNAPSHOT_UNSCHEDULED),
        None => FINDINGS.into_iter().any(is_open),
        Some(_) if is_open(&SNAPSHOT_UNSCHEDULED) => true,
        Some(config) => {
            let created = state.fleet().map_or(now, |fleet| fleet.created);
            let good = state.last_good_snapshot();
            plan::due(&config.schedule, now, state.last_snapshot(), state.restored_at()).is_some()
                || plan::is_stale(now, created, good, config.stale_after_hours)
                    != is_open(&SNAPSHOT_STALE)
        }
    }
}

/// Saves a snapshot and records the result. Fails only if the result cannot be recorded.
async fn save(
    shared: &ServiceContext,
    config: &SnapshotsConfig,
    due: LogTime,
) -> Result<(), ApiError> {
    let _protected = shared.bundle_manager.protect_pruned_objects();
    let began = shared.env.clock.elapsed_millis();
    tracing::info!(event = "scheduled_snapshot_began", due = due.as_millis(), "snapshot started");
    let mut tries = 1;
    let saved = loop {
        match save_to_target(shared, config, due).await {
            // The target is not at fault, so retry immediately instead of after the usual delay.
            Err(ScheduledSnapshotFailure::Fleet(error))
                if tries < TRIES && shared.raft.status().is_leader =>
            {
                tracing::info!(event = "scheduled_snapshot_again", %error, "retrying the snapshot");
                tries += 1;
            }
            Err(
                ScheduledSnapshotFailure::Fleet(error) | ScheduledSnapshotFailure::Other(error),
            ) => break Err(error),
            Ok(saved) => break Ok(saved),
        }
    };
    let took_ms = shared.env.clock.elapsed_millis().saturating_sub(began);
    let blank = SnapshotRow { due, target: config.to.url.clone(), took_ms, ..Default::default() };
    let row = match &saved {
        Ok(saved) => SnapshotRow {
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
    match &saved {
        Ok(_) => clear(shared, &state, &SNAPSHOT_FAILED).await?,
        Err(error) => {
            let message = format!("cannot save the scheduled snapshot: {error}");
            raise(shared, &state, &SNAPSHOT_FAILED, message).await?;
        }
    }
    if let Ok(saved) = saved
        && let Err(error) = review_target(shared, config, Some(saved.name)).await
    {
        tracing::warn!(%error, "cannot remove old snapshots");
    }
    Ok(())
}

/// The reason why a snapshot was not saved.
enum ScheduledSnapshotFailure {
    /// The coordinators lost contact before the snapshot was complete.
    Fleet(ApiError),
    Other(ApiError),
}

impl From<ApiError> for ScheduledSnapshotFailure {
    fn from(error: ApiError) -> Self {
        Self::Other(error)
    }
}

async fn save_to_target(
    shared: &ServiceContext,
    config: &SnapshotsConfig,
    due: LogTime,
) -> Result<SavedScheduledSnapshot, ScheduledSnapshotFailure> {
    if config.is_in_bucket() {
        // Write nothing to another fleet's bucket, or to a share that is not mounted.
        shared.bundle_manager.confirm_bucket().await?;
        shared.bundle_manager.confirm_not_superseded().await?;
    }
    // Reopen the target each time, because credentials rotate and a missing target may have
    // appeared.
    let target = ScheduledSnapshotTarget::open(config)?;
    let (include_bundles, bytes_max) = {
        let state = shared.raft.local().state;
        let include_bundles = config.includes_bundles(&state);
        let bundles = state.bundles().take_while(|_| include_bundles);
        (include_bundles, plan::bytes_max(bundles.map(|(_, row)| row.facts.bytes)))
    };
    target.require_fitting(bytes_max)?;
    let mut stream = shared.save_scheduled_snapshot(include_bundles);
    let (sender, mut receiver) = mpsc::channel(PARTS_IN_FLIGHT);
    let writing = {
        let env = shared.env.clone();
        let parts = std::iter::from_fn(move || env.wait(receiver.recv()));
        let save = move || target.save(due, bytes_max, Box::new(parts));
        shared.env.blocking("write-scheduled-snapshot", save)
    };
    // This future owns the sender, so the writer's input ends with it.
    let reading = async move {
        loop {
            let part =
                tokio::time::timeout(STREAM_IDLE_TIMEOUT, stream.next()).await.map_err(|_| {
                    ApiError::new(
                        Code::DeadlineExceeded,
                        format!("received no data for {STREAM_IDLE_TIMEOUT:?}"),
                    )
                })?;
            let Some(message) = part else { return Ok(()) };
            let Some(part) = message.map_err(ApiError::from)?.part else { continue };
            if sender.send(part).await.is_err() {
                // The writer reports the cause.
                return Ok(());
            }
        }
    };
    let (read, written): (Result<(), ApiError>, _) = futures::join!(reading, writing);
    let written = written.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
    // Report a broken stream first, because it is the cause of the truncated file.
    read.map_err(|error| match error.code() {
        Code::Unavailable => ScheduledSnapshotFailure::Fleet(error),
        _ => ScheduledSnapshotFailure::Other(error),
    })?;
    Ok(written?)
}

/// Lists the target and reports the snapshots of other fleets. If `saved` names a snapshot that was
/// just verified, also deletes this fleet's snapshots that are no longer retained.
async fn review_target(
    shared: &ServiceContext,
    config: &SnapshotsConfig,
    saved: Option<String>,
) -> Result<(), ApiError> {
    let keep = plan::SnapshotRetention { last: config.keep_last, days: config.keep_days };
    let now = shared.raft.log_time_now().await;
    let state = shared.raft.local().state;
    let Some(fleet) = FleetIdentity::of(&state) else { return Ok(()) };
    // Do not prune by age while log time is frozen.
    let pruning = saved.zip(PruningScope::of(&state)).filter(|_| !state.time_is_frozen());
    // A fleet that has replaced this one may save its snapshots in the same location.
    let may_delete = shared.bundle_manager.confirm_not_superseded().await.is_ok();
    let pruning = pruning.filter(|_| may_delete);
    let target = ScheduledSnapshotTarget::open(config)?;
    let reviewing = shared.env.blocking("thin-out-snapshots", move || {
        let (mut prunable, mut foreign) = (Vec::new(), Vec::new());
        for (name, header) in target.snapshots(now)? {
            match header {
                None => tracing::warn!(name, "cannot read a snapshot, so it is never pruned"),
                Some(header) if !fleet.owns(&header) => foreign.push((name, header)),
                Some(header) if pruning.as_ref().is_some_and(|it| it.1.contains(&header)) => {
                    prunable.push(name);
                }
                Some(_) => {}
            }
        }
        let surplus = pruning.map(|(saved, _)| plan::surplus(&prunable, keep, now, &saved));
        for name in surplus.unwrap_or_default() {
            match target.remove(&name) {
                Ok(()) => {
                    tracing::info!(
                        event = "scheduled_snapshot_removed",
                        name,
                        "old snapshot removed"
                    );
                }
                Err(error) => tracing::warn!(%error, "cannot remove an old snapshot"),
            }
        }
        Ok::<_, ApiError>(foreign)
    });
    let foreign =
        reviewing.await.map_err(|error| ApiError::new(Code::Internal, error.to_string()))??;
    let Some((name, header)) = foreign.first() else {
        return clear(shared, &state, &SNAPSHOT_OTHER_FLEET).await;
    };
    let message = format!(
        "the snapshot location has {} that this fleet did not save; the newest is {name}, of fleet \
         {} ({})",
        count(foreign.len() as u64, "snapshot"),
        header.fleet_name,
        header.fleet,
    );
    raise(shared, &state, &SNAPSHOT_OTHER_FLEET, message).await
}

/// Reduces a message to one line that fits in the replicated state.
fn one_line(text: &str) -> String {
    let mut line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    line.truncate(line.floor_char_boundary(limits::SNAPSHOT_PROBLEM_BYTES_MAX));
    line
}

async fn raise(
    shared: &ServiceContext,
    state: &State,
    kind: &'static FindingKind,
    message: String,
) -> Result<(), ApiError> {
    let (finding, message) = (FindingHandle::of_fleet(kind), one_line(&message));
    // Raise the finding again only if its message changed, and not merely because time has passed.
    let is_reported = finding
        .open_finding(state)
        .is_some_and(|open| *kind == SNAPSHOT_STALE || open.message == message);
    if is_reported {
        return Ok(());
    }
    shared.raft.propose(core_request(None, finding.raise(message).into())).await.map(drop)
}

async fn clear(
    shared: &ServiceContext,
    state: &State,
    kind: &'static FindingKind,
) -> Result<(), ApiError> {
    match FindingHandle::of_fleet(kind).reconcile(state, None) {
        Some(command) => shared.raft.propose(core_request(None, command)).await.map(drop),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;

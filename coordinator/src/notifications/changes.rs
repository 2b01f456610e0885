//! Records the leader's receivers and the changes of verdicts in the replicated state.
//!
//! The state has the last recorded verdict of every cluster, so a new leader reports exactly the
//! changes that its predecessor did not. Changes of findings need no help from the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator_config::notifications::{HEARTBEAT_NAME, NotificationsConfig};
use coordinator_core::finding_kinds::{NOTIFICATION_FAILING, NOTIFICATION_RECEIVER_REMOVED};
use coordinator_core::limits::{
    FINDING_TEXT_BYTES_MAX, RECEIVERS_MAX, VERDICT_REASONS_MAX, VERDICTS_PER_COMMAND_MAX,
};
use coordinator_core::{
    ClearFinding, Cluster, Command, FindingHandle, FindingScope, ObservedVerdict, PrincipalId,
    RecordVerdicts, SetReceivers, State,
};
use proto::ApiError;
use proto_types::verdict::kind::{CRITICAL_FINDING, DATA_LOSS, NO_BACKUP, REVOKED, SOURCE_EMPTIED};
use proto_types::verdict::{Reason, StatusOnlyFacts};
use proto_types::{ClusterId, Code, LogTime, Sha256, count};

use super::Notifier;
use super::causes::{self, OutageWatch};
use crate::raft::core_request;
use crate::state::audit_store::AuditStore;

/// Interval between evaluations of the verdicts.
const INTERVAL_SECONDS: u64 = 5;
/// The reasons that follow from a finding, and so do not depend on a clock.
pub(super) const FINDING_REASONS: [&str; 3] = [SOURCE_EMPTIED, DATA_LOSS, CRITICAL_FINDING];
/// How long a new cluster may wait for its first backup before it is reported as unprotected.
const FIRST_BACKUP_MS: u64 = 3_600_000;
/// The number of closed audit log segments in which to search for a revocation.
const AUDIT_SEGMENTS_MAX: usize = 8;
/// How long a receiver outlives its section in the leader's config. During a rolling restart, the
/// leader may still have the previous config.
pub(super) const REMOVAL_DELAY_MS: u64 = 600_000;

/// Records changes whenever this node is the leader.
pub(super) async fn record(notifier: Notifier<'_>) {
    let (mut tracker, mut outages) = (ChangeTracker::default(), OutageWatch::default());
    outages.observe(notifier.env, notifier.raft);
    let last_event = || notifier.raft.local().state.notifications().last();
    let mut seen = last_event();
    loop {
        // A new finding ends the wait, so that its verdict is sent in the same message.
        for _ in 0..INTERVAL_SECONDS {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if last_event() != seen {
                break;
            }
        }
        seen = last_event();
        let is_outage = outages.observe(notifier.env, notifier.raft).is_some();
        if !notifier.raft.status().is_leader {
            tracker = ChangeTracker::default();
        } else if let Err(error) = round(notifier, &mut tracker, is_outage).await {
            tracing::debug!(%error, "cannot record notification events; will retry");
        }
    }
}

async fn round(
    notifier: Notifier<'_>,
    tracker: &mut ChangeTracker,
    is_outage: bool,
) -> Result<(), ApiError> {
    let (config, raft) = (&notifier.config.notifications, notifier.raft);
    let state = raft.local().state;
    let mut commands = Vec::new();
    let is_used = !config.receivers.is_empty() || state.notifications().is_enabled();
    if is_used && state.fleet().is_some() {
        let state = raft.confirm_leadership().await?.1.state;
        let (aged, now) = raft.state_for_ages(&state);
        let (audit_store, recorded) = (raft.audit_store.clone(), state.clone());
        let evaluate = move || {
            changed_verdicts(&aged, now, is_outage, |id| revoker(&audit_store, &recorded, id))
        };
        let changed = notifier.env.blocking("evaluate-verdicts", evaluate).await;
        let changed = changed.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        commands.extend(tracker.commands(
            config,
            &state,
            changed,
            notifier.env.clock.elapsed_millis(),
        ));
    }
    // Last, so that a receiver that has returned learns of its removal.
    commands.extend(outdated_findings(config, &state));
    for command in commands {
        raft.propose_here(core_request(None, command)).await?;
    }
    Ok(())
}

/// Clears the findings about receivers that are gone, or that have returned.
fn outdated_findings(config: &NotificationsConfig, state: &State) -> Vec<Command> {
    let is_configured = |name: &str| {
        config.receivers.iter().any(|receiver| receiver.name == name)
            || name == HEARTBEAT_NAME && config.heartbeat.is_some()
    };
    let outdated = state.findings_of(FindingScope::Fleet).filter(|(key, _)| {
        key.kind == NOTIFICATION_FAILING.name && !is_configured(&key.subject)
            || key.kind == NOTIFICATION_RECEIVER_REMOVED.name && is_configured(&key.subject)
    });
    outdated.map(|(key, _)| Command::ClearFinding(ClearFinding { key: key.clone() })).collect()
}

/// Returns the name of the user who revoked a cluster's agent.
fn revoker(audit_store: &AuditStore, state: &State, cluster: ClusterId) -> Option<String> {
    let (since, mut name) = (state.principal(&PrincipalId::Agent(cluster))?.since, None);
    // A damaged segment must not keep the revocation from being reported.
    let _ =
        audit_store.visit_backward(state.audit(), u64::MAX, AUDIT_SEGMENTS_MAX, |(entry, ..)| {
            let is_revocation = entry.act == "revoke" && entry.subject.cluster == Some(cluster);
            if is_revocation && !entry.is_refused() && entry.time == since {
                name = Some(entry.sender.actor.name());
            }
            entry.time >= since
        });
    name
}

/// Returns the verdicts that differ from the recorded ones. A cluster without one is presumed to be
/// protected.
///
/// They have only a cluster's own reasons. The fleet's findings are events themselves, and new
/// symptoms wait until `is_outage` has ended.
pub(super) fn changed_verdicts(
    state: &State,
    now: LogTime,
    is_outage: bool,
    revoker: impl Fn(ClusterId) -> Option<String>,
) -> Vec<ObservedVerdict> {
    let (queue, fleet_findings) = (state.notifications(), state.critical_fleet_findings());
    let truncated =
        |text: &str| text[..text.floor_char_boundary(FINDING_TEXT_BYTES_MAX)].to_owned();
    let revoked = hash_of([Some(REVOKED), None, None]);
    let mut changed = Vec::new();
    for cluster in state.clusters() {
        let evaluate = |of_fleet| {
            state.evaluate_protection(cluster, of_fleet, StatusOnlyFacts::default(), now).verdict
        };
        let (own, known) = (evaluate(&[]), queue.reasons(&cluster.id));
        let (is_revoked, mut reasons) = (own.has_any(&[REVOKED]), own.reasons);
        let is_new = reasons.first().is_some_and(|reason| reason.kind == NO_BACKUP)
            && state.backups(&cluster.id).next().is_none()
            && now.millis_since(cluster.registered) < FIRST_BACKUP_MS;
        // After a revocation, an agent gets as long to resume as a new one.
        let agent = state.principal(&PrincipalId::Agent(cluster.id));
        if known.contains(&revoked)
            && cluster.awaits_agent()
            && agent
                .is_some_and(|it| !it.is_revoked() && now.millis_since(it.since) < FIRST_BACKUP_MS)
        {
            continue;
        }
        let is_protected = reasons.is_empty() && fleet_findings.is_empty();
        reasons.retain(|it| match is_revoked {
            true => it.kind == REVOKED,
            false => !is_outage || causes::symptom(it).is_none() || known.contains(&hash(it)),
        });
        if is_new || reasons.is_empty() && !is_protected {
            if !known.contains(&revoked) {
                continue;
            }
            // The end of a revocation must be recorded, or the next one would be no news.
            reasons = evaluate(&fleet_findings).reasons;
        }
        let mut hashes: Vec<u64> = reasons.iter().take(VERDICT_REASONS_MAX).map(hash).collect();
        // Each revocation is news, even if no round has seen the previous one end. An earlier
        // release has reported those that are recorded without their generation.
        if hashes == [revoked] && known != [revoked] {
            let generation = agent.map(|it| it.least.to_string());
            hashes.push(hash_of([Some(REVOKED), generation.as_deref(), None]));
        }
        if reasons.is_empty() != queue.is_unprotected(&cluster.id) && hashes == known {
            continue;
        }
        reasons.sort_by_key(|reason| known.contains(&hash(reason)));
        reasons.iter_mut().for_each(|reason| describe_symptom(state, cluster, reason));
        if is_revoked && let Some(name) = revoker(cluster.id) {
            reasons[0].message = format!("{name} revoked the agent, so backups stopped");
        }
        let worst = reasons.first();
        let messages: Vec<&str> = reasons.iter().map(|reason| reason.message.as_str()).collect();
        changed.push(ObservedVerdict {
            cluster: cluster.id,
            reason: worst.map(|reason| reason.kind.clone()).unwrap_or_default(),
            message: truncated(&messages.join("; ")),
            remedy: worst.map(|reason| truncated(&reason.help)).unwrap_or_default(),
            reasons: hashes,
        });
    }
    changed
}

/// Adds a symptom's kind and finding to its reason, because people get only the verdict.
fn describe_symptom(state: &State, cluster: &Cluster, reason: &mut Reason) {
    let Some(kind) = causes::symptom(reason).map(str::to_owned) else { return };
    let mut findings = state.findings_of(FindingScope::Cluster(cluster.id));
    let open = findings.find(|(key, _)| key.kind == kind && reason.kind == CRITICAL_FINDING);
    reason.message = format!("{} ({kind})", open.map_or(&reason.message, |it| &it.1.message));
}

/// Identifies a reason by its cause. Every leader must compute the same hash.
fn hash(Reason { kind, source, finding, .. }: &Reason) -> u64 {
    hash_of([Some(kind), source.as_deref(), finding.as_deref()])
}

fn hash_of(parts: [Option<&str>; 3]) -> u64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part.unwrap_or_default().as_bytes());
        hash.update([0]);
    }
    let digest = hash.finalize();
    u64::from_le_bytes(std::array::from_fn(|index| digest[index]))
}

/// Decides which changes to record, from the current and the previous rounds of one leader.
#[derive(Default)]
pub(super) struct ChangeTracker {
    /// The changed verdicts of the previous round, with their reasons.
    unconfirmed: BTreeSet<(ClusterId, bool, Vec<u64>)>,
    /// When each recorded receiver was first missing from the config, on the monotonic clock.
    missing_since: BTreeMap<String, u64>,
}

impl ChangeTracker {
    /// Returns the commands of one round. `changed` is the result of [`changed_verdicts`].
    pub(super) fn commands(
        &mut self,
        config: &NotificationsConfig,
        state: &State,
        mut changed: Vec<ObservedVerdict>,
        now: u64,
    ) -> Vec<Command> {
        let queue = state.notifications();
        let (names, mut commands) = self.receivers(config, state, now);
        let has_receivers = !names.is_empty();
        if !names.iter().map(String::as_str).eq(queue.receivers()) {
            // Problems that exist when notifications are enabled are no news.
            let known = changed.iter().filter(|_| !queue.is_enabled());
            let unprotected = known.map(|verdict| verdict.cluster).collect();
            let names = names.into_iter().collect();
            commands.push(Command::SetReceivers(SetReceivers { names, unprotected }));
        }
        if queue.is_enabled() && has_receivers {
            // A change must last for two rounds, because a new leader's clock may differ a little.
            let key = |verdict: &ObservedVerdict| {
                (verdict.cluster, verdict.reason.is_empty(), verdict.reasons.clone())
            };
            let previous =
                std::mem::replace(&mut self.unconfirmed, changed.iter().map(key).collect());
            changed.retain(|it| {
                let reason = it.reason.as_str();
                reason == REVOKED
                    || FINDING_REASONS.contains(&reason)
                    || previous.contains(&key(it))
            });
            for verdicts in changed.chunks(VERDICTS_PER_COMMAND_MAX).map(<[_]>::to_vec) {
                commands.push(Command::RecordVerdicts(RecordVerdicts { verdicts }));
            }
        }
        commands
    }

    /// Returns the receivers that the state should have, and a finding for each that it loses.
    fn receivers(
        &mut self,
        config: &NotificationsConfig,
        state: &State,
        now: u64,
    ) -> (BTreeSet<String>, Vec<Command>) {
        let queue = state.notifications();
        let mut names: BTreeSet<String> =
            config.receivers.iter().map(|it| it.name.clone()).collect();
        let (previous, mut findings) = (std::mem::take(&mut self.missing_since), Vec::new());
        for name in queue.receivers() {
            if names.contains(name) {
                continue;
            }
            let since = previous.get(name).copied().unwrap_or(now);
            self.missing_since.insert(name.to_owned(), since);
            if now < since + REMOVAL_DELAY_MS && names.len() < RECEIVERS_MAX {
                names.insert(name.to_owned());
                continue;
            }
            let lost =
                queue.progress(name).map_or(0, |it| queue.last().saturating_sub(it.delivered));
            let message = format!(
                "the receiver {name} is not in the leader's config, and was removed with {}",
                count(lost, "undelivered event")
            );
            let finding =
                FindingHandle::new(&NOTIFICATION_RECEIVER_REMOVED, FindingScope::Fleet, name);
            findings.push(Command::from(finding.raise(message)));
        }
        (names, findings)
    }
}

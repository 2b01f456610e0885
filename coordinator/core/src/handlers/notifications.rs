//! Fills the queue of notification events, and records its delivery.
//!
//! Finding events come from comparing the findings before and after each log entry, so none is
//! missed, however briefly the finding is open. Verdicts also change as time passes, so the leader
//! evaluates them, and an event results if one differs from the recorded verdict.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use proto_types::{ClusterId, LogTime, Severity};

use super::context::ApplyContext;
use crate::command::{ObservedVerdict, RecordDelivery, RecordVerdicts, SetReceivers};
use crate::finding_kinds::{CHANGE_PENDING, RESTORED};
use crate::levels::{AUTOMATION_LEVEL, LOSS_LEVEL};
use crate::limits::{
    FINDING_KIND_BYTES_MAX, FINDING_TEXT_BYTES_MAX, NOTIFICATION_EVENTS_MAX,
    RECEIVER_NAME_BYTES_MAX, RECEIVERS_MAX, VERDICT_REASONS_MAX, VERDICTS_PER_COMMAND_MAX,
};
use crate::model::{
    Cluster, Event, Field, Finding, FindingKey, FindingScope, NotificationEvent, NotificationQueue,
    NotificationType, Outcome, PrincipalId, PrincipalRow, ReceiverProgress, Refusal,
    VerdictReasons, is_word,
};
use crate::state::State;
use crate::state::preconditions::require_fleet;

fn require(is_valid: bool) -> Result<(), Refusal> {
    if is_valid { Ok(()) } else { Err(Refusal::InvalidField { field: Field::Notification }) }
}

pub(crate) fn set_receivers(
    state: &mut State,
    context: &ApplyContext<'_>,
    SetReceivers { names, unprotected }: &SetReceivers,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    require(names.len() <= RECEIVERS_MAX)?;
    require(names.iter().all(|name| is_word(name, RECEIVER_NAME_BYTES_MAX)))?;
    let queue = &mut state.notifications;
    if names.is_empty() {
        *queue = NotificationQueue::default();
        return Ok(Outcome::NotificationsRecorded);
    }
    // A restore can finish before the new fleet has recorded its receivers. They still learn of it,
    // and of the clusters that it leaves unprotected.
    let mut restored = Vec::new();
    if !queue.is_enabled() {
        let is_restore =
            |key: &FindingKey| key.scope == FindingScope::Fleet && key.kind == RESTORED.name;
        for (key, finding) in state.findings.iter().filter(|(key, _)| is_restore(key)) {
            let change = NotificationType::FindingOpened;
            restored.push(finding_event(change, key, finding, None, context.now));
        }
    }
    if !queue.is_enabled() && restored.is_empty() {
        let known = unprotected.iter().filter(|id| state.clusters.contains_key(*id));
        queue.unprotected = known.copied().collect();
    }
    let last = queue.last();
    let new = ReceiverProgress { delivered: last, sending: last, since: context.now };
    let receivers = names.iter().map(|name| (name.clone(), queue.progress(name).unwrap_or(new)));
    queue.receivers = receivers.collect();
    for event in restored {
        push(queue, event);
    }
    remove_delivered(queue);
    Ok(Outcome::NotificationsRecorded)
}

pub(crate) fn record_verdicts(
    state: &mut State,
    context: &ApplyContext<'_>,
    RecordVerdicts { verdicts }: &RecordVerdicts,
) -> Result<Outcome, Refusal> {
    let fits = |it: &ObservedVerdict| {
        it.reason.len() <= FINDING_KIND_BYTES_MAX
            && it.message.len().max(it.remedy.len()) <= FINDING_TEXT_BYTES_MAX
            && it.reasons.len() <= VERDICT_REASONS_MAX
    };
    require(state.notifications.is_enabled())?;
    require(verdicts.len() <= VERDICTS_PER_COMMAND_MAX && verdicts.iter().all(fits))?;
    let queue = &mut state.notifications;
    for verdict in verdicts {
        // The cluster may have been deleted since the evaluation.
        let Some(cluster) = state.clusters.get(&verdict.cluster) else { continue };
        let known = queue.reasons.remove(&cluster.id);
        if !verdict.reason.is_empty() && !verdict.reasons.is_empty() {
            queue.reasons.insert(cluster.id, VerdictReasons { hashes: verdict.reasons.clone() });
        }
        let has_new_reason =
            known.is_some_and(|known| verdict.reasons.iter().any(|it| !known.hashes.contains(it)));
        let change = match (verdict.reason.is_empty(), queue.is_unprotected(&cluster.id)) {
            (true, true) => {
                queue.unprotected.remove(&cluster.id);
                NotificationType::ClusterProtected
            }
            (false, false) => {
                queue.unprotected.insert(cluster.id);
                NotificationType::ClusterUnprotected
            }
            (false, true) if has_new_reason => NotificationType::ClusterUnprotected,
            (true, false) | (false, true) => continue,
        };
        let mut event = cluster_event(change, cluster, context.now);
        event.key.kind.clone_from(&verdict.reason);
        event.message.clone_from(&verdict.message);
        event.remedy.clone_from(&verdict.remedy);
        push(queue, event);
    }
    Ok(Outcome::NotificationsRecorded)
}

pub(crate) fn record_delivery(
    state: &mut State,
    context: &ApplyContext<'_>,
    RecordDelivery { receiver, delivered, sending }: &RecordDelivery,
) -> Result<Outcome, Refusal> {
    let queue = &mut state.notifications;
    require(delivered <= sending && *sending <= queue.last())?;
    let progress = queue.receivers.get_mut(receiver);
    let progress = progress.ok_or(Refusal::InvalidField { field: Field::Notification })?;
    progress.delivered = progress.delivered.max(*delivered);
    if progress.sending <= progress.delivered {
        progress.sending = progress.delivered.max(*sending);
        progress.since = context.now;
    }
    remove_delivered(queue);
    Ok(Outcome::NotificationsRecorded)
}

/// The rows before a log entry. They share their structure with the state.
pub(crate) struct NotificationBaseline {
    findings: OrdMap<FindingKey, Arc<Finding>>,
    clusters: OrdMap<ClusterId, Arc<Cluster>>,
    principals: OrdMap<PrincipalId, Arc<PrincipalRow>>,
}

impl NotificationBaseline {
    /// Returns `None` if the fleet has no receiver.
    pub(crate) fn of(state: &State) -> Option<Self> {
        let rows = || Self {
            findings: state.findings.clone(),
            clusters: state.clusters.clone(),
            principals: state.principals.clone(),
        };
        state.notifications.is_enabled().then(rows)
    }

    /// Queues the events for the changes that the entry has made.
    pub(crate) fn queue_changes(&self, state: &mut State, context: &ApplyContext<'_>) {
        let queue = &mut state.notifications;
        if !queue.is_enabled() {
            return;
        }
        let is_restore = context.events.iter().any(|it| matches!(it, Event::Restored { .. }));
        let has_losses = state.level >= LOSS_LEVEL;
        let severity = |key: &FindingKey, finding: &Finding| match has_losses {
            true if finding.is_urgent_loss(key) => Severity::Critical,
            _ => finding.severity,
        };
        for item in self.findings.diff(&state.findings) {
            let (change, key, finding, previous_severity) = match item {
                // The lost fleet has reported the findings in its snapshot.
                DiffItem::Add(_, new) if is_restore && new.since < context.now => continue,
                DiffItem::Add(key, new) => (NotificationType::FindingOpened, key, new, None),
                DiffItem::Update { old: (_, old), new: (key, new) } => {
                    if old.severity == new.severity && !(has_losses && has_news(key, old, new)) {
                        continue;
                    }
                    (NotificationType::FindingChanged, key, new, Some(severity(key, old)))
                }
                DiffItem::Remove(key, _) if is_merged(key, &state.findings) => continue,
                DiffItem::Remove(key, old) => (NotificationType::FindingCleared, key, old, None),
            };
            let cluster = match &key.scope {
                FindingScope::Cluster(id) => state.clusters.get(id).or(self.clusters.get(id)),
                FindingScope::Fleet | FindingScope::Node(_) => None,
            };
            let event = finding_event(change, key, finding, cluster.map(|it| &**it), context.now);
            push(
                queue,
                NotificationEvent { severity: severity(key, finding), previous_severity, ..event },
            );
        }
        // A revocation has ended the alerts of the cluster's findings, so a new agent reopens them.
        for item in
            self.principals.diff(&state.principals).filter(|_| state.level >= AUTOMATION_LEVEL)
        {
            if let DiffItem::Update { old: (_, old), new: (PrincipalId::Agent(id), new) } = item
                && old.is_revoked()
                && !new.is_revoked()
            {
                let (change, cluster) = (NotificationType::FindingOpened, state.clusters.get(id));
                let open = state
                    .findings
                    .iter()
                    .filter(|(key, _)| key.scope == FindingScope::Cluster(*id));
                for (key, finding) in open.filter(|(_, it)| it.held.is_empty()) {
                    push(
                        queue,
                        finding_event(change, key, finding, cluster.map(|it| &**it), context.now),
                    );
                }
            }
        }
        if state.clusters.len() < self.clusters.len() {
            for (id, cluster) in &self.clusters {
                if !state.clusters.contains_key(id) && queue.unprotected.remove(id).is_some() {
                    queue.reasons.remove(id);
                    let change = NotificationType::ClusterDeleted;
                    push(queue, cluster_event(change, cluster, context.now));
                }
            }
        }
    }
}

/// Returns whether a finding has changed materially. Older agents report a further loss as one more
/// held backup.
fn has_news(key: &FindingKey, old: &Finding, new: &Finding) -> bool {
    match old.loss.as_ref().zip(new.loss.as_ref()) {
        Some((before, now)) => new.severity != Severity::Info && now.items > before.items,
        None if key.kind == CHANGE_PENDING.name => old.message != new.message,
        None => new.held.len() > old.held.len() && new.severity != Severity::Info,
    }
}

/// Returns whether a loss has not ended, but is now part of another record.
fn is_merged(key: &FindingKey, findings: &OrdMap<FindingKey, Arc<Finding>>) -> bool {
    let earlier = findings.range(FindingKey { loss: 0, ..key.clone() }..=key.clone());
    earlier.filter_map(|(_, it)| it.loss.as_ref()).any(|it| it.merged.contains(&key.loss))
}

fn finding_event(
    change: NotificationType,
    key: &FindingKey,
    finding: &Finding,
    cluster: Option<&Cluster>,
    time: LogTime,
) -> NotificationEvent {
    let is_open = change != NotificationType::FindingCleared;
    NotificationEvent {
        change,
        time,
        key: key.clone(),
        severity: finding.severity,
        previous_severity: None,
        cluster_name: cluster.map(|it| it.name.clone()).unwrap_or_default(),
        labels: cluster.map(|it| it.labels.clone()).unwrap_or_default(),
        message: finding.message.clone(),
        remedy: if is_open { finding.remedy.clone() } else { String::new() },
        held: finding.held.clone(),
    }
}

fn cluster_event(change: NotificationType, cluster: &Cluster, time: LogTime) -> NotificationEvent {
    let scope = FindingScope::Cluster(cluster.id);
    NotificationEvent {
        change,
        time,
        key: FindingKey { scope, kind: String::new(), subject: String::new(), loss: 0 },
        severity: Severity::Critical,
        previous_severity: None,
        cluster_name: cluster.name.clone(),
        labels: cluster.labels.clone(),
        message: String::new(),
        remedy: String::new(),
        held: Vec::new(),
    }
}

/// Appends an event. A full queue drops its oldest, and the next message reports the gap.
fn push(queue: &mut NotificationQueue, event: NotificationEvent) {
    let number = queue.last() + 1;
    queue.events.insert(number, Arc::new(event));
    if let Some(oldest) = number.checked_sub(NOTIFICATION_EVENTS_MAX) {
        queue.events.remove(&oldest);
    }
}

fn remove_delivered(queue: &mut NotificationQueue) {
    let delivered = queue.receivers.values().map(|it| it.delivered).min().unwrap_or(u64::MAX);
    while let Some(first) = queue.events.get_min().map(|(number, _)| *number)
        && first <= delivered
    {
        queue.events.remove(&first);
    }
}

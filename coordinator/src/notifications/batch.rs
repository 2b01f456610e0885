//! Selects the queued events for a receiver's next message, and gives both their IDs. Pure.

use std::collections::BTreeSet;

use coordinator_config::FleetConfig;
use coordinator_config::notifications::{MessageFormat, ReceiverConfig};
use coordinator_core::finding_kinds::{
    AUDIT_BEHIND, BUCKET_LOCK_FAILING, BUCKET_UNREACHABLE, CHANGE_PENDING, FLEET_RECORD_OUTDATED,
};
use coordinator_core::{
    Erasure, Finding, FindingKey, FindingScope, Loss, NotificationEvent, NotificationType,
    ReceiverProgress, State,
};
use proto_types::verdict::kind::REVOKED;
use proto_types::{FleetId, LogTime, Severity};
use ring::digest;

use super::causes::{self, SYMPTOMS};

/// The maximum number of events in a JSON message.
const JSON_EVENTS_MAX: usize = 1000;
/// The maximum number of events in a PagerDuty message, which takes a request for each.
const PAGERDUTY_EVENTS_MAX: usize = 20;
/// The maximum number of kinds in a chat message. Each takes up to four of Slack's 50 blocks.
const CHAT_KINDS_MAX: usize = 12;

/// The content of one message, before it is formatted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NotificationMessage {
    pub(super) id: String,
    pub(super) is_test: bool,
    pub(super) time: LogTime,
    pub(super) fleet_id: FleetId,
    pub(super) fleet_name: String,
    pub(super) receiver: String,
    /// The number of earlier events that the full queue dropped, whether or not they were wanted.
    pub(super) dropped: u64,
    /// The events with their numbers, oldest first.
    pub(super) events: Vec<(u64, NotificationEvent)>,
    /// The open findings whose alerts the revocations among the events have ended.
    pub(super) muted: Vec<FindingKey>,
    /// The worst severity of the open findings that share the bucket's alert.
    pub(super) bucket_severity: Option<Severity>,
}

impl NotificationMessage {
    pub(super) fn test(fleet: &FleetConfig, receiver: &ReceiverConfig, now: LogTime) -> Self {
        Self { is_test: true, ..Self::empty(fleet, receiver, 0, now) }
    }

    /// Returns the message that `progress` says is being sent.
    pub(super) fn sending(
        fleet: &FleetConfig,
        receiver: &ReceiverConfig,
        state: &State,
        ReceiverProgress { delivered, sending, since }: ReceiverProgress,
    ) -> Self {
        let queue = state.notifications();
        let queued = queue.events_after(delivered).take_while(|(number, _)| *number <= sending);
        let (mut events, mut muted) = (Vec::new(), Vec::new());
        for (number, event) in queued.filter(|(_, event)| is_wanted(receiver, state, event)) {
            let shown = match event.key.scope {
                FindingScope::Cluster(_) => displayed(event),
                _ if receiver.selector.is_empty() => displayed(event),
                _ => redacted(fleet.id, event),
            };
            events.extend(reaches(event, receiver.min_severity).then_some((number, shown)));
            events.extend(executed_deletion(state, event).map(|it| (number, deletion(event, it))));
            let open = state.findings_of(event.key.scope).filter(|_| is_notice(event));
            let open = open.filter(|(key, it)| causes::is_muted(state, key, &it.held));
            muted.extend(open.map(|(key, _)| key.clone()));
        }
        let of_bucket = state.findings().filter(|(key, _)| {
            is_bucket_outage(key) || (is_bucket_symptom(key) && receiver.selector.is_empty())
        });
        Self {
            dropped: queue.dropped_after(delivered).min(sending.saturating_sub(delivered)),
            events,
            muted,
            bucket_severity: of_bucket.map(|(_, finding)| finding.severity).max(),
            ..Self::empty(fleet, receiver, sending, since)
        }
    }

    fn empty(fleet: &FleetConfig, receiver: &ReceiverConfig, number: u64, time: LogTime) -> Self {
        Self {
            id: format!("msg_{}", unique_id(fleet.id, &receiver.name, number, time)),
            is_test: false,
            time,
            fleet_id: fleet.id,
            fleet_name: fleet.name.clone(),
            receiver: receiver.name.clone(),
            dropped: 0,
            events: Vec::new(),
            muted: Vec::new(),
            bucket_severity: None,
        }
    }

    /// Returns the ID of an event, which is the same for all receivers.
    pub(super) fn event_id(&self, number: u64, event: &NotificationEvent) -> String {
        // A deletion has the number of the event that it was derived from.
        let part = if event.change == NotificationType::ClusterDeleted { "deleted" } else { "" };
        format!("evt_{}", unique_id(self.fleet_id, part, number, event.time))
    }
}

/// The time is part of an ID, because a restored or recovered fleet uses event numbers again.
fn unique_id(fleet: FleetId, receiver: &str, number: u64, time: LogTime) -> String {
    let text = format!("{fleet} {receiver} {number} {}", time.as_millis());
    hex::encode(&digest::digest(&digest::SHA256, text.as_bytes()).as_ref()[..16])
}

/// Returns the event with the text that `finding list` shows.
fn displayed(event: &NotificationEvent) -> NotificationEvent {
    let stored = Finding {
        severity: event.severity,
        since: event.time,
        last_seen: event.time,
        message: event.message.clone(),
        remedy: event.remedy.clone(),
        held: event.held.clone(),
        loss: (event.key.loss != 0).then(Loss::default),
    };
    let mut shown = coordinator_messages::finding(&event.key, &stored, None);
    // A verdict's key does not identify a finding.
    if !is_verdict(event.change) {
        shown.cluster_name.clone_from(&event.cluster_name);
        shown.remedy = coordinator_messages::completed_remedy(&shown);
    }
    NotificationEvent { message: shown.message, remedy: shown.remedy, ..event.clone() }
}

/// Returns a finding of the fleet or a coordinator without its text, which can name any cluster.
fn redacted(fleet: FleetId, event: &NotificationEvent) -> NotificationEvent {
    let mut key = event.key.clone();
    if !key.subject.is_empty() {
        key.subject = unique_id(fleet, &key.subject, 0, LogTime::ZERO);
    }
    let message = format!("the finding {} affects every cluster", key.kind);
    let remedy = "run `strongroom finding list` for the details, or ask an admin".to_owned();
    NotificationEvent { key, message, remedy, ..event.clone() }
}

/// Returns the record of the deletion whose execution cleared this pending change. The queue has
/// an event of its own only for an unprotected cluster, and that names no user.
fn executed_deletion<'a>(state: &'a State, event: &NotificationEvent) -> Option<&'a Erasure> {
    let FindingKey { kind, subject, .. } = &event.key;
    let is_ended = event.change == NotificationType::FindingCleared && kind == CHANGE_PENDING.name;
    let id: u64 = subject.parse().ok().filter(|_| is_ended)?;
    let (_, erasure) = state.erasures().find(|(change_id, _)| change_id.get() == id)?;
    (event.key.scope == FindingScope::Cluster(erasure.cluster)).then_some(erasure)
}

fn deletion(cleared: &NotificationEvent, erasure: &Erasure) -> NotificationEvent {
    let Erasure { requested_by, approved_by, .. } = erasure;
    let mut key = cleared.key.clone();
    (key.kind, key.subject) = Default::default();
    NotificationEvent {
        change: NotificationType::ClusterDeleted,
        key,
        severity: Severity::Critical,
        message: format!("{requested_by} requested the deletion, and {approved_by} approved it"),
        ..cleared.clone()
    }
}

/// Returns whether an event has a severity. A finding that falls below it is reported one last time.
fn reaches(event: &NotificationEvent, severity: Severity) -> bool {
    Some(event.severity).max(event.previous_severity) >= Some(severity)
}

/// Returns whether an event passes a receiver's filters, and is no duplicate of another alert.
fn is_wanted(receiver: &ReceiverConfig, state: &State, event: &NotificationEvent) -> bool {
    let key = &event.key;
    let FindingScope::Cluster(cluster) = key.scope else {
        // A critical finding leaves the selected clusters unprotected too.
        let is_selected = receiver.selector.is_empty() || reaches(event, Severity::Critical);
        return is_selected && !key.is_acceptance() && reaches(event, receiver.min_severity);
    };
    let is_redundant = match (event.change, receiver.format) {
        (NotificationType::ClusterDeleted, _) => state.erasures().any(|it| it.1.cluster == cluster),
        // Programs get every finding. PagerDuty may have an alert from an earlier release to resolve.
        (_, MessageFormat::Json) | (NotificationType::FindingCleared, MessageFormat::PagerDuty) => {
            false
        }
        (change, _) if is_verdict(change) => false,
        _ if causes::is_of_revoked(state, key) => causes::is_muted(state, key, &event.held),
        // The verdict reports these, unless an outage explains them.
        _ => SYMPTOMS.contains(&key.kind.as_str()),
    };
    !is_redundant
        && state.is_listed(key)
        && receiver.selector.matches(|key| event.labels.get(key))
        && (reaches(event, receiver.min_severity) || executed_deletion(state, event).is_some())
}

/// Returns whether a finding is one coordinator's report of an outage of the bucket.
pub(super) fn is_bucket_outage(key: &FindingKey) -> bool {
    matches!(key.scope, FindingScope::Node(_)) && key.kind == BUCKET_UNREACHABLE.name
}

/// Returns whether a finding is a warning that an outage of the bucket would explain.
pub(super) fn is_bucket_symptom(key: &FindingKey) -> bool {
    [FLEET_RECORD_OUTDATED, AUDIT_BEHIND, BUCKET_LOCK_FAILING].iter().any(|it| it.name == key.kind)
}

/// Returns whether an event reports a revocation or a deletion, which has no end to wait for.
pub(super) fn is_notice(event: &NotificationEvent) -> bool {
    event.change == NotificationType::ClusterDeleted
        || event.change == NotificationType::ClusterUnprotected && event.key.kind == REVOKED
}

/// Returns whether an event concerns a cluster's verdict, as opposed to a finding.
pub(super) const fn is_verdict(change: NotificationType) -> bool {
    matches!(
        change,
        NotificationType::ClusterUnprotected
            | NotificationType::ClusterProtected
            | NotificationType::ClusterDeleted
    )
}

/// Returns whether anything after event `delivered` must be sent to the receiver.
pub(super) fn has_news(receiver: &ReceiverConfig, state: &State, delivered: u64) -> bool {
    let queue = state.notifications();
    queue.dropped_after(delivered) > 0
        || queue.events_after(delivered).any(|(_, event)| is_wanted(receiver, state, event))
}

/// Returns the number of the last event that fits into the message after event `delivered`.
pub(super) fn message_end(receiver: &ReceiverConfig, state: &State, delivered: u64) -> u64 {
    let (queue, mut kinds) = (state.notifications(), BTreeSet::new());
    let wanted =
        queue.events_after(delivered).filter(|(_, event)| is_wanted(receiver, state, event));
    for (index, (number, event)) in wanted.enumerate() {
        kinds.insert((is_verdict(event.change), &event.key.kind, event.severity));
        let is_full = match receiver.format {
            MessageFormat::Json => index == JSON_EVENTS_MAX,
            MessageFormat::Slack | MessageFormat::Teams => kinds.len() > CHAT_KINDS_MAX,
            MessageFormat::PagerDuty => index == PAGERDUTY_EVENTS_MAX,
        };
        if is_full {
            return number - 1;
        }
    }
    queue.last()
}

/// Returns the first part of the message that is being sent, with at most `events_max` events.
pub(super) fn first_part(
    receiver: &ReceiverConfig,
    state: &State,
    progress: ReceiverProgress,
    events_max: usize,
) -> ReceiverProgress {
    let events = state.notifications().events_after(progress.delivered);
    let excess = events.filter(|(_, event)| is_wanted(receiver, state, event)).nth(events_max);
    let end = excess.map_or(u64::MAX, |(number, _)| number - 1);
    ReceiverProgress { sending: progress.sending.min(end), ..progress }
}

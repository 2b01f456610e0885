//! Selects the queued events for a receiver's next message, and gives both their IDs. Pure.

use std::collections::BTreeSet;

use coordinator_config::FleetConfig;
use coordinator_config::notifications::{MessageFormat, ReceiverConfig};
use coordinator_core::{
    Finding, FindingScope, Loss, NotificationEvent, NotificationQueue, NotificationType,
    ReceiverProgress,
};
use proto_types::{FleetId, LogTime};
use ring::digest;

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
}

impl NotificationMessage {
    pub(super) fn test(fleet: &FleetConfig, receiver: &ReceiverConfig, now: LogTime) -> Self {
        Self { is_test: true, ..Self::empty(fleet, receiver, 0, now) }
    }

    /// Returns the message that `progress` says is being sent.
    pub(super) fn sending(
        fleet: &FleetConfig,
        receiver: &ReceiverConfig,
        queue: &NotificationQueue,
        ReceiverProgress { delivered, sending, since }: ReceiverProgress,
    ) -> Self {
        let events = queue.events_after(delivered).take_while(|(number, _)| *number <= sending);
        let events = events.filter(|(_, event)| is_wanted(receiver, event));
        Self {
            dropped: queue.dropped_after(delivered).min(sending.saturating_sub(delivered)),
            events: events.map(|(number, event)| (number, displayed(event))).collect(),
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
        }
    }

    /// Returns the ID of an event, which is the same for all receivers.
    pub(super) fn event_id(&self, number: u64, event: &NotificationEvent) -> String {
        format!("evt_{}", unique_id(self.fleet_id, "", number, event.time))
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

/// Returns whether an event passes a receiver's filters.
///
/// A finding that falls below the minimum severity is reported one last time. A selector excludes
/// the findings of the fleet and its coordinators, because their text can name any cluster.
fn is_wanted(receiver: &ReceiverConfig, event: &NotificationEvent) -> bool {
    let is_selected = receiver.selector.is_empty()
        || matches!(event.key.scope, FindingScope::Cluster(_))
            && receiver.selector.matches(|key| event.labels.get(key));
    is_selected && Some(event.severity).max(event.previous_severity) >= Some(receiver.min_severity)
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
pub(super) fn has_news(
    receiver: &ReceiverConfig,
    queue: &NotificationQueue,
    delivered: u64,
) -> bool {
    queue.dropped_after(delivered) > 0
        || queue.events_after(delivered).any(|(_, event)| is_wanted(receiver, event))
}

/// Returns the number of the last event that fits into the message after event `delivered`.
pub(super) fn message_end(
    receiver: &ReceiverConfig,
    queue: &NotificationQueue,
    delivered: u64,
) -> u64 {
    let mut kinds = BTreeSet::new();
    let wanted = queue.events_after(delivered).filter(|(_, event)| is_wanted(receiver, event));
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
    queue: &NotificationQueue,
    progress: ReceiverProgress,
    events_max: usize,
) -> ReceiverProgress {
    let events = queue.events_after(progress.delivered);
    let excess = events.filter(|(_, event)| is_wanted(receiver, event)).nth(events_max);
    let end = excess.map_or(u64::MAX, |(number, _)| number - 1);
    ReceiverProgress { sending: progress.sending.min(end), ..progress }
}

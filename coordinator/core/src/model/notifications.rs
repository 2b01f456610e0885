//! The queue of notification events, and the progress of each receiver through it.
//!
//! Receivers are known by name only. Their URLs and secrets stay in the coordinators' configuration.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use proto_types::verdict::DELETION_FINDINGS;
use proto_types::{ClusterId, LogTime, Sequence, Severity};

use crate::model::findings::{Finding, FindingKey};
use crate::model::policy::Labels;

/// The change that a notification event reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NotificationType {
    FindingOpened,
    /// The severity of an open finding changed, a loss grew, or a pending change was approved.
    FindingChanged,
    FindingCleared,
    ClusterUnprotected,
    ClusterProtected,
    /// A cluster was deleted while it was unprotected.
    ClusterDeleted,
}

/// A change of a finding or of a cluster's verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotificationEvent {
    pub change: NotificationType,
    pub time: LogTime,
    /// The finding. For a verdict, the cluster and the kind of its worst reason, if it has one.
    pub key: FindingKey,
    pub severity: Severity,
    /// Set for [`NotificationType::FindingChanged`].
    pub previous_severity: Option<Severity>,
    /// The cluster's name, or empty for the fleet and its coordinators.
    pub cluster_name: String,
    /// The cluster's labels at the time of the event.
    pub labels: Labels,
    pub message: String,
    pub remedy: String,
    /// The backups that the finding holds.
    pub held: Vec<Sequence>,
}

impl Finding {
    /// Returns whether it is only a warning, but its data is missing until someone restores it.
    pub fn is_urgent_loss(&self, key: &FindingKey) -> bool {
        self.severity == Severity::Warning
            && !self.held.is_empty()
            && (DELETION_FINDINGS.contains(&key.kind.as_str())
                || key.kind == "source-mass-overwrite")
    }
}

/// The position of one receiver in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReceiverProgress {
    /// The number of the last event that needs no further delivery.
    pub delivered: u64,
    /// The number of the last event in the message that is being sent, or `delivered` if there is
    /// none. It is recorded first, so that every leader sends the same message with the same ID.
    pub sending: u64,
    /// When `sending` was set.
    pub since: LogTime,
}

/// The events that some receiver still needs. It is empty while there are no receivers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NotificationQueue {
    pub(crate) receivers: OrdMap<String, ReceiverProgress>,
    /// By consecutive numbers.
    pub(crate) events: OrdMap<u64, Arc<NotificationEvent>>,
    /// The clusters whose last recorded verdict is "unprotected".
    pub(crate) unprotected: OrdSet<ClusterId>,
    /// The reasons of those verdicts, if they were recorded.
    pub(crate) reasons: OrdMap<ClusterId, VerdictReasons>,
}

/// The reasons why a cluster was last recorded as unprotected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VerdictReasons {
    pub(crate) hashes: Vec<u64>,
}

impl NotificationQueue {
    /// Returns whether the fleet has a receiver, and therefore records events.
    pub fn is_enabled(&self) -> bool {
        !self.receivers.is_empty()
    }

    /// Returns the names of the receivers, sorted.
    pub fn receivers(&self) -> impl Iterator<Item = &str> {
        self.receivers.keys().map(String::as_str)
    }

    pub fn progress(&self, receiver: &str) -> Option<ReceiverProgress> {
        self.receivers.get(receiver).copied()
    }

    /// Returns the number of the newest event, even if it was delivered.
    pub fn last(&self) -> u64 {
        let queued = self.events.get_max().map(|(number, _)| *number);
        queued.or_else(|| self.receivers.values().map(|it| it.delivered).max()).unwrap_or(0)
    }

    /// Returns the queued events after a number, oldest first.
    pub fn events_after(&self, number: u64) -> impl Iterator<Item = (u64, &NotificationEvent)> {
        let events = self.events.range::<_, u64>((Bound::Excluded(number), Bound::Unbounded));
        events.map(|(number, event)| (*number, event.as_ref()))
    }

    /// Returns how many events after a number were dropped because the queue was full.
    pub fn dropped_after(&self, number: u64) -> u64 {
        self.events.get_min().map_or(0, |(first, _)| first.saturating_sub(number.saturating_add(1)))
    }

    /// Returns whether a cluster's last recorded verdict is "unprotected".
    pub fn is_unprotected(&self, cluster: &ClusterId) -> bool {
        self.unprotected.contains(cluster)
    }

    /// Returns the hashes of the reasons in a cluster's last recorded verdict.
    pub fn reasons(&self, cluster: &ClusterId) -> &[u64] {
        self.reasons.get(cluster).map_or(&[], |reasons| &reasons.hashes)
    }
}

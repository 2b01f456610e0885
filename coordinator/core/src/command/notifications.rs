//! Commands with which the leader maintains the queue of notification events.

use proto_types::ClusterId;

/// See [`crate::Command::SetReceivers`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetReceivers {
    /// All receivers. A new one gets only later events.
    pub names: Vec<String>,
    /// The clusters that are already unprotected. Used only if the fleet had no receiver, and has
    /// no open finding `restored`.
    pub unprotected: Vec<ClusterId>,
}

/// See [`crate::Command::RecordVerdicts`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordVerdicts {
    pub verdicts: Vec<ObservedVerdict>,
}

/// The verdict of a cluster, as the leader evaluated it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedVerdict {
    pub cluster: ClusterId,
    /// The kind of the worst new reason, or empty if the cluster is protected.
    pub reason: String,
    pub message: String,
    pub remedy: String,
    /// A hash of each reason. Empty below feature level 10.
    pub reasons: Vec<u64>,
}

/// See [`crate::Command::RecordDelivery`] and [`crate::ReceiverProgress`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordDelivery {
    pub receiver: String,
    pub delivered: u64,
    /// Ignored while an earlier message is undelivered.
    pub sending: u64,
}

//! The reasons why a restore, an undo or a recovery fails, for one item or entirely.

use serde::{Serialize, Serializer};

macro_rules! reasons {
    ($($(#[doc = $meaning:literal])+ $variant:ident = $name:literal;)*) => {
        /// The reason for a failure. It determines the [advice](super::Advice).
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum FailureReason {
            $($(#[doc = $meaning])+ $variant,)*
        }

        impl FailureReason {
            /// Every reason.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the stable name, which JSON output uses.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

// Advice follows this order.
reasons! {
    /// The target is not known to be the cluster that was backed up.
    OtherCluster = "other-cluster";
    /// Only Secrets are selected, and they are not written as manifests.
    SecretsOmitted = "secrets-omitted";
    /// The old coordinators, or those of another recovery, may still be running.
    OldFleetUnconfirmed = "old-fleet-unconfirmed";
    /// The bucket's catalog lacks some backups.
    IncompleteCatalog = "incomplete-catalog";
    /// The target would delete a volume, or fields of other objects, in response to the write.
    DataLoss = "data-loss";
    /// A PVC is terminating or uses another volume, and its volume in the backup may still exist.
    VolumeDetached = "volume-detached";
    /// The target has another version of the item.
    Conflict = "conflict";
    /// The item differs in a field that cannot be updated.
    Immutable = "immutable";
    /// The existing item is being deleted.
    Terminating = "terminating";
    /// Another client changed the item after the plan was made.
    Changed = "changed";
    /// A server did not respond, or reported a temporary error.
    Unavailable = "unavailable";
    /// The user lacks a permission.
    Forbidden = "forbidden";
    /// An admission policy, a webhook or a quota rejected the item.
    Denied = "denied";
    /// The API server cannot reach a webhook.
    WebhookDown = "webhook-down";
    /// The item needs another one that does not exist.
    MissingDependency = "missing-dependency";
    /// A controller or another client changed, replaced or removed the item after it was written.
    Overridden = "overridden";
    /// A condition at the target prevents the operation until someone changes it.
    Blocked = "blocked";
    /// The restored objects did not become ready in time.
    NotReady = "not-ready";
    /// The item was written, but could not be read back.
    Unverified = "unverified";
    /// The API server does not accept the object's content.
    Invalid = "invalid";
    /// No change to the command or to the target makes it possible to write the item.
    Unrestorable = "unrestorable";
    /// The item was being deleted when the backup was taken, so it is restored only on request.
    WasTerminating = "was-terminating";
    /// An undo leaves a created item in place.
    NotDeleted = "not-deleted";
    /// An undo leaves a created item in place, and deleting it could delete a volume or other data.
    HoldsData = "holds-data";
    /// An admission control is not restored, because its backend or its parameters failed.
    ControlWithheld = "control-withheld";
    /// The object stays paused, because an object that it depends on failed.
    LeftPaused = "left-paused";
    /// A planned deletion did not take place, because another item failed or is a conflict.
    DeletionPostponed = "deletion-postponed";
}

impl FailureReason {
    /// Returns the reason for a failure of which only the error code is known.
    pub const fn of_code(code: proto_types::Code) -> Self {
        use proto_types::Code;
        match code {
            Code::PermissionDenied | Code::Unauthenticated => Self::Forbidden,
            Code::Unavailable | Code::DeadlineExceeded | Code::Busy => Self::Unavailable,
            _ => Self::Blocked,
        }
    }

    /// Returns the failure with a step that is more specific than this reason's usual one.
    pub fn with_step(self, step: impl Into<String>) -> Failure {
        Failure { reason: self, step: Some(step.into()) }
    }
}

/// A reason, and the step that resolves it at this target. It is serialized as the reason's name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Failure {
    pub reason: FailureReason,
    /// The step to take in another system. It names no flag, because any reader may receive it. For
    /// [`FailureReason::OtherCluster`], it is the cluster's name.
    pub step: Option<String>,
}

impl From<FailureReason> for Failure {
    fn from(reason: FailureReason) -> Self {
        Self { reason, step: None }
    }
}

impl Serialize for Failure {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.reason.as_str())
    }
}

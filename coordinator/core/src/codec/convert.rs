//! Converts domain values to and from protobuf values: IDs as bytes, ID lists as concatenated
//! bytes, enums as numbers, and maps as lists of entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto_types::{
    BundleId, BundleKind, ClusterId, DekId, DrillDepth, Epoch, FleetId, KeyFingerprint, LeaseId,
    Level, LogIndex, LogTime, NodeId, Sequence, SessionId, Severity, SigningPublicKey,
};

use super::DecodeError;
use crate::command::UploadEnd;
use crate::model::{
    AgentInstanceId, BundleLocation, BundlePrefix, NodeState, NotificationType, ReadPurpose,
    TaskKind, TaskRunState, UserRole,
};

/// A value that is stored as the protobuf value `W`.
///
/// The encoding must be canonical: `from_wire` rejects every value that `to_wire` cannot return.
pub(super) trait WireValue<W>: Sized {
    fn to_wire(&self) -> W;
    /// Reports an invalid value at `at`, unless it can name a more specific field.
    fn from_wire(at: FieldLocation, wire: W) -> Result<Self, DecodeError>;
}

/// A map's value that is stored together with its key `K` as the message `W`.
pub(super) trait WireEntry<K, W>: Sized {
    fn to_entry(&self, key: &K) -> W;
    fn from_entry(at: FieldLocation, wire: W) -> Result<(K, Self), DecodeError>;
}

/// Marks the generated messages, which can be items of a list.
pub(super) trait WireMessage {}

/// The data type and field name to report in a decoding error.
#[derive(Clone, Copy)]
pub(super) struct FieldLocation(pub(super) &'static str, pub(super) &'static str);

impl FieldLocation {
    pub(super) fn within(self, what: &'static str) -> Self {
        Self(what, self.1)
    }

    pub(super) fn field(self, name: &'static str) -> Self {
        Self(self.0, name)
    }

    pub(super) fn invalid(self) -> DecodeError {
        DecodeError::Field { what: self.0, field: self.1 }
    }

    /// Returns the error for a value that a newer release may have written.
    pub(super) fn unknown(self) -> DecodeError {
        DecodeError::Unknown { what: self.0 }
    }

    pub(super) fn decode<T: WireValue<W>, W>(self, wire: W) -> Result<T, DecodeError> {
        T::from_wire(self, wire)
    }

    pub(super) fn present<T>(self, value: Option<T>) -> Result<T, DecodeError> {
        value.ok_or_else(|| self.invalid())
    }

    pub(super) fn require(self, is_valid: bool) -> Result<(), DecodeError> {
        self.present(is_valid.then_some(()))
    }

    /// Returns `value` only if `wire` is its encoding, with nothing ignored or reordered.
    pub(super) fn canonical<T, W>(self, value: T, wire: &W) -> Result<T, DecodeError>
    where
        T: WireValue<W>,
        W: PartialEq,
    {
        self.require(value.to_wire() == *wire).map(|()| value)
    }

    pub(super) fn array<T: Copy, const N: usize>(self, items: &[T]) -> Result<[T; N], DecodeError> {
        self.present(items.try_into().ok())
    }
}

/// Implements [`WireValue`] for types that protobuf stores unchanged.
macro_rules! unchanged {
    ($($type:ty),*) => { $(
        wire_value!($type as $type, |value| Clone::clone(value), |_, wire| Ok(wire));
    )* };
}

unchanged!(bool, u32, u64, i64, String, Vec<u8>, Vec<u64>, Vec<String>, BTreeMap<String, String>);

/// Implements [`WireValue`] for wrappers of `u64`. An optional value is stored as 0 if it is `None`.
macro_rules! numbers {
    ($($type:ident: $new:ident, $get:ident;)*) => { $(
        wire_value!($type as u64, |number| number.$get(), |_, wire| Ok($type::$new(wire)));
        wire_value!(Option<$type> as u64, |number| number.map_or(0, $type::$get), |_, wire| {
            Ok((wire != 0).then(|| $type::$new(wire)))
        });
        wire_value!(Vec<$type> as Vec<u64>, |list| list.iter().map(|n| n.$get()).collect(), |_, wire| {
            Ok(wire.into_iter().map($type::$new).collect())
        });
    )* };
}

numbers! {
    Epoch: new, get;
    LogIndex: new, get;
    NodeId: new, get;
    Sequence: new, get;
    LogTime: from_millis, as_millis;
}

/// Implements [`WireValue`] for enums that are stored as numbers. Numbers are never reused, and
/// never zero, which encodes `None`.
macro_rules! enums {
    ($($name:ident { $($variant:ident = $number:literal)* })*) => { $(
        wire_value!($name as u32, |value| match value { $(Self::$variant => $number,)* }, |at, wire| {
            match wire { $($number => Ok(Self::$variant),)* _ => Err(at.invalid()) }
        });
        wire_value!(Option<$name> as u32, |value| value.as_ref().map_or(0, $name::to_wire), |at, wire| {
            (wire != 0).then(|| at.decode(wire)).transpose()
        });
    )* };
}

enums! {
    UploadEnd { Abandoned = 1 Failed = 2 }
    ReadPurpose { Restore = 1 Export = 2 Drill = 3 Snapshot = 4 Read = 5 }
    TaskKind { Backup = 1 Drill = 2 }
    TaskRunState { Pending = 1 Running = 2 Succeeded = 3 Failed = 4 Expired = 5 Canceled = 6 Unsupported = 7 }
    DrillDepth { Decrypt = 1 Validate = 2 Restore = 3 }
    Severity { Info = 1 Warning = 2 Critical = 3 }
    NotificationType { FindingOpened = 1 FindingChanged = 2 FindingCleared = 3 ClusterUnprotected = 4 ClusterProtected = 5 ClusterDeleted = 6 }
    NodeState { Admitted = 1 Removed = 2 }
    BundleLocation { Disks = 1 Bucket = 2 }
    UserRole { Viewer = 1 Operator = 2 Admin = 3 Automation = 4 }
}

/// Implements [`WireValue`] for fixed-length IDs. An optional ID is stored as empty bytes if it is
/// `None`. A list is stored concatenated, which saves two bytes of tag and length per ID.
macro_rules! ids {
    ($($id:ident $length:literal)*) => { $(
        wire_value!($id as Vec<u8>, |id| id.as_bytes().to_vec(), |at, wire| {
            at.array(&wire).map($id::from_bytes)
        });
        wire_value!(Option<$id> as Vec<u8>, |id| id.map(|id| id.to_wire()).unwrap_or_default(), |at, wire| {
            (!wire.is_empty()).then(|| at.decode(wire)).transpose()
        });
        wire_value!(Vec<$id> as Vec<u8>, |ids| ids.iter().flat_map(|id| *id.as_bytes()).collect(), |at, wire| {
            wire.chunks($length).map(|id| at.array(id).map($id::from_bytes)).collect()
        });
    )* };
}

ids! {
    BundlePrefix 8
    FleetId 16 ClusterId 16 LeaseId 16 SessionId 16 DekId 16 AgentInstanceId 16
    BundleId 32 SigningPublicKey 32
}

wire_value!(bool as u64, |flag| u64::from(*flag), |at, wire| at.canonical(wire == 1, &wire));
wire_value!(u8 as u32, |n| u32::from(*n), |at, wire| at.present(wire.try_into().ok()));
wire_value!(u32 as u64, |n| u64::from(*n), |at, wire| at.present(wire.try_into().ok()));
wire_value!(Arc<[u8]> as Vec<u8>, |bytes| bytes.to_vec(), |_, wire| Ok(wire.into()));
wire_value!(Level as u64, |level| level.get().into(), |at, wire| {
    at.present(u16::try_from(wire).ok().filter(|n| *n > 0).map(Level::new))
});
// The same number as in the bundle header.
wire_value!(BundleKind as u32, |kind| kind.to_byte().into(), |at, wire| {
    at.present(BundleKind::from_byte(at.decode(wire)?))
});
wire_value!(KeyFingerprint as Vec<u8>, |key| key.as_bytes().to_vec(), |at, wire| {
    at.array(&wire).map(KeyFingerprint::from_bytes)
});

impl<T: Copy, const N: usize> WireValue<Vec<T>> for [T; N] {
    fn to_wire(&self) -> Vec<T> {
        self.to_vec()
    }
    fn from_wire(at: FieldLocation, wire: Vec<T>) -> Result<Self, DecodeError> {
        at.array(&wire)
    }
}

/// An optional array is stored as empty bytes if it is `None`.
impl<const N: usize> WireValue<Vec<u8>> for Option<[u8; N]> {
    fn to_wire(&self) -> Vec<u8> {
        self.map(Vec::from).unwrap_or_default()
    }
    fn from_wire(at: FieldLocation, wire: Vec<u8>) -> Result<Self, DecodeError> {
        (!wire.is_empty()).then(|| at.array(&wire)).transpose()
    }
}

impl<T: WireValue<W>, W> WireValue<Option<W>> for Option<T> {
    fn to_wire(&self) -> Option<W> {
        self.as_ref().map(T::to_wire)
    }
    fn from_wire(at: FieldLocation, wire: Option<W>) -> Result<Self, DecodeError> {
        wire.map(|wire| at.decode(wire)).transpose()
    }
}

impl<T: WireValue<W>, W: WireMessage> WireValue<Vec<W>> for Vec<T> {
    fn to_wire(&self) -> Vec<W> {
        self.iter().map(T::to_wire).collect()
    }
    fn from_wire(at: FieldLocation, wire: Vec<W>) -> Result<Self, DecodeError> {
        wire.into_iter().map(|item| at.decode(item)).collect()
    }
}

/// A set is stored in strictly ascending order.
impl<T: WireValue<W> + Ord, W: Ord> WireValue<Vec<W>> for BTreeSet<T> {
    fn to_wire(&self) -> Vec<W> {
        self.iter().map(T::to_wire).collect()
    }
    fn from_wire(at: FieldLocation, wire: Vec<W>) -> Result<Self, DecodeError> {
        at.require(wire.is_sorted_by(|a, b| a < b))?;
        wire.into_iter().map(|item| at.decode(item)).collect()
    }
}

/// A map is stored as its entries, in strictly ascending order of their keys.
impl<K: Ord, V: WireEntry<K, W>, W: WireMessage> WireValue<Vec<W>> for BTreeMap<K, V> {
    fn to_wire(&self) -> Vec<W> {
        self.iter().map(|(key, value)| value.to_entry(key)).collect()
    }
    fn from_wire(at: FieldLocation, wire: Vec<W>) -> Result<Self, DecodeError> {
        let entries: Vec<(K, V)> = at.decode(wire)?;
        at.require(entries.is_sorted_by(|a, b| a.0 < b.0))?;
        Ok(entries.into_iter().collect())
    }
}

impl<K, V: WireEntry<K, W>, W> WireValue<W> for (K, V) {
    fn to_wire(&self) -> W {
        self.1.to_entry(&self.0)
    }
    fn from_wire(at: FieldLocation, wire: W) -> Result<Self, DecodeError> {
        V::from_entry(at, wire)
    }
}

impl<T: WireValue<W>, W> WireValue<W> for Box<T> {
    fn to_wire(&self) -> W {
        T::to_wire(self)
    }
    fn from_wire(at: FieldLocation, wire: W) -> Result<Self, DecodeError> {
        T::from_wire(at, wire).map(Box::new)
    }
}

impl<T: WireValue<W>, W> WireValue<W> for Arc<T> {
    fn to_wire(&self) -> W {
        T::to_wire(self)
    }
    fn from_wire(at: FieldLocation, wire: W) -> Result<Self, DecodeError> {
        T::from_wire(at, wire).map(Arc::new)
    }
}

impl<K, V: WireEntry<K, W>, W> WireEntry<K, W> for Arc<V> {
    fn to_entry(&self, key: &K) -> W {
        V::to_entry(self, key)
    }
    fn from_entry(at: FieldLocation, wire: W) -> Result<(K, Self), DecodeError> {
        V::from_entry(at, wire).map(|(key, value)| (key, Arc::new(value)))
    }
}

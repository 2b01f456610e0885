//! Converts domain values to and from protobuf values, and generates wire messages from field
//! lists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto_types::{Epoch, KeyFingerprint, Level, LogIndex, LogTime, NodeId, Sequence};

use super::DecodeError;
use super::wire::{
    FieldLocation, WireId, array, id_or_none, ids, level, nodes, put_ids, put_nodes, put_or_none,
};

/// The name of a log entry in decoding errors.
pub(super) const ENTRY: &str = "log entry";

/// A value that is stored as the protobuf value `W`.
///
/// The encoding must be canonical: `from_wire` rejects every value that `to_wire` cannot return.
pub(super) trait WireValue<W>: Sized {
    fn to_wire(&self) -> W;
    /// Reports an invalid value at `at`, unless it can name a more specific field.
    fn from_wire(at: FieldLocation, wire: W) -> Result<Self, DecodeError>;
}

/// Implements [`WireValue`] from an encoding expression and a decoding expression.
///
/// With the `message` prefix, the value can also be a required field of another message.
macro_rules! wire_value {
    (message $domain:ty as $wire:ty, $($conversions:tt)*) => {
        $crate::codec::convert::wire_value!($domain as $wire, $($conversions)*);
        $crate::codec::convert::wire_value!(
            $domain as Option<$wire>,
            |value| Some($crate::codec::convert::WireValue::<$wire>::to_wire(value)),
            |at, wire| Self::from_wire(at, $crate::codec::wire::present(at, wire)?)
        );
    };
    (
        $domain:ty as $wire:ty,
        |$value:pat_param| $encode:expr,
        |$at:pat_param, $encoded:pat_param| $decode:expr
    ) => {
        impl $crate::codec::convert::WireValue<$wire> for $domain {
            fn to_wire(&self) -> $wire {
                let $value = self;
                $encode
            }
            fn from_wire(
                $at: $crate::codec::wire::FieldLocation,
                $encoded: $wire,
            ) -> Result<Self, $crate::codec::DecodeError> {
                $decode
            }
        }
    };
}
pub(super) use wire_value;

/// Generates a prost struct and both conversions for each command payload, from a list of fields
/// in protobuf syntax:
///
/// ```text
/// message WireHold for HoldPoint {
///     bytes cluster = 1;
///     uint64 sequence = 2;
///     uint64 until = 3;
/// }
/// ```
///
/// Fields have the names of the domain struct's fields, and omitting one is a compile error. Each is
/// converted by its [`WireValue`] implementation.
macro_rules! wire_messages {
    ($(message $wire:ident for $domain:ident { $($fields:tt)* })*) => {
        $(wire_messages!(@parse ($wire $domain) [] $($fields)*);)*
    };
    // Each `@parse` rule translates one field into its name, tag, prost attribute and Rust type.
    (@parse $head:tt [$($done:tt)*] map<string, string> $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_messages!(@parse $head [
            $($done)* $name $tag (btree_map = "string, string")
            std::collections::BTreeMap<String, String>;
        ] $($rest)*);
    };
    (@parse $head:tt [$($done:tt)*] message<$type:ident> $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_messages!(@parse $head [
            $($done)* $name $tag (message, optional) Option<$type>;
        ] $($rest)*);
    };
    (@parse $head:tt [$($done:tt)*] list<$type:ident> $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_messages!(@parse $head [
            $($done)* $name $tag (message, repeated) Vec<$type>;
        ] $($rest)*);
    };
    (@parse $head:tt [$($done:tt)*] optional $kind:ident $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_messages!(@parse $head [
            $($done)* $name $tag ($kind, optional) Option<wire_messages!(@type $kind)>;
        ] $($rest)*);
    };
    (@parse $head:tt [$($done:tt)*] repeated $kind:ident $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_messages!(@parse $head [
            $($done)* $name $tag ($kind, repeated) Vec<wire_messages!(@type $kind)>;
        ] $($rest)*);
    };
    (@parse $head:tt [$($done:tt)*] $kind:ident $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_messages!(@parse $head [
            $($done)* $name $tag ($kind) wire_messages!(@type $kind);
        ] $($rest)*);
    };
    (
        @parse ($wire:ident $domain:ident)
        [$($name:ident $tag:tt ($($attribute:tt)*) $type:ty;)*]
    ) => {
        #[derive(Clone, PartialEq, prost::Message)]
        pub(super) struct $wire {
            $(#[prost($($attribute)*, tag = $tag)] $name: $type,)*
        }

        $crate::codec::convert::wire_value!(
            message $domain as $wire,
            |$domain { $($name),* }| $wire {
                $($name: $crate::codec::convert::WireValue::to_wire($name),)*
            },
            |_, $wire { $($name),* }| Ok($domain {
                $($name: $crate::codec::convert::WireValue::from_wire(
                    $crate::codec::wire::FieldLocation(
                        $crate::codec::convert::ENTRY,
                        stringify!($name),
                    ),
                    $name,
                )?,)*
            })
        );
    };
    (@type bool) => { bool };
    (@type uint32) => { u32 };
    (@type uint64) => { u64 };
    (@type string) => { String };
    (@type bytes) => { Vec<u8> };
}
pub(super) use wire_messages;

/// Implements [`WireValue`] for types that protobuf stores unchanged.
macro_rules! unchanged {
    ($($type:ty),*) => { $(
        wire_value!($type as $type, |value| Clone::clone(value), |_, wire| Ok(wire));
    )* };
}

unchanged!(bool, u32, u64, String, Vec<u8>, Vec<String>, BTreeMap<String, String>);

/// Implements [`WireValue`] for wrappers of `u64`. An optional value is stored as 0 if it is `None`.
macro_rules! numbers {
    ($($type:ident),*) => { $(
        wire_value!($type as u64, |number| number.get(), |_, wire| Ok($type::new(wire)));
        wire_value!(Option<$type> as u64, |number| number.map_or(0, $type::get), |_, wire| {
            Ok((wire != 0).then(|| $type::new(wire)))
        });
        wire_value!(Vec<$type> as Vec<u64>, |list| list.iter().map(|n| n.get()).collect(), |_, wire| {
            Ok(wire.into_iter().map($type::new).collect())
        });
    )* };
}

numbers!(Epoch, LogIndex, NodeId, Sequence);

wire_value!(u8 as u32, |n| u32::from(*n), |at, wire| wire.try_into().map_err(|_| at.invalid()));
wire_value!(u32 as u64, |n| u64::from(*n), |at, wire| wire.try_into().map_err(|_| at.invalid()));
wire_value!(Level as u64, |level| level.get().into(), |at, wire| level(at, wire));
wire_value!(LogTime as u64, |time| time.as_millis(), |_, wire| Ok(LogTime::from_millis(wire)));
wire_value!(BTreeSet<NodeId> as Vec<u64>, |set| put_nodes(set), |at, wire| nodes(at, &wire));
wire_value!(Arc<[u8]> as Vec<u8>, |bytes| bytes.to_vec(), |_, wire| Ok(wire.into()));
wire_value!(KeyFingerprint as Vec<u8>, |key| key.as_bytes().to_vec(), |at, wire| {
    array(at, &wire).map(KeyFingerprint::from_bytes)
});

impl<const N: usize> WireValue<Vec<u8>> for [u8; N] {
    fn to_wire(&self) -> Vec<u8> {
        self.to_vec()
    }
    fn from_wire(at: FieldLocation, wire: Vec<u8>) -> Result<Self, DecodeError> {
        array(at, &wire)
    }
}

/// An optional ID is stored as empty bytes if it is `None`.
impl<I: WireId> WireValue<Vec<u8>> for Option<I> {
    fn to_wire(&self) -> Vec<u8> {
        put_or_none(self.as_ref())
    }
    fn from_wire(at: FieldLocation, wire: Vec<u8>) -> Result<Self, DecodeError> {
        id_or_none(at, &wire)
    }
}

/// A list of IDs is stored as their concatenation.
impl<I: WireId> WireValue<Vec<u8>> for Vec<I> {
    fn to_wire(&self) -> Vec<u8> {
        put_ids(self)
    }
    fn from_wire(at: FieldLocation, wire: Vec<u8>) -> Result<Self, DecodeError> {
        ids(at, &wire)
    }
}

impl<T: WireValue<W>, W> WireValue<Option<W>> for Option<T> {
    fn to_wire(&self) -> Option<W> {
        self.as_ref().map(T::to_wire)
    }
    fn from_wire(at: FieldLocation, wire: Option<W>) -> Result<Self, DecodeError> {
        wire.map(|wire| T::from_wire(at, wire)).transpose()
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

/// Implements [`WireValue`] for lists of messages, which `wire_messages` declares as `list<Wire>`.
macro_rules! wire_lists {
    ($($domain:ty as $wire:ty),*) => { $(
        $crate::codec::convert::wire_value!(
            Vec<$domain> as Vec<$wire>,
            |list| list.iter().map($crate::codec::convert::WireValue::to_wire).collect(),
            |at, wire| {
                let item = |wire| $crate::codec::convert::WireValue::from_wire(at, wire);
                wire.into_iter().map(item).collect()
            }
        );
    )* };
}
pub(super) use wire_lists;

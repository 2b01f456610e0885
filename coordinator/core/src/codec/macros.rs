//! Macros that generate protobuf messages and their conversions from field lists.

/// Generates prost structs from lists of fields in a syntax close to protobuf's. Use it directly
/// only for messages whose conversion is written by hand or by [`wire_kinds`].
///
/// A field's type is a scalar, `optional<scalar>`, `repeated<scalar>`, `message<Wire>`,
/// `list<Wire>`, `map<string, string>`, `map<string, uint64>` or `oneof<Enum>`.
macro_rules! wire_structs {
    ($(message $wire:ident { $($fields:tt)* })*) => { $(wire_structs!(@parse $wire [] $($fields)*);)* };
    // Each `@parse` rule translates one field into its name, prost attribute and Rust type.
    (@parse $wire:ident [$($done:tt)*] map<string, string> $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_structs!(@parse $wire [
            $($done)* $name (btree_map = "string, string", tag = $tag)
            std::collections::BTreeMap<String, String>;
        ] $($rest)*);
    };
    (@parse $wire:ident [$($done:tt)*] map<string, uint64> $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_structs!(@parse $wire [
            $($done)* $name (btree_map = "string, uint64", tag = $tag)
            std::collections::BTreeMap<String, u64>;
        ] $($rest)*);
    };
    (@parse $wire:ident [$($done:tt)*] oneof<$of:ident> $name:ident = $tags:tt; $($rest:tt)*) => {
        wire_structs!(@parse $wire [$($done)* $name (oneof($of), tags $tags) Option<$of>;] $($rest)*);
    };
    (@parse $wire:ident [$($done:tt)*] message<$of:ident> $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_structs!(@parse $wire [$($done)* $name (message, optional, tag = $tag) Option<$of>;] $($rest)*);
    };
    (@parse $wire:ident [$($done:tt)*] list<$of:ident> $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_structs!(@parse $wire [$($done)* $name (message, repeated, tag = $tag) Vec<$of>;] $($rest)*);
    };
    (@parse $wire:ident [$($done:tt)*] optional<$of:ident> $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_structs!(@parse $wire [
            $($done)* $name ($of, optional, tag = $tag) Option<wire_structs!(@type $of)>;
        ] $($rest)*);
    };
    (@parse $wire:ident [$($done:tt)*] repeated<$of:ident> $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_structs!(@parse $wire [
            $($done)* $name ($of, repeated, tag = $tag) Vec<wire_structs!(@type $of)>;
        ] $($rest)*);
    };
    (@parse $wire:ident [$($done:tt)*] $of:ident $name:ident = $tag:tt; $($rest:tt)*) => {
        wire_structs!(@parse $wire [$($done)* $name ($of, tag = $tag) wire_structs!(@type $of);] $($rest)*);
    };
    (@parse $wire:ident [$($name:ident $attribute:tt $type:ty;)*]) => {
        #[derive(Clone, PartialEq, prost::Message)]
        pub(super) struct $wire {
            $(#[prost $attribute] pub(super) $name: $type,)*
        }
        impl $crate::codec::convert::WireMessage for $wire {}
    };
    (@type bool) => { bool };
    (@type uint32) => { u32 };
    (@type uint64) => { u64 };
    (@type sint32) => { i32 };
    (@type sint64) => { i64 };
    (@type string) => { String };
    (@type bytes) => { Vec<u8> };
}

/// Generates a prost `oneof` enum from its variants, and a message with that `oneof` after any
/// other fields.
macro_rules! wire_oneof {
    (
        message $wire:ident { $($fields:tt)* }
        oneof $name:ident: $oneof:ident { $($variant:ident: $kind:ident $type:ty = $tag:tt,)* }
    ) => {
        wire_structs!(message $wire { $($fields)* oneof<$oneof> $name = ($($tag),*); });

        #[derive(Clone, PartialEq, prost::Oneof)]
        pub(super) enum $oneof {
            $(#[prost($kind, tag = $tag)] $variant($type),)*
        }
    };
}

/// Generates a prost struct (see [`wire_structs`]) and both conversions for each message:
///
/// ```text
/// message WireHold for HoldBackup {
///     bytes cluster = 1;
///     uint64 sequence = 2;
///     uint64 until = 3;
/// }
/// ```
///
/// Fields have the names of the domain struct's fields, and omitting one is a compile error. Each is
/// converted by its `WireValue` implementation. These forms are optional, in this order:
///
/// | Form | Meaning |
/// |---|---|
/// | `for Key => Value` | The message is a map entry, and implements `WireEntry` |
/// | `as "name"` | The name in decoding errors. The default is that of the enclosing data |
/// | `#[key] field` | The entry's key, or the next element if the key is a tuple |
/// | `#[value] field` | The whole value, instead of a list of its fields |
/// | `#[flatten] name: Type { scalar fields }` | A nested struct whose fields are stored in this message |
/// | `#[skip] name;` | A field that is not stored, and is decoded as its default |
macro_rules! wire_messages {
    ($(message $wire:ident for $first:ty $(=> $second:ty)? $(as $what:literal)? { $($fields:tt)* })*) => {
        $(wire_messages!(@fields ($wire [$($what)?] $first $(=> $second)?) $($fields)*);)*
    };
    // Each `@fields` rule passes on the keys, the other fields, and how to split and build the
    // value.
    (
        @fields ($wire:ident $($head:tt)*)
        $(#[key] $key_kind:ident $(<$key_of:ident>)? $key:ident = $key_tag:tt;)*
        #[value] $kind:ident $(<$of:ident>)? $name:ident = $tag:tt;
    ) => {
        wire_structs!(message $wire {
            $($key_kind $(<$key_of>)? $key = $key_tag;)* $kind $(<$of>)? $name = $tag;
        });
        wire_messages!(@convert ($wire $($head)*) [$($key)*] [$name] $name, {} $name);
    };
    (
        @fields ($wire:ident $($head:tt)*)
        $(#[key] $key_kind:ident $(<$key_of:ident>)? $key:ident = $key_tag:tt;)*
        $($kind:ident $(<$($of:ident),+>)? $name:ident = $tag:tt;)*
        $(#[flatten] $group:ident: $type:ident { $($scalar:ident $inner:ident = $inner_tag:tt;)* })*
        $(#[skip] $skipped:ident;)*
    ) => {
        wire_structs!(message $wire {
            $($key_kind $(<$key_of>)? $key = $key_tag;)*
            $($kind $(<$($of),+>)? $name = $tag;)*
            $($($scalar $inner = $inner_tag;)*)*
        });
        wire_messages!(
            @convert ($wire $($head)*) [$($key)*] [$($name)* $($($inner)*)*]
            Self { $($name,)* $($group,)* $($skipped: _,)* },
            { $(let $type { $($inner),* }: &$type = $group;)* }
            Self {
                $($name,)*
                $($group: $type { $($inner),* }.into(),)*
                $($skipped: Default::default(),)*
            }
        );
    };
    (
        @convert ($wire:ident [$($what:literal)?] $domain:ty) [] [$($name:ident)*]
        $pattern:pat_param, { $($split:tt)* } $build:expr
    ) => {
        wire_value!(
            message $domain as $wire,
            |$pattern| {
                $($split)*
                $wire { $($name: $crate::codec::convert::WireValue::to_wire($name),)* }
            },
            |_at, $wire { $($name),* }| {
                $(let _at = _at.within($what);)?
                $(let $name = _at.field(stringify!($name)).decode($name)?;)*
                Ok($build)
            }
        );
    };
    (
        @convert ($wire:ident [$($what:literal)?] $keys:ty => $domain:ty)
        [$($key:ident)+] [$($name:ident)*] $pattern:pat_param, { $($split:tt)* } $build:expr
    ) => {
        // A key with one field is not a tuple.
        #[allow(unused_parens)]
        impl $crate::codec::convert::WireEntry<$keys, $wire> for $domain {
            fn to_entry(&self, ($($key),+): &$keys) -> $wire {
                let $pattern = self;
                $($split)*
                $wire {
                    $($key: $crate::codec::convert::WireValue::to_wire($key),)+
                    $($name: $crate::codec::convert::WireValue::to_wire($name),)*
                }
            }
            fn from_entry(
                at: $crate::codec::convert::FieldLocation,
                $wire { $($key,)+ $($name,)* }: $wire,
            ) -> Result<($keys, Self), $crate::codec::DecodeError> {
                $(let at = at.within($what);)?
                $(let $name = at.field(stringify!($name)).decode($name)?;)*
                Ok((($(at.field(stringify!($key)).decode($key)?),+), $build))
            }
        }
    };
}

/// Generates both conversions of an enum that is stored as one flat message, in which the field
/// `kind` selects the variant and the fields that apply. Kinds are never reused.
///
/// Each line has the form `kind => Variant { field: wire_field }`, optionally with
/// `if field == constant`. The last line names the `FieldLocation` method that reports other kinds.
macro_rules! wire_kinds {
    (
        $domain:ident as $wire:ident in $what:literal;
        $($kind:literal => $variant:ident { $($field:tt: $slot:ident),* } $(if $fixed:ident == $to:tt)?,)*
        _ => $error:ident,
    ) => {
        wire_value!(
            message $domain as $wire,
            |value| match value {
                $(Self::$variant { $($field: $slot,)* $($fixed: $to)? } => $wire {
                    kind: $kind,
                    $($slot: $crate::codec::convert::WireValue::to_wire($slot),)*
                    ..$wire::default()
                },)*
            },
            |at, wire| {
                let (at, fields) = (at.within($what).field("kind"), wire.clone());
                let value = match wire.kind {
                    $($kind => Self::$variant {
                        $($field: {
                            let name = stringify!($field);
                            let name = if name == "0" { stringify!($slot) } else { name };
                            at.field(name).decode(fields.$slot)?
                        },)*
                        $($fixed: $to)?
                    },)*
                    _ => return Err(at.$error()),
                };
                // Reject fields that do not apply to this kind.
                at.canonical(value, &wire)
            }
        );
    };
}

/// Implements `WireValue` from an encoding expression and a decoding expression.
///
/// With the `message` prefix, the value can also be a required field of another message.
macro_rules! wire_value {
    (message $domain:ty as $wire:ty, $($conversions:tt)*) => {
        wire_value!($domain as $wire, $($conversions)*);
        wire_value!(
            $domain as Option<$wire>,
            |value| Some($crate::codec::convert::WireValue::<$wire>::to_wire(value)),
            |at, wire| at.decode(at.present(wire)?)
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
                $at: $crate::codec::convert::FieldLocation,
                $encoded: $wire,
            ) -> Result<Self, $crate::codec::DecodeError> {
                $decode
            }
        }
    };
}

/// Encodes structs that have one field as that field alone, without an enclosing message.
macro_rules! wire_wrappers {
    ($($domain:ident.$field:tt as $wire:ty;)*) => { $(
        wire_value!(
            $domain as $wire,
            |value| $crate::codec::convert::WireValue::to_wire(&value.$field),
            |at, wire| {
                // The field of a tuple struct has no name to report.
                let at = if stringify!($field) == "0" { at } else { at.field(stringify!($field)) };
                Ok(Self { $field: at.decode(wire)? })
            }
        );
    )* };
}

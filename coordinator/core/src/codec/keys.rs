//! Encodes the commands and rows for key management, key erasure and the CA.

use proto_types::{BundleId, ClusterId, LogIndex, LogTime, NodeId};

use super::commit::WireAddedBundle;
use super::enrollment::WirePrincipal;
use crate::command::{
    AcknowledgeErasure, ApproveLineage, AttestShare, BeginLineage, KeysCommand, OrderKeys,
    RecordKeys, ReplaceWraps, RotateRecovery, SucceedAuthority,
};
use crate::model::{
    Authority, Erasure, FormerAuthority, FormerRecoveryKeyRow, KeyOrders, Lineage, PrincipalId,
    RecoveryPublicKey, ReplacedWraps, ShareAttestation,
};

/// Generates the `oneof` of subcommands and its conversions, given the variants that have a payload
/// type.
macro_rules! key_commands {
    ($($variant:ident: $wire:ident = $tag:tt,)*) => {
        wire_oneof! {
            message WireKeys {}
            oneof command: WireKeysCommand {
                $($variant: message $wire = $tag,)*
                FinishRotation: message WireFinishRotation = 3,
                EndAuthority: message WireEndAuthority = 113,
            }
        }

        wire_value!(
            KeysCommand as WireKeys,
            |command| WireKeys {
                command: Some(match command {
                    $(Self::$variant(payload) => WireKeysCommand::$variant(payload.to_wire()),)*
                    Self::FinishRotation => WireKeysCommand::FinishRotation(WireFinishRotation {}),
                    &Self::EndAuthority { force } => {
                        WireKeysCommand::EndAuthority(WireEndAuthority { force })
                    }
                }),
            },
            |at, wire| Ok(match wire.command.ok_or_else(|| at.unknown())? {
                $(WireKeysCommand::$variant(payload) => Self::$variant(at.decode(payload)?),)*
                WireKeysCommand::FinishRotation(_) => Self::FinishRotation,
                WireKeysCommand::EndAuthority(wire) => Self::EndAuthority { force: wire.force },
            })
        );
    };
}

key_commands! {
    RotateRecovery: WireRotateRecovery = 1,
    ReplaceWraps: WireReplaceWraps = 2,
    BeginLineage: WireBeginLineage = 4,
    ApproveLineage: WireApproveLineage = 5,
    OrderKeys: WireOrderKeys = 6,
    RecordKeys: WireRecordKeys = 7,
    AttestShare: WireAttestShare = 8,
    AcknowledgeErasure: WireAcknowledgeErasure = 110,
    SucceedAuthority: WireRotateAuthority = 111,
    ShowAuthority: WireMigratedPrincipal = 112,
}

wire_structs! {
    message WireFinishRotation {}

    message WireEndAuthority {
        bool force = 1;
    }
}

wire_messages! {
    message WireRotateRecovery for RotateRecovery {
        message<WireRecoveryKey> successor = 1;
        bytes signature = 2;
        bytes sealed_root_key = 3;
    }

    message WireReplaceWraps for ReplaceWraps {
        bytes cluster = 1;
        bytes key_bundle = 2;
        bytes lease = 3;
        message<WireAddedBundle> wraps = 4;
    }

    message WireBeginLineage for BeginLineage {
        bytes cluster = 1;
        uint64 epoch = 2;
        uint32 lineage = 3;
        bytes signing_key = 4;
        bytes signature = 5;
    }

    message WireApproveLineage for ApproveLineage {
        bytes cluster = 1;
        bytes signing_key = 2;
    }

    message WireOrderKeys for OrderKeys {
        bytes cluster = 1;
        bool kek = 2;
        bool dek = 3;
    }

    message WireRecordKeys for RecordKeys {
        bytes cluster = 1;
        uint64 epoch = 2;
        uint64 kek = 3;
        uint64 dek = 4;
    }

    message WireAttestShare for AttestShare {
        bytes set = 1;
        bytes key = 2;
        uint32 index = 3;
        uint32 threshold = 4;
        uint32 total = 5;
    }

    message WireAcknowledgeErasure for AcknowledgeErasure {
        uint64 change_id = 1;
        uint64 node = 2;
    }

    message WireRotateAuthority for SucceedAuthority {
        bytes root_certificate = 1;
        bytes link = 2;
        bytes sealed_root_key = 3;
    }

    message WireRecoveryKey for RecoveryPublicKey {
        bytes hpke = 1;
        bytes signing = 2;
    }

    message WireFormerKey for FormerRecoveryKeyRow as "former key row" {
        message<WireRecoveryKey> key = 1;
        bytes signature = 2;
        uint64 since = 3;
        bool finished = 4;
        optional<uint64> awaits_snapshot = 5;
    }

    message WireReplacedWraps for BundleId => ReplacedWraps as "replaced wraps row" {
        #[key] bytes bundle = 1;
        uint64 index = 2;
        bytes cluster = 3;
        bytes key_bundle = 4;
    }

    message WireShareAttestation for ([u8; 5], u8) => ShareAttestation as "attest row" {
        #[key] bytes set = 1;
        #[key] uint32 index = 2;
        uint64 at = 3;
        uint32 threshold = 4;
        uint32 total = 5;
    }

    message WireOrders for ClusterId => KeyOrders as "key orders row" {
        #[key] bytes cluster = 1;
        uint64 kek = 2;
        uint64 kek_done = 3;
        uint64 dek = 4;
        uint64 dek_done = 5;
    }

    message WireLineage for ClusterId => Lineage as "lineage row" {
        #[key] bytes cluster = 1;
        bytes former = 2;
        optional<uint64> unapproved = 3;
    }

    message WireErasure for LogIndex => Erasure as "erasure row" {
        #[key] uint64 change_id = 1;
        bytes cluster = 2;
        string name = 3;
        uint64 registered = 4;
        string requested_by = 5;
        string approved_by = 6;
        uint64 erased = 7;
        uint64 index = 8;
        list<WireErasureNode> nodes = 9;
        list<WireErasureObject> objects = 10;
    }

    message WireErasureNode for NodeId => Option<LogTime> {
        #[key] uint64 node = 1;
        #[value] optional<uint64> acknowledged = 2;
    }

    message WireErasureObject for LogIndex => BundleId {
        #[key] uint64 generation = 1;
        #[value] bytes bundle = 2;
    }

    message WireAuthority for Authority {
        bytes root_certificate = 1;
        bytes sealed_root_key = 2;
    }

    message WireFormerAuthority for FormerAuthority {
        bytes root_certificate = 1;
        bytes link = 2;
        uint64 since = 3;
        bool ended = 4;
    }

    // A principal that has presented a certificate from the newest CA.
    message WireMigratedPrincipal for PrincipalId {
        #[value] message<WirePrincipal> party = 1;
    }
}

//! Encodes backup commits and the bundles that they add.

use super::tasks::WireCommitOrigin;
use crate::command::{AddedBundle, ChangedContent, CommitBackup, CommitContent};
use crate::model::{Completeness, DroppedBundles, SourceStatus};

wire_messages! {
    message WireCommitBackup for CommitBackup {
        bytes cluster = 1;
        uint64 epoch = 2;
        bytes lease = 3;
        uint64 sequence = 4;
        bytes parent_manifest = 5;
        uint64 taken = 6;
        oneof<WireContent> content = (7, 8);
        list<WireSourceStatus> source_statuses = 9;
        uint64 items = 10;
        uint64 logical_bytes = 11;
        message<WireCommitOrigin> origin = 12;
    }

    message WireChangedContent for ChangedContent {
        list<WireAddedBundle> added = 1;
        bytes dropped = 2;
        bytes manifest = 3;
        bytes key_bundle = 4;
        bytes wraps = 5;
    }

    message WireAddedBundle for AddedBundle {
        bytes id = 1;
        uint64 bytes = 2;
        bytes header = 3;
        bytes signature = 4;
        repeated<uint64> holders = 5;
        bool in_bucket = 6;
        // Absent below feature level 2.
        bytes carried = 7;
    }
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum WireContent {
    #[prost(message, tag = "7")]
    Changed(WireChangedContent),
    /// The signature of the statement that nothing changed.
    #[prost(bytes = "vec", tag = "8")]
    Unchanged(Vec<u8>),
}

wire_value!(
    message CommitContent as WireContent,
    |content| match content {
        Self::Changed(changed) => WireContent::Changed(changed.to_wire()),
        Self::Unchanged { signature } => WireContent::Unchanged(signature.to_vec()),
    },
    |at, wire| Ok(match wire {
        WireContent::Changed(changed) => Self::Changed(at.decode(changed)?),
        WireContent::Unchanged(bytes) => {
            Self::Unchanged { signature: at.field("signature").decode(bytes)? }
        }
    })
);

wire_value!(
    DroppedBundles as Vec<u8>,
    |dropped| dropped.prefixes().to_vec().to_wire(),
    |at, wire| at.decode(wire).map(Self::from_prefixes)
);

wire_structs! {
    message WireSourceStatus {
        string source = 1;
        // 1 complete, 2 incomplete, 3 failed.
        uint32 state = 2;
        string reason = 3;
    }
}

wire_value!(
    SourceStatus as WireSourceStatus,
    |status| {
        let (state, reason) = match &status.state {
            Completeness::Complete => (1, String::new()),
            Completeness::Incomplete { reason } => (2, reason.clone()),
            Completeness::Failed { reason } => (3, reason.clone()),
        };
        WireSourceStatus { source: status.source.clone(), state, reason }
    },
    |at, wire| {
        let state = match wire.state {
            1 if wire.reason.is_empty() => Completeness::Complete,
            2 => Completeness::Incomplete { reason: wire.reason },
            3 => Completeness::Failed { reason: wire.reason },
            _ => return Err(at.invalid()),
        };
        Ok(SourceStatus { source: wire.source, state })
    }
);

//! Encodes the bundle storage location (disks or bucket), bucket objects and the records of saved
//! coordinator snapshots, in log entries and in the state.

use proto_types::{BundleId, LogIndex};

use crate::command::{RecordObjects, RecordSnapshot, SetBundleLocation};
use crate::model::{BundleLocationState, ManualSnapshot, ObjectRow, PrunedObject, SnapshotRow};

wire_messages! {
    message WireSnapshot for SnapshotRow {
        uint64 due = 1;
        uint64 ended = 2;
        string target = 3;
        string name = 4;
        uint64 index = 5;
        uint64 term = 6;
        uint64 bytes = 7;
        uint64 took_ms = 8;
        bytes sha256 = 9;
        string problem = 10;
    }

    message WireManualSnapshot for ManualSnapshot {
        uint64 index = 1;
        uint64 saved = 2;
    }

    message WireLocation for BundleLocationState {
        uint32 to = 1;
        uint64 began = 2;
        uint64 copies = 3;
        bool settled = 4;
        uint64 changed = 5;
        uint64 name_base = 6;
        uint64 locked_until = 7;
    }

    message WireObject for (LogIndex, BundleId) => ObjectRow as "object row" {
        #[key] uint64 generation = 1;
        #[key] bytes bundle = 2;
        uint64 bytes = 3;
        bytes lease = 4;
        message<WirePrunedObject> pruned = 8;
    }

    message WirePrunedObject for PrunedObject {
        uint64 index = 1;
        bytes cluster = 2;
        uint32 kind = 3;
    }
}

wire_wrappers!(RecordSnapshot.snapshot as WireSnapshot;);

wire_structs! {
    message WireSetLocation {
        // The destination, or 0 to complete a migration.
        uint32 to = 1;
        // Log index at which the migration to complete began, or 0 when starting one.
        uint64 began = 2;
    }

    message WireRecordObjects {
        uint64 began = 1;
        bytes present = 2;
        bytes absent = 3;
        bytes gone = 4;
        // The generation of each bundle in `gone`.
        repeated<uint64> generations = 5;
    }
}

wire_value!(
    SetBundleLocation as WireSetLocation,
    |command| match command {
        Self::Begin { to } => WireSetLocation { to: to.to_wire(), began: 0 },
        Self::Settle { began } => WireSetLocation { to: 0, began: began.get() },
    },
    |at, wire| match (wire.to, wire.began) {
        (0, began) => Ok(Self::Settle { began: LogIndex::new(began) }),
        (to, 0) => Ok(Self::Begin { to: at.field("home").decode(to)? }),
        _ => Err(at.field("began").invalid()),
    }
);

wire_value!(
    RecordObjects as WireRecordObjects,
    |command| {
        let (generations, gone): (Vec<_>, Vec<_>) = command.gone.iter().copied().unzip();
        WireRecordObjects {
            began: command.began.get(),
            present: command.present.to_wire(),
            absent: command.absent.to_wire(),
            gone: gone.to_wire(),
            generations: generations.to_wire(),
        }
    },
    |at, wire| {
        let gone: Vec<BundleId> = at.field("gone").decode(wire.gone)?;
        at.field("generations").require(gone.len() == wire.generations.len())?;
        Ok(RecordObjects {
            began: LogIndex::new(wire.began),
            present: at.field("present").decode(wire.present)?,
            absent: at.field("absent").decode(wire.absent)?,
            gone: wire.generations.into_iter().map(LogIndex::new).zip(gone).collect(),
        })
    }
);

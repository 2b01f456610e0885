//! Encodes pending changes (destructive operations that await approval or a delay), in log entries
//! and in the state.

use std::collections::BTreeMap;

use prost::Message;
use proto_types::{LogIndex, LogTime};

use super::DecodeError;
use super::convert::wire_value;
use super::retention::{WirePolicies, get_policies, put_policies};
use super::wire::{FieldLocation, WireId, id, present};
use crate::command::{RequestAct, SetActDelay};
use crate::model::{ActDelay, DelayedAct, DelayedRow};

const DATA_NAME: &str = "pending change";

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireAct {
    /// 1 delete a cluster, 2 shorten the delay, 3 set policies, 4 set labels.
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(bytes = "vec", tag = "2")]
    cluster: Vec<u8>,
    #[prost(uint64, tag = "3")]
    delay_ms: u64,
    #[prost(message, optional, tag = "4")]
    policies: Option<WirePolicies>,
    #[prost(btree_map = "string, string", tag = "5")]
    labels: BTreeMap<String, String>,
}

impl WireAct {
    fn put(act: &DelayedAct) -> Self {
        let empty = Self::default();
        match act {
            DelayedAct::DeleteCluster { cluster } => {
                Self { kind: 1, cluster: cluster.put(), ..empty }
            }
            DelayedAct::ShortenDelay { delay_ms } => Self { kind: 2, delay_ms: *delay_ms, ..empty },
            DelayedAct::SetPolicies { policies } => {
                Self { kind: 3, policies: Some(put_policies(policies)), ..empty }
            }
            DelayedAct::SetLabels { cluster, labels } => {
                Self { kind: 4, cluster: cluster.put(), labels: labels.clone(), ..empty }
            }
        }
    }

    fn get(wire: &Self) -> Result<DelayedAct, DecodeError> {
        let at = FieldLocation(DATA_NAME, "act");
        let act = match wire.kind {
            1 => DelayedAct::DeleteCluster { cluster: id(at, &wire.cluster)? },
            2 => DelayedAct::ShortenDelay { delay_ms: wire.delay_ms },
            3 => DelayedAct::SetPolicies {
                policies: get_policies(present(at, wire.policies.as_ref())?)?,
            },
            4 => DelayedAct::SetLabels {
                cluster: id(at, &wire.cluster)?,
                labels: wire.labels.clone(),
            },
            _ => return Err(at.invalid()),
        };
        // Reject fields that do not apply to this kind.
        if Self::put(&act) == *wire { Ok(act) } else { Err(at.invalid()) }
    }
}

wire_value!(RequestAct as WireAct, |command| WireAct::put(&command.what), |_, wire| {
    Ok(RequestAct { what: WireAct::get(&wire)? })
});

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct WireDelay {
    #[prost(uint64, tag = "1")]
    delay_ms: u64,
    #[prost(bool, tag = "2")]
    floor: bool,
}

wire_value!(
    SetActDelay as WireDelay,
    |command| WireDelay { delay_ms: command.delay_ms, floor: command.floor },
    |_, wire| Ok(SetActDelay { delay_ms: wire.delay_ms, floor: wire.floor })
);

pub(super) fn put_delay(delay: ActDelay) -> WireDelay {
    WireDelay { delay_ms: delay.delay_ms, floor: delay.has_floor }
}

pub(super) fn get_delay(wire: WireDelay) -> ActDelay {
    ActDelay { delay_ms: wire.delay_ms, has_floor: wire.floor }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireActRow {
    #[prost(uint64, tag = "1")]
    act: u64,
    #[prost(message, optional, tag = "2")]
    what: Option<WireAct>,
    #[prost(string, tag = "3")]
    requested_by: String,
    #[prost(uint64, tag = "4")]
    requested_ms: u64,
    #[prost(string, optional, tag = "5")]
    approved_by: Option<String>,
    #[prost(uint64, tag = "6")]
    due_ms: u64,
}

pub(super) fn put_row(act: LogIndex, row: &DelayedRow) -> WireActRow {
    WireActRow {
        act: act.get(),
        what: Some(WireAct::put(&row.what)),
        requested_by: row.requested_by.clone(),
        requested_ms: row.requested.as_millis(),
        approved_by: row.approved_by.clone(),
        due_ms: row.due.as_millis(),
    }
}

pub(super) fn get_row(wire: WireActRow) -> Result<(LogIndex, DelayedRow), DecodeError> {
    let row = DelayedRow {
        what: WireAct::get(&present(FieldLocation(DATA_NAME, "act"), wire.what)?)?,
        requested_by: wire.requested_by,
        requested: LogTime::from_millis(wire.requested_ms),
        approved_by: wire.approved_by,
        due: LogTime::from_millis(wire.due_ms),
    };
    Ok((LogIndex::new(wire.act), row))
}

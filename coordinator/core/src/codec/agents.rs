//! Encodes agent versions, in log entries and in cluster rows.

use prost::Message;

use super::DecodeError;
use super::wire::{FieldLocation, WireId, id, level};
use crate::agents::{AgentVersion, RecordAgent};

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireAgent {
    #[prost(string, tag = "1")]
    version: String,
    #[prost(uint64, tag = "2")]
    level: u64,
}

pub(super) fn put_agent(agent: &AgentVersion) -> WireAgent {
    WireAgent { version: agent.version.clone(), level: agent.level.get().into() }
}

pub(super) fn get_agent(wire: WireAgent) -> Result<AgentVersion, DecodeError> {
    Ok(AgentVersion {
        version: wire.version,
        level: level(FieldLocation("agent", "level"), wire.level)?,
    })
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireRecordAgent {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    agent: Option<WireAgent>,
}

pub(super) fn put_record(command: &RecordAgent) -> WireRecordAgent {
    WireRecordAgent { cluster: command.cluster.put(), agent: command.agent.as_ref().map(put_agent) }
}

pub(super) fn get_record(wire: WireRecordAgent) -> Result<RecordAgent, DecodeError> {
    let cluster = id(FieldLocation("log entry", "cluster"), &wire.cluster)?;
    Ok(RecordAgent { cluster, agent: wire.agent.map(get_agent).transpose()? })
}

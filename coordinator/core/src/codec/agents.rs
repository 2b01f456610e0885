//! Encodes agent versions, in log entries and in cluster rows.

use prost::Message;

use super::DecodeError;
use super::convert::wire_value;
use super::wire::{FieldLocation, level};
use crate::model::AgentVersion;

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

wire_value!(AgentVersion as WireAgent, |agent| put_agent(agent), |_, wire| get_agent(wire));

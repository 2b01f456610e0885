//! Encodes CA rotation commands and former CAs, in log entries and in the state.

use prost::Message;
use proto_types::LogTime;

use super::DecodeError;
use super::enrollment::WirePrincipal;
use crate::model::{FormerAuthority, PrincipalId};

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct WireEndAuthority {
    #[prost(bool, tag = "1")]
    pub(super) force: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireFormerAuthority {
    #[prost(bytes = "vec", tag = "1")]
    root_certificate: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    link: Vec<u8>,
    #[prost(uint64, tag = "3")]
    since_ms: u64,
    #[prost(bool, tag = "4")]
    ended: bool,
}

pub(super) fn put_former(row: &FormerAuthority) -> WireFormerAuthority {
    WireFormerAuthority {
        root_certificate: row.root_certificate.clone(),
        link: row.link.clone(),
        since_ms: row.since.as_millis(),
        ended: row.ended,
    }
}

pub(super) fn get_former(wire: WireFormerAuthority) -> FormerAuthority {
    FormerAuthority {
        root_certificate: wire.root_certificate,
        link: wire.link,
        since: LogTime::from_millis(wire.since_ms),
        ended: wire.ended,
    }
}

/// A principal that has presented a certificate from the newest CA.
#[derive(Clone, PartialEq, Message)]
pub(super) struct WireMigratedPrincipal {
    #[prost(message, optional, tag = "1")]
    party: Option<WirePrincipal>,
}

pub(super) fn put_migrated(party: &PrincipalId) -> WireMigratedPrincipal {
    WireMigratedPrincipal { party: Some(WirePrincipal::put(party)) }
}

pub(super) fn get_migrated(wire: WireMigratedPrincipal) -> Result<PrincipalId, DecodeError> {
    WirePrincipal::get(wire.party)
}

//! Encodes principals, enrollment and join tokens, and pending enrollments, in log entries and in
//! the state.

use proto_types::ClusterId;

use super::DecodeError;
use super::convert::{FieldLocation, WireEntry, WireValue};
use crate::command::{
    CreateEnrollToken, DecideEnrollment, RecordCertificate, RevokeEnrollToken, RevokeParty,
};
use crate::model::{
    EnrollGrant, EnrollToken, EnrollmentRecord, JoinToken, JoinTokenRedemption, PendingEnrollment,
    PrincipalId, PrincipalRow,
};

wire_messages! {
    message WireCreateEnrollToken for CreateEnrollToken {
        bytes token = 1;
        message<WireGrant> grant = 2;
        uint32 count = 3;
        uint64 ttl_ms = 4;
    }

    message WireRevokeEnrollToken for RevokeEnrollToken {
        bytes token = 1;
    }

    message WireRecordCertificate for RecordCertificate {
        message<WirePrincipal> party = 1;
        uint32 generation = 2;
        uint64 ends = 3;
    }

    message WireDecideEnrollment for DecideEnrollment {
        bytes cluster = 1;
        bool approve = 2;
    }

    message WireEnrollmentRecord for EnrollmentRecord {
        bytes token = 1;
        bytes key = 2;
        uint64 until = 3;
    }

    message WirePrincipalRow for PrincipalId => PrincipalRow {
        #[key] message<WirePrincipal> party = 1;
        uint32 least = 2;
        uint32 issued = 3;
        uint64 since = 4;
        uint64 ends = 5;
        uint32 role = 6;
        message<WireEnrollmentRecord> enrolled = 7;
    }

    message WireEnrollToken for [u8; 32] => EnrollToken {
        #[key] bytes hash = 1;
        message<WireGrant> grant = 2;
        uint32 left = 3;
        uint64 expires = 4;
        string creator = 5;
    }

    message WirePendingEnrollment for ClusterId => PendingEnrollment {
        #[key] bytes cluster = 1;
        string name = 2;
        map<string, string> labels = 3;
        bytes signing_key = 4;
        optional<string> kube_system_uid = 5;
        message<WireEnrollmentRecord> enrolled = 6;
        uint64 since = 7;
        bool rejected = 8;
    }
}

wire_wrappers!(RevokeParty.party as WirePrincipal;);

wire_structs! {
    message WirePrincipal {
        uint32 kind = 1;
        uint64 node = 2;
        bytes cluster = 3;
        string name = 4;
    }

    message WireGrant {
        uint32 kind = 1;
        bytes cluster = 2;
        string name = 3;
        map<string, string> labels = 4;
        uint32 role = 5;
        bool again = 6;
    }

    message WireJoinToken {
        bytes hash = 1;
        string name = 2;
        string address = 3;
        uint64 expires = 4;
        // The node that redeemed the token, or 0 if it is unused.
        uint64 node = 5;
        bytes key = 6;
        string creator = 7;
    }
}

wire_kinds! {
    PrincipalId as WirePrincipal in "principal";
    1 => Coordinator { 0: node },
    2 => Agent { 0: cluster },
    3 => User { 0: name },
    _ => invalid,
}

wire_kinds! {
    EnrollGrant as WireGrant in "enrollment token";
    1 => Cluster { cluster: cluster, name: name, labels: labels, again: again },
    2 => User { name: name, role: role, again: again },
    3 => Clusters { labels: labels } if auto_approve == false,
    4 => Clusters { labels: labels } if auto_approve == true,
    _ => invalid,
}

impl WireEntry<[u8; 32], WireJoinToken> for JoinToken {
    fn to_entry(&self, hash: &[u8; 32]) -> WireJoinToken {
        WireJoinToken {
            hash: hash.to_vec(),
            name: self.name.clone(),
            address: self.address.clone(),
            expires: self.expires.to_wire(),
            node: self.redeemed.map(|redeemed| redeemed.node).to_wire(),
            key: self.redeemed.map(|redeemed| redeemed.key).to_wire(),
            creator: self.creator.clone(),
        }
    }

    fn from_entry(at: FieldLocation, wire: WireJoinToken) -> Result<([u8; 32], Self), DecodeError> {
        let at = at.within("join token row");
        let redeemed = match (at.decode(wire.node)?, at.field("key").decode(wire.key)?) {
            (None, None) => None,
            (Some(node), Some(key)) => Some(JoinTokenRedemption { node, key }),
            _ => return Err(at.field("node").invalid()),
        };
        let expires = at.decode(wire.expires)?;
        let token = Self {
            name: wire.name,
            address: wire.address,
            expires,
            redeemed,
            creator: wire.creator,
        };
        Ok((at.field("hash").decode(wire.hash)?, token))
    }
}

//! Declares the wire messages of commands for the fleet, its members, clusters, leases and
//! findings. Other commands are in the codec module of their subject.

use proto_types::NodeId;

use super::keys::WireRecoveryKey;
// This file refers to the payload type of most commands.
#[allow(clippy::wildcard_imports)]
use crate::command::*;
use crate::model::{AgentVersion, ClockJump, FindingKey, FindingScope, Loss};

wire_messages! {
    message WireInitFleet for InitFleet {
        bytes fleet = 1;
        string name = 2;
        message<WireRecoveryKey> recovery = 3;
    }

    message WireRegisterCluster for RegisterCluster {
        bytes cluster = 1;
        string name = 2;
        bytes signing_key = 3;
        map<string, string> labels = 4;
        optional<string> kube_system_uid = 5;
    }

    message WireRecordClusterUids for RecordClusterUids {
        bytes cluster = 1;
        repeated<string> uids = 2;
    }

    message WireRecordLocks for RecordLocks {
        uint64 began = 1;
        uint64 until = 2;
    }

    message WireRecordReadability for RecordReadability {
        bytes unreadable = 1;
        bytes readable = 2;
    }

    message WireFinishRecovery for FinishRecovery {
        bytes restore = 1;
        uint32 generation = 2;
        bool keep_in_bucket = 3;
    }

    message WireAcquireEpoch for AcquireEpoch {
        bytes cluster = 1;
        bytes instance = 2;
    }

    message WireOpenUpload for OpenUpload {
        bytes cluster = 1;
        uint64 epoch = 2;
        bytes lease = 3;
        uint64 parent = 4;
        uint64 ttl_ms = 5;
    }

    message WireEndUpload for EndUpload {
        bytes lease = 1;
        uint32 reason = 2;
    }

    message WireOpenReadLease for OpenReadLease {
        bytes lease = 1;
        bytes cluster = 2;
        uint64 sequence = 3;
        uint32 purpose = 4;
        uint64 ttl_ms = 5;
    }

    message WireRecordHolders for RecordHolders {
        uint64 node = 1;
        bytes present = 2;
        bytes absent = 3;
        uint64 location = 4;
    }

    message WireRaiseFinding for RaiseFinding {
        message<WireFindingKey> key = 1;
        uint32 severity = 2;
        string message = 3;
        string remedy = 4;
        repeated<uint64> held = 5;
        message<WireLoss> loss = 6;
    }

    message WireLoss for Loss {
        uint64 last_good = 1;
        uint64 end = 2;
        uint64 items = 3;
        bool is_routine = 4;
        bytes scope = 5;
        uint64 expires = 6;
        repeated<uint64> merged = 7;
    }

    message WireAddNode for AddNode {
        string name = 1;
        string address = 2;
    }

    message WireBeginChange for BeginVoterChange {
        repeated<uint64> voters = 1;
        uint64 remove = 2;
    }

    message WireVoterChangeRef for VoterChangeRef {
        uint64 begun = 1;
    }

    message WireBeginRestore for BeginRestore {
        bytes restore = 1;
        bytes fleet = 2;
        string fleet_name = 3;
        bool force = 4;
        bytes state_sha256 = 5;
        uint64 state_bytes = 6;
        repeated<uint64> nodes = 7;
    }

    message WireRestorePiece for RestorePiece {
        bytes restore = 1;
        uint64 offset = 2;
        bytes bytes = 3;
    }

    message WireRecoverByForce for RecoverByForce {
        uint64 node = 1;
        string name = 2;
        string address = 3;
        repeated<uint64> members = 4;
        uint64 committed = 5;
    }

    message WireMoveNode for MoveNode {
        uint64 node = 1;
        string name = 2;
        string address = 3;
    }

    message WireCreateJoinToken for CreateJoinToken {
        bytes token = 1;
        string name = 2;
        string address = 3;
        uint64 ttl_ms = 4;
    }

    message WireRedeemJoinToken for RedeemJoinToken {
        bytes token = 1;
        bytes key = 2;
    }

    message WireConfirmTime for ConfirmTime {}

    message WireAnnounceObject for AnnounceObject {
        bytes lease = 1;
        bytes bundle = 2;
        uint64 bytes = 3;
    }

    message WireRedeemEnrollToken for RedeemEnrollToken {
        bytes token = 1;
        bytes key = 2;
        string name = 3;
        bytes candidate = 4;
        bytes signing_key = 5;
        optional<string> kube_system_uid = 6;
        uint64 ends = 7;
    }

    message WireDecideChange for DecideChange {
        uint64 change_id = 1;
        bool approve = 2;
    }

    message WireHold for HoldBackup {
        bytes cluster = 1;
        uint64 sequence = 2;
        uint64 until = 3;
    }

    message WireRecordAgent for RecordAgent {
        bytes cluster = 1;
        message<WireAgent> agent = 2;
    }

    message WireAgent for AgentVersion as "agent" {
        string version = 1;
        uint64 level = 2;
    }

    message WireClockJump for ClockJump {
        sint64 by_ms = 1;
        bool elapsed_known = 2;
        repeated<uint64> nodes = 3;
    }

    message WireSetAuthority for SetAuthority {
        bytes root_certificate = 1;
        bytes sealed_root_key = 2;
    }
}

wire_wrappers! {
    RenewLease.lease as Vec<u8>;
    EndReadLease.lease as Vec<u8>;
    ExpireLeases.leases as Vec<u8>;
    ExpireSessions.sessions as Vec<u8>;
    ClearFinding.key as WireFindingKey;
    RemoveNode.node as u64;
    SealSnapshot.nonce as Vec<u8>;
    FinishRestore.restore as Vec<u8>;
    AbandonRestore.restore as Vec<u8>;
    FreezeTime.jump as WireClockJump;
    PerformChange.change_id as u64;
    RaiseLevel.to as u64;
}

wire_structs! {
    message WireFindingKey {
        // 1 fleet, 2 node, 3 cluster.
        uint32 scope = 1;
        uint64 node = 2;
        bytes cluster = 3;
        string kind = 4;
        string subject = 5;
        uint64 loss = 6;
    }
}

wire_value!(
    message FindingKey as WireFindingKey,
    |key| {
        let (scope, node, cluster) = match &key.scope {
            FindingScope::Fleet => (1, 0, Vec::new()),
            FindingScope::Node(node) => (2, node.get(), Vec::new()),
            FindingScope::Cluster(cluster) => (3, 0, cluster.to_wire()),
        };
        let (kind, subject) = (key.kind.clone(), key.subject.clone());
        WireFindingKey { scope, node, cluster, kind, subject, loss: key.loss }
    },
    |at, wire| {
        let scope = match (wire.scope, wire.node, wire.cluster.is_empty()) {
            (1, 0, true) => FindingScope::Fleet,
            (2, node, true) => FindingScope::Node(NodeId::new(node)),
            (3, 0, false) => FindingScope::Cluster(at.decode(wire.cluster)?),
            _ => return Err(at.invalid()),
        };
        Ok(FindingKey { scope, kind: wire.kind, subject: wire.subject, loss: wire.loss })
    }
);

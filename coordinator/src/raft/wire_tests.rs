//! Compatibility tests for the exact bytes that coordinators of other versions read and write.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use storage::raft::types::{
    Command, Entry, EntryPayload, LeaderId, Member, Membership, SnapshotMeta, StoredMembership,
    Vote, log_id as id,
};

use super::*;

/// Asserts that a message encodes to `bytes` and decodes back. It compares debug output, because
/// openraft's messages do not implement `PartialEq`.
#[track_caller]
fn assert_wire_bytes<M: Debug>(
    message: &M,
    write: impl Fn(&M) -> Vec<u8>,
    read: impl Fn(&[u8]) -> Result<M, ApiError>,
    bytes: &str,
) {
    assert_eq!(hex::encode(write(message)), bytes, "{message:?}");
    let found = read(&hex::decode(bytes).expect("hex")).expect("its own bytes can be read");
    assert_eq!(format!("{found:?}"), format!("{message:?}"));
}

fn vote_of(term: u64, node_id: u64) -> Vote {
    Vote { leader_id: LeaderId { term, node_id }, committed: true }
}

/// Returns an uncommitted vote.
fn uncommitted_vote(term: u64, node_id: u64) -> Vote {
    Vote { committed: false, ..vote_of(term, node_id) }
}

#[test]
fn wire_append_bytes_of_version_1_are_frozen() {
    let entry = Entry {
        log_id: id(3, 2, 900),
        payload: EntryPayload::Normal(Command::new(&b"\xaa\xbb"[..])),
    };
    let full = AppendEntriesRequest {
        vote: vote_of(3, 2),
        prev_log_id: Some(id(2, 1, 899)),
        entries: vec![entry],
        leader_commit: Some(id(3, 2, 898)),
    };
    assert_wire_bytes(
        &full,
        append_request,
        read_append_request,
        "010a0701080310021801120801080210011883071a0e010a07080310021884071a02aabb22080108\
         031002188207",
    );
    let beat = AppendEntriesRequest {
        vote: vote_of(3, 2),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    assert_wire_bytes(&beat, append_request, read_append_request, "010a0701080310021801");
    let read_reply = |bytes: &[u8]| read_append_reply(bytes, &full);
    for (reply, bytes) in [
        (Ok(Some(id(3, 2, 900))), "010801"),
        (Err(AppendError::Conflict { log_id: id(2, 1, 899), hint: None }), "010803"),
        (Err(AppendError::HigherVote(vote_of(4, 1))), "0108041a0701080410011801"),
    ] {
        assert_wire_bytes(&reply, append_reply, read_reply, bytes);
    }
    assert!(read_append_reply(&[1, 8, 3], &beat).is_err(), "no entry can conflict");
}

#[test]
fn wire_v1_vote_and_transfer_bytes_are_frozen() {
    let ask = VoteRequest {
        vote: uncommitted_vote(4, 1),
        last_log_id: Some(id(3, 2, 900)),
        leadership_transfer_from: Some(vote_of(3, 2)),
    };
    assert_wire_bytes(
        &ask,
        vote_request,
        read_vote_request,
        "010a050108041001120801080310021884071801220701080310021801",
    );
    let reply = VoteResponse {
        vote: uncommitted_vote(4, 1),
        vote_granted: true,
        last_log_id: Some(id(3, 2, 900)),
    };
    assert_wire_bytes(
        &reply,
        vote_reply,
        read_vote_reply,
        "010a05010804100110011a080108031002188407",
    );
    let move_to = TransferLeaderRequest::new(vote_of(3, 2), 1, Some(id(3, 2, 900)));
    assert_wire_bytes(
        &move_to,
        transfer_request,
        read_transfer_request,
        "010a070108031002180110011a080108031002188407",
    );
    for (reply, bytes) in [
        (Ok(()), "01"),
        (
            Err(TransferLeaderError::VoteChanged {
                expected: vote_of(3, 2),
                actual: vote_of(4, 1),
            }),
            "0108011207010803100218011a0701080410011801",
        ),
        (
            Err(TransferLeaderError::LogNotFlushed { expected: Some(id(3, 2, 900)), actual: None }),
            "01080212080108031002188407",
        ),
    ] {
        assert_wire_bytes(&reply, transfer_reply, read_transfer_reply, bytes);
    }
}

#[test]
fn wire_snapshot_bytes_of_version_1_are_frozen() {
    let member = Member { name: "c1".to_owned(), address: "10.0.0.1:7400".to_owned() };
    let members: BTreeMap<u64, Member> = [(1, member)].into();
    let membership = Membership::new(vec![BTreeSet::from([1])], members).expect("one voter");
    let meta = SnapshotMeta {
        last_log_id: Some(id(3, 2, 900)),
        last_membership: StoredMembership::new(Some(id(1, 1, 1)), membership),
    };
    let bytes = snapshot_head(&vote_of(3, 2), &meta, SnapshotDigest([7; 32]));
    assert_eq!(
        hex::encode(&bytes),
        "010a07010803100218011232010a070803100218840712260a06080110011801121c0a030a010112\
         150801120263311a0d31302e302e302e313a373430301a2007070707070707070707070707070707\
         07070707070707070707070707070707"
    );
    let (vote, found, digest) = read_snapshot_head(&bytes).expect("its own bytes can be read");
    assert_eq!((vote, found, digest.0), (vote_of(3, 2), meta, [7; 32]));
    assert_wire_bytes(
        &SnapshotResponse::new(vote_of(4, 1)),
        snapshot_reply,
        read_snapshot_reply,
        "010a0701080410011801",
    );
}

#[test]
fn wire_rejects_other_version_with_clear_error() {
    let newer = read_vote_reply(&[2, 8, 5]).expect_err("version 2");
    assert_eq!(newer.code(), Code::UnsupportedVersion);
    assert!(newer.message().contains("version 2"), "{newer}");
    assert_eq!(read_vote_reply(&[]).expect_err("nothing").code(), Code::InvalidArgument);
}

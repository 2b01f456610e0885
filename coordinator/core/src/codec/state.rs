//! Encodes the whole state as a stream of rows, for Raft snapshots.
//!
//! ```text
//! state = "SRSTATE\0" version:u16 row* end
//! row   = length:u32 message            integers little-endian
//! ```
//!
//! Every row follows the rows that it references. The order is: metadata, clusters, bundles,
//! backups (oldest first), leases, sessions, findings, nodes, the membership change, the snapshot
//! restore in progress with its chunks, forced recoveries, the bundle storage location, objects,
//! snapshot records, the CA, join tokens, the audit log, principals, enrollment tokens, pending
//! enrollments, the delay for pending changes, pending changes, former recovery keys, attested
//! shares, key rotation orders, lineages, holds, key erasures, former CAs, principals that have
//! migrated to the current CA, and retention policies.

use std::borrow::Cow;
use std::io::{Read, Write};
use std::ops::Range;
use std::sync::Arc;

use imbl::OrdMap;
use prost::Message;
use proto_types::LogTime;

use super::{
    DecodeError, STATE_MAGIC, STATE_VERSION, audit, bucket, delayed, enrolment, erasure, exact,
    keys, retention, succession,
};
use crate::audit::AuditLog;
use crate::delayed::ActDelay;
use crate::retention::{RETENTION_LEVEL, Retention};
use crate::rows::{Home, PointRow};
use crate::state::State;
use needs::{NeedsReader, NeedsWriter};
use rows::{Row, WireEnd, WireRow};

mod joining;
mod needs;
mod point;
mod rows;

/// Maximum row length. The longest rows are sessions, with 64 results of a few hundred bytes each.
/// The limit is about a hundred times that.
const ROW_BYTES_MAX: u32 = 4 << 20;
const WHAT: &str = "state";
const META_FIRST: &str = "the meta row is not the first";

pub(super) fn write(state: &State, out: &mut dyn Write) -> std::io::Result<()> {
    write_first(state, out)?;
    write_rest(state, out)
}

/// Returns the number of backups in the first part. Most rows are backups, so half of them balances
/// the two parts.
fn first_points(state: &State) -> usize {
    state.points.len() / 2
}

/// Writes the first part of the encoded state.
pub(super) fn write_first(state: &State, out: &mut dyn Write) -> std::io::Result<()> {
    let mut writer = RowWriter::new(out);
    writer.begin();
    writer.row(rows::put_meta(state))?;
    for cluster in state.clusters.values() {
        writer.row(rows::put_cluster(cluster))?;
    }
    for (id, bundle) in &state.bundles {
        writer.row(rows::put_bundle(id, bundle))?;
    }
    writer.points(state, 0..first_points(state))?;
    writer.flush()
}

/// Writes the second part of the encoded state.
pub(super) fn write_rest(state: &State, out: &mut dyn Write) -> std::io::Result<()> {
    let mut writer = RowWriter::new(out);
    let first = first_points(state);
    // Count the rows of the first part, including the meta row.
    writer.rows = (1 + state.clusters.len() + state.bundles.len() + first) as u64;
    writer.points(state, first..state.points.len())?;
    for (id, lease) in &state.uploads {
        writer.row(rows::put_upload(id, lease))?;
    }
    for (id, lease) in &state.reads {
        writer.row(rows::put_read(id, lease))?;
    }
    for (id, session) in &state.sessions {
        writer.row(rows::put_session(id, session))?;
    }
    for (key, finding) in &state.findings {
        writer.row(rows::put_finding(key, finding))?;
    }
    for node in state.nodes.values() {
        writer.row(rows::put_node(node))?;
    }
    if let Some(change) = &state.change {
        writer.row(rows::put_change(change))?;
    }
    if let Some(restore) = &state.restore {
        writer.row(rows::put_restore(restore))?;
        for piece in &restore.pieces {
            writer.row(Row::RestorePiece(piece.to_vec()))?;
        }
    }
    for recovery in state.recoveries.values() {
        writer.row(rows::put_recovery(recovery))?;
    }
    if state.home != Home::default() {
        writer.row(Row::Home(bucket::put_home_row(&state.home)))?;
    }
    for (key, object) in &state.objects {
        writer.row(Row::Object(bucket::put_object(key, object)))?;
    }
    for snapshot in [&state.last_snapshot, &state.last_good_snapshot].into_iter().flatten() {
        writer.row(Row::Snapshot(bucket::put_snapshot(snapshot)))?;
    }
    if let Some(snapshot) = state.manual_snapshot {
        writer.row(Row::ManualSnapshot(bucket::put_manual_snapshot(snapshot)))?;
    }
    if let Some(authority) = &state.authority {
        writer.row(joining::put_authority(authority))?;
    }
    for (hash, token) in &state.join_tokens {
        writer.row(joining::put_join_token(hash, token))?;
    }
    if state.audit.head.number > 0 {
        writer.row(Row::AuditLog(audit::put_log(&state.audit)))?;
        for entry in &state.audit.tail {
            writer.row(Row::AuditEntry(entry.to_vec()))?;
        }
        for (alike, pending) in &state.audit.pending {
            writer.row(Row::AuditPending(audit::put_pending(alike, pending)))?;
        }
    }
    for (party, row) in &state.parties {
        writer.row(Row::Party(enrolment::put_party(party, row)))?;
    }
    for (hash, token) in &state.enrol_tokens {
        writer.row(Row::EnrolToken(enrolment::put_token(hash, token)))?;
    }
    for (cluster, waiting) in &state.waiting {
        writer.row(Row::Waiting(enrolment::put_waiting(cluster, waiting)))?;
    }
    if state.act_delay != ActDelay::default() {
        writer.row(Row::ActDelay(delayed::put_delay(state.act_delay)))?;
    }
    for (act, row) in &state.acts {
        writer.row(Row::DelayedAct(delayed::put_row(*act, row)))?;
    }
    for former in &state.keys.former {
        writer.row(Row::FormerKey(keys::put_former(former)))?;
    }
    for (key, attest) in &state.keys.attests {
        writer.row(Row::Attest(keys::put_attest(*key, *attest)))?;
    }
    for (cluster, orders) in &state.keys.orders {
        writer.row(Row::KeyOrders(keys::put_orders(cluster, *orders)))?;
    }
    for (cluster, lineage) in &state.keys.lineages {
        writer.row(Row::Lineage(keys::put_lineage(cluster, lineage)))?;
    }
    for (key, hold) in &state.holds {
        writer.row(Row::Hold(erasure::put_hold_row(*key, hold)))?;
    }
    for (act, row) in &state.erasures {
        writer.row(Row::Erasure(erasure::put_erasure(*act, row)))?;
    }
    for former in &state.succession.former {
        writer.row(Row::FormerAuthority(succession::put_former(former)))?;
    }
    for party in &state.succession.moved {
        writer.row(Row::Moved(succession::put_moved(party)))?;
    }
    if state.retention != Retention::default() {
        writer.row(Row::Retention(retention::put_row(&state.retention)))?;
    }
    let rows = writer.rows;
    writer.row(Row::End(WireEnd { rows }))?;
    writer.flush()
}

/// Number of buffered bytes that triggers a write.
const PIECE_BYTES: usize = 64 << 10;

struct RowWriter<'a> {
    out: &'a mut dyn Write,
    piece: Vec<u8>,
    body: Vec<u8>,
    rows: u64,
}

impl<'a> RowWriter<'a> {
    fn new(out: &'a mut dyn Write) -> Self {
        let piece = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 4);
        Self { out, piece, body: Vec::new(), rows: 0 }
    }

    fn begin(&mut self) {
        self.piece.extend_from_slice(&STATE_MAGIC);
        self.piece.extend_from_slice(&STATE_VERSION.to_le_bytes());
    }

    fn row(&mut self, row: Row) -> std::io::Result<()> {
        self.framed(|_, piece| WireRow { row: Some(row) }.encode_raw(piece))
    }

    fn points(&mut self, state: &State, which: Range<usize>) -> std::io::Result<()> {
        // Below this feature level, keep the format that older releases can read.
        let mut needs = (state.level >= RETENTION_LEVEL).then(|| NeedsWriter::new(state));
        for row in state.points.values().take(which.end).skip(which.start) {
            let needs = needs.as_mut().map_or(&[][..], |needs| needs.bytes(&row.needs));
            self.framed(|body, piece| point::encode(row, needs, body, piece))?;
        }
        Ok(())
    }

    fn framed(&mut self, put: impl FnOnce(&mut Vec<u8>, &mut Vec<u8>)) -> std::io::Result<()> {
        let at = self.piece.len();
        self.piece.extend_from_slice(&[0; 4]);
        put(&mut self.body, &mut self.piece);
        let length = self.piece.len() - at - 4;
        let length = u32::try_from(length).expect("rows are bounded by the limits");
        self.piece[at..at + 4].copy_from_slice(&length.to_le_bytes());
        self.rows += 1;
        if self.piece.len() >= PIECE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.out.write_all(&self.piece)?;
        self.piece.clear();
        Ok(())
    }
}

pub(super) fn read(input: &mut dyn Read) -> Result<State, DecodeError> {
    let mut magic = [0; 8];
    input.read_exact(&mut magic).map_err(DecodeError::Read)?;
    if magic != STATE_MAGIC {
        return Err(DecodeError::NotAState);
    }
    let mut version = [0; 2];
    input.read_exact(&mut version).map_err(DecodeError::Read)?;
    let found = u16::from_le_bytes(version);
    if found != STATE_VERSION {
        return Err(DecodeError::UnsupportedVersion { what: WHAT, found, newest: STATE_VERSION });
    }
    let mut state = State::new();
    let mut found = 0;
    let mut rows = RowReader { input, bytes: Vec::new() };
    let mut needs = NeedsReader::default();
    let expected = loop {
        match rows.next()? {
            Found::Row(Row::End(end)) => break end.rows,
            Found::Row(row) => add(&mut state, row, found == 0)?,
            Found::Point(..) if found == 0 => return Err(contradiction(META_FIRST)),
            Found::Point(point, bytes) => {
                let point = needs.complete(&state, point, &bytes)?;
                once(&mut state.points, (point.cluster, point.sequence), Arc::new(point))?;
            }
        }
        found += 1;
    };
    if found != expected {
        return Err(DecodeError::RowCount { found, expected });
    }
    needs.check_counts(&state)?;
    check_heads(&state)?;
    audit::check_log(&state.audit)?;
    Ok(state)
}

/// A row that was read from the stream.
enum Found<'a> {
    Row(Row),
    /// A backup whose `needs` set is not filled in yet, with the encoded form of that set.
    Point(PointRow, Cow<'a, [u8]>),
}

struct RowReader<'a> {
    input: &'a mut dyn Read,
    bytes: Vec<u8>,
}

impl RowReader<'_> {
    fn next(&mut self) -> Result<Found<'_>, DecodeError> {
        let mut length = [0; 4];
        self.input.read_exact(&mut length).map_err(DecodeError::Read)?;
        let length = u32::from_le_bytes(length);
        if length > ROW_BYTES_MAX {
            return Err(DecodeError::RowTooLong { bytes: length });
        }
        self.bytes.resize(length as usize, 0);
        self.input.read_exact(&mut self.bytes).map_err(DecodeError::Read)?;
        if let Some((point, needs)) = point::decode(&self.bytes) {
            return Ok(Found::Point(point, needs.into()));
        }
        match exact::<WireRow>(WHAT, &self.bytes)?.row {
            None => Err(DecodeError::Unknown { what: WHAT }),
            Some(Row::Point(mut wire)) => {
                let needs = std::mem::take(&mut wire.needs);
                Ok(Found::Point(rows::get_point(wire)?, needs.into()))
            }
            Some(row) => Ok(Found::Row(row)),
        }
    }
}

fn add(state: &mut State, row: Row, is_first: bool) -> Result<(), DecodeError> {
    if is_first != matches!(row, Row::Meta(_)) {
        return Err(contradiction(META_FIRST));
    }
    match row {
        Row::Meta(meta) => {
            state.time = LogTime::from_millis(meta.time_ms);
            state.level = rows::get_level(&meta)?;
            state.freeze = rows::get_freeze(&meta)?.map(Arc::new);
            state.fleet = rows::get_fleet(meta)?.map(Arc::new);
        }
        Row::Cluster(row) => {
            let cluster = rows::get_cluster(row)?;
            once(&mut state.clusters, cluster.id, Arc::new(cluster))?;
        }
        Row::Bundle(row) => {
            let (id, bundle) = rows::get_bundle(row)?;
            once(&mut state.bundles, id, Arc::new(bundle))?;
        }
        Row::Upload(row) => {
            let (id, mut lease) = rows::get_upload(row)?;
            if lease.parent.get() != 0 {
                let parent = state.point(&lease.cluster, lease.parent);
                let parent =
                    parent.ok_or_else(|| contradiction("an upload has no parent backup"))?;
                lease.pinned = parent.needs.clone();
            }
            once(&mut state.uploads, id, lease)?;
        }
        Row::Read(row) => {
            let (id, mut lease) = rows::get_read(row)?;
            let point = state.point(&lease.cluster, lease.sequence);
            let point = point.ok_or_else(|| contradiction("a read lease has no backup"))?;
            lease.pinned = point.needs.clone();
            once(&mut state.reads, id, lease)?;
        }
        Row::Session(row) => {
            let (id, session) = rows::get_session(row)?;
            once(&mut state.sessions, id, session)?;
        }
        Row::Finding(row) => {
            let (key, finding) = rows::get_finding(row)?;
            once(&mut state.findings, key, Arc::new(finding))?;
        }
        Row::Node(row) => {
            let node = rows::get_node(row)?;
            once(&mut state.nodes, node.id, Arc::new(node))?;
        }
        Row::Change(row) => {
            if state.change.replace(Arc::new(rows::get_change(&row)?)).is_some() {
                return Err(contradiction("duplicate membership change"));
            }
        }
        Row::Restore(row) => {
            if state.restore.replace(rows::get_restore(&row)?).is_some() {
                return Err(contradiction("duplicate restore"));
            }
        }
        Row::RestorePiece(bytes) => {
            let restore = state.restore.as_mut();
            let restore = restore.ok_or_else(|| contradiction("a restore chunk has no restore"))?;
            restore.received += bytes.len() as u64;
            if bytes.is_empty() || restore.received > restore.state_bytes {
                return Err(contradiction("the chunks of a restore do not match"));
            }
            restore.pieces.push_back(bytes.into());
        }
        Row::Recovery(row) => {
            let recovery = rows::get_recovery(&row)?;
            if recovery.number != state.recoveries.len() as u64 + 1 {
                return Err(contradiction("forced recoveries are not numbered from 1"));
            }
            state.recoveries.insert(recovery.number, Arc::new(recovery));
        }
        Row::Home(row) => {
            if state.home != Home::default() {
                return Err(contradiction("duplicate bundle storage location"));
            }
            state.home = bucket::get_home_row(&row)?;
        }
        Row::Object(row) => {
            let (key, object) = bucket::get_object(&row)?;
            let lease = object.lease.map(|lease| state.upload(&lease).map(|row| row.index));
            if lease.is_some_and(|index| index != Some(key.0)) {
                return Err(contradiction("an object has no upload"));
            }
            once(&mut state.objects, key, object)?;
        }
        Row::Snapshot(row) => {
            // The latest snapshot comes first, then the latest successful one. They may be the
            // same.
            let row = bucket::get_snapshot(WHAT, row)?;
            match (&state.last_snapshot, &state.last_good_snapshot) {
                (None, _) => state.last_snapshot = Some(row),
                (Some(_), None) if row.is_good() => state.last_good_snapshot = Some(row),
                (Some(_), _) => return Err(contradiction("too many snapshots")),
            }
        }
        Row::ManualSnapshot(row) => {
            if state.manual_snapshot.replace(bucket::get_manual_snapshot(row)).is_some() {
                return Err(contradiction("duplicate manual snapshot"));
            }
        }
        Row::Authority(row) => {
            if state.authority.replace(Arc::new(joining::get_authority(row))).is_some() {
                return Err(contradiction("duplicate CA"));
            }
        }
        Row::JoinToken(row) => {
            let (hash, token) = joining::get_join_token(row)?;
            once(&mut state.join_tokens, hash, Arc::new(token))?;
        }
        Row::AuditLog(row) => {
            if state.audit != AuditLog::default() {
                return Err(contradiction("duplicate audit log"));
            }
            state.audit = audit::get_log(&row)?;
        }
        Row::AuditEntry(bytes) => audit::add_entry(&mut state.audit, bytes)?,
        Row::AuditPending(row) => {
            let (alike, pending) = audit::get_pending(row)?;
            once(&mut state.audit.pending, alike, pending)?;
        }
        Row::Party(row) => {
            let (party, row) = enrolment::get_party(row)?;
            once(&mut state.parties, party, Arc::new(row))?;
        }
        Row::EnrolToken(row) => {
            let (hash, token) = enrolment::get_token(row)?;
            once(&mut state.enrol_tokens, hash, Arc::new(token))?;
        }
        Row::Waiting(row) => {
            let (cluster, waiting) = enrolment::get_waiting(row)?;
            once(&mut state.waiting, cluster, Arc::new(waiting))?;
        }
        Row::ActDelay(row) => {
            if state.act_delay != ActDelay::default() {
                return Err(contradiction("duplicate delay for pending changes"));
            }
            state.act_delay = delayed::get_delay(row);
        }
        Row::DelayedAct(row) => {
            let (act, row) = delayed::get_row(row)?;
            once(&mut state.acts, act, Arc::new(row))?;
        }
        Row::FormerKey(row) => {
            if state.keys.former.last().is_some_and(|before| !before.finished) {
                return Err(contradiction("duplicate recovery key rotation"));
            }
            state.keys.former.push_back(Arc::new(keys::get_former(row)?));
        }
        Row::Attest(row) => {
            let (key, attest) = keys::get_attest(&row)?;
            once(&mut state.keys.attests, key, attest)?;
        }
        Row::KeyOrders(row) => {
            let (cluster, orders) = keys::get_orders(&row)?;
            once(&mut state.keys.orders, cluster, orders)?;
        }
        Row::Lineage(row) => {
            let (cluster, lineage) = keys::get_lineage(&row)?;
            once(&mut state.keys.lineages, cluster, Arc::new(lineage))?;
        }
        Row::Hold(row) => {
            let ((cluster, sequence), hold) = erasure::get_hold_row(row)?;
            if state.point(&cluster, sequence).is_none() {
                return Err(contradiction("a hold has no backup"));
            }
            once(&mut state.holds, (cluster, sequence), hold)?;
        }
        Row::Erasure(row) => {
            let (act, row) = erasure::get_erasure(row)?;
            once(&mut state.erasures, act, Arc::new(row))?;
        }
        Row::FormerAuthority(row) => {
            if state.authority.is_none() || state.authority_overlaps() {
                return Err(contradiction(
                    "a former CA has no successor, or two former CAs are still trusted",
                ));
            }
            state.succession.former.push_back(Arc::new(succession::get_former(row)));
        }
        Row::Moved(row) => {
            let party = succession::get_moved(row)?;
            let is_new = state.succession.moved.insert(party).is_none();
            if !is_new || !state.authority_overlaps() {
                return Err(contradiction(
                    "a certificate is marked as migrated without a CA rotation",
                ));
            }
        }
        Row::Retention(row) => {
            if state.retention != Retention::default() || state.level < RETENTION_LEVEL {
                return Err(contradiction(
                    "policies are duplicated or need a higher feature level",
                ));
            }
            state.retention = retention::get_row(&row)?;
        }
        // `read` handles these rows.
        Row::Point(_) | Row::End(_) => {
            return Err(contradiction("unexpected row after the last row"));
        }
    }
    Ok(())
}

fn contradiction(what: &'static str) -> DecodeError {
    DecodeError::Contradiction { what }
}

fn once<K: Ord + Clone, V: Clone>(
    map: &mut OrdMap<K, V>,
    key: K,
    value: V,
) -> Result<(), DecodeError> {
    match map.insert(key, value) {
        None => Ok(()),
        Some(_) => Err(contradiction("duplicate row")),
    }
}

fn check_heads(state: &State) -> Result<(), DecodeError> {
    for cluster in state.clusters.values() {
        let newest = state.newest_point(&cluster.id).map(|point| (point.sequence, point.manifest));
        let head = cluster.head.manifest.map(|manifest| (cluster.head.sequence, manifest));
        if newest != head {
            return Err(contradiction("a cluster's head is not its newest backup"));
        }
    }
    Ok(())
}

//! Encodes the whole state as a stream of rows, for Raft snapshots.
//!
//! ```text
//! state = "SRSTATE\0" version:u16 row* end
//! row   = length:u32 message            integers little-endian
//! ```
//!
//! Every row follows the rows that it references. The order is: metadata, clusters, bundles,
//! backups (oldest first), leases, sessions, findings, accepted findings, nodes, the membership change, the snapshot
//! restore in progress with its chunks, forced recoveries, the bundle storage location, objects,
//! snapshot records, the CA, join tokens, the audit log, principals, enrollment tokens, pending
//! enrollments, the delay for pending changes, pending changes, former recovery keys, attested
//! shares, key rotation orders, lineages, replaced wrapped keys, holds, key erasures, former CAs, principals that have
//! migrated to the current CA, policies, tasks, task runs, backup coverage, drills, agent
//! schedules, notification receivers, events and verdicts, the access log, cluster sets, acknowledgements with key packages, personal keys,
//! cluster limits and SSO users.

use std::borrow::Cow;
use std::io::{Read, Write};
use std::ops::Range;
use std::sync::Arc;

use imbl::OrdMap;
use prost::Message;

use super::convert::{FieldLocation, WireEntry, WireValue};
use super::{DecodeError, STATE_MAGIC, STATE_VERSION, audit, decode_exact};
use crate::levels::{MANAGEMENT_LEVEL, NOTIFICATIONS_LEVEL, RETENTION_LEVEL};
use crate::model::{
    AuditLog, BackupCoverage, BackupRow, BundleLocationState, ChangeDelay, Cluster,
    ForcedRecoveryRow, Hold, NodeRow, ObjectRow, ReadLease, RetentionState, SnapshotRow, TaskRun,
    UploadLease,
};
use crate::state::State;
use required_bundles::{RequiredBundlesDecoder, RequiredBundlesEncoder};
use rows::{StateRow, WireEnd, WireRow};

mod access;
mod backup;
mod required_bundles;
mod rows;

/// Maximum row length. The longest rows are sessions, with 64 results of a few hundred bytes each.
/// The limit is about a hundred times that.
const ROW_BYTES_MAX: u32 = 4 << 20;
const DATA_NAME: &str = "state";
const ROW: FieldLocation = FieldLocation(DATA_NAME, "row");
const META_NOT_FIRST: &str = "the meta row is not the first";

/// Writes the whole state as a stream of rows, in chunks of about 64 KiB.
pub fn write_state(state: &State, out: &mut dyn Write) -> std::io::Result<()> {
    write_state_first(state, out)?;
    write_state_rest(state, out)
}

/// Returns the number of backups in the first part. Most rows are backups, so half of them balances
/// the two parts.
fn first_backups(state: &State) -> usize {
    state.backups.len() / 2
}

/// Writes the first part of the output of [`write_state`]. The two parts take about equally long
/// and can be written concurrently.
pub fn write_state_first(state: &State, out: &mut dyn Write) -> std::io::Result<()> {
    let mut writer = RowWriter::new(out);
    writer.begin();
    writer.row(StateRow::Meta(rows::put_meta(state)))?;
    writer.values(StateRow::Cluster, state.clusters.values())?;
    writer.entries(StateRow::Bundle, &state.bundles)?;
    writer.backups(state, 0..first_backups(state))?;
    writer.flush()
}

/// Writes the part of the output of [`write_state`] that follows [`write_state_first`].
pub fn write_state_rest(state: &State, out: &mut dyn Write) -> std::io::Result<()> {
    let mut writer = RowWriter::new(out);
    let first = first_backups(state);
    // Count the rows of the first part, including the meta row.
    writer.rows = (1 + state.clusters.len() + state.bundles.len() + first) as u64;
    writer.backups(state, first..state.backups.len())?;
    writer.entries(StateRow::Upload, &state.uploads)?;
    writer.entries(StateRow::Read, &state.reads)?;
    writer.entries(StateRow::Session, &state.sessions)?;
    writer.entries(StateRow::Finding, &state.findings)?;
    writer.values(StateRow::AcceptedFinding, &state.accepted_findings)?;
    writer.values(StateRow::Node, state.nodes.values())?;
    writer.values(StateRow::Change, &state.change)?;
    if let Some(restore) = &state.restore {
        writer.row(StateRow::Restore(restore.to_wire()))?;
        writer.values(StateRow::RestorePiece, &restore.pieces)?;
    }
    writer.values(StateRow::Recovery, state.recoveries.values())?;
    writer.values(StateRow::Location, unless_default(&state.location))?;
    writer.entries(StateRow::Object, &state.objects)?;
    writer.values(StateRow::Snapshot, &state.last_snapshot)?;
    writer.values(StateRow::Snapshot, &state.last_good_snapshot)?;
    writer.values(StateRow::ManualSnapshot, &state.manual_snapshot)?;
    writer.values(StateRow::Authority, &state.authority)?;
    writer.entries(StateRow::JoinToken, &state.join_tokens)?;
    if state.audit.head.number > 0 {
        writer.row(StateRow::AuditLog(state.audit.to_wire()))?;
        writer.values(StateRow::AuditEntry, &state.audit.tail)?;
        writer.entries(StateRow::AuditPending, &state.audit.pending)?;
    }
    writer.entries(StateRow::Party, &state.principals)?;
    writer.entries(StateRow::EnrollToken, &state.enroll_tokens)?;
    writer.entries(StateRow::Waiting, &state.enrollments)?;
    writer.values(StateRow::ChangeDelay, unless_default(&state.change_delay))?;
    writer.entries(StateRow::PendingChange, &state.pending_changes)?;
    writer.values(StateRow::FormerKey, &state.keys.former)?;
    writer.entries(StateRow::Attest, &state.keys.attests)?;
    writer.entries(StateRow::KeyOrders, &state.keys.orders)?;
    writer.entries(StateRow::Lineage, &state.keys.lineages)?;
    writer.entries(StateRow::ReplacedWraps, &state.keys.replaced)?;
    writer.entries(StateRow::Hold, &state.holds)?;
    writer.entries(StateRow::Erasure, &state.erasures)?;
    writer.values(StateRow::FormerAuthority, &state.ca_rotation.former)?;
    writer.values(StateRow::Moved, &state.ca_rotation.moved)?;
    writer.values(StateRow::Retention, unless_default(&state.retention))?;
    writer.entries(StateRow::Task, &state.tasks.tasks)?;
    writer.entries(StateRow::TaskRun, &state.tasks.runs)?;
    writer.entries(StateRow::Coverage, &state.coverage)?;
    writer.entries(StateRow::Drills, &state.drills)?;
    writer.entries(StateRow::AgentSchedules, &state.agent_schedules)?;
    writer.entries(StateRow::Receiver, &state.notifications.receivers)?;
    writer.entries(StateRow::Notification, &state.notifications.events)?;
    writer.values(StateRow::Unprotected, &state.notifications.unprotected)?;
    writer.entries(StateRow::VerdictReasons, &state.notifications.reasons)?;
    access::write(state, &mut writer)?;
    let rows = writer.rows;
    writer.row(StateRow::End(WireEnd { rows }))?;
    writer.flush()
}

fn unless_default<T: Default + PartialEq>(value: &T) -> Option<&T> {
    (*value != T::default()).then_some(value)
}

/// Number of buffered bytes that triggers a write.
const WRITE_CHUNK_BYTES: usize = 64 << 10;

struct RowWriter<'a> {
    out: &'a mut dyn Write,
    piece: Vec<u8>,
    body: Vec<u8>,
    rows: u64,
}

impl<'a> RowWriter<'a> {
    fn new(out: &'a mut dyn Write) -> Self {
        let piece = Vec::with_capacity(WRITE_CHUNK_BYTES + WRITE_CHUNK_BYTES / 4);
        Self { out, piece, body: Vec::new(), rows: 0 }
    }

    fn begin(&mut self) {
        self.piece.extend_from_slice(&STATE_MAGIC);
        self.piece.extend_from_slice(&STATE_VERSION.to_le_bytes());
    }

    fn row(&mut self, row: StateRow) -> std::io::Result<()> {
        self.framed(|_, piece| WireRow { row: Some(row) }.encode_raw(piece))
    }

    /// Writes one row for each value.
    fn values<'v, T: WireValue<W> + 'v, W>(
        &mut self,
        row: fn(W) -> StateRow,
        values: impl IntoIterator<Item = &'v T>,
    ) -> std::io::Result<()> {
        values.into_iter().try_for_each(|value| self.row(row(value.to_wire())))
    }

    /// Writes one row for each entry of a map.
    fn entries<K: Ord, V: WireEntry<K, W>, W>(
        &mut self,
        row: fn(W) -> StateRow,
        map: &OrdMap<K, V>,
    ) -> std::io::Result<()> {
        map.iter().try_for_each(|(key, value)| self.row(row(value.to_entry(key))))
    }

    fn backups(&mut self, state: &State, which: Range<usize>) -> std::io::Result<()> {
        // Below this feature level, keep the format that older releases can read.
        let mut needs =
            (state.level >= RETENTION_LEVEL).then(|| RequiredBundlesEncoder::new(state));
        for row in state.backups.values().take(which.end).skip(which.start) {
            let needs = needs.as_mut().map_or(&[][..], |needs| needs.bytes(&row.needs));
            self.framed(|body, piece| backup::encode(row, needs, body, piece))?;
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
        if self.piece.len() >= WRITE_CHUNK_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.out.write_all(&self.piece)?;
        self.piece.clear();
        Ok(())
    }
}

/// Reads a state up to and including its end row, and no further.
///
/// Detects only unsupported, truncated or structurally invalid data. The caller must verify
/// integrity with a checksum.
pub fn read_state(input: &mut dyn Read) -> Result<State, DecodeError> {
    let mut magic = [0; 8];
    input.read_exact(&mut magic).map_err(DecodeError::Read)?;
    if magic != STATE_MAGIC {
        return Err(DecodeError::NotAState);
    }
    let mut version = [0; 2];
    input.read_exact(&mut version).map_err(DecodeError::Read)?;
    let found = u16::from_le_bytes(version);
    if found != STATE_VERSION {
        return Err(DecodeError::UnsupportedVersion {
            what: DATA_NAME,
            found,
            newest: STATE_VERSION,
        });
    }
    let mut state = State::new();
    let mut found = 0;
    let mut rows = RowReader { input, bytes: Vec::new() };
    let mut needs = RequiredBundlesDecoder::default();
    let expected = loop {
        match rows.next()? {
            DecodedStateRow::Row(StateRow::End(end)) => break end.rows,
            DecodedStateRow::Row(row) => add(&mut state, row, found == 0)?,
            DecodedStateRow::Backup(..) if found == 0 => return Err(contradiction(META_NOT_FIRST)),
            DecodedStateRow::Backup(backup, bytes) => {
                let backup = needs.complete(&state, backup, &bytes)?;
                insert_unique(
                    &mut state.backups,
                    (backup.cluster, backup.sequence),
                    Arc::new(backup),
                )?;
            }
        }
        found += 1;
    };
    if found != expected {
        return Err(DecodeError::RowCount { found, expected });
    }
    needs.check_counts(&state)?;
    check_heads(&state)?;
    access::check_sets(&state)?;
    audit::check_log(&state.audit)?;
    Ok(state)
}

/// A row that was read from the stream.
enum DecodedStateRow<'a> {
    Row(StateRow),
    /// A backup whose `needs` set is not filled in yet, with the encoded form of that set.
    Backup(BackupRow, Cow<'a, [u8]>),
}

struct RowReader<'a> {
    input: &'a mut dyn Read,
    bytes: Vec<u8>,
}

impl RowReader<'_> {
    fn next(&mut self) -> Result<DecodedStateRow<'_>, DecodeError> {
        let mut length = [0; 4];
        self.input.read_exact(&mut length).map_err(DecodeError::Read)?;
        let length = u32::from_le_bytes(length);
        if length > ROW_BYTES_MAX {
            return Err(DecodeError::RowTooLong { bytes: length });
        }
        self.bytes.resize(length as usize, 0);
        self.input.read_exact(&mut self.bytes).map_err(DecodeError::Read)?;
        if let Some((backup, needs)) = backup::decode(&self.bytes) {
            return Ok(DecodedStateRow::Backup(backup, needs.into()));
        }
        match decode_exact::<WireRow>(DATA_NAME, &self.bytes)?.row {
            None => Err(DecodeError::Unknown { what: DATA_NAME }),
            Some(StateRow::Backup(wire)) => {
                let (needs, backup) = BackupRow::from_entry(ROW, wire)?;
                Ok(DecodedStateRow::Backup(backup, needs.into()))
            }
            Some(row) => Ok(DecodedStateRow::Row(row)),
        }
    }
}

fn add(state: &mut State, row: StateRow, is_first: bool) -> Result<(), DecodeError> {
    if is_first != matches!(row, StateRow::Meta(_)) {
        return Err(contradiction(META_NOT_FIRST));
    }
    match row {
        StateRow::Meta(meta) => rows::add_meta(state, meta)?,
        StateRow::Cluster(row) => {
            let cluster: Cluster = ROW.decode(row)?;
            insert_unique(&mut state.clusters, cluster.id, Arc::new(cluster))?;
        }
        StateRow::Bundle(row) => insert_row(&mut state.bundles, row)?,
        StateRow::Upload(row) => {
            let (id, mut lease) = UploadLease::from_entry(ROW, row)?;
            if lease.parent.get() != 0 {
                let parent = state.backup(&lease.cluster, lease.parent);
                let parent =
                    parent.ok_or_else(|| contradiction("an upload has no parent backup"))?;
                lease.pinned = parent.needs.clone();
            }
            insert_unique(&mut state.uploads, id, lease)?;
        }
        StateRow::Read(row) => {
            let (id, mut lease) = ReadLease::from_entry(ROW, row)?;
            let backup = state.backup(&lease.cluster, lease.sequence);
            let backup = backup.ok_or_else(|| contradiction("a read lease has no backup"))?;
            lease.pinned = backup.needs.clone();
            insert_unique(&mut state.reads, id, lease)?;
        }
        StateRow::Session(row) => insert_row(&mut state.sessions, row)?,
        StateRow::Finding(row) => insert_row(&mut state.findings, row)?,
        StateRow::AcceptedFinding(row) => {
            if state.accepted_findings.insert(ROW.decode(row)?).is_some() {
                return Err(contradiction("duplicate row"));
            }
        }
        StateRow::Node(row) => {
            let node: NodeRow = ROW.decode(row)?;
            insert_unique(&mut state.nodes, node.id, Arc::new(node))?;
        }
        StateRow::Change(row) => {
            if state.change.replace(ROW.decode(row)?).is_some() {
                return Err(contradiction("duplicate membership change"));
            }
        }
        StateRow::Restore(row) => {
            if state.restore.replace(ROW.decode(row)?).is_some() {
                return Err(contradiction("duplicate restore"));
            }
        }
        StateRow::RestorePiece(bytes) => {
            let restore = state.restore.as_mut();
            let restore = restore.ok_or_else(|| contradiction("a restore chunk has no restore"))?;
            restore.received += bytes.len() as u64;
            if bytes.is_empty() || restore.received > restore.state_bytes {
                return Err(contradiction("the chunks of a restore do not match"));
            }
            restore.pieces.push_back(bytes.into());
        }
        StateRow::Recovery(row) => {
            let recovery: ForcedRecoveryRow = ROW.decode(row)?;
            if recovery.number != state.recoveries.len() as u64 + 1 {
                return Err(contradiction("forced recoveries are not numbered from 1"));
            }
            state.recoveries.insert(recovery.number, Arc::new(recovery));
        }
        StateRow::Location(row) => {
            if state.location != BundleLocationState::default() {
                return Err(contradiction("duplicate bundle storage location"));
            }
            state.location = ROW.decode(row)?;
            // The default value is never written.
            ROW.field("home").require(state.location != BundleLocationState::default())?;
        }
        StateRow::Object(row) => {
            let (key, object) = ObjectRow::from_entry(ROW, row)?;
            let lease = object.lease.map(|lease| state.upload(&lease).map(|row| row.index));
            if lease.is_some_and(|index| index.map(|it| state.object_generation(it)) != Some(key.0))
            {
                return Err(contradiction("an object has no upload"));
            }
            insert_unique(&mut state.objects, key, object)?;
        }
        StateRow::Snapshot(row) => {
            // The latest snapshot comes first, then the latest successful one. They may be the
            // same.
            let row: SnapshotRow = ROW.decode(row)?;
            match (&state.last_snapshot, &state.last_good_snapshot) {
                (None, _) => state.last_snapshot = Some(row),
                (Some(_), None) if row.is_good() => state.last_good_snapshot = Some(row),
                (Some(_), _) => return Err(contradiction("too many snapshots")),
            }
        }
        StateRow::ManualSnapshot(row) => {
            if state.manual_snapshot.replace(ROW.decode(row)?).is_some() {
                return Err(contradiction("duplicate manual snapshot"));
            }
        }
        StateRow::Authority(row) => {
            if state.authority.replace(ROW.decode(row)?).is_some() {
                return Err(contradiction("duplicate CA"));
            }
        }
        StateRow::JoinToken(row) => insert_row(&mut state.join_tokens, row)?,
        StateRow::AuditLog(row) => {
            if state.audit != AuditLog::default() {
                return Err(contradiction("duplicate audit log"));
            }
            state.audit = ROW.decode(row)?;
        }
        StateRow::AuditEntry(bytes) => audit::add_entry(&mut state.audit, bytes)?,
        StateRow::AuditPending(row) => insert_row(&mut state.audit.pending, row)?,
        StateRow::Party(row) => insert_row(&mut state.principals, row)?,
        StateRow::EnrollToken(row) => insert_row(&mut state.enroll_tokens, row)?,
        StateRow::Waiting(row) => insert_row(&mut state.enrollments, row)?,
        StateRow::ChangeDelay(row) => {
            if state.change_delay != ChangeDelay::default() {
                return Err(contradiction("duplicate delay for pending changes"));
            }
            state.change_delay = ROW.decode(row)?;
        }
        StateRow::PendingChange(row) => insert_row(&mut state.pending_changes, row)?,
        StateRow::FormerKey(row) => {
            if state.keys.former.last().is_some_and(|before| !before.finished) {
                return Err(contradiction("duplicate recovery key rotation"));
            }
            state.keys.former.push_back(ROW.decode(row)?);
        }
        StateRow::Attest(row) => insert_row(&mut state.keys.attests, row)?,
        StateRow::KeyOrders(row) => insert_row(&mut state.keys.orders, row)?,
        StateRow::Lineage(row) => insert_row(&mut state.keys.lineages, row)?,
        StateRow::ReplacedWraps(row) => insert_row(&mut state.keys.replaced, row)?,
        StateRow::Hold(row) => {
            let (key, hold) = Hold::from_entry(ROW, row)?;
            if state.backup(&key.0, key.1).is_none() {
                return Err(contradiction("a hold has no backup"));
            }
            insert_unique(&mut state.holds, key, hold)?;
        }
        StateRow::Erasure(row) => insert_row(&mut state.erasures, row)?,
        StateRow::FormerAuthority(row) => {
            if state.authority.is_none() || state.authority_overlaps() {
                return Err(contradiction(
                    "a former CA has no successor, or two former CAs are still trusted",
                ));
            }
            state.ca_rotation.former.push_back(ROW.decode(row)?);
        }
        StateRow::Moved(row) => {
            let party = ROW.decode(row)?;
            let is_new = state.ca_rotation.moved.insert(party).is_none();
            if !is_new || !state.authority_overlaps() {
                return Err(contradiction(
                    "a certificate is marked as migrated without a CA rotation",
                ));
            }
        }
        StateRow::Retention(row) => {
            if state.retention != RetentionState::default() || state.level < RETENTION_LEVEL {
                return Err(contradiction(
                    "policies are duplicated or need a higher feature level",
                ));
            }
            state.retention = ROW.decode(row)?;
        }
        StateRow::Task(_)
        | StateRow::TaskRun(_)
        | StateRow::Coverage(_)
        | StateRow::Drills(_)
        | StateRow::AgentSchedules(_)
            if state.level < MANAGEMENT_LEVEL =>
        {
            return Err(contradiction("a row needs a higher feature level"));
        }
        StateRow::Task(row) => insert_row(&mut state.tasks.tasks, row)?,
        StateRow::TaskRun(row) => {
            let ((cluster, task), run) = TaskRun::from_entry(ROW, row)?;
            state.task(task).ok_or_else(|| contradiction("a run has no task"))?;
            insert_unique(&mut state.tasks.runs, (cluster, task), run)?;
        }
        StateRow::Coverage(row) => {
            let (cluster, coverage) = BackupCoverage::from_entry(ROW, row)?;
            ROW.require(coverage.gaps.is_sorted_by(|a, b| a.duration_ms > b.duration_ms))?;
            insert_unique(&mut state.coverage, cluster, Arc::new(coverage))?;
        }
        StateRow::Drills(row) => insert_row(&mut state.drills, row)?,
        StateRow::AgentSchedules(row) => insert_row(&mut state.agent_schedules, row)?,
        StateRow::Receiver(_) if state.level < NOTIFICATIONS_LEVEL => {
            return Err(contradiction("a row needs a higher feature level"));
        }
        StateRow::Receiver(row) => insert_row(&mut state.notifications.receivers, row)?,
        StateRow::Notification(_) | StateRow::Unprotected(_) | StateRow::VerdictReasons(_)
            if !state.notifications.is_enabled() =>
        {
            return Err(contradiction("a notification has no receiver"));
        }
        StateRow::Notification(row) => insert_row(&mut state.notifications.events, row)?,
        StateRow::VerdictReasons(row) => insert_row(&mut state.notifications.reasons, row)?,
        StateRow::Unprotected(row) => {
            if state.notifications.unprotected.insert(ROW.decode(row)?).is_some() {
                return Err(contradiction("duplicate row"));
            }
        }
        StateRow::AccessEntry(_)
        | StateRow::ClusterSet(_)
        | StateRow::Acknowledgement(_)
        | StateRow::KeyPackage(_)
        | StateRow::PersonalKey(_)
        | StateRow::ClusterLimit(_)
        | StateRow::SsoUser(_)
        | StateRow::SsoTokensFrom(_) => access::add(state, row)?,
        // `read` handles these rows.
        StateRow::Backup(_) | StateRow::End(_) => {
            return Err(contradiction("unexpected row after the last row"));
        }
    }
    Ok(())
}

fn contradiction(what: &'static str) -> DecodeError {
    DecodeError::Contradiction { what }
}

fn insert_row<K: Ord + Clone, V: WireEntry<K, W> + Clone, W>(
    map: &mut OrdMap<K, V>,
    row: W,
) -> Result<(), DecodeError> {
    let (key, value) = V::from_entry(ROW, row)?;
    insert_unique(map, key, value)
}

fn insert_unique<K: Ord + Clone, V: Clone>(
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
        let newest =
            state.newest_backup(&cluster.id).map(|backup| (backup.sequence, backup.manifest));
        let head = cluster.head.manifest.map(|manifest| (cluster.head.sequence, manifest));
        if newest != head {
            return Err(contradiction("a cluster's head is not its newest backup"));
        }
    }
    Ok(())
}

//! Fast-path protobuf codec for backup rows, which avoids the intermediate message.
//!
//! There is one such row per backup, so they dominate the state. All other rows use their prost
//! message. [`super::rows::WireBackup`] defines the format, and is the fallback that reports errors
//! for rows that this decoder rejects.

use imbl::OrdSet;
use prost::encoding::{
    WireType, decode_varint, encode_key, encode_varint, encoded_len_varint, key_len,
};
use proto_types::{BundleId, ClusterId, Epoch, LeaseId, LogIndex, LogTime, Sequence};

use crate::model::{BackupRow, Completeness, SourceStatus};

/// The protobuf tag of a backup within a row.
const BACKUP_TAG: u32 = 4;

/// Appends the backup's row to `out`. `needs` is the encoded set of required bundles.
pub(super) fn encode(backup: &BackupRow, needs: &[u8], body: &mut Vec<u8>, out: &mut Vec<u8>) {
    body.clear();
    put_backup(backup, needs, body);
    put_bytes(BACKUP_TAG, body, out);
}

fn put_backup(backup: &BackupRow, needs: &[u8], out: &mut Vec<u8>) {
    put_bytes(1, backup.cluster.as_bytes(), out);
    put_number(2, backup.sequence.get(), out);
    put_number(3, backup.parent.get(), out);
    put_bytes(4, backup.manifest.as_bytes(), out);
    put_bytes(5, backup.base.as_ref().map_or(&[], |id| id.as_bytes().as_slice()), out);
    put_bytes(6, backup.key_bundle.as_bytes(), out);
    put_bytes(7, backup.wraps.as_bytes(), out);
    put_ids(8, &backup.added, out);
    put_ids(9, &backup.dropped, out);
    put_number(10, backup.committed.as_millis(), out);
    put_number(11, backup.index.get(), out);
    put_number(12, backup.taken.as_millis(), out);
    put_number(13, backup.epoch.get(), out);
    put_bytes(14, backup.lease.as_ref().map_or(&[], |id| id.as_bytes().as_slice()), out);
    for status in &backup.source_statuses {
        put_source_status(15, status, out);
    }
    put_number(16, backup.items, out);
    put_number(17, backup.logical_bytes, out);
    put_number(18, backup.stored_bytes_added, out);
    put_bytes(19, backup.statement.as_ref().map_or(&[], |signature| signature.as_slice()), out);
    put_number(20, u64::from(backup.generation), out);
    put_bytes(21, needs, out);
    put_number(53, u64::from(backup.lineage), out);
    put_number(54, u64::from(backup.is_requested), out);
    put_number(60, backup.original_sequence.map_or(0, Sequence::get), out);
}

fn put_source_status(tag: u32, status: &SourceStatus, out: &mut Vec<u8>) {
    let (state, reason) = match &status.state {
        Completeness::Complete => (1, ""),
        Completeness::Incomplete { reason } => (2, reason.as_str()),
        Completeness::Failed { reason } => (3, reason.as_str()),
    };
    let text = |tag: u32, text: &str| match text.len() {
        0 => 0,
        length => key_len(tag) + encoded_len_varint(length as u64) + length,
    };
    // The state field takes one byte for its tag and one for its value.
    let length = text(1, &status.source) + 2 + text(3, reason);
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
    put_bytes(1, status.source.as_bytes(), out);
    put_number(2, state, out);
    put_bytes(3, reason.as_bytes(), out);
}

/// Writes a bytes field. As usual in protobuf, an empty value is omitted.
fn put_bytes(tag: u32, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        encode_key(tag, WireType::LengthDelimited, out);
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    }
}

fn put_ids(tag: u32, ids: &[BundleId], out: &mut Vec<u8>) {
    if !ids.is_empty() {
        encode_key(tag, WireType::LengthDelimited, out);
        encode_varint((ids.len() * BundleId::LEN) as u64, out);
        ids.iter().for_each(|id| out.extend_from_slice(id.as_bytes()));
    }
}

fn put_number(tag: u32, number: u64, out: &mut Vec<u8>) {
    if number != 0 {
        encode_key(tag, WireType::Varint, out);
        encode_varint(number, out);
    }
}

/// Decodes a backup row and returns it with its encoded set of required bundles. Returns `None`
/// unless the bytes are exactly as [`encode`] writes them.
pub(super) fn decode(row: &[u8]) -> Option<(BackupRow, &[u8])> {
    let mut row = CanonicalFieldReader(row);
    let mut fields = CanonicalFieldReader(row.bytes(BACKUP_TAG)?);
    row.end()?;
    // Fields must be read in tag order.
    let mut backup = BackupRow {
        needs: OrdSet::new(),
        cluster: ClusterId::from_bytes(fields.array(1)?),
        sequence: Sequence::new(fields.number(2)?),
        parent: Sequence::new(fields.number(3)?),
        manifest: BundleId::from_bytes(fields.array(4)?),
        base: fields.array_or_none(5)?.map(BundleId::from_bytes),
        key_bundle: BundleId::from_bytes(fields.array(6)?),
        wraps: BundleId::from_bytes(fields.array(7)?),
        added: fields.ids(8)?,
        dropped: fields.ids(9)?,
        committed: LogTime::from_millis(fields.number(10)?),
        index: LogIndex::new(fields.number(11)?),
        taken: LogTime::from_millis(fields.number(12)?),
        epoch: Epoch::new(fields.number(13)?),
        lease: fields.array_or_none(14)?.map(LeaseId::from_bytes),
        source_statuses: fields.source_statuses(15)?,
        items: fields.number(16)?,
        logical_bytes: fields.number(17)?,
        stored_bytes_added: fields.number(18)?,
        statement: fields.array_or_none(19)?,
        generation: fields.number(20)?.try_into().ok()?,
        lineage: 0,
        is_requested: false,
        original_sequence: None,
    };
    let needs = fields.bytes(21)?;
    backup.lineage = fields.number(53)?.try_into().ok()?;
    backup.is_requested = Some(fields.number(54)?).filter(|flag| *flag <= 1)? == 1;
    backup.original_sequence = Some(fields.number(60)?).filter(|it| *it != 0).map(Sequence::new);
    fields.end()?;
    Some((backup, needs))
}

/// A cursor over protobuf fields that accepts only the canonical encoding: ascending tags, minimal
/// varints, and no zero or empty values.
struct CanonicalFieldReader<'a>(&'a [u8]);

impl<'a> CanonicalFieldReader<'a> {
    /// Consumes the next field's key if it matches, and returns whether it did.
    #[inline]
    fn consume_key(&mut self, tag: u32, wire: WireType) -> bool {
        let key = tag << 3 | wire as u32;
        let key = [(key & 0x7f) as u8 | if key < 0x80 { 0 } else { 0x80 }, (key >> 7) as u8];
        let rest = self.0.strip_prefix(&key[..key_len(tag)]);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn varint(&mut self) -> Option<u64> {
        let before = self.0.len();
        let number = decode_varint(&mut self.0).ok()?;
        (number != 0 && before - self.0.len() == encoded_len_varint(number)).then_some(number)
    }

    #[inline]
    fn number(&mut self, tag: u32) -> Option<u64> {
        if self.consume_key(tag, WireType::Varint) { self.varint() } else { Some(0) }
    }

    #[inline]
    fn bytes(&mut self, tag: u32) -> Option<&'a [u8]> {
        if !self.consume_key(tag, WireType::LengthDelimited) {
            return Some(&[]);
        }
        let length = self.varint()?.try_into().ok()?;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    #[inline]
    fn array<const N: usize>(&mut self, tag: u32) -> Option<[u8; N]> {
        self.bytes(tag)?.try_into().ok()
    }

    #[inline]
    fn array_or_none<const N: usize>(&mut self, tag: u32) -> Option<Option<[u8; N]>> {
        match self.bytes(tag)? {
            [] => Some(None),
            bytes => bytes.try_into().ok().map(Some),
        }
    }

    fn ids(&mut self, tag: u32) -> Option<Vec<BundleId>> {
        let (ids, rest) = self.bytes(tag)?.as_chunks();
        rest.is_empty().then(|| ids.iter().copied().map(BundleId::from_bytes).collect())
    }

    fn text(&mut self, tag: u32) -> Option<String> {
        std::str::from_utf8(self.bytes(tag)?).ok().map(str::to_owned)
    }

    fn source_statuses(&mut self, tag: u32) -> Option<Vec<SourceStatus>> {
        let mut source_statuses = Vec::new();
        loop {
            let mut status = match self.bytes(tag)? {
                [] => break,
                bytes => CanonicalFieldReader(bytes),
            };
            let source = status.text(1)?;
            let state = match (status.number(2)?, status.text(3)?) {
                (1, reason) if reason.is_empty() => Completeness::Complete,
                (2, reason) => Completeness::Incomplete { reason },
                (3, reason) => Completeness::Failed { reason },
                _ => return None,
            };
            status.end()?;
            // Most backups have one source, but `Vec` would allocate for four. There may be a
            // million backups.
            source_statuses.reserve_exact(1);
            source_statuses.push(SourceStatus { source, state });
        }
        Some(source_statuses)
    }

    fn end(self) -> Option<()> {
        self.0.is_empty().then_some(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::rows::{StateRow, WireRow};
    use super::super::{ROW, WireEntry, decode_exact};
    use super::*;

    fn blank() -> BackupRow {
        BackupRow {
            cluster: ClusterId::from_bytes([1; 16]),
            sequence: Sequence::new(1),
            parent: Sequence::new(0),
            manifest: BundleId::from_bytes([2; 32]),
            base: None,
            key_bundle: BundleId::from_bytes([3; 32]),
            wraps: BundleId::from_bytes([0; 32]),
            added: Vec::new(),
            dropped: Vec::new(),
            needs: OrdSet::new(),
            committed: LogTime::ZERO,
            index: LogIndex::new(0),
            generation: 0,
            taken: LogTime::ZERO,
            epoch: Epoch::new(0),
            lineage: 0,
            lease: None,
            source_statuses: Vec::new(),
            items: 0,
            logical_bytes: 0,
            stored_bytes_added: 0,
            statement: None,
            is_requested: false,
            original_sequence: None,
        }
    }

    fn full() -> BackupRow {
        let ids: Vec<_> = (0..9).map(|n| BundleId::from_bytes([n; 32])).collect();
        let status = |source: &str, state| SourceStatus { source: source.to_owned(), state };
        let reason = "r".repeat(300);
        BackupRow {
            sequence: Sequence::new(300),
            parent: Sequence::new(299),
            base: Some(BundleId::from_bytes([4; 32])),
            added: ids.clone(),
            dropped: ids[..1].to_vec(),
            committed: LogTime::from_millis(1_790_000_000_000),
            index: LogIndex::new(u64::MAX),
            generation: 2,
            taken: LogTime::from_millis(127),
            epoch: Epoch::new(128),
            lineage: u32::MAX,
            lease: Some(LeaseId::from_bytes([5; 16])),
            source_statuses: vec![
                status("a", Completeness::Complete),
                status("", Completeness::Failed { reason: String::new() }),
                status("b", Completeness::Incomplete { reason }),
            ],
            items: 1,
            logical_bytes: 1 << 40,
            stored_bytes_added: 1 << 20,
            statement: Some([7; 64]),
            is_requested: true,
            original_sequence: Some(Sequence::new(200)),
            ..blank()
        }
    }

    #[test]
    fn backup_rows_encode_identically_to_prost() {
        for (backup, needs) in [(blank(), &[][..]), (full(), &[0, 200, 1])] {
            let (mut body, mut written) = (vec![9], vec![1, 2]);
            encode(&backup, needs, &mut body, &mut written);
            let message = WireRow { row: Some(StateRow::Backup(backup.to_entry(&needs.to_vec()))) };
            assert_eq!(written[2..], prost::Message::encode_to_vec(&message), "{backup:?}");
            assert_eq!(decode(&written[2..]), Some((backup, needs)));
        }
    }

    /// Decodes the row through its prost message, rejecting unknown fields.
    fn decode_with_prost(row: &[u8]) -> Option<(BackupRow, Vec<u8>)> {
        match decode_exact::<WireRow>("row", row).ok()?.row? {
            StateRow::Backup(wire) => {
                BackupRow::from_entry(ROW, wire).ok().map(|(needs, backup)| (backup, needs))
            }
            _ => None,
        }
    }

    #[test]
    fn backup_rows_decode_like_prost_when_corrupted() {
        let decode = |row: &[u8]| decode(row).map(|(backup, needs)| (backup, needs.to_vec()));
        let (mut rows_read, mut body) = (0, Vec::new());
        for (backup, needs) in [(blank(), &[][..]), (full(), &[0, 200, 1])] {
            let mut row = Vec::new();
            encode(&backup, needs, &mut body, &mut row);
            for at in 0..row.len() {
                assert_eq!(decode(&row[..at]), None, "{at} bytes");
                for bit in 0..8 {
                    let mut changed = row.clone();
                    changed[at] ^= 1 << bit;
                    let found = decode(&changed);
                    assert_eq!(found, decode_with_prost(&changed), "bit {bit} of byte {at}");
                    rows_read += u32::from(found.is_some());
                }
                let mut longer = row.clone();
                longer.insert(at, 0);
                assert_eq!(decode(&longer), decode_with_prost(&longer), "a zero before byte {at}");
            }
        }
        // Most bytes belong to IDs, so most corrupted rows still decode.
        assert!(rows_read > 5_000, "{rows_read}");
    }
}

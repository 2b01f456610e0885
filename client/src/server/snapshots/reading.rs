//! Reads a coordinator snapshot file for a restore, and streams the entries that have not been
//! uploaded yet.

use std::collections::BTreeSet;
use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use coordinator_snapshot::{SnapshotFileEntry, SnapshotFileError};
use proto::env::Env;
use proto::input_file;
use proto_types::BundleId;
use tokio::sync::mpsc;

use super::file_error;
use crate::{Error, Result};

/// Size of one message, in bytes.
const PIECE_BYTES: usize = 1 << 20;
/// Number of messages buffered between the file and the network.
pub(super) const PIECES_MAX: usize = 4;

/// A snapshot entry that is being streamed to the fleet.
pub(super) struct SnapshotUploadItem {
    pub(super) entry: SnapshotFileEntry,
    pub(super) bytes: u64,
    pub(super) pieces: mpsc::Receiver<Bytes>,
}

impl SnapshotUploadItem {
    /// Returns the item for an encoded state, without the first `received` bytes.
    pub(super) fn of_state(state: &Bytes, received: u64) -> Self {
        let start = usize::try_from(received).unwrap_or(usize::MAX);
        let offsets = (start..state.len()).step_by(PIECE_BYTES);
        let (sender, pieces) = mpsc::channel(offsets.len().max(1));
        for at in offsets {
            let piece = state.slice(at..state.len().min(at + PIECE_BYTES));
            sender.try_send(piece).expect("the channel has room for every piece");
        }
        Self { entry: SnapshotFileEntry::State, bytes: state.len() as u64, pieces }
    }
}

/// The entries that have already been uploaded.
#[derive(Default)]
pub(super) struct SnapshotUploadProgress {
    pub(super) state: bool,
    pub(super) bundles: BTreeSet<BundleId>,
    /// Number of those bundles that the fleet was missing.
    pub(super) taken: u64,
}

enum SnapshotReadError {
    /// The receiver was dropped. The consumer reports the cause.
    Stopped,
    File(SnapshotFileError),
}

impl From<SnapshotFileError> for SnapshotReadError {
    fn from(error: SnapshotFileError) -> Self {
        Self::File(error)
    }
}

/// Streams the remaining entries in two passes, because the state precedes the bundles in the file
/// but is sent after them.
pub(super) fn read_snapshot(
    env: &Env,
    path: &Path,
    whole: Option<&BTreeSet<BundleId>>,
    renumbered: Option<&Bytes>,
    done: &Mutex<SnapshotUploadProgress>,
    received: u64,
    items: &mpsc::Sender<SnapshotUploadItem>,
) -> Result<()> {
    for state in [false, true] {
        let file =
            input_file::open_regular(path).map_err(|error| Error::io("open", path, &error))?;
        let each = |entry, bytes, content: &mut dyn Read| {
            let is_due = {
                let done = done.lock().unwrap_or_else(PoisonError::into_inner);
                match entry {
                    SnapshotFileEntry::State => state && !done.state,
                    SnapshotFileEntry::Bundle(id) => !state && !done.bundles.contains(&id),
                }
            };
            if !is_due {
                return Ok(());
            }
            let (pieces, receiver) = mpsc::channel(PIECES_MAX);
            let item = SnapshotUploadItem { entry, bytes, pieces: receiver };
            env.wait(items.send(item)).map_err(|_| SnapshotReadError::Stopped)?;
            let mut renumbered =
                renumbered.filter(|_| entry == SnapshotFileEntry::State).map(|state| &state[..]);
            let content: &mut dyn Read = match &mut renumbered {
                Some(state) => state,
                None => content,
            };
            let io =
                |source| SnapshotReadError::File(SnapshotFileError::Io { what: "read", source });
            if entry == SnapshotFileEntry::State {
                std::io::copy(&mut content.take(received), &mut std::io::sink()).map_err(io)?;
            }
            // A coordinator that already has the entry responds without reading it, so continue
            // with the next. After a rejection, sending the next entry fails.
            pump(env, content, &pieces).map_err(io)
        };
        let read = match whole {
            None => coordinator_snapshot::entries(BufReader::with_capacity(1 << 20, file), each),
            Some(whole) => coordinator_snapshot::intact_entries(file, whole, each),
        };
        match read {
            Ok(()) => {}
            Err(SnapshotReadError::Stopped) => return Ok(()),
            Err(SnapshotReadError::File(error)) => return Err(file_error(&error, path)),
        }
    }
    Ok(())
}

/// Copies `content` into the channel until EOF or until the receiver is dropped.
pub(super) fn pump(
    env: &Env,
    content: &mut dyn Read,
    pieces: &mpsc::Sender<Bytes>,
) -> std::io::Result<()> {
    loop {
        let mut piece = Vec::with_capacity(PIECE_BYTES);
        content.take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
        if piece.is_empty() || env.wait(pieces.send(piece.into())).is_err() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_upload_resumes_after_the_received_bytes() {
        let state: Bytes = (0..2 * PIECE_BYTES + 5).map(|at| (at % 251) as u8).collect();
        for received in [0, 7, 2 * PIECE_BYTES, state.len()] {
            let mut item = SnapshotUploadItem::of_state(&state, received as u64);
            let pieces: Vec<Bytes> = std::iter::from_fn(|| item.pieces.try_recv().ok()).collect();
            assert!(pieces.iter().all(|piece| piece.len() <= PIECE_BYTES));
            assert!(pieces.concat() == state[received..], "after {received} bytes");
        }
    }
}

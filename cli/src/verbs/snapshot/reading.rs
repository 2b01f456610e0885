//! A snapshot read for a restore: what the fleet has not yet, one thing after the other.

use std::collections::BTreeSet;
use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use coordinator::snapshot_file::{self, Entry, SnapshotFileError};
use proto::input_file;
use proto_types::BundleId;
use tokio::sync::mpsc;

use super::file_error;
use crate::error::{CliError, Result};

/// Bytes of one message.
const PIECE_BYTES: usize = 1 << 20;
/// Messages between the file and the network.
pub(super) const PIECES_MAX: usize = 4;

/// One thing on its way from a file to the fleet.
pub(super) struct Item {
    pub(super) entry: Entry,
    pub(super) bytes: u64,
    pub(super) pieces: mpsc::Receiver<Bytes>,
}

/// What is there already.
#[derive(Default)]
pub(super) struct Done {
    pub(super) state: bool,
    pub(super) bundles: BTreeSet<BundleId>,
    /// How many of them the fleet lacked.
    pub(super) taken: u64,
}

enum ReadError {
    /// Nobody takes what is read any more: the reason is at the other end.
    Stopped,
    File(SnapshotFileError),
}

impl From<SnapshotFileError> for ReadError {
    fn from(error: SnapshotFileError) -> Self {
        Self::File(error)
    }
}

/// Twice through the file: the state stands before the bundles, and is sent after them.
pub(super) fn read_snapshot(
    path: &Path,
    whole: Option<&BTreeSet<BundleId>>,
    renumbered: Option<&Bytes>,
    done: &Mutex<Done>,
    received: u64,
    items: &mpsc::Sender<Item>,
) -> Result<()> {
    for state in [false, true] {
        let file =
            input_file::open_regular(path).map_err(|error| CliError::io("open", path, &error))?;
        let each = |entry, bytes, content: &mut dyn Read| {
            let is_due = {
                let done = done.lock().unwrap_or_else(PoisonError::into_inner);
                match entry {
                    Entry::State => state && !done.state,
                    Entry::Bundle(id) => !state && !done.bundles.contains(&id),
                }
            };
            if !is_due {
                return Ok(());
            }
            let (pieces, receiver) = mpsc::channel(PIECES_MAX);
            let item = Item { entry, bytes, pieces: receiver };
            items.blocking_send(item).map_err(|_| ReadError::Stopped)?;
            let mut renumbered =
                renumbered.filter(|_| entry == Entry::State).map(|state| &state[..]);
            let content: &mut dyn Read = match &mut renumbered {
                Some(state) => state,
                None => content,
            };
            let io = |source| ReadError::File(SnapshotFileError::Io { what: "read", source });
            if entry == Entry::State {
                std::io::copy(&mut content.take(received), &mut std::io::sink()).map_err(io)?;
            }
            // A coordinator that has it already answers before it has read it: the next is due. Where it
            // refused, nobody takes the next.
            pump(content, &pieces).map_err(io)
        };
        let read = match whole {
            None => snapshot_file::entries(BufReader::with_capacity(1 << 20, file), each),
            Some(whole) => snapshot_file::whole_entries(file, whole, each),
        };
        match read {
            Ok(()) => {}
            Err(ReadError::Stopped) => return Ok(()),
            Err(ReadError::File(error)) => return Err(file_error(&error, path)),
        }
    }
    Ok(())
}

/// From a file into a stream, as long as somebody takes it.
pub(super) fn pump(content: &mut dyn Read, pieces: &mpsc::Sender<Bytes>) -> std::io::Result<()> {
    loop {
        let mut piece = Vec::with_capacity(PIECE_BYTES);
        content.take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
        if piece.is_empty() || pieces.blocking_send(piece.into()).is_err() {
            return Ok(());
        }
    }
}

//! Reads the decrypted content of backup items into memory.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use bundle::Piece;
use zeroize::Zeroizing;

use crate::opened::{BackupReadError, OpenedBackup};
use crate::store::coalesce;

/// Item content, keyed by index in the manifest.
pub(crate) type ItemContents = HashMap<usize, Zeroizing<Vec<u8>>>;

/// Reads the content of the items at the given manifest indexes.
#[proto::boxed]
pub async fn contents(
    backup: &OpenedBackup,
    places: &[usize],
) -> Result<ItemContents, BackupReadError> {
    let items = &backup.manifest().items;
    read_item_pieces(
        backup,
        places.iter().map(|place| (*place, &items[*place].content[..])).collect(),
    )
    .await
}

/// Reads consecutive pieces of an item that is too large to hold in memory.
#[proto::boxed]
pub async fn read_pieces(
    backup: &OpenedBackup,
    pieces: &[Piece],
) -> Result<Zeroizing<Vec<u8>>, BackupReadError> {
    Ok(read_item_pieces(backup, vec![(0, pieces)]).await?.remove(&0).unwrap_or_default())
}

async fn read_item_pieces(
    backup: &OpenedBackup,
    all: Vec<(usize, &[Piece])>,
) -> Result<ItemContents, BackupReadError> {
    let mut wanted = Vec::new();
    let mut contents = ItemContents::new();
    for (place, pieces) in all {
        // A single blob is moved into place. Several blobs are copied to their offsets in one
        // buffer.
        let length = match pieces {
            [piece] if piece.config_blob().is_some() => 0,
            _ => usize::try_from(pieces.iter().map(Piece::plain_len).sum::<u64>()).unwrap_or(0),
        };
        let mut bytes = Zeroizing::new(vec![0; length]);
        let mut offset = 0_usize;
        for piece in pieces {
            if let Some((bundle, blob)) = piece.config_blob() {
                wanted.push((bundle, blob, (place, offset)));
            } else if let Piece::Blob { id, .. } = piece {
                let secret = backup.secret(id)?;
                if let Some(part) = bytes.get_mut(offset..offset + secret.len()) {
                    part.copy_from_slice(secret);
                }
            }
            offset += usize::try_from(piece.plain_len()).unwrap_or(0);
        }
        contents.insert(place, bytes);
    }
    let contents = Arc::new(Mutex::new(contents));
    let filling = contents.clone();
    backup
        .for_each_blob(coalesce(wanted), move |(place, offset): (usize, usize), plain| {
            let mut contents = filling.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(bytes) = contents.get_mut(&place) else { return Ok(()) };
            if bytes.is_empty() {
                *bytes = plain;
            } else if let Some(part) = bytes.get_mut(offset..offset + plain.len()) {
                part.copy_from_slice(&plain);
            }
            Ok::<_, BackupReadError>(())
        })
        .await?;
    let mut contents = contents.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(std::mem::take(&mut *contents))
}

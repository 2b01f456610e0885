//! A bounded in-memory pipe that passes chunks of bytes from one thread to a reader on another.

use std::io::{self, Read};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// Size of one chunk.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_MAX: usize = 16;

/// Creates a pipe. The reader gets end of file when all senders are dropped.
pub(crate) fn pipe() -> (SyncSender<Vec<u8>>, ChunkPipeReader) {
    let (pieces, arriving) = sync_channel(CHUNKS_MAX);
    (pieces, ChunkPipeReader { arriving, piece: Vec::new(), at: 0 })
}

/// The reading end of a pipe.
pub(crate) struct ChunkPipeReader {
    arriving: Receiver<Vec<u8>>,
    piece: Vec<u8>,
    at: usize,
}

impl Read for ChunkPipeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.at == self.piece.len() {
            let Ok(piece) = self.arriving.recv() else { return Ok(0) };
            (self.piece, self.at) = (piece, 0);
        }
        let length = buffer.len().min(self.piece.len() - self.at);
        buffer[..length].copy_from_slice(&self.piece[self.at..self.at + length]);
        self.at += length;
        Ok(length)
    }
}

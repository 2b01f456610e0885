//! Encryption for temporary spool files, with a key that exists only in this process. Data is split
//! into AES-256-GCM frames, each of which uses its sequence number as the nonce.

use std::io::{self, Read, Write};

use aes_gcm::aead::AeadInOut;
use aes_gcm::{Aes256Gcm, KeyInit, Nonce, Tag};
use proto_types::env::Random;
use zeroize::Zeroizing;

const FRAME: usize = 256 << 10;
const TAG: usize = 16;

/// Encrypts or decrypts consecutive frames.
#[derive(Clone)]
struct SpoolCipher {
    cipher: Aes256Gcm,
    done: u64,
}

impl SpoolCipher {
    fn nonce(&mut self) -> [u8; 12] {
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&self.done.to_be_bytes());
        self.done += 1;
        nonce
    }

    fn seal(&mut self, frame: &mut Vec<u8>) -> io::Result<()> {
        let nonce = Nonce::from(self.nonce());
        let tag = self.cipher.encrypt_inout_detached(&nonce, &[], (&mut frame[..]).into());
        frame.extend_from_slice(&tag.map_err(|_| io::ErrorKind::InvalidInput)?);
        Ok(())
    }

    fn open(&mut self, frame: &mut [u8], tag: [u8; TAG]) -> io::Result<()> {
        let nonce = Nonce::from(self.nonce());
        let opened = self.cipher.decrypt_inout_detached(&nonce, &[], frame.into(), &Tag::from(tag));
        opened.map_err(|_| {
            io::Error::new(io::ErrorKind::InvalidData, "the temporary snapshot file was modified")
        })
    }
}

/// Encrypts data and writes it to a spool.
pub struct SpoolWriter<W> {
    to: W,
    frames: SpoolCipher,
    frame: Zeroizing<Vec<u8>>,
    bytes: u64,
}

/// The key that decrypts one spool.
#[derive(Clone)]
pub struct SpoolKey {
    frames: SpoolCipher,
    bytes: u64,
}

impl<W: Write> SpoolWriter<W> {
    /// Creates a writer with a fresh key that encrypts nothing else (invariant K2).
    pub fn new(to: W, random: &dyn Random) -> Self {
        let mut key = Zeroizing::new([0; 32]);
        random.fill(&mut *key);
        let frames = SpoolCipher { cipher: Aes256Gcm::new((&*key).into()), done: 0 };
        Self { to, frames, frame: Zeroizing::new(Vec::with_capacity(FRAME + TAG)), bytes: 0 }
    }

    /// Appends data to the spool.
    pub fn add(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(FRAME - self.frame.len()));
            self.frame.extend_from_slice(now);
            if self.frame.len() == FRAME {
                self.seal()?;
            }
            bytes = later;
        }
        Ok(())
    }

    fn seal(&mut self) -> io::Result<()> {
        self.frames.seal(&mut self.frame)?;
        self.to.write_all(&self.frame)?;
        self.frame.clear();
        Ok(())
    }

    /// Writes the last frame and returns the underlying writer and the key.
    pub fn finish(mut self) -> io::Result<(W, SpoolKey)> {
        if !self.frame.is_empty() {
            self.seal()?;
        }
        Ok((
            self.to,
            SpoolKey { frames: SpoolCipher { done: 0, ..self.frames }, bytes: self.bytes },
        ))
    }
}

impl SpoolKey {
    /// Returns a reader that decrypts the spool in `from`.
    pub fn decrypting_reader(&self, from: Box<dyn Read + Send>) -> Box<dyn Read + Send> {
        let frame = Zeroizing::new(Vec::with_capacity(FRAME));
        Box::new(SpoolReader {
            from,
            frames: self.frames.clone(),
            left: self.bytes,
            frame,
            given: 0,
        })
    }
}

struct SpoolReader {
    from: Box<dyn Read + Send>,
    frames: SpoolCipher,
    left: u64,
    frame: Zeroizing<Vec<u8>>,
    given: usize,
}

impl SpoolReader {
    fn open(&mut self) -> io::Result<()> {
        let length = usize::try_from(self.left).map_or(FRAME, |left| left.min(FRAME));
        self.frame.resize(length, 0);
        let mut tag = [0; TAG];
        self.from.read_exact(&mut self.frame)?;
        self.from.read_exact(&mut tag)?;
        self.frames.open(&mut self.frame, tag)?;
        self.left -= length as u64;
        Ok(())
    }
}

impl Read for SpoolReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.given == self.frame.len() && self.left > 0 {
            self.given = 0;
            self.open().inspect_err(|_| self.frame.clear())?;
        }
        let read = (&self.frame[self.given..]).read(into)?;
        self.given += read;
        Ok(read)
    }
}

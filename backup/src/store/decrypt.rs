//! Decrypts the blobs in a range of a config bundle, and fetches the dictionaries that they need.

use std::sync::Arc;

use bundle::{BlobOpener, BlobRef, Dictionary, Keyring, OpenError};
use proto::env::Env;
use proto_types::{ClusterId, Code, FleetId};
use zeroize::Zeroizing;

/// A downloaded range of a config bundle.
pub struct EncryptedRange {
    pub fleet: FleetId,
    pub cluster: ClusterId,
    pub offset: u64,
    pub bytes: Vec<u8>,
    /// The blobs to decrypt, in offset order, with their keys.
    pub blobs: Vec<(BlobRef, Arc<Keyring>)>,
}

/// The progress of decrypting a range.
struct Decryption {
    range: EncryptedRange,
    dictionary: Option<Dictionary>,
    plaintexts: Vec<Zeroizing<Vec<u8>>>,
}

impl EncryptedRange {
    /// Returns the plaintext of each blob. `fetch` reads a length at an offset of the same bundle,
    /// and its errors are the outer ones.
    pub async fn decrypt<E, F>(
        self,
        env: &Env,
        fetch: impl Fn(u64, u64) -> F,
    ) -> Result<Result<Vec<Zeroizing<Vec<u8>>>, OpenError>, E>
    where
        E: From<proto::env::BlockingPanicked>,
        F: Future<Output = Result<Vec<u8>, E>>,
    {
        let mut state = Decryption { range: self, dictionary: None, plaintexts: Vec::new() };
        loop {
            let result;
            (result, state) =
                env.blocking("decrypt blobs", move || (state.resume(), state)).await?;
            let location = match result {
                Err(OpenError::NeedsDictionary(location)) => location,
                result => return Ok(result.map(|()| state.plaintexts)),
            };
            let range = &state.range;
            let keyring = &range.blobs[state.plaintexts.len()].1;
            let mut opener = BlobOpener::new(keyring, range.fleet, range.cluster);
            let mut dictionary = Ok(Err(OpenError::Dictionary));
            for copy in &location.copies {
                let record = match range.slice(copy) {
                    Some(record) => Ok(record.to_vec()),
                    None => fetch(copy.start, copy.end - copy.start).await,
                };
                match record.map(|record| opener.open_dictionary(&record, &location)) {
                    Ok(Err(error)) if error.code() == Code::Damaged => {}
                    Err(error) => dictionary = Err(error),
                    opened => {
                        dictionary = opened;
                        break;
                    }
                }
            }
            match dictionary? {
                Ok(dictionary) => state.dictionary = Some(dictionary),
                Err(error) => return Ok(Err(error)),
            }
        }
    }

    /// Returns the bytes at these offsets of the bundle, if they are within the range.
    fn slice(&self, offsets: &std::ops::Range<u64>) -> Option<&[u8]> {
        let index = |offset: u64| usize::try_from(offset.checked_sub(self.offset)?).ok();
        self.bytes.get(index(offsets.start)?..index(offsets.end)?)
    }
}

impl Decryption {
    /// Decrypts the remaining blobs, up to the first error.
    fn resume(&mut self) -> Result<(), OpenError> {
        let range = &self.range;
        let remaining = &range.blobs[self.plaintexts.len()..];
        for run in remaining.chunk_by(|a, b| Arc::ptr_eq(&a.1, &b.1)) {
            let mut opener = BlobOpener::new(&run[0].1, range.fleet, range.cluster);
            for (blob, _) in run {
                let record = range.slice(&blob.record_range()).unwrap_or_default();
                self.plaintexts.push(opener.open_with(record, blob, self.dictionary.as_mut())?);
            }
        }
        Ok(())
    }
}

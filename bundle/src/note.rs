//! Encrypts short notes that coordinators store outside any bundle, such as the scope of a loss.
//!
//! `note = dek_id record`. A note's key derives from that DEK and from a context, which the note
//! does not contain.

use proto_types::DekId;
use proto_types::env::Random;
use zeroize::Zeroizing;

use crate::keyring::Keyring;
use crate::{SealError, record};

const KEY_INFO: &[u8] = b"strongroom note key v1";
const AAD_DOMAIN: &[u8] = b"strongroom note v1";

impl Keyring {
    /// Encrypts a note with the current DEK. It is not compressed.
    pub fn encrypt_note(
        &self,
        context: &[u8],
        plaintext: &[u8],
        random: &dyn Random,
    ) -> Result<Vec<u8>, SealError> {
        let (dek, aad) = (self.current(), record::associated_data(&[AAD_DOMAIN, context]));
        let append = |record: &mut Vec<u8>| record.extend_from_slice(plaintext);
        let key = dek.expand(&[KEY_INFO, context]);
        let record = record::encrypt_encoded(&key, &aad, plaintext.len(), append, random)?;
        Ok([&dek.id.as_bytes()[..], &record].concat())
    }

    /// Decrypts a note. Returns `None` if it is not authentic, or if this keyring lacks its DEK.
    pub fn decrypt_note(&self, context: &[u8], note: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (id, record) = note.split_at_checked(DekId::LEN)?;
        let key = self.dek(&DekId::from_slice(id).ok()?)?.expand(&[KEY_INFO, context]);
        record::decrypt(&key, &record::associated_data(&[AAD_DOMAIN, context]), record)
    }
}

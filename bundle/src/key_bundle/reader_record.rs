//! The reader record, the optional third record of a wrapped keys file. It holds the keys that
//! decrypt a backup's items, and none that can sign a backup or decrypt the keyring (invariant K4).

use std::sync::LazyLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use memchr::memmem::Finder;
use proto_types::env::Random;
use proto_types::{BundleFormat, BundleId, BundleKind, ClearHeader};

use crate::encoding::{Decoder, Encoder, Encoding};
use crate::identity::BundleExpectation;
use crate::key_bundle::{KeyBundle, KeyBundleSecrets, keyring_wire, open_secret, record_key};
use crate::keyring::Keyring;
use crate::keys::ContentKey;
use crate::keys::key_file::{KEK_KIND, RECOVERY_SECRET_KIND, SIGNING_KIND};
use crate::keys::secret::Secret32;
use crate::read_key::{ReadKey, ReadKeyId};
use crate::record::{self, MAX_BLOB_BYTES, associated_data};
use crate::verify::{records, verify_bytes};
use crate::{OpenError, SealError};

/// Maximum number of secrets, which keeps a wrapped keys file within one gRPC message.
pub const READER_SECRETS_MAX: usize = 100_000;

const READER_WRAP: [u8; 2] = [3, 0];
const DOMAIN: &[u8] = b"strongroom reader record v1";
const KEY_INFO: &[u8] = b"strongroom reader record key v1";
/// Takes the place of the key of a withheld secret.
const WITHHELD: [u8; 32] = [0; 32];

/// Finds the kind line of a key file in UTF-8 or UTF-16, as text or at any offset within base64.
static KEY_FILE_MARKERS: LazyLock<Vec<Finder<'static>>> = LazyLock::new(|| {
    let texts = [KEK_KIND, SIGNING_KIND, RECOVERY_SECRET_KIND].into_iter().flat_map(|kind| {
        // Without an outer zero byte, this matches both byte orders.
        let utf16 = kind.as_bytes().chunks(1).collect::<Vec<_>>().join(&0);
        [kind.as_bytes().to_vec(), utf16]
    });
    let mut markers = Vec::new();
    for text in texts {
        markers.push(Finder::new(&text).into_owned());
        for rest in (0..3).map(|skip| &text[skip..]) {
            let encoded = BASE64_STANDARD.encode(&rest[..rest.len() / 3 * 3]);
            markers.push(Finder::new(&encoded).into_owned());
        }
    }
    markers
});

/// An encrypted reader record. It is bound to its key bundle, not to the other wraps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReaderRecord {
    read_key: ReadKeyId,
    encrypted: Vec<u8>,
}

impl ReaderRecord {
    /// Encrypts the data keys of a key bundle and the keys of its secrets, except for secrets that
    /// contain a strongroom key file. Returns `None` above [`READER_SECRETS_MAX`].
    pub fn encrypt(
        read_key: &ReadKey,
        (key_bundle, content_key): (BundleId, &ContentKey),
        keyring: &Keyring,
        secrets: &KeyBundleSecrets,
        random: &dyn Random,
    ) -> Result<Option<Self>, SealError> {
        if secrets.len() > READER_SECRETS_MAX {
            return Ok(None);
        }
        let mut secret_keys = Vec::with_capacity(secrets.len() * 32);
        for (index, secret) in (1..).zip(secrets.ids().filter_map(|id| secrets.get(&id))) {
            if KEY_FILE_MARKERS.iter().any(|marker| marker.find(secret).is_some()) {
                secret_keys.extend(WITHHELD);
            } else {
                secret_keys.extend(record_key(content_key, index).expose());
            }
        }
        let plaintext = keyring_wire::encode_for_readers(keyring, secret_keys);
        let (key, aad) = key_and_context(read_key, key_bundle);
        let mut encoder = Encoder::new(BundleFormat::V1);
        let encrypted =
            record::encrypt(&mut encoder, &key, &aad, &plaintext, Encoding::Secret, random)?;
        Ok(Some(Self { read_key: read_key.id(), encrypted }))
    }

    /// Returns the key among `keys` that the record is encrypted with.
    pub fn find_key<'a>(&self, keys: &'a [ReadKey]) -> Option<&'a ReadKey> {
        keys.iter().find(|key| key.id() == self.read_key)
    }

    /// Decrypts the key bundle. The result has no KEKs, signing key or withheld secrets.
    ///
    /// # Errors
    /// Returns [`OpenError::NoReadKey`] if none of `keys` fits.
    pub fn open_key_bundle(
        &self,
        file: &[u8],
        keys: &[ReadKey],
        expect: &BundleExpectation,
    ) -> Result<KeyBundle, OpenError> {
        let read_key = self.find_key(keys).ok_or(OpenError::NoReadKey)?;
        let verified = verify_bytes(file, &expect.of_kind(BundleKind::Key))?;
        let header: &ClearHeader = verified.header.header();
        let (key, aad) = key_and_context(read_key, verified.id);
        let mut decoder = Decoder::new();
        let plaintext = record::open(&mut decoder, &key, &aad, &self.encrypted, MAX_BLOB_BYTES)
            .map_err(|reason| reason.into_open_error(BundleKind::Wraps, 2))?;
        let contents = |what| OpenError::Contents { kind: BundleKind::Wraps, what };
        let (keyring, secret_keys) =
            keyring_wire::decode_for_readers(&plaintext, header.signer).map_err(contents)?;
        if (keyring.lineage(), keyring.dek_ids()) != (header.lineage, header.dek_ids.clone())
            || secret_keys.len() + 32 != header.blob_count as usize * 32
        {
            return Err(contents("the reader record does not match the key bundle"));
        }
        let mut secrets = KeyBundleSecrets::new();
        let encrypted = (0..).zip(records(file, &verified.header)).skip(1);
        for (record, key) in encrypted.zip(secret_keys.chunks_exact(32)) {
            if let Some(key) = Secret32::from_slice(key).filter(|_| key != WITHHELD) {
                open_secret(&mut decoder, &key, header, record, &keyring, &mut secrets)?;
            }
        }
        Ok(KeyBundle { file: verified, keyring, secrets })
    }

    pub(crate) fn to_wrap(&self) -> Vec<u8> {
        [&READER_WRAP[..], &self.read_key, &self.encrypted].concat()
    }

    pub(crate) fn from_wrap(wrap: &[u8]) -> Option<Self> {
        let (read_key, encrypted) = wrap.strip_prefix(&READER_WRAP)?.split_first_chunk()?;
        Some(Self { read_key: *read_key, encrypted: encrypted.to_vec() })
    }
}

/// Returns the record's key and associated data (invariant K2). The bundle ID covers the fleet and
/// the cluster.
fn key_and_context(read_key: &ReadKey, key_bundle: BundleId) -> (Secret32, Vec<u8>) {
    let key = read_key.secret.derive(&[KEY_INFO, key_bundle.as_bytes()]);
    (key, associated_data(&[DOMAIN, &read_key.id(), key_bundle.as_bytes()]))
}

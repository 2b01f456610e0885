//! Test fixture: a key bundle whose wrapped keys have a reader record.

use bundle::{
    ContentKey, KeyBundle, KeyBundleSecrets, OpenError, ReadKey, ReaderRecord, add_reader_record,
    encrypt_key_bundle, encrypt_wraps, read_reader_record,
};
use proto_types::access::LogPosition;
use proto_types::{AccessHash, BundleId};

use crate::cluster_fixture::{ClusterFixture, identity};

pub(crate) const POSITION: LogPosition =
    LogPosition { epoch: 5, index: 2, hash: AccessHash::from_bytes([0x33; 32]) };

/// Returns a cluster with one read key.
pub(crate) fn cluster_with_read_key() -> ClusterFixture {
    let mut world = ClusterFixture::new(1);
    world.keyring.add_read_key(POSITION, &world.random).unwrap();
    world
}

pub(crate) struct ReaderFixture {
    pub(crate) key: Vec<u8>,
    pub(crate) content_key: ContentKey,
    pub(crate) wraps: Vec<u8>,
}

impl ReaderFixture {
    /// Encrypts `plaintexts` as secrets, with a reader record for the newest read key.
    pub(crate) fn new(world: &ClusterFixture, plaintexts: &[&[u8]]) -> Self {
        let ClusterFixture { keyring, random, .. } = world;
        let (mut secrets, recovery) = (KeyBundleSecrets::new(), world.recovery.public());
        for plaintext in plaintexts {
            secrets.insert(keyring, plaintext);
        }
        let identity = identity(1);
        let (encrypted, content_key, key) = encrypt_key_bundle(
            Vec::new(),
            keyring,
            &secrets,
            &identity,
            BundleId::ZERO,
            &recovery,
            random,
        )
        .unwrap();
        let wraps = encrypt_wraps(
            Vec::new(),
            keyring,
            &content_key,
            encrypted.id,
            &identity,
            &recovery,
            random,
        );
        let read_key = keyring.read_keys().last().unwrap();
        let record = ReaderRecord::encrypt(
            read_key,
            (encrypted.id, &content_key),
            keyring,
            &secrets,
            random,
        );
        let (_, wraps) =
            add_reader_record(wraps.unwrap(), record.unwrap().as_ref(), keyring).unwrap();
        Self { key, content_key, wraps }
    }

    pub(crate) fn open(
        &self,
        world: &ClusterFixture,
        keys: &[ReadKey],
    ) -> Result<KeyBundle, OpenError> {
        let expect = world.expect();
        read_reader_record(&self.wraps, &expect)?.open_key_bundle(&self.key, keys, &expect)
    }
}

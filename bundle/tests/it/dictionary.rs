//! Tests groups of blobs that share a compression dictionary.

use std::ops::Range;

use bundle::{BlobEncryptor, BlobOpener, BlobRef, ConfigEncryptor, OpenError, verify_bytes};
use proptest::prelude::*;
use proto_types::{BundleFormat, Code};

use crate::cluster_fixture::{CLUSTER, ClusterFixture, CounterRandom, FLEET, identity};

/// Returns three objects that differ only in their names.
pub(crate) fn similar_objects(kind: &str) -> Vec<Vec<u8>> {
    let object = |name| {
        format!(
            r#"{{"apiVersion":"example.com/v1","kind":"{kind}","metadata":{{"name":"{name}"}}}}"#
        )
    };
    ["a", "b", "c"].map(|name| object(name).into_bytes()).into()
}

/// Writes a bundle with one group.
pub(crate) fn encrypt(
    world: &ClusterFixture,
    format: BundleFormat,
    plaintexts: &[Vec<u8>],
) -> (Vec<BlobRef>, Vec<u8>) {
    let keyring = &world.keyring;
    let blobs: Vec<_> = plaintexts.iter().map(|it| keyring.identify(it)).collect();
    let group = BlobEncryptor::new(format, keyring, FLEET, CLUSTER)
        .encrypt_similar(&blobs, &CounterRandom::new(2));
    let mut config = ConfigEncryptor::new(format, Vec::new(), keyring, identity(1)).unwrap();
    (config.append_group(&group.unwrap()).unwrap(), config.finish().unwrap().1)
}

/// Decrypts a blob, with the given copy of its dictionary if it has one.
pub(crate) fn open(
    world: &ClusterFixture,
    file: &[u8],
    blob: &BlobRef,
    copy: usize,
) -> Result<Vec<u8>, OpenError> {
    let slice = |range: &Range<u64>| &file[range.start as usize..range.end as usize];
    let mut opener = BlobOpener::new(&world.keyring, FLEET, CLUSTER);
    let record = slice(&blob.record_range());
    let mut dictionary = match opener.open(record, blob) {
        Err(OpenError::NeedsDictionary(at)) => {
            opener.open_dictionary(slice(&at.copies[copy]), &at)?
        }
        plaintext => return Ok(plaintext?.to_vec()),
    };
    Ok(opener.open_with(record, blob, Some(&mut dictionary))?.to_vec())
}

#[test]
fn older_formats_have_no_dictionary() {
    let world = ClusterFixture::new(1);
    for (format, records) in [(BundleFormat::V3, 3), (BundleFormat::V4, 5)] {
        let (_, file) = encrypt(&world, format, &similar_objects("Boat"));
        assert_eq!(
            verify_bytes(&file, &world.expect()).unwrap().header.header().blob_count,
            records
        );
    }
}

#[test]
fn substituted_dictionary_is_reported_as_damage() {
    let world = ClusterFixture::new(1);
    let (blobs, mut file) = encrypt(&world, BundleFormat::V4, &similar_objects("Boat"));
    let (_, other) = encrypt(&world, BundleFormat::V4, &similar_objects("Ship"));
    let end = blobs[0].offset as usize;
    file[..end].copy_from_slice(&other[..end]);
    assert_eq!(open(&world, &file, &blobs[0], 0).unwrap_err().code(), Code::Damaged);
    open(&world, &file, &blobs[0], 1).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(64)
    })]

    #[test]
    fn groups_round_trip_with_either_copy(
        shared in "[a-f,]{0,600}",
        suffixes in prop::collection::vec(any::<Vec<u8>>(), 1..8),
    ) {
        let world = ClusterFixture::new(1);
        let plaintexts: Vec<_> = suffixes.iter().map(|it| [shared.as_bytes(), it].concat()).collect();
        let (blobs, file) = encrypt(&world, BundleFormat::V4, &plaintexts);
        for copy in [0, 1] {
            let opened = blobs.iter().map(|blob| open(&world, &file, blob, copy).unwrap());
            prop_assert_eq!(&opened.collect::<Vec<_>>(), &plaintexts);
        }
    }
}

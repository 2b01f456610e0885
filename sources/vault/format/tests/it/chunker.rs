//! Tests for snapshot chunking and spool encryption.

use std::collections::HashSet;
use std::io::{Cursor, Read};

use prost::Message;
use proto_types::env::SystemRandom;
use vault_format::spool::SpoolWriter;
use vault_format::{PIECE_BYTES_MAX, Product};

use crate::{CONSUL, VAULT, check, fixture, gunzip, with_state};

#[derive(Message)]
struct Entry {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// Returns the Vault fixture with additional entries, each given as a number and a value length.
fn with_entries(entries: impl Iterator<Item = (u64, usize)>) -> Vec<u8> {
    with_state(&fixture(VAULT), |state| {
        for (number, length) in entries {
            let mut value = vec![0; length];
            fastrand::Rng::with_seed(number).fill(&mut value);
            state.extend(
                Entry { key: format!("sys/{number:06}"), value }.encode_length_delimited_to_vec(),
            );
        }
    })
}

fn chunks_of(archive: &[u8]) -> Vec<Vec<u8>> {
    let mut pieces = check(archive).unwrap().chunks().unwrap();
    std::iter::from_fn(|| pieces.next_chunk().unwrap().map(|piece| piece.to_vec())).collect()
}

#[test]
fn pieces_concatenate_to_gzip_of_original_tar() {
    let large = with_entries([(1, 0), (2, 65_535), (3, 3 << 20), (4, 1), (5, 1 << 20)].into_iter());
    for (archive, product) in [
        (fixture(VAULT), Product::Vault),
        (fixture(CONSUL), Product::Consul),
        (large, Product::Vault),
    ] {
        let pieces = chunks_of(&archive);
        assert!(pieces.iter().all(|piece| (1..=PIECE_BYTES_MAX).contains(&piece.len())));
        let again = pieces.concat();
        assert_eq!(gunzip(&again), gunzip(&archive));
        assert!(check(&again).unwrap().require_exact(product).is_ok());
    }
}

#[test]
fn pieces_of_unchanged_regions_stay_identical() {
    let before = chunks_of(&with_entries((0..8000).map(|number| (number * 2, 1000))));
    // Insert one entry at the start, grow one, and delete one.
    let changed = (0..8000)
        .filter(|number| *number != 6000)
        .map(|number| (number * 2, if number == 3000 { 1300 } else { 1000 }));
    let after = chunks_of(&with_entries([(1, 77)].into_iter().chain(changed)));
    let known: HashSet<&Vec<u8>> = before.iter().collect();
    let new: usize = after.iter().filter(|piece| !known.contains(piece)).map(Vec::len).sum();
    assert!(
        (300..700).contains(&after.len()) && new < 200_000,
        "{new} bytes in {} pieces",
        after.len()
    );
}

#[test]
fn invariant_k1_spool_round_trips_without_storing_plaintext() {
    for length in [0, 1, 256 << 10, (512 << 10) + 1] {
        let plain: Vec<u8> = b"password".iter().copied().cycle().take(length).collect();
        let mut encryptor = SpoolWriter::new(Vec::new(), &SystemRandom);
        plain.chunks(100_000).for_each(|chunk| encryptor.add(chunk).unwrap());
        let (mut sealed, key) = encryptor.finish().unwrap();
        assert!(!sealed.windows(8).any(|window| window == b"password"));
        let mut read = Vec::new();
        key.decrypting_reader(Box::new(Cursor::new(sealed.clone())))
            .read_to_end(&mut read)
            .unwrap();
        assert_eq!(read, plain);
        if length > 512 << 10 {
            // Frames with identical plaintext use different nonces.
            let (first, rest) = sealed.split_at_mut((256 << 10) + 16);
            assert_ne!(first[..64], rest[..64]);
            first.swap_with_slice(&mut rest[..(256 << 10) + 16]);
            assert!(
                key.decrypting_reader(Box::new(Cursor::new(sealed.clone())))
                    .read_to_end(&mut read)
                    .is_err()
            );
        }
    }
}

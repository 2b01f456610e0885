//! Plaintext encoding inside the AEAD: an encoding byte followed by raw, compressed, or padded (and
//! optionally packed) data. This module does not handle keys. Decoding is bounded by the length
//! that the caller expects, regardless of the input.

use proto_types::BundleFormat;
use zeroize::Zeroizing;
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::get_frame_content_size;

use crate::packing::{self, Base64Layers};

/// How a blob's plaintext is encoded before encryption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// Compressed if that makes it smaller.
    Compress,
    /// Padded to a bucket size and never compressed, so that the length reveals little about a
    /// secret.
    Secret,
}

const RAW: u8 = 0;
const ZSTD: u8 = 1;
const PADDED: u8 = 2;
const PADDED_BY_TWO: u8 = 3;
const PACKED: u8 = 4;
/// See [`crate::dictionary`].
pub(crate) const WITH_DICTIONARY: u8 = 5;
const PACKED_TWICE: u8 = 6;
const LEVEL: i32 = 3;
const LENGTH_BYTES: usize = 8;
const FIRST_BUCKET: usize = 256;
const LAST_BUCKET: usize = 64 << 10;

/// Maximum number of bytes that [`Encoder::append`] adds to a plaintext: the encoding byte, length
/// and padding.
pub(crate) const MAX_EXPANSION: usize = 1 + LENGTH_BYTES + LAST_BUCKET;

/// Returns the padded length of a secret, including its length field. Bucket sizes grow by a factor
/// of two or four, depending on the encoding.
fn bucket(encoding: u8, with_length: usize) -> usize {
    let times = if encoding == PADDED { 4 } else { 2 };
    let mut bucket = FIRST_BUCKET;
    while bucket < with_length && bucket < LAST_BUCKET {
        bucket *= times;
    }
    if with_length <= bucket { bucket } else { with_length.next_multiple_of(LAST_BUCKET) }
}

/// Encodes plaintexts. Reuses its compression context, which is expensive to create.
pub(crate) struct Encoder {
    zstd: Compressor<'static>,
    /// Encoding byte for secrets that have nothing to pack.
    padded: u8,
    /// Maximum number of base64 layers to remove from secrets.
    packs: Option<Base64Layers>,
}

impl Encoder {
    /// Creates an encoder that uses only the encodings that `format` supports.
    pub(crate) fn new(format: BundleFormat) -> Self {
        let zstd = Compressor::new(LEVEL).expect("zstd knows its own level 3");
        let (padded, packs) = match format {
            BundleFormat::V1 => (PADDED, None),
            BundleFormat::V2 => (PADDED_BY_TWO, None),
            BundleFormat::V3 | BundleFormat::V4 => (PADDED_BY_TWO, Some(Base64Layers::One)),
            BundleFormat::V5 => (PADDED_BY_TWO, Some(Base64Layers::Two)),
        };
        Self { zstd, padded, packs }
    }

    /// Returns the maximum encoded size of a plaintext.
    pub(crate) fn max_encoded_len(&self, plaintext_bytes: usize, encoding: Encoding) -> usize {
        match encoding {
            Encoding::Secret => 1 + bucket(self.padded, LENGTH_BYTES + plaintext_bytes),
            Encoding::Compress => 1 + plaintext_bytes,
        }
    }

    /// Appends the encoded form to `out`. Leaves no other copy of the plaintext in memory.
    pub(crate) fn append(&mut self, plaintext: &[u8], encoding: Encoding, out: &mut Vec<u8>) {
        let start = out.len();
        match encoding {
            Encoding::Secret => {
                // Reserve the full size, because a reallocation would leave secret data behind.
                // Packing never grows the data.
                out.reserve_exact(self.max_encoded_len(plaintext.len(), encoding));
                let data = start + 1 + LENGTH_BYTES;
                out.resize(data, 0);
                out[start] = match self.packs.and_then(|max| packing::pack(plaintext, max, out)) {
                    Some(Base64Layers::One) => PACKED,
                    Some(Base64Layers::Two) => PACKED_TWICE,
                    None => {
                        out.extend_from_slice(plaintext);
                        self.padded
                    }
                };
                let len = out.len() - data;
                out[start + 1..data].copy_from_slice(&(len as u64).to_le_bytes());
                out.resize(start + 1 + bucket(out[start], LENGTH_BYTES + len), 0);
            }
            Encoding::Compress => {
                // Limit the output to one byte less than the plaintext, so that compression fails
                // unless it saves space.
                out.resize(start + 1 + plaintext.len(), 0);
                let room = &mut out[start + 1..];
                let limit = room.len().saturating_sub(1);
                match self.zstd.compress_to_buffer(plaintext, &mut room[..limit]) {
                    Ok(len) => {
                        out[start] = ZSTD;
                        out.truncate(start + 1 + len);
                    }
                    Err(_) => {
                        out[start] = RAW;
                        out[start + 1..].copy_from_slice(plaintext);
                    }
                }
            }
        }
    }
}

/// Returns whether the data uses an encoding from a newer version. The data is authenticated, so an
/// unknown encoding byte cannot be corruption.
pub(crate) fn is_newer(encoded: &[u8]) -> bool {
    encoded.first().is_some_and(|encoding| *encoding > PACKED_TWICE)
}

/// Returns a bundle format that supports the data's encoding. It may be newer than necessary.
pub(crate) fn format_of(encoded: &[u8]) -> BundleFormat {
    match encoded.first() {
        Some(&PACKED_TWICE) => BundleFormat::V5,
        Some(&WITH_DICTIONARY) => BundleFormat::V4,
        _ => BundleFormat::V3,
    }
}

/// Decodes plaintexts.
pub(crate) struct Decoder {
    zstd: Decompressor<'static>,
}

impl Decoder {
    pub(crate) fn new() -> Self {
        let zstd = Decompressor::new().expect("zstd makes a context");
        Self { zstd }
    }

    /// Returns the plaintext, or `None` if the encoding is invalid or the plaintext exceeds `limit`
    /// bytes.
    pub(crate) fn decode(&mut self, encoded: &[u8], limit: usize) -> Option<Zeroizing<Vec<u8>>> {
        let (encoding, data) = encoded.split_first()?;
        match *encoding {
            RAW if data.len() <= limit => Some(Zeroizing::new(data.to_vec())),
            ZSTD => decompress(&mut self.zstd, data, limit),
            PADDED | PADDED_BY_TWO | PACKED | PACKED_TWICE => {
                let (len, rest) = data.split_first_chunk::<LENGTH_BYTES>()?;
                let len = usize::try_from(u64::from_le_bytes(*len)).ok()?;
                // Accept only the canonical form: zero padding up to the smallest bucket.
                let valid = len <= limit
                    && bucket(*encoding, LENGTH_BYTES + len) == data.len()
                    && rest[len..].iter().all(|byte| *byte == 0);
                match *encoding {
                    _ if !valid => None,
                    PACKED => packing::unpack(&rest[..len], Base64Layers::One, limit),
                    PACKED_TWICE => packing::unpack(&rest[..len], Base64Layers::Two, limit),
                    _ => Some(Zeroizing::new(rest[..len].to_vec())),
                }
            }
            _ => None,
        }
    }
}

/// Decompresses zstd frames. Returns `None` if they are invalid or exceed `limit` bytes.
pub(crate) fn decompress(
    zstd: &mut Decompressor<'_>,
    data: &[u8],
    limit: usize,
) -> Option<Zeroizing<Vec<u8>>> {
    // Allocate only the declared size, because the whole buffer is zeroized. A frame that understates
    // its size fails to decompress.
    let declared_size = get_frame_content_size(data).ok().flatten();
    let room = declared_size.map_or(limit, |bytes| usize::try_from(bytes).unwrap_or(limit));
    let mut plain = Zeroizing::new(Vec::with_capacity(room.min(limit)));
    zstd.decompress_to_buffer(data, &mut *plain).ok()?;
    // The allocator may have provided more capacity than requested.
    (plain.len() <= limit).then_some(plain)
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use proto_types::env::{Random, SystemRandom};

    use super::*;

    fn encoded(plaintext: &[u8], encoding: Encoding) -> Vec<u8> {
        encoded_in(BundleFormat::V1, plaintext, encoding)
    }

    fn encoded_in(format: BundleFormat, plaintext: &[u8], encoding: Encoding) -> Vec<u8> {
        let mut out = vec![0xaa; 3];
        Encoder::new(format).append(plaintext, encoding, &mut out);
        assert_eq!(out[..3], [0xaa; 3]);
        out.split_off(3)
    }

    #[test]
    fn encoding_compresses_only_what_gets_smaller() {
        let text = b"kind: Secret\n".repeat(40);
        let small = encoded(&text, Encoding::Compress);
        assert_eq!(small[0], ZSTD);
        assert!(small.len() < 60, "{}", small.len());
        assert_eq!(encoded(b"ab", Encoding::Compress), [0, b'a', b'b']);
        assert_eq!(encoded(b"", Encoding::Compress), [0]);
        let mut decoder = Decoder::new();
        assert_eq!(decoder.decode(&small, text.len()).unwrap().as_slice(), text);
        assert_eq!(decoder.decode(&[0, b'a', b'b'], 2).unwrap().as_slice(), b"ab");
        assert_eq!(decoder.decode(&[0], 0).unwrap().as_slice(), b"");
    }

    #[test]
    fn encoding_pads_secrets_to_buckets() {
        for (plain, by_four, by_two) in [
            (0, 256, 256),
            (248, 256, 256),
            (249, 1024, 512),
            (505, 1024, 1024),
            (1016, 1024, 1024),
            (1017, 4096, 2048),
            (4088, 4096, 4096),
            (4089, 16384, 8192),
            (16377, 65536, 32768),
            (65528, 65536, 65536),
            (65529, 131_072, 131_072),
            (131_065, 196_608, 196_608),
        ] {
            let secret = vec![b'x'; plain];
            for (format, padded) in [(BundleFormat::V1, by_four), (BundleFormat::V2, by_two)] {
                let out = encoded_in(format, &secret, Encoding::Secret);
                assert_eq!(out.len(), 1 + padded, "a secret of {plain}, {format:?}");
                assert!(out.len() <= plain + MAX_EXPANSION);
                assert_eq!(Decoder::new().decode(&out, plain).unwrap().as_slice(), secret);
            }
        }
    }

    #[test]
    fn encoding_packs_secrets_of_kubernetes() {
        let secret = format!(r#"{{"data":{{"key":"{}"}}}}"#, "QUJD".repeat(1300));
        for (format, byte, padded) in [
            (BundleFormat::V1, PADDED, 16384),
            (BundleFormat::V2, PADDED_BY_TWO, 8192),
            (BundleFormat::V3, PACKED, 4096),
            (BundleFormat::V4, PACKED, 4096),
        ] {
            let out = encoded_in(format, secret.as_bytes(), Encoding::Secret);
            assert_eq!((out[0], out.len()), (byte, 1 + padded), "{format:?}");
            let mut decoder = Decoder::new();
            assert_eq!(decoder.decode(&out, secret.len()).unwrap().as_slice(), secret.as_bytes());
            assert!(decoder.decode(&out, secret.len() - 1).is_none());
        }
        let plain = encoded_in(BundleFormat::V3, b"nothing to pack", Encoding::Secret);
        assert_eq!(plain, encoded_in(BundleFormat::V2, b"nothing to pack", Encoding::Secret));
    }

    #[test]
    fn helm_release_size_depends_only_on_decoded_length() {
        let mut random = vec![0; 8000];
        SystemRandom.fill(&mut random);
        for release in [vec![0; 8000], random] {
            let value = BASE64_STANDARD.encode(BASE64_STANDARD.encode(release));
            let secret = format!(r#"{{"data":{{"release":"{value}"}}}}"#).into_bytes();
            for (format, byte, padded) in
                [(BundleFormat::V4, PACKED, 16384), (BundleFormat::V5, PACKED_TWICE, 8192)]
            {
                let out = encoded_in(format, &secret, Encoding::Secret);
                assert_eq!((out[0], out.len()), (byte, 1 + padded), "{format:?}");
                assert!(!is_newer(&out));
                assert_eq!(format_of(&out) == BundleFormat::V5, byte == PACKED_TWICE);
                assert_eq!(*Decoder::new().decode(&out, secret.len()).unwrap(), secret);
            }
        }
    }

    #[test]
    fn encoding_never_expands_over_the_limit() {
        let mut decoder = Decoder::new();
        let bomb = encoded(&vec![0; 1 << 20], Encoding::Compress);
        assert!(bomb.len() < 100);
        assert!(decoder.decode(&bomb, (1 << 20) - 1).is_none());
        assert!(decoder.decode(&bomb, 1 << 20).is_some());
        assert!(decoder.decode(&[0, 1, 2, 3], 2).is_none());
        assert!(decoder.decode(&encoded(b"secret", Encoding::Secret), 5).is_none());
    }

    #[test]
    fn encoding_has_one_form_of_a_padded_secret() {
        let good = encoded(b"secret", Encoding::Secret);
        let mut decoder = Decoder::new();
        // 512 is a valid length only in the newer encoding, and not for a very short secret.
        let mut finer = encoded_in(BundleFormat::V2, &[b'x'; 300], Encoding::Secret);
        assert!(decoder.decode(&finer, 1000).is_some());
        finer[0] = PADDED;
        assert!(decoder.decode(&finer, 1000).is_none());
        for at in [0, 8, 9 + 6, 256] {
            let mut bad = good.clone();
            bad[at] ^= 4;
            assert!(decoder.decode(&bad, 1000).is_none(), "byte {at}");
        }
        let mut long = good.clone();
        long.resize(1 + 1024, 0);
        assert!(decoder.decode(&long, 1000).is_none());
        assert!(decoder.decode(&good[..200], 1000).is_none());
        let mut huge = good;
        huge[1..9].copy_from_slice(&u64::MAX.to_le_bytes());
        assert!(decoder.decode(&huge, 1000).is_none());
        assert!(decoder.decode(&[], 10).is_none());
        assert!(decoder.decode(&[5, 0], 10).is_none());
    }
}

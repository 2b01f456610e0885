//! Lossless packing of base64 strings in JSON. Kubernetes Secrets store their values as base64,
//! which is a third larger than the data. Packing stores each such string as its decoded bytes, and
//! leaves other text unchanged.
//!
//! `packed = pieces`, where a piece is `text_len:u32 text binary_len:u32 binary`. A piece unpacks
//! to the text followed by the base64 encoding of the binary (RFC 4648, section 4). If the top bit
//! of `binary_len` is set, the binary is encoded twice, as Helm's releases are.
//!
//! This is not compression. Whether a string is packed depends only on its length and alphabet, so
//! the packed length reveals the lengths of the values, and whether a long value is itself base64,
//! but nothing else about their contents.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

/// Minimum length of a packed string. At this length the savings cover the overhead of two pieces,
/// so packing never grows the data.
const CHARACTERS_MIN: usize = 64;
/// Minimum length of a value that is decoded a second time. Passwords and most tokens are shorter,
/// so their stored size does not depend on their alphabet.
const INNER_CHARACTERS_MIN: usize = 1024;
/// The bit of `binary_len` that marks a binary that is encoded twice.
const TWICE: u32 = 1 << 31;

/// The number of base64 layers that packing removes from a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Base64Layers {
    One,
    Two,
}

/// Appends the packed form, and returns the most layers that it removed from any string, up to
/// `max`. Appends nothing and returns `None` if there is nothing to pack.
pub(crate) fn pack(plaintext: &[u8], max: Base64Layers, out: &mut Vec<u8>) -> Option<Base64Layers> {
    let mut removed = None;
    // `text` is the start of the next piece's text, and `string` is the position after the last
    // quote.
    let (mut text, mut string) = (0, 0);
    for quote in memchr::memchr_iter(b'"', plaintext) {
        // Annotations can embed Secrets as text, with backslash-escaped quotes.
        let escapes = plaintext[string..quote].iter().rev().take_while(|byte| **byte == b'\\');
        let end = quote - escapes.count();
        if let Some(binary) = decode(&plaintext[string..end]) {
            let may_be_nested = max == Base64Layers::Two && binary.len() >= INNER_CHARACTERS_MIN;
            let (binary, layers, flag) = match may_be_nested.then(|| decode(&binary)).flatten() {
                Some(inner) => (inner, Base64Layers::Two, TWICE),
                None => (binary, Base64Layers::One, 0),
            };
            append(&plaintext[text..string], 0, out);
            append(&binary, flag, out);
            removed = removed.max(Some(layers));
            text = end;
        }
        string = quote + 1;
    }
    if removed.is_some() {
        append(&plaintext[text..], 0, out);
        append(&[], 0, out);
    }
    removed
}

/// Decodes a string if it is long enough and is canonical base64.
fn decode(characters: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    if characters.len() < CHARACTERS_MIN || !characters.len().is_multiple_of(4) {
        return None;
    }
    let mut binary = Zeroizing::new(vec![0; characters.len() / 4 * 3]);
    let len = STANDARD.decode_slice(characters, &mut binary).ok()?;
    binary.truncate(len);
    Some(binary)
}

fn append(bytes: &[u8], flag: u32, out: &mut Vec<u8>) {
    let len = u32::try_from(bytes.len()).expect("a blob is shorter");
    out.extend_from_slice(&(len | flag).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Returns the plaintext, or `None` if the packed form is invalid, has more than `max` layers, or
/// the plaintext exceeds `limit` bytes.
pub(crate) fn unpack(packed: &[u8], max: Base64Layers, limit: usize) -> Option<Zeroizing<Vec<u8>>> {
    let mut len = 0_usize;
    let mut rest = packed;
    while !rest.is_empty() {
        let (text, binary, layers) = piece(&mut rest).filter(|(.., layers)| *layers <= max)?;
        let mut characters = base64::encoded_len(binary.len(), true)?;
        if layers == Base64Layers::Two {
            characters = base64::encoded_len(characters, true)?;
        }
        len = len.checked_add(text.len())?.checked_add(characters)?;
    }
    if len > limit {
        return None;
    }
    let mut plain = Zeroizing::new(vec![0; len]);
    let (mut at, mut rest) = (0, packed);
    while !rest.is_empty() {
        let (text, binary, layers) = piece(&mut rest)?;
        plain[at..at + text.len()].copy_from_slice(text);
        at += text.len();
        let inner = (layers == Base64Layers::Two).then(|| Zeroizing::new(STANDARD.encode(binary)));
        let value = inner.as_ref().map_or(binary, |inner| inner.as_bytes());
        at += STANDARD.encode_slice(value, &mut plain[at..]).ok()?;
    }
    Some(plain)
}

/// Splits off the next piece, and returns its text, its binary and the binary's layers.
fn piece<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8], Base64Layers)> {
    let text_len = length(rest)?;
    let text = rest.split_off(..text_len as usize)?;
    let binary_len = length(rest)?;
    let binary = rest.split_off(..(binary_len & !TWICE) as usize)?;
    let layers = if binary_len & TWICE == 0 { Base64Layers::One } else { Base64Layers::Two };
    Some((text, binary, layers))
}

fn length(rest: &mut &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Base64Layers::{One, Two};
    use super::*;

    fn packed(plaintext: &[u8]) -> Option<Vec<u8>> {
        let mut out = vec![0xaa; 3];
        let has_packed = pack(plaintext, Two, &mut out).is_some();
        assert_eq!(out[..3], [0xaa; 3]);
        assert_eq!(out.len() > 3, has_packed);
        has_packed.then(|| out.split_off(3))
    }

    #[test]
    fn packing_decodes_quoted_base64() {
        let value = "QUJD".repeat(20);
        let secret = format!(r#"{{"data":{{"a":"{value}","b":"{value}QUI=","c":"QQ=="}}}}"#);
        let mut expected = Vec::new();
        for (text, binary) in [
            (r#"{"data":{"a":""#, "ABC".repeat(20)),
            (r#"","b":""#, "ABC".repeat(20) + "AB"),
            (r#"","c":"QQ=="}}"#, String::new()),
        ] {
            for part in [text, &binary] {
                expected.extend(u32::try_from(part.len()).unwrap().to_le_bytes());
                expected.extend(part.as_bytes());
            }
        }
        assert_eq!(packed(secret.as_bytes()).unwrap(), expected);
        assert_eq!(unpack(&expected, One, secret.len()).unwrap().as_slice(), secret.as_bytes());
        assert!(unpack(&expected, One, secret.len() - 1).is_none());
    }

    #[test]
    fn packing_skips_non_canonical_base64() {
        let value = "QUJD".repeat(16);
        for (string, is_packed) in [
            (value.clone(), true),
            (value[4..].to_owned(), false),
            (format!("{value}Q"), false),
            // Non-canonical trailing bits, and misplaced or missing padding.
            (format!("{value}QR=="), false),
            (format!("{value}QQ=="), true),
            (format!("QQ=={value}"), false),
            (format!("{value}QQ"), false),
            (format!(r#"{{\"data\":{{\"k\":\"{value}\"}}}}"#), true),
            // A different alphabet, and a line break.
            (format!("{value}QQ-_"), false),
            (format!("{value}QQ\n"), false),
        ] {
            let text = format!(r#"{{"a":"{string}"}}"#);
            assert_eq!(packed(text.as_bytes()).is_some(), is_packed, "{string}");
        }
        assert_eq!(packed(value.as_bytes()), None, "no string ends");
    }

    #[test]
    fn only_long_canonical_values_are_decoded_twice() {
        let long = "QUJD".repeat(INNER_CHARACTERS_MIN / 4);
        for (value, layers) in [
            (long.clone(), Two),
            (long[4..].to_owned(), One),
            (format!("{long}QQ=="), Two),
            (format!("{long}QR=="), One),
            (format!("{long}QQ"), One),
            (format!("{long}QUI\n"), One),
        ] {
            let text = format!(r#"{{"a":"{}"}}"#, STANDARD.encode(&value)).into_bytes();
            let mut out = Vec::new();
            assert_eq!(pack(&text, Two, &mut out), Some(layers), "{value}");
            assert_eq!(*unpack(&out, layers, text.len()).unwrap(), text);
            assert!(unpack(&out, layers, text.len() - 1).is_none());
            assert_eq!(unpack(&out, One, text.len()).is_some(), layers == One);
            assert_eq!(pack(&text, One, &mut Vec::new()), Some(One));
        }
    }

    #[test]
    fn packing_cut_short_is_refused() {
        let text = format!(r#"{{"a":"{}"}}"#, "QUJD".repeat(30));
        let whole = packed(text.as_bytes()).unwrap();
        let pieces_end = 4 + 6 + 4 + 90;
        for len in (1..whole.len()).filter(|len| *len != pieces_end) {
            assert!(unpack(&whole[..len], Two, 1000).is_none(), "{len} bytes");
        }
        let mut huge = whole;
        huge[..4].copy_from_slice(&[0xff; 4]);
        assert!(unpack(&huge, Two, usize::MAX).is_none());
    }

    fn text() -> impl Strategy<Value = Vec<u8>> {
        let string = prop_oneof![
            "[A-Za-z0-9+/]{56,80}={0,2}",
            "[a-z\\\\\"]{0,9}",
            prop::collection::vec(any::<u8>(), 48..60).prop_map(|bytes| STANDARD.encode(bytes)),
            "[A-Za-z0-9+/]{1020,1028}={0,2}"
                .prop_map(|value: String| STANDARD.encode(value.as_bytes())),
            prop::collection::vec(any::<u8>(), 760..780)
                .prop_map(|bytes| STANDARD.encode(STANDARD.encode(bytes))),
        ];
        prop::collection::vec(string, 0..8).prop_map(|strings| strings.join("\"").into_bytes())
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::with_cases(128)
        })]

        #[test]
        fn packing_round_trips_and_never_grows(text in text()) {
            if let Some(packed) = packed(&text) {
                prop_assert!(packed.len() <= text.len());
                let unpacked = unpack(&packed, Two, text.len()).unwrap();
                prop_assert_eq!(unpacked.as_slice(), text);
            }
        }
    }
}

//! Lossless packing of base64 strings in JSON. Kubernetes Secrets store their values as base64,
//! which is a third larger than the data. Packing stores each such string as its decoded bytes, and
//! leaves other text unchanged.
//!
//! `packed = pieces`, where a piece is `text_len:u32 text binary_len:u32 binary`. A piece unpacks
//! to the text followed by the base64 encoding of the binary (RFC 4648, section 4).
//!
//! This is not compression. Whether a string is packed depends only on its length and alphabet, so
//! the packed length reveals the lengths of the values but not their contents.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

/// Minimum length of a packed string. At this length the savings cover the overhead of two pieces,
/// so packing never grows the data.
const CHARACTERS_MIN: usize = 64;

/// Appends the packed form and returns true, or appends nothing if there is nothing to pack.
pub(crate) fn pack(plaintext: &[u8], out: &mut Vec<u8>) -> bool {
    // `text` is the start of the next piece's text, and `string` is the position after the last
    // quote.
    let (mut text, mut string) = (0, 0);
    for quote in memchr::memchr_iter(b'"', plaintext) {
        // Annotations can embed Secrets as text, with backslash-escaped quotes.
        let escapes = plaintext[string..quote].iter().rev().take_while(|byte| **byte == b'\\');
        let end = quote - escapes.count();
        if let Some(binary) = decode(&plaintext[string..end]) {
            append(&plaintext[text..string], out);
            append(&binary, out);
            text = end;
        }
        string = quote + 1;
    }
    if text > 0 {
        append(&plaintext[text..], out);
        append(&[], out);
    }
    text > 0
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

fn append(bytes: &[u8], out: &mut Vec<u8>) {
    let len = u32::try_from(bytes.len()).expect("a blob is shorter");
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Returns the plaintext, or `None` if the packed form is invalid or the plaintext exceeds `limit`
/// bytes.
pub(crate) fn unpack(packed: &[u8], limit: usize) -> Option<Zeroizing<Vec<u8>>> {
    let mut len = 0_usize;
    let mut rest = packed;
    while !rest.is_empty() {
        let (text, binary) = piece(&mut rest)?;
        len = len.checked_add(text.len())?.checked_add(base64::encoded_len(binary.len(), true)?)?;
    }
    if len > limit {
        return None;
    }
    let mut plain = Zeroizing::new(vec![0; len]);
    let (mut at, mut rest) = (0, packed);
    while !rest.is_empty() {
        let (text, binary) = piece(&mut rest)?;
        plain[at..at + text.len()].copy_from_slice(text);
        at += text.len();
        at += STANDARD.encode_slice(binary, &mut plain[at..]).ok()?;
    }
    Some(plain)
}

fn piece<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    Some((field(rest)?, field(rest)?))
}

fn field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, after) = rest.split_first_chunk::<4>()?;
    let (bytes, after) = after.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    *rest = after;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn packed(plaintext: &[u8]) -> Option<Vec<u8>> {
        let mut out = vec![0xaa; 3];
        let has_packed = pack(plaintext, &mut out);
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
        assert_eq!(unpack(&expected, secret.len()).unwrap().as_slice(), secret.as_bytes());
        assert!(unpack(&expected, secret.len() - 1).is_none());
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
    fn packing_cut_short_is_refused() {
        let text = format!(r#"{{"a":"{}"}}"#, "QUJD".repeat(30));
        let whole = packed(text.as_bytes()).unwrap();
        let pieces_end = 4 + 6 + 4 + 90;
        for len in (1..whole.len()).filter(|len| *len != pieces_end) {
            assert!(unpack(&whole[..len], 1000).is_none(), "{len} bytes");
        }
        let mut huge = whole;
        huge[..4].copy_from_slice(&[0xff; 4]);
        assert!(unpack(&huge, usize::MAX).is_none());
    }

    fn text() -> impl Strategy<Value = Vec<u8>> {
        let string = prop_oneof![
            "[A-Za-z0-9+/]{56,80}={0,2}",
            "[a-z\\\\\"]{0,9}",
            prop::collection::vec(any::<u8>(), 48..60).prop_map(|bytes| STANDARD.encode(bytes)),
        ];
        prop::collection::vec(string, 0..8).prop_map(|strings| strings.join("\"").into_bytes())
    }

    proptest! {
        #[test]
        fn packing_round_trips_and_never_grows(text in text()) {
            if let Some(packed) = packed(&text) {
                prop_assert!(packed.len() <= text.len());
                let unpacked = unpack(&packed, text.len()).unwrap();
                prop_assert_eq!(unpacked.as_slice(), text);
            }
        }
    }
}

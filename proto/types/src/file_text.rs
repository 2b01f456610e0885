//! Decodes text files in the encodings that common editors and shells produce.

use encoding_rs::{Encoding, UTF_8};

/// Decodes UTF-8 with or without a byte order mark, or UTF-16 with one. Returns `None` if the bytes
/// are not valid text.
pub fn file_text(bytes: &[u8]) -> Option<String> {
    let (encoding, mark) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    // This allocates once, so no reallocation leaves a copy of a key in memory.
    encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark..]).map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_decoded_from_utf8_and_utf16() {
        let little = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = |text: &str| text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let cases: [(Vec<u8>, Option<&str>); 8] = [
            ("k\u{e4}y\n".into(), Some("k\u{e4}y\n")),
            ("\u{feff}key".into(), Some("key")),
            (little("\u{feff}k\u{e4}y\r\n"), Some("k\u{e4}y\r\n")),
            (big("\u{feff}\u{1f511}"), Some("\u{1f511}")),
            (Vec::new(), Some("")),
            (vec![0xff, 0xfe, b'k'], None),
            (vec![0xff, 0xfe, 0, 0xd8], None),
            (vec![b'k', 0xff], None),
        ];
        for (bytes, text) in cases {
            assert_eq!(file_text(&bytes).as_deref(), text, "{bytes:?}");
        }
    }
}

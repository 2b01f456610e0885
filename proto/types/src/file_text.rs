//! Decodes text files in the encodings that common editors and shells produce.

/// Decodes UTF-8 with or without a byte order mark, or UTF-16 with one. Returns `None` if the bytes
/// are not valid text.
pub fn file_text(bytes: &[u8]) -> Option<String> {
    match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => std::str::from_utf8(text).ok().map(str::to_owned),
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes),
        _ => std::str::from_utf8(bytes).ok().map(str::to_owned),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (units, rest) = bytes.as_chunks::<2>();
    // Reserve the full capacity up front, so that no reallocation leaves a copy of a key in memory.
    let mut text = String::with_capacity(3 * units.len());
    for c in char::decode_utf16(units.iter().copied().map(unit)) {
        text.push(c.ok()?);
    }
    rest.is_empty().then_some(text)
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

//! A backward-compatible checksum for JSON files: a last line of 32 spaces and tabs, which JSON
//! parsers ignore. Without it, a corrupted digit would go undetected.

use sha2::{Digest, Sha256};

const BITS: usize = 32;

/// Appends the checksum line.
pub fn append_checksum(mut text: Vec<u8>) -> Vec<u8> {
    text.push(b'\n');
    let line = checksum_line(&text);
    text.extend_from_slice(&line);
    text
}

/// Returns whether the checksum matches. Text without a checksum line predates this format and is
/// accepted.
pub fn is_intact(text: &[u8]) -> bool {
    let Some(start) = text.len().checked_sub(BITS + 1) else { return true };
    let (before, line) = text.split_at(start);
    let is_line = before.ends_with(b"\n") && line.iter().all(u8::is_ascii_whitespace);
    !is_line || line == checksum_line(before)
}

/// Encodes the first 32 bits of the text's SHA-256, with a tab for each set bit.
fn checksum_line(text: &[u8]) -> [u8; BITS + 1] {
    let digest = Sha256::digest(text);
    std::array::from_fn(|at| match at {
        BITS => b'\n',
        at if digest[at / 8] >> (7 - at % 8) & 1 == 1 => b'\t',
        _ => b' ',
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checked_text_is_json_and_detects_bit_flips() {
        let checksummed = append_checksum(b"{\"sequence\": 12}".to_vec());
        assert_eq!(
            checksummed,
            b"{\"sequence\": 12}\n \t \t \t\t\t\t\t \t     \t\t \t\t\t\t  \t  \t  \n"
        );
        let read: serde_json::Value = serde_json::from_slice(&checksummed).unwrap();
        assert_eq!(read["sequence"], 12);
        assert!(is_intact(&checksummed));
        assert!(is_intact(b"{\"sequence\": 12}\n") && is_intact(b"{}") && is_intact(b""));
        for at in 0..checksummed.len() {
            for bit in 0..8 {
                let mut changed = checksummed.clone();
                changed[at] ^= 1 << bit;
                let is_json = serde_json::from_slice::<serde_json::Value>(&changed).is_ok();
                assert!(!is_json || !is_intact(&changed), "bit {bit} of byte {at}");
            }
        }
    }
}

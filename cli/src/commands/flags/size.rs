//! Parses sizes and rates such as `64`, `512KiB`, `16MiB` and `1GB`. Binary units are powers of
//! 1024, and decimal units are powers of 1000.

use bytesize::{ParseOptions, UnitSystem};

/// Parses a size in bytes. The error describes the expected format.
pub fn parse(text: &str) -> Result<u64, String> {
    match ParseOptions::default().short_units(UnitSystem::Iec).parse(text) {
        // A fraction must not round to 0, which means unlimited.
        Ok(size) if size.as_u64() > 0 || !text.contains('.') => Ok(size.as_u64()),
        _ => Err(format!("{text:?} is not a size: expected bytes, or a size such as 16MiB")),
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn sizes_table() {
        for (text, bytes) in [
            ("0", 0),
            ("64", 64),
            ("64B", 64),
            ("512KiB", 524_288),
            ("512 kib", 524_288),
            ("16MiB", 16_777_216),
            ("16M", 16_777_216),
            ("1.5MiB", 1_572_864),
            ("1GB", 1_000_000_000),
            ("2GiB", 2_147_483_648),
            ("1TiB", 1_099_511_627_776),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        for bad in ["", "MiB", "0.5", "-1", "1 MiBit", "1XB"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}

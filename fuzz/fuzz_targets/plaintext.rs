//! Fuzz target for parsing a backup's keyring and manifest after decryption.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::plaintext(bytes));

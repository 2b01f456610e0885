//! Fuzz target for parsing and decrypting bundles, the encrypted files that make up a backup.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::bundle_file(bytes));

//! Fuzz target for the parser of Vault and Consul snapshot files.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::archive_file(bytes));

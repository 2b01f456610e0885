//! Fuzz target for parsing NeuVector configuration exports and NeuVector's store Secret.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::neuvector_file(bytes));

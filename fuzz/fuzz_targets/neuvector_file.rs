//! Fuzz target for the NeuVector file parser.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::neuvector_file(bytes));

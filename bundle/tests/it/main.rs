//! Integration tests for the bundle format's public API: round trips, damage, mismatched identity,
//! compatibility fixtures, and an independent reader written only from `docs/formats.md`.

mod authority;
mod cluster_fixture;
mod damage;
mod dictionary;
mod encrypt;
mod frozen;
mod identity;
mod independent_reader;
mod independent_share;
mod key_bundle;
mod keys;
mod known_answers;
mod manifest;
mod personal_key;
mod reader_fixture;
mod reader_record;
mod shares;
